//! The two times that a leader writes into its batches.
//!
//! - *Log time* is a timestamp that never goes back. It ends sessions.
//! - *Led time* is the sum of *ticks*, and ends keys and locks. A tick is the time since the same leader's previous batch.
//!
//! For example, a key has 5 s to live, and no client writes. The leader proposes an empty batch with a tick of 1,000 ms
//! each second ([`Clock::next_tick_at`]), and the fifth one deletes the key on all replicas. A read that arrives 300 ms
//! after the second batch finds 3 s in the state, and subtracts [`Clock::unapplied_ms`] to report 2.7 s.

use std::collections::VecDeque;

use paxos::ids::{Ballot, LogTime, MonotonicTime, Slot};
use paxos::message::Payload;
use paxos::replica::Replica;
use paxos::rsm::led_time::{LeaderClock, STEP_MS_MAX, Tick};

/// Maximum amount by which a client's timestamp may raise the log time of a batch, in ms. A leader that is behind catches
/// up within a few batches, while one wrong timestamp is too small to end the sessions of other clients.
const AHEAD_MAX_MS: u64 = 60_000;
/// Maximum time between two batches while something in the state ends by itself, in ms. Well below [`STEP_MS_MAX`], so
/// that led time doesn't fall behind.
const PAUSE_MS_MAX: u64 = 1_000;
/// A new leader begins with this time between two batches, in ms, and doubles it. The time after its last batch never
/// counts, so at least half of a short term does.
const PAUSE_MS_MIN: u64 = 50;

/// The clock of one replica.
pub(crate) struct Clock {
    /// The highest log time that this replica has applied or stamped.
    base: LogTime,
    /// The time on this node's clock at which it did.
    base_at: MonotonicTime,
    leader: LeaderClock,
    /// The slot and the step of each tick that may not have been applied yet, in the order of the slots.
    unapplied: VecDeque<(Slot, u16)>,
}

impl Clock {
    pub(crate) fn new(time: LogTime, now: MonotonicTime) -> Clock {
        Clock { base: time, base_at: now, leader: LeaderClock::default(), unapplied: VecDeque::new() }
    }

    /// The current log time. It advances with this node's monotonic clock, starting from the last batch.
    pub(crate) fn log_time(&self, now: MonotonicTime) -> LogTime {
        LogTime(self.base.0 + self.idle_ms(now))
    }

    /// The time since the last batch that has raised the log time, in ms.
    pub(crate) fn idle_ms(&self, now: MonotonicTime) -> u64 {
        now.0.saturating_sub(self.base_at.0) / 1000
    }

    /// The log time for a batch. It is at least that of the previous batch and `time`, and is raised to the
    /// clients' timestamps within limits. The next one counts from here, not from the time at which the batch
    /// is applied, so log time keeps pace however long that takes.
    pub(crate) fn stamp(&mut self, sent_at: u64, time: LogTime, now: MonotonicTime) -> LogTime {
        let time = time.max(self.base).0;
        let stamp = LogTime(time.max(sent_at.min(time + AHEAD_MAX_MS)));
        self.set(stamp, now);
        stamp
    }

    /// Follows the log time of the state, which other leaders may have raised.
    pub(crate) fn on_applied(&mut self, time: LogTime, now: MonotonicTime) {
        if time > self.base {
            self.set(time, now);
        }
    }

    pub(crate) fn set(&mut self, time: LogTime, now: MonotonicTime) {
        self.base = time;
        self.base_at = now;
    }

    /// Creates the tick of the batch for `slot`, and forgets the ticks below `applied_end`.
    pub(crate) fn tick(
        &mut self,
        (ballot, slot): (Ballot, Slot),
        applied_end: Slot,
        now: MonotonicTime,
    ) -> Tick {
        let tick = self.leader.read(ballot, now);
        match tick.step_ms {
            Some(step_ms) => self.unapplied.push_back((slot, step_ms)),
            // The ticks of earlier ballots have been applied, or never count.
            None => self.unapplied.clear(),
        }
        while self.unapplied.pop_front_if(|(slot, _)| *slot < applied_end).is_some() {}
        tick
    }

    /// Whether the replica leads, and has proposed a tick at its present ballot.
    pub(crate) fn has_ticked(&self, replica: &Replica<Payload>) -> bool {
        self.last_tick_at(replica).is_some()
    }

    fn last_tick_at(&self, replica: &Replica<Payload>) -> Option<MonotonicTime> {
        self.leader.last(replica.leading()?)
    }

    /// When an idle leader must propose a tick, if something in the state ends in `ends_in_ms`.
    pub(crate) fn next_tick_at(&self, ballot: Ballot, ends_in_ms: u64) -> MonotonicTime {
        let pause_ms = self.leader.counted_ms().clamp(PAUSE_MS_MIN, PAUSE_MS_MAX).min(ends_in_ms);
        self.leader.last(ballot).map_or(MonotonicTime(0), |last| last.plus(pause_ms * 1000))
    }

    /// The led time that this leader's unapplied ticks and its next one will add at least, in ms.
    pub(crate) fn unapplied_ms(
        &self,
        replica: &Replica<Payload>,
        now: impl FnOnce() -> MonotonicTime,
    ) -> u64 {
        let Some(last) = self.last_tick_at(replica) else { return 0 };
        let next_ms = (now().0.saturating_sub(last.0) / 1000).min(STEP_MS_MAX.into());
        let proposed = self.unapplied.iter().filter(|(slot, _)| *slot >= replica.applied_end());
        proposed.map(|(_, step_ms)| u64::from(*step_ms)).sum::<u64>() + next_ms
    }
}
