//! Applies the commands of a mirror to a store: ballots, and the staging and installation of rounds.

use std::mem;
use std::sync::Arc;

use paxos::codec;
use paxos::mutants::{self, Mutant};
use paxos::rsm::formats::Formats;
use shardmaster::ids::ShardId;

use crate::extensions::mirror::read::{changed_keys, report};
use crate::extensions::mirror::{
    Action, MirrorCommand, MirrorReply, MirrorState, Mirrored, Part, Progress, RecordKey, Role, RoleChange,
    Round, Staged, roles,
};
use crate::handoff::{DirtyItem, Item, ShardCopy, is_valid};
use crate::key::Key;
use crate::limits::CHANGELOG_KEEP_MS;
use crate::session::Sweep;
use crate::shard::{COUNT_MAX, Shard};
use crate::store::Store;
use crate::txn::{Record, RecordState, Step, TxnCommand, is_well_formed};

/// Applies a command. Returns `None` if it is invalid.
pub(crate) fn apply(store: &mut Store, command: MirrorCommand, step: &mut Step<'_>) -> Option<MirrorReply> {
    let MirrorCommand { peer, ballot, log_time, actions } = command;
    let is_few = actions.len() <= usize::from(store.shard_count());
    if !is_few || log_time.0 > COUNT_MAX || !actions.iter().all(|(id, action)| fits(store, *id, action)) {
        return None;
    }
    let mut shards = Vec::new();
    let mut replaced = Vec::new();
    let led_ms = store.led_time.ms;
    for (id, action) in actions {
        let Some(copy) = store.owned_copy(id) else { continue };
        // Otherwise one round after another could keep the move from ending.
        if matches!(action, Action::Stage(_)) && copy.is_about_to_freeze() {
            continue;
        }
        let state = copy.mirror_state();
        if is_accepted(&state, peer, ballot, &action) {
            replaced.push((
                copy.mirror.clone(),
                matches!(action, Action::Install(_)).then(|| copy.shard.clone()),
            ));
            if let (Action::Change(version, RoleChange::Promote(..)), Some(round)) = (&action, state.round)
                && state.is_copy
                && *version == state.version
            {
                // The old primary has the same data, so the first round back needs no comparison.
                store.keep_as_base(round.cluster_snapshot);
            }
            store.change(id, |state| state.copy.as_mut().map(|copy| act(copy, ballot, action, led_ms, step)));
            if state.role != Role::Unpaired && !mutants::is_on(Mutant::LogTimeNotMirrored) {
                store.log_time = store.log_time.max(log_time);
            }
            step.mark_unlocked(id);
        }
        shards.extend(store.owned_copy(id).map(|copy| report(store, copy)));
    }
    replaced.retain(|(mirror, _)| mirror.as_ref().is_some_and(|mirror| mirror.staged.is_some()));
    store.discarded.put((!replaced.is_empty()).then_some(replaced));
    Some(MirrorReply { log_time: store.log_time, shards })
}

fn is_accepted(state: &MirrorState, peer: u128, ballot: u64, action: &Action) -> bool {
    match action {
        _ if state.role == Role::Unpaired => matches!(action, Action::Change(_, RoleChange::Pair(..))),
        _ if state.pair.peer != peer => false,
        Action::Depose(_) => true,
        _ => ballot >= state.ballot || mutants::is_on(Mutant::MirrorBallotIgnored),
    }
}

fn act(copy: &mut ShardCopy, ballot: u64, action: Action, led_ms: u64, step: &mut Step<'_>) {
    let mut state = copy.mirror_state();
    let mut staged = copy.staged().cloned();
    if ballot > state.ballot {
        state.ballot = ballot;
        state.heartbeat = 0;
    }
    let next_round = state.rounds.saturating_add(1);
    match action {
        Action::Claim(heartbeat) => state.heartbeat = state.heartbeat.max(heartbeat),
        Action::Stage(part) if state.role == Role::Secondary && part.round == next_round => {
            stage(&copy.shard, &mut staged, ballot, *part);
            if mutants::is_on(Mutant::InstalledWhenStaged) {
                install(copy, &mut state, &mut staged, led_ms);
            }
        }
        Action::Install(round) if round == next_round => install(copy, &mut state, &mut staged, led_ms),
        Action::Change(version, change)
            if version == state.version || mutants::is_on(Mutant::RoleVersionIgnored) =>
        {
            if roles::change(copy, &mut state, change, led_ms, step) {
                staged = None;
            }
        }
        Action::Depose(era) => roles::depose(copy, &mut state, era, step),
        Action::Stage(_) | Action::Install(_) | Action::Change(..) => {}
    }
    // A shard that refuses its first pairing keeps its state hash, as in old logs (P5).
    if state.version > 0 {
        copy.mirror = Some(Mirrored::new(copy.shard.id(), state, staged));
    }
}

fn stage(copy: &Shard, staged: &mut Option<Staged>, ballot: u64, part: Part) {
    if part.index == 0 && staged.as_ref().is_none_or(|staged| staged.progress.ballot != ballot) {
        *staged = Some(Staged::new(copy, Progress { ballot, ..Progress::default() }));
    }
    let Some(Staged { progress, shard }) = staged else { return };
    if (progress.ballot, progress.parts, progress.round) != (ballot, part.index, None) {
        return;
    }
    progress.parts = progress.parts.saturating_add(1);
    for item in part.items {
        progress.bytes = progress.bytes.saturating_add(item.bytes() as u64);
        shard.install(item);
    }
    let Some(round) = part.end else { return };
    let mut complete = shard.clone();
    complete.set_scalars(round.contents.revision, Sweep::default(), shard.txns().tickets());
    // A bug in finding the differences must not damage the only spare copy.
    if complete.records_hash() == round.contents.hash {
        *shard = complete;
        progress.round = Some(round);
    }
}

fn install(copy: &mut ShardCopy, state: &mut MirrorState, staged: &mut Option<Staged>, led_ms: u64) {
    let Some(Staged { progress: Progress { round: Some(round), .. }, mut shard }) =
        staged.take_if(|staged| staged.progress.round.is_some())
    else {
        return;
    };
    shard.prepend_changelog(copy.shard.data().changelog.clone());
    shard.finish_changelog(round.contents.changelog, led_ms.saturating_add(CHANGELOG_KEEP_MS));
    let old = mem::replace(&mut copy.shard, Arc::new(shard));
    if copy.phase.dirty().is_some() {
        let new = copy.shard.clone();
        let records = changed_keys(&old, &new).map(|key| match key {
            RecordKey::Pair(key) => DirtyItem::Key(Key::from(&key[..])),
            RecordKey::Session(client) => DirtyItem::Row(client),
        });
        let txns =
            old.txns().records().chain(new.txns().records()).map(|(number, _)| DirtyItem::Record(number));
        let mut open = copy.open();
        for item in records.chain(txns) {
            open.touch(|| item);
        }
    }
    state.rounds = state.rounds.saturating_add(1);
    state.round = Some(round);
    state.is_copy = true;
    state.data_timeline = round.era.timeline;
    state.synced_ms = round.taken_ms;
}

/// Whether an action is within the limits, and all its keys belong to the shard.
fn fits(store: &Store, shard: ShardId, action: &Action) -> bool {
    match action {
        Action::Stage(part) => {
            let is_countable =
                |Round { contents, .. }| contents.revision.max(contents.shard_ms) <= COUNT_MAX / 2;
            part.end.is_none_or(is_countable) && part.items.iter().all(|item| item_fits(store, shard, item))
        }
        Action::Change(_, RoleChange::Promote(_, revision)) => *revision <= COUNT_MAX / 2,
        Action::Claim(_) | Action::Install(_) | Action::Change(..) | Action::Depose(_) => true,
    }
}

fn item_fits(store: &Store, shard: ShardId, item: &Item) -> bool {
    if let Item::Record { record: Some(bytes), .. } = item
        && let Ok(Record { attempt, state: RecordState::Decided { pending }, .. }) = codec::decode(bytes)
        && !pending.into_values().all(|decision| {
            decision.formats() <= Formats::MIRRORS
                && is_well_formed(store, &TxnCommand::Decide { attempt, shard, decision })
        })
    {
        return false;
    }
    is_valid(item, shard, store.limits(), store.shard_count())
}
