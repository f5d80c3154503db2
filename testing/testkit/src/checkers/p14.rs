//! P14: a snapshot is one moment of the history that clients saw. So the history stays linearizable if each snapshot
//! is added to it as a transaction that reads all keys.

use history::{History, Operation, Verdict};
use paxos::invariants::Violation;

use super::{Checker, violation};
use crate::observation::Observation;

/// The checker of P14.
#[derive(Default)]
pub struct P14;

impl Checker for P14 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Ended(ending) if !ending.snapshots.is_empty() => {
                check(&ending.history, &ending.snapshots)
            }
            _ => Ok(()),
        }
    }
}

fn check(history: &History, snapshots: &[Operation]) -> Result<(), Violation> {
    let mut history = history.clone();
    history.operations.extend_from_slice(snapshots);
    history.operations.sort_by_key(|operation| operation.invoked);
    match history::check(&history) {
        Verdict::Ordered(_) => Ok(()),
        Verdict::Violation(window) => {
            violation("P14", format!("a snapshot fits no moment of the history:\n{window}"))
        }
        Verdict::Undecided(figures) => {
            violation("P14", format!("no order with the snapshots in {} steps", figures.steps))
        }
    }
}

#[cfg(test)]
mod tests {
    use client::{Transaction, TxnReply, TxnResult};
    use history::Outcome;

    use super::*;

    fn operation(invoked: u64, returned: u64, txn: Transaction, results: Vec<TxnResult>) -> Operation {
        let outcome = Outcome::Replied(TxnReply { held: true, results });
        Operation { client: invoked, invoked, returned, txn: txn.into_txn(), outcome }
    }

    #[test]
    fn a_snapshot_has_no_write_without_the_earlier_one() {
        let put = |at, key| {
            operation(at, at + 1, Transaction::new().put(key, "1"), vec![TxnResult::Written { length: 1 }])
        };
        let history = History { operations: vec![put(2, "a"), put(4, "b")], ..History::default() };
        for (has, holds) in
            [([false, false], true), ([true, false], true), ([true, true], true), ([false, true], false)]
        {
            let values = has.map(|has| TxnResult::Value(has.then(|| (b"1".to_vec(), 1))));
            let snapshot = operation(1, 9, Transaction::new().get("a").get("b"), values.into());
            assert_eq!(check(&history, &[snapshot]).is_ok(), holds, "{has:?}");
        }
    }
}
