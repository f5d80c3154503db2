//! Wakes the blocked commands of one user, in the order of their arrival.
//!
//! A waiter joins the lines of its keys before its first attempt. The first waiter of a line tries again after each write,
//! after each gap in the key's watch, and when it becomes the first. So no element stays while somebody waits for it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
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

/// The type that a command waits for, and its consumer group.
type Interest = (Kind, Option<Bytes>);

/// The readers of a stream without a group, who take nothing from each other.
const READERS: Interest = (Kind::Stream, None);

#[derive(Default)]
struct Line {
    /// By their tickets. Those with the same interest compete for elements.
    waiters: BTreeMap<Interest, BTreeMap<u64, Arc<Notify>>>,
    /// If the key is watched, this ends the watch of an empty line early.
    watch: Option<Arc<Notify>>,
}

impl Line {
    fn wake(&self, kind: Kind, elements: usize) {
        for (interest, waiters) in self.waiters.iter().filter(|((awaited, _), _)| *awaited == kind) {
            let count = match kind {
                _ if *interest == READERS => usize::MAX,
                // The length of a stream doesn't say how many entries are new.
                Kind::Stream => 1,
                _ => elements,
            };
            for signal in waiters.values().take(count) {
                signal.notify_one();
            }
        }
    }

    /// Removes a waiter. If it was the first, the next one tries again.
    fn leave(&mut self, interest: &Interest, ticket: u64) {
        let Some(waiters) = self.waiters.get_mut(interest) else { return };
        waiters.remove(&ticket);
        match waiters.first_key_value() {
            None => _ = self.waiters.remove(interest),
            Some((next, signal)) if *next > ticket && *interest != READERS => signal.notify_one(),
            Some(_) => {}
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

    pub(crate) fn join(self: &Arc<Waiters>, keys: Vec<Vec<u8>>, kind: Kind, group: Option<Bytes>) -> Waiter {
        let interest = (kind, group);
        let ticket = self.tickets.fetch_add(1, Relaxed);
        let signal = Arc::new(Notify::new());
        let mut lines = self.lines.lock();
        for key in &keys {
            lines
                .entry(key.clone())
                .or_default()
                .waiters
                .entry(interest.clone())
                .or_default()
                .insert(ticket, signal.clone());
        }
        Waiter { all: self.clone(), keys, interest, ticket, signal }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.lock().is_empty()
    }

    /// Counts the awaited keys, and those among them for which a consumer group waits.
    pub(crate) fn count_keys(&self) -> (usize, usize) {
        let lines = self.lines.lock();
        let awaited = lines.values().filter(|line| !line.waiters.is_empty());
        let by_groups = awaited.clone().filter(|line| line.waiters.keys().any(|(_, group)| group.is_some()));
        (awaited.count(), by_groups.count())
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
                && header.kind != Kind::Stream
            {
                self.wake(key, header.kind, header.len);
            }
            // A consumer group also fails when its stream is deleted or replaced.
            self.wake(key, Kind::Stream, 0);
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
    interest: Interest,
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
        let mut lines = self.all.lines.lock();
        for key in &self.keys {
            let Some(line) = lines.get_mut(key) else { continue };
            line.leave(&self.interest, self.ticket);
            if line.waiters.is_empty() {
                match &line.watch {
                    None => _ = lines.remove(key),
                    Some(unused) if self.all.watches.lock().0 > LINGERING_MAX => unused.notify_one(),
                    Some(_) => {}
                }
            }
        }
    }
}
