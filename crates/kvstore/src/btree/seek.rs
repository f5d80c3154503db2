//! Searches many maps for their first key from a bound on, as a scan does with all shards of a group.
//!
//! One search reads about ten cache lines, each after the previous one. So all searches advance together, one step at a
//! time, and their cache misses overlap (ADR 14).

use std::ops::{Bound, Range};

use crate::btree::Pairs;
use crate::btree::leaf::Leaf;

/// A binary search in a leaf.
struct Search<'a> {
    /// Position among all searches.
    index: usize,
    key: &'a [u8],
    leaf: &'a Leaf,
    /// The positions of the pairs that may still be on either side of the key.
    open: Range<usize>,
}

impl Search<'_> {
    fn middle(&self) -> usize {
        usize::midpoint(self.open.start, self.open.end)
    }

    fn halve(&mut self) {
        let middle = self.middle();
        let is_below = is_below(self.leaf.key(middle), self.key);
        self.open = if is_below { middle + 1..self.open.end } else { self.open.start..middle };
    }
}

/// Whether `a < b`. Most keys differ early, and then this is quicker than a call of `memcmp`.
fn is_below(mut a: &[u8], mut b: &[u8]) -> bool {
    while let (Some((word_a, rest_a)), Some((word_b, rest_b))) =
        (a.split_first_chunk(), b.split_first_chunk())
    {
        if word_a != word_b {
            return u64::from_be_bytes(*word_a) < u64::from_be_bytes(*word_b);
        }
        a = rest_a;
        b = rest_b;
    }
    a.iter().lt(b)
}

/// For each map, the first key of [`Pairs::iter_from`].
pub(crate) fn first_keys<'a>(maps: &[(&'a Pairs, Bound<&'a [u8]>)]) -> Vec<Option<&'a [u8]>> {
    let mut searches = find_leaves(maps);
    while searches.iter().any(|search| !search.open.is_empty()) {
        for search in searches.iter().filter(|search| !search.open.is_empty()) {
            search.leaf.prefetch_key(search.middle());
        }
        for search in searches.iter_mut().filter(|search| !search.open.is_empty()) {
            search.halve();
        }
    }
    let mut keys = vec![None; maps.len()];
    for Search { index, leaf, open, .. } in searches {
        let (pairs, from) = maps[index];
        let in_leaf = leaf.iter(open.start).find(|(key, _)| from != Bound::Excluded(*key));
        keys[index] = in_leaf.or_else(|| pairs.iter_from(from).next()).map(|(key, _)| key);
    }
    keys
}

/// Begins a search in each map that isn't empty.
fn find_leaves<'a>(maps: &[(&'a Pairs, Bound<&'a [u8]>)]) -> Vec<Search<'a>> {
    let mut branches = Vec::with_capacity(maps.len());
    for (index, (pairs, from)) in maps.iter().enumerate() {
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => *key,
            Bound::Unbounded => &[],
        };
        if let Some(branch) = pairs.branches.covering(key) {
            branch.prefetch();
            branches.push((index, key, branch));
        }
    }
    let mut searches = Vec::with_capacity(branches.len());
    for (index, key, branch) in branches {
        let leaf = branch.covering(key).expect("a branch has a leaf");
        leaf.prefetch();
        searches.push(Search { index, key, leaf, open: 0..0 });
    }
    for search in &mut searches {
        search.open.end = search.leaf.len();
    }
    searches
}

#[cfg(test)]
mod tests {
    use super::is_below;

    #[test]
    fn keys_compare_like_slices_at_every_length_and_position() {
        let mut keys = Vec::new();
        for length in 0..=18 {
            keys.push(vec![7; length]);
            for (position, byte) in (0..length).flat_map(|position| [(position, 0), (position, 255)]) {
                let mut key = vec![7; length];
                key[position] = byte;
                keys.push(key);
            }
        }
        for a in &keys {
            assert!(keys.iter().all(|b| is_below(a, b) == (a < b)), "{a:?}");
        }
    }
}
