//! Runs clients while a test injects faults, and measures how long writes stopped during a fault, and how
//! long clients waited after it.

use std::time::Duration;

use history::{Operation, Outcome};
use tests::nodes::{Nodes, TIMEOUT, bound, until};
use tests::work::{Load, Running, Seen};

/// Running clients, and the times of all faults, in µs.
pub(crate) struct Trial {
    pub(crate) running: Running,
    broken: Vec<(String, u64, u64)>,
    whole: Vec<(u64, u64)>,
}

impl Trial {
    pub(crate) fn start(nodes: &Nodes) -> Trial {
        let load = Load { clients: 8, keys: 64, pause: Duration::from_millis(10), lost_percent: 0 };
        Trial { running: load.start(nodes.endpoints()), broken: Vec::new(), whole: Vec::new() }
    }

    /// Waits for this number of further writes.
    pub(crate) fn await_writes(&self, count: u64, what: &str) {
        let before = self.running.acked();
        until(what, TIMEOUT, || (self.running.acked() >= before + count).then_some(()));
    }

    /// Injects a fault, and waits until this number of writes was acknowledged in spite of it.
    pub(crate) fn under(&mut self, what: &str, writes: u64, inject: impl FnOnce()) {
        let began = self.running.now();
        inject();
        self.await_writes(writes, what);
        self.broken.push((what.to_string(), began, self.running.now()));
    }

    /// Heals the fault, and waits until each client has two more answers. The second one is to a request that
    /// began after the heal.
    pub(crate) fn heal(&mut self, heal: impl FnOnce()) {
        heal();
        let healed = self.running.now();
        self.await_writes(20, "writes after the heal");
        let before = self.running.answered();
        let all = || self.running.answered().iter().zip(&before).all(|(now, before)| *now >= before + 2);
        until("an answer for each client after the heal", TIMEOUT, || all().then_some(()));
        self.whole.push((healed, self.running.now()));
    }

    /// Checks that nothing is lost. `gap_max` is the longest allowed pause of all writes during a fault, and
    /// `wait_max` the longest wait of a client after a heal, in seconds.
    pub(crate) fn judge(self, nodes: &Nodes, gap_max: u64, wait_max: u64) {
        let seen = self.running.finish();
        let gaps: Vec<_> =
            self.broken.iter().map(|(what, from, to)| (what, gap(&seen, *from, *to))).collect();
        let longest = self.whole.iter().map(|(from, to)| longest_within(&seen, *from, *to)).max();
        println!(
            "longest pauses of writes: {gaps:?}; longest wait after a heal: {longest:?}; {}",
            seen.summary()
        );
        seen.assert_right();
        for (what, gap) in gaps {
            assert!(gap < bound(gap_max), "{what}: no write for {gap:?}");
        }
        assert!(longest < Some(bound(wait_max)), "a client waited for {longest:?} after a heal");
        nodes.await_agreement(&nodes.ids());
    }
}

/// Returns the longest time without an acknowledged write between two times, in µs.
fn gap(seen: &Seen, from: u64, to: u64) -> Duration {
    let is_answered = |it: &&Operation| matches!(it.outcome, Outcome::Replied(_)) && !it.txn.is_read_only();
    let answered = seen.history.operations.iter().filter(is_answered).map(|operation| operation.returned);
    let mut times: Vec<u64> = answered.filter(|at| (from..to).contains(at)).chain([from, to]).collect();
    times.sort_unstable();
    Duration::from_micros(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
}

/// Returns the longest duration of an operation, counting only the part between a heal and the next fault.
/// The times are in µs.
fn longest_within(seen: &Seen, healed: u64, spoilt: u64) -> Duration {
    let within = |at: u64| at.clamp(healed, spoilt);
    let waits = seen.history.operations.iter().map(|it| within(it.returned) - within(it.invoked));
    Duration::from_micros(waits.max().unwrap_or(0))
}
