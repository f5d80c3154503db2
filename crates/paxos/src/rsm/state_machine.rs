//! The interface between a group's log and the replicated state (F. Schneider, "Implementing Fault-Tolerant
//! Services Using the State Machine Approach", 1990). Equal logs must result in equal states, so `apply` uses
//! nothing but its arguments and the state.

use std::ops::ControlFlow;

use crate::ids::{LogTime, Slot};
use crate::rsm::room::{Room, Shortage};
use crate::rsm::work::ValueUse;

pub use base::ids::RequestId;

/// A request of a batch, described for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSummary {
    /// Identifies the request. `None` if no client sent it, or if the id isn't known.
    pub id: Option<RequestId>,
    /// The request in words.
    pub text: String,
}

/// A part of a snapshot: neighbouring records of about 4 KiB in total, or one larger record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The key of the page, 1 byte to 1 KiB. Keys are unique and ascending within a snapshot.
    pub key: Vec<u8>,
    /// The records, encoded by the state machine.
    pub body: Vec<u8>,
}

/// Statistics of a state machine, for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of keys.
    pub keys: u64,
    /// Number of known client sessions. A client counts once per shard.
    pub sessions: u64,
    /// Number of shards.
    pub shards: u64,
}

/// A snapshot couldn't be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot refused: {0}")]
pub struct RestoreError(pub String);

/// A deterministic state machine. Clones share their structure and are cheap, so that checkpoints, snapshots
/// and scans can use a clone while the original changes.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// The reply to a request.
    type Reply: Clone + Send + 'static;
    /// A read of the state.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;
    /// A task for the group's leader that results from applied batches.
    type Due: Send + 'static;

    /// Applies one batch, encoded by [`crate::rsm::batch`]. Any bytes must give the same result on every
    /// replica. Pushes one reply per request, in order. The reply comes with a later batch if the request has
    /// to wait, such as a transaction or a request for a locked key.
    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Self::Reply)>);

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Adjusts an answer to the time that has passed on the leader's clock since its last batch, in ms.
    fn age(_answer: &mut Self::Answer, _idle_ms: u64) {}

    /// Whether this query must wait for a later batch, because its data is locked. If `waits_already` is set,
    /// the query was already waiting before the latest batch, and locks taken by that batch are ignored. This
    /// prevents starvation of reads whose key is locked again and again.
    fn is_blocked(&self, _query: &Self::Query, _waits_already: bool) -> bool {
        false
    }

    /// Whether a follower leaves this query to its leader, although it could answer it.
    fn is_for_leader(&self, _query: &Self::Query) -> bool {
        false
    }

    /// Whether this reply must not be sent yet. The leader keeps it, and asks again after each batch.
    fn withholds(&self, _reply: &Self::Reply) -> bool {
        false
    }

    /// Predicts the reply to a request, if it is known without applying the request and the request wouldn't
    /// change the state. The leader calls this while it holds a lease, and sends the reply. Meant for
    /// requests that are expensive to replicate and would be rejected anyway, or were executed before.
    fn foresee(&self, _request: &[u8]) -> Option<Self::Reply> {
        None
    }

    /// Whether a replica takes this request although its state differs from another's, because the operator needs it to
    /// remove the wrong replica.
    fn is_request_for_repair(&self, _request: &[u8]) -> bool {
        false
    }

    /// The same for a query. A wrong answer to it must do no lasting harm.
    fn is_query_for_repair(_query: &Self::Query) -> bool {
        false
    }

    /// Whether `apply` checks the growth of the state against the [`Room`] of a batch.
    fn checks_room(&self) -> bool {
        false
    }

    /// Whether the state follows that of another cluster, which decides about its size.
    fn is_standby(&self) -> bool {
        false
    }

    /// Whether `apply` would refuse this request now, because it exceeds the room. The leader then needn't replicate
    /// it. False if that isn't known.
    fn exceeds_room(&self, _request: &[u8], _room: &Room) -> bool {
        false
    }

    /// The shortage, if this is the reply to a request that had no room. The caller then gets a refusal instead.
    fn shortage(_reply: &Self::Reply) -> Option<Shortage> {
        None
    }

    /// Describes a batch briefly, for traces and logs.
    fn describe(&self, _batch: &[u8]) -> Option<String> {
        None
    }

    /// Describes the first requests of a batch, at most `max`, for traces. Also returns the number of further
    /// requests.
    fn describe_requests(&self, _batch: &[u8], _max: usize) -> (Vec<RequestSummary>, usize) {
        (Vec::new(), 0)
    }

    /// Describes the same requests for programs, in any encoding. The trace passes the bytes to its readers.
    fn describe_fields(&self, _batch: &[u8], _max: usize) -> Vec<u8> {
        Vec::new()
    }

    /// Returns the tasks that arose since the last call. Called after each apply. The leader carries out the
    /// tasks, and all other replicas drop them. This only avoids delays: the tasks can be derived from the
    /// state at any time.
    fn due(&mut self) -> Vec<Self::Due> {
        Vec::new()
    }

    /// When the state needs the next batch, because something in it is over by then: a time in ms of
    /// [led time](crate::rsm::led_time), counted from the last batch. `None` if nothing ends by itself. The
    /// leader then proposes an empty batch if there is no other, and adds its clock to every batch.
    fn wakes_in_ms(&self) -> Option<u64> {
        None
    }

    /// Whether the state counts [led time](crate::rsm::led_time). The leader then adds its clock to every batch.
    /// Unlike [`StateMachine::wakes_in_ms`], this causes no batches.
    fn counts_time(&self) -> bool {
        self.wakes_in_ms().is_some()
    }

    /// A request that switches the state to today's rules, if it still has older ones. The leader begins each batch with
    /// it until it is applied, so a repetition must change nothing. Nobody gets the reply.
    fn first_request(&self) -> Option<Vec<u8>> {
        None
    }

    /// Whether the state has overdue work that further batches would finish. An idle leader then proposes about ten empty
    /// batches per second.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Whether clients wait for changes of the state at any replica. An idle leader then tells its followers at once
    /// what is chosen, instead of with its next heartbeat.
    fn is_watched(&self) -> bool {
        false
    }

    /// Whether the query may take long. It is then answered from a clone on another thread.
    fn is_long(_query: &Self::Query) -> bool {
        false
    }

    /// Answers a query that [may take long](StateMachine::is_long), if it turns out to be short. That saves the clone and
    /// the other thread. The answer must equal that of [`StateMachine::query`], and giving up must be quick, too.
    fn query_if_short(&self, _query: &Self::Query) -> Option<Self::Answer> {
        None
    }

    /// Announces the next queries, so that their data can be loaded into the CPU cache together. Doesn't
    /// change the state.
    fn prefetch(&self, _queries: &mut dyn Iterator<Item = &Self::Query>) {}

    /// The log time of the last applied batch.
    fn log_time(&self) -> LogTime;

    /// Incremental hash of the whole replicated state. Replicas have equal hashes at equal slots (P5).
    fn state_hash(&self) -> u128;

    /// Why this release can't continue with this state, for example because it couldn't read a log entry. The
    /// replica then stops with this reason, instead of diverging from the others.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// Statistics of the state. Must be fast for states of any size.
    fn counts(&self) -> Counts {
        Counts::default()
    }

    /// Approximate size of the state in memory, in bytes.
    fn state_bytes(&self) -> u64;

    /// The part of [`StateMachine::state_bytes`] that the program drops when memory or disk space is scarce, such as
    /// recent changes. No write is refused because of it.
    fn reclaimable_bytes(&self) -> u64 {
        0
    }

    /// The part of [`StateMachine::state_bytes`] that belongs to requests in progress. A write that doesn't fit only
    /// because of it is refused as busy, so that the client retries.
    fn in_progress_bytes(&self) -> u64 {
        0
    }

    /// The most that states will still grow by writes that this one has committed, in bytes. Such writes can't be refused
    /// any more, so the leader keeps their part of the [`Room`] from other writes.
    fn committed_bytes(&self) -> u64 {
        0
    }

    /// Whether some value is so large that requests on it take long.
    fn has_large_values(&self) -> bool {
        false
    }

    /// The uses of stored values by a request, from which the leader estimates its work. The leader asks only if the
    /// state [has large values](StateMachine::has_large_values), or if requests in progress may be costly.
    fn value_uses(&self, _request: &[u8]) -> Vec<ValueUse> {
        Vec::new()
    }

    /// The memory that is allocated for this state, in bytes; 0 if it isn't measured. It may differ between replicas.
    fn allocated_bytes(&self) -> u64 {
        0
    }

    /// Like [`StateMachine::allocated_bytes`], for all states and clones of the process. Shared memory counts once.
    fn allocated_in_process() -> u64 {
        0
    }

    /// Whether the state keeps a clone whose reader fails without it, such as a backup. When memory runs out, writes
    /// then wait for the reader.
    fn keeps_needed_clone(&self) -> bool {
        false
    }

    /// Removes and returns earlier clones that the state keeps for readers. Called when memory is scarce. It must not
    /// change the replicated state.
    fn take_clones(&mut self) -> Option<Box<dyn Send>> {
        None
    }

    /// Returns data that `apply` removed and that takes long to free. Called after each apply. The caller
    /// drops the data on another thread.
    fn discarded(&mut self) -> Option<Box<dyn Send>> {
        None
    }

    /// Checks that [`StateMachine::restore`] would accept the pages of this state. Called for a clone, on another
    /// thread, before each checkpoint and snapshot. Only a state that may hold values of any shape needs this.
    ///
    /// # Errors
    /// The reason why it wouldn't. The node then keeps its log and its previous checkpoint, and sends no snapshot.
    fn check_pages(&self) -> Result<(), String> {
        Ok(())
    }

    /// The state as pages in ascending key order. Called for a clone, on another thread.
    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_>;

    /// Passes the pages of [`StateMachine::pages`] to `put` until it returns `Break`. A large state should
    /// free its parts as it proceeds: while this clone shares a part with the original, a write to that part
    /// must copy it.
    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        let _ = self.pages().try_for_each(put);
    }

    /// Restores the state from `pages`. `self` is a new state machine with the same replicated limits.
    ///
    /// # Errors
    /// [`RestoreError`] if the pages are malformed. The state is then lost.
    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError>;
}
