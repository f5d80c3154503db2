//! Changes the role of a shard.

use std::sync::Arc;

use paxos::mutants::{self, Mutant};

use crate::command::{Refusal, Reply, Request};
use crate::extensions::mirror::{Era, Fork, MirrorState, Mirrored, Role, RoleChange, Side};
use crate::handoff::ShardCopy;
use crate::limits::CHANGELOG_KEEP_MS;
use crate::store::Store;
use crate::txn::{Decision, RecordState, Step};

/// Applies a change, if the present role allows it. Returns whether it does.
pub(super) fn change(
    copy: &mut ShardCopy,
    state: &mut MirrorState,
    change: RoleChange,
    led_ms: u64,
    step: &mut Step<'_>,
) -> bool {
    let is_unused = copy.shard.data().revision == 0 && copy.shard.txns().is_idle();
    match (state.role, change) {
        (Role::Unpaired, RoleChange::Pair(pair, era)) if pair.side == Side::Source || is_unused => {
            let role = if pair.side == Side::Source { Role::Primary } else { Role::Secondary };
            let MirrorState { version, ballot, rounds, .. } = *state;
            let data_timeline = era.timeline;
            *state = MirrorState {
                pair,
                role,
                era,
                version,
                ballot,
                rounds,
                data_timeline,
                ..MirrorState::default()
            };
        }
        (Role::Primary, RoleChange::Pause(ms)) => {
            state.role = Role::Paused(copy.shard.time_ms(led_ms).saturating_add(ms))
        }
        (Role::Paused(_), RoleChange::Resume) => serve(copy, state, led_ms),
        (Role::Paused(_), RoleChange::Demote(synced_ms)) => {
            refuse_waiters(copy, step);
            *state = MirrorState { role: Role::Secondary, era: state.era.next(), synced_ms, ..*state };
        }
        (_, RoleChange::Promote(era, revision)) if era > state.era => {
            promote(copy, state, era, revision, led_ms)
        }
        (Role::Deposed, RoleChange::Rejoin) => state.role = Role::Secondary,
        (role, RoleChange::Unpair(id)) if !role.is_passive() || (is_unused && state.round.is_none()) => {
            *state = MirrorState { role: Role::Unpaired, era: state.era.next(), ..*state };
            state.pair.id = id;
        }
        _ => return false,
    }
    state.version = state.version.saturating_add(1);
    true
}

/// Stops a shard if its timeline is older than that of `era`.
pub(super) fn depose(copy: &mut ShardCopy, state: &mut MirrorState, era: Era, step: &mut Step<'_>) {
    if state.era.timeline < era.timeline {
        refuse_waiters(copy, step);
        Arc::make_mut(&mut copy.shard).take_changelog();
        let role = if mutants::is_on(Mutant::NoDeposedRole) { Role::Secondary } else { Role::Deposed };
        *state = MirrorState { role, era, version: state.version.saturating_add(1), synced_ms: 0, ..*state };
    }
}

/// Ends the pauses whose time is over, so that a lost `kvmirror` doesn't leave the primary stopped.
pub(crate) fn end_pauses(store: &mut Store, step: &mut Step<'_>) {
    let led_ms = store.led_time.ms;
    for id in store.with_expired_keys() {
        if store.owned_copy(id).is_none_or(|copy| copy.paused_until().is_none()) {
            continue;
        }
        store.change(id, |state| {
            let Some(copy) = &mut state.copy else { return };
            let mut state = copy.mirror_state();
            change(copy, &mut state, RoleChange::Resume, led_ms, step);
            copy.mirror = Some(Mirrored::new(id, state, None));
        });
        step.mark_unlocked(id);
    }
}

fn serve(copy: &mut ShardCopy, state: &mut MirrorState, led_ms: u64) {
    state.role = Role::Primary;
    // The commands that keep a changelog were ignored meanwhile.
    if copy.shard.data().changelog.is_some() {
        copy.open().watch(led_ms.saturating_add(CHANGELOG_KEEP_MS), false);
    }
}

fn promote(copy: &mut ShardCopy, state: &mut MirrorState, era: Era, first_revision: u64, led_ms: u64) {
    let shard = Arc::make_mut(&mut copy.shard);
    let revision = shard.data().revision;
    let is_fork = era.timeline != state.data_timeline;
    if is_fork && !mutants::is_on(Mutant::NoRevisionJump) {
        // Versions and fencing tokens of lost writes must not come again (P13), and old cursors must resync (P11).
        shard.set_scalars(revision.max(first_revision), shard.sessions().sweep, shard.txns().tickets());
        shard.take_changelog();
    }
    finish_round(copy, led_ms);
    if is_fork {
        state.fork =
            Some(Fork { timeline: state.data_timeline, revision, promoted_at: copy.shard.data().revision });
    }
    *state = MirrorState { era, data_timeline: era.timeline, is_copy: false, ..*state };
    serve(copy, state, led_ms);
}

/// Gives a copy the primary's shard time and pending writes, unless it has served since its last round. Only then are its
/// records those of the primary (P12, P17).
pub(crate) fn finish_round(copy: &mut ShardCopy, led_ms: u64) {
    let state = copy.mirror_state();
    let Some(round) = state.round.filter(|_| state.is_copy) else { return };
    if !mutants::is_on(Mutant::ShardTimeNotMirrored) {
        let offset_ms = round.contents.shard_ms.cast_signed().saturating_sub(led_ms.cast_signed());
        Arc::make_mut(&mut copy.shard).set_offset_ms(offset_ms);
    }
    install_pending_writes(copy, led_ms);
}

fn install_pending_writes(copy: &mut ShardCopy, led_ms: u64) {
    let txns = copy.shard.txns().clone();
    let mut open = copy.open();
    for (number, record) in txns.records() {
        if let RecordState::Decided { pending } = &record.state {
            for changes in pending.values().flat_map(Decision::changes) {
                open.install(changes, led_ms);
            }
        }
        open.set_record(number, None);
    }
}

/// Refuses the requests that wait in the shard, so that their clients go to the other cluster. Locks and decisions stay
/// until the next round, because the shard may serve again before it.
fn refuse_waiters(copy: &mut ShardCopy, step: &mut Step<'_>) {
    let txns = copy.shard.txns().clone();
    let mut open = copy.open();
    for (number, record) in txns.records() {
        if let RecordState::Undecided(undecided) = &record.state {
            open.set_record(number, None);
            for bundled in undecided.txns.iter() {
                step.reply_to(bundled, Reply::Refused(Refusal::Awaiting));
            }
        }
    }
    for parked in open.change_txns(|id, txns, digest| txns.unpark(id, digest)) {
        if let Ok(request) = Request::read(&parked.request) {
            step.reply(request.id(), Reply::Refused(Refusal::Awaiting));
        }
    }
}
