//! Wakes watchers in slices. They run on the node's thread, where thousands at once would delay heartbeats and calls.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Feeds;

/// Maximum number of watchers that are woken before other tasks get a turn.
const SLICE: usize = 128;
/// Long waits for changes end on a grid with this spacing. Quiet watchers then need no timers, and those on one connection
/// share a system call for their progress messages.
pub(super) const GRID: Duration = Duration::from_millis(500);

impl Feeds {
    /// Returns the end of a wait that begins now. A long wait is cut short to end on the grid.
    pub(super) fn deadline(&self, now: Instant, wait: Duration) -> Instant {
        if wait > GRID { self.on_grid(now + wait) } else { now + wait }
    }

    /// The last time on the grid that isn't after `time`.
    fn on_grid(&self, time: Instant) -> Instant {
        time - Duration::from_nanos(((time - self.created).as_nanos() % GRID.as_nanos()) as u64)
    }

    /// Wakes the watchers in the queue, and those whose long wait is over. Never returns.
    pub(super) async fn wake_watchers(&self) {
        let mut tick_at = self.created;
        loop {
            let now = Instant::now();
            let (has_more, has_watchers) = {
                let watchers = &mut self.state.lock().watchers;
                if now >= tick_at {
                    watchers.queue_due(now);
                    tick_at = self.on_grid(now + GRID);
                }
                let count = watchers.queue.len().min(SLICE);
                watchers.queue.drain(..count).for_each(|marks| marks.woken.notify_one());
                (!watchers.queue.is_empty(), watchers.count > 0)
            };
            if has_more {
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                () = self.queued.notified() => {}
                () = sleep_until(tick_at), if has_watchers => {}
            }
        }
    }
}
