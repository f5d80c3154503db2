//! The transaction table of a shard: the transactions that it coordinates, the locks on its keys, and the
//! requests that wait for these locks.

use std::sync::Arc;

use imbl::OrdMap;
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};

use crate::digest::{StateDigest, Table, hash_bytes};
use crate::limits::Limits;
use crate::txn::hashed::Hashed;
use crate::txn::locks::{Lock, Locks, Prepared};
use crate::txn::record::Record;
use crate::txn::{Access, Attempt, Conflict};
use shardmaster::ids::ShardId;

/// Number of bytes that a parked request is charged beside its own. It is an estimate for its entry in the map and the
/// header of its allocation.
const PARKED_BYTES: usize = 80;

/// The transaction table. Clones share its records, locks and requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Txns {
    /// The last number given to an attempt, a lock or a parked request. Moves with the shard.
    tickets: u64,
    /// Records of coordinated transactions, by number.
    records: OrdMap<u64, Hashed<Record>>,
    /// Numbers of the undecided records, by request. Derived from `records`.
    undecided: OrdMap<(ClientId, Sequence), u64>,
    locks: Locks,
    /// Requests that met a lock, in order of arrival.
    parked: OrdMap<u64, Parked>,
    parked_bytes: u64,
}

/// A request that waits until keys are unlocked. It holds no lock itself, so no other request waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parked {
    /// Log time at which the request met the lock.
    pub(crate) since: LogTime,
    /// The request's bytes from the log.
    pub(crate) request: Arc<[u8]>,
}

impl Txns {
    pub(crate) fn with_tickets(tickets: u64) -> Txns {
        Txns { tickets, ..Txns::default() }
    }

    pub(crate) fn tickets(&self) -> u64 {
        self.tickets
    }

    pub(crate) fn set_tickets(&mut self, tickets: u64) {
        self.tickets = tickets;
    }

    pub(crate) fn locks(&self) -> &Locks {
        &self.locks
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, &Hashed<Record>)> + '_ {
        self.records.iter().map(|(number, record)| (*number, record))
    }

    pub(crate) fn record(&self, number: u64) -> Option<&Record> {
        self.records.get(&number).map(|record| &**record)
    }

    /// The record with this number, if it is decided and so moves with the shard.
    pub(crate) fn decided(&self, number: u64) -> Option<&Hashed<Record>> {
        self.records.get(&number).filter(|record| !record.is_undecided())
    }

    pub(crate) fn parked(&self) -> impl Iterator<Item = (u64, &Parked)> + '_ {
        self.parked.iter().map(|(number, parked)| (*number, parked))
    }

    /// The parked request that came first.
    pub(crate) fn first_parked(&self) -> Option<&Parked> {
        self.parked.get_min().map(|(_, parked)| parked)
    }

    /// Whether nothing is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.records.is_empty() && self.locks.is_empty() && self.parked.is_empty()
    }

    /// Whether nothing is in progress that can't move with the shard.
    pub(crate) fn may_freeze(&self) -> bool {
        self.undecided.is_empty() && self.locks.is_empty() && self.parked.is_empty()
    }

    /// Number of the undecided attempt for this request.
    pub(crate) fn undecided(&self, client: ClientId, sequence: Sequence) -> Option<u64> {
        let number = *self.undecided.get(&(client, sequence))?;
        debug_assert!(self.record(number).is_some_and(Record::is_undecided), "the index follows the records");
        Some(number)
    }

    /// Log time at which the last undecided attempt began.
    pub(crate) fn newest_undecided(&self) -> Option<LogTime> {
        if self.undecided.is_empty() {
            return None;
        }
        self.records.values().rev().find(|record| record.is_undecided()).map(|record| record.since)
    }

    /// Takes a number that was never used in this shard.
    fn take_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Whether there is room for another record.
    pub(crate) fn has_room(&self, limits: &Limits) -> bool {
        (self.records.len() as u64) < limits.txns_per_shard
    }

    /// Replaces the record with this number, or removes it.
    pub(crate) fn set_record(
        &mut self,
        shard: ShardId,
        number: u64,
        record: Option<Record>,
        digest: &mut StateDigest,
    ) {
        if let Some(before) = self.records.remove(&number) {
            before.remove_from(digest);
            if before.is_undecided() {
                self.undecided.remove(&(before.attempt.age.client, before.attempt.age.sequence));
            }
        }
        let Some(record) = record else { return };
        let record = Hashed::new(Table::Record, shard, number, record);
        record.add_to(digest);
        if record.is_undecided() {
            self.undecided.insert((record.attempt.age.client, record.attempt.age.sequence), number);
        }
        self.records.insert(number, record);
    }

    /// Like [`Locks::prepare`], but also refuses the attempt if the shard has the maximum number of locks.
    pub(crate) fn prepare(
        &mut self,
        shard: ShardId,
        attempt: Attempt,
        keys: Vec<(Vec<u8>, Access)>,
        now: LogTime,
        limits: &Limits,
        digest: &mut StateDigest,
    ) -> (Prepared, Vec<Attempt>) {
        let is_new = self.locks.of_attempt(&attempt).is_none();
        if is_new && self.locks.len() as u64 >= limits.txns_per_shard {
            return (Prepared::Refused(Conflict::Full), Vec::new());
        }
        let number = self.tickets + 1;
        let (prepared, dropped) = self.locks.prepare(shard, number, attempt, keys, now, digest);
        // Only a new lock uses up its number, so a refused or repeated Prepare changes nothing.
        if is_new && !matches!(prepared, Prepared::Refused(_)) {
            self.tickets = number;
        }
        (prepared, dropped)
    }

    /// Calls [`Locks::grant_next`].
    pub(crate) fn grant_next(&mut self, shard: ShardId, digest: &mut StateDigest) -> Option<u64> {
        self.locks.grant_next(shard, digest)
    }

    /// Calls [`Locks::remove`].
    pub(crate) fn unlock(&mut self, number: u64, digest: &mut StateDigest) -> Option<Attempt> {
        self.locks.remove(number, digest)
    }

    /// Parks a request. Returns `false` if there is no room for it.
    pub(crate) fn park(
        &mut self,
        shard: ShardId,
        request: &[u8],
        since: LogTime,
        limits: &Limits,
        digest: &mut StateDigest,
    ) -> bool {
        let bytes = self.parked_bytes.saturating_add(request.len() as u64);
        let fits = (self.parked.len() as u64) < limits.parked_per_shard
            && (self.parked.is_empty() || bytes <= limits.parked_bytes_per_shard);
        if fits {
            let number = self.take_ticket();
            self.put_parked(shard, number, Parked { since, request: Arc::from(request) }, digest);
        }
        fits
    }

    fn put_parked(&mut self, shard: ShardId, number: u64, parked: Parked, digest: &mut StateDigest) {
        parked.add_to(shard, number, digest);
        self.parked_bytes = self.parked_bytes.saturating_add(parked.request.len() as u64);
        self.parked.insert(number, parked);
    }

    /// Removes and returns all parked requests, in order.
    pub(crate) fn unpark(&mut self, shard: ShardId, digest: &mut StateDigest) -> Vec<Parked> {
        let all = std::iter::from_fn(|| self.unpark_first(shard, digest)).collect();
        debug_assert_eq!(self.parked_bytes, 0, "`parked_bytes` is the size of the parked requests");
        all
    }

    /// Removes and returns the first parked request.
    pub(crate) fn unpark_first(&mut self, shard: ShardId, digest: &mut StateDigest) -> Option<Parked> {
        let number = self.parked.get_min().map(|(number, _)| *number)?;
        let parked = self.parked.remove(&number)?;
        parked.remove_from(shard, number, digest);
        self.parked_bytes = self.parked_bytes.saturating_sub(parked.request.len() as u64);
        Some(parked)
    }

    /// Removes everything but the counter of numbers.
    pub(crate) fn clear(&mut self, shard: ShardId, digest: &mut StateDigest) {
        let mut own = StateDigest::default();
        self.add_to(shard, &mut own);
        digest.replace(own, StateDigest::default());
        *self = Txns::with_tickets(self.tickets);
    }

    /// Adds the whole table to the digest.
    pub(crate) fn add_to(&self, shard: ShardId, digest: &mut StateDigest) {
        for record in self.records.values() {
            record.add_to(digest);
        }
        for (_, lock) in self.locks.all() {
            lock.add_to(digest);
        }
        for (number, parked) in self.parked.iter() {
            parked.add_to(shard, *number, digest);
        }
    }

    /// The table with all hashes and derived fields recomputed.
    pub(crate) fn recomputed(&self, shard: ShardId) -> Txns {
        let mut again = Txns::with_tickets(self.tickets);
        for (number, record) in self.records() {
            again.restore_record(shard, number, Record::clone(record));
        }
        for (number, lock) in self.locks.all() {
            again.restore_lock(shard, number, Lock::clone(lock));
        }
        for (number, parked) in self.parked() {
            again.restore_parked(shard, number, parked.clone());
        }
        again
    }

    /// Restores a record from a snapshot. Records must come in ascending order of their numbers. Returns
    /// whether the record is valid. The caller must compute the digest.
    pub(crate) fn restore_record(&mut self, shard: ShardId, number: u64, record: Record) -> bool {
        let in_order = self.records.get_max().is_none_or(|(last, _)| *last < number);
        // The number isn't compared with `tickets`, because a staged copy gets that counter only at the end.
        let fits = in_order && number == record.attempt.number;
        if fits {
            self.set_record(shard, number, Some(record), &mut StateDigest::default());
        }
        fits
    }

    /// Restores a lock from a snapshot, like [`Txns::restore_record`].
    pub(crate) fn restore_lock(&mut self, shard: ShardId, number: u64, lock: Lock) -> bool {
        number <= self.tickets && self.locks.restore(shard, number, lock, &mut StateDigest::default())
    }

    /// Restores a parked request from a snapshot, like [`Txns::restore_record`].
    pub(crate) fn restore_parked(&mut self, shard: ShardId, number: u64, parked: Parked) -> bool {
        let in_order = self.parked.get_max().is_none_or(|(last, _)| *last < number);
        let fits = in_order && number <= self.tickets;
        if fits {
            self.put_parked(shard, number, parked, &mut StateDigest::default());
        }
        fits
    }
}

impl Parked {
    fn hash(&self, shard: ShardId, number: u64) -> u128 {
        let head = [number.to_le_bytes(), self.since.0.to_le_bytes()];
        hash_bytes(Table::Parked, shard, &[head.as_flattened(), &self.request].concat())
    }

    fn add_to(&self, shard: ShardId, number: u64, digest: &mut StateDigest) {
        digest.add_txn(self.hash(shard, number), self.request.len() + PARKED_BYTES);
    }

    fn remove_from(&self, shard: ShardId, number: u64, digest: &mut StateDigest) {
        digest.remove_txn(self.hash(shard, number), self.request.len() + PARKED_BYTES);
    }
}

/// Whether these bytes encode a decided record with this number. Such records move with their shard.
pub(crate) fn is_record_that_moves(number: u64, bytes: &[u8]) -> bool {
    let record: Result<Record, _> = codec::decode(bytes);
    record.is_ok_and(|record| !record.is_undecided() && record.attempt.number == number)
}
