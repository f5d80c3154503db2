//! The replicated state of a shard group: its log time, and a state for each shard of the cluster, with the
//! group's copy of the shard if it has one.
//!
//! The modules `apply`, `handoff::apply` and `txn` change the state. After a clone, a write copies
//! only the nodes that it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use paxos::codec;
use paxos::ids::{ClientId, LogTime};
use paxos::mutants::{self, Mutant};
use paxos::rsm::led_time::LedTime;
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::{Epoch, ShardId};

use crate::btree::Pairs;
use crate::command::{Reply, Request};
use crate::digest::{StateDigest, Table, hash_bytes, hash_numbers};
use crate::extensions::types::{
    Accounts, Changelog, ClusterSnapshotId, ClusterSnapshotTable, ClusterSnapshots, GrantNumber, Origin,
};
use crate::handoff::{Discarded, NotServing, Open, ShardCopy, ShardState};
use crate::legacy::Rules;
use crate::limits::{DRAIN_MS_MAX, Limits};
use crate::pins::Pins;
use crate::query::{CopyStatus, Duty, Pair, TXNS_MAX};
use crate::session::{Context, Head, SessionRow};
use crate::shard::Shard;
use crate::txn::{
    Access, Attempt, Bundled, Due, Hashed, LastBatch, Lock, LockedRange, PreparedVote, Queue, Record,
    RecordState, TxnCommand, TxnDuty, TxnState, TxnStatus,
};

/// Maximum size of a state for which nothing is prefetched, in bytes. It is mostly in the processor's cache
/// anyway.
pub(crate) const CACHED_BYTES: u64 = 16 << 20;

/// The status of a shard, as shown by `status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// Number of keys.
    pub keys: u64,
    /// Number of writes so far.
    pub revision: u64,
    /// Number of clients that the shard remembers.
    pub sessions: u64,
    /// Approximate memory, in bytes.
    pub bytes: u64,
    /// Incremental hash of the whole shard: data, sessions, transactions and counters.
    pub digest: u128,
}

/// The replicated state of a group.
#[derive(Clone, PartialEq, Eq)]
pub struct Store {
    pub(crate) limits: Arc<Limits>,
    pub(crate) log_time: LogTime,
    /// Total time for which the group has had a leader. Keys expire by it.
    pub(crate) led_time: LedTime,
    /// The next key that expires in each served shard: the led time in ms, and the shard. Derived from the
    /// shard states.
    expires_at: Arc<BTreeSet<(u64, ShardId)>>,
    /// Number of batches that this version of the code couldn't read. A replica that can read them has a
    /// different state hash.
    pub(crate) unreadable: u64,
    /// Whether the group has left the cluster and accepts no shards any more.
    pub(crate) retired: bool,
    /// The cluster snapshots that the group keeps.
    pub(crate) cluster_snapshots: ClusterSnapshots<Store>,
    /// The backup from which the group was restored, or is being restored.
    pub(crate) origin: Option<Origin>,
    /// The tenants and their allowances.
    pub(crate) quotas: Arc<Accounts>,
    /// The last round of a mirror that the allowances have counted. `None` if their grant has named no round.
    pub(crate) granted_round: Option<u64>,
    /// The transactions that wait for a bundle. `None` until bundles are turned on.
    pub(crate) queue: Option<Arc<Queue>>,
    /// The shard states, indexed by shard.
    states: Arc<Vec<ShardState>>,
    /// Shards that are being staged. An idle group needn't search all shard states for them.
    staging: Arc<BTreeSet<ShardId>>,
    /// Shards with transactions in progress. An idle group needn't search all shard states for them.
    busy: Arc<BTreeSet<ShardId>>,
    /// Served shards whose changes are recorded. Derived from the shard states.
    watched: Arc<BTreeSet<ShardId>>,
    /// Sum of the digests of all shard states.
    digest: StateDigest,
    /// The clones of ranges that scans read. Not part of the state.
    pub(crate) pins: Pins,
    /// Dropped values that may take long to free. Not part of the state.
    pub(crate) discarded: Discarded,
    /// Messages about transactions that have become due. Not part of the state.
    pub(crate) due: Due,
    /// The room of the last batch, and its changes to locks. Not part of the state.
    pub(crate) last_batch: LastBatch,
}

impl Store {
    /// The empty state of a group that serves the shards `owned` from the start, in a cluster with `shards`
    /// shards. Ids out of range are ignored.
    ///
    /// It has bundles, as a real group has from its first request on.
    pub fn new(limits: Limits, shards: u16, owned: &[ShardId]) -> Store {
        let mut store = Store::without_bundles(limits, shards, owned);
        store.start_bundles();
        store
    }

    /// Like [`Store::new`], but as Genesis creates it: with the rules of old logs, until `StartBundles`.
    pub fn without_bundles(limits: Limits, shards: u16, owned: &[ShardId]) -> Store {
        let mut store = Store {
            limits: Arc::new(limits),
            log_time: LogTime(0),
            led_time: LedTime::default(),
            expires_at: Arc::default(),
            unreadable: 0,
            retired: false,
            cluster_snapshots: ClusterSnapshots::new(ClusterSnapshotTable::default()),
            origin: None,
            quotas: Arc::default(),
            granted_round: None,
            queue: None,
            states: Arc::new(vec![ShardState::default(); usize::from(shards)]),
            staging: Arc::default(),
            busy: Arc::default(),
            watched: Arc::default(),
            digest: StateDigest::default(),
            pins: Pins::default(),
            discarded: Discarded::default(),
            due: Due::default(),
            last_batch: LastBatch::default(),
        };
        for id in owned {
            store.change(*id, |state| *state = ShardState::genesis(*id));
        }
        store
    }

    /// Like [`Store::without_bundles`], but the shards serve only after they were restored from a backup.
    pub fn awaiting_backup(limits: Limits, shards: u16, owned: &[ShardId]) -> Store {
        let mut store = Store::without_bundles(limits, shards, &[]);
        for id in owned {
            store.change(*id, |state| *state = ShardState::awaiting_backup(*id));
        }
        store
    }

    /// Changes the state of a shard. Returns `None` if there is no such shard. Not meant for ordinary
    /// requests, since it hashes the shard state again.
    pub(crate) fn change<T>(&mut self, id: ShardId, change: impl FnOnce(&mut ShardState) -> T) -> Option<T> {
        let state = Arc::make_mut(&mut self.states).get_mut(usize::from(id.0))?;
        let before = state.digest(id);
        let expires_at = state.expires_at();
        let result = change(state);
        self.digest.replace(before, state.digest(id));
        note_expiry(&mut self.expires_at, id, expires_at, state.expires_at());
        note(&mut self.staging, id, state.is_staging());
        note(&mut self.busy, id, state.is_busy());
        note(&mut self.watched, id, state.is_watched());
        Some(result)
    }

    /// Changes the copy of a shard for a transaction, if the shard is served here.
    pub(crate) fn open<T>(
        &mut self,
        id: ShardId,
        change: impl FnOnce(&mut Open<'_>) -> T,
    ) -> Result<T, NotServing> {
        self.shard(id)?;
        let mut open = Arc::make_mut(&mut self.states)[usize::from(id.0)].open()?;
        if open.is_moving() {
            let changed = self.change(id, |state| state.open().map(|mut open| change(&mut open)));
            return changed.unwrap_or(Err(NotServing::Gone(None)));
        }
        // Only the tables can change, so the rest of the shard state isn't hashed again.
        let shard = open.shard();
        let before = shard.digest_with_changelog();
        let expires_at = shard.expires_at();
        let was_idle = shard.txns().is_idle();
        let was_watched = shard.data().changelog.is_some();
        let result = change(&mut open);
        let shard = open.shard();
        self.digest.replace(before, shard.digest_with_changelog());
        note_expiry(&mut self.expires_at, id, expires_at, shard.expires_at());
        if was_idle != shard.txns().is_idle() {
            note(&mut self.busy, id, was_idle);
        }
        if was_watched != shard.data().changelog.is_some() {
            note(&mut self.watched, id, !was_watched);
        }
        Ok(result)
    }

    /// The led time at which the next key expires, in ms.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        self.expires_at.first().map(|(at, _)| *at)
    }

    /// The shards with keys that expire, by their earliest deadline.
    pub(crate) fn with_expiring_keys(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.expires_at.iter().map(|(_, shard)| *shard)
    }

    /// The shards in which keys have expired, by their earliest deadline.
    pub(crate) fn with_expired_keys(&self) -> Vec<ShardId> {
        let now = self.led_time.ms;
        self.expires_at.iter().take_while(|(at, _)| *at <= now).map(|(_, shard)| *shard).collect()
    }

    /// The served shards whose changes are recorded, in ascending order.
    pub(crate) fn watched(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.watched.iter().copied()
    }

    /// The changelog of a shard, if the shard is served and watched.
    pub(crate) fn changelog(&self, shard: ShardId) -> Option<&Changelog> {
        self.shard(shard).ok()?.data().changelog.as_deref()
    }

    /// Memory of all changelogs, in bytes.
    pub(crate) fn changelog_bytes(&self) -> u64 {
        self.digest.changelog_bytes
    }

    /// Memory of all transactions, waiting requests and staged rounds of a mirror, in bytes.
    pub(crate) fn txn_bytes(&self) -> u64 {
        self.digest.txn_bytes + self.queue_digest().txn_bytes
    }

    /// At least the number of large values.
    pub(crate) fn large_values(&self) -> u64 {
        self.digest.large_pairs
    }

    /// Drops the oldest changes of a watched shard, to free this many bytes. `apply` does it when the
    /// changelogs have too much memory. Only models and scripts may call it from outside, since it changes
    /// the replicated state.
    pub fn forget_changes(&mut self, shard: ShardId, free_bytes: u64) {
        self.change(shard, |state| state.forget_changes(0, free_bytes));
    }

    /// The shards with transactions in progress, in ascending order.
    pub(crate) fn busy(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.busy.iter().copied()
    }

    /// Freezes a shard that was only waiting for its transactions to end, if they have ended.
    pub(crate) fn freeze_if_drained(&mut self, id: ShardId) {
        if self.shard_state(id).is_some_and(ShardState::is_drained) {
            let limits = self.limits.clone();
            let log_time = self.log_time;
            self.change(id, |state| state.freeze_if_drained(&limits, log_time));
        }
    }

    /// Number of shards in the cluster.
    pub fn shard_count(&self) -> u16 {
        u16::try_from(self.states.len()).unwrap_or(u16::MAX)
    }

    /// The replicated limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The shards that this group serves, in ascending order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.owned().map(|shard| shard.id())
    }

    /// Number of batches in the log that this version of the code couldn't read. If it isn't zero, the
    /// replica must not serve, because a newer version may have read them.
    pub fn unreadable_batches(&self) -> u64 {
        self.unreadable
    }

    /// The next pulls for the copies that this group is staging, in ascending order of shards. Other copies
    /// cost no time.
    pub fn duties(&self) -> Vec<Duty> {
        if self.withholds_duties() {
            return Vec::new();
        }
        self.staging.iter().filter_map(|id| self.shard_state(*id)?.duty(*id, &self.limits)).collect()
    }

    /// The copies that this group holds, in ascending order of shards.
    pub fn copies(&self) -> Vec<CopyStatus> {
        self.shard_states().filter_map(|(id, state)| state.status(id)).collect()
    }

    /// The pairs in the copy of a shard, whatever its phase, each with whether it expires.
    pub fn copy_pairs(&self, shard: ShardId) -> impl Iterator<Item = (Pair, bool)> + '_ {
        self.copy(shard).into_iter().flat_map(|copy| copy.data().pairs.iter()).map(|(key, value)| {
            let pair = Pair { key: key.to_vec(), value: value.as_bytes().to_vec(), version: value.version() };
            (pair, value.deadline().is_some())
        })
    }

    /// The session table in the copy of a shard, whatever its phase.
    pub fn copy_sessions(&self, shard: ShardId) -> impl Iterator<Item = (ClientId, SessionRow)> + '_ {
        let rows = self.copy(shard).into_iter().flat_map(|copy| &copy.sessions().rows);
        rows.map(|(client, row)| (*client, row.record()))
    }

    /// The copy of a shard, unless it is still being staged.
    pub(crate) fn complete_copy(&self, shard: ShardId) -> Option<&ShardCopy> {
        self.shard_state(shard).filter(|state| !state.is_staging())?.copy.as_ref()
    }

    pub(crate) fn complete_copies(&self) -> impl Iterator<Item = &ShardCopy> {
        self.shard_states().filter_map(|(shard, _)| self.complete_copy(shard))
    }

    /// The copy of a shard that this group owns, even if a mirror has stopped it.
    pub(crate) fn owned_copy(&self, shard: ShardId) -> Option<&ShardCopy> {
        self.shard_state(shard)?.current().ok()
    }

    fn copy(&self, id: ShardId) -> Option<&Shard> {
        self.shard_state(id)?.copy.as_ref().map(|copy| &*copy.shard)
    }

    /// The highest epoch of a shard that this group ever staged, served or refused. A command with an older
    /// epoch is late.
    pub fn fence(&self, shard: ShardId) -> Epoch {
        self.shard_state(shard).map_or(Epoch(0), |state| state.fence)
    }

    /// Whether the group holds no copy of any shard, in any phase.
    pub fn is_empty(&self) -> bool {
        self.states.iter().all(|state| state.copy.is_none())
    }

    /// Whether the shards served here have no transactions in progress and no waiting requests.
    pub fn is_idle(&self) -> bool {
        self.busy.is_empty() && self.queued_txns().next().is_none()
    }

    /// Whether the group gathers its transactions into bundles.
    pub fn has_bundles(&self) -> bool {
        self.queue.is_some()
    }

    /// The transactions that wait for a bundle, oldest first.
    pub fn queued(&self) -> Vec<RequestId> {
        self.queued_txns().map(|bundled| bundled.head.id()).collect()
    }

    /// The transactions of an undecided attempt, in the order in which they run.
    pub fn bundled(&self, attempt: &Attempt) -> Vec<RequestId> {
        let undecided = self.record_of(attempt).and_then(Record::undecided);
        undecided.into_iter().flat_map(|it| it.txns.iter()).map(|bundled| bundled.head.id()).collect()
    }

    pub(crate) fn queued_txns(&self) -> impl Iterator<Item = &Hashed<Bundled>> {
        self.queue.iter().flat_map(|queue| queue.txns())
    }

    /// Turns bundles on for good. A second call changes nothing.
    pub(crate) fn start_bundles(&mut self) {
        if !self.has_bundles() {
            self.queue_mut();
        }
    }

    /// The queue, for changes. A group that has none gets one, and with it bundles.
    pub(crate) fn queue_mut(&mut self) -> &mut Queue {
        self.last_batch.start_bundles();
        let shards = self.shard_count();
        Arc::make_mut(self.queue.get_or_insert_with(|| Arc::new(Queue::new(shards))))
    }

    fn queue_digest(&self) -> StateDigest {
        self.queue.as_ref().map(|queue| queue.digest()).unwrap_or_default()
    }

    /// Whether the group is closed for a cluster snapshot. Nothing that happened after the cluster snapshot
    /// may then leave the group (P14).
    pub fn is_closed(&self) -> bool {
        self.cluster_snapshots.table.closed.is_some()
    }

    /// Whether the messages to other groups have to wait.
    pub(crate) fn withholds_duties(&self) -> bool {
        self.is_closed() && !mutants::is_on(Mutant::DutiesWhileClosed)
    }

    /// The state at a cluster snapshot, if this replica has it.
    pub fn cluster_snapshot_state(&self, id: ClusterSnapshotId) -> Option<&Store> {
        self.cluster_snapshots.state(id)
    }

    /// A clone for a cluster snapshot. It doesn't keep the memory of earlier ones, or of pins.
    pub(crate) fn clone_for_snapshot(&self) -> Store {
        let cluster_snapshots = ClusterSnapshots::new(ClusterSnapshotTable::default());
        Store { cluster_snapshots, pins: Pins::default(), ..self.clone() }
    }

    /// Keeps the present state as the only cluster snapshot of the mirror, unless there already is one with this id.
    pub(crate) fn keep_as_base(&mut self, id: ClusterSnapshotId) {
        if id.is_of_mirror() && self.cluster_snapshots.ids().all(|other| other != id) {
            self.discarded.put(Some(self.cluster_snapshots.release_mirror_snapshots_except(None)));
            self.cluster_snapshots.add(id, self.clone_for_snapshot(), self.led_time.ms);
        }
    }

    /// The newest state that reads may see without waiting: that of the cluster snapshot while the group is
    /// closed. `None` if this replica doesn't have it.
    pub fn visible(&self) -> Option<&Store> {
        self.cluster_snapshots.table.closed.map_or(Some(self), |id| self.cluster_snapshot_state(id))
    }

    /// Number of pins that this replica keeps.
    pub fn pins(&self) -> usize {
        self.pins.len()
    }

    /// Identifies the removed keys that this replica remembers of a served shard. The state hash leaves them out, so a model
    /// checker needs this to tell two replicas apart.
    pub fn removals_hash(&self, shard: ShardId) -> Option<u64> {
        Some(self.shard(shard).ok()?.data().removals.fingerprint())
    }

    /// Whether the group accepts no shards any more.
    pub fn is_retired(&self) -> bool {
        self.retired
    }

    /// The state hash recomputed from scratch, in linear time. It equals the state hash unless there is a
    /// bug.
    pub fn recomputed_hash(&self) -> u128 {
        let sum = self
            .shard_states()
            .fold(0_u128, |sum, (id, state)| sum.wrapping_add(state.recomputed().digest(id).hash));
        let queue = self.queue.as_ref().map_or(0, |queue| queue.recomputed().digest().hash);
        sum.wrapping_add(queue).wrapping_add(self.scalars_hash())
    }

    /// All shard states with their shards.
    pub(crate) fn shard_states(&self) -> impl Iterator<Item = (ShardId, &ShardState)> + '_ {
        (0..).map(ShardId).zip(self.states.iter())
    }

    /// Like [`Store::shard_states`], but returns owned shard states, which can be freed one by one.
    pub(crate) fn into_shard_states(self) -> impl Iterator<Item = (ShardId, ShardState)> {
        (0..).map(ShardId).zip(Arc::unwrap_or_clone(self.states))
    }

    pub(crate) fn shard_state(&self, id: ShardId) -> Option<&ShardState> {
        self.states.get(usize::from(id.0))
    }

    /// The copy of a shard, if the shard is served here.
    #[inline]
    pub(crate) fn shard(&self, id: ShardId) -> Result<&Shard, NotServing> {
        self.shard_state(id).map_or(Err(NotServing::Gone(None)), ShardState::serving)
    }

    /// The shards that this group owns, even if a mirror has stopped them.
    fn owned(&self) -> impl Iterator<Item = &Shard> + '_ {
        self.owned_copies().map(|copy| &*copy.shard)
    }

    pub(crate) fn owned_copies(&self) -> impl Iterator<Item = &ShardCopy> {
        self.states.iter().filter_map(|state| state.current().ok())
    }

    /// Number of keys in all shards.
    pub fn keys(&self) -> u64 {
        self.owned().map(|shard| shard.data().pairs.len() as u64).sum()
    }

    /// Number of session rows in all shards. There is one per client and shard.
    pub fn sessions(&self) -> u64 {
        self.owned().map(|shard| shard.sessions().rows.len() as u64).sum()
    }

    /// The status of a shard. `None` if it isn't served here.
    pub fn shard_status(&self, shard: ShardId) -> Option<ShardStatus> {
        let shard = &self.owned_copy(shard)?.shard;
        Some(ShardStatus {
            keys: shard.data().pairs.len() as u64,
            revision: shard.data().revision,
            sessions: shard.sessions().rows.len() as u64,
            bytes: shard.digest().bytes,
            digest: shard.digest().hash,
        })
    }

    /// The messages that this group must send because of transactions. Shards without transactions cost no
    /// time.
    pub fn txn_duties(&self) -> Vec<TxnDuty> {
        if self.withholds_duties() {
            return Vec::new();
        }
        let shards = self.shard_count();
        let mut duties = Vec::new();
        for tables in self.busy().filter_map(|shard| self.shard(shard).ok()) {
            let txns = tables.txns();
            // A lock request that waits in this group delivers its vote by itself.
            let waits_here = |duty: &TxnDuty| {
                matches!(duty.command, TxnCommand::Prepare { .. }) && self.shard(duty.to).is_ok()
            };
            let of_records = txns.records().flat_map(|(_, record)| record.duties(shards));
            duties
                .extend(of_records.map(|duty| TxnDuty { urgent: duty.urgent && !waits_here(&duty), ..duty }));
            let locks = txns.locks().all().filter(|(_, lock)| lock.granted);
            duties.extend(locks.map(|(number, lock)| self.question(tables.id(), number, lock)));
        }
        duties
    }

    /// The message from the holder of a lock to the coordinator. It is sent at once if the coordinator
    /// doesn't know of the lock yet, otherwise after a while.
    fn question(&self, shard: ShardId, number: u64, lock: &Lock) -> TxnDuty {
        let attempt = lock.attempt;
        let urgent = lock.late && self.shard(attempt.home).is_err();
        let asks = || PreparedVote { lock: number, found: Vec::new() };
        let grant = if urgent { self.grant(shard, number).unwrap_or_else(asks) } else { asks() };
        TxnDuty { to: attempt.home, urgent, command: TxnCommand::Vote { attempt, shard, grant } }
    }

    /// Whether a shard is about to move and waits for its transactions to end.
    pub fn is_draining(&self, shard: ShardId) -> bool {
        self.shard_state(shard).is_some_and(ShardState::is_draining)
    }

    /// Whether a shard grants no new locks, so that it can move. An old lock may wait for a group that is down. Refusals
    /// wouldn't help the move then, and would spread that outage to all transactions of the shard (P24).
    pub(crate) fn refuses_locks(&self, shard: ShardId) -> bool {
        let has_stuck_lock = || {
            let oldest = self.shard(shard).ok().and_then(|tables| tables.txns().locks().all().next());
            oldest.is_some_and(|(_, lock)| self.log_time.0.saturating_sub(lock.since.0) > DRAIN_MS_MAX)
        };
        self.is_draining(shard) && (self.rules().drains_behind_stuck_locks() || !has_stuck_lock())
    }

    /// The requests that wait for locked keys, in ascending order of shards, with their bytes from the log.
    pub fn parked(&self) -> Vec<(ShardId, Vec<u8>)> {
        let tables = self.busy().filter_map(|shard| self.shard(shard).ok());
        tables
            .flat_map(|tables| {
                tables.txns().parked().map(|(_, parked)| (tables.id(), parked.request.to_vec()))
            })
            .collect()
    }

    /// The transactions in progress in this group, in ascending order of shards.
    pub fn txns(&self) -> Vec<TxnStatus> {
        let age = |since: LogTime| self.log_time.0.saturating_sub(since.0);
        let mut all = Vec::new();
        for tables in self.busy().filter_map(|shard| self.shard(shard).ok()) {
            let txns = tables.txns();
            let shard = tables.id();
            all.extend(txns.records().map(|(_, record)| TxnStatus {
                attempt: record.attempt,
                shard,
                state: match &record.state {
                    RecordState::Undecided(_) => TxnState::Undecided,
                    RecordState::Decided { pending } if pending.values().all(|it| it.lock().is_none()) => {
                        TxnState::Aborted
                    }
                    RecordState::Decided { .. } => TxnState::Committed,
                },
                since_ms: age(record.since),
                waits_for: record.waits_for(),
                keys: Vec::new(),
            }));
            all.extend(txns.locks().all().map(|(_, lock)| TxnStatus {
                attempt: lock.attempt,
                shard,
                state: if lock.granted { TxnState::Prepared } else { TxnState::Waiting },
                since_ms: age(lock.since),
                waits_for: Vec::new(),
                keys: lock.names().collect(),
            }));
        }
        all.truncate(TXNS_MAX);
        all
    }

    /// The vote for a lock, with the values that the transaction reads.
    pub(crate) fn grant(&self, shard: ShardId, number: u64) -> Option<PreparedVote> {
        let tables = self.shard(shard).ok()?;
        let value = |key: &[u8], access: Access| {
            if access.is_range {
                return Some((Vec::new(), tables.data().pairs.count(&LockedRange::decode(key)?.range)));
            }
            tables
                .data()
                .pairs
                .get(key)
                .map(|value| (PreparedVote::value_of(value.as_bytes(), access), value.parts().0))
        };
        let Lock { attempt, keys, .. } = tables.txns().locks().get(number)?;
        // A coordinator in this group has the room of its own batch.
        let needs_room = self.shard(attempt.home).is_err() && keys.iter().any(|(_, access)| access.writes);
        let room = self.last_batch.room().filter(|_| needs_room && !mutants::is_on(Mutant::VoteWithoutRoom));
        let length = |key: &[u8]| {
            if room.is_none() {
                self.quotas.limited(key)?;
            }
            tables.data().pairs.get(key).map(|value| (Vec::new(), value.as_bytes().len() as u64))
        };
        let found =
            keys.iter().map(|(key, access)| if access.reads { value(key, *access) } else { length(key) });
        let compared = keys.iter().filter(|(_, access)| access.reads_deadline);
        let deadlines = compared.map(|(key, _)| Some((Vec::new(), tables.data().deadline(key)?)));
        Some(PreparedVote { lock: number, found: found.chain(deadlines).collect() }.with_room(room))
    }

    /// The size of the values in each vote that this attempt has received, in bytes.
    pub(crate) fn read_so_far(&self, attempt: &Attempt) -> BTreeMap<ShardId, u64> {
        let votes = self.record_of(attempt).and_then(Record::undecided).into_iter().flat_map(|it| &it.votes);
        votes.filter_map(|(shard, asked)| Some((*shard, asked.grant.as_ref()?.bytes()))).collect()
    }

    pub(crate) fn record(&self, home: ShardId, number: u64) -> Option<&Record> {
        self.shard(home).ok()?.txns().record(number)
    }

    /// The record of an attempt, if its home shard is served here.
    pub(crate) fn record_of(&self, attempt: &Attempt) -> Option<&Record> {
        self.record(attempt.home, attempt.number)
            .filter(|record| record.attempt == *attempt || mutants::is_on(Mutant::AgePerShard))
    }

    /// The state hash. Its time doesn't depend on the data.
    pub(crate) fn digest(&self) -> u128 {
        self.digest.hash.wrapping_add(self.queue_digest().hash).wrapping_add(self.scalars_hash())
    }

    fn scalars_hash(&self) -> u128 {
        let LedTime { ms, ballot, runs } = self.led_time;
        // Releases before led time have the same hash while it hasn't begun.
        let led_time = if self.led_time == LedTime::default() {
            0
        } else {
            let numbers = [ms, ballot.round, ballot.node.0.into(), runs.into()];
            hash_numbers(Table::Time, ShardId(0), numbers)
        };
        let cluster_snapshots = self
            .cluster_snapshots_record()
            .map_or(0, |record| hash_bytes(Table::ClusterSnapshots, ShardId(0), &record));
        let quotas = self.quotas_record().map_or(0, |record| hash_bytes(Table::Quotas, ShardId(0), &record));
        led_time.wrapping_add(cluster_snapshots).wrapping_add(quotas).wrapping_add(self.first_scalars_hash())
    }

    /// The accounts of tenants and the round of their grant, encoded. `None` if there never were any.
    pub(crate) fn quotas_record(&self) -> Option<Vec<u8>> {
        match self.granted_round {
            Some(round) => Some(codec::encode(&(&self.quotas, round))),
            None => (self.quotas.number != GrantNumber::default()).then(|| codec::encode(&self.quotas)),
        }
    }

    /// The cluster snapshots and the origin, encoded. `None` if there never were any, as in releases that
    /// don't know them.
    pub(crate) fn cluster_snapshots_record(&self) -> Option<Vec<u8>> {
        let is_used =
            self.origin.is_some() || *self.cluster_snapshots.table() != ClusterSnapshotTable::default();
        is_used.then(|| codec::encode(&(self.cluster_snapshots.table(), self.origin)))
    }

    fn first_scalars_hash(&self) -> u128 {
        // Without `..`, so that a new limit can't be left out of the hash.
        let Limits {
            session_ttl_ms,
            ahead_max_ms,
            sessions_per_shard,
            session_window,
            key_bytes_max,
            value_bytes_max,
            handoff_chunk_bytes,
            handoff_freeze_lag,
            handoff_rounds,
            txn_keys,
            txn_bytes,
            txns_per_shard,
            parked_per_shard,
            parked_bytes_per_shard,
            parked_ms,
        } = *self.limits;
        hash_numbers(
            Table::Store,
            ShardId(0),
            [
                u64::from(self.shard_count()),
                self.log_time.0,
                self.unreadable,
                session_ttl_ms,
                ahead_max_ms,
                sessions_per_shard,
                session_window,
                key_bytes_max,
                value_bytes_max,
                handoff_chunk_bytes,
                handoff_freeze_lag,
                handoff_rounds,
                txn_keys,
                txn_bytes,
                txns_per_shard,
                parked_per_shard,
                parked_bytes_per_shard,
                parked_ms,
                u64::from(self.retired),
            ],
        )
    }

    /// Approximate memory of the state, in bytes.
    pub(crate) fn digest_bytes(&self) -> u64 {
        self.digest.bytes + self.queue_digest().bytes
    }

    /// Prefetches the memory that the searches for these keys read.
    pub(crate) fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = (ShardId, &'a [u8])>) {
        if self.digest.bytes > CACHED_BYTES {
            Pairs::prefetch(keys.filter_map(|(id, key)| Some((&self.shard(id).ok()?.data().pairs, key))));
        }
    }

    /// The rules of the present batch.
    pub(crate) fn rules(&self) -> Rules {
        self.last_batch.rules()
    }

    /// The context of the session tables in the present batch. `limits` are those of the store, or a clone.
    pub(crate) fn context<'a>(&self, limits: &'a Limits) -> Context<'a> {
        Context {
            limits,
            log_time: self.log_time,
            led_ms: self.led_time.ms,
            requests_sweep: self.rules().sweeps_sessions_per_request(),
        }
    }

    /// Executes a request that isn't a transaction.
    pub(crate) fn apply_single(
        &mut self,
        request: &Request<&[u8]>,
        head: &Head,
    ) -> Result<Reply, NotServing> {
        let context = self.context(&self.limits);
        let state = Arc::make_mut(&mut self.states).get_mut(usize::from(request.shard.0));
        let state = state.ok_or(NotServing::Gone(None))?;
        let before = state.expires_at();
        let reply = state.apply(request, head, &context, &mut self.digest);
        note_expiry(&mut self.expires_at, request.shard, before, state.expires_at());
        reply
    }
}

/// Updates the time of the next expiry in a shard.
fn note_expiry(
    all: &mut Arc<BTreeSet<(u64, ShardId)>>,
    id: ShardId,
    before: Option<u64>,
    after: Option<u64>,
) {
    if before == after {
        return;
    }
    let all = Arc::make_mut(all);
    if let Some(at) = before {
        all.remove(&(at, id));
    }
    if let Some(at) = after {
        all.insert((at, id));
    }
}

/// Adds the shard to the set or removes it.
fn note(set: &mut Arc<BTreeSet<ShardId>>, id: ShardId, holds: bool) {
    if holds == set.contains(&id) {
        return;
    }
    if holds {
        Arc::make_mut(set).insert(id);
    } else {
        Arc::make_mut(set).remove(&id);
    }
}

/// Uses the state hash, in O(1). Equal states have equal hashes.
impl Hash for Store {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest().hash(state);
    }
}

/// Prints only a summary, because a store may hold millions of keys.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("keys", &self.keys())
            .field("sessions", &self.sessions())
            .field("log_time", &self.log_time)
            .field("hash", &format_args!("{:032x}", self.digest()))
            .finish_non_exhaustive()
    }
}
