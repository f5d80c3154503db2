//! Finds and deletes cancelled date records. They would expire by themselves, but that may take years.

use std::time::Duration;

use client::{Error, KeyParts, Transaction};
use redis_layout::date;
use tokio::time::Instant;

use crate::user::User;

/// Maximum difference between the deadlines of a key and its record, if a scan reads them in different pages.
const DEADLINE_ERROR: Duration = Duration::from_secs(1);

/// Follows a scan. It remembers the expiring keys whose records may still come: those with which the last key begins.
#[derive(Default)]
pub(super) struct Records {
    owners: Vec<(Vec<u8>, Instant)>,
}

impl Records {
    /// Takes the next key of the scan. Returns whether it is a record that seems cancelled.
    pub(super) fn is_suspect(&mut self, key: &[u8], ttl: Option<Duration>) -> bool {
        self.owners.retain(|(owner, _)| key.starts_with(owner));
        let deadline = ttl.map(|ttl| Instant::now() + ttl);
        let Some(owner) = date::owner(key) else {
            self.owners.extend(deadline.map(|deadline| (key.to_vec(), deadline)));
            return false;
        };
        let of_owner = self.owners.iter().find(|(other, _)| other == owner).map(|(_, deadline)| *deadline);
        of_owner.zip(deadline).is_none_or(|(a, b)| a.max(b) - a.min(b) > DEADLINE_ERROR)
    }
}

/// Deletes a record if it is cancelled, and returns whether it did.
pub(super) async fn delete_if_cancelled(user: &User, record: &[u8]) -> Result<bool, Error> {
    let owner = date::owner(record).expect("only records are suspects");
    let read = user.client.read_keys(&[owner, record], KeyParts::Revisions).await?;
    let [of_owner, Some(found)] = &read.states[..] else { return Ok(false) };
    // Only a new version of the record can match its key again.
    if !read.is_atomic
        || of_owner.as_ref().is_some_and(|it| it.deadline.is_some() && it.deadline == found.deadline)
    {
        return Ok(false);
    }
    let delete = Transaction::new().when_version(record, found.version).delete(record);
    Ok(user.client.transact(delete).await?.held)
}
