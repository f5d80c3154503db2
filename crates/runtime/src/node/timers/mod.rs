//! The timers of a replica.

pub(super) mod pauses;

use paxos::ids::MonotonicTime;
use paxos::io::{Delay, Timer, TimerUpdate};
use paxos::limits::Limits;
use rand::{Rng, RngExt};

/// Number of elections in a row that have the usual timeout. Two candidates often collide once.
const USUAL_ELECTIONS: u32 = 2;
/// Maximum number of times that the election timeout doubles. The default timeout then exceeds four seconds, which
/// is twice the time after which a disk counts as stalled.
const DOUBLINGS_MAX: u32 = 4;
/// Maximum number of times that the election timer is postponed. A candidate that can't win mustn't silence the others.
const POSTPONEMENTS_MAX: u32 = 3;

/// The expiry times of a replica's timers. Setting a timer again replaces it, and a replaced or cancelled
/// timer doesn't expire.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    set: Vec<(Timer, MonotonicTime)>,
    /// Number of ballots that the replica has promised since it last knew a leader.
    elections: u32,
    /// Number of those that have postponed the election timer since it last expired.
    postponements: u32,
    /// The time by which the timers that detect silent peers are late, in µs.
    pub(super) patience_us: u64,
    /// The further time by which the election timer is late, so that other replicas win, in µs.
    pub(super) election_delay_us: u64,
}

impl Timers {
    pub(crate) fn apply(&mut self, arm: TimerUpdate, now: MonotonicTime, rng: &mut impl Rng) {
        let (TimerUpdate::Set(timer, _) | TimerUpdate::Cancel(timer)) = arm;
        self.set.retain(|(set, _)| *set != timer);
        if let TimerUpdate::Set(_, delay) = arm {
            let us = match delay {
                Delay::Exactly(us) => us,
                Delay::Between(min, max) => rng.random_range(min..=max.max(min)),
            };
            self.set.push((timer, now.plus(us)));
        }
    }

    /// Records that the replica knows a leader.
    pub(crate) fn on_leader(&mut self) {
        self.elections = 0;
        self.postponements = 0;
    }

    /// Records that the replica has promised a new ballot, and backs off exponentially if earlier ones have failed.
    /// A promise waits for a disk and may carry megabytes of votes, so no fixed timeout is long enough for it.
    pub(crate) fn on_election(&mut self, limits: &Limits, now: MonotonicTime, rng: &mut impl Rng) {
        self.elections = self.elections.saturating_add(1);
        let doublings = self.elections.saturating_sub(USUAL_ELECTIONS).min(DOUBLINGS_MAX);
        if doublings > 0 && self.postponements < POSTPONEMENTS_MAX {
            self.postponements += 1;
            let delay =
                Delay::Between(limits.election_min_us << doublings, limits.election_max_us << doublings);
            self.apply(TimerUpdate::Set(Timer::Election, delay), now, rng);
        }
    }

    /// Returns an expired timer and clears it.
    pub(crate) fn expired(&mut self, now: MonotonicTime) -> Option<Timer> {
        let (timer, _) = self.deadlines().filter(|(_, due)| *due <= now).min()?;
        self.set.retain(|(set, _)| *set != timer);
        if timer == Timer::Election {
            self.postponements = 0;
        }
        Some(timer)
    }

    /// Whether a timer expires by `end`.
    pub(crate) fn fires_by(&self, timer: Timer, end: MonotonicTime) -> bool {
        self.set.iter().any(|(set, due)| *set == timer && *due <= end)
    }

    /// Lets a timer expire now if it would expire by `end`.
    pub(crate) fn hasten(&mut self, timer: Timer, end: MonotonicTime, now: MonotonicTime) {
        let set = self.set.iter_mut().find(|(set, due)| *set == timer && *due <= end);
        if let Some((_, due)) = set {
            *due = now;
        }
    }

    /// The earliest expiry time.
    pub(crate) fn next(&self) -> Option<MonotonicTime> {
        self.deadlines().map(|(_, due)| due).min()
    }

    fn deadlines(&self) -> impl Iterator<Item = (Timer, MonotonicTime)> {
        self.set.iter().map(|&(timer, due)| match timer {
            Timer::Election => (timer, due.plus(self.patience_us + self.election_delay_us)),
            Timer::LeaderSilent | Timer::CheckQuorum => (timer, due.plus(self.patience_us)),
            _ => (timer, due),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_elections_double_the_timeout_until_there_is_a_leader() {
        let mut timers = Timers::default();
        let limits = Limits { election_min_us: 1, election_max_us: 1, ..Limits::default() };
        for _ in 0..2 {
            let timeouts = [(); 7].map(|()| {
                let now = MonotonicTime(0);
                let rng = &mut rand::rng();
                timers.apply(TimerUpdate::Set(Timer::Election, Delay::Exactly(1)), now, rng);
                timers.on_election(&limits, now, rng);
                let due = timers.next().unwrap();
                assert_eq!(timers.expired(due), Some(Timer::Election));
                due.0
            });
            assert_eq!(timeouts, [1, 1, 2, 4, 8, 16, 16]);
            timers.on_leader();
        }
    }

    #[test]
    fn endless_ballots_of_another_node_let_the_timer_expire() {
        let mut timers = Timers::default();
        assert!((0..20).map(|ballot| MonotonicTime(ballot * 300_000)).any(|now| {
            timers.on_election(&Limits::default(), now, &mut rand::rng());
            timers.expired(now) == Some(Timer::Election)
        }));
    }

    #[test]
    fn arming_replaces_and_firing_disarms() {
        let mut timers = Timers::default();
        let mut rng = rand::rng();
        timers.apply(TimerUpdate::Set(Timer::Election, Delay::Exactly(10)), MonotonicTime(0), &mut rng);
        timers.apply(TimerUpdate::Set(Timer::Election, Delay::Exactly(20)), MonotonicTime(0), &mut rng);
        assert_eq!(timers.expired(MonotonicTime(15)), None);
        assert_eq!(timers.expired(MonotonicTime(20)), Some(Timer::Election));
        assert_eq!(timers.expired(MonotonicTime(30)), None);
        timers.apply(TimerUpdate::Set(Timer::Heartbeat, Delay::Exactly(40)), MonotonicTime(30), &mut rng);
        timers.hasten(Timer::Heartbeat, MonotonicTime(69), MonotonicTime(50));
        assert_eq!(timers.expired(MonotonicTime(50)), None);
        timers.hasten(Timer::Heartbeat, MonotonicTime(70), MonotonicTime(50));
        assert_eq!(timers.expired(MonotonicTime(50)), Some(Timer::Heartbeat));
    }
}
