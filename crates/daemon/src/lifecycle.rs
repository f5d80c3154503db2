//! The phases through which a server goes when it stops. Ports, streams and background tasks follow them.

use parking_lot::RwLock;
use tokio::sync::Notify;

/// The phases of a process, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Calls are answered.
    Serving,
    /// New calls are refused; calls in progress are still answered.
    Draining,
    /// Streams end.
    Closed,
    /// All connections are closed, even those in use.
    Aborted,
}

/// The current phase of a server.
pub struct Lifecycle {
    phase: RwLock<Phase>,
    /// Not a `watch` channel: that wakes its receivers in random order, so a seed wouldn't determine a simulation.
    changed: Notify,
}

impl Default for Lifecycle {
    fn default() -> Lifecycle {
        Lifecycle { phase: RwLock::new(Phase::Serving), changed: Notify::new() }
    }
}

impl Lifecycle {
    /// The current phase.
    pub fn phase(&self) -> Phase {
        *self.phase.read()
    }

    /// Begins a phase.
    pub fn enter(&self, phase: Phase) {
        *self.phase.write() = phase;
        self.changed.notify_waiters();
    }

    /// Returns once the process has reached `phase`.
    pub async fn reached(&self, phase: Phase) {
        loop {
            let changed = self.changed.notified();
            if self.phase() >= phase {
                return;
            }
            changed.await;
        }
    }
}
