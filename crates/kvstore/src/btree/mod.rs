//! The ordered map that holds the keys and values of a shard: a B-tree whose clones share their nodes.
//!
//! Neighbouring pairs are stored one after another in the block of a leaf. A leaf has at most 45 pairs and
//! fits into a page of memory, unless it holds a single large pair. A branch has at most 128 leaves. So a
//! search touches few pages of memory, and a leaf that is shared with a clone is copied as one block of
//! bytes, however many pairs it has. The time for a clone depends on the number of branches: about one for
//! every 2,000 small pairs.

mod block;
mod deadlines;
mod leaf;
mod ranges;
mod seek;
mod siblings;

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};

use crate::btree::deadlines::NEVER;
use crate::btree::leaf::{LEAF_BYTES, Leaf};
use crate::btree::siblings::{Branch, Siblings};
use crate::key::Key;
use crate::usage::Usage;

pub(crate) use crate::btree::block::allocated_in_process;
pub(crate) use crate::btree::leaf::{Entry, HAS_DEADLINE, Value, are_parts, pair_bytes};
pub(crate) use crate::btree::seek::first_keys;

/// An ordered map of keys to values with versions. The caller must keep keys within
/// [`KEY_BYTES_MAX`](crate::limits::KEY_BYTES_MAX) and values within
/// [`VALUE_BYTES_MAX`](crate::limits::VALUE_BYTES_MAX).
#[derive(Clone, Default)]
pub(crate) struct Pairs {
    branches: Siblings<Arc<Branch>>,
    len: usize,
    /// Memory of the leaves, in bytes.
    allocated: usize,
    /// The earliest deadline of all values. `None` if none expires.
    deadline: Option<u64>,
}

impl Pairs {
    /// Number of pairs.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Memory of the leaves, in bytes. It depends on the order of past writes, so it differs between replicas.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.allocated as u64
    }

    /// The earliest deadline of all values. `None` if none expires.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.deadline
    }

    /// The first keys in key order whose deadline isn't after `now` and for which `may_go` returns `true`, at
    /// most `max`. Reads only leaves that contain keys with such a deadline.
    pub(crate) fn expired(&self, now: u64, max: usize, may_go: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let branches = self.branches.with_deadline_by(now);
        let leaves = branches.flat_map(move |branch| branch.with_deadline_by(now));
        let mut seen = 0;
        let leaves = leaves.take_while(|leaf| {
            seen += leaf.len();
            seen <= max.max(leaf.len()) || !mutants::is_on(Mutant::ExpiresByLeaves)
        });
        let pairs = leaves.flat_map(|leaf| leaf.iter(0));
        let expired = pairs.filter(|(_, value)| value.deadline().is_some_and(|deadline| deadline <= now));
        expired.map(|(key, _)| key).filter(|key| may_go(key)).take(max).map(<[u8]>::to_vec).collect()
    }

    /// The usage of the keys with a prefix. Branches keep their totals, so this reads little.
    pub(crate) fn usage(&self, prefix: &[u8]) -> Usage {
        self.branches.overlapping(prefix).map(|at| self.branches.children[at].node.usage_with(prefix)).sum()
    }

    /// The value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Value<'_>> {
        let leaf = self.branches.covering(key)?.covering(key)?;
        Some(leaf.value(leaf.find(key)?))
    }

    /// Prefetches the memory that the searches for these keys read. A search knows its next address only
    /// after the previous read, so all searches advance together, one step at a time. Each step issues its
    /// prefetches in a loop that does nothing else, since a processor overlaps only those memory accesses
    /// that are close together in its instruction stream.
    pub(crate) fn prefetch<'a, 'b>(keys: impl Iterator<Item = (&'a Pairs, &'b [u8])>) {
        let found = keys.filter_map(|(pairs, key)| Some((&**pairs.branches.covering(key)?, key)));
        let branches: Vec<(&Branch, &[u8])> = found.collect();
        branches.iter().for_each(|(branch, _)| branch.prefetch());

        let parts: Vec<_> = branches.iter().filter_map(|(branch, key)| branch.part_of(key)).collect();
        parts.into_iter().for_each(siblings::prefetch_part);

        let found = branches.into_iter().filter_map(|(branch, key)| Some((branch.covering(key)?, key)));
        let leaves: Vec<(&Leaf, &[u8])> = found.collect();
        leaves.iter().for_each(|(leaf, _)| leaf.prefetch());

        let pairs: Vec<&[u8]> = leaves.into_iter().filter_map(|(leaf, key)| leaf.likely_pair(key)).collect();
        pairs.into_iter().for_each(leaf::prefetch_pair);
    }

    /// The highest key.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        let leaf = &self.branches.children.last()?.node.children.last()?.node;
        Some(leaf.key(leaf.len().checked_sub(1)?))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Value<'_>)> + '_ {
        self.iter_from(Bound::Unbounded)
    }

    /// The pairs from a key on.
    pub(crate) fn iter_from<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Value<'a>)> + 'a {
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        let leaves = self.branches.iter_from(key).flat_map(|branch| branch.iter_from(key));
        let pairs = leaves.enumerate().flat_map(move |(at, leaf)| {
            let skipped = if at == 0 { leaf.position(key) } else { 0 };
            leaf.iter(skipped)
        });
        pairs.skip_while(move |(found, _)| from == Bound::Excluded(*found))
    }

    /// The pairs from a key on that differ from those in `old`. Removed ones have no value. Nodes that both maps share
    /// aren't read.
    pub(crate) fn changed_since<'a>(
        &'a self,
        old: &'a Pairs,
        from: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Value<'a>>)> {
        let mut sides = [old.unshared(self, from).peekable(), self.unshared(old, from).peekable()];
        std::iter::from_fn(move || {
            loop {
                let key = sides.iter_mut().filter_map(|side| Some(side.peek()?.0)).min()?;
                let [old, new] = sides
                    .each_mut()
                    .map(|side| side.next_if(|(next, _)| *next == key).map(|(_, value)| value));
                if old != new {
                    return Some((key, new));
                }
            }
        })
    }

    /// The pairs from a key on, in the leaves that `other` doesn't share.
    fn unshared<'a>(
        &'a self,
        other: &'a Pairs,
        from: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        let branches = self.branches.iter_from(key).filter(|branch| {
            other
                .branches
                .covering(branch.lows[0].as_bytes())
                .is_none_or(|theirs| !Arc::ptr_eq(branch, theirs))
        });
        let leaves = branches.flat_map(|branch| branch.iter_from(key)).filter(|leaf| {
            let theirs = other.branches.covering(leaf.key(0)).and_then(|branch| branch.covering(leaf.key(0)));
            theirs.is_none_or(|theirs| leaf.0.as_ptr() != theirs.0.as_ptr())
        });
        leaves
            .flat_map(|leaf| leaf.iter(0))
            .skip_while(move |(found, _)| *found < key || from == Bound::Excluded(*found))
    }

    /// Appends a pair, faster than [`Pairs::edit`]. The key must be above all others, and `version` and `value`
    /// are those of [`Value::parts`].
    pub(crate) fn push(&mut self, key: &[u8], version: u64, value: &[u8]) {
        let above = self.branches.last(key);
        let branch = Arc::make_mut(&mut self.branches.children[above].node);
        let mut at = branch.last(key);
        let leaf = &mut branch.children[at].node;
        // Equally full leaves would later split and grow in step. The allocator couldn't reuse the blocks that they
        // free, because no leaf would need that size any more.
        let pair = pair_bytes(key, value);
        let eighths = if pair > LEAF_BYTES / 8 { 8 } else { 8 - at % 4 };
        let has_room = leaf.has_room(pair, eighths);
        if has_room {
            self.allocated -= leaf.allocated_bytes();
            leaf.insert(leaf.len(), key, version, value);
        } else {
            let mut leaf = Leaf::default();
            leaf.insert(0, key, version, value);
            at += 1;
            branch.insert(at, Key::from(key), leaf);
            branch.index();
        }
        let leaf = &branch.children[at].node;
        self.allocated += leaf.allocated_bytes();
        let value = leaf.value(leaf.len() - 1);
        let deadline = value.deadline();
        branch.usage += value.usage(key);
        if deadline.is_some() {
            self.move_deadline(above, at, None, deadline);
        }
        if !has_room {
            self.branches.split_or_join(above);
        }
        self.len += 1;
    }

    /// Edits the pair at a key. Nodes that are shared with a clone are copied first.
    pub(crate) fn edit<T>(&mut self, key: &[u8], edit: impl FnOnce(&mut Entry<'_>) -> T) -> T {
        let above = self.branches.cover(key);
        let branch = Arc::make_mut(&mut self.branches.children[above].node);
        let mut at = branch.cover(key);
        let found = branch.children[at].node.find(key);
        // A large pair stays alone in its leaf. Adding the key and then splitting the leaf would copy the pair.
        let needs_leaf = found.is_none() && branch.children[at].node.used() > LEAF_BYTES;
        if needs_leaf {
            at = branch.add_leaf_beside(at, key);
        }
        let leaf = &mut branch.children[at].node;
        let before = leaf.len();
        self.allocated -= leaf.allocated_bytes();
        let mut entry = Entry { leaf, key, at: found };
        let measure = |entry: &Entry<'_>| {
            entry.value().map(|value| (value.deadline(), value.usage(key))).unwrap_or_default()
        };
        let (old_deadline, old_usage) = measure(&entry);
        let result = edit(&mut entry);
        let (deadline, usage) = measure(&entry);
        if usage != old_usage {
            branch.usage = branch.usage + usage - old_usage;
        }
        let last = entry.at.is_some_and(|at| at + 1 == entry.leaf.len());
        let len = leaf.len();
        let is_over = leaf.is_over();
        self.len = self.len + len - before;
        self.allocated += leaf.allocated_bytes();
        if deadline != old_deadline {
            self.move_deadline(above, at, old_deadline, deadline);
        }

        if is_over || len < before || len == 0 {
            let branch = Arc::make_mut(&mut self.branches.children[above].node);
            let leaves = branch.children.len();
            // Only the leaf and its two neighbours change.
            let first = at.saturating_sub(1);
            let following = leaves.saturating_sub(at + 2);
            let allocated = |branch: &Branch| -> usize {
                let changed = &branch.children[first..branch.children.len() - following];
                changed.iter().map(|child| child.node.allocated_bytes()).sum()
            };
            self.allocated -= allocated(branch);
            if is_over {
                branch.split_leaf(at, last && len > before);
            } else {
                branch.join_leaf(at);
            }
            self.allocated += allocated(branch);
            if branch.children.len() != leaves {
                branch.index();
                self.branches.split_or_join(above);
            }
        } else if needs_leaf {
            self.branches.split_or_join(above);
        }
        result
    }

    /// Updates the earliest deadlines after the deadline of one value in a leaf has changed.
    fn move_deadline(&mut self, above: usize, at: usize, old: Option<u64>, new: Option<u64>) {
        let old = old.unwrap_or(NEVER);
        let new = new.unwrap_or(NEVER);
        let branches = self.branches.children.len();
        let branch = Arc::make_mut(&mut self.branches.children[above].node);
        // A search is only needed if the earliest one of all has become later.
        let first = branch.deadlines.get(at);
        if new <= first {
            branch.deadlines.set(at, new, branch.children.len());
        } else if old == first {
            branch.update_deadline(at);
        } else {
            // The leaf's earliest deadline stays, and so do those above it.
            return;
        }
        let first = self.branches.deadlines.get(above);
        if new <= first {
            self.branches.deadlines.set(above, new, branches);
        } else if old == first {
            self.branches.deadlines.set(above, branch.deadlines.first(), branches);
        }
        let first = self.deadline.unwrap_or(NEVER);
        if new <= first || old == first {
            self.deadline = Some(self.branches.deadlines.first()).filter(|first| *first != NEVER);
        }
    }
}

impl PartialEq for Pairs {
    fn eq(&self, other: &Pairs) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for Pairs {}

impl fmt::Debug for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (String::from_utf8_lossy(key), value))).finish()
    }
}

#[cfg(test)]
mod tests;
