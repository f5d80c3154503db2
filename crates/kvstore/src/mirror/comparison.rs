//! Matches the hashes of one shard in two clusters. It holds one page of each, whatever the size of the shard.

use std::collections::VecDeque;

use shardmaster::ids::ShardId;

use crate::mirror::{MirrorQuery, RecordKey};

/// One of the two copies of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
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
    shard: ShardId,
    /// Indexed by [`Side`].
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
    pub fn request(&self) -> Option<(Side, MirrorQuery)> {
        let side = self.starved()?;
        Some((side, MirrorQuery::Hashes { shard: self.shard, after: self.sides[side as usize].last.clone() }))
    }

    /// Takes the answer to that read. Returns the next differences, in order.
    pub fn add(
        &mut self,
        side: Side,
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
    fn starved(&self) -> Option<Side> {
        let mut sides = [Side::Primary, Side::Secondary].into_iter().zip(&self.sides);
        sides.find(|(_, hashes)| hashes.page.is_empty() && !hashes.is_complete).map(|(side, _)| side)
    }
}
