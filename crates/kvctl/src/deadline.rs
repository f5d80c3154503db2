//! The time limit of `--wait`. It covers the whole command, so an outage at the start is retried like a later one.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::failure::{Exit, Failure};
use crate::output::{self, Format};

/// Interval between attempts.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// The time at which a command stops waiting.
pub(crate) struct Deadline {
    end: Instant,
    /// Whether the reason for waiting is still to be printed. With JSON output, stderr contains only the error.
    must_explain: Cell<bool>,
}

impl Deadline {
    /// Without a limit, the command doesn't wait, and makes each request once.
    pub(crate) fn after(limit: Option<Duration>, format: Format) -> Deadline {
        Deadline {
            end: Instant::now() + limit.unwrap_or_default(),
            must_explain: Cell::new(format != Format::Json),
        }
    }

    pub(crate) fn has_passed(&self) -> bool {
        Instant::now() >= self.end
    }

    /// Repeats a request while it fails with a temporary error. The request must be idempotent.
    pub(crate) async fn retry<T>(
        &self,
        mut request: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut may_have_run = false;
        loop {
            let failure = match request().await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            may_have_run |= failure.exit() == Exit::Unknown;
            if !failure.is_temporary() || !self.pause(failure.message()).await {
                return Err(if may_have_run { failure.partly() } else { failure });
            }
        }
    }

    /// Pauses before the next attempt, and prints the reason the first time. Returns `false` if no time is left.
    pub(crate) async fn pause(&self, reason: &str) -> bool {
        let left = self.end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return false;
        }
        self.explain(reason);
        sleep(left.min(RETRY_EVERY)).await;
        true
    }

    /// Prints the reason for waiting, unless one was printed before.
    pub(crate) fn explain(&self, reason: &str) {
        if self.must_explain.take() {
            output::message(format!("waiting: {reason}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use client::{ErrorKind, Outcome};

    use super::*;

    /// Retries a request that fails with these errors and then succeeds. Returns the exit code and the time taken.
    async fn retried(limit: Option<Duration>, errors: &[(ErrorKind, Outcome)]) -> (Exit, Duration) {
        let began = Instant::now();
        let mut errors = errors.iter().copied();
        let request = async || match errors.next() {
            Some((kind, outcome)) => Err(client::Error::new(kind, outcome, String::new()).into()),
            None => Ok(()),
        };
        let result = Deadline::after(limit, Format::Text).retry(request).await;
        (result.map_or_else(|failure| failure.exit(), |()| Exit::Done), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn temporary_errors_are_retried_until_the_deadline_and_permanent_ones_are_not() {
        let second = Duration::from_secs(1);
        let outage = (ErrorKind::NoLeader, Outcome::NotExecuted);
        let denied = (ErrorKind::NotAllowed, Outcome::NotExecuted);
        assert_eq!(retried(Some(second), &[outage; 2]).await, (Exit::Done, 2 * RETRY_EVERY));
        assert_eq!(retried(Some(second), &[outage; 99]).await, (Exit::Unavailable, second));
        assert_eq!(retried(Some(second), &[denied]).await, (Exit::NotAllowed, Duration::ZERO));
        assert_eq!(retried(None, &[outage]).await, (Exit::Unavailable, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_stays_unknown_after_later_refusals() {
        let mut errors = [(ErrorKind::NoLeader, Outcome::NotExecuted); 99];
        errors[0] = (ErrorKind::Timeout, Outcome::Unknown);
        assert_eq!(retried(Some(Duration::from_secs(1)), &errors).await.0, Exit::Unknown);
    }
}
