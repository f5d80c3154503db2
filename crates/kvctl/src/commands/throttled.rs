//! Slows a bulk command down to the rate of a tenant. One page of a scan can cost more than the rate allows within the
//! timeout, so a command that gave up would fail at the same page every time.

use std::sync::Once;

use crate::failure::Failure;
use crate::output;

/// Whether a call has timed out under a rate. The client has already paused between its attempts. The last one may still be
/// in flight, so the outcome may be unknown.
pub(crate) fn should_repeat(failure: &Failure) -> bool {
    static NOTICE: Once = Once::new();
    let is_throttled = failure.code() == "THROTTLED";
    if is_throttled && output::progress_is_seen() {
        NOTICE.call_once(|| output::message(format!("slowing down: {}", failure.message())));
    }
    is_throttled
}

/// Repeats a call until the rate lets it pass. It must be harmless to execute the call twice, like a read, a put or a delete.
pub(crate) async fn patiently<T>(mut call: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    loop {
        match call().await {
            Err(failure) if should_repeat(&failure) => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[tokio::test]
    async fn a_throttled_call_is_repeated_whatever_its_outcome() {
        let mut failures =
            [(Exit::Unavailable, "THROTTLED"), (Exit::Unknown, "THROTTLED"), (Exit::Unknown, "TIMEOUT")]
                .map(|(exit, code)| Failure::new(exit, code, ""))
                .into_iter();
        let result = patiently(async || failures.next().map_or(Ok(()), Err)).await;
        assert_eq!(result.unwrap_err().code(), "TIMEOUT");
    }
}
