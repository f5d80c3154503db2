//! Limits the rate of large answers to clients.
//!
//! A large answer is copied several times, and that of a transaction on every node of its group. Small calls
//! wait meanwhile. So a rate limit applies while the node is busy with small calls. Otherwise a single client
//! that only reads large values would slow down all others.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Rate limit for all large answers of a node together, in bytes per second.
const BYTES_PER_S: u64 = 64 << 20;

/// Burst size of the rate limit, in bytes.
const BURST_BYTES: u64 = 16 << 20;

/// Weight of a byte in the result of a transaction. Such a byte may have been written to the logs of two
/// groups.
const TXN_WEIGHT: u64 = 16;

/// Number of calls per second from which on a node counts as busy.
const BUSY_CALLS_PER_S: u128 = 500;

/// Minimum time between two measurements of the call rate.
const MEASURE: Duration = Duration::from_millis(100);

/// The kind of a large answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Large {
    Value,
    Txn,
}

/// The rate limiter for the large answers of a node.
#[derive(Debug)]
pub(super) struct AnswerRateLimiter(Mutex<State>);

#[derive(Debug)]
struct State {
    /// Time from which on the next answer may be sent, without the burst.
    free_from: Instant,
    measured: Instant,
    calls: u64,
    is_busy: bool,
}

impl AnswerRateLimiter {
    pub(super) fn new(now: Instant) -> AnswerRateLimiter {
        AnswerRateLimiter(Mutex::new(State { free_from: now, measured: now, calls: 0, is_busy: false }))
    }

    /// Returns the delay of an answer. `calls` is the total number of calls that the node has received.
    pub(super) fn delay_of(&self, large: Large, bytes: usize, calls: u64, now: Instant) -> Duration {
        let mut state = self.0.lock();
        let since = now.saturating_duration_since(state.measured);
        if since >= MEASURE {
            let came = u128::from(calls.saturating_sub(state.calls));
            state.is_busy = came * 1000 >= BUSY_CALLS_PER_S * since.as_millis();
            state.measured = now;
            state.calls = calls;
        }
        if !state.is_busy {
            state.free_from = now;
            return Duration::ZERO;
        }
        let weight = if large == Large::Txn { TXN_WEIGHT } else { 1 };
        let saved_up = now.checked_sub(time_for(BURST_BYTES)).unwrap_or(now);
        state.free_from = state.free_from.max(saved_up) + time_for(bytes as u64 * weight);
        state.free_from.saturating_duration_since(now)
    }
}

fn time_for(bytes: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_S)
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
        // 40 calls per second.
        assert!((1..50).all(|n| limiter.delay_of(Large::Value, 8 * MIB, n * 4, at(n * 100)).is_zero()));
        let mut wait = |large| limiter.delay_of(large, 8 * MIB, 10_000, at(5_100)).as_millis();
        // The first answer uses up the burst. A byte of a transaction has a higher weight.
        let waits = [Large::Value, Large::Value, Large::Value, Large::Txn].map(&mut wait);
        assert_eq!(waits, [0, 50, 175, 2175]);
        assert_eq!(
            limiter.delay_of(Large::Value, 16 * MIB, 20_000, at(9_000)),
            Duration::ZERO,
            "saved up again"
        );
        assert!(!limiter.delay_of(Large::Value, MIB, 20_000, at(9_000)).is_zero());
    }
}
