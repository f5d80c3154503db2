//! Limits the rate of large answers to clients.
//!
//! A large answer is copied several times, and that of a transaction on every node of its group. Small calls
//! wait meanwhile. So a rate limit applies while the node is busy with small calls. Otherwise a single client
//! that only reads large values would slow down all others.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use wire::rate_limit::RateLimiter;

/// Rate limit for all large answers of a node together, in bytes per second.
const BYTES_PER_S: u64 = 64 << 20;

/// Maximum time for which unused rate is saved, in µs. It allows for a burst of 16 MiB.
const BURST_US: u64 = 250_000;

/// Weight of a byte in the result of a transaction. Such a byte may have been written to the logs of two
/// groups.
const TXN_WEIGHT: u64 = 16;

/// Maximum delay of an answer. Without it, many transactions at once would make the reads of other clients time out
/// for minutes.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// The kind of a large answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Large {
    Value,
    Txn,
}

/// The rate limiter for the large answers of a node.
#[derive(Debug)]
pub(super) struct AnswerRateLimiter {
    limiter: Mutex<RateLimiter<BURST_US>>,
    origin: Instant,
}

impl AnswerRateLimiter {
    pub(super) fn new(now: Instant) -> AnswerRateLimiter {
        AnswerRateLimiter { limiter: Mutex::default(), origin: now }
    }

    /// Returns the delay of an answer.
    pub(super) fn delay_of(&self, large: Large, bytes: usize, is_busy: bool, now: Instant) -> Duration {
        let now = now - self.origin;
        let mut limiter = self.limiter.lock();
        if !is_busy {
            limiter.reset(now);
            return Duration::ZERO;
        }
        let weight = if large == Large::Txn { TXN_WEIGHT } else { 1 };
        let cost = Duration::from_micros((bytes as u64 * weight).saturating_mul(1_000_000) / BYTES_PER_S);
        let delay = limiter.charge(cost, now);
        limiter.limit_debt(DELAY_MAX, now);
        delay.min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_answers_of_a_busy_node_have_a_rate_and_others_have_none() {
        let began = Instant::now();
        let limiter = AnswerRateLimiter::new(began);
        let at = |ms| began + Duration::from_millis(ms);
        assert!((1..50).all(|n| limiter.delay_of(Large::Value, 8 * MIB, false, at(n * 100)).is_zero()));
        let mut wait = |large| limiter.delay_of(large, 8 * MIB, true, at(5_100)).as_millis();
        // The first answer uses up the burst. A byte of a transaction has a higher weight.
        let waits = [Large::Value, Large::Value, Large::Value, Large::Txn].map(&mut wait);
        assert_eq!(waits, [0, 50, 175, 2175]);
        assert_eq!(
            limiter.delay_of(Large::Value, 16 * MIB, true, at(9_000)),
            Duration::ZERO,
            "saved up again"
        );
        assert!(!limiter.delay_of(Large::Value, MIB, true, at(9_000)).is_zero());
    }

    #[test]
    fn a_burst_of_transactions_delays_later_reads_only_briefly() {
        let now = Instant::now();
        let limiter = AnswerRateLimiter::new(now);
        let longest = (0..100).map(|_| limiter.delay_of(Large::Txn, 8 * MIB, true, now)).max();
        assert_eq!(longest, Some(DELAY_MAX));
        assert_eq!(limiter.delay_of(Large::Value, 8 * MIB, true, now + DELAY_MAX).as_millis(), 125);
    }
}
