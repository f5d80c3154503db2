//! The time that a large command may take beyond the gateway's usual limits.
//!
//! A library repeats a command that was too slow with the same size, so a fixed limit would make it fail for good.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Size of the data that a command handles within the usual limits.
const FREE_BYTES: usize = 1 << 20;
/// A key costs as much time and memory as this many bytes of a value.
pub(crate) const KEY_BYTES: usize = 256;
/// A query, and a command of a `MULTI`, cost as much time as this many bytes.
pub(crate) const QUERY_BYTES: usize = 4 << 10;
pub(crate) const COMMAND_BYTES: usize = 2 << 10;
/// The lowest expected rate, in bytes per second. A busy cluster on slow disks reaches it.
const BYTES_PER_SECOND: f64 = (4 << 20) as f64;

/// Clones share the time.
#[derive(Clone, Default)]
pub(crate) struct ExtraTime(Arc<AtomicUsize>);

impl ExtraTime {
    /// Records the size of the data that a round reads and writes. The time never shrinks.
    pub(crate) fn cover(&self, bytes: usize) {
        self.0.fetch_max(bytes, Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
        for_bytes(self.0.load(Relaxed))
    }
}

/// The extra time for data of this size.
pub(crate) fn for_bytes(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes.saturating_sub(FREE_BYTES) as f64 / BYTES_PER_SECOND)
}
