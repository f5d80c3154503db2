//! Counts the work of a command with many steps. If an error or a signal stops the command, its failure says how far it got.

use std::cell::Cell;
use std::rc::Rc;

use cmdline::failure::{Exit, Failure};
use cmdline::output::plural;
use tokio::sync::Notify;

/// Work that can stop partway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Deletes keys.
    Removing,
    /// Writes the keys of a backup to a cluster.
    Restoring,
    /// Writes keys to a backup.
    BackingUp,
    /// Prints keys.
    Printing,
    /// Waits for a change that the cluster has accepted.
    Waiting,
}

/// The work in progress, and the number of keys that are done. Clones share them.
#[derive(Clone, Default)]
pub struct Tally(Rc<Shared>);

#[derive(Default)]
struct Shared {
    work: Cell<Option<Work>>,
    keys: Cell<u64>,
    begun: Notify,
}

impl Tally {
    /// Begins the work.
    pub fn begin(&self, work: Work) {
        self.0.work.set(Some(work));
        self.0.begun.notify_one();
    }

    /// Returns when the work has begun.
    pub async fn begun(&self) {
        self.0.begun.notified().await;
    }

    /// Counts more keys as done.
    pub fn add(&self, keys: u64) {
        self.set(self.0.keys.get() + keys);
    }

    /// Sets the number of keys that are done.
    pub fn set(&self, keys: u64) {
        self.0.keys.set(keys);
    }

    /// Ends the work. A later failure has another subject.
    pub fn finish(&self) {
        self.0.work.set(None);
    }

    /// Adds the progress to a failure, and corrects its outcome.
    pub fn explain(&self, failure: Failure) -> Failure {
        let is_interrupted = failure.exit() == Exit::Interrupted;
        let has_progress = is_interrupted || self.0.keys.get() > 0;
        let Some(work) = self.0.work.get().filter(|_| has_progress) else { return failure };
        let keys = plural(self.0.keys.get(), "key");
        let failure = match work {
            Work::Removing => failure.at(format!("after removing {keys}")).after_writes(),
            Work::Restoring => failure.at(format!("the restore is incomplete after {keys}")).after_writes(),
            Work::BackingUp => failure.at(format!("the backup is incomplete after {keys}")),
            Work::Printing => failure.at(format!("the output is incomplete after {keys}")),
            Work::Waiting => failure.at("the change was accepted, and the cluster continues it").executed(),
        };
        match work {
            Work::Removing if is_interrupted => failure.unknown().hint("the same command removes the rest"),
            Work::Restoring if is_interrupted => failure.unknown().hint("the same command completes it"),
            Work::Waiting => failure.hint("the same command waits again"),
            Work::Removing | Work::Restoring | Work::BackingUp | Work::Printing => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::shutdown::stopped;

    use super::*;

    fn explained(work: Work, keys: u64, failure: Failure) -> (u8, String) {
        let tally = Tally::default();
        tally.begin(work);
        tally.add(keys);
        let failure = tally.explain(failure);
        (failure.exit_code(), failure.report())
    }

    #[test]
    fn a_refusal_is_not_executed_only_before_the_first_write() {
        let busy = || Failure::new(Exit::Unavailable, "BUSY", "full").not_executed();
        assert_eq!(explained(Work::Removing, 0, busy()), (5, busy().report()));
        let report = "error[BUSY]: after removing 2 keys: full\noutcome: unknown\n";
        assert_eq!(explained(Work::Removing, 2, busy()), (6, report.to_owned()));
        assert_eq!(explained(Work::Restoring, 2, busy()).0, 6);
        assert_eq!(explained(Work::Printing, 2, busy()).0, 5);
    }

    #[test]
    fn a_signal_gets_the_count_and_a_closed_pipe_stays_silent() {
        for work in [Work::Removing, Work::Restoring, Work::BackingUp, Work::Printing] {
            assert!(explained(work, 0, stopped()).1.contains("0 keys: stopped by a signal"), "{work:?}");
        }
        assert!(explained(Work::Waiting, 0, stopped()).1.ends_with("outcome: executed\n"));
        assert_eq!(explained(Work::Printing, 7, Failure::silent(Exit::Done)), (0, String::new()));
    }
}
