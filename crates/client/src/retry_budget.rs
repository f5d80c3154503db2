//! Limits the retries that a client sends to an overloaded group. Backoff only delays the retries of each call, so
//! their number would still grow with the number of calls.

use tokio::time::Instant;

/// Maximum number of retries in a burst.
const TOKENS_MAX: f64 = 200.0;
/// Number of retries per second that are allowed although nothing succeeds.
const TOKENS_PER_S: f64 = 20.0;
/// Number of retries that a successful call earns.
const TOKENS_PER_SUCCESS: f64 = 0.2;

/// A token bucket for retries after `BUSY` or a timeout. The crate `service` shares it; it may change in any release.
#[derive(Debug, Default)]
pub struct RetryBudget {
    spent: f64,
    refilled_at: Option<Instant>,
}

impl RetryBudget {
    /// Takes the token for a retry. Returns false if there is none.
    pub fn take(&mut self, now: Instant) -> bool {
        let last = self.refilled_at.replace(now).unwrap_or(now);
        self.earn(now.saturating_duration_since(last).as_secs_f64() * TOKENS_PER_S);
        let has_token = self.spent + 1.0 <= TOKENS_MAX;
        if has_token {
            self.spent += 1.0;
        }
        has_token
    }

    /// Records a successful call. A retry gets its token back, so that a backlog drains quickly after a stall.
    pub fn on_success(&mut self, took_token: bool) {
        self.earn(TOKENS_PER_SUCCESS + f64::from(took_token));
    }

    fn earn(&mut self, tokens: f64) {
        self.spent = (self.spent - tokens).max(0.0);
    }
}
