//! Generates whole runs from a seed, including the kinds and frequency of faults, the limits, and the
//! operations of clients. The same seed always gives the same run. With odd seeds, the members of the group change.
//!
//! Each seed has only some kinds of faults (A. Groce et al., "Swarm Testing", 2012): a run without message
//! loss finds bugs that a run with all faults hides. After the faults, P10 is checked: there is a leader
//! within ten election timeouts, and then everything proposed is decided.

use crate::violation::Violation;

mod checkpoints;
mod ending;
mod faults;
mod members;
mod plan;
mod run;

use run::{Run, Trace};

/// Statistics of runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Number of runs.
    pub seeds: u64,
    /// Virtual time, in µs.
    pub virtual_us: u64,
    /// Approximate number of inputs: delivered messages and fired timers.
    pub events: u64,
    /// Number of crashes. Each may lose unsynced writes.
    pub crashes: u64,
    /// Number of lost messages, including those on cut links.
    pub messages_lost: u64,
    /// Number of chosen slots.
    pub chosen: u64,
    /// Number of ballots with a leader.
    pub elections: u64,
    /// Number of installed snapshots.
    pub snapshots: u64,
    /// Number of answered and checked reads, including lease reads.
    pub reads: u64,
    /// Number of lease reads.
    pub lease_reads: u64,
    /// Number of changes of the members that took effect.
    pub changes: u64,
}

impl Figures {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Figures) {
        self.seeds += other.seeds;
        self.virtual_us += other.virtual_us;
        self.events += other.events;
        self.crashes += other.crashes;
        self.messages_lost += other.messages_lost;
        self.chosen += other.chosen;
        self.elections += other.elections;
        self.snapshots += other.snapshots;
        self.reads += other.reads;
        self.lease_reads += other.lease_reads;
        self.changes += other.changes;
    }
}

/// Runs a seed.
///
/// # Errors
/// The first violated property.
pub fn run(seed: u64) -> Result<Figures, Violation> {
    through(&mut Run::new(seed, Trace::Off))
}

/// Runs a seed again and prints its trace.
///
/// # Errors
/// The first violated property.
pub fn replay(seed: u64) -> Result<Figures, Violation> {
    through(&mut Run::new(seed, Trace::Print))
}

/// Returns the last lines of a seed's trace.
pub fn last_lines(seed: u64, lines: usize) -> Vec<String> {
    let mut run = Run::new(seed, Trace::Keep(lines));
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| through(&mut run)));
    if ended.is_err() {
        run.flush_trace();
    }
    run.tail.into_iter().collect()
}

fn through(run: &mut Run) -> Result<Figures, Violation> {
    let outcome = run.through();
    run.flush_trace();
    outcome?;
    Ok(run.figures())
}
