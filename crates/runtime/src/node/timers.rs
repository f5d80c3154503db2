//! The timers of a replica.

use paxos::ids::MonotonicTime;
use paxos::io::{Delay, Timer, TimerUpdate};
use rand::{Rng, RngExt};

/// The expiry times of a replica's timers. Setting a timer again replaces it, and a replaced or cancelled
/// timer doesn't expire.
#[derive(Debug, Default)]
pub(crate) struct Timers(Vec<(Timer, MonotonicTime)>);

impl Timers {
    pub(crate) fn apply(&mut self, arm: TimerUpdate, now: MonotonicTime, rng: &mut impl Rng) {
        let (TimerUpdate::Set(timer, _) | TimerUpdate::Cancel(timer)) = arm;
        self.0.retain(|(set, _)| *set != timer);
        if let TimerUpdate::Set(_, delay) = arm {
            let us = match delay {
                Delay::Exactly(us) => us,
                Delay::Between(min, max) => rng.random_range(min..=max.max(min)),
            };
            self.0.push((timer, now.plus(us)));
        }
    }

    /// Returns an expired timer and clears it.
    pub(crate) fn expired(&mut self, now: MonotonicTime) -> Option<Timer> {
        let (timer, _) = *self.0.iter().filter(|(_, due)| *due <= now).min()?;
        self.0.retain(|(set, _)| *set != timer);
        Some(timer)
    }

    /// Whether a timer expires by `end`.
    pub(crate) fn fires_by(&self, timer: Timer, end: MonotonicTime) -> bool {
        self.0.iter().any(|(set, due)| *set == timer && *due <= end)
    }

    /// Lets a timer expire now if it would expire by `end`.
    pub(crate) fn hasten(&mut self, timer: Timer, end: MonotonicTime, now: MonotonicTime) {
        let set = self.0.iter_mut().find(|(set, due)| *set == timer && *due <= end);
        if let Some((_, due)) = set {
            *due = now;
        }
    }

    /// The earliest expiry time.
    pub(crate) fn next(&self) -> Option<MonotonicTime> {
        self.0.iter().map(|(_, due)| *due).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
