//! The clauses of a transaction about ranges of keys: a count to compare, or a pin.
//!
//! A count stops phantoms. If the keys that a scan has found still have their versions, and the range has no more keys than
//! those, then the range is unchanged.
//!
//! A range is locked like a key that is read, in each of its shards. So it travels like one: its encoding takes the place
//! of the key in a Prepare and in a lock, with [`Access::RANGE`](super::Access::RANGE), and its count takes the place of
//! the version in a vote.

use base::codec;
use bincode::{Decode, Encode};

use super::{AsClause, Clause, Compare, Condition, InvalidTxn, Txn};
use crate::limits::{PIN_LAPSE_MS_MAX, RANGE_SHARD_BYTES, TXN_BYTES_MAX, TXN_RANGES_MAX};
use crate::pins::Pin;
use crate::range::KeyRange;

/// A range that a transaction locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LockedRange {
    /// The keys.
    pub range: KeyRange,
    /// If set, the lock lapses after a while, and the commit pins the range.
    pub pin: Option<Pin>,
}

impl LockedRange {
    /// Decodes the range of a clause, a Prepare or a lock. `None` if it isn't valid.
    pub fn decode(encoded: &[u8]) -> Option<LockedRange> {
        codec::decode(encoded).ok().filter(|LockedRange { range, pin }| {
            range.has_valid_bounds() && pin.is_none_or(|pin| pin.lapse_ms <= PIN_LAPSE_MS_MAX)
        })
    }
}

impl Txn {
    /// The transaction that pins a range.
    pub fn pin(range: KeyRange, pin: Pin) -> Txn {
        let mut txn = Txn::default();
        txn.add_range(&LockedRange { range, pin: Some(pin) }, None);
        txn
    }

    /// Adds the compare that a range has this number of keys.
    pub fn add_count(&mut self, range: KeyRange, count: u64) {
        self.add_range(&LockedRange { range, pin: None }, Some(count));
    }

    fn add_range(&mut self, locked: &LockedRange, count: Option<u64>) {
        let condition = Condition::Range { encoded: codec::encode(locked), count };
        self.compares.push(Compare { key: locked.range.prefix().to_vec(), condition });
    }
}

impl<C: AsClause> Txn<C> {
    /// Its ranges in the client's order, each with its encoding and the count to compare. Invalid ones are left out.
    pub fn ranges(&self) -> impl Iterator<Item = (LockedRange, &[u8], Option<u64>)> {
        self.clauses().filter_map(|(_, clause)| match clause {
            Clause::Range { encoded, count } => Some((LockedRange::decode(encoded)?, encoded, count)),
            Clause::Compare(_) | Clause::Expiry(_) | Clause::LargeMarker => None,
        })
    }

    /// Whether it has a clause about a range.
    pub fn has_ranges(&self) -> bool {
        self.clauses().any(|(_, clause)| matches!(clause, Clause::Range { .. }))
    }

    /// Whether it pins a range.
    pub fn is_pin(&self) -> bool {
        self.clauses().any(|(_, clause)| matches!(clause, Clause::Range { count: None, .. }))
    }

    /// Checks its ranges, in a cluster with this many shards.
    ///
    /// # Errors
    /// The limit that they break.
    pub fn check_ranges(&self, shards: u16) -> Result<(), InvalidTxn> {
        let mut ranges = 0;
        let mut bytes = 0;
        for (prefix, clause) in self.clauses() {
            let Clause::Range { encoded, count } = clause else { continue };
            let LockedRange { range, pin } = LockedRange::decode(encoded).ok_or(InvalidTxn::Key)?;
            // Only a pin can tell that its lock has lapsed, so nothing else may depend on that lock.
            let is_alone = self.items() == 1;
            if prefix != range.prefix() || pin.is_some() != count.is_none() || (pin.is_some() && !is_alone) {
                return Err(InvalidTxn::MalformedRange);
            }
            ranges += 1;
            bytes += range.shards(shards).len() as u64 * (encoded.len() as u64 + RANGE_SHARD_BYTES);
            if ranges > TXN_RANGES_MAX || bytes > TXN_BYTES_MAX {
                return Err(InvalidTxn::Ranges);
            }
        }
        Ok(())
    }
}
