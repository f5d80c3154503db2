//! Reads any number of keys, in queries that the store accepts.

use std::time::Duration;

use client::{Consistency, ErrorKind, KeyState};
use tokio::time::Instant;

use crate::abort::Abort;
use crate::limits::TXN_KEYS_MAX;
use crate::user::User;

/// Time after which the new queries are tried again, if a node of release 0.4.0 has refused one.
const OLD_RELEASE_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Reader<'a, K> {
    user: &'a User,
    unread: &'a [K],
    /// Maximum number of keys in a query. It falls while large values make the answer too large.
    count: usize,
    consistency: Consistency,
    /// Whether the next queries ask for values.
    pub(crate) wants_values: bool,
    /// Whether one query has read all keys at one moment.
    pub(crate) is_atomic: bool,
    has_begun: bool,
}

/// The result of one query.
pub(crate) struct Part<'a, K> {
    pub(crate) keys: &'a [K],
    pub(crate) states: Vec<Option<KeyState>>,
    /// The revisions of the keys' shards. Empty while a node is too old.
    pub(crate) revisions: Vec<u64>,
    /// If not, the values are empty.
    pub(crate) has_values: bool,
}

impl<'a, K: AsRef<[u8]> + Sync> Reader<'a, K> {
    pub(crate) fn new(user: &'a User, keys: &'a [K]) -> Reader<'a, K> {
        Reader {
            user,
            unread: keys,
            count: TXN_KEYS_MAX,
            consistency: user.consistency,
            wants_values: true,
            is_atomic: true,
            has_begun: false,
        }
    }

    /// Lowers the number of keys in a query.
    pub(crate) fn at_most(self, count: usize) -> Reader<'a, K> {
        Reader { count, ..self }
    }

    /// Replaces the user's consistency.
    pub(crate) fn with(self, consistency: Consistency) -> Reader<'a, K> {
        Reader { consistency, ..self }
    }

    pub(crate) fn unread(&self) -> usize {
        self.unread.len()
    }

    /// Reads the next keys. Returns `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Part<'a, K>>, Abort> {
        let User { client, gateway, has_old_nodes_until, .. } = self.user;
        while !self.unread.is_empty() {
            let (keys, rest) = self.unread.split_at(self.count.min(self.unread.len()));
            let is_old = Instant::now() < *has_old_nodes_until.lock();
            let has_values = self.wants_values || is_old;
            if self.consistency == Consistency::Lease {
                gateway.stats.lock().lease_reads += 1;
            } else {
                gateway.stats.lock().quorum_reads += 1;
            }
            let query = async {
                Ok(if is_old {
                    client.read_keys(keys, self.consistency).await
                } else if has_values {
                    client.read_keys_with_revisions(keys, self.consistency).await
                } else {
                    client.read_keys_without_values(keys, self.consistency).await
                })
            };
            match self.user.read(query).await? {
                Ok(read) => {
                    self.is_atomic = read.is_atomic && rest.is_empty() && !self.has_begun;
                    self.has_begun = true;
                    self.unread = rest;
                    return Ok(Some(Part {
                        keys,
                        states: read.states,
                        revisions: read.revisions,
                        has_values,
                    }));
                }
                Err(error) if error.kind == ErrorKind::TooLarge && keys.len() > 1 => {
                    self.count = keys.len() / 2
                }
                Err(error) if error.is_old_release() && !is_old => {
                    *has_old_nodes_until.lock() = Instant::now() + OLD_RELEASE_PAUSE;
                }
                Err(error) => return Err(self.user.on_error(error)),
            }
        }
        Ok(None)
    }
}
