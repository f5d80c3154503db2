//! Logs which peer a node waits for, and why. Each wait causes at most three lines, however long it lasts.

use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::time::Instant;

/// Time after which a wait is logged. A restart of the peer takes less.
const INFORM_AFTER: Duration = Duration::from_secs(2);
/// Time after which an unreachable peer causes a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The log of the waits for one peer.
pub(crate) struct WaitLog {
    peer: NodeId,
    wait: Mutex<Option<Wait>>,
}

struct Wait {
    since: Instant,
    logged: Logged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Logged {
    Nothing,
    Information,
    Warning,
}

impl WaitLog {
    pub(crate) fn new(peer: NodeId) -> WaitLog {
        WaitLog { peer, wait: Mutex::new(None) }
    }

    /// Records that the peer can't be reached, or rejects this node.
    pub(crate) fn on_failure(&self, reason: &str) {
        self.log(reason, Logged::Warning);
    }

    /// Records that the peer answers, but isn't ready.
    pub(crate) fn on_delay(&self, reason: &str) {
        self.log(reason, Logged::Information);
    }

    /// Ends the wait.
    pub(crate) fn on_success(&self) {
        if self.wait.lock().take().is_some_and(|wait| wait.logged != Logged::Nothing) {
            tracing::info!(peer = %self.peer, "the peer is reachable again");
        }
    }

    fn log(&self, reason: &str, most: Logged) {
        let peer = self.peer;
        match self.take_due(most) {
            Logged::Nothing => {}
            Logged::Information => tracing::info!(%peer, %reason, "waiting for a peer"),
            Logged::Warning => {
                tracing::warn!(%peer, %reason, "the peer is unreachable; check its address in [[nodes]], and its TLS settings");
            }
        }
    }

    /// Returns the line that is due, and counts it as logged.
    fn take_due(&self, most: Logged) -> Logged {
        let mut wait = self.wait.lock();
        let wait = wait.get_or_insert_with(|| Wait { since: Instant::now(), logged: Logged::Nothing });
        let reached = match wait.since.elapsed() {
            waited if waited >= WARN_AFTER => most,
            waited if waited >= INFORM_AFTER => Logged::Information,
            _ => Logged::Nothing,
        };
        if reached <= wait.logged {
            return Logged::Nothing;
        }
        wait.logged = reached;
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_is_logged_twice_however_long_it_lasts() {
        let log = WaitLog::new(NodeId(2));
        for _ in 0..2 {
            let mut lines = Vec::new();
            for second in 0..1000 {
                lines.push((second, log.take_due(Logged::Warning)));
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            lines.retain(|(_, line)| *line != Logged::Nothing);
            assert_eq!(lines, [(2, Logged::Information), (10, Logged::Warning)]);
            log.on_success();
        }
    }
}
