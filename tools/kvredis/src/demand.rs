//! The signals between commands and the sweeper of their root.
//!
//! Most deletes don't know whether they remove a collection, and expiry tells nobody. But garbage can't grow faster than
//! commands create pages. So enough new pages wake the sweeper, and so does a write that finds no room.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::census::Census;
use crate::pressure::Pressures;

/// Minimum number of new pages that wake the sweeper: a few megabytes.
const NEW_PAGES_MIN: usize = if cfg!(test) { 50 } else { 500 };
/// Number of keys that a pass may scan for each new page. So scanning costs less than the writes that cause it.
/// The count begins anew in each interval, even if a large root skips its scan: slower garbage waits for the schedule.
const KEYS_PER_NEW_PAGE: usize = 10;
/// Time for which a write is tried again after pages were deleted. Followers and tenants learn of room a little later.
const ROOM_DELAY: Duration = Duration::from_secs(2);
/// Pause between two such tries.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct Demand {
    wake: Notify,
    /// Number of pages that commands have created since the present pass began.
    new_pages: Mutex<usize>,
    progress: watch::Sender<Progress>,
    pub(crate) pressures: Pressures,
    pub(crate) census: Mutex<Option<Census>>,
}

#[derive(Default)]
struct Progress {
    /// Numbers of the passes that have begun and ended. A pass that fails ends, too.
    begun: u64,
    ended: u64,
    last_delete: Option<Instant>,
    /// No pass begins before this time.
    rests_until: Option<Instant>,
}

impl Demand {
    pub(crate) fn on_new_pages(&self, count: usize) {
        let keys = self.census.lock().as_ref().map_or(0, |census| census.cost);
        let mut new_pages = self.new_pages.lock();
        *new_pages += count;
        if *new_pages >= NEW_PAGES_MIN.max(keys / KEYS_PER_NEW_PAGE) {
            self.wake();
        }
    }

    /// Asks for a pass as soon as possible.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Lets the sweeper look for garbage. Returns whether a write that has found no room should be tried again.
    pub(crate) async fn make_room(&self, deadline: Instant) -> bool {
        let has_deleted =
            |progress: &Progress| progress.last_delete.is_some_and(|at| at.elapsed() < ROOM_DELAY);
        let mut progress = self.progress.subscribe();
        let Progress { begun, rests_until, .. } = *progress.borrow();
        self.wake();
        if rests_until.is_some_and(|until| until > deadline) {
            return false;
        }
        let is_settled = progress.wait_for(|now| has_deleted(now) || now.ended > begun);
        let may_fit = matches!(timeout_at(deadline, is_settled).await, Ok(Ok(now)) if has_deleted(&now));
        if may_fit {
            sleep(RETRY_PAUSE).await;
        }
        may_fit && Instant::now() < deadline
    }

    /// Waits until a command needs a pass.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn on_begin(&self) {
        *self.new_pages.lock() = 0;
        self.progress.send_modify(|progress| progress.begun += 1);
    }

    pub(crate) fn on_delete(&self) {
        self.progress.send_modify(|progress| progress.last_delete = Some(Instant::now()));
    }

    pub(crate) fn on_end(&self, rests_until: Instant) {
        self.progress.send_modify(|progress| {
            progress.ended = progress.begun;
            progress.rests_until = Some(rests_until);
        });
    }
}
