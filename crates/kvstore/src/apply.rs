//! The state machine of a shard group: applies the entries of its log, and answers queries.
//!
//! `apply` is total and deterministic (P5): any bytes give the same typed result on every replica, and all
//! limits that it uses are part of the replicated state. A request is checked and executed in the same step
//! (P9). A refused request leaves no trace.

use paxos::codec;
use paxos::ids::{LogTime, Sequence, Slot};
use paxos::mutants::{self, Mutant};
use paxos::rsm::batch::BatchView;
use paxos::rsm::formats::Formats;
use paxos::rsm::room::Room;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, NOBODY, Op, Refusal, Reply, Request, is_group_request};
use crate::entry::{GroupCommand, GroupRequest, LARGE_REQUEST_BYTES};
use crate::extensions;
use crate::handoff::NotServing;
use crate::legacy::Rules;
use crate::limits::CHANGELOG_BYTES_MAX;
use crate::prefetch::prefetch_requests;
use crate::query::{Answer, LARGE_BYTES, Query, Source};
use crate::session::Head;
use crate::store::Store;
use crate::txn::{Parked, Step, TxnCommand, TxnDuty};
use crate::{backlog, growth, handoff, read_keys, read_range, scan, snapshot, txn, work};

/// Interval between checks for expired sessions, and for requests that have waited too long for a lock, in ms of log time.
const EXPIRE_EVERY_MS: u64 = 100;
/// Number of requests in a batch whose keys are prefetched together.
const PREFETCHED: usize = 64;

impl Store {
    /// The answer to a query. If the query reads a large value, returns only the size of the value.
    pub(crate) fn query_size_limited(&self, query: &Query) -> Result<Answer, usize> {
        match (self.visible(), query) {
            (Some(state), Query::Get { shard, key }) => scan::get_up_to(LARGE_BYTES, state, *shard, key),
            (Some(state), Query::Keys(_) | Query::KeysAndRevisions(..)) => {
                read_keys::read_up_to(LARGE_BYTES, state, query)
            }
            _ => Ok(self.query_visible(query)),
        }
    }

    /// The answer to a query, with keys from the [visible](Store::visible) state (P14). Stale reads don't wait for a
    /// closed group, nor does the second query for a large value.
    pub(crate) fn query_visible(&self, query: &Query) -> Answer {
        let first_shard = match query {
            Query::Get { shard, .. } | Query::Ttl { shard, .. } => Some(*shard),
            Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => keys.first().map(|(shard, _)| *shard),
            Query::Scan { shards, .. } | Query::ScanTtls { shards, .. } => {
                shards.first().map(|cursor| cursor.shard)
            }
            // The state of a cluster snapshot has no pins, and a pin in the present one may be newer.
            Query::Range(query) if matches!(query.source, Source::Pin { .. }) && self.is_closed() => {
                return Answer::Awaiting { shard: ShardId(0) };
            }
            Query::Range(query) => query.source.shards().first().copied(),
            Query::Changed(query) => query.revisions.first().map(|(shard, _)| *shard),
            _ => None,
        };
        let Some(shard) = first_shard else { return self.query(query) };
        self.visible().map_or(Answer::Awaiting { shard }, |state| state.query(query))
    }

    /// Applies one batch. Passes on each reply as soon as it is known, which for a waiting request is in a
    /// later batch.
    pub fn apply_each(&mut self, batch: &[u8], mut reply: impl FnMut(RequestId, Reply)) {
        let Ok(view) = BatchView::new(batch) else {
            self.last_batch.begin(Rules::default(), None);
            self.unreadable = self.unreadable.saturating_add(1);
            return reply(NOBODY, Reply::Refused(Refusal::Invalid));
        };
        self.last_batch.begin(Rules::new(view.formats, self.has_bundles()), view.room);
        let led_ms_before = self.led_time.ms;
        self.led_time.add(view.tick);
        let before = self.log_time;
        self.log_time = self.log_time.max(view.time);
        if mutants::is_on(Mutant::KeysInLogTime) {
            self.led_time.ms = self.log_time.0;
        }
        if mutants::is_on(Mutant::ExpiresBeforeRequests) {
            extensions::remove_expired(self);
        }
        let mut step = Step::new(&mut reply, led_ms_before);
        // Timeouts follow the time in the batch, so all replicas see them at the same place in the log (P5).
        if before.0 / EXPIRE_EVERY_MS != self.log_time.0 / EXPIRE_EVERY_MS {
            if !self.rules().sweeps_sessions_per_request() {
                backlog::sweep_sessions(self);
            }
            if !self.is_idle() {
                expire_waiters(self, &mut step);
            }
        }
        if before != self.log_time {
            // The writes that have waited come before the requests of this batch, which may lock the range again (P10).
            if txn::lapse_locks(self, &mut step) {
                settle(self, &mut step);
            }
            let overdue = self.pins.take_overdue(self.log_time);
            self.discarded.put(Some(overdue).filter(|overdue| !overdue.is_empty()));
        }
        // Apply the requests in the order of the batch. Each sees the effects of those before it.
        let mut next = view;
        for (at, request) in view.enumerate() {
            if at.is_multiple_of(PREFETCHED) {
                prefetch_requests(self, next.by_ref().take(PREFETCHED));
            }
            match request {
                Ok(bytes) => apply_entry(self, bytes, view.formats, &mut step),
                Err(_) => {
                    self.unreadable = self.unreadable.saturating_add(1);
                    step.reply(NOBODY, Reply::Refused(Refusal::Invalid));
                }
            }
        }
        // Expired keys are removed after the requests, so a renewal in this batch still comes in time (P12).
        if view.tick.is_some() {
            extensions::end_mirror_pauses(self, &mut step);
            settle(self, &mut step);
            extensions::on_tick(self, led_ms_before);
        }
        loop {
            let has_begun = txn::begin_bundle(self, &mut step);
            settle(self, &mut step);
            if !has_begun {
                break;
            }
        }
        extensions::remove_more_expired(self);
        if !self.rules().skips_last_changelog_limit() {
            limit_changelogs(self);
        }
    }
}

/// Applies an entry. If it needs newer formats than its batch declares, it is invalid: the releases that
/// wrote such batches couldn't read it either.
fn apply_entry(store: &mut Store, bytes: &[u8], formats: Formats, step: &mut Step<'_>) {
    if is_group_request(bytes) {
        apply_group_request(store, bytes, formats, step);
    } else {
        apply_request(store, bytes, formats, step);
    }
    settle(store, step);
    limit_changelogs(store);
}

fn limit_changelogs(store: &mut Store) {
    if store.changelog_bytes() > CHANGELOG_BYTES_MAX {
        extensions::shrink_changelogs(store);
    }
}

fn apply_group_request(store: &mut Store, bytes: &[u8], formats: Formats, step: &mut Step<'_>) {
    let request = GroupRequest::decode(bytes).ok().filter(|request| request.formats() <= formats);
    let Some(request) = request else {
        return step.reply(NOBODY, Reply::Refused(Refusal::Invalid));
    };
    let id = request.id();
    let reply = match request.command {
        GroupCommand::Handoff(command) => Reply::Handoff(handoff::apply(store, command, step)),
        GroupCommand::Txn(command) if txn::is_well_formed(store, &command) => {
            Reply::CrossGroup(Box::new(apply_between(store, command, step)))
        }
        GroupCommand::Txns(commands) if commands.iter().all(|it| txn::is_well_formed(store, it)) => {
            step.joins_responses = true;
            Reply::CrossGroupEach(commands.into_iter().map(|it| apply_between(store, it, step)).collect())
        }
        GroupCommand::Txn(_) | GroupCommand::Txns(_) => Reply::Refused(Refusal::Invalid),
        GroupCommand::StartBundles => {
            store.start_bundles();
            Reply::Acked
        }
        GroupCommand::Watch { shards, previous } => {
            extensions::begin_changelogs(store, &shards, previous);
            Reply::Acked
        }
        GroupCommand::TrimChangelogs(through) => {
            extensions::trim_changelogs(store, &through);
            Reply::Acked
        }
        GroupCommand::ClusterSnapshot(command) => {
            Reply::ClusterSnapshot(extensions::apply_cluster_snapshot(store, command))
        }
        GroupCommand::Pin(command) => {
            let released = store.pins.apply(command, store.log_time);
            store.discarded.put(released);
            Reply::Acked
        }
        GroupCommand::Quota(command) => {
            extensions::apply_quota(store, command);
            Reply::Acked
        }
        GroupCommand::Restore(command) => Reply::Restore(Box::new(extensions::apply_restore(store, command))),
        GroupCommand::Mirror(command) => match extensions::apply_mirror(store, command, step) {
            Some(reply) => Reply::Mirror(Box::new(reply)),
            None => Reply::Refused(Refusal::Invalid),
        },
    };
    step.reply(id, reply);
}

fn apply_between(store: &mut Store, command: TxnCommand, step: &mut Step<'_>) -> txn::TxnAnswer {
    if matches!(command, TxnCommand::Prepare { .. }) && store.rules().starts_bundles_for(command.formats()) {
        store.start_bundles();
    }
    txn::apply_between(store, command, step)
}

/// Applies a client's request, from the log or after it has waited. The reply may come in a later step.
fn apply_request(store: &mut Store, bytes: &[u8], formats: Formats, step: &mut Step<'_>) {
    // The log may contain any bytes, so every replica checks the request again, with the same result (P5).
    let mut request = match Request::read(bytes) {
        Ok(request) => request,
        Err(id) => return step.reply(id, Reply::Refused(Refusal::Invalid)),
    };
    let id = request.id();
    let needed = request.op.formats();
    if needed > formats || !request.is_valid(&store.limits, store.shard_count()) {
        return step.reply(id, Reply::Refused(Refusal::Invalid));
    }
    if store.rules().starts_bundles_for(needed) {
        store.start_bundles();
    }
    let head = Head::of(&mut request, bytes);
    let reply = match request.op {
        Op::Txn(txn) => txn::apply_txn(store, *txn, head, bytes, step),
        ref op if op.key().is_some_and(|key| is_locked(store, request.shard, key)) => {
            apply_to_locked(store, &request, bytes, &head, step)
        }
        ref op if step.waited_since.is_some() && !work::may_resume(store, op.key()) => {
            Ok(Some(Reply::Refused(Refusal::Busy(BusyReason::Locked))))
        }
        _ => apply_unlocked(store, &request, &head).map(Some),
    };
    match reply {
        Ok(Some(reply)) => step.reply(id, reply),
        Ok(None) => {}
        Err(not_serving) => step.reply(id, Reply::Refused(not_serving.refusal())),
    }
}

/// The reply that a large request got when it was executed. A lookup for each small one would cost more than the
/// log entries of the few retries.
pub(crate) fn stored_reply(store: &Store, bytes: &[u8]) -> Option<Reply> {
    if bytes.len() < LARGE_REQUEST_BYTES || is_group_request(bytes) || store.is_closed() {
        return None;
    }
    let (client, sequence, _, _, shard): (_, _, Sequence, LogTime, _) = codec::decode_prefix(bytes).ok()?;
    let outcome = store.shard(shard).ok()?.sessions().outcome(RequestId { client, sequence })?;
    let head = Head::of(&mut Request::read(bytes).ok()?, bytes);
    (head.request_hash == outcome.request_hash).then(|| outcome.reply.clone())
}

/// Whether a request would be refused for lack of room. False for a transaction that needs other groups.
pub(crate) fn exceeds_room(store: &Store, bytes: &[u8], room: Room) -> bool {
    let Ok(mut request) = Request::read(bytes) else { return false };
    if !request.is_valid(&store.limits, store.shard_count()) {
        return false;
    }
    let head = Head::of(&mut request, bytes);
    let growth = match request.op {
        Op::Txn(txn) => txn::foresee_growth(store, *txn, head, room),
        // The holder of the lock may have committed a larger value already.
        _ if request.op.key().is_some_and(|key| is_locked(store, request.shard, key)) => return false,
        _ => growth::of_request(store, &request, &head, room),
    };
    growth.shortage().is_some()
}

/// Executes a request that needn't wait for a lock, unless the nodes or its tenant have no room for it.
fn apply_unlocked(store: &mut Store, request: &Request<&[u8]>, head: &Head) -> Result<Reply, NotServing> {
    if let Err(shortage) = growth::charge_request(store, request, head) {
        return Ok(Reply::Refused(Refusal::NoRoom(shortage)));
    }
    let charge = match extensions::check_quota(store, request, head) {
        Ok(charge) => charge,
        Err(refusal) => return Ok(Reply::Refused(refusal)),
    };
    // The shard checks that it serves here (P8) and that the request is new (P9), and then executes it.
    let reply = store.apply_single(request, head)?;
    if matches!(request.op, Op::PutFor { .. } | Op::Claim { .. } | Op::Expire { .. }) {
        store.last_batch.add_deadlines(1);
    }
    if let Some(charge) = charge
        && !matches!(reply, Reply::Refused(_))
    {
        extensions::spend_quota(store, charge);
    }
    Ok(reply)
}

fn is_locked(store: &Store, shard: ShardId, key: &[u8]) -> bool {
    store.shard(shard).is_ok_and(|tables| tables.txns().locks().blocks_write(key))
}

/// Handles a write to a key that a transaction has locked. The request waits, unless it was answered before
/// or is refused.
fn apply_to_locked(
    store: &mut Store,
    request: &Request<&[u8]>,
    bytes: &[u8],
    head: &Head,
    step: &Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let context = store.context(&store.limits);
    let answer = store.shard(request.shard)?.sessions().check(head, request.op.is_recorded(), &context);
    match answer {
        Some(answer) => Ok(Some(answer)),
        None => txn::park(store, request.shard, bytes, step),
    }
}

/// Lets all transactions and requests continue that waited for something that this step has unlocked, until
/// none can continue.
fn settle(store: &mut Store, step: &mut Step<'_>) {
    step.joins_responses |= !store.rules().runs_transactions_alone();
    loop {
        while let Some(shard) = step.take_unlocked() {
            resume_waiters(store, shard, step);
        }
        let Some((attempt, responses)) = step.responses.pop_first() else { break };
        txn::count_responses(store, &attempt, responses, step);
    }
    step.joins_responses = false;
}

fn resume_waiters(store: &mut Store, shard: ShardId, step: &mut Step<'_>) {
    store.last_batch.unlock();
    if store.rules().grants_locks_first() {
        txn::grant_locks(store, shard, step);
        run_parked(store, shard, step);
    } else {
        // One bundle after another may lock a hot key, so this is the only moment at which it is free (P10, P12).
        run_parked(store, shard, step);
        extensions::remove_overdue(store, shard, step.led_ms_before);
        txn::grant_locks(store, shard, step);
    }
    store.freeze_if_drained(shard);
}

fn run_parked(store: &mut Store, shard: ShardId, step: &mut Step<'_>) {
    if !store.shard(shard).is_ok_and(|tables| tables.txns().first_parked().is_some()) {
        return;
    }
    let parked = store.open(shard, |open| open.change_txns(|id, txns, digest| txns.unpark(id, digest)));
    for parked in parked.unwrap_or_default() {
        step.waited_since = Some(parked.since);
        // The request was checked against the formats of its batch when it arrived.
        apply_request(store, &parked.request, Formats::NEWEST, step);
    }
    step.waited_since = None;
}

/// Refuses requests that have waited too long for locked keys, so that their clients learn that the requests
/// had no effect.
fn expire_waiters(store: &mut Store, step: &mut Step<'_>) {
    txn::expire_queued(store, step);
    let now = store.log_time.0;
    let wait_ms = store.limits.parked_ms;
    let is_over = |first: &Parked| now > first.since.0.saturating_add(wait_ms);
    let shards: Vec<ShardId> = store.busy().collect();
    for shard in shards {
        while store.shard(shard).is_ok_and(|tables| tables.txns().first_parked().is_some_and(is_over)) {
            let first =
                store.open(shard, |open| open.change_txns(|id, txns, digest| txns.unpark_first(id, digest)));
            if let Ok(Some(parked)) = first
                && let Ok(request) = Request::read(&parked.request)
            {
                step.reply(request.id(), Reply::Refused(Refusal::Busy(BusyReason::Locked)));
            }
        }
    }
}

impl StateMachine for Store {
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;
    type Due = TxnDuty;

    fn apply(&mut self, _slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Reply)>) {
        self.apply_each(batch, |id, reply| replies.push((id, reply)));
    }

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Get { shard, key } => scan::get(self, *shard, key),
            Query::Ttl { shard, key } => scan::ttl(self, *shard, key),
            Query::Keys(_) | Query::KeysAndRevisions(..) => read_keys::read(self, query),
            Query::Scan { .. } | Query::ScanTtls { .. } => scan::scan(self, query),
            Query::Range(query) => read_range::read(self, query),
            Query::Changed(query) => read_range::check(self, query),
            Query::Pull { shard, epoch, at } => {
                let state = self.shard_state(*shard);
                state.map_or(Answer::Invalid, |state| {
                    Answer::Pulled(handoff::pull(state, *shard, *epoch, at, self.limits(), self.led_time.ms))
                })
            }
            Query::QuotaCounters => Answer::QuotaCounters(Box::new(extensions::quota_counters(self))),
            Query::QuotaCountersAndRounds => Answer::QuotaCountersAndRounds(
                Box::new(extensions::quota_counters(self)),
                extensions::quota_rounds(self),
            ),
            Query::Usage(pending) => Answer::Usage(Box::new(extensions::tenant_usage(self, pending))),
            Query::Accounts => Answer::Accounts(Box::new(self.quotas.as_ref().clone())),
            Query::Duties => Answer::Duties(self.duties()),
            Query::Activity => Answer::Activity {
                expiring: extensions::sample_expiring(self),
                cluster_snapshots: self.cluster_snapshots.ids().collect(),
            },
            Query::Copies => Answer::Copies(self.copies()),
            Query::TxnDuties => Answer::TxnDuties(self.txn_duties()),
            Query::Txns => Answer::Txns(self.txns()),
            Query::Changes { shards, keys, previous, keys_only } => {
                extensions::read_changes(self, shards, keys, *previous, keys_only.as_ref())
            }
            Query::SharedChanges { shards, filter } => extensions::read_shared_changes(self, shards, filter),
            Query::States { shards, keys, after } => match self.visible() {
                Some(state) => scan::states(state, shards, keys, after.as_deref()),
                None => Answer::Awaiting { shard: shards.first().copied().unwrap_or(ShardId(0)) },
            },
            Query::State { shard, keys, after } => match self.visible() {
                Some(state) => scan::state(state, *shard, keys, after.as_deref()),
                None => Answer::Awaiting { shard: *shard },
            },
            Query::ClusterSnapshotCount => Answer::ClusterSnapshotCount(self.cluster_snapshots.count()),
            Query::Mirror(query) => {
                extensions::read_mirror(self, query).map_or(Answer::Invalid, Answer::Mirror)
            }
            Query::InClusterSnapshot(id, query) => extensions::read_cluster_snapshot(self, *id, query)
                .map_or(Answer::Invalid, Answer::InClusterSnapshot),
        }
    }

    fn log_time(&self) -> LogTime {
        self.log_time
    }

    fn state_hash(&self) -> u128 {
        self.digest()
    }

    fn state_bytes(&self) -> u64 {
        self.digest_bytes()
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(snapshot::pages(self))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Store, RestoreError> {
        snapshot::restore(self, pages)
    }
}

#[cfg(test)]
mod tests {
    use paxos::codec;
    use paxos::ids::{ClientId, GroupId, LogTime, Sequence, Slot};
    use paxos::rsm::batch::BatchBuilder;
    use paxos::rsm::concerns::Queries;

    use super::*;
    use crate::command::{Op, Request};
    use crate::genesis::{Genesis, SHARDS_DEFAULT};
    use crate::key::shard_of;
    use crate::limits::{Limits, VALUE_BYTES_MAX};
    use crate::machine::{self, Machine};
    use crate::store::CACHED_BYTES;

    /// Only this test fails if a node never prefetches. All answers would be the same, just later.
    #[test]
    fn a_node_looks_ahead_where_the_state_is_large() {
        let group = GroupId(1);
        let genesis = Genesis::spread(Limits::default(), SHARDS_DEFAULT, &[group]).unwrap();
        let mut machine = Machine::Store(Box::new(genesis.store(group)));
        for sequence in 1..=4 {
            let key = vec![sequence as u8];
            let shard = shard_of(&key, SHARDS_DEFAULT);
            let queries = [machine::Query::Store(Query::Get { shard, key: key.clone() })];
            let mut ahead = queries.iter();
            machine.prefetch(&mut ahead);
            assert_eq!(ahead.len() == 0, machine.state_bytes() > CACHED_BYTES);
            let op = Op::Put { key, value: vec![0; VALUE_BYTES_MAX] };
            let client = ClientId(1);
            let sequence = Sequence(sequence);
            let sent_at = LogTime(0);
            let request = Request { client, sequence, ack_through: Sequence(0), sent_at, shard, op };
            let mut batch = BatchBuilder::default();
            batch.push(&codec::encode(&request));
            machine.apply(Slot(0), &batch.finish(LogTime(0)), &mut Vec::new());
        }
        assert!(machine.state_bytes() > CACHED_BYTES);
    }
}
