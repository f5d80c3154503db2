//! The token bucket for one rate of a tenant in one group. It may go into debt, so that a call of any size can pass.

use std::time::Duration;

use kvstore::quota::{Demand, MILLI};
use tokio::time::Instant;

/// Time for which unused tokens are saved, in seconds.
const BURST_S: f64 = 1.0;
/// Longest pause that a refusal asks for. The share of the group may have grown by then.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);
/// Minimum time over which the demand is measured.
const WINDOW: Duration = Duration::from_millis(400);

/// A token bucket that also measures its demand.
#[derive(Debug)]
pub(super) struct Bucket {
    /// In units per second.
    rate: f64,
    tokens: f64,
    filled: Instant,
    /// The retry time of the last refused call. Each call gets a later one, so retries stay within the rate.
    line_ends: Instant,
    window_began: Instant,
    window_units: u64,
    has_refused: bool,
    demand: Demand,
}

impl Bucket {
    /// A full bucket. The rate is in thousandths of a unit per second.
    pub(super) fn new(rate: u64, now: Instant) -> Bucket {
        let rate = per_second(rate);
        Bucket {
            rate,
            tokens: rate * BURST_S,
            filled: now,
            line_ends: now,
            window_began: now,
            window_units: 0,
            has_refused: false,
            demand: Demand::default(),
        }
    }

    pub(super) fn set_rate(&mut self, rate: u64, now: Instant) {
        self.fill(now);
        self.rate = per_second(rate);
    }

    /// Checks whether a call may pass. Otherwise returns the pause before its next attempt.
    pub(super) fn check(&mut self, units: u64, now: Instant) -> Result<(), Duration> {
        self.fill(now);
        if self.tokens > 0.0 {
            return Ok(());
        }
        self.has_refused = true;
        let time_for =
            |units: f64| Duration::from_secs_f64((units / self.rate).min(RETRY_AFTER_MAX.as_secs_f64()));
        let turn = self.line_ends.max(now + time_for(self.tokens.abs())).min(now + RETRY_AFTER_MAX);
        self.line_ends = turn + time_for(units as f64);
        Err(turn - now)
    }

    pub(super) fn take(&mut self, units: u64) {
        self.tokens -= units as f64;
        self.window_units += units;
    }

    pub(super) fn refund(&mut self, units: u64) {
        self.tokens += units as f64;
        self.window_units = self.window_units.saturating_sub(units);
    }

    /// Whether the debt is above one burst, apart from these units.
    pub(super) fn is_overdrawn(&self, units: u64) -> bool {
        self.tokens + (units as f64) < -self.rate * BURST_S
    }

    /// The use in the last window.
    pub(super) fn demand(&mut self, now: Instant) -> Demand {
        let elapsed = now - self.window_began;
        if elapsed >= WINDOW {
            let rate = (std::mem::take(&mut self.window_units) * MILLI) as f64 / elapsed.as_secs_f64();
            let is_throttled = std::mem::take(&mut self.has_refused) || self.line_ends > now;
            self.demand = Demand { rate: rate as u64, is_throttled };
            self.window_began = now;
        }
        self.demand
    }

    fn fill(&mut self, now: Instant) {
        self.tokens = (self.tokens + (now - self.filled).as_secs_f64() * self.rate).min(self.rate * BURST_S);
        // Another thread may have read the clock later, but taken the lock first.
        self.filled = self.filled.max(now);
    }
}

fn per_second(rate: u64) -> f64 {
    rate.max(1) as f64 / MILLI as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(bucket: &mut Bucket, units: u64, now: Instant) -> bool {
        bucket.check(units, now).map(|()| bucket.take(units)).is_ok()
    }

    #[test]
    fn an_idle_hour_saves_only_a_second() {
        let start = Instant::now();
        let mut bucket = Bucket::new(100 * MILLI, start);
        let later = start + Duration::from_secs(3600);
        assert_eq!((0..1000).filter(|_| passes(&mut bucket, 1, later)).count(), 100);
    }

    #[test]
    fn a_call_above_the_burst_passes_and_is_paid_off() {
        let start = Instant::now();
        let mut bucket = Bucket::new(100 * MILLI, start);
        assert!(passes(&mut bucket, 1000, start));
        assert_eq!(bucket.check(1, start + Duration::from_secs(5)), Err(RETRY_AFTER_MAX));
        assert!(passes(&mut bucket, 1, start + Duration::from_millis(9010)));
    }

    #[test]
    fn refused_calls_return_at_the_rate() {
        let now = Instant::now();
        let mut bucket = Bucket::new(4 * MILLI, now);
        bucket.take(5);
        assert_eq!(
            [(); 5].map(|()| bucket.check(1, now).unwrap_err().as_millis()),
            [250, 500, 750, 1000, 1000]
        );
        assert_eq!(
            bucket.demand(now + Duration::from_millis(500)),
            Demand { rate: 10 * MILLI, is_throttled: true }
        );
    }
}
