//! The two times that a leader writes into its batches.
//!
//! - *Log time* is a timestamp that never goes back. It ends sessions, so a jump would fail retries (P10). A clock runs at most
//!   [`CLOCK_LEAD_MS_MAX`] ahead of the log, and an idle leader logs the time well before that.
//! - *Led time* is the sum of *ticks*, and ends keys and locks. A tick is the time since the same leader's previous batch.
//!
//! For example, a key has 5 s to live, and no client writes. The leader proposes an empty batch with a tick of 1,000 ms
//! each second ([`Clock::next_tick_at`]), and the fifth one deletes the key on all replicas. A read that arrives 300 ms
//! after the second batch finds 3 s in the state, and subtracts [`Clock::unapplied_ms`] to report 2.7 s.

use std::collections::VecDeque;

use paxos::ids::{Ballot, LogTime, MonotonicTime, Slot};
use paxos::limits::CLOCK_LEAD_MS_MAX;
use paxos::message::Payload;
use paxos::mutants::{self, Mutant};
use paxos::replica::Replica;
use paxos::rsm::led_time::{LeaderClock, STEP_MS_MAX, Tick};

/// Time without a batch after which a leader proposes an empty one, in ms. Well below [`CLOCK_LEAD_MS_MAX`], so that an
/// idle group keeps pace with busy ones.
const IDLE_MS_MAX: u64 = CLOCK_LEAD_MS_MAX / 2;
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
    /// The log time of the state.
    applied: LogTime,
    leader: LeaderClock,
    /// The slot and the step of each tick that may not have been applied yet, in the order of the slots.
    unapplied: VecDeque<(Slot, u16)>,
}

impl Clock {
    pub(crate) fn new(time: LogTime, now: MonotonicTime) -> Clock {
        Clock {
            base: time,
            base_at: now,
            applied: time,
            leader: LeaderClock::default(),
            unapplied: VecDeque::new(),
        }
    }

    /// The current log time. It advances with this node's monotonic clock, starting from the last batch. Only chosen
    /// batches extend its limit, because the other nodes may never learn of a proposal.
    pub(crate) fn log_time(&self, now: MonotonicTime) -> LogTime {
        let running = self.base.0 + self.idle_ms(now);
        if mutants::is_on(Mutant::ClockLeadUnbounded) {
            return LogTime(running);
        }
        LogTime(running.min(self.applied.0 + CLOCK_LEAD_MS_MAX))
    }

    /// Whether a leader should log the time, even without requests.
    pub(crate) fn is_batch_due(&self, now: MonotonicTime) -> bool {
        self.idle_ms(now) >= IDLE_MS_MAX && !mutants::is_on(Mutant::IdleTimeNotLogged)
    }

    /// The time since the last batch that has raised the log time, in ms.
    pub(crate) fn idle_ms(&self, now: MonotonicTime) -> u64 {
        now.0.saturating_sub(self.base_at.0) / 1000
    }

    /// The log time for a batch. It is at least that of the previous batch, `time`, and the `sent_at` of its calls,
    /// which their submitter has checked. The next one counts from here, not from the time at which the batch
    /// is applied, so log time keeps pace however long that takes.
    pub(crate) fn stamp(&mut self, sent_at: u64, time: LogTime, now: MonotonicTime) -> LogTime {
        let stamp = time.max(self.base).max(LogTime(sent_at));
        let idle_ms = self.idle_ms(now);
        if stamp.0 == self.base.0 + idle_ms {
            // The rest of a millisecond counts for the next batch. Otherwise a busy group would lose time with each one.
            self.set(stamp, self.base_at.plus(idle_ms * 1000));
        } else {
            // The stamp comes from another clock. With its own fraction, this one would overtake that clock.
            self.set(stamp, now);
        }
        stamp
    }

    /// Follows the log time of the state, which other leaders may have raised.
    pub(crate) fn on_applied(&mut self, time: LogTime, now: MonotonicTime) {
        // The time that a stalled batch spent beyond the limit never counts.
        let has_stalled = time > self.applied && self.log_time(now).0 < self.base.0 + self.idle_ms(now);
        if time > self.base || has_stalled {
            self.set(time.max(self.base), now);
        }
        self.applied = time;
    }

    /// Continues from the log time of a snapshot.
    pub(crate) fn on_installed(&mut self, time: LogTime, now: MonotonicTime) {
        self.applied = time;
        self.set(time, now);
    }

    fn set(&mut self, time: LogTime, now: MonotonicTime) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_time_keeps_pace_however_often_the_groups_of_a_node_stamp_batches() {
        for (groups, pause_us) in [(1, 300), (1, 1_700), (2, 300), (3, 1_700)] {
            let mut clocks: Vec<Clock> =
                (0..groups).map(|group| Clock::new(LogTime(0), MonotonicTime(group * 333))).collect();
            let mut stamp = LogTime(0);
            for (batch, index) in (1..=10_000).zip((0..clocks.len()).cycle()) {
                let now = MonotonicTime(batch * pause_us);
                let time = clocks.iter().map(|clock| clock.log_time(now)).max().unwrap();
                stamp = clocks[index].stamp(0, time, now);
                clocks[index].on_applied(stamp, now);
            }
            assert_eq!(stamp, LogTime(10 * pause_us), "{groups} groups, a batch every {pause_us} µs");
        }
    }

    #[test]
    fn hours_without_a_chosen_batch_count_once_and_only_up_to_the_limit() {
        let hour = |hours: u64| MonotonicTime(hours * 3_600_000_000);
        let limit = LogTime(CLOCK_LEAD_MS_MAX);
        let mut clock = Clock::new(LogTime(0), hour(0));
        for now in [hour(1), hour(2)] {
            assert_eq!(clock.stamp(0, clock.log_time(now), now), limit);
        }
        clock.on_applied(limit, hour(3));
        assert_eq!(clock.log_time(hour(3).plus(5_000)), LogTime(limit.0 + 5));
    }
}
