//! Translates scans and runs of functions into transactions on keys, which the checker knows.
//!
//! - A read of a range has found absent every key that it hasn't returned. Of those, only keys that some call writes matter.
//! - The commit of a function compares versions, which the checker lacks. Each stands for the value that was read with it.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::range::KeyRange;
use kvstore::txn::{Compare, Condition, Predicate, Relation, Txn, TxnOp};

use super::calls::Call;

/// Maximum number of absent keys that are checked for one call. Those that were written last count. Without a limit, a test of
/// a queue would need memory for each pair of a scan and an item.
const ABSENT_MAX: usize = 128;

/// The times at which the calls that may write each key were invoked, in ascending order.
pub(super) struct WriteTimes<'a>(BTreeMap<&'a [u8], Vec<u64>>);

impl<'a> WriteTimes<'a> {
    pub(super) fn of(calls: &'a [Call]) -> WriteTimes<'a> {
        let mut times: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
        for call in calls {
            for (key, _) in call.txn.uses().filter(|(_, access)| access.writes) {
                times.entry(key).or_default().push(call.invoked);
            }
        }
        WriteTimes(times)
    }

    /// The call, with a comparison for each key that it has found absent in its ranges.
    pub(super) fn with_absent_keys(&self, call: &'a Call) -> Call {
        let gets = call
            .txn
            .then
            .iter()
            .filter(|op| matches!(op, TxnOp::Get { .. }) && call.txn.predicates().next().is_none());
        let found: BTreeSet<&[u8]> =
            gets.map(TxnOp::key).chain(call.txn.predicates().map(|(key, _)| key)).collect();
        let in_ranges = call
            .ranges
            .iter()
            .flat_map(|range| self.0.range(&range.start[..]..).take_while(|(key, _)| range.contains(key)));
        let last_write = |(key, times): (&&'a [u8], &Vec<u64>)| {
            Some((*times[..times.partition_point(|time| *time < call.returned)].last()?, *key))
        };
        let mut absent: Vec<_> =
            in_ranges.filter(|(key, _)| !found.contains(**key)).filter_map(last_write).collect();
        absent.sort_unstable();
        let is_absent =
            |(_, key): &(u64, &[u8])| Compare { key: key.to_vec(), condition: Condition::Present(false) };
        let mut call = call.clone();
        call.txn.compares.extend(absent.iter().rev().take(ABSENT_MAX).map(is_absent));
        call
    }
}

/// The ranges in which a transaction compares the versions of all keys, and their number.
pub(super) fn known_ranges(txn: &Txn) -> Vec<KeyRange> {
    let is_present = |predicate| matches!(predicate, Predicate::Version(Relation::Equal, 1..));
    let present: BTreeSet<&[u8]> =
        txn.predicates().filter(|(_, it)| is_present(*it)).map(|(key, _)| key).collect();
    let compared = |range: &KeyRange| present.iter().filter(|key| range.contains(key)).count() as u64;
    txn.ranges()
        .filter(|(locked, _, count)| *count == Some(compared(&locked.range)))
        .map(|(locked, ..)| locked.range)
        .collect()
}

/// The values that the functions of a client have read, each with its version. A key has only the last one.
#[derive(Default)]
pub(super) struct Versions(BTreeMap<Vec<u8>, (u64, Vec<u8>)>);

impl Versions {
    pub(super) fn add(&mut self, key: &[u8], version: u64, value: &[u8]) {
        self.0.insert(key.to_vec(), (version, value.to_vec()));
    }

    /// Adds a comparison of the value to each comparison of a known version.
    pub(super) fn add_values_to(&self, txn: &mut Txn) {
        let values = txn.predicates().filter_map(|(key, predicate)| {
            let (version, value) = self.0.get(key)?;
            let compare =
                || Compare { key: key.to_vec(), condition: Condition::Value(Relation::Equal, value.clone()) };
            (predicate == Predicate::Version(Relation::Equal, *version)).then(compare)
        });
        let values: Vec<Compare> = values.collect();
        txn.compares.splice(..0, values);
    }
}

#[cfg(test)]
mod tests {
    use client::{TxnReply, TxnResult};
    use history::{History, Outcome, check};

    use super::*;

    fn call(invoked: u64, txn: Txn, results: Vec<TxnResult>, ranges: Vec<KeyRange>) -> Call {
        let outcome = Outcome::Replied(TxnReply { held: true, results });
        Call { client: invoked, invoked, returned: invoked + 1, txn, outcome, ranges }
    }

    /// A function that has found the prefix `a` empty, and puts a key.
    fn insert(invoked: u64, key: &str) -> Call {
        let mut txn = Txn { then: vec![TxnOp::Put { key: key.into(), value: vec![1] }], ..Txn::default() };
        txn.add_count(KeyRange::of_prefix(b"a"), 0);
        let ranges = known_ranges(&txn);
        call(invoked, txn, vec![TxnResult::Written { length: 1 }], ranges)
    }

    fn is_valid(calls: &[Call]) -> bool {
        let times = WriteTimes::of(calls);
        let operations = calls.iter().flat_map(|call| times.with_absent_keys(call).operations()).collect();
        check(&History { operations, ..History::default() }).ordered().is_ok()
    }

    #[test]
    fn a_phantom_is_a_violation() {
        assert!(!is_valid(&[insert(10, "a1"), insert(20, "a2")]));
        assert!(is_valid(&[insert(10, "b1"), insert(20, "a2")]));
    }

    #[test]
    fn a_scan_that_misses_a_key_is_a_violation() {
        let empty_scan = |invoked| call(invoked, Txn::default(), Vec::new(), vec![KeyRange::default()]);
        assert!(!is_valid(&[insert(10, "a1"), empty_scan(20)]));
        assert!(is_valid(&[insert(10, "a1"), empty_scan(5)]));
    }
}
