//! The signals between the writes that find no room and the evictor of a root.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::sync::Notify;

/// The limit that has refused a write.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// Evicting in any root helps.
    #[default]
    Memory,
    /// Only evicting in the user's root helps.
    Tenant,
    /// Deletes free the disk only much later.
    Disk,
}

#[derive(Default)]
pub(crate) struct Pressure {
    wake: Notify,
    /// Size of the largest waiting write, or 0.
    needed_bytes: AtomicUsize,
    /// Set while the evictor rests, because it has found nothing to evict.
    pub(crate) is_exhausted: AtomicBool,
}

impl Pressure {
    /// Asks for room. Returns whether the evictor may find any.
    pub(crate) fn ask(&self, bytes: usize) -> bool {
        self.needed_bytes.fetch_max(bytes.max(1), Relaxed);
        self.wake.notify_one();
        !self.is_exhausted.load(Relaxed)
    }

    /// Returns the size of the largest request for room since the last call. A waiting write repeats its request.
    pub(crate) fn take_need(&self) -> Option<usize> {
        Some(self.needed_bytes.swap(0, Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}
