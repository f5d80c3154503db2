//! A group's state for one shard: a fence, the owner to which the shard went, and at most one copy in one
//! phase.
//!
//! The fence is the highest epoch that the group ever staged, owned or refused. It is kept forever. Creating
//! a copy, or starting to move one, needs an epoch above the fence. So late and duplicate commands never
//! bring an old copy back.

mod copy;

use std::mem;
use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Generation, LogTime};
use paxos::mutants::{self, Mutant};
use shardmaster::ids::{Epoch, GroupRef, Owner, SHARDMASTER, ShardId};
use shardmaster::orders::Report;

use crate::btree::are_parts;
use crate::command::{BusyReason, HandoffReply, Refusal, Reply, Request};
use crate::digest::{StateDigest, Table, hash_bytes, hash_numbers};
use crate::extensions::types::{Changelog, Mirrored};
use crate::handoff::{Chunk, CopyPosition, Dirty, DirtyItem, Item, MISMATCHES_MAX, Position, Seal};
use crate::key::{Key, shard_of};
use crate::limits::{CHANGELOG_KEEP_MS, Limits};
use crate::query::{Answer, CopyPhase, CopyStatus, Duty};
use crate::session::{Context, Head, SessionRow, Sweep};
use crate::shard::{CHANGES_MAX, COUNT_MAX, Shard};
use crate::txn::{TxnAnswer, is_record_that_moves};
pub(crate) use copy::{Open, ShardCopy};

/// The source of a copy that waits for a backup. No shard ever moves from the shardmaster's group.
const BACKUP: GroupRef = GroupRef { group: SHARDMASTER, generation: Generation(1) };

/// The state of a shard. Clones share the data of the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardState {
    pub(crate) fence: Epoch,
    /// The owner to which the last copy that served here went.
    pub(crate) gone: Option<Owner>,
    pub(crate) copy: Option<ShardCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Serves, and no move is in progress.
    Serving,
    /// Serves, and tracks changes for the destination.
    Moving(Arc<Moving>),
    /// No longer changes, not even by the expiry of sessions.
    Frozen(Arc<Frozen>),
    /// Being copied from another group.
    Staging(Arc<Staging>),
}

/// An outgoing move, as the source knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutgoingMove {
    pub(crate) epoch: Epoch,
    pub(crate) to: GroupRef,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Moving {
    pub(crate) departure: OutgoingMove,
    pub(crate) ceiling: Option<ChangeLimit>,
    /// The destination asked for the freeze while transactions were in progress, and had staged this change.
    /// No new transaction begins until they have ended.
    pub(crate) draining: Option<u64>,
    pub(crate) dirty: Dirty,
}

/// Limit on the number of changes to a moving copy, until the destination asks for the freeze again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ChangeLimit {
    /// Number of changes when the limit was set. It is raised only after the destination has staged these
    /// changes. Otherwise a destination that asks often would raise it faster than it pulls.
    pub(crate) set_at: u64,
    /// Maximum number of changes.
    pub(crate) changes_max: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frozen {
    pub(crate) departure: OutgoingMove,
    pub(crate) seal: Seal,
    pub(crate) dirty: Dirty,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Staging {
    pub(crate) from: GroupRef,
    pub(crate) at: Position,
    /// Number of times that the staged copy differed from its seal.
    pub(crate) mismatches: u64,
    /// Number of completed passes over the dirty index.
    pub(crate) rounds: u64,
    /// Number of the change at which the current pass ends.
    pub(crate) round_end: u64,
    /// Number of items left, according to the last chunk.
    pub(crate) left: u64,
    /// The last chunk came from a frozen copy, so the destination needn't ask for the freeze.
    pub(crate) sealed: bool,
}

/// A shard state without the data of its copy, for hashes and snapshots.
#[derive(Encode, Decode)]
pub(crate) struct StateRecord {
    pub(crate) fence: Epoch,
    pub(crate) gone: Option<Owner>,
    pub(crate) copy: Option<CopyRecord>,
}

#[derive(Encode, Decode)]
pub(crate) struct CopyRecord {
    pub(crate) epoch: Epoch,
    pub(crate) phase: PhaseRecord,
}

#[derive(Encode, Decode)]
pub(crate) enum PhaseRecord {
    Serving,
    Moving { departure: OutgoingMove, ceiling: Option<ChangeLimit>, draining: Option<u64>, changes: u64 },
    Frozen { departure: OutgoingMove, seal: Seal, changes: u64 },
    Staging(Staging),
}

/// The reason why a shard isn't served here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotServing {
    /// Another group owns the shard. Names the owner if the shard was ever here.
    Gone(Option<Owner>),
    /// The shard is being moved to this group, or a mirror has stopped it.
    Awaiting,
}

impl NotServing {
    pub(crate) fn refusal(self) -> Refusal {
        match self {
            NotServing::Gone(owner) => Refusal::WrongGroup { owner },
            NotServing::Awaiting => Refusal::Awaiting,
        }
    }

    /// The answer to another group about a transaction. For a frozen copy it names the destination, so the
    /// other group asks there.
    pub(crate) fn txn_answer(self) -> TxnAnswer {
        match self {
            NotServing::Gone(owner) => TxnAnswer::WrongGroup(owner),
            NotServing::Awaiting => TxnAnswer::Later,
        }
    }

    pub(crate) fn answer(self, shard: ShardId) -> Answer {
        match self {
            NotServing::Gone(owner) => Answer::WrongGroup { shard, owner },
            NotServing::Awaiting => Answer::Awaiting { shard },
        }
    }
}

impl Moving {
    /// Whether this many more changes are allowed now.
    fn has_room(&self, changes: u64) -> bool {
        let changes_max = self.ceiling.map_or(u64::MAX, |ceiling| ceiling.changes_max);
        self.dirty.changes().saturating_add(changes) <= changes_max
    }
}

impl OutgoingMove {
    fn owner(self) -> Owner {
        Owner { group: self.to, epoch: self.epoch }
    }
}

impl ShardState {
    /// The state of a shard that the group serves from the start of the cluster.
    pub(crate) fn genesis(shard: ShardId) -> ShardState {
        let copy = ShardCopy::new(shard, Epoch(1), Phase::Serving);
        ShardState { fence: Epoch(1), gone: None, copy: Some(copy) }
    }

    /// Like [`ShardState::genesis`], but the shard serves only after it was restored from a backup.
    pub(crate) fn awaiting_backup(shard: ShardId) -> ShardState {
        let copy = staging_copy(shard, Epoch(1), Staging::new(BACKUP, 0));
        ShardState { fence: Epoch(1), gone: None, copy: Some(copy) }
    }

    pub(crate) fn awaits_backup(&self) -> bool {
        matches!(&self.copy, Some(ShardCopy { phase: Phase::Staging(staging), .. }) if staging.from == BACKUP)
    }

    /// Adds records to a copy that awaits a backup. It serves after the last ones.
    pub(crate) fn restore(&mut self, is_last: bool, install: impl FnOnce(&mut Shard)) {
        let Some(copy) = &mut self.copy else { return };
        install(Arc::make_mut(&mut copy.shard));
        if is_last {
            copy.phase = Phase::Serving;
        }
    }

    /// The copy, if it serves.
    #[inline]
    pub(crate) fn serving(&self) -> Result<&Shard, NotServing> {
        let copy = self.current()?;
        if copy.is_stopped() { Err(NotServing::Awaiting) } else { Ok(&copy.shard) }
    }

    /// The copy, if this group is the present owner of the shard.
    #[inline]
    pub(crate) fn current(&self) -> Result<&ShardCopy, NotServing> {
        let Some(copy) = &self.copy else { return Err(NotServing::Gone(self.gone)) };
        match &copy.phase {
            Phase::Serving | Phase::Moving(_) => Ok(copy),
            Phase::Frozen(_) if mutants::is_on(Mutant::FrozenAnswersReads) => Ok(copy),
            Phase::Frozen(frozen) => Err(NotServing::Gone(Some(frozen.departure.owner()))),
            Phase::Staging(_) => Err(NotServing::Awaiting),
        }
    }

    /// Whether a key can be removed now. A moving copy may have to wait for its destination.
    pub(crate) fn has_room(&self) -> bool {
        match self.copy.as_ref().map(|copy| &copy.phase) {
            Some(Phase::Moving(moving)) => moving.has_room(1),
            Some(Phase::Serving | Phase::Frozen(_) | Phase::Staging(_)) | None => true,
        }
    }

    /// The led time at which the next key or a pause expires, in ms. Keys expire only in a copy that serves.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        let copy = self.current().ok()?;
        if copy.is_stopped() { copy.paused_until() } else { copy.shard.expires_at() }
    }

    /// The copy for changes, if it serves. The caller must update the digest of all shard states.
    pub(crate) fn open(&mut self) -> Result<Open<'_>, NotServing> {
        self.serving()?;
        self.copy.as_mut().map(ShardCopy::open).ok_or(NotServing::Gone(self.gone))
    }

    /// The outgoing move of the copy, if there is one.
    pub(crate) fn departure(&self) -> Option<OutgoingMove> {
        match &self.copy.as_ref()?.phase {
            Phase::Moving(moving) => Some(moving.departure),
            Phase::Frozen(frozen) => Some(frozen.departure),
            Phase::Serving | Phase::Staging(_) => None,
        }
    }

    /// Epoch of the copy, if it serves or has served.
    fn owned(&self) -> Option<Epoch> {
        let copy = self.copy.as_ref()?;
        match copy.phase {
            Phase::Serving | Phase::Moving(_) | Phase::Frozen(_) => Some(copy.epoch),
            Phase::Staging(_) => None,
        }
    }

    /// Whether the copy serves and has transactions in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.serving().is_ok_and(|shard| !shard.txns().is_idle())
    }

    /// Whether the copy serves and records its changes.
    pub(crate) fn is_watched(&self) -> bool {
        self.serving().is_ok_and(|shard| shard.data().changelog.is_some())
    }

    /// The changelog of the copy, in any phase.
    pub(crate) fn changelog(&self) -> Option<&Changelog> {
        self.copy.as_ref()?.shard.data().changelog.as_deref()
    }

    /// Like [`Changelog::forget`], if the copy has a changelog.
    pub(crate) fn forget_changes(&mut self, through: u64, free_bytes: u64) {
        if let Some(copy) = &mut self.copy {
            Arc::make_mut(&mut copy.shard).forget_changes(through, free_bytes);
        }
    }

    /// Stops recording changes. Returns those that were recorded.
    pub(crate) fn take_changelog(&mut self) -> Option<Box<Changelog>> {
        Arc::make_mut(&mut self.copy.as_mut()?.shard).take_changelog()
    }

    /// Whether the copy waits for its transactions to end before it freezes.
    pub(crate) fn is_draining(&self) -> bool {
        let phase = self.copy.as_ref().map(|copy| &copy.phase);
        matches!(phase, Some(Phase::Moving(moving)) if moving.draining.is_some())
    }

    /// Whether the copy was waiting for its transactions to end before it freezes, and they have ended.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_draining() && self.copy.as_ref().is_some_and(ShardCopy::may_freeze)
    }

    pub(crate) fn is_staging(&self) -> bool {
        matches!(&self.copy, Some(ShardCopy { phase: Phase::Staging(_), .. }))
    }

    /// The shard state with all its digests recomputed from scratch.
    pub(crate) fn recomputed(&self) -> ShardState {
        let copy = self.copy.as_ref().map(|copy| {
            let shard = &copy.shard;
            let dirty = copy.phase.dirty().map(|dirty| dirty.recomputed(shard.id()));
            let txns = shard.txns().recomputed(shard.id());
            let mut data = shard.data().clone();
            let sessions = shard.sessions().clone();
            data.changelog = data.changelog.map(|changelog| Box::new(changelog.recomputed()));
            let mut again = Shard::from_parts(shard.id(), data, sessions, txns);
            again.set_offset_ms(shard.offset_ms());
            let phase = copy.phase.record().into_phase(dirty.unwrap_or_default());
            ShardCopy { epoch: copy.epoch, shard: Arc::new(again), phase, mirror: copy.mirror.clone() }
        });
        ShardState { fence: self.fence, gone: self.gone, copy }
    }

    fn is_untouched(&self) -> bool {
        self.fence == Epoch(0) && self.gone.is_none() && self.copy.is_none()
    }

    /// The shard state without the data of its copy. `None` if the shard state was never used.
    pub(crate) fn record(&self) -> Option<StateRecord> {
        let copy =
            self.copy.as_ref().map(|copy| CopyRecord { epoch: copy.epoch, phase: copy.phase.record() });
        (!self.is_untouched()).then_some(StateRecord { fence: self.fence, gone: self.gone, copy })
    }

    /// Hash and size of everything in the shard state. The time doesn't depend on the size of the copy.
    pub(crate) fn digest(&self, shard: ShardId) -> StateDigest {
        let mut digest = StateDigest::default();
        if let Some(record) = self.record() {
            digest.add(hash_bytes(Table::ShardState, shard, &codec::encode(&record)), 0);
        }
        if let Some(copy) = &self.copy {
            digest.replace(StateDigest::default(), copy.shard.digest_with_changelog());
            if copy.shard.offset_ms() != 0 {
                let offset_ms = copy.shard.offset_ms().cast_unsigned();
                digest.add(hash_numbers(Table::Time, shard, [offset_ms]), 0);
            }
            if let Some(dirty) = copy.phase.dirty() {
                digest.replace(StateDigest::default(), dirty.digest());
            }
            if let Some(mirror) = &copy.mirror {
                digest.replace(StateDigest::default(), mirror.digest);
            }
        }
        digest
    }

    /// The next pull for a staging copy.
    pub(crate) fn duty(&self, shard: ShardId, limits: &Limits) -> Option<Duty> {
        let copy = self.copy.as_ref()?;
        let Phase::Staging(staging) = &copy.phase else { return None };
        if staging.mismatches >= MISMATCHES_MAX || staging.from == BACKUP {
            return None;
        }
        let at = staging.at.clone();
        // Ask for the freeze when the pause would be short, or when more passes are unlikely to catch up.
        let little = staging.left <= limits.handoff_freeze_lag;
        let freeze =
            at.base.has_tables() && !staging.sealed && (little || staging.rounds >= limits.handoff_rounds);
        Some(Duty {
            shard,
            epoch: copy.epoch,
            from: staging.from,
            start: at.is_start(),
            freeze: freeze.then_some(at.staged),
            at,
        })
    }

    /// The status of the copy, as shown to users.
    pub(crate) fn status(&self, shard: ShardId) -> Option<CopyStatus> {
        let copy = self.copy.as_ref()?;
        let tables = &copy.shard;
        let mut status = CopyStatus {
            shard,
            epoch: copy.epoch,
            phase: copy.phase.word(),
            other: self.departure().map(|departure| (departure.epoch, departure.to)),
            keys: tables.data().pairs.len() as u64,
            sessions: tables.sessions().rows.len() as u64,
            bytes: tables.digest().bytes,
            revision: tables.data().revision,
            changes: copy.phase.dirty().map_or(0, |dirty| dirty.changes()),
            left: copy.phase.dirty().map_or(0, |dirty| dirty.items()),
            mismatches: 0,
        };
        if let ShardCopy { epoch, phase: Phase::Staging(staging), .. } = copy {
            // Until the tables are staged, the source also counts what is already here.
            let here = if staging.at.base.has_tables() { 0 } else { status.keys + status.sessions };
            status.other = Some((*epoch, staging.from));
            status.changes = staging.at.staged;
            status.left = staging.left.saturating_sub(here);
            status.mismatches = staging.mismatches;
        }
        Some(status)
    }

    /// Executes a request if the copy serves, and updates the digest of all shard states. Whether the copy serves is
    /// checked here, in the same step that changes the data. A request that is refused because the copy
    /// doesn't serve leaves no trace.
    pub(crate) fn apply(
        &mut self,
        request: &Request<&[u8]>,
        head: &Head,
        context: &Context<'_>,
        digest: &mut StateDigest,
    ) -> Result<Reply, NotServing> {
        let may_write = |phase: &Phase| match phase {
            Phase::Serving => true,
            Phase::Frozen(_) => mutants::is_on(Mutant::FrozenTakesWrites),
            Phase::Moving(_) | Phase::Staging(_) => false,
        };
        // The usual case: no move is in progress, so only the shard's tables change.
        if let Some(copy) = &mut self.copy
            && may_write(&copy.phase)
            && !copy.is_stopped()
        {
            let shard = Arc::make_mut(&mut copy.shard);
            let before = shard.digest_with_changelog();
            let reply = shard.apply(request, head, context);
            digest.replace(before, shard.digest_with_changelog());
            return Ok(reply);
        }
        // A frozen or staging copy refuses the request (P8). That leaves a moving copy, which must track the change.
        self.serving()?;
        let before = self.digest(request.shard);
        let reply = self.apply_moving(request, head, context);
        digest.replace(before, self.digest(request.shard));
        reply
    }

    fn apply_moving(
        &mut self,
        request: &Request<&[u8]>,
        head: &Head,
        context: &Context<'_>,
    ) -> Result<Reply, NotServing> {
        let Some(ShardCopy { shard, phase: Phase::Moving(moving), .. }) = &mut self.copy else {
            return Err(NotServing::Gone(self.gone));
        };
        // Writers that are faster than the copy must wait, or the move would never end (P10).
        if !moving.has_room(CHANGES_MAX) {
            let busy = Reply::Refused(Refusal::Busy(BusyReason::Moving));
            if mutants::is_on(Mutant::RefusalRecorded) {
                Arc::make_mut(shard).record(head, context, Some(&busy));
            }
            return Ok(busy);
        }
        let (reply, changed) = Arc::make_mut(shard).apply_tracked(request, head, context);
        // The destination may have copied the key and the session rows already, so mark them to be sent again (P6, P9).
        let key = request.op.key().filter(|_| changed.key).map(|key| DirtyItem::Key(Key::from(key)));
        let row = changed.row.then_some(request.client);
        let rows = changed.swept.into_iter().flatten().chain(row).map(DirtyItem::Row);
        let moving = Arc::make_mut(moving);
        for item in rows.chain(key) {
            moving.dirty.touch(request.shard, item);
        }
        Ok(reply)
    }

    // The group that a shard leaves.

    /// Opens the dirty index of a serving copy, for a move that was neither started nor refused before.
    pub(crate) fn start(&mut self, departure: OutgoingMove) -> HandoffReply {
        let fence = self.fence;
        match &mut self.copy {
            Some(ShardCopy { phase: Phase::Moving(moving), .. })
                if moving.departure == departure && mutants::is_on(Mutant::CopyOnNewBase) =>
            {
                let moving = Arc::make_mut(moving);
                moving.dirty = Dirty::with_changes(moving.dirty.changes());
                HandoffReply::applied(None)
            }
            Some(ShardCopy { shard, phase: phase @ Phase::Serving, .. }) if departure.epoch > fence => {
                let mut dirty = Dirty::default();
                // These records are few, and aren't in the tables that are copied in key order.
                for (number, _) in shard.txns().records().filter(|(_, record)| !record.is_undecided()) {
                    dirty.touch(shard.id(), DirtyItem::Record(number));
                }
                let moving = Moving { departure, ceiling: None, draining: None, dirty };
                *phase = Phase::Moving(Arc::new(moving));
                // With the fence raised, a late duplicate of this command can't start the move again.
                self.fence = departure.epoch;
                HandoffReply::applied(None)
            }
            Some(_) | None => HandoffReply::NOTHING,
        }
    }

    /// Freezes a moving copy if little is left to send. Otherwise allows only half as many further changes as
    /// are still to be staged, until the destination asks again.
    pub(crate) fn freeze(
        &mut self,
        epoch: Epoch,
        staged: u64,
        limits: &Limits,
        log_time: LogTime,
    ) -> HandoffReply {
        let may_freeze = self.copy.as_ref().is_some_and(ShardCopy::may_freeze);
        let Some(ShardCopy { shard, phase, .. }) = &mut self.copy else { return HandoffReply::NOTHING };
        let Phase::Moving(moving) = phase else { return HandoffReply::NOTHING };
        if moving.departure.epoch != epoch {
            return HandoffReply::NOTHING;
        }
        if !may_freeze {
            // No new transaction begins. When the last one ends, the freeze is retried in the same step.
            let changed = moving.draining != Some(staged);
            Arc::make_mut(moving).draining = Some(staged);
            return HandoffReply { applied: changed, report: None };
        }
        let lag_max = limits.handoff_freeze_lag;
        let left = match shard.data().changelog {
            None => moving.dirty.left(staged, lag_max),
            // Each change of an item has to be sent, not only the latest.
            Some(_) => moving.dirty.changes().saturating_sub(staged),
        };
        // Little is left, so the pause will be short. From this entry on, the source serves neither reads nor writes,
        // and the destination can serve only with the seal that is made here (P8).
        if left <= lag_max {
            let seal = seal(shard, moving.dirty.changes(), log_time);
            let departure = moving.departure;
            let dirty = moving.dirty.clone();
            *phase = Phase::Frozen(Arc::new(Frozen { departure, seal, dirty }));
            return HandoffReply::applied(None);
        }
        // Too much is left. Keep serving, but limit the writers, so that the rest shrinks with each round.
        let drained = moving.draining.is_some();
        let moving = Arc::make_mut(moving);
        moving.draining = None;
        if moving.ceiling.is_some_and(|ceiling| staged < ceiling.set_at) {
            return HandoffReply { applied: drained, report: None };
        }
        let changes = moving.dirty.changes();
        let room = changes.saturating_sub(staged) / 2;
        moving.ceiling = Some(ChangeLimit { set_at: changes, changes_max: changes.saturating_add(room) });
        HandoffReply::applied(None)
    }

    /// Freezes a copy that was only waiting for its transactions to end, if they have ended.
    pub(crate) fn freeze_if_drained(&mut self, limits: &Limits, log_time: LogTime) {
        let Some(ShardCopy { phase: Phase::Moving(moving), .. }) = &self.copy else { return };
        if let Some(staged) = moving.draining {
            let epoch = moving.departure.epoch;
            self.freeze(epoch, staged, limits, log_time);
        }
    }

    /// Drops the frozen copy of a move after the destination has started to serve. Returns the dropped copy.
    pub(crate) fn release(&mut self, shard: ShardId, epoch: Epoch) -> (HandoffReply, Option<ShardCopy>) {
        let report = Report::Released { shard, epoch };
        match (&self.copy, self.departure()) {
            (Some(ShardCopy { phase: Phase::Frozen(_), .. }), Some(departure))
                if departure.epoch == epoch =>
            {
                // Keep the new owner, to redirect clients that still call this group.
                self.gone = Some(departure.owner());
                (HandoffReply::applied(Some(report)), self.copy.take())
            }
            (Some(_), _) if mutants::is_on(Mutant::ReleaseWithoutEpoch) => {
                (HandoffReply::applied(Some(report)), self.copy.take())
            }
            // The order is a duplicate. Report again, because the first report may have been lost.
            (None, _) if self.fence >= epoch => (HandoffReply::holds(report), None),
            // This copy came with a later move, so the copy of this move was dropped before.
            (Some(copy), _) if copy.epoch > epoch => (HandoffReply::holds(report), None),
            (Some(_) | None, _) => (HandoffReply::NOTHING, None),
        }
    }

    /// Cancels a move, unless it is too late for that. Returns the phase with the dropped dirty index, if
    /// there was one.
    pub(crate) fn cancel(&mut self, shard: ShardId, epoch: Epoch) -> (HandoffReply, Option<Phase>) {
        let report = Report::Cancelled { shard, epoch };
        let declined = self.declined(epoch);
        let fence = self.fence;
        match &mut self.copy {
            // Too late: the destination may serve already, so only it can give the move up (P8).
            Some(ShardCopy { phase: Phase::Frozen(frozen), .. }) if frozen.departure.epoch == epoch => {
                (HandoffReply::holds(Report::Frozen { shard, epoch }), None)
            }
            Some(ShardCopy { phase: phase @ Phase::Moving(_), .. }) if epoch >= fence => {
                let dropped = mem::replace(phase, Phase::Serving);
                self.fence = epoch;
                (HandoffReply::applied(Some(report)), Some(dropped))
            }
            // The move hasn't started here. Raise the fence, so that a late `Start` has no effect.
            Some(ShardCopy { phase: Phase::Serving, .. }) if epoch > fence => {
                self.fence = epoch;
                (HandoffReply::applied(Some(report)), None)
            }
            Some(_) if declined => (HandoffReply::holds(report), None),
            None if self.gone.is_some_and(|owner| owner.epoch == epoch) => {
                (HandoffReply::holds(Report::Released { shard, epoch }), None)
            }
            Some(_) | None => (HandoffReply::NOTHING, None),
        }
    }

    /// Makes a frozen copy serve again, because the destination of the move never will. Returns the phase
    /// with the dropped dirty index.
    pub(crate) fn thaw(&mut self, shard: ShardId, epoch: Epoch) -> (HandoffReply, Option<Phase>) {
        let report = Report::Cancelled { shard, epoch };
        let declined = self.declined(epoch);
        match &mut self.copy {
            Some(ShardCopy { phase: phase @ Phase::Frozen(_), .. }) if departs(phase, epoch) => {
                let dropped = mem::replace(phase, Phase::Serving);
                (HandoffReply::applied(Some(report)), Some(dropped))
            }
            Some(_) if declined => (HandoffReply::holds(report), None),
            Some(_) | None => (HandoffReply::NOTHING, None),
        }
    }

    /// Whether the move is refused for good: a copy older than the move serves here and isn't leaving with
    /// it.
    fn declined(&self, epoch: Epoch) -> bool {
        let leaves_with = self.departure().map(|departure| departure.epoch);
        let since = self.current().ok().and(self.owned());
        since.is_some_and(|since| since < epoch) && epoch <= self.fence && leaves_with != Some(epoch)
    }

    // The group that a shard comes to.

    /// Opens a staging copy for a move that was neither opened nor refused before. Does nothing while another
    /// copy still serves here or isn't released. Replaces a staging copy of an earlier move. Returns the
    /// dropped copy.
    pub(crate) fn stage(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        from: GroupRef,
    ) -> (HandoffReply, Option<ShardCopy>) {
        // The move is complete, but the shardmaster doesn't know yet.
        if self.owned() == Some(epoch) {
            return (HandoffReply::holds(Report::Moved { shard, epoch }), None);
        }
        // There is room for only one copy, and the one that is here may still be needed.
        if self.owned().is_some() {
            return (HandoffReply::NOTHING, None);
        }
        if epoch <= self.fence {
            // A copy that has stopped staging is abandoned, and this is reported to the shardmaster.
            let is_progressing = |copy: &ShardCopy| match &copy.phase {
                Phase::Staging(staging) => copy.epoch == epoch && staging.mismatches < MISMATCHES_MAX,
                Phase::Serving | Phase::Moving(_) | Phase::Frozen(_) => false,
            };
            return if self.copy.as_ref().is_some_and(is_progressing) {
                (HandoffReply::NOTHING, None)
            } else {
                self.abandon(shard, epoch)
            };
        }
        // The move is new. Its empty copy gives the group's leader the duty to pull.
        self.fence = epoch;
        let copy = staging_copy(shard, epoch, Staging::new(from, 0));
        (HandoffReply::applied(None), self.copy.replace(copy))
    }

    /// Drops the staging copy of a move, and never opens one for it again. Returns the dropped copy.
    pub(crate) fn abandon(&mut self, shard: ShardId, epoch: Epoch) -> (HandoffReply, Option<ShardCopy>) {
        let report = Report::Abandoned { shard, epoch };
        match &self.copy {
            // Too late: the copy serves already, so the source must never serve again (P8).
            Some(_) if self.owned() == Some(epoch) => {
                return (HandoffReply::holds(Report::Moved { shard, epoch }), None);
            }
            // An older copy that isn't released yet has nothing to do with a later move to this group.
            Some(ShardCopy { phase: Phase::Frozen(frozen), .. }) if frozen.departure.epoch < epoch => {
                let applied = epoch > self.fence;
                self.fence = self.fence.max(epoch);
                return (HandoffReply { applied, report: Some(report) }, None);
            }
            // A group that serves the shard isn't the destination.
            Some(_) if self.owned().is_some() => return (HandoffReply::NOTHING, None),
            Some(_) | None => {}
        }
        // The fence keeps a late `Stage` from opening the copy again. So the source may safely thaw (P8).
        let opened = self.copy.as_ref().is_some_and(|copy| copy.epoch <= epoch);
        if epoch > self.fence || opened {
            self.fence = self.fence.max(epoch);
            return (HandoffReply::applied(Some(report)), self.copy.take());
        }
        // If another copy served here later, the copy of this move may have served before it.
        if self.gone.is_some_and(|owner| owner.epoch >= epoch) {
            (HandoffReply::NOTHING, None)
        } else {
            (HandoffReply::holds(report), None)
        }
    }

    /// Installs a chunk that continues from the position of the staged copy. After the last chunk, the copy
    /// starts to serve if it agrees with the seal. Returns the log time of the source if it agrees, and the
    /// dropped copy if it doesn't. `led_ms` is the group's led time.
    pub(crate) fn take_chunk(
        &mut self,
        mut chunk: Chunk,
        limits: &Limits,
        shards: u16,
        led_ms: u64,
    ) -> (HandoffReply, Option<LogTime>, Option<ShardCopy>) {
        let nothing = (HandoffReply::NOTHING, None, None);
        let id = chunk.shard;
        let epoch = chunk.epoch;
        let Some(ShardCopy { epoch: found, shard, phase, mirror }) = &mut self.copy else { return nothing };
        let Phase::Staging(staging) = phase else { return nothing };
        // Only the chunk that continues at the staged position counts. So a late or repeated one has no effect.
        let is_next = *found == epoch && staging.at == chunk.from && staging.mismatches < MISMATCHES_MAX;
        let countable = |seal: &Seal| seal.revision.max(seal.tickets).max(seal.changes_end) <= COUNT_MAX;
        let fits = is_next && chunk.seal.as_deref().is_none_or(countable);
        if !fits || !chunk.items.iter().all(|item| is_valid(item, id, limits, shards)) {
            return nothing;
        }
        let copy = Arc::make_mut(shard);
        let changelog = chunk.changelog();
        if let Some(shard_ms) = chunk.shard_ms()
            && !mutants::is_on(Mutant::ShardTimeLeftBehind)
        {
            // Shard time goes on as if the shard hadn't moved.
            copy.set_offset_ms(shard_ms.cast_signed().saturating_sub(led_ms.cast_signed()));
        }
        // The items and the position change in the same entry, so a new leader continues exactly here.
        for item in mem::take(&mut chunk.items) {
            match item {
                Item::Mirror(state) => *mirror = Some(Mirrored::new(id, *state, None)),
                item => copy.install(item),
            }
        }
        Arc::make_mut(staging).advance(&chunk);
        let Some(seal) = chunk.seal.as_ref().filter(|_| chunk.is_last()) else {
            return (HandoffReply::applied(None), None, None);
        };
        // The last chunk has the seal, which proves that the source has stopped serving (P8). Equal digests show that
        // no write was lost on the way (P6).
        copy.set_scalars(seal.revision, sweep(seal), seal.tickets);
        if copy.digest().hash == seal.digest {
            copy.finish_changelog(changelog, led_ms.saturating_add(CHANGELOG_KEEP_MS));
            *phase = Phase::Serving;
            let report = Report::Moved { shard: id, epoch };
            return (HandoffReply::applied(Some(report)), Some(seal.log_time), None);
        }
        // The copy differs from the source. Drop it, and copy the shard again from the start.
        let again = Staging::new(staging.from, staging.mismatches.saturating_add(1));
        let dropped = self.copy.replace(staging_copy(id, epoch, again));
        (HandoffReply::applied(None), None, dropped)
    }
}

impl Phase {
    fn word(&self) -> CopyPhase {
        match self {
            Phase::Serving => CopyPhase::Serving,
            Phase::Moving(_) => CopyPhase::Moving,
            Phase::Frozen(_) => CopyPhase::Frozen,
            Phase::Staging(_) => CopyPhase::Staging,
        }
    }

    pub(crate) fn dirty(&self) -> Option<&Dirty> {
        match self {
            Phase::Moving(moving) => Some(&moving.dirty),
            Phase::Frozen(frozen) => Some(&frozen.dirty),
            Phase::Serving | Phase::Staging(_) => None,
        }
    }

    fn record(&self) -> PhaseRecord {
        match self {
            Phase::Serving => PhaseRecord::Serving,
            Phase::Moving(moving) => {
                let Moving { departure, ceiling, draining, dirty } = &**moving;
                let departure = *departure;
                let ceiling = *ceiling;
                let draining = *draining;
                PhaseRecord::Moving { departure, ceiling, draining, changes: dirty.changes() }
            }
            Phase::Frozen(frozen) => PhaseRecord::Frozen {
                departure: frozen.departure,
                seal: frozen.seal.clone(),
                changes: frozen.dirty.changes(),
            },
            Phase::Staging(staging) => PhaseRecord::Staging(Staging::clone(staging)),
        }
    }
}

impl Staging {
    fn new(from: GroupRef, mismatches: u64) -> Staging {
        Staging { from, at: Position::default(), mismatches, rounds: 0, round_end: 0, left: 0, sealed: false }
    }

    /// Advances to the position after the chunk.
    fn advance(&mut self, chunk: &Chunk) {
        let changes_end = chunk.changes_end;
        if chunk.to.base.has_tables() {
            let is_only_changelog =
                matches!(chunk.to.base, CopyPosition::Changelog(_)) && chunk.to.staged == self.at.staged;
            if !self.at.base.has_tables() {
                self.round_end = changes_end;
            } else if chunk.to.staged >= self.round_end && !is_only_changelog {
                self.rounds = self.rounds.saturating_add(1);
                self.round_end = changes_end;
            }
        }
        self.at = chunk.to.clone();
        self.left = chunk.left;
        self.sealed = chunk.seal.is_some();
    }
}

impl PhaseRecord {
    /// Number of changes in the dirty index. `None` in a phase without one.
    pub(crate) fn changes(&self) -> Option<u64> {
        match self {
            PhaseRecord::Moving { changes, .. } | PhaseRecord::Frozen { changes, .. } => Some(*changes),
            PhaseRecord::Serving | PhaseRecord::Staging(_) => None,
        }
    }

    /// The phase with this dirty index. Phases that have none ignore it.
    pub(crate) fn into_phase(self, dirty: Dirty) -> Phase {
        match self {
            PhaseRecord::Serving => Phase::Serving,
            PhaseRecord::Moving { departure, ceiling, draining, changes: _ } => {
                Phase::Moving(Arc::new(Moving { departure, ceiling, draining, dirty }))
            }
            PhaseRecord::Frozen { departure, seal, changes: _ } => {
                Phase::Frozen(Arc::new(Frozen { departure, seal, dirty }))
            }
            PhaseRecord::Staging(staging) => Phase::Staging(Arc::new(staging)),
        }
    }
}

fn departs(phase: &Phase, epoch: Epoch) -> bool {
    matches!(phase, Phase::Frozen(frozen) if frozen.departure.epoch == epoch)
}

fn seal(shard: &Shard, changes_end: u64, log_time: LogTime) -> Seal {
    let sweep = shard.sessions().sweep;
    Seal {
        digest: shard.digest().hash,
        revision: shard.data().revision,
        sweep: (sweep.after, sweep.lowest),
        oldest: sweep.oldest,
        log_time,
        tickets: shard.txns().tickets(),
        changes_end,
    }
}

fn staging_copy(shard: ShardId, epoch: Epoch, staging: Staging) -> ShardCopy {
    ShardCopy::new(shard, epoch, Phase::Staging(Arc::new(staging)))
}

fn sweep(seal: &Seal) -> Sweep {
    let (after, lowest) = seal.sweep;
    Sweep { after, lowest, oldest: seal.oldest }
}

pub(crate) fn is_valid(item: &Item, shard: ShardId, limits: &Limits, shards: u16) -> bool {
    match item {
        Item::Key { key, value } => {
            let value_bytes_max = limits.value_bytes_max;
            key.len() as u64 <= limits.key_bytes_max
                && value.as_ref().is_none_or(|(version, rest)| are_parts(*version, rest, value_bytes_max))
                && shard_of(key, shards) == shard
        }
        Item::Row { row, .. } => row.as_ref().is_none_or(SessionRow::is_ordered),
        Item::Record { number, record } => {
            record.as_ref().is_none_or(|bytes| is_record_that_moves(*number, bytes))
        }
        Item::Mirror(_) => true,
        Item::ShardTime(shard_ms) => *shard_ms <= COUNT_MAX,
        Item::Change(change) => {
            let previous = change.previous.as_ref();
            change.key.len() as u64 <= limits.key_bytes_max
                && (1..=COUNT_MAX).contains(&change.version)
                && previous.is_none_or(|(version, _)| *version <= COUNT_MAX)
                && shard_of(&change.key, shards) == shard
        }
        Item::Changelog { floor, previous_after } => (*floor).max(previous_after.unwrap_or(0)) <= COUNT_MAX,
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::{Generation, GroupId};

    use super::*;

    /// The last chunk of an empty shard, with a matching digest and these counters in its seal.
    fn last_chunk(tickets: u64, revision: u64) -> Chunk {
        let shard = ShardId(0);
        let mut copy = Shard::new(shard);
        copy.set_scalars(revision, Sweep::default(), tickets);
        let Sweep { after, lowest, oldest } = Sweep::default();
        let seal = Seal {
            digest: copy.digest().hash,
            revision,
            sweep: (after, lowest),
            oldest,
            tickets,
            log_time: LogTime(1),
            changes_end: 0,
        };
        let to = Position { base: CopyPosition::Done, staged: 0 };
        let from = Position::default();
        let items = Vec::new();
        let seal = Some(Box::new(seal));
        Chunk { shard, epoch: Epoch(2), from, to, items, left: 0, changes_end: 0, seal }
    }

    #[test]
    fn a_copy_that_counted_too_far_never_serves() {
        let from = GroupRef { group: GroupId(1), generation: Generation(1) };
        for (tickets, revision, serves) in [(9, 9, true), (u64::MAX, 9, false), (9, u64::MAX - 1, false)] {
            let mut state = ShardState::default();
            state.stage(ShardId(0), Epoch(2), from);
            let (reply, ..) = state.take_chunk(last_chunk(tickets, revision), &Limits::default(), 4, 0);
            assert_eq!((reply.applied, state.serving().is_ok()), (serves, serves), "{tickets}, {revision}");
        }
    }
}
