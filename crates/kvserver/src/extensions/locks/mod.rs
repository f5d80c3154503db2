//! Keeps the queues of the locks whose groups this node leads (P23). They exist only in its memory.
//!
//! Each queue has a task, which reads the key whenever a replica has applied something. So it notices every kind of
//! removal. The task ends the queue when the node no longer leads or the shard has moved; the waiters then join the new
//! queue. `ranks` orders the waiters, `queue` decides when the first one gets its turn, and `service` answers the clients.

mod queue;
mod ranks;
pub(super) mod service;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use daemon::refusal::status;
use kvstore::command::{Op, Request, ShardId};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, KeyState, KeysAnswer, Query, Values};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use rand::RngExt as _;
use runtime::api::Call;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};
use wire::v1;
use wire::v2::WaitResponse;

use crate::extensions::locks::queue::Queue;
use crate::extensions::locks::ranks::{Rank, Seniority};
use crate::node::context::NodeContext;

/// Maximum number of waiters at a node, including those that it forwards.
pub(crate) const WAITERS_MAX: usize = 16_384;
/// Maximum number of queues at a node. A queue counts once more for each KiB of its name.
const QUEUES_MAX: usize = 16_384;
/// Pause between two reads of a key, for each queue of the node. So the queues of locks that are held for long, such as
/// those of elections, together read at most 10,000 keys a second.
const PAUSE_PER_QUEUE: Duration = Duration::from_micros(100);
/// Minimum ratio of the time since a queue's last turn to its pause. So other queues hardly slow down a busy lock.
const IDLE_TIME_PER_PAUSE: u32 = 8;
/// Minimum pause. Timers would round a shorter one up.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The queues of a node.
pub(crate) struct LockQueues {
    context: Arc<NodeContext>,
    by_name: Mutex<BTreeMap<Arc<[u8]>, Arc<SharedQueue>>>,
    /// The length of `by_name`. Calls read it, so that they take no lock on a node without waiters.
    count: AtomicUsize,
    waiter_room: Arc<Semaphore>,
    queue_room: Arc<Semaphore>,
}

/// A queue with the signal for its task.
struct SharedQueue {
    queue: Mutex<Queue>,
    changed: Notify,
    /// Whether the key had no time to live at the last read. Its waiters then need a person's help.
    is_permanent: AtomicBool,
}

/// The key of a lock, and where it is stored.
#[derive(Clone)]
struct LockName {
    key: Arc<[u8]>,
    shard: ShardId,
    group: GroupId,
}

/// A waiter's place in a queue. The waiter leaves when this is dropped.
struct Place {
    shared: Arc<SharedQueue>,
    rank: Rank,
    responses: mpsc::Receiver<WaitResponse>,
}

impl LockQueues {
    pub(crate) fn new(context: Arc<NodeContext>) -> Arc<LockQueues> {
        Arc::new(LockQueues {
            context,
            by_name: Mutex::default(),
            count: AtomicUsize::new(0),
            waiter_room: Arc::new(Semaphore::new(WAITERS_MAX)),
            queue_room: Arc::new(Semaphore::new(QUEUES_MAX)),
        })
    }

    /// Runs before a client's call is queued, unless it comes from the holder of a lock. Notices outsiders.
    #[inline]
    pub(crate) fn note_call(&self, call: &Call<Machine>) {
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        match call {
            Call::Read {
                query: machine::Query::Store(query) | machine::Query::SizeLimited(query), ..
            } => {
                if let Query::Get { key, .. } | Query::Ttl { key, .. } = query {
                    self.note(key, Queue::on_outsider);
                }
            }
            Call::Read { .. } => {}
            Call::Write { request, .. } => {
                if let Ok(Request { op: Op::Claim { key, .. }, .. }) = Request::read(request) {
                    self.note(key, Queue::on_claim);
                }
            }
        }
    }

    fn note(&self, key: &[u8], event: fn(&mut Queue, Instant)) {
        if let Some(shared) = self.by_name.lock().get(key) {
            event(&mut shared.queue.lock(), Instant::now());
        }
    }

    /// Counts a waiter until the result is dropped.
    fn admit_waiter(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.waiter_room.clone().try_acquire_owned().map_err(|_| full("waiters for locks"))
    }

    /// Adds a waiter to the queue of a lock, which it creates if necessary.
    fn join(self: &Arc<Self>, name: &LockName, seniority: Seniority) -> Result<Place, Status> {
        let now = Instant::now();
        let mut by_name = self.by_name.lock();
        if !by_name.contains_key(&name.key) {
            let room = self.queue_room.clone().try_acquire_many_owned(1 + name.key.len() as u32 / 1024);
            let room = room.map_err(|_| full("locks with waiters"))?;
            let queue = Queue::new(self.context.env.rng().random(), now);
            let shared = Arc::new(SharedQueue {
                queue: Mutex::new(queue),
                changed: Notify::new(),
                is_permanent: AtomicBool::new(false),
            });
            by_name.insert(name.key.clone(), shared.clone());
            self.count.store(by_name.len(), Ordering::Relaxed);
            self.context.env.spawn(self.clone().run(name.clone(), shared, room));
        }
        let shared = by_name[&name.key].clone();
        let (rank, responses) = shared.queue.lock().join(seniority, now);
        shared.changed.notify_one();
        Ok(Place { shared, rank, responses })
    }

    /// The task of a queue.
    async fn run(self: Arc<Self>, name: LockName, shared: Arc<SharedQueue>, _room: OwnedSemaphorePermit) {
        let mut updates = self.context.node.updates();
        loop {
            updates.mark_unchanged();
            let key = self.read_key(&name).await;
            if !self.update(&name, &shared, key) {
                return;
            }
            let deadline = shared.queue.lock().deadline();
            let pause = self.pause_of(&shared);
            let updated = async {
                if pause >= PAUSE_MIN {
                    sleep(pause).await;
                }
                // If the node has stopped, the next read fails.
                let _stopped = updates.changed().await;
            };
            tokio::select! {
                biased;
                () = shared.changed.notified() => {}
                () = updated => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    fn pause_of(&self, shared: &SharedQueue) -> Duration {
        let idle_time = shared.queue.lock().idle_time(Instant::now());
        let queues = self.count.load(Ordering::Relaxed) as u32;
        (PAUSE_PER_QUEUE * queues).min(idle_time / IDLE_TIME_PER_PAUSE)
    }

    /// Passes the result of a read to a queue. Returns `false` if the queue has been removed.
    fn update(
        &self,
        name: &LockName,
        shared: &SharedQueue,
        key: Result<Option<KeyState>, Elsewhere>,
    ) -> bool {
        let now = Instant::now();
        // No waiter can join between the decision and the removal.
        let mut by_name = self.by_name.lock();
        let mut queue = shared.queue.lock();
        if let Ok(key) = key {
            let is_permanent = key.as_ref().is_some_and(|key| key.deadline.is_none());
            shared.is_permanent.store(is_permanent, Ordering::Relaxed);
            queue.on_version(key.map(|key| key.version), now);
            if !queue.is_unused(now) {
                return true;
            }
        }
        queue.close();
        by_name.remove(&name.key);
        self.count.store(by_name.len(), Ordering::Relaxed);
        false
    }

    /// Reads a key without its value from the replica here. An outdated result costs only a failed claim or a delay.
    async fn read_key(&self, name: &LockName) -> Result<Option<KeyState>, Elsewhere> {
        let context = &self.context;
        if context.leader_of(name.group) != Some(context.directory.node) || context.mirror_role.is_passive() {
            return Err(Elsewhere);
        }
        let query = Query::KeysAndRevisions(vec![(name.shard, name.key.to_vec())], Values::Omitted);
        match context.read(name.group, machine::Query::Store(query)).await {
            Some(machine::Answer::Store(Answer::Keys(KeysAnswer::WithRevisions { states, .. }))) => {
                Ok(states.into_iter().flatten().next())
            }
            _ => Err(Elsewhere),
        }
    }
}

/// This node doesn't lead the group that serves a key.
struct Elsewhere;

impl Place {
    /// Adds the present state of the key to a response.
    fn complete(&self, response: WaitResponse) -> WaitResponse {
        WaitResponse { permanent: self.shared.is_permanent.load(Ordering::Relaxed), ..response }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shared.queue.lock().leave(self.rank, Instant::now());
        self.shared.changed.notify_one();
    }
}

fn full(what: &str) -> Status {
    let message = format!("the node has too many {what}: claim the key without a turn");
    status(Code::ResourceExhausted, &message, "BUSY", v1::Outcome::NotExecuted)
}
