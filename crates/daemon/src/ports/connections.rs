//! Limits the number of connections of a port. If the limit is reached, an idle connection is closed for a
//! new one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use security::link::Link;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::ports::call_queue::CallQueue;

/// A connection that had a call within this time isn't closed for a new connection.
const IN_USE: Duration = Duration::from_secs(1);
/// A connection whose client hasn't read any part of a waiting answer for this time is closed if others need
/// its memory.
pub(crate) const STALLED: Duration = Duration::from_secs(5);
/// How long a connection above the limit stays open, so that its client receives the error.
const GOODBYE: Duration = Duration::from_millis(500);
/// Maximum number of connections above the limit.
const TURNED_AWAY_MAX: usize = 16;
/// Number of file descriptors that are reserved for the log, checkpoints and other nodes. If there are few,
/// half of all are reserved.
const KEPT_DESCRIPTORS: u64 = 256;
/// Maximum soft limit of open files that every version of macOS accepts. Its hard limit is usually unlimited.
const MACOS_DESCRIPTORS_MAX: u64 = 10_240;

/// A connection.
#[derive(Debug)]
pub struct Connection {
    number: u64,
    opened: Instant,
    /// When the last call arrived or ended, see [`Connection::ms`].
    used_ms: AtomicU64,
    /// Number of calls in progress. Streams don't count.
    calls: AtomicUsize,
    /// When the client last read a part of an answer, see [`Connection::ms`].
    taken_ms: AtomicU64,
    /// Number of large answers that the client hasn't read yet.
    waiting: AtomicUsize,
    /// Free memory for large answers, in KiB.
    pub(crate) room: Arc<Semaphore>,
    pub(crate) queue: CallQueue,
    /// Set after the handshake.
    pub link: OnceLock<Arc<Link>>,
    /// The limit, if this connection exceeds it. Its calls are refused then.
    over: Option<usize>,
    closed: Notify,
}

/// Value of [`Connection::ms`] when a connection is opened. It isn't 0, so that earlier times can be
/// represented.
const OPENED_MS: u64 = 1 << 32;

impl Connection {
    fn ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).map_or(u64::MAX, |ms| OPENED_MS.saturating_add(ms))
    }

    fn since(&self, ms: &AtomicU64) -> Duration {
        Duration::from_millis(self.ms().saturating_sub(ms.load(Ordering::Relaxed)))
    }

    /// A number that no other connection of the port has.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Records that a call has arrived.
    pub fn used(&self) {
        self.used_ms.store(self.ms(), Ordering::Relaxed);
    }

    /// Time since the last call; `None` while a call is in progress.
    fn idle(&self) -> Option<Duration> {
        (self.calls.load(Ordering::Relaxed) == 0).then(|| self.since(&self.used_ms))
    }

    /// Records that the client has read a part of an answer.
    pub(crate) fn taken(&self) {
        self.taken_ms.store(self.ms(), Ordering::Relaxed);
    }

    /// Records that a large answer starts to wait for the client, or that the client has read it.
    pub(crate) fn waits(&self, begins: bool) {
        if !begins {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
        } else if self.waiting.fetch_add(1, Ordering::Relaxed) == 0 {
            self.taken();
        }
    }

    /// Time since the client last read a part of an answer; `None` if no large answer waits.
    fn stalled(&self) -> Option<Duration> {
        (self.waiting.load(Ordering::Relaxed) > 0).then(|| self.since(&self.taken_ms))
    }

    /// The limit, if this connection exceeds it.
    pub fn over(&self) -> Option<usize> {
        self.over
    }

    /// Closes the connection after its client has received the error. If it stayed open, its calls would
    /// always be refused, even if other connections are closed later.
    pub(crate) fn close_soon(&self) {
        self.closed.notify_one();
    }

    /// Returns when the connection should be closed.
    pub async fn closed(&self) {
        self.closed.notified().await;
        if self.over.is_some() {
            tokio::time::sleep(GOODBYE).await;
        }
    }
}

/// A call in progress on a connection. It ends when this is dropped.
#[derive(Debug)]
pub struct UnderWay(Arc<Connection>);

impl UnderWay {
    /// Marks the connection as in use.
    pub fn new(connection: Arc<Connection>) -> UnderWay {
        connection.used();
        connection.calls.fetch_add(1, Ordering::Relaxed);
        UnderWay(connection)
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.used();
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connections of a port.
pub struct Connections {
    max: usize,
    /// Memory limit of each connection for large answers, in KiB.
    room: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    last: u64,
    by_number: BTreeMap<u64, Arc<Connection>>,
    turned_away: usize,
}

/// A new connection.
pub struct Entered {
    /// The connection.
    pub connection: Arc<Connection>,
    /// Whether another connection was closed for this one.
    pub(crate) made_room: bool,
}

impl Connections {
    /// Allows `max` connections, each with up to `answer_bytes` of large answers.
    pub(crate) fn new(max: usize, answer_bytes: usize) -> Connections {
        Connections { max, room: (answer_bytes >> 10).max(1), open: Mutex::default() }
    }

    /// Creates the same limits for another port.
    pub(crate) fn as_many(&self) -> Connections {
        Connections { max: self.max, room: self.room, open: Mutex::default() }
    }

    /// Adds a connection. If the limit is reached, the connection that has been idle longest is closed. If
    /// none is idle, the new one is added above the limit, and its calls are refused. Returns `None` if there
    /// are too many of these.
    pub fn enter(&self) -> Option<Entered> {
        let mut open = self.open.lock();
        let is_full = open.by_number.len() - open.turned_away >= self.max;
        let made_room = is_full && open.close_idlest();
        let over = (is_full && !made_room).then_some(self.max);
        if over.is_some() && open.turned_away >= TURNED_AWAY_MAX {
            return None;
        }
        open.turned_away += usize::from(over.is_some());
        open.last += 1;
        let connection = Arc::new(Connection {
            number: open.last,
            opened: Instant::now(),
            used_ms: AtomicU64::new(OPENED_MS),
            calls: AtomicUsize::new(0),
            taken_ms: AtomicU64::new(OPENED_MS),
            waiting: AtomicUsize::new(0),
            room: Arc::new(Semaphore::new(self.room)),
            queue: CallQueue::new(),
            link: OnceLock::new(),
            over,
            closed: Notify::new(),
        });
        open.by_number.insert(connection.number, connection.clone());
        Some(Entered { connection, made_room })
    }

    /// Removes a connection that has ended.
    pub fn leave(&self, connection: &Connection) {
        self.open.lock().remove(connection.number);
    }

    /// Closes all connections except the one with this number.
    pub fn close_others(&self, kept: Option<u64>) {
        let mut open = self.open.lock();
        let others: Vec<u64> =
            open.by_number.keys().copied().filter(|number| Some(*number) != kept).collect();
        for number in others {
            open.close(number);
        }
    }

    /// Closes the connection whose client has left its answers unread for the longest time. Returns whether
    /// there was one to close.
    pub(crate) fn close_stalled(&self) -> bool {
        let mut open = self.open.lock();
        let stalled = open.by_number.values().filter_map(|connection| {
            Some((connection.stalled().filter(|time| *time >= STALLED)?, connection.number))
        });
        let longest = stalled.max();
        longest.is_some_and(|(_, number)| open.close(number))
    }
}

impl Open {
    fn remove(&mut self, number: u64) -> Option<Arc<Connection>> {
        let connection = self.by_number.remove(&number)?;
        self.turned_away -= usize::from(connection.over.is_some());
        Some(connection)
    }

    fn close(&mut self, number: u64) -> bool {
        self.remove(number).map(|connection| connection.closed.notify_one()).is_some()
    }

    fn close_idlest(&mut self) -> bool {
        let taken_in = self.by_number.values().filter(|connection| connection.over.is_none());
        let idle = taken_in.filter_map(|connection| {
            Some((connection.idle().filter(|time| *time >= IN_USE)?, connection.number))
        });
        let longest = idle.max();
        longest.is_some_and(|(_, number)| self.close(number))
    }
}

/// Raises the limit of open files as far as the system allows. Each connection takes a file descriptor, and
/// the usual soft limit of 1024 is too low for a node.
pub fn raise_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum: limit.maximum });
    if limit.current == limit.maximum {
        return;
    }
    let Err(error) = set(limit.maximum) else { return };
    let is_enough = limit.current.is_none_or(|current| current >= MACOS_DESCRIPTORS_MAX);
    if !is_enough && set(Some(MACOS_DESCRIPTORS_MAX)).is_err() {
        tracing::warn!(target: "server::ports::connections", %error, "the limit of open files can't be raised");
    }
}

/// Returns the maximum number of connections per port: `limits.connections`, or fewer if the process may not
/// open enough files.
pub(crate) fn room_for(wanted: usize) -> usize {
    let room = room_within(getrlimit(Resource::Nofile).current, wanted);
    if room < wanted {
        tracing::warn!(
            target: "server::ports::connections",
            "limits.connections is {wanted}, but this process may open too few files for it: each port takes {room} \
             connections. Raise the limit of open files (ulimit -n, or LimitNOFILE= of systemd)"
        );
    }
    room
}

fn room_within(descriptors: Option<u64>, wanted: usize) -> usize {
    let Some(all) = descriptors else { return wanted };
    let left = all - KEPT_DESCRIPTORS.min(all / 2);
    // Each port may also have a few connections above the limit.
    let each = usize::try_from(left / 2).unwrap_or(usize::MAX).saturating_sub(TURNED_AWAY_MAX);
    wanted.min(each.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Connection {
        /// Simulates that this time has passed.
        pub(crate) fn pass(&self, time: Duration) {
            let ms = time.as_millis() as u64;
            self.used_ms.fetch_sub(ms, Ordering::Relaxed);
            self.taken_ms.fetch_sub(ms, Ordering::Relaxed);
        }
    }

    fn enter(connections: &Connections) -> Arc<Connection> {
        connections.enter().unwrap().connection
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_connection_is_evicted() {
        let connections = Connections::new(3, 1 << 20);
        let busy = enter(&connections);
        let first = enter(&connections);
        let second = enter(&connections);
        let call = UnderWay::new(busy.clone());
        busy.pass(Duration::from_secs(20));
        second.pass(Duration::from_secs(20));
        first.pass(Duration::from_secs(2));
        let third = connections.enter().unwrap();
        assert!(third.made_room);
        assert!(third.connection.over().is_none());
        second.closed().await;
        drop(call);
        let fourth = enter(&connections);
        assert!(fourth.over().is_none());
        first.closed().await;
        let fifth = enter(&connections);
        assert_eq!(fifth.over(), Some(3), "the others were all used a moment ago");
        connections.leave(&busy);
        assert!(enter(&connections).over().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn few_are_turned_away_at_a_time() {
        let connections = Connections::new(1, 1 << 20);
        let _only = enter(&connections);
        let over: Vec<_> = std::iter::from_fn(|| connections.enter()).collect();
        assert_eq!(over.len(), TURNED_AWAY_MAX);
        assert!(over.iter().all(|entered| entered.connection.over() == Some(1)));
        for entered in over.iter() {
            connections.leave(&entered.connection);
        }
        assert!(connections.enter().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_is_disconnected() {
        let connections = Connections::new(3, 1 << 20);
        let idle = enter(&connections);
        let slow = enter(&connections);
        let still = enter(&connections);
        slow.waits(true);
        still.waits(true);
        still.pass(STALLED);
        idle.pass(STALLED);
        assert!(connections.close_stalled());
        still.closed().await;
        assert!(!connections.close_stalled());
        drop(idle);
    }

    #[test]
    fn descriptors_are_left_for_the_log_and_other_nodes() {
        assert_eq!(room_within(None, 1024), 1024);
        assert_eq!(room_within(Some(1 << 20), 1024), 1024);
        assert_eq!(room_within(Some(1024), 1024), 368);
        assert_eq!(room_within(Some(256), 1024), 48);
        assert_eq!(room_within(Some(8), 1024), 1);
    }
}
