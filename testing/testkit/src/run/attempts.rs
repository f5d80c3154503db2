//! The manual's rules for a gRPC caller that retries a write (P9). They use only the metadata of the caller's own errors.

use tonic::Status;

/// The caller's knowledge of the attempts of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    /// The timestamp of the next attempt. With 0, the node refuses the write, and returns its time.
    pub(super) sent_at: u64,
    /// Whether an attempt may have been executed.
    pub(super) may_have_run: bool,
}

/// The caller's step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Send the request with its new timestamp.
    Stamp,
    /// Send the same request after a pause.
    Retry,
    GiveUp,
}

impl Attempts {
    /// Takes a failure. `detail` looks up a key in its metadata.
    pub(super) fn on_failure<'a>(&mut self, detail: impl Fn(&str) -> Option<&'a str>) -> Next {
        let code = detail("synod-code").unwrap_or_default();
        let time = detail("synod-log-time").and_then(|time| time.parse().ok());
        let may_stamp = match code {
            // All nodes run this release, so none has executed an attempt without a timestamp.
            "NO_SENT_AT" => true,
            "SESSION_EXPIRED" | "FROM_THE_FUTURE" => !self.may_have_run,
            _ => false,
        };
        if let Some(time) = time.filter(|time| may_stamp && *time != self.sent_at) {
            *self = Attempts { sent_at: time, may_have_run: false };
            return Next::Stamp;
        }
        self.may_have_run |= detail("synod-outcome") != Some("not executed");
        if code == "SESSION_EXPIRED" { Next::GiveUp } else { Next::Retry }
    }
}

/// Looks up a key in the metadata of an error.
pub(super) fn detail<'a>(status: &'a Status, key: &str) -> Option<&'a str> {
    status.metadata().get(key)?.to_str().ok()
}
