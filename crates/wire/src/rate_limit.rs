//! The rate limiter for proposals, large answers and backups. It reads no clock.

use std::time::Duration;

/// A token bucket that may go into debt, so that a transfer of any size can pass. It counts time instead of tokens: the
/// cost of a transfer is its size divided by the rate. Unused time is saved for up to `BURST_US` microseconds.
///
/// Each `now` is the time since an origin that the caller chooses.
#[derive(Debug, Default)]
pub struct RateLimiter<const BURST_US: u64> {
    /// The time at which all transfers so far are paid for.
    paid_at: Duration,
}

impl<const BURST_US: u64> RateLimiter<BURST_US> {
    /// Charges the cost of a transfer, and returns the debt: the time to wait from `now`.
    pub fn charge(&mut self, cost: Duration, now: Duration) -> Duration {
        self.paid_at = self.paid_at.max(now.saturating_sub(Duration::from_micros(BURST_US))) + cost;
        self.paid_at.saturating_sub(now)
    }

    /// Cancels the debt above `debt_max`.
    pub fn limit_debt(&mut self, debt_max: Duration, now: Duration) {
        self.paid_at = self.paid_at.min(now + debt_max);
    }

    /// Cancels the debt and the savings.
    pub fn reset(&mut self, now: Duration) {
        self.paid_at = now;
    }
}
