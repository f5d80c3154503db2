//! The phases through which a server goes when it stops. Ports, streams and background tasks follow them.

use wire::ordered_watch;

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
    phase: ordered_watch::Sender<Phase>,
}

impl Default for Lifecycle {
    fn default() -> Lifecycle {
        Lifecycle { phase: ordered_watch::Sender::new(Phase::Serving) }
    }
}

impl Lifecycle {
    /// The current phase.
    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Begins a phase.
    pub fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Returns once the process has reached `phase`.
    pub async fn reached(&self, phase: Phase) {
        let _never_closed = self.phase.subscribe().wait_for(|current| *current >= phase).await;
    }
}
