//! Scans: fetches pages from all shards and merges them into global key order.
//!
//! A request names shards of one group, each with its own cursor. The answer contains the lowest keys of
//! these shards together, so afterwards each of them has reached the highest key of the answer, or its end.
//! The scan can return every pair up to the lowest position of an unfinished shard.
//!
//! Keys are returned in order over all shards, so the last returned key is enough to resume the scan
//! elsewhere. A shard that moves keeps its position, and the next request goes to its new owner.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvstore::command::ShardId;
use kvstore::key::shard_of_prefix;
use kvstore::limits::KEY_BYTES_MAX;
use kvstore::query::{Query, SCAN_PAIRS_MAX, ShardCursor, ShardPage};
use paxos::ids::GroupId;
use tokio::time::Instant;

use crate::background::Connection;
use crate::call::{self, Paged};
use crate::error::{Error, ErrorKind};
use crate::options::{Cursors, ScanOptions};

/// Bounds of the growing pause before the scan asks again for a shard whose owner is unknown.
const MOVED_PAUSE: Duration = Duration::from_millis(2);
const MOVED_PAUSE_MAX: Duration = Duration::from_millis(20);
/// Maximum number of consecutive redirects that are followed without a pause.
const REDIRECTS: u32 = 4;

/// The result of a round of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fetched {
    /// The scan advanced.
    Some,
    /// No progress, but the new owner of a shard is known now.
    Redirect,
    /// No progress.
    Nothing,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Vec<u8>,
    /// The value. Empty if the scan returns only keys.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
}

/// A running scan, see [`crate::Client::scan`].
///
/// Each page of a shard is atomic, but the scan as a whole isn't a snapshot: if a key is written or deleted
/// during the scan, the scan may return its old or its new state. Every key that exists during the whole scan
/// is returned exactly once.
pub struct Scan {
    connection: Arc<Connection>,
    options: ScanOptions,
    merge: Merge,
    left: u64,
    /// The expiry times of the fetched keys, if the scan reads them.
    ttls: Option<BTreeMap<Vec<u8>, Duration>>,
}

impl Scan {
    pub(crate) fn new(connection: Arc<Connection>, prefix: &[u8], mut options: ScanOptions) -> Scan {
        let cursors = options.cursors.take().unwrap_or_default();
        let left = options.limit.unwrap_or(u64::MAX);
        Scan { connection, options, merge: Merge::new(prefix, cursors), left, ttls: None }
    }

    /// Makes the scan also read when keys expire, see [`Scan::take_ttl`]. It then always returns values.
    #[must_use]
    pub fn with_ttls(mut self) -> Scan {
        self.ttls = Some(BTreeMap::new());
        self
    }

    /// Returns how long the returned key exists from the time of its page on. `None` if it doesn't expire, if
    /// the scan doesn't read that, or at the second call.
    pub fn take_ttl(&mut self, key: &[u8]) -> Option<Duration> {
        self.ttls.as_mut()?.remove(key)
    }

    /// Returns the next pairs in key order, at least one. Returns `None` at the end of the scan or when the
    /// limit is reached.
    ///
    /// # Errors
    /// The same as for a read. The position doesn't change, so the call can be repeated.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Pair>>, Error> {
        let (timeout, shards) =
            self.connection.shared.with(|engine| (engine.options.timeout, engine.cluster.router.shards()));
        let deadline = Instant::now() + timeout;
        self.merge.spread(shards)?;
        let mut redirects = 0;
        let mut pause = MOVED_PAUSE;
        while self.left > 0 {
            let most = usize::try_from(self.left).unwrap_or(usize::MAX).min(self.page());
            let pairs = self.merge.take(most);
            if !pairs.is_empty() {
                self.left = self.left.saturating_sub(u64::try_from(pairs.len()).unwrap_or(u64::MAX));
                return Ok(Some(pairs));
            }
            if self.merge.is_done() {
                return Ok(None);
            }
            let fetched = self.fetch().await?;
            if fetched == Fetched::Some {
                redirects = 0;
                pause = MOVED_PAUSE;
                continue;
            }
            if Instant::now() >= deadline {
                let message = "no node that serves the shards could be found";
                return Err(Error::not_executed(ErrorKind::Unavailable, message));
            }
            redirects += 1;
            if fetched == Fetched::Nothing || redirects > REDIRECTS {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(MOVED_PAUSE_MAX);
            }
        }
        Ok(None)
    }

    /// The position after the last returned page, to resume the scan through [`ScanOptions::cursors`] with
    /// the same prefix.
    pub fn cursors(&self) -> Cursors {
        self.merge.cursors()
    }

    fn page(&self) -> usize {
        usize::try_from(self.options.page.clamp(1, SCAN_PAIRS_MAX)).unwrap_or(1)
    }

    /// Requests the next pages of the shards that are furthest behind.
    async fn fetch(&mut self) -> Result<Fetched, Error> {
        let limit = u64::from(self.options.page.clamp(1, SCAN_PAIRS_MAX)).min(self.left);
        let limit = u32::try_from(limit).unwrap_or(SCAN_PAIRS_MAX);
        let shared = &self.connection.shared;
        let mut by_group: BTreeMap<GroupId, Vec<ShardCursor>> = BTreeMap::new();
        let behind = self.merge.behind();
        let asked = behind.len();
        let era = shared.with(|engine| engine.cluster.pair.era());
        shared.with(|engine| {
            for cursor in behind {
                let router = &engine.cluster.router;
                if let Some(group) = router.owner(cursor.shard) {
                    by_group.entry(router.group(group).id).or_default().push(cursor);
                }
            }
        });
        let known: usize = by_group.values().map(Vec::len).sum();
        let requests = by_group.into_iter().map(|(group, shards)| {
            let prefix = self.merge.prefix.clone();
            let consistency = self.options.consistency;
            let keys_only = self.options.keys_only;
            let with_ttls = self.ttls.is_some();
            async move {
                let query = if with_ttls {
                    Query::ScanTtls { shards, prefix, limit }
                } else {
                    Query::Scan { shards, prefix, limit, keys_only }
                };
                call::page(shared, group, &query, consistency).await
            }
        });
        let mut came = false;
        let mut known_now = false;
        let mut moved = known < asked;
        // The pages of other groups are kept if one fails, because a tenant has paid for them.
        let mut answers = call::all(requests).await;
        answers.sort_by_key(Result::is_err);
        for answer in answers {
            match answer? {
                Paged::Pages(pages, ttls) => {
                    let ttls = ttls.into_iter().map(|(key, ms)| (key, Duration::from_millis(ms)));
                    self.ttls.iter_mut().for_each(|all| all.extend(ttls.clone()));
                    came |= self.merge.add(pages);
                }
                Paged::Moved(shard, Some(owner)) => {
                    moved = true;
                    // After a switchover, the owner would be a group of the other cluster.
                    known_now |= shared.with(|engine| {
                        engine.cluster.pair.era() == era
                            && engine.apply_redirect(shard, &owner, Instant::now())
                    });
                }
                Paged::Moved(_, None) | Paged::Elsewhere => moved = true,
            }
        }
        if moved {
            shared.with(|engine| engine.cluster.want_refresh());
        }
        Ok(match (came, known_now) {
            (true, _) => Fetched::Some,
            (false, true) => Fetched::Redirect,
            (false, false) => Fetched::Nothing,
        })
    }
}

/// The merge without I/O: the position of each shard, and the pairs that were fetched but not returned yet.
#[derive(Debug)]
struct Merge {
    prefix: Vec<u8>,
    start: Option<Vec<u8>>,
    /// In ascending order.
    shards: Vec<ShardProgress>,
    fetched: VecDeque<Pair>,
    last: Option<Vec<u8>>,
    done: bool,
}

/// The position in a shard.
#[derive(Debug)]
struct ShardProgress {
    shard: ShardId,
    after: Option<Vec<u8>>,
    end: bool,
}

impl Merge {
    fn new(prefix: &[u8], cursors: Cursors) -> Merge {
        Merge {
            prefix: prefix.to_vec(),
            start: cursors.after.clone(),
            shards: Vec::new(),
            fetched: VecDeque::new(),
            last: cursors.after,
            done: cursors.end,
        }
    }

    /// Creates the position of each shard, now that the number of shards is known.
    fn spread(&mut self, shards: u16) -> Result<(), Error> {
        if self.prefix.len() > KEY_BYTES_MAX {
            return Err(Error::not_executed(
                ErrorKind::TooLarge,
                "the prefix exceeds the maximum size of a key",
            ));
        }
        if self.shards.is_empty() {
            let place = |shard| ShardProgress { shard, after: self.start.clone(), end: false };
            self.shards = match shard_of_prefix(&self.prefix, shards) {
                Some(shard) => vec![place(shard)],
                None => (0..shards).map(|shard| place(ShardId(shard))).collect(),
            };
        }
        Ok(())
    }

    /// The lowest position of an unfinished shard. All pairs up to it are known. `None` if all shards are
    /// finished.
    fn known_to(&self) -> Option<&Option<Vec<u8>>> {
        self.shards.iter().filter(|place| !place.end).map(|place| &place.after).min()
    }

    /// Cursors of the unfinished shards at the lowest position.
    fn behind(&self) -> Vec<ShardCursor> {
        let known_to = self.known_to().cloned();
        let behind = self.shards.iter().filter(|p| !p.end && Some(&p.after) == known_to.as_ref());
        behind.map(|p| ShardCursor { shard: p.shard, after: p.after.clone() }).collect()
    }

    /// Adds the answer of one group. Returns whether the scan advanced.
    fn add(&mut self, pages: Vec<ShardPage>) -> bool {
        let highest = pages.iter().filter_map(|page| page.pairs.last()).map(|pair| pair.key.clone()).max();
        let mut on = false;
        for page in pages {
            let Ok(at) = self.shards.binary_search_by_key(&page.shard, |place| place.shard) else { continue };
            let place = &mut self.shards[at];
            if place.end {
                continue;
            }
            place.end = page.end;
            on |= page.end || highest.is_some();
            if highest.is_some() {
                place.after.clone_from(&highest);
            }
            let pair = |p: kvstore::query::Pair| Pair { key: p.key, value: p.value, version: p.version };
            self.fetched.extend(page.pairs.into_iter().map(pair));
        }
        self.fetched.make_contiguous().sort_by(|a, b| a.key.cmp(&b.key));
        on
    }

    /// Returns the next pairs, up to the position that all shards have reached.
    fn take(&mut self, most: usize) -> Vec<Pair> {
        let ready = match self.known_to() {
            None => self.fetched.len(),
            Some(None) => 0,
            Some(Some(to)) => self.fetched.partition_point(|pair| pair.key <= *to),
        };
        let pairs: Vec<Pair> = self.fetched.drain(..ready.min(most)).collect();
        if let Some(pair) = pairs.last() {
            self.last = Some(pair.key.clone());
        }
        pairs
    }

    fn is_done(&self) -> bool {
        self.done || (self.fetched.is_empty() && !self.shards.is_empty() && self.known_to().is_none())
    }

    fn cursors(&self) -> Cursors {
        Cursors { after: self.last.clone(), end: self.is_done() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore::key::shard_of;
    use proptest::prelude::*;

    use super::*;

    const SHARDS: u16 = 8;

    /// The answer of a group: the lowest `limit` keys of the requested shards.
    fn answer(keys: &BTreeSet<Vec<u8>>, shards: &[ShardCursor], limit: usize) -> Vec<ShardPage> {
        let in_shard = |c: &ShardCursor| {
            let after = c.after.clone();
            let shard = c.shard;
            let of = move |key: &&Vec<u8>| shard_of(key, SHARDS) == shard && Some(*key) > after.as_ref();
            keys.iter().filter(of).cloned().collect::<Vec<_>>()
        };
        let all: Vec<Vec<Vec<u8>>> = shards.iter().map(in_shard).collect();
        let mut merged: Vec<&Vec<u8>> = all.iter().flatten().collect();
        merged.sort();
        let cut = merged.get(limit).copied();
        let page = |(cursor, all): (&ShardCursor, &Vec<Vec<u8>>)| {
            let kept: Vec<_> = all.iter().filter(|key| cut.is_none_or(|cut| *key < cut)).collect();
            let end = kept.len() == all.len();
            let pair = |key: &Vec<u8>| kvstore::query::Pair { key: key.clone(), value: vec![], version: 1 };
            ShardPage { shard: cursor.shard, pairs: kept.into_iter().map(pair).collect(), end }
        };
        shards.iter().zip(&all).map(page).collect()
    }

    #[test]
    fn a_prefix_with_a_whole_tag_asks_one_shard() {
        let mut merge = Merge::new(b"{user1}.", Cursors::default());
        merge.spread(SHARDS).unwrap();
        assert_eq!(merge.shards.len(), 1);
        assert_eq!(merge.shards[0].shard, shard_of(b"{user1}.name", SHARDS));
    }

    proptest! {
        /// Shards move between two groups while the scan runs, and sometimes the scan is resumed from its
        /// cursors. Every key must be returned once, in order.
        #[test]
        fn every_key_once_in_order(
            keys in prop::collection::btree_set(prop::collection::vec(any::<u8>(), 1..4), 0..200),
            limit in 1_usize..20, most in 1_usize..30, moves in prop::collection::vec(any::<u8>(), 1..20), resume: bool
        ) {
            let mut merge = Merge::new(b"", Cursors::default());
            let mut got: Vec<Vec<u8>> = Vec::new();
            for round in 0.. {
                merge.spread(SHARDS).unwrap();
                let pairs = merge.take(most);
                got.extend(pairs.into_iter().map(|pair| pair.key));
                if merge.is_done() {
                    break;
                }
                if resume && round % 5 == 4 {
                    merge = Merge::new(b"", merge.cursors());
                    continue;
                }
                let owners = moves[round % moves.len()];
                let (one, two): (Vec<_>, Vec<_>) =
                    merge.behind().into_iter().partition(|c| owners & (1 << c.shard.0) == 0);
                let went_on = merge.add(answer(&keys, &one, limit)) | merge.add(answer(&keys, &two, limit));
                prop_assert!(went_on || !merge.fetched.is_empty());
                prop_assert!(round < 2000);
            }
            prop_assert_eq!(got, keys.into_iter().collect::<Vec<_>>());
        }
    }
}
