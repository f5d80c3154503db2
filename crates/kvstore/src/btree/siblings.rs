//! Inner nodes of the tree. A node holds its children in key order.

use std::ops::Range;
use std::slice;
use std::sync::Arc;

use prefetch_index::prefetch_index;

use crate::btree::deadlines::{Deadlines, NEVER};
use crate::btree::leaf::{LEAF_BYTES, LEAF_PAIRS, Leaf};
use crate::key::Key;
use crate::range::KeyRange;
use crate::usage::Usage;

/// Number of children that a search compares first.
const GUIDE: usize = 16;
/// Maximum number of leaves in a branch. A branch with more is split. A branch with less than a quarter of it
/// is merged with a neighbour that has room.
pub(super) const BRANCH_CHILDREN: usize = 128;
/// A node whose children are leaves.
pub(super) type Branch = Siblings<Leaf>;

/// Neighbouring nodes of the tree, in key order.
#[derive(Clone)]
pub(super) struct Siblings<T> {
    pub(super) children: Vec<Child<T>>,
    /// Lower bound of each child's keys. They end before the next child's bound.
    pub(super) lows: Vec<Key>,
    pub(super) deadlines: Deadlines,
    /// The usage of all pairs below. Only branches keep it.
    pub(super) usage: Usage,
    /// Common prefix of all lower bounds.
    prefix: Key,
    /// Heads of children at equal distances, so that a search needn't read all heads.
    guide: [u64; GUIDE],
    step: usize,
}

#[derive(Clone)]
pub(super) struct Child<T> {
    /// The next eight bytes of the child's lower bound after the prefix, as a number. Few searches compare
    /// more.
    head: u64,
    pub(super) node: T,
}

impl<T> Default for Siblings<T> {
    fn default() -> Siblings<T> {
        Siblings {
            children: Vec::new(),
            lows: Vec::new(),
            deadlines: Deadlines::default(),
            usage: Usage::default(),
            prefix: Key::from(&[][..]),
            guide: [u64::MAX; GUIDE],
            step: 1,
        }
    }
}

impl<T: Clone + Default> Siblings<T> {
    /// Updates the prefix, the heads and the guide after the children changed.
    pub(super) fn index(&mut self) {
        let ends = self.lows.first().zip(self.lows.last());
        let common = ends.map_or(0, |(first, last)| {
            let both = first.as_bytes().iter().zip(last.as_bytes());
            both.take_while(|(a, b)| a == b).count()
        });
        self.prefix = ends.map_or(Key::from(&[][..]), |(first, _)| Key::from(&first.as_bytes()[..common]));
        for (child, low) in self.children.iter_mut().zip(&self.lows) {
            child.head = head(&low.as_bytes()[common..]);
        }
        self.step = self.children.len().div_ceil(GUIDE).max(1);
        self.guide = [u64::MAX; GUIDE];
        for (guide, child) in self.guide.iter_mut().zip(self.children.iter().step_by(self.step)) {
            *guide = child.head;
        }
    }

    /// Index of the child whose range contains the key.
    fn position(&self, key: &[u8]) -> usize {
        if self.children.len() <= 1 {
            return 0;
        }
        let prefix = self.prefix.as_bytes();
        let Some(rest) = key.strip_prefix(prefix) else {
            return if key < prefix { 0 } else { self.children.len().saturating_sub(1) };
        };
        let head = head(rest);
        let part = self.part(head);
        let mut above = part.start + self.children[part.clone()].partition_point(|child| child.head <= head);
        while above > 1 && self.children[above - 1].head == head && self.lows[above - 1].as_bytes() > key {
            above -= 1;
        }
        above.saturating_sub(1)
    }

    /// The range of children that contains the last one whose head isn't above `head`.
    fn part(&self, head: u64) -> Range<usize> {
        let len = self.children.len();
        if len <= GUIDE {
            return 0..len;
        }
        let below: usize = self.guide.iter().map(|low| usize::from(*low <= head)).sum();
        let from = (below.saturating_sub(1) * self.step).min(len);
        from..len.min(from + self.step)
    }

    /// Prefetches the memory that [`Siblings::position`] reads first.
    pub(super) fn prefetch(&self) {
        prefetch_index(self.guide.as_slice(), 0);
        prefetch_index(self.guide.as_slice(), GUIDE / 2);
        prefetch_index(self.guide.as_slice(), GUIDE - 1);
        prefetch_index(slice::from_ref(&self.prefix), 0);
        prefetch_index(slice::from_ref(&self.children), 0);
        prefetch_index(slice::from_ref(&self.deadlines), 0);
    }

    /// The range of children in which the search for a key ends. `None` if the key is outside the common
    /// prefix. Prefetches their deadlines.
    pub(super) fn part_of(&self, key: &[u8]) -> Option<&[Child<T>]> {
        let rest = key.strip_prefix(self.prefix.as_bytes())?;
        let part = self.part(head(rest));
        self.deadlines.prefetch(part.start);
        self.deadlines.prefetch(part.end.saturating_sub(1));
        Some(&self.children[part])
    }

    pub(super) fn covering(&self, key: &[u8]) -> Option<&T> {
        self.children.get(self.position(key)).map(|child| &child.node)
    }

    /// Like [`Siblings::position`], for a key that may be added. If the key is below all others, it becomes
    /// the lower bound of the first child.
    pub(super) fn cover(&mut self, key: &[u8]) -> usize {
        let at = self.position(key);
        if at > 0 {
            return at;
        }
        match self.lows.first_mut() {
            Some(low) if low.as_bytes() <= key => {}
            Some(low) => {
                *low = Key::from(key);
                self.index();
            }
            None => {
                self.insert(0, Key::from(key), T::default());
                self.index();
            }
        }
        0
    }

    /// Index of the last child, for a key that will be added above all others.
    pub(super) fn last(&mut self, key: &[u8]) -> usize {
        if self.children.is_empty() { self.cover(key) } else { self.children.len() - 1 }
    }

    pub(super) fn insert(&mut self, at: usize, low: Key, node: T) {
        self.children.insert(at, Child { head: 0, node });
        self.lows.insert(at, low);
        self.deadlines.insert(at);
    }

    fn remove(&mut self, at: usize) -> T {
        self.lows.remove(at);
        self.deadlines.remove(at);
        self.children.remove(at).node
    }

    /// The nodes from the one whose range contains the key on.
    pub(super) fn iter_from(&self, key: &[u8]) -> impl Iterator<Item = &T> + use<'_, T> {
        self.children.iter().skip(self.position(key)).map(|child| &child.node)
    }

    /// The indexes of the children that may have keys with a prefix.
    pub(super) fn overlapping(&self, prefix: &[u8]) -> impl Iterator<Item = usize> {
        let first = self.position(prefix);
        (first..self.children.len())
            .take_while(move |at| *at == first || self.lows[*at].as_bytes().starts_with(prefix))
    }

    /// The indexes of the children that may have keys of a range.
    fn span(&self, range: &KeyRange) -> Range<usize> {
        if range.is_empty() || self.children.is_empty() {
            return 0..0;
        }
        self.position(&range.start)
            ..range.end.as_ref().map_or(self.children.len(), |end| self.position(end) + 1)
    }

    /// The children that may have keys of a range.
    pub(super) fn within(&self, range: &KeyRange) -> &[Child<T>] {
        &self.children[self.span(range)]
    }

    /// A node with only the children that may have keys of a range. It has no usage.
    pub(super) fn slice(&self, range: &KeyRange) -> Siblings<T> {
        let span = self.span(range);
        let mut slice = Siblings {
            children: self.children[span.clone()].to_vec(),
            lows: self.lows[span.clone()].to_vec(),
            deadlines: self.deadlines.slice(span),
            ..Siblings::default()
        };
        slice.index();
        slice
    }

    /// The nodes that contain a value whose deadline isn't after `now`.
    pub(super) fn with_deadline_by(&self, now: u64) -> impl Iterator<Item = &T> + use<'_, T> {
        let children = self.children.iter().enumerate();
        children.filter(move |(at, _)| self.deadlines.get(*at) <= now).map(|(_, child)| &child.node)
    }

    /// Merges a child with the next one or else with the previous one, if the two fit into one.
    fn join(&mut self, at: usize, fits: impl Fn(&T, &T) -> bool, extend: impl FnOnce(&mut T, &T)) {
        let lefts = [Some(at), at.checked_sub(1)];
        let left = lefts.into_iter().flatten().find(|left| match &self.children[*left..] {
            [left, right, ..] => fits(&left.node, &right.node),
            [] | [_] => false,
        });
        if let Some(left) = left {
            let deadline = self.deadlines.get(left).min(self.deadlines.get(left + 1));
            let right = self.remove(left + 1);
            extend(&mut self.children[left].node, &right);
            self.deadlines.set(left, deadline, self.children.len());
        }
    }
}

/// Prefetches a range of children, which takes three or four cache lines.
pub(super) fn prefetch_part<T>(part: &[Child<T>]) {
    prefetch_index(part, 0);
    prefetch_index(part, part.len() / 2);
    prefetch_index(part, part.len().saturating_sub(1));
}

impl Siblings<Arc<Branch>> {
    /// Splits a branch with too many leaves, merges one with few leaves into a neighbour, or removes an empty
    /// one.
    pub(super) fn split_or_join(&mut self, at: usize) {
        let branches = self.children.len();
        let len = self.children[at].node.children.len();
        if len == 0 {
            self.remove(at);
        } else if len > BRANCH_CHILDREN {
            let left = Arc::make_mut(&mut self.children[at].node);
            let right = left.split_off(len / 2);
            let deadlines = [left.deadlines.first(), right.deadlines.first()];
            self.insert(at + 1, right.lows[0].clone(), Arc::new(right));
            for (part, deadline) in (at..).zip(deadlines) {
                self.deadlines.set(part, deadline, self.children.len());
            }
        } else if len < BRANCH_CHILDREN / 4 {
            let fits = |left: &Arc<Branch>, right: &Arc<Branch>| {
                left.children.len() + right.children.len() <= BRANCH_CHILDREN / 4 * 3
            };
            self.join(at, fits, |left, right| Arc::make_mut(left).extend(right));
        }
        if self.children.len() != branches {
            self.index();
        }
    }
}

impl Branch {
    /// The usage of the keys with a prefix. Reads pairs only at the two ends of their range.
    pub(super) fn usage_with(&self, prefix: &[u8]) -> Usage {
        let begins_inside =
            |at: usize| self.lows.get(at).is_some_and(|low| low.as_bytes().starts_with(prefix));
        let ends_inside = |leaf: &Leaf| leaf.key(leaf.len() - 1).starts_with(prefix);
        if begins_inside(0) && self.children.last().is_some_and(|last| ends_inside(&last.node)) {
            return self.usage;
        }
        let of_leaf = |at: usize| {
            if begins_inside(at) && begins_inside(at + 1) {
                return self.usage_of_leaf(at);
            }
            let leaf = &self.children[at].node;
            let pairs = leaf.iter(leaf.position(prefix)).take_while(|(key, _)| key.starts_with(prefix));
            pairs.map(|(key, value)| value.usage(key)).sum()
        };
        self.overlapping(prefix).map(of_leaf).sum()
    }

    /// Like [`Siblings::slice`], with the usage of the leaves.
    pub(super) fn slice_with_usage(&self, range: &KeyRange) -> Branch {
        Siblings { usage: self.span(range).map(|at| self.usage_of_leaf(at)).sum(), ..self.slice(range) }
    }

    fn usage_of_leaf(&self, at: usize) -> Usage {
        self.children[at].node.usage(self.deadlines.get(at) != NEVER)
    }

    /// Looks up the earliest deadline of a leaf again.
    pub(super) fn update_deadline(&mut self, at: usize) {
        self.deadlines.set(at, self.children[at].node.deadline(), self.children.len());
    }

    fn split_off(&mut self, at: usize) -> Branch {
        let children = self.children.split_off(at);
        let lows = self.lows.split_off(at);
        let deadlines = self.deadlines.split_off(at);
        let mut right = Siblings { children, lows, deadlines, ..Siblings::default() };
        right.usage = (0..right.children.len()).map(|at| right.usage_of_leaf(at)).sum();
        self.usage = self.usage - right.usage;
        right.index();
        self.index();
        right
    }

    fn extend(&mut self, right: &Branch) {
        self.deadlines.extend(self.children.len(), &right.deadlines, right.children.len());
        self.children.extend_from_slice(&right.children);
        self.lows.extend_from_slice(&right.lows);
        self.usage += right.usage;
        self.index();
    }

    /// Adds an empty leaf for a key in the range of a leaf that has one other pair. Returns its index.
    pub(super) fn add_leaf_beside(&mut self, at: usize, key: &[u8]) -> usize {
        let other = self.children[at].node.key(0);
        let (added, low) = if key < other {
            (at, std::mem::replace(&mut self.lows[at], Key::from(other)))
        } else {
            (at + 1, Key::from(key))
        };
        self.insert(added, low, Leaf::default());
        self.index();
        added
    }

    /// Splits a leaf into two of about the same size, and splits these again if they are too large. If pairs
    /// are added in ascending order, it splits before the last pair, so that full leaves remain.
    pub(super) fn split_leaf(&mut self, at: usize, ascending: bool) {
        let leaf = &mut self.children[at].node;
        let right = leaf.split_off(if ascending { leaf.len() - 1 } else { leaf.middle() });
        self.insert(at + 1, Key::from(right.key(0)), right);
        if !self.deadlines.is_empty() {
            for part in [at, at + 1] {
                self.update_deadline(part);
            }
        }
        for part in [at + 1, at] {
            if self.children[part].node.is_over() {
                self.split_leaf(part, false);
            }
        }
    }

    /// Merges a small leaf with a neighbour, or removes an empty one.
    pub(super) fn join_leaf(&mut self, at: usize) {
        let leaf = &self.children[at].node;
        if leaf.len() == 0 {
            self.remove(at);
        } else if leaf.len() < LEAF_PAIRS / 4 && leaf.used() < LEAF_BYTES / 4 {
            let fits = |left: &Leaf, right: &Leaf| {
                left.len() + right.len() <= LEAF_PAIRS / 4 * 3
                    && left.used() + right.used() <= LEAF_BYTES / 4 * 3
            };
            self.join(at, fits, Leaf::extend);
        }
    }
}

/// The first eight bytes of a key, as a number that sorts like the key.
fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => {
            let mut head = [0; 8];
            head[..key.len()].copy_from_slice(key);
            u64::from_be_bytes(head)
        }
    }
}
