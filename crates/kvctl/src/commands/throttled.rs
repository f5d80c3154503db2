//! Slows a bulk command down to the rate of a tenant. One page of a scan can cost more than the rate allows within the
//! timeout, so a command that gave up would fail at the same page every time.

use std::sync::Once;

use crate::failure::{Exit, Failure};
use crate::output;

/// Whether a call was refused because of a rate, and had no effect. The client has already paused between its attempts.
pub(crate) fn should_repeat(failure: &Failure) -> bool {
    static NOTICE: Once = Once::new();
    let is_throttled = failure.code() == "THROTTLED" && failure.exit() == Exit::Unavailable;
    if is_throttled && output::progress_is_seen() {
        NOTICE.call_once(|| output::message(format!("slowing down: {}", failure.message())));
    }
    is_throttled
}

/// Repeats a call until the rate lets it pass.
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

    #[tokio::test]
    async fn a_throttled_call_is_repeated_until_it_may_have_had_an_effect() {
        let mut exits = [Exit::Unavailable, Exit::Unavailable, Exit::Unknown].into_iter();
        let result =
            patiently(async || exits.next().map_or(Ok(()), |exit| Err(Failure::new(exit, "THROTTLED", ""))))
                .await;
        assert_eq!(result.unwrap_err().exit(), Exit::Unknown);
    }
}
