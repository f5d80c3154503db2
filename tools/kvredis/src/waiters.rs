//! Wakes the blocked commands of one user, in the order of their arrival.
//!
//! A waiter joins the lines of its keys before its first attempt. The first waiter of a line tries again after each write,
//! after each gap in the key's watch, and when it becomes the first. So no element stays while somebody waits for it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{Client, WatchKind, WatchOptions, WatchedKeys};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::abort::Abort;
use crate::budget::Reservation;
use crate::collection::Header;
use crate::layout::Kind;

/// Maximum time for which a watch outlasts its waiters. Workers soon wait for the same key again.
const LINGER: Duration = Duration::from_secs(5);
/// Maximum number of such watches. Some programs wait for each key only once.
const LINGERING_MAX: usize = 128;
/// Time between two attempts while a key can't be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Approximate memory of a watch, in bytes.
const WATCH_BYTES: usize = 32 << 10;

pub(crate) struct Waiters {
    client: Client,
    lines: Mutex<HashMap<Vec<u8>, Line>>,
    /// The number of watches, and their memory.
    watches: Mutex<(usize, Reservation)>,
    tickets: AtomicU64,
}

#[derive(Default)]
struct Line {
    /// By the type that they wait for, and their tickets.
    waiters: BTreeMap<(Kind, u64), Arc<Notify>>,
    /// If the key is watched, this ends the watch of an empty line early.
    watch: Option<Arc<Notify>>,
}

impl Line {
    fn wake(&self, kind: Kind, elements: usize) {
        // The readers of a stream take nothing from each other.
        let count = if kind == Kind::Stream { usize::MAX } else { elements };
        for (_, signal) in self.waiters.range((kind, 0)..=(kind, u64::MAX)).take(count) {
            signal.notify_one();
        }
    }
}

impl Waiters {
    pub(crate) fn new(client: Client, memory: Reservation) -> Waiters {
        Waiters {
            client,
            lines: Mutex::default(),
            watches: Mutex::new((0, memory)),
            tickets: AtomicU64::new(0),
        }
    }

    pub(crate) fn join(self: &Arc<Waiters>, keys: Vec<Vec<u8>>, kind: Kind) -> Waiter {
        let ticket = self.tickets.fetch_add(1, Relaxed);
        let signal = Arc::new(Notify::new());
        let mut lines = self.lines.lock();
        for key in &keys {
            lines.entry(key.clone()).or_default().waiters.insert((kind, ticket), signal.clone());
        }
        Waiter { all: self.clone(), keys, kind, ticket, signal }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.lock().is_empty()
    }

    /// Reports the type and the length of a collection after a write.
    pub(crate) fn wake(&self, key: &[u8], kind: Kind, len: usize) {
        if let Some(line) = self.lines.lock().get(key) {
            line.wake(kind, len);
        }
    }

    fn wake_first(&self, key: &[u8]) {
        for kind in [Kind::List, Kind::SortedSet, Kind::Stream] {
            self.wake(key, kind, 1);
        }
    }

    async fn watch(self: Arc<Waiters>, key: Vec<u8>, unused: Arc<Notify>) {
        let follow = async {
            loop {
                // The waiter's next attempt reports a lasting cause to its client.
                let _failed = self.follow(&key).await;
                self.wake_first(&key);
                sleep(POLL_INTERVAL).await;
            }
        };
        let until_unused = async {
            while !self.remove_if_empty(&key) {
                let _elapsed = timeout(LINGER, unused.notified()).await;
            }
        };
        tokio::select! {
            () = follow => {}
            () = until_unused => {}
        }
        let _shrinks = self.count_watches(-1);
    }

    async fn follow(&self, key: &[u8]) -> Result<(), client::Error> {
        let mut watch = self.client.watch(WatchedKeys::Key(key.to_vec()), WatchOptions::default()).await?;
        self.wake_first(key);
        loop {
            let event = watch.next().await?;
            if event.kind == WatchKind::Synced {
                self.wake_first(key);
            } else if event.kind == WatchKind::Put
                && let Ok(Some(header)) = Header::take(&mut event.value.into())
            {
                self.wake(key, header.kind, header.len);
            }
        }
    }

    fn remove_if_empty(&self, key: &[u8]) -> bool {
        let mut lines = self.lines.lock();
        lines[key].waiters.is_empty() && lines.remove(key).is_some()
    }

    fn count_watches(&self, change: isize) -> Result<(), Abort> {
        let (count, memory) = &mut *self.watches.lock();
        let changed = count.saturating_add_signed(change);
        memory.resize(changed * WATCH_BYTES)?;
        *count = changed;
        Ok(())
    }
}

/// A place in the lines of some keys.
pub(crate) struct Waiter {
    all: Arc<Waiters>,
    keys: Vec<Vec<u8>>,
    kind: Kind,
    ticket: u64,
    signal: Arc<Notify>,
}

impl Waiter {
    /// Waits until another attempt may succeed. Only this starts watches, so a queue that is never empty needs none.
    pub(crate) async fn wait(&self) -> Result<(), Abort> {
        for key in &self.keys {
            if let Some(line) = self.all.lines.lock().get_mut(key).filter(|line| line.watch.is_none()) {
                self.all.count_watches(1)?;
                let unused = line.watch.insert(Arc::default()).clone();
                tokio::spawn(self.all.clone().watch(key.clone(), unused));
            }
        }
        self.signal.notified().await;
        Ok(())
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let place = (self.kind, self.ticket);
        let mut lines = self.all.lines.lock();
        for key in &self.keys {
            let Some(line) = lines.get_mut(key) else { continue };
            line.waiters.remove(&place);
            if line.waiters.is_empty() {
                match &line.watch {
                    None => _ = lines.remove(key),
                    Some(unused) if self.all.watches.lock().0 > LINGERING_MAX => unused.notify_one(),
                    Some(_) => {}
                }
            } else if self.kind != Kind::Stream && line.waiters.range((self.kind, 0)..place).next().is_none()
            {
                line.wake(self.kind, 1);
            }
        }
    }
}
