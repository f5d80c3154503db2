//! The progress of a resync: which shards the client has received, and which changes their pages already contained (P11).

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::ShardId;
use kvstore::query::{Change, StatePage};
use kvstore::resync::Pages;

/// The remaining work of a resync.
pub(super) struct Resync {
    /// Shards whose pairs haven't been sent, or not all of them.
    unread: BTreeSet<ShardId>,
    /// The shard that was sent in part, with its last key.
    partial: Option<(ShardId, Vec<u8>)>,
    /// The pages that were sent of each shard that hasn't caught up with them.
    pages: BTreeMap<ShardId, Pages>,
    /// Whether a shard was completed since the last look at the changes.
    has_new_shard: bool,
}

impl Resync {
    pub(super) fn of(shards: impl Iterator<Item = ShardId>) -> Resync {
        Resync { unread: shards.collect(), partial: None, pages: BTreeMap::new(), has_new_shard: false }
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Whether the changes come before the next page. Otherwise a long resync could outlast the changelogs of its first
    /// shards.
    pub(super) fn begins_with_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_new_shard)
    }

    /// The unread shards in the order of their pages, and the last key that was sent of the first one.
    pub(super) fn next_shards(&self) -> (Vec<ShardId>, Option<Vec<u8>>) {
        let (first, after) = self.partial.clone().unzip();
        let others = self.unread.iter().copied().filter(|shard| Some(*shard) != first);
        (first.into_iter().chain(others).collect(), after)
    }

    /// Records a page. If it completes its shard, returns the version after which the changes must follow.
    pub(super) fn add(&mut self, shard: ShardId, page: &StatePage) -> Option<u64> {
        let after = self.partial.take().map(|(partial, after)| {
            assert_eq!(partial, shard, "the pages of a shard follow each other");
            after
        });
        let last_key = page.pairs.last().map(|pair| pair.key.clone()).or(after).unwrap_or_default();
        let pages = self.pages.entry(shard).or_default();
        pages.add(last_key.clone(), page.revision);
        if !page.end {
            self.partial = Some((shard, last_key));
            return None;
        }
        self.unread.remove(&shard);
        self.has_new_shard = true;
        Some(pages.changes_after())
    }

    /// Whether the client needs a change: no page had it, and no page will.
    pub(super) fn needs(&self, shard: ShardId, change: &Change) -> bool {
        !self.unread.contains(&shard) && self.pages.get(&shard).is_none_or(|pages| pages.is_newer(change))
    }

    /// Whether all shards have caught up with their pages, if the client stands at these versions.
    pub(super) fn is_complete(&mut self, seen_of: impl Fn(ShardId) -> Option<u64>) -> bool {
        self.pages
            .retain(|shard, pages| self.unread.contains(shard) || seen_of(*shard) < Some(pages.synced_at()));
        self.unread.is_empty() && self.pages.is_empty()
    }
}
