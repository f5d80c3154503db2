//! The values of an attempt's keys while its transactions run: those in the votes, with the changes of the earlier
//! transactions on top. No shard changes until all of them have run.
//!
//! For example, a vote says that `bob` is 0 at version 7, and the first transaction writes 60. The second one then sees
//! the value 60, but no version, because the shard assigns it only when it installs the decision. So the second
//! transaction can add to `bob` or compare its value. If it compares the version (`lacks_compared`) or returns it
//! (`accepts`), it must wait for the next bundle.

use std::borrow::Cow;
use std::collections::BTreeMap;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::btree::HAS_DEADLINE;
use crate::key::shard_of;
use crate::txn::bundled::{KeyUse, by_shard, keys_of};
use crate::txn::record::Undecided;
use crate::txn::{Expiry, Predicate, Txn, TxnError, TxnResult, seeded};
use types::txn::VotedValue;
use types::txn::{Bounds, Evaluated, evaluate};

/// Stands for the version of a value that an earlier transaction wrote. The shard assigns the real one when it installs
/// the value. No shard counts this far.
const UNKNOWN_VERSION: u64 = !HAS_DEADLINE;

/// The locked keys of an attempt.
pub(super) struct Overlay<'a> {
    /// Ordered by shard and key.
    cells: Vec<Cell<'a>>,
    /// The number of keys in each encoded range. Its transaction is alone in the attempt, so no write changes it.
    counts: BTreeMap<&'a [u8], u64>,
    shards: u16,
}

/// One locked key.
struct Cell<'a> {
    shard: ShardId,
    key: &'a [u8],
    /// Value and version, if a transaction reads the key or has written it.
    found: Option<(Cow<'a, [u8]>, u64)>,
    /// Length of the value in the shard, if the vote contains it.
    voted_length: Option<usize>,
    /// Deadline of the key in the shard, if a transaction compares it.
    voted_deadline: Option<u64>,
    /// Whether an earlier transaction has written or deleted the key.
    is_written: bool,
    /// Whether an earlier transaction has set or removed the deadline.
    has_new_deadline: bool,
}

impl Cell<'_> {
    fn expires(&self) -> bool {
        self.found.as_ref().is_some_and(|(_, version)| version & HAS_DEADLINE != 0)
    }
}

impl<'a> Overlay<'a> {
    pub(super) fn new(undecided: &'a Undecided, shards: u16) -> Overlay<'a> {
        let keys = keys_of(&undecided.txns, shards);
        let mut cells = Vec::with_capacity(keys.len());
        let mut counts = BTreeMap::new();
        for (shard, keys) in by_shard(&keys) {
            let Some(grant) = undecided.votes.get(&shard).and_then(|vote| vote.grant.as_ref()) else {
                continue;
            };
            let voted_keys = grant.keys(keys.iter().map(|used| used.access));
            for (&KeyUse { key, access, .. }, voted) in keys.iter().zip(voted_keys) {
                let (found, voted_length) = match voted.value {
                    VotedValue::Read { version: count, .. } if access.is_range => {
                        debug_assert!(
                            !undecided.is_bundle() || mutants::is_on(Mutant::RangeInBundle),
                            "other transactions would change the count"
                        );
                        let total: &mut u64 = counts.entry(key).or_default();
                        *total = total.saturating_add(count);
                        continue;
                    }
                    VotedValue::None => (None, None),
                    VotedValue::Read { value, version } => {
                        (Some((Cow::from(value), version)), Some(value.len()))
                    }
                    // No transaction needs the bytes of this value, so an empty one can stand for it.
                    VotedValue::Skipped { length, version } => {
                        (Some((Cow::default(), version)), usize::try_from(length).ok())
                    }
                    VotedValue::Length(length) => (None, usize::try_from(length).ok()),
                };
                cells.push(Cell {
                    shard,
                    key,
                    found,
                    voted_length,
                    voted_deadline: voted.deadline,
                    is_written: false,
                    has_new_deadline: false,
                });
            }
        }
        debug_assert!(
            cells.is_sorted_by_key(|cell| (cell.shard, cell.key)),
            "`position` uses a binary search"
        );
        Overlay { cells, counts, shards }
    }

    /// Evaluates a transaction on the overlay, without changing it.
    pub(super) fn evaluate<'t>(
        &self,
        txn: &'t Txn,
        bounds: &Bounds,
    ) -> Result<Evaluated<'t>, (u32, TxnError)> {
        let count = |range: &[u8]| self.counts.get(range).copied().unwrap_or_default();
        evaluate(txn, bounds, |key| self.get(key), |key| self.deadline(key), count)
    }

    /// The value and version that the next transaction sees.
    pub(super) fn get(&self, key: &[u8]) -> Option<(&[u8], u64)> {
        self.cell(key)?.found.as_ref().map(|(value, version)| (&value[..], *version))
    }

    /// The deadline that the next transaction sees, unless it [lacks](Overlay::lacks_compared) it.
    fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.cell(key).filter(|cell| cell.expires())?.voted_deadline
    }

    /// The length of the value that the next transaction replaces. `stored` is its length in a shard of this group.
    pub(super) fn length(&self, key: &[u8], stored: Option<usize>) -> Option<usize> {
        let cell = self.cell(key)?;
        if cell.is_written && !mutants::is_on(Mutant::QuotaVotedLength) {
            return cell.found.as_ref().map(|(value, _)| value.len());
        }
        stored.or(cell.voted_length)
    }

    /// Whether a transaction compares a version or a deadline that the shard hasn't assigned yet.
    pub(super) fn lacks_compared(&self, txn: &Txn) -> bool {
        txn.predicates().any(|(key, predicate)| match predicate {
            Predicate::Version(..) => {
                self.get(key).is_some_and(|(_, version)| version & !HAS_DEADLINE == UNKNOWN_VERSION)
            }
            Predicate::Deadline(_) => {
                self.cell(key).is_some_and(|cell| cell.has_new_deadline && cell.expires())
            }
            _ => false,
        })
    }

    /// Whether the result of a transaction can follow those of the earlier ones. Its reply must not contain an unknown
    /// version. Its change of a key must also be complete without an earlier change, because a cluster snapshot keeps
    /// only the last pending change of each key (P14).
    pub(super) fn accepts(&self, Evaluated { reply, writes, expiries }: &Evaluated<'_>) -> bool {
        let has_unknown_version =
            |result: &TxnResult| matches!(result, TxnResult::Value(Some((_, UNKNOWN_VERSION))));
        if reply.results.iter().any(has_unknown_version) {
            return false;
        }
        let needs_earlier_change = |(key, expiry): (&Vec<u8>, &Expiry)| {
            self.cell(key).is_some_and(|cell| match expiry {
                // It keeps a deadline that an earlier transaction has set.
                Expiry::Unchanged => cell.has_new_deadline,
                // It sets the deadline of a value that an earlier transaction has written.
                Expiry::Never | Expiry::In(_) => cell.is_written && !writes.contains_key(&key[..]),
            })
        };
        !expiries.iter().any(needs_earlier_change) || mutants::is_on(Mutant::ExpiryNotDeferred)
    }

    /// Makes the changes of a transaction visible to the later ones.
    pub(super) fn apply(&mut self, Evaluated { writes, expiries, .. }: &Evaluated<'_>) {
        for (key, value) in writes {
            let Some(cell) = self.cell_mut(key) else { continue };
            let version = seeded::keep_version(UNKNOWN_VERSION, cell.found.as_ref().map(|found| found.1));
            cell.found = value.clone().map(|value| (Cow::from(value), version));
            cell.is_written = true;
        }
        for (key, expiry) in expiries {
            let Some(Cell { found: Some((_, version)), has_new_deadline, .. }) = self.cell_mut(key) else {
                continue;
            };
            *has_new_deadline = *expiry != Expiry::Unchanged;
            let expires = *expiry != Expiry::Never && !mutants::is_on(Mutant::OverlayDropsDeadline);
            *version = if expires { *version | HAS_DEADLINE } else { *version & !HAS_DEADLINE };
        }
    }

    fn cell(&self, key: &[u8]) -> Option<&Cell<'a>> {
        self.position(key).map(|at| &self.cells[at])
    }

    fn cell_mut(&mut self, key: &[u8]) -> Option<&mut Cell<'a>> {
        self.position(key).map(|at| &mut self.cells[at])
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        self.cells
            .binary_search_by_key(&(shard_of(key, self.shards), key), |cell| (cell.shard, cell.key))
            .ok()
    }
}
