//! Decides whether and when to repeat an export. See "Failures" and "OTLP/gRPC Throttling" in OTLP's specification.

use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::StatusExt as _;

const PAUSE_FIRST: Duration = Duration::from_secs(1);
/// Maximum pause before its random part, unless the collector asks for a longer one.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The retries of one export.
#[derive(Default)]
pub(super) struct Backoff {
    last: Duration,
}

impl Backoff {
    /// Returns the pause before the next attempt, or `None` if the spans must be dropped. `random` is between 0 and 1.
    pub(super) fn pause(&mut self, status: &Status, random: f64) -> Option<Duration> {
        let info = status.get_details_retry_info();
        let is_from_transport = std::error::Error::source(status).is_some();
        let is_temporary = match status.code() {
            Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unavailable
            | Code::DataLoss => true,
            Code::ResourceExhausted => info.is_some(),
            _ => false,
        };
        if !is_temporary && !is_from_transport {
            return None;
        }
        let requested = info.and_then(|info| info.retry_delay).unwrap_or_default();
        self.last = (self.last * 2).clamp(PAUSE_FIRST, PAUSE_MAX).max(requested);
        Some(self.last.mul_f64(1.0 + random / 4.0))
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    fn throttled(code: Code, seconds: u64) -> Status {
        let details = ErrorDetails::with_retry_info(Some(Duration::from_secs(seconds)));
        Status::with_error_details(code, "busy", details)
    }

    fn pauses(status: &Status) -> Vec<u64> {
        let mut backoff = Backoff::default();
        (0..7).map_while(|_| backoff.pause(status, 0.0)).map(|pause| pause.as_secs()).collect()
    }

    #[test]
    fn only_the_codes_of_the_specification_are_retried() {
        let is_retried = |code: &i32| !pauses(&Status::new(Code::from(*code), "")).is_empty();
        assert_eq!((1..=16).filter(is_retried).collect::<Vec<_>>(), [1, 4, 10, 11, 14, 15]);
        assert_eq!(pauses(&throttled(Code::InvalidArgument, 1)), [0; 0]);
    }

    #[test]
    fn pauses_grow_and_are_never_shorter_than_the_collector_asks() {
        assert_eq!(pauses(&Status::unavailable("")), [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(pauses(&throttled(Code::ResourceExhausted, 5)), [5, 10, 20, 30, 30, 30, 30]);
        assert_eq!(pauses(&throttled(Code::Unavailable, 90)), [90; 7]);
        assert_eq!(
            Backoff::default().pause(&Status::unavailable(""), 1.0),
            Some(Duration::from_millis(1250))
        );
    }
}
