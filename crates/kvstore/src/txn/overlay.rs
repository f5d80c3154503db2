//! The keys of an attempt while its members run: the values in the votes, with the changes of earlier members on top.

use std::borrow::Cow;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::btree::HAS_DEADLINE;
use crate::key::shard_of;
use crate::txn::evaluate::Evaluated;
use crate::txn::member::{KeyUse, by_shard, keys_of};
use crate::txn::messages::VotedValue;
use crate::txn::record::Undecided;
use crate::txn::{Compare, Condition, Expiry, Txn, TxnResult};

/// Stands for the version of a value that an earlier member wrote. The shard assigns the real one when it installs
/// the value. No shard counts this far.
const UNKNOWN_VERSION: u64 = !HAS_DEADLINE;

/// The locked keys of an attempt.
pub(super) struct Overlay<'a> {
    /// Ordered by shard and key.
    cells: Vec<Cell<'a>>,
    shards: u16,
}

struct Cell<'a> {
    shard: ShardId,
    key: &'a [u8],
    /// Value and version, if a member reads the key or has written it.
    found: Option<(Cow<'a, [u8]>, u64)>,
    /// Length of the value in the shard, if the vote says it.
    voted_length: Option<usize>,
    /// Deadline of the key in the shard, if a member compares it.
    voted_deadline: Option<u64>,
    is_written: bool,
    has_new_deadline: bool,
}

impl Cell<'_> {
    fn expires(&self) -> bool {
        self.found.as_ref().is_some_and(|(_, version)| version & HAS_DEADLINE != 0)
    }
}

impl<'a> Overlay<'a> {
    pub(super) fn new(undecided: &'a Undecided, shards: u16) -> Overlay<'a> {
        let keys = keys_of(&undecided.members, shards);
        let mut cells = Vec::with_capacity(keys.len());
        for (shard, keys) in by_shard(&keys) {
            let Some(grant) = undecided.votes.get(&shard).and_then(|asked| asked.grant.as_ref()) else {
                continue;
            };
            for (&KeyUse { key, .. }, voted) in keys.iter().zip(grant.keys(keys.iter().map(|it| it.access))) {
                let (found, voted_length) = match voted.value {
                    VotedValue::None => (None, None),
                    VotedValue::Read { value, version } => {
                        (Some((Cow::from(value), version)), Some(value.len()))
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
        Overlay { cells, shards }
    }

    /// The value and version that the next member sees.
    pub(super) fn get(&self, key: &[u8]) -> Option<(&[u8], u64)> {
        self.cell(key)?.found.as_ref().map(|(value, version)| (&value[..], *version))
    }

    /// The deadline that the next member sees, unless it [lacks](Overlay::lacks_compared) it.
    pub(super) fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.cell(key).filter(|cell| cell.expires())?.voted_deadline
    }

    /// The length of the value that the next member replaces. `stored` is its length in a shard of this group.
    pub(super) fn length(&self, key: &[u8], stored: Option<usize>) -> Option<usize> {
        let cell = self.cell(key)?;
        if cell.is_written && !mutants::is_on(Mutant::QuotaVotedLength) {
            return cell.found.as_ref().map(|(value, _)| value.len());
        }
        stored.or(cell.voted_length)
    }

    /// Whether a transaction compares a version or a deadline that the shard hasn't assigned yet.
    pub(super) fn lacks_compared(&self, txn: &Txn) -> bool {
        txn.compares.iter().any(|Compare { key, condition }| match condition {
            Condition::Version(..) => {
                self.get(key).is_some_and(|(_, version)| version & !HAS_DEADLINE == UNKNOWN_VERSION)
            }
            Condition::Deadline(_) => {
                self.cell(key).is_some_and(|cell| cell.has_new_deadline && cell.expires())
            }
            _ => false,
        })
    }

    /// Whether a result can follow those of the earlier members. It must not return an unknown version. And a cluster
    /// snapshot keeps only the last change of a key, which therefore must not depend on an earlier one (P14).
    pub(super) fn accepts(&self, Evaluated { reply, writes, expiries }: &Evaluated<'_>) -> bool {
        let needs_earlier = |(key, expiry): (&Vec<u8>, &Expiry)| {
            self.cell(key).is_some_and(|cell| match expiry {
                Expiry::Unchanged => cell.has_new_deadline,
                Expiry::Never | Expiry::In(_) => cell.is_written && !writes.contains_key(&key[..]),
            })
        };
        !reply.results.iter().any(|result| matches!(result, TxnResult::Value(Some((_, UNKNOWN_VERSION)))))
            && (!expiries.iter().any(needs_earlier) || mutants::is_on(Mutant::ExpiryNotDeferred))
    }

    /// Makes the changes of a member visible to the later ones.
    pub(super) fn apply(&mut self, Evaluated { writes, expiries, .. }: &Evaluated<'_>) {
        for (key, value) in writes {
            let Some(cell) = self.cell_mut(key) else { continue };
            let version = if mutants::is_on(Mutant::VotedVersion) {
                cell.found.as_ref().map_or(0, |(_, version)| version & !HAS_DEADLINE)
            } else {
                UNKNOWN_VERSION
            };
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
