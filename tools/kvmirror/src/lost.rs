//! Finds the writes that a failover has lost: those that the deposed cluster made after its last round.

use std::collections::VecDeque;
use std::io;

use kvstore::cluster_snapshot::{Entry, Reader};
use kvstore::key::shard_of;
use kvstore::mirror::MirrorState;

use crate::cut::{Cut, Cuts};
use crate::error::Error;

/// A key that a rejoin will overwrite.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LostKey {
    /// The key.
    pub key: Vec<u8>,
    /// The lost change.
    pub change: LostChange,
    /// The key in the deposed cluster.
    pub lost: Option<Entry>,
    /// The key in the primary.
    pub current: Option<Entry>,
}

/// The kind of a lost change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LostChange {
    /// The deposed cluster wrote the key.
    Written,
    /// The key was deleted or has expired there, and the primary hasn't written it since.
    Deleted,
    /// The key expires in only one of the clusters. Either of them may have changed that.
    Expiry,
    /// The key differs. Several failovers separate the clusters, so either of them may have changed it.
    Differs,
}

/// The destination of lost keys.
pub trait LostKeys {
    /// Begins the list, and drops any unfinished one.
    fn begin(&mut self) -> io::Result<()>;

    /// Adds the next key.
    fn add(&mut self, key: LostKey) -> io::Result<()>;

    /// Makes the list durable. The keys are overwritten afterwards.
    fn commit(&mut self) -> io::Result<()>;
}

impl LostKeys for Vec<LostKey> {
    fn begin(&mut self) -> io::Result<()> {
        self.clear();
        Ok(())
    }

    fn add(&mut self, key: LostKey) -> io::Result<()> {
        self.push(key);
        Ok(())
    }

    fn commit(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads both cuts in key order, and saves the lost keys. `on_read` receives the size of each page.
///
/// # Errors
/// Those of the clusters and of the list.
pub async fn save<C: Cuts>(
    deposed: &Cut<'_, C>,
    primary: &Cut<'_, C>,
    list: &mut impl LostKeys,
    on_read: impl Fn(usize),
) -> Result<(), Error> {
    let mut sides =
        [deposed, primary].map(|cut| (cut, Reader::of_prefix(&cut.manifest, b"", false), VecDeque::new()));
    list.begin()?;
    loop {
        for (cut, reader, page) in &mut sides {
            if page.is_empty()
                && let Some(entries) = cut.next_page(reader).await?
            {
                on_read(entries.len());
                *page = entries.into();
            }
        }
        let Some(key) = sides.iter().filter_map(|(.., page)| Some(&page.front()?.key)).min().cloned() else {
            return Ok(list.commit()?);
        };
        let [lost, current] = sides.each_mut().map(|(.., page)| page.pop_front_if(|entry| entry.key == key));
        let shard = usize::from(shard_of(&key, primary.manifest.shards()).0);
        let states = (&deposed.reports[shard].state, &primary.reports[shard].state);
        if let Some(change) = classify(lost.as_ref(), current.as_ref(), states) {
            list.add(LostKey { key, change, lost, current })?;
        }
    }
}

fn classify(
    lost: Option<&Entry>,
    current: Option<&Entry>,
    (deposed, primary): (&MirrorState, &MirrorState),
) -> Option<LostChange> {
    let is_same =
        lost.map(|it| (&it.value, it.ttl_ms.is_some())) == current.map(|it| (&it.value, it.ttl_ms.is_some()));
    let Some(fork) = primary.fork.filter(|fork| fork.timeline == deposed.data_timeline) else {
        return (!is_same).then_some(LostChange::Differs);
    };
    // Version 0 marks a write that a transaction has committed, but not installed.
    let is_common = |entry: &Entry| (1..=fork.revision).contains(&entry.version);
    let untouched = current.filter(|current| (1..=fork.promoted_at).contains(&current.version));
    match (lost, untouched) {
        // The deposed shard has nothing but a round of the other cluster.
        _ if deposed.is_copy => None,
        (None, untouched) => untouched.map(|_| LostChange::Deleted),
        // Both clusters have installed the same pending write.
        (Some(_), Some(current)) if is_same && !is_common(current) => None,
        (Some(lost), _) if !is_common(lost) => Some(LostChange::Written),
        (Some(lost), Some(current)) if lost.version == current.version && !is_same => {
            Some(LostChange::Expiry)
        }
        (Some(_), _) => None,
    }
}
