//! The locks of a shard. An attempt holds its locks until their shard has applied its decision. Meanwhile nobody else
//! can change a key that it reads, or read or change a key that it writes. A shard locks either all keys of an attempt
//! or none. A range is locked like all of its keys for reading, also those that don't exist.
//!
//! Wait-die prevents deadlocks (D. Rosenkrantz, R. Stearns, P. Lewis, TODS 1978): an attempt that meets only younger
//! ones waits, and one that meets an older one is refused. So only older attempts wait for younger ones, and there can't
//! be a cycle. A retry keeps its age, so every transaction becomes the oldest one in the end.
//!
//! # Example
//!
//! Four attempts want to write the same key. Each has the log time with which the client stamped its transaction, so a
//! lower number is older:
//!
//! ```text
//! prepare 5     Granted    the key is free
//! prepare 9     Refused    5 is older, and holds the key
//! prepare 3     Waiting    5 is younger
//! prepare 2     Waiting    5 is younger; 3 would now wait for the older 2, so it is dropped and refused
//! remove 5                 its decision has arrived
//! grant_next               2 holds the key
//! ```
//!
//! Waiting attempts are replicated state, like locks. They get their locks in the step that unlocks the keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::slice;

use bincode::{Decode, Encode};
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};

use crate::digest::{StateDigest, Table};
use crate::key::first_after;
use crate::key::{Key, has_prefix};
use crate::pins::Pin;
use crate::range::KeyRange;
use crate::txn::hashed::Hashed;
use crate::txn::{Access, Age, Attempt, Conflict, LockedRange};
use shardmaster::ids::ShardId;

/// The keys of one attempt in a shard, either locked or waited for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Lock {
    pub(crate) attempt: Attempt,
    /// As in a Prepare.
    pub(crate) keys: Vec<(Vec<u8>, Access)>,
    pub(crate) granted: bool,
    /// Whether the lock was granted after a wait. No answer to a Prepare has reported it, so the participant sends a Vote.
    pub(crate) late: bool,
    /// Log time of the Prepare.
    pub(crate) since: LogTime,
}

impl Lock {
    /// Its keys, and the prefixes of its ranges, for display.
    pub(crate) fn names(&self) -> impl Iterator<Item = Vec<u8>> {
        let prefixes = ranges_in(&self.keys).map(|locked| locked.range.prefix().to_vec());
        self.single_keys().iter().map(|(key, _)| key.clone()).chain(prefixes)
    }

    /// Its keys without its ranges.
    pub(crate) fn single_keys(&self) -> &[(Vec<u8>, Access)] {
        &self.keys[..self.keys.partition_point(|(_, access)| !access.is_range)]
    }
}

/// Order of attempts in the wait-die rule: the lower one waits, the higher one is aborted. A new attempt of a
/// transaction waits for the earlier ones, which are about to be unlocked.
type Rank = (Age, ShardId, Reverse<u64>);

fn rank(attempt: &Attempt) -> Rank {
    (attempt.age, attempt.home, Reverse(attempt.number))
}

/// The granted locks of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Holders {
    Writer(u64),
    /// In ascending order.
    Readers(Vec<u64>),
}

/// All locks of a shard, by number. They change far more often than the shard is cloned, so the maps are plain ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Locks {
    all: BTreeMap<u64, Hashed<Lock>>,
    // The following fields are derived from `all`.
    by_attempt: BTreeMap<(ShardId, u64), u64>,
    by_key: BTreeMap<Key, Holders>,
    /// The ranges of each lock that has some, granted or waiting.
    ranges: BTreeMap<u64, Vec<LockedRange>>,
    /// Waiting locks, oldest first.
    waiting: BTreeMap<Rank, u64>,
}

/// The result of a Prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Prepared {
    /// All keys are locked, under this lock number.
    Granted(u64),
    /// The attempt waits for younger ones.
    Waiting,
    /// The attempt met an older one, or there is no room.
    Refused(Conflict),
}

impl Locks {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// All locks, in ascending order of their numbers.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, &Hashed<Lock>)> + '_ {
        self.all.iter().map(|(number, lock)| (*number, lock))
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Lock> {
        self.all.get(&number).map(|lock| &**lock)
    }

    /// The lock of an attempt, granted or waiting.
    pub(crate) fn of_attempt(&self, attempt: &Attempt) -> Option<u64> {
        self.by_attempt.get(&(attempt.home, attempt.number)).copied()
    }

    /// Number of locked keys.
    pub(crate) fn key_count(&self) -> usize {
        self.by_key.len()
    }

    /// Whether a write to the key has to wait.
    pub(crate) fn blocks_write(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key) || self.range_holders(key).next().is_some()
    }

    /// The lock of a transaction that is about to change the key and may already be decided.
    pub(crate) fn writer(&self, key: &[u8]) -> Option<u64> {
        self.by_key.get(key).and_then(writer_among)
    }

    /// The keys with a prefix, after a given key, that transactions are about to change. In ascending order,
    /// with the numbers of their locks.
    pub(crate) fn written<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], u64)> {
        let keys = self.by_key.range::<[u8], _>((first_after(prefix, after), Bound::Unbounded));
        let keys = keys.map(|(key, holders)| (key.as_bytes(), holders));
        let keys = keys.take_while(move |(key, _)| has_prefix(key, prefix));
        keys.filter_map(|(key, holders)| Some((key, writer_among(holders)?)))
    }

    /// Like [`Locks::written`], for a range.
    pub(crate) fn written_in<'a, 'r>(
        &'a self,
        range: &'r KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], u64)> + use<'a, 'r> {
        let keys = self.by_key.range::<[u8], _>((Bound::Included(&range.start[..]), Bound::Unbounded));
        let keys = keys.take_while(|(key, _)| range.ends_above(key.as_bytes()));
        keys.filter_map(|(key, holders)| Some((key.as_bytes(), writer_among(holders)?)))
    }

    /// The ranges of a lock.
    pub(crate) fn ranges_of(&self, number: u64) -> &[LockedRange] {
        self.ranges.get(&number).map_or(&[], Vec::as_slice)
    }

    /// The locks of pins with their numbers, granted or waiting.
    pub(crate) fn pins(&self) -> impl Iterator<Item = (u64, &Lock, Pin)> {
        self.ranges
            .iter()
            .filter_map(|(number, ranges)| Some((*number, self.get(*number)?, ranges.first()?.pin?)))
    }

    /// The granted locks of older attempts.
    pub(crate) fn older_than(&self, attempt: &Attempt) -> impl Iterator<Item = &Lock> {
        self.all
            .values()
            .map(|lock| &**lock)
            .filter(|lock| lock.granted && rank(&lock.attempt) < rank(attempt))
    }

    /// Whether a transaction without locks could use these keys now.
    pub(crate) fn allows(&self, keys: &[(impl AsRef<[u8]>, Access)]) -> bool {
        self.is_empty() || self.holders(keys).next().is_none()
    }

    /// Locks all keys of an attempt, makes it wait, or refuses it. A new attempt gets the lock number
    /// `number`. Also returns the younger waiters that were dropped.
    pub(crate) fn prepare(
        &mut self,
        shard: ShardId,
        number: u64,
        attempt: Attempt,
        keys: Vec<(Vec<u8>, Access)>,
        since: LogTime,
        digest: &mut StateDigest,
    ) -> (Prepared, Vec<Attempt>) {
        debug_assert!(are_in_order(&keys), "`overlap` uses a binary search");
        if let Some(found) = self.of_attempt(&attempt) {
            // The Prepare is repeated.
            let granted = self.get(found).is_some_and(|lock| lock.granted);
            let prepared = if granted { Prepared::Granted(found) } else { Prepared::Waiting };
            return (prepared, Vec::new());
        }
        if self.refuses(&attempt, &keys) {
            return (Prepared::Refused(Conflict::Older), Vec::new());
        }
        let waiters = self.waiters(&keys);
        let dropped = waiters.into_iter().filter_map(|waiter| self.remove(waiter, digest)).collect();
        let granted = self.allows(&keys);
        let lock = Lock { attempt, keys, granted, late: false, since };
        self.insert(number, Hashed::new(Table::Lock, shard, number, lock), digest);
        (if granted { Prepared::Granted(number) } else { Prepared::Waiting }, dropped)
    }

    /// Whether an older attempt holds these keys or waits for them.
    pub(crate) fn refuses(&self, attempt: &Attempt, keys: &[(impl AsRef<[u8]>, Access)]) -> bool {
        let is_older =
            |number: &u64| self.get(*number).is_some_and(|lock| rank(&lock.attempt) < rank(attempt));
        self.holders(keys).any(|number| is_older(&number)) || self.waiters(keys).iter().any(is_older)
    }

    /// The granted locks of a key.
    pub(crate) fn holders_of(&self, key: &[u8]) -> impl Iterator<Item = &Lock> {
        let numbers = match self.by_key.get(key) {
            Some(Holders::Writer(lock)) => slice::from_ref(lock),
            Some(Holders::Readers(locks)) => locks,
            None => &[],
        };
        numbers.iter().copied().chain(self.range_holders(key)).filter_map(|number| self.get(number))
    }

    /// The granted locks of the ranges that contain a key.
    fn range_holders(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let containing =
            self.ranges.iter().filter(|(_, ranges)| ranges.iter().any(|it| it.range.contains(key)));
        containing
            .map(|(number, _)| *number)
            .filter(|number| self.get(*number).is_some_and(|lock| lock.granted))
            .filter(|_| !mutants::is_on(Mutant::RangeNotLocked))
    }

    /// The granted locks that conflict with these keys and ranges.
    fn holders(&self, keys: &[(impl AsRef<[u8]>, Access)]) -> impl Iterator<Item = u64> {
        let single = keys.iter().filter(|(_, access)| !access.is_range);
        let of_keys = single.clone().flat_map(|(key, access)| match self.by_key.get(key.as_ref()) {
            Some(Holders::Writer(lock)) => slice::from_ref(lock),
            Some(Holders::Readers(locks)) if access.writes => locks,
            Some(Holders::Readers(_)) | None => &[],
        });
        let around_writes =
            single.filter(|(_, access)| access.writes).flat_map(|(key, _)| self.range_holders(key.as_ref()));
        let in_ranges = ranges_in(keys)
            .flat_map(|locked| Vec::from_iter(self.written_in(&locked.range).map(|(_, lock)| lock)));
        of_keys.copied().chain(around_writes).chain(in_ranges)
    }

    /// The waiters that conflict with these keys.
    fn waiters(&self, keys: &[(impl AsRef<[u8]>, Access)]) -> Vec<u64> {
        if !self.has_waiters() {
            return Vec::new();
        }
        let conflicts = |number: &&u64| {
            self.get(**number).is_some_and(|lock| overlap(keys, lock, self.ranges_of(**number)))
        };
        self.waiting.values().filter(conflicts).copied().collect()
    }

    /// Grants the oldest waiter whose keys are free. Returns its number.
    pub(crate) fn grant_next(&mut self, shard: ShardId, digest: &mut StateDigest) -> Option<u64> {
        let is_free = |number: &&u64| self.get(**number).is_some_and(|lock| self.allows(&lock.keys));
        let number = self.waiting.values().find(is_free).copied()?;
        let waited = self.all.get(&number)?.clone();
        self.remove(number, digest);
        let lock = Lock { granted: true, late: true, ..Lock::clone(&waited) };
        self.insert(number, Hashed::new(Table::Lock, shard, number, lock), digest);
        Some(number)
    }

    /// Removes a lock or a waiter. Returns its attempt.
    pub(crate) fn remove(&mut self, number: u64, digest: &mut StateDigest) -> Option<Attempt> {
        let lock = self.all.remove(&number)?;
        lock.remove_from(digest);
        self.by_attempt.remove(&(lock.attempt.home, lock.attempt.number));
        self.ranges.remove(&number);
        if lock.granted {
            for (key, _) in lock.single_keys() {
                self.release_key(key, number);
            }
        } else {
            self.waiting.remove(&rank(&lock.attempt));
        }
        Some(lock.attempt)
    }

    /// Removes a lock from the holders of a key. Other readers keep the key.
    fn release_key(&mut self, key: &[u8], number: u64) {
        let Some((key, Holders::Readers(mut readers))) = self.by_key.remove_entry(key) else { return };
        if readers.len() > 1 {
            readers.retain(|reader| *reader != number);
            self.by_key.insert(key, Holders::Readers(readers));
        }
    }

    /// Adds a lock, and updates all fields derived from it.
    fn insert(&mut self, number: u64, lock: Hashed<Lock>, digest: &mut StateDigest) {
        debug_assert!(self.of_attempt(&lock.attempt).is_none(), "an attempt has at most one lock in a shard");
        debug_assert!(!lock.granted || self.allows(&lock.keys), "granted locks never conflict");
        lock.add_to(digest);
        self.by_attempt.insert((lock.attempt.home, lock.attempt.number), number);
        if lock.single_keys().len() < lock.keys.len() {
            self.ranges.insert(number, ranges_in(&lock.keys).collect());
        }
        if lock.granted {
            for (key, access) in lock.single_keys() {
                let first =
                    if access.writes { Holders::Writer(number) } else { Holders::Readers(Vec::new()) };
                if let Holders::Readers(locks) = self.by_key.entry(Key::from(&key[..])).or_insert(first) {
                    // Sorted by number, as after a restore from a snapshot. Waiters are granted in another order.
                    locks.insert(locks.partition_point(|lock| *lock < number), number);
                }
            }
        } else {
            self.waiting.insert(rank(&lock.attempt), number);
        }
        self.all.insert(number, lock);
    }

    /// Restores a lock from a snapshot. Locks must come in ascending order of their numbers. Returns whether
    /// the lock is valid.
    pub(crate) fn restore(
        &mut self,
        shard: ShardId,
        number: u64,
        lock: Lock,
        digest: &mut StateDigest,
    ) -> bool {
        let in_order = self.all.last_key_value().is_none_or(|(last, _)| *last < number);
        let fits = in_order
            && self.of_attempt(&lock.attempt).is_none()
            && are_in_order(&lock.keys)
            && (!lock.granted || self.allows(&lock.keys));
        if fits {
            self.insert(number, Hashed::new(Table::Lock, shard, number, lock), digest);
        }
        fits
    }

    /// Numbers of the waiting locks, oldest first.
    pub(crate) fn waiting(&self) -> Vec<u64> {
        self.waiting.values().copied().collect()
    }
}

fn writer_among(holders: &Holders) -> Option<u64> {
    match holders {
        Holders::Writer(lock) => Some(*lock),
        Holders::Readers(_) => None,
    }
}

/// Whether keys and ranges are in the order of a Prepare, without duplicates.
pub(super) fn are_in_order(keys: &[(Vec<u8>, Access)]) -> bool {
    keys.is_sorted_by(|a, b| (a.1.is_range, &a.0) < (b.1.is_range, &b.0))
}

fn ranges_in(keys: &[(impl AsRef<[u8]>, Access)]) -> impl Iterator<Item = LockedRange> {
    keys.iter()
        .filter(|(_, access)| access.is_range)
        .filter_map(|(encoded, _)| LockedRange::decode(encoded.as_ref()))
}

/// Whether a list and a lock with these ranges have a key in common that one of them writes.
fn overlap(keys: &[(impl AsRef<[u8]>, Access)], lock: &Lock, ranges: &[LockedRange]) -> bool {
    let locked = lock.single_keys();
    let shares_key = keys.iter().filter(|(_, access)| !access.is_range).any(|(key, access)| {
        let found = locked.binary_search_by(|(other, _)| other[..].cmp(key.as_ref()));
        found.is_ok_and(|at| access.writes || locked[at].1.writes)
            || (access.writes && ranges.iter().any(|it| it.range.contains(key.as_ref())))
    });
    shares_key
        || ranges_in(keys)
            .any(|it| locked.iter().any(|(key, access)| access.writes && it.range.contains(key)))
}

#[cfg(test)]
mod tests {
    use paxos::ids::{ClientId, Sequence};

    use super::*;

    const SHARD: ShardId = ShardId(0);
    const WRITE: Access = Access::READ_WRITE;
    const READ: Access = Access::READ;

    fn attempt(age: u64, number: u64) -> Attempt {
        let age = Age { sent_at: LogTime(age), client: ClientId(1), sequence: Sequence(age) };
        Attempt { home: ShardId(9), number, age }
    }

    struct Table {
        locks: Locks,
        next: u64,
        digest: StateDigest,
    }

    impl Table {
        fn new() -> Table {
            Table { locks: Locks::default(), next: 0, digest: StateDigest::default() }
        }

        fn prepare(&mut self, age: u64, keys: &[(&str, Access)]) -> (Prepared, Vec<u64>) {
            self.next += 1;
            let keys = keys.iter().map(|(key, access)| (key.as_bytes().to_vec(), *access)).collect();
            let (prepared, dropped) =
                self.locks.prepare(SHARD, self.next, attempt(age, age), keys, LogTime(0), &mut self.digest);
            (prepared, dropped.into_iter().map(|attempt| attempt.number).collect())
        }

        fn remove(&mut self, number: u64) {
            assert!(self.locks.remove(number, &mut self.digest).is_some());
        }

        fn grant(&mut self) -> Option<u64> {
            self.locks.grant_next(SHARD, &mut self.digest)
        }
    }

    /// One attempt's use of one key.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Use {
        None,
        Read,
        Write,
        InRange,
    }

    /// The keys and ranges of a Prepare that uses the keys 0, 1 and 2 in these ways.
    fn keys_of(uses: [Use; 3]) -> Vec<(Vec<u8>, Access)> {
        let range = |key| LockedRange { range: KeyRange::of_prefix(&[key]), pin: None };
        let entries = (0..).zip(uses).filter_map(|(key, used)| match used {
            Use::None => None,
            Use::Read => Some((vec![key], READ)),
            Use::Write => Some((vec![key], WRITE)),
            Use::InRange => Some((paxos::codec::encode(&range(key)), Access::RANGE)),
        });
        entries.collect()
    }

    /// The table's own assertions use its own rule, and in searches, a conflict on one key hides a missed one on another.
    #[test]
    fn p17_two_attempts_conflict_exactly_if_one_writes_a_key_that_the_other_uses() {
        const USES: [Use; 4] = [Use::None, Use::Read, Use::Write, Use::InRange];
        let all = || (0..64).map(|code: usize| [code % 4, code / 4 % 4, code / 16].map(|at| USES[at]));
        let prepare = |table: &mut Table, age, mut keys: Vec<(Vec<u8>, Access)>| {
            keys.sort_by_key(|(key, access)| (access.is_range, key.clone()));
            table.locks.prepare(SHARD, age, attempt(age, age), keys, LogTime(0), &mut table.digest).0
        };
        for (older, younger) in all().flat_map(|older| all().map(move |younger| (older, younger))) {
            let clash = |(a, b)| a != Use::None && b != Use::None && [a, b].contains(&Use::Write);
            let conflicts = older.into_iter().zip(younger).any(clash);
            let expected = if conflicts { Prepared::Refused(Conflict::Older) } else { Prepared::Granted(2) };

            let mut table = Table::new();
            prepare(&mut table, 1, keys_of(older));
            assert_eq!(prepare(&mut table, 2, keys_of(younger)), expected, "{younger:?} meets {older:?}");

            // The older one waits for a further key.
            let mut table = Table::new();
            let further = vec![(vec![9], WRITE)];
            prepare(&mut table, 3, further.clone());
            assert_eq!(prepare(&mut table, 1, [keys_of(older), further].concat()), Prepared::Waiting);
            assert_eq!(
                prepare(&mut table, 2, keys_of(younger)),
                expected,
                "{younger:?} meets the waiting {older:?}"
            );
        }
    }

    #[test]
    fn the_older_one_waits_and_the_younger_one_gives_up() {
        let mut table = Table::new();
        assert_eq!(table.prepare(5, &[("a", WRITE)]).0, Prepared::Granted(1));
        assert_eq!(table.prepare(9, &[("a", WRITE)]).0, Prepared::Refused(Conflict::Older));
        assert_eq!(table.prepare(2, &[("a", WRITE), ("b", WRITE)]).0, Prepared::Waiting);
        assert_eq!(table.prepare(4, &[("b", READ)]).0, Prepared::Refused(Conflict::Older), "an older waiter");
        assert_eq!(table.grant(), None);
        table.remove(1);
        assert_eq!(table.grant(), Some(3));
        assert_eq!(table.locks.writer(b"b"), Some(3));
        assert!(table.locks.get(3).unwrap().late);
        table.remove(3);
        assert!(table.locks.is_empty());
        assert_eq!(table.digest, StateDigest::default());
    }

    #[test]
    fn an_older_one_takes_the_place_of_a_younger_waiter() {
        let mut table = Table::new();
        table.prepare(9, &[("a", WRITE)]);
        assert_eq!(table.prepare(5, &[("a", WRITE)]).0, Prepared::Waiting);
        assert_eq!(table.prepare(3, &[("a", WRITE)]), (Prepared::Waiting, vec![5]));
        assert_eq!(table.prepare(1, &[("b", WRITE)]).0, Prepared::Granted(4), "another key");
    }

    #[test]
    fn readers_share() {
        let mut table = Table::new();
        assert_eq!(table.prepare(5, &[("a", READ)]).0, Prepared::Granted(1));
        assert_eq!(table.prepare(7, &[("a", READ)]).0, Prepared::Granted(2));
        assert!(table.locks.blocks_write(b"a"));
        assert_eq!(table.locks.writer(b"a"), None);
        assert_eq!(table.prepare(6, &[("a", WRITE)]).0, Prepared::Refused(Conflict::Older));
        assert_eq!(table.prepare(3, &[("a", WRITE)]).0, Prepared::Waiting);
        table.remove(1);
        assert_eq!(table.grant(), None, "one reader is left");
        table.remove(2);
        assert_eq!(table.grant(), Some(4));
    }

    #[test]
    fn a_snapshot_brings_back_readers_that_were_granted_in_another_order() {
        let mut table = Table::new();
        table.prepare(9, &[("a", WRITE)]);
        assert_eq!(table.prepare(7, &[("a", READ)]).0, Prepared::Waiting);
        assert_eq!(table.prepare(5, &[("a", READ)]).0, Prepared::Waiting);
        table.remove(1);
        assert_eq!([table.grant(), table.grant()], [Some(3), Some(2)], "the oldest first");
        let mut restored = Locks::default();
        for (number, lock) in table.locks.all() {
            assert!(restored.restore(SHARD, number, Lock::clone(lock), &mut StateDigest::default()));
        }
        assert_eq!(restored, table.locks);
    }

    #[test]
    fn a_new_try_waits_for_the_last_one_and_a_late_one_gives_up() {
        let mut table = Table::new();
        let keys = vec![(b"a".to_vec(), WRITE)];
        let mut prepare = |lock, number| {
            let Table { locks, digest, .. } = &mut table;
            locks.prepare(SHARD, lock, attempt(5, number), keys.clone(), LogTime(0), digest).0
        };
        assert_eq!(prepare(1, 1), Prepared::Granted(1));
        assert_eq!(prepare(2, 2), Prepared::Waiting);
        assert_eq!(prepare(3, 1), Prepared::Granted(1), "the same again");
        table.remove(1);
        assert_eq!(table.grant(), Some(2));
        let late = table.locks.prepare(SHARD, 4, attempt(5, 1), keys, LogTime(0), &mut table.digest);
        assert_eq!(late.0, Prepared::Refused(Conflict::Older));
    }

    #[test]
    fn a_scan_finds_the_writers_in_its_range() {
        let mut table = Table::new();
        table.prepare(5, &[("a/5", WRITE), ("b/1", READ)]);
        let written = |prefix: &'static [u8], after| table.locks.written(prefix, after).collect::<Vec<_>>();
        assert_eq!(written(b"", None), [(&b"a/5"[..], 1)]);
        assert_eq!(written(b"a/", Some(b"a/4")), written(b"", None));
        assert!(written(b"a/", Some(b"a/5")).is_empty());
        assert!(written(b"b", None).is_empty());
    }
}
