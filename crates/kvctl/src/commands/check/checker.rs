//! Checks finished rounds in a background thread while the clients continue, and adds up the results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use history::{History, Outcome, Verdict, Window, check_within};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

use crate::failure::{Exit, Failure};

/// Step limit for checking a round, to which guesses may add 30 %. A few hundred per hundred operations are usual.
const STEPS: u64 = 300_000;
/// Maximum number of undecided rounds. After that, all further rounds count as undecided without a check.
const UNDECIDED_MAX: u64 = 3;
/// Maximum number of rounds that wait to be checked. When the queue is full, the clients wait, too.
const WAITING_MAX: usize = 16;

/// The totals of all rounds so far.
#[derive(Debug, Default)]
pub(super) struct RunTotals {
    pub(super) rounds: u64,
    pub(super) operations: u64,
    /// Operations whose outcome is unknown. They may have taken effect.
    pub(super) unknown: u64,
    /// Operations that definitely did not take effect.
    pub(super) not_executed: u64,
    /// Rounds for which the checker found neither a valid order nor a violation.
    pub(super) undecided: u64,
    pub(super) steps: u64,
    pub(super) took: Duration,
    /// The first violation found.
    pub(super) violation: Option<Window>,
}

impl RunTotals {
    /// Checks a round and adds it to the totals.
    pub(super) fn add(&mut self, history: &History) {
        self.add_within(history, STEPS);
    }

    fn add_within(&mut self, history: &History, steps: u64) {
        let count = |outcome: &Outcome| {
            let found = history.operations.iter().filter(|operation| operation.outcome == *outcome);
            found.count() as u64
        };
        self.rounds += 1;
        self.operations += history.operations.len() as u64;
        self.unknown += count(&Outcome::Unknown);
        self.not_executed += count(&Outcome::NotExecuted);
        if self.violation.is_some() {
            return;
        }
        if self.undecided >= UNDECIDED_MAX {
            self.undecided += 1;
            return;
        }
        let began = Instant::now();
        let verdict = check_within(history, steps);
        self.took += began.elapsed();
        match verdict {
            Verdict::Ordered(figures) => self.steps += figures.steps,
            Verdict::Undecided(figures) => {
                self.steps += figures.steps;
                self.undecided += 1;
            }
            Verdict::Violation(window) => {
                self.violation.get_or_insert(window);
            }
        }
    }
}

/// The background thread that checks rounds.
pub(super) struct Checker {
    sender: mpsc::Sender<History>,
    thread: JoinHandle<RunTotals>,
    found: Arc<Notify>,
}

impl Checker {
    pub(super) fn start() -> Checker {
        let (sender, mut receiver) = mpsc::channel::<History>(WAITING_MAX);
        let found = Arc::new(Notify::new());
        let notify = found.clone();
        let thread = tokio::task::spawn_blocking(move || {
            let mut tally = RunTotals::default();
            while let Some(history) = receiver.blocking_recv() {
                tally.add(&history);
                if tally.violation.is_some() {
                    notify.notify_one();
                }
            }
            tally
        });
        Checker { sender, thread, found }
    }

    /// Returns a sender for finished rounds.
    pub(super) fn sender(&self) -> mpsc::Sender<History> {
        self.sender.clone()
    }

    /// Returns the notification that is sent when a violation is found.
    pub(super) fn found(&self) -> Arc<Notify> {
        self.found.clone()
    }

    /// Waits until all senders are dropped and all rounds are checked. Returns the totals.
    pub(super) async fn finish(self) -> Result<RunTotals, Failure> {
        drop(self.sender);
        self.thread.await.map_err(|e| Failure::new(Exit::Failed, "FAILED", e.to_string()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use history::Operation;

    use super::*;

    /// Returns a history in which a read returns the old value after a newer write was acknowledged.
    pub(in crate::commands::check) fn stale_read() -> History {
        use client::{TxnOp, TxnResult};
        let put = |at, value: &str| {
            let op = TxnOp::Put { key: b"k".to_vec(), value: value.into() };
            Operation::single(1, at, at + 5, op, TxnResult::Written { length: value.len() as u64 })
        };
        let read = Operation::get(2, 30, 35, b"k", Some(b"old".to_vec()));
        History { operations: vec![put(10, "old"), put(20, "newer"), read], ..History::default() }
    }

    #[tokio::test]
    async fn a_violation_is_reported_immediately_and_kept() {
        let checker = Checker::start();
        let sender = checker.sender();
        let found = checker.found();
        sender.send(History::default()).await.unwrap();
        sender.send(stale_read()).await.unwrap();
        found.notified().await;
        sender.send(History::default()).await.unwrap();
        drop(sender);
        let tally = checker.finish().await.unwrap();
        assert_eq!((tally.rounds, tally.operations, tally.undecided), (3, 3, 0));
        assert!(tally.violation.unwrap().to_string().contains("get k -> \"old\""));
    }

    #[test]
    fn outcomes_are_counted_and_a_slow_check_is_undecided() {
        let mut history = stale_read();
        history.operations[1].outcome = Outcome::Unknown;
        history.operations[2].outcome = Outcome::NotExecuted;
        let mut tally = RunTotals::default();
        tally.add(&history);
        assert_eq!((tally.unknown, tally.not_executed, tally.undecided), (1, 1, 0));
        assert!(tally.violation.is_none());
        tally.add_within(&history, 0);
        assert_eq!(tally.undecided, 1);
    }
}
