//! Matches the hashes of one shard in two clusters. It holds one page of each, whatever the size of the shard.

use std::collections::VecDeque;

use kvstore::command::ShardId;
use kvstore::mirror::{MirrorQuery, RecordKey};

/// The cluster that has a copy of the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The copy that is right.
    Primary,
    /// The copy that follows it.
    Secondary,
}

/// The way in which a record of the secondary differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the primary has it.
    Missing,
    /// Both have it, with different contents.
    Changed,
    /// Only the secondary has it.
    Extra,
}

/// A comparison in progress.
#[derive(Debug)]
pub struct Comparison {
    pub(crate) shard: ShardId,
    /// Indexed by [`Holder`].
    sides: [Hashes; 2],
}

/// The hashes of one side that are read, but not matched yet.
#[derive(Debug, Default)]
struct Hashes {
    page: VecDeque<(RecordKey, u128)>,
    last: Option<RecordKey>,
    is_complete: bool,
}

impl Comparison {
    /// Begins to compare a shard.
    pub fn new(shard: ShardId) -> Comparison {
        Comparison { shard, sides: Default::default() }
    }

    /// The next read; `None` when the comparison is complete.
    pub fn request(&self) -> Option<(Holder, MirrorQuery)> {
        let side = self.starved()?;
        Some((side, MirrorQuery::Hashes { shard: self.shard, after: self.sides[side as usize].last.clone() }))
    }

    /// Takes the answer to that read. Returns the next differences, in order.
    pub fn add(
        &mut self,
        side: Holder,
        page: Vec<(RecordKey, u128)>,
        is_last: bool,
    ) -> Vec<(RecordKey, Difference)> {
        let last = page.last().map(|(key, _)| key.clone());
        self.sides[side as usize] = Hashes { page: page.into(), last, is_complete: is_last };
        let mut differences = Vec::new();
        while self.starved().is_none()
            && let Some(key) = self.sides.iter().filter_map(|side| Some(&side.page.front()?.0)).min().cloned()
        {
            let hashes = self.sides.each_mut().map(|side| side.page.pop_front_if(|(first, _)| *first == key));
            let difference = match hashes {
                [primary, secondary] if primary == secondary => continue,
                [_, None] => Difference::Missing,
                [None, _] => Difference::Extra,
                [Some(_), Some(_)] => Difference::Changed,
            };
            differences.push((key, difference));
        }
        differences
    }

    /// A side whose next record isn't known yet.
    fn starved(&self) -> Option<Holder> {
        let mut sides = [Holder::Primary, Holder::Secondary].into_iter().zip(&self.sides);
        sides.find(|(_, hashes)| hashes.page.is_empty() && !hashes.is_complete).map(|(side, _)| side)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_differences_do_not_depend_on_the_sizes_of_pages() {
        let key = |name: u8| RecordKey::Pair(vec![name]);
        let copies = [&[(1, 0), (2, 0), (3, 0), (5, 0), (6, 0)][..], &[(0, 0), (2, 0), (3, 9), (4, 0)]];
        let missing = Difference::Missing;
        let changed = Difference::Changed;
        let extra = Difference::Extra;
        let expected = [(0, extra), (1, missing), (3, changed), (4, extra), (5, missing), (6, missing)];
        for sizes in (0..25).map(|n| [n / 5 + 1, n % 5 + 1]) {
            let mut comparison = Comparison::new(ShardId(0));
            let mut found = Vec::new();
            while let Some((holder, MirrorQuery::Hashes { after, .. })) = comparison.request() {
                let all = copies[holder as usize].iter().map(|(name, hash)| (key(*name), *hash));
                let mut rest = all.filter(|(key, _)| Some(key) > after.as_ref());
                let page = rest.by_ref().take(sizes[holder as usize]).collect();
                found.extend(comparison.add(holder, page, rest.next().is_none()));
            }
            assert_eq!(found, expected.map(|(name, difference)| (key(name), difference)), "{sizes:?}");
        }
    }
}
