//! Notices that a stream to a peer has become silent, and finds its replacement.
//!
//! After a partition, TCP may wait for as long again before it resends. And a firewall may drop a single connection for
//! good. So a stream that sends messages asks for a receipt a few times per second. While a receipt is overdue, the link
//! tries to open a second connection, and keeps the one that answers first.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::hedge;

/// Minimum time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the receipt of a probe is overdue.
const PATIENCE: Duration = Duration::from_millis(500);
/// The speed of a very thin link. A probe can't arrive before the messages ahead of it, and those would be lost with the
/// stream.
const THIN_BYTES_PER_S: f64 = 16_384.0;
/// Time for which the old stream may still answer after the new connection has. A node that was paused answers both.
const GRACE: Duration = Duration::from_millis(100);
/// Interval at which a silent stream is checked for its receipt.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time after which earlier replacements no longer raise the patience.
const CALM: Duration = Duration::from_secs(60);

/// The requests for receipts with which a stream tests its path. At most one is unanswered.
#[derive(Default)]
pub(super) struct Probes {
    unanswered: Option<Probe>,
    /// When the last probe was sent.
    sent_at: Option<Instant>,
    /// Number of bytes that were sent since then.
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Probe {
    /// Number of messages that the receipt must cover.
    messages: u64,
    /// When the probe would arrive on a very thin link.
    arrives_by: Instant,
}

impl Probes {
    /// The probes of a new stream. Its hello is the first one, and the peer's hello is the receipt.
    pub(super) fn after_hello() -> Probes {
        let now = Instant::now();
        Probes { unanswered: Some(Probe { messages: 0, arrives_by: now }), sent_at: Some(now), bytes: 0 }
    }

    /// Records a frame with this number of bytes. The stream has now sent `messages` in all. Returns whether the frame
    /// must ask for a receipt.
    pub(super) fn on_frame(&mut self, messages: u64, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        // A frame can't ask for the receipt 0.
        if self.unanswered.is_some() || messages == 0 {
            return false;
        }
        let now = Instant::now();
        if self.sent_at.is_some_and(|sent_at| now < sent_at + PROBE_INTERVAL) {
            return false;
        }
        let transfer = Duration::from_secs_f64(std::mem::take(&mut self.bytes) as f64 / THIN_BYTES_PER_S);
        self.unanswered = Some(Probe { messages, arrives_by: now + transfer });
        self.sent_at = Some(now);
        true
    }

    /// Records that this number of messages has arrived.
    pub(super) fn on_receipt(&mut self, arrived: u64) {
        self.unanswered.take_if(|probe| probe.messages <= arrived);
    }

    /// Records that the path was down. So the size of the messages doesn't explain a missing receipt.
    pub(super) fn on_outage(&mut self) {
        if let Some((probe, sent_at)) = self.unanswered.as_mut().zip(self.sent_at) {
            probe.arrives_by = sent_at;
        }
    }

    /// The time from which the unanswered probe counts as silence.
    pub(super) fn silent_since(&self) -> Option<Instant> {
        self.unanswered.map(|probe| probe.arrives_by)
    }
}

/// The reason why a stream is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// New connections failed too, for a while.
    Outage,
    /// A new connection answered at once, so the stream may only have been slow.
    Stall,
}

/// Decides when the streams of one outbox are replaced.
#[derive(Default)]
pub(super) struct Watchdog {
    /// Number of recent replacements after a stall. Each doubles the patience.
    stalls: u32,
    last_stall: Option<Instant>,
}

impl Watchdog {
    /// Returns a connection that has answered while the stream was silent. `silent_since` reads the stream's probes, and
    /// `connect` opens a connection.
    pub(super) async fn await_replacement<T, F: Future<Output = T>>(
        &mut self,
        silent_since: impl Fn() -> Option<Instant>,
        connect: impl Fn() -> F,
    ) -> (T, Cause) {
        loop {
            if self.last_stall.take_if(|at| at.elapsed() >= CALM).is_some() {
                self.stalls = 0;
            }
            let patience = hedge::grown(PATIENCE, self.stalls);
            let silence = || silent_since().map_or(Duration::ZERO, |since| since.elapsed());
            if silence() < patience {
                sleep(patience.saturating_sub(silence())).await;
                continue;
            }
            let began = Instant::now();
            let answered = async {
                while silence() >= patience {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let connected = async {
                let connection = connect().await;
                sleep(GRACE).await;
                connection
            };
            let connection = tokio::select! {
                biased;
                () = answered => continue,
                connection = connected => connection,
            };
            if began.elapsed() >= PATIENCE {
                return (connection, Cause::Outage);
            }
            self.stalls = self.stalls.saturating_add(1);
            self.last_stall = Some(Instant::now());
            return (connection, Cause::Stall);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalls_raise_the_patience_and_outages_do_not() {
        let mut watchdog = Watchdog::default();
        let mut waits = Vec::new();
        for connect_ms in [3000, 3000, 0, 0, 0] {
            let began = Instant::now();
            let connecting = Duration::from_millis(connect_ms);
            watchdog.await_replacement(|| Some(began), || sleep(connecting)).await;
            waits.push((began.elapsed() - connecting - GRACE).as_millis() / 100);
        }
        assert_eq!(waits, [5, 5, 5, 10, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_gets_time_for_the_bytes_ahead_of_it_unless_the_path_was_down() {
        let mut probes = Probes::default();
        assert!(probes.on_frame(1, 1 << 20));
        assert_eq!(probes.silent_since(), Some(Instant::now() + Duration::from_secs(64)));
        probes.on_outage();
        assert_eq!(probes.silent_since(), Some(Instant::now()));
        probes.on_receipt(1);
        assert_eq!(probes.silent_since(), None);
    }
}
