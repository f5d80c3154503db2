//! Reads a range of a map: its pairs in both orders, their number, and a clone of only its leaves.

use std::sync::Arc;

use crate::btree::leaf::Leaf;
use crate::btree::siblings::Branch;
use crate::btree::{Pairs, Value};
use crate::range::KeyRange;

impl Pairs {
    /// The pairs of a range, from its highest key down.
    pub(crate) fn descending<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        let branches = self.branches.within(range).iter().rev();
        let leaves = branches.flat_map(|branch| branch.node.within(range).iter().rev());
        let pairs = leaves.flat_map(|leaf| {
            let leaf = &leaf.node;
            (0..end_in(leaf, range)).rev().map(|at| (leaf.key(at), leaf.value(at)))
        });
        pairs.take_while(|(key, _)| range.begins_by(key))
    }

    /// Number of keys in a range. Branches keep their totals, so this reads leaves only at the ends of the range.
    pub(crate) fn count(&self, range: &KeyRange) -> u64 {
        let of_branch = |branch: &Branch| {
            let has_all = range.begins_by(branch.lows[0].as_bytes())
                && branch.children.last().is_some_and(|last| ends_in(&last.node, range));
            if has_all { branch.usage.keys } else { count_in_leaves(branch, range) }
        };
        self.branches.within(range).iter().map(|branch| of_branch(&branch.node)).sum()
    }

    /// A clone that shares only the leaves of a range. The first and the last leaf may have other keys, too.
    pub(crate) fn slice(&self, range: &KeyRange) -> Pairs {
        let mut branches = self.branches.slice(range);
        for branch in &mut branches.children {
            if branch.node.within(range).len() < branch.node.children.len() {
                branch.node = Arc::new(branch.node.slice_with_usage(range));
            }
        }
        let len = branches.children.iter().map(|branch| branch.node.usage.keys as usize).sum();
        // Nothing edits a slice or expires its keys, and its memory belongs to the original.
        Pairs { branches, len, allocated: 0, deadline: None }
    }
}

fn count_in_leaves(branch: &Branch, range: &KeyRange) -> u64 {
    let leaves = branch.within(range);
    let (Some(first), Some(last)) = (leaves.first(), leaves.last()) else { return 0 };
    let all: usize = leaves.iter().map(|leaf| leaf.node.len()).sum();
    let below = first.node.position(&range.start);
    let above = last.node.len() - end_in(&last.node, range);
    (all - below - above) as u64
}

/// Number of a leaf's keys that are below the end of a range.
fn end_in(leaf: &Leaf, range: &KeyRange) -> usize {
    range.end.as_ref().map_or(leaf.len(), |end| leaf.position(end))
}

fn ends_in(leaf: &Leaf, range: &KeyRange) -> bool {
    range.ends_above(leaf.key(leaf.len() - 1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Number of keys, enough for several branches.
    const KEYS: u32 = 20_000;

    fn key(number: u32) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    #[test]
    fn counts_and_reverse_scans_and_slices_agree_with_a_forward_scan() {
        let mut pairs = Pairs::default();
        for number in 0..KEYS {
            pairs.push(&key(2 * number + 5), 1, b"v");
        }
        let bound = || 0..2 * KEYS + 10;
        proptest!(ProptestConfig::with_cases(40), |(start in bound(), end in prop::option::of(bound()))| {
            let range = KeyRange { start: key(start), end: end.map(key) };
            let mut expected: Vec<_> = pairs.iter().filter(|(key, _)| range.contains(key)).collect();
            expected.reverse();
            let slice = pairs.slice(&range);
            for read in [&pairs, &slice] {
                prop_assert_eq!(read.count(&range), expected.len() as u64);
                prop_assert!(read.descending(&range).eq(expected.iter().copied()));
            }
            prop_assert!(slice.len() <= expected.len() + 2 * crate::btree::leaf::LEAF_PAIRS);
        });
    }
}
