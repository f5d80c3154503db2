//! Slows a bulk command down to the rate of a tenant. One page of a scan can cost more than the rate allows within the
//! timeout, so a command that gave up would fail at the same page every time.

use std::sync::Once;

use cmdline::failure::{Exit, Failure};
use cmdline::output;

/// Whether a call has timed out under a rate. The client has already paused between its attempts. The last one may still be
/// in flight, so the outcome may be unknown.
pub fn should_repeat(failure: &Failure) -> bool {
    static NOTICE: Once = Once::new();
    let is_throttled = failure.code() == "THROTTLED";
    if is_throttled && output::progress_is_seen() {
        NOTICE.call_once(|| output::message(format!("slowing down: {}", failure.message())));
    }
    is_throttled
}

/// Repeats a call until the rate lets it pass. A write that may have been executed isn't repeated: it would get a new
/// sequence, and could undo the write of another client (P9).
pub async fn patiently<T>(mut call: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    loop {
        match client::resolve_throttled_writes(call()).await {
            Err(failure) if failure.exit() != Exit::Unknown && should_repeat(&failure) => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_throttled_call_is_repeated_unless_it_may_have_been_executed() {
        let mut failures = [(Exit::Unavailable, "THROTTLED"), (Exit::Unknown, "THROTTLED")]
            .map(|(exit, code)| Failure::new(exit, code, ""))
            .into_iter();
        let result = patiently(async || failures.next().map_or(Ok(()), Err)).await;
        assert_eq!(result.unwrap_err().exit(), Exit::Unknown);
    }
}
