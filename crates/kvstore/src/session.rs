//! The session table of a shard, which makes requests take effect at most once (P9).
//!
//! A client's row holds `ack_through` (the floor: no request at or below it is ever executed again), the
//! newest stamp of the client's requests, and the outcomes above the floor. Refusal and expiry use the same
//! condition on the stamp. An outcome may be forgotten only when `log time > sent_at + TTL`, and from then on
//! its request is refused as expired. A row may be dropped only when this holds for its newest stamp. No
//! client is evicted to make room. A refused request leaves no trace.
//!
//! That stops only retries with the stamp of their first try. So only the sender stamps a write (ADR 66).
//!
//! A sweep passes over the rows in steps, and drops the expired ones. Its position is replicated. A pass starts only when
//! `oldest`, a lower bound on the newest stamps of all rows, has expired. Log time drives the sweep (see `backlog`). In
//! batches of older formats, each write of a single key checks two rows instead.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};
use imbl::OrdMap;
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::mutants::{self, Mutant};
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::ShardId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::command::{BusyReason, Op, Refusal, Reply, Request};
use crate::digest::{StateDigest, Table, halves, hash_numbers};
use crate::limits::{Limits, OUTCOME_BYTES, SESSION_BYTES_MAX};

pub use types::session::{Outcome, SessionRow};

const _: () = assert!(size_of::<Outcome>() == OUTCOME_BYTES, "the limit on outcomes counts on it");
/// Number of rows that the sweep checks per request, in batches of older formats.
pub(crate) const SWEEP_STEPS: usize = 2;
/// Maximum number of passes over a table in the lifetime of a session, unless the table is full. A pass checks every row,
/// so it waits until it can drop many. `apply` uses the value, so it is the same in all releases.
const PASSES_PER_TTL: u64 = 20;
const ROW_BYTES: usize = (size_of::<ClientId>() + size_of::<Arc<Row>>()) * 4 / 3 + size_of::<Row>() + 48;

/// A client's row in the session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) ack_through: Sequence,
    newest_sent_at: LogTime,
    /// In ascending order of sequences, all above `ack_through`.
    pub(crate) outcomes: VecDeque<Outcome>,
    /// Memory that the replies take in addition to the outcomes' own size, in bytes.
    reply_bytes: usize,
}

/// State of the sweep in a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweep {
    /// The last row that was checked. `None` between passes.
    pub(crate) after: Option<ClientId>,
    /// Lowest `newest_sent_at` of the rows that this pass leaves behind.
    pub(crate) lowest: LogTime,
    /// No row's `newest_sent_at` is below this.
    pub(crate) oldest: LogTime,
}

/// The session table of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    pub(crate) rows: OrdMap<ClientId, Arc<Row>>,
    pub(crate) sweep: Sweep,
}

/// The fields of a request that the session table uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Head {
    pub(crate) client: ClientId,
    pub(crate) sequence: Sequence,
    pub(crate) ack_through: Sequence,
    pub(crate) sent_at: LogTime,
    pub(crate) request_hash: u64,
}

impl Head {
    pub(crate) fn id(&self) -> RequestId {
        RequestId { client: self.client, sequence: self.sequence }
    }

    /// The head of the request with these bytes. Also turns a dated transaction into an ordinary one.
    pub(crate) fn of(request: &mut Request<&[u8]>, bytes: &[u8]) -> Head {
        let Op::TxnSince(since, txn) = &mut request.op else { return Head::new(request, xxh3_64(bytes)) };
        let since = *since;
        let txn = std::mem::take(txn);
        request.op = Op::Txn(txn);
        Head { sent_at: since, ..Head::new(request, xxh3_64(&codec::encode(request))) }
    }

    fn new(request: &Request<&[u8]>, request_hash: u64) -> Head {
        let Request { client, sequence, ack_through, sent_at, .. } = *request;
        Head { client, sequence, ack_through, sent_at, request_hash }
    }
}

/// The limits and the times under which a request is checked.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) log_time: LogTime,
    /// The group's led time, in ms.
    pub(crate) led_ms: u64,
    /// Whether each request sweeps a few rows, as in batches of older formats.
    pub(crate) requests_sweep: bool,
}

impl Context<'_> {
    fn expired(&self, sent_at: LogTime) -> bool {
        self.log_time.0 > sent_at.0.saturating_add(self.limits.session_ttl_ms)
    }

    fn in_the_future(&self, sent_at: LogTime) -> bool {
        sent_at.0 > self.log_time.0.saturating_add(self.limits.ahead_max_ms)
    }
}

fn hash_outcome(outcome: &Outcome, shard: ShardId, client: ClientId) -> u128 {
    let [high, low] = halves(client.0);
    let [kind, a, b] = reply_numbers(&outcome.reply);
    let numbers = [high, low, outcome.sequence.0, outcome.sent_at.0, outcome.request_hash, kind, a, b];
    hash_numbers(Table::Outcome, shard, numbers)
}

fn reply_numbers(reply: &Reply) -> [u64; 3] {
    match *reply {
        Reply::Txn(ref reply) => {
            let [high, low] = halves(xxh3_128(&codec::encode(reply)));
            [8, high, low]
        }
        Reply::Written { length, version } => [0, length, version],
        Reply::Deleted { existed } => [1, u64::from(existed), 0],
        Reply::Number { value, version } => [2, value.cast_unsigned(), version],
        Reply::Acked => [3, 0, 0],
        Reply::Mismatch { version } => [4, version, 0],
        Reply::NotANumber => [5, 0, 0],
        Reply::ValueTooLarge => [6, 0, 0],
        // These are never recorded.
        Reply::Refused(_)
        | Reply::Handoff(_)
        | Reply::CrossGroup(_)
        | Reply::ClusterSnapshot(_)
        | Reply::CrossGroupEach(_)
        | Reply::Mirror(_)
        | Reply::Restore(_) => [7, 0, 0],
        Reply::TxnFailed { op, error } => [9, u64::from(op), error as u64],
        Reply::Expires { exists } => [10, u64::from(exists), 0],
    }
}

impl Row {
    fn new(ack_through: Sequence) -> Row {
        Row { ack_through, newest_sent_at: LogTime(0), outcomes: VecDeque::with_capacity(1), reply_bytes: 0 }
    }

    /// The row as it is sent to other groups and stored in snapshots.
    pub(crate) fn record(&self) -> SessionRow {
        let outcomes = self.outcomes.iter().cloned().collect();
        SessionRow { ack_through: self.ack_through, newest_sent_at: self.newest_sent_at, outcomes }
    }

    /// Memory of the outcomes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.outcomes.len() * OUTCOME_BYTES + self.reply_bytes
    }

    fn head_hash(&self, shard: ShardId, client: ClientId) -> u128 {
        let [high, low] = halves(client.0);
        hash_numbers(Table::Row, shard, [high, low, self.ack_through.0, self.newest_sent_at.0])
    }

    /// Adds the row and its outcomes to the digest.
    pub(crate) fn add_to(&self, shard: ShardId, client: ClientId, digest: &mut StateDigest) {
        digest.add(self.head_hash(shard, client), ROW_BYTES);
        for outcome in &self.outcomes {
            digest.add(hash_outcome(outcome, shard, client), outcome.bytes());
        }
    }

    fn remove_from(&self, shard: ShardId, client: ClientId, digest: &mut StateDigest) {
        digest.remove(self.head_hash(shard, client), ROW_BYTES);
        for outcome in &self.outcomes {
            digest.remove(hash_outcome(outcome, shard, client), outcome.bytes());
        }
    }

    /// The reply if the request was acknowledged or executed before.
    fn known(&self, head: &Head) -> Option<Reply> {
        if mutants::is_on(Mutant::DedupOff) {
            return None;
        }
        if head.sequence <= self.ack_through {
            return Some(Reply::Refused(Refusal::AlreadyAcknowledged));
        }
        let outcome = self.outcomes.get(self.place(head.sequence).ok()?)?;
        if outcome.request_hash == head.request_hash {
            Some(outcome.reply.clone())
        } else {
            Some(Reply::Refused(Refusal::SequenceReused))
        }
    }

    /// Index of a sequence's outcome, or the index at which to insert it. This is usually the end, since most
    /// requests arrive in order.
    fn place(&self, sequence: Sequence) -> Result<usize, usize> {
        match self.outcomes.back() {
            Some(last) if last.sequence >= sequence => {
                self.outcomes.binary_search_by_key(&sequence, |outcome| outcome.sequence)
            }
            _ => Err(self.outcomes.len()),
        }
    }

    /// Whether this outcome is dropped when a request with this `ack_through` is recorded.
    fn passes(first: &Outcome, ack_through: Sequence, context: &Context<'_>) -> bool {
        first.sequence <= ack_through || context.expired(first.sent_at)
    }

    fn has_room(&self, head: &Head, context: &Context<'_>) -> bool {
        let window = context.limits.session_window;
        let kept = || self.outcomes.iter().skip_while(|o| Row::passes(o, head.ack_through, context));
        let few = (self.outcomes.len() as u64) < window || (kept().count() as u64) < window;
        let small = |bytes: usize| bytes < SESSION_BYTES_MAX;
        few && (small(self.reply_bytes) || small(kept().map(|o| o.reply.heap_bytes()).sum()))
    }

    /// Updates the floor and the newest stamp, drops acknowledged and expired outcomes, and records the reply
    /// if there is one.
    fn keep(
        &mut self,
        shard: ShardId,
        head: &Head,
        context: &Context<'_>,
        reply: Option<&Reply>,
        digest: &mut StateDigest,
    ) {
        let client = head.client;
        digest.remove(self.head_hash(shard, client), ROW_BYTES);
        self.ack_through = self.ack_through.max(head.ack_through);
        self.newest_sent_at = self.newest_sent_at.max(head.sent_at);
        digest.add(self.head_hash(shard, client), ROW_BYTES);
        // These replies aren't needed any more: `check` refuses their requests as acknowledged or expired (P9).
        while let Some(first) = self.outcomes.front()
            && Row::passes(first, self.ack_through, context)
        {
            digest.remove(hash_outcome(first, shard, client), first.bytes());
            self.reply_bytes -= first.reply.heap_bytes();
            self.outcomes.pop_front();
        }
        let Some(reply) = reply else { return };
        let outcome = Outcome {
            sequence: head.sequence,
            sent_at: head.sent_at,
            request_hash: head.request_hash,
            reply: reply.clone(),
        };
        digest.add(hash_outcome(&outcome, shard, client), outcome.bytes());
        self.reply_bytes += reply.heap_bytes();
        // Requests of one client may arrive out of order, so the new outcome isn't always the last.
        let (Ok(at) | Err(at)) = self.place(head.sequence);
        self.outcomes.insert(at, outcome);
    }
}

impl From<SessionRow> for Row {
    fn from(row: SessionRow) -> Row {
        // A client that sends one request at a time never has more than one outcome.
        let mut outcomes = VecDeque::with_capacity(row.outcomes.len().max(1));
        outcomes.extend(row.outcomes);
        let reply_bytes = outcomes.iter().map(|outcome: &Outcome| outcome.reply.heap_bytes()).sum();
        Row { ack_through: row.ack_through, newest_sent_at: row.newest_sent_at, outcomes, reply_bytes }
    }
}

impl Sessions {
    /// Checks a request and, if it may take effect, executes and records it. Also returns whether it was
    /// executed.
    pub(crate) fn once(
        &mut self,
        shard: ShardId,
        head: &Head,
        recorded: bool,
        context: &Context<'_>,
        digest: &mut StateDigest,
        execute: impl FnOnce(&mut StateDigest) -> Reply,
    ) -> (Reply, bool) {
        let clients = self.rows.len() as u64;
        let mut row = self.rows.get_mut(&head.client);
        // A retry gets the stored reply. A request so old that its reply may be forgotten is refused (P9).
        if let Some(answer) = check(row.as_deref().map(Arc::as_ref), head, recorded, context, clients) {
            return (answer, false);
        }
        // The effect and its reply enter the state in one step, so no checkpoint has one without the other.
        let reply = execute(digest);
        let outcome = recorded.then_some(&reply);
        match &mut row {
            Some(row) => Arc::make_mut(row).keep(shard, head, context, outcome, digest),
            None => self.keep_first(shard, head, context, outcome, digest),
        }
        (reply, true)
    }

    fn keep_first(
        &mut self,
        shard: ShardId,
        head: &Head,
        context: &Context<'_>,
        outcome: Option<&Reply>,
        digest: &mut StateDigest,
    ) {
        let mut row = Row::new(head.ack_through);
        row.add_to(shard, head.client, digest);
        row.keep(shard, head, context, outcome, digest);
        self.insert(head.client, row);
    }

    /// The reply to a request that may not take effect now, because it was acknowledged or executed before,
    /// or is refused. `None` if it may take effect.
    pub(crate) fn check(&self, head: &Head, recorded: bool, context: &Context<'_>) -> Option<Reply> {
        let row = self.rows.get(&head.client).map(AsRef::as_ref);
        check(row, head, recorded, context, self.rows.len() as u64)
    }

    /// The stored outcome of the request with this id.
    pub(crate) fn outcome(&self, id: RequestId) -> Option<&Outcome> {
        let row = self.rows.get(&id.client)?;
        row.outcomes.get(row.place(id.sequence).ok()?)
    }

    /// Whether this request must no longer take effect, because the client has given it up or used its
    /// sequence for another request.
    pub(crate) fn is_over(&self, head: &Head) -> bool {
        self.rows.get(&head.client).is_some_and(|row| row.known(head).is_some())
    }

    /// Records the reply to a request that was checked in an earlier step, even if a limit has been reached
    /// since.
    pub(crate) fn record(
        &mut self,
        shard: ShardId,
        head: &Head,
        context: &Context<'_>,
        outcome: Option<&Reply>,
        digest: &mut StateDigest,
    ) {
        match self.rows.get_mut(&head.client) {
            Some(row) => Arc::make_mut(row).keep(shard, head, context, outcome, digest),
            None => self.keep_first(shard, head, context, outcome, digest),
        }
    }

    /// Replaces or removes a row of a staged copy. Doesn't update the sweep, whose state is set when the copy
    /// is complete.
    pub(crate) fn replace(
        &mut self,
        shard: ShardId,
        client: ClientId,
        row: Option<Row>,
        digest: &mut StateDigest,
    ) {
        if let Some(row) = &row {
            row.add_to(shard, client, digest);
        }
        let before = match row {
            Some(row) => self.rows.insert(client, Arc::new(row)),
            None => self.rows.remove(&client),
        };
        if let Some(before) = before {
            before.remove_from(shard, client, digest);
        }
    }

    /// Adds the first row of a client.
    fn insert(&mut self, client: ClientId, row: Row) {
        let stamp = row.newest_sent_at;
        let empty = self.rows.is_empty();
        self.sweep.oldest = if empty { stamp } else { self.sweep.oldest.min(stamp) };
        self.sweep.lowest = self.sweep.lowest.min(stamp);
        self.rows.insert(client, Arc::new(row));
    }

    /// A lower bound on the newest stamps of all rows, if a pass of the sweep is due.
    pub(crate) fn sweep_due_since(&self, context: &Context<'_>) -> Option<LogTime> {
        let is_full = self.rows.len() as u64 >= context.limits.sessions_per_shard;
        let delay_ms = if is_full { 0 } else { context.limits.session_ttl_ms / PASSES_PER_TTL };
        let delayed = LogTime(self.sweep.oldest.0.saturating_add(delay_ms));
        (!self.rows.is_empty() && context.expired(delayed)).then_some(self.sweep.oldest)
    }

    /// Whether a row may have expired.
    pub(crate) fn may_have_expired(&self, context: &Context<'_>) -> bool {
        !self.rows.is_empty() && context.expired(self.sweep.oldest)
    }

    /// Checks a few rows for a request, and drops those that have expired. Returns the clients whose rows were dropped.
    pub(crate) fn sweep(
        &mut self,
        shard: ShardId,
        context: &Context<'_>,
        digest: &mut StateDigest,
    ) -> [Option<ClientId>; SWEEP_STEPS] {
        [(); SWEEP_STEPS].map(|()| {
            if context.requests_sweep && self.may_have_expired(context) {
                self.sweep_one(shard, context, digest)
            } else {
                None
            }
        })
    }

    /// Checks the next row, or ends the pass. Returns the client whose row was dropped.
    pub(crate) fn sweep_one(
        &mut self,
        shard: ShardId,
        context: &Context<'_>,
        digest: &mut StateDigest,
    ) -> Option<ClientId> {
        let next = match self.sweep.after {
            None => {
                self.sweep.lowest = LogTime(u64::MAX);
                self.rows.get_min().map(|(client, row)| (*client, row))
            }
            Some(after) => {
                let above = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
                self.rows.range(above).next().map(|(client, row)| (*client, row))
            }
        };
        let Some((client, row)) = next else {
            self.sweep = Sweep { after: None, lowest: LogTime(0), oldest: self.sweep.lowest };
            return None;
        };
        let expired = context.expired(row.newest_sent_at);
        if expired {
            row.remove_from(shard, client, digest);
            self.rows.remove(&client);
        } else {
            self.sweep.lowest = self.sweep.lowest.min(row.newest_sent_at);
        }
        self.sweep.after = Some(client);
        expired.then_some(client)
    }
}

/// Checks the rules in this order: acknowledged, executed before, expired, from the future, no room. `None`
/// if the request may take effect.
fn check(
    row: Option<&Row>,
    head: &Head,
    recorded: bool,
    context: &Context<'_>,
    clients: u64,
) -> Option<Reply> {
    if let Some(answer) = row.and_then(|row| row.known(head)) {
        return Some(answer);
    }
    let refuse = |refusal| Some(Reply::Refused(refusal));
    if context.expired(head.sent_at) {
        return refuse(Refusal::SessionExpired);
    }
    if context.in_the_future(head.sent_at) {
        return refuse(Refusal::FromTheFuture);
    }
    match row {
        None if clients >= context.limits.sessions_per_shard => refuse(Refusal::Busy(BusyReason::Sessions)),
        // An ack makes room, so it is never refused for lack of room.
        Some(row) if recorded && !row.has_room(head, context) => refuse(Refusal::Busy(BusyReason::Window)),
        _ => None,
    }
}
