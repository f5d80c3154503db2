//! Describes a node, its replicas and their logs for operators and for its handles. Nothing here changes a replica.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use paxos::ids::{GroupId, NodeId, Slot};
use paxos::message::{Command, Entry, Payload};
use paxos::quorum::NodeSet;
use paxos::replica::{FIRST_SLOT, Replica};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use wire::v1::CatchUpPhase;

use crate::node::api::{
    FIRST_START, Health, LogView, NodeStatus, PastLine, PublishedReplica, ReplicaStatus, SlotView,
};
use crate::node::digests::Standing;
use crate::node::driver::Driver;
use crate::node::group_replica::GroupReplica;
use crate::node::{divergence, following};

/// Maximum number of slots in a [`LogView`]. The node's thread builds the view, and serves nobody meanwhile.
const VIEW_SLOTS: u64 = 1000;

pub(super) fn status<S: NodeMachine>(driver: &Driver<S>) -> NodeStatus {
    let (health, condition) = health(driver);
    let reachable: Vec<NodeSet> =
        driver.hosted.iter().map(|hosted| hosted.replica.reachable_members()).collect();
    NodeStatus {
        node: driver.options.node,
        incarnation: driver.storage.directory.identity.incarnation(),
        cluster: driver.storage.genesis.as_ref().map(|g| g.cluster),
        boot: driver.storage.directory.identity.boot(),
        uptime_ms: driver.env().now().0.saturating_sub(driver.shared.started.0) / 1000,
        replicas: driver.hosted.iter().map(|hosted| replica_status(driver, hosted)).collect(),
        log_disk_bytes: driver.storage.log.disk_bytes(),
        disk: driver.capacity.space(),
        peers: driver.links.all.iter().map(|link| (link.peer, link.is_connected())).collect(),
        saturated_links: driver.links.saturated(),
        state_bytes_max: driver.options.bounds.state_bytes_max(),
        room_bytes: driver.capacity.room_for_replicas(&driver.storage.log),
        reclaimable_room_bytes: driver.capacity.room_for_reclaimable(&driver.storage.log),
        reachable: reachable.iter().flat_map(NodeSet::iter).collect(),
        health,
        condition,
    }
}

/// Updates the facts that handles read without a call.
pub(super) fn publish_leaders<S: NodeMachine>(driver: &Driver<S>) {
    let knows_group_reads = driver.links.blocker_of(Formats::GROUP_READS).is_none();
    driver.shared.knows_group_reads.store(knows_group_reads, Ordering::Relaxed);
    let now = driver.env().now();
    let leaders = driver.hosted.iter().enumerate().map(|(index, hosted)| PublishedReplica {
        instance: hosted.instance,
        leader: hosted.replica.leader_hint(),
        is_outvoted: hosted.is_outvoted(),
        is_disputed: hosted.standing == Standing::Disputed,
        may_supply: divergence::may_be_copied(driver, hosted, None),
        reads_as_follower: following::reads_as_follower(&driver.hosted, index, now),
    });
    let mut published = driver.shared.leaders.lock();
    if !leaders.clone().eq(published.iter().copied()) {
        *published = leaders.collect();
        driver.shared.updates.send_replace(());
    }
}

fn replica_status<S: NodeMachine>(driver: &Driver<S>, hosted: &GroupReplica<S>) -> ReplicaStatus {
    let now = driver.env().now();
    let stopped = !driver.hosted.is_voting() || hosted.is_outvoted();
    let reachable = hosted.replica.reachable_members();
    let is_reachable = |voter: &NodeId| *voter == hosted.replica.node() || reachable.contains(*voter);
    ReplicaStatus {
        group: hosted.instance.0,
        generation: hosted.instance.1,
        role: if stopped { "stopped" } else { hosted.replica.role_name() },
        leads: !stopped && hosted.replica.leading().is_some(),
        leader: hosted.replica.leader_hint(),
        waits_after_restart: hosted.replica.waits_after_restart(),
        promised: hosted.replica.promised(),
        chosen_end: hosted.replica.chosen_end(),
        applied_end: if hosted.catch_up.own.unloaded.is_some() {
            FIRST_SLOT
        } else {
            hosted.replica.applied_end()
        },
        compacted_end: hosted.replica.log().compacted_end(),
        durable_end: hosted.positions.durable_end,
        // Nobody can use the checkpoint of a stopped replica, so former members must not leave because of it (P6).
        checkpoint_end: if stopped { Slot::default() } else { hosted.positions.checkpoint_end },
        log_bytes: hosted.replica.log().bytes(),
        state_bytes: hosted.machine.state_bytes(),
        reclaimable_bytes: hosted.state().reclaimable_bytes(),
        room_bytes: driver.capacity.room_bytes(hosted.replica.voters()),
        log_time: hosted.machine.log_time().0,
        idle_ms: hosted.clock.idle_ms(now),
        voters: hosted.replica.voters().iter().collect(),
        reachable_voters: hosted.replica.voters().iter().filter(is_reachable).count(),
        queued_requests: hosted.writes.queue.len(),
        leader_changes: hosted.leader_changes,
        membership: hosted.replica.membership().clone(),
        state_hash: hosted.machine.state_hash(),
        divergence: hosted.divergence(),
        counts: hosted.state().counts(),
        catch_up: hosted
            .catch_up
            .report(hosted.instance)
            .filter(|report| report.phase() != CatchUpPhase::Done),
        not_gaining: hosted.catch_up.own.is_losing,
        slowdown: hosted.overload.slowdown(now),
        queue_wait_ms: if hosted.writes.queue.is_empty() { 0 } else { hosted.overload.queue_wait_ms() },
        refusals: hosted.writes.refusals(now),
    }
}

/// A voter that has no state. A member that doesn't vote yet begins without one, and nothing depends on it yet.
fn lost_replica<S: NodeMachine>(driver: &Driver<S>) -> Option<&GroupReplica<S>> {
    // An unloaded state counts as lost only after its snapshot has failed.
    let is_loading = |h: &GroupReplica<S>| {
        h.catch_up.report(h.instance).is_some_and(|it| it.phase() == CatchUpPhase::Loading)
    };
    let is_lost = |h: &GroupReplica<S>| !h.has_state() && !is_loading(h) && !h.is_outvoted();
    driver.hosted.iter().find(|h| is_lost(h) && h.replica.voters().contains(driver.options.node))
}

/// Returns the most serious problem, and a description that also names every diverged replica.
fn health<S: NodeMachine>(driver: &Driver<S>) -> (Health, String) {
    let (health, condition) = node_health(driver);
    let describe = |hosted: &GroupReplica<S>| Some(hosted.divergence()?.describe(hosted.instance.0));
    let diverged = driver.hosted.iter().filter_map(describe).collect::<Vec<_>>().join("; ");
    if diverged.is_empty() {
        (health, condition)
    } else if health == Health::Ok {
        (Health::Diverged, diverged)
    } else {
        (health, format!("{condition}; {diverged}"))
    }
}

fn node_health<S: NodeMachine>(driver: &Driver<S>) -> (Health, String) {
    if let Some(reason) = &driver.hosted.stop_reason {
        return (Health::NotVoting, reason.clone());
    }
    if driver.storage.genesis.is_none() {
        return (Health::FirstStart, FIRST_START.to_string());
    }
    if let Some(lost) = lost_replica(driver) {
        return (Health::StateLost, format!("{} lost its state and waits for a snapshot", lost.instance.0));
    }
    driver.capacity.lack_of_room(&driver.storage.log).unwrap_or_else(|| (Health::Ok, "ok".to_string()))
}

pub(super) fn past_trace<S: NodeMachine>(
    driver: &Driver<S>,
    group: Option<GroupId>,
    last: usize,
    with_slots: bool,
) -> Vec<PastLine> {
    let mut lines: Vec<PastLine> = driver.tracer.past.newest(group).take(last).collect();
    if with_slots {
        lines.extend(driver.tracer.slots.newest(driver.options.node, group).take(last));
        lines.sort_by_key(|line| Reverse(line.unix_us));
        lines.truncate(last);
    }
    lines.reverse();
    lines
}

pub(super) fn log_view<S: NodeMachine>(
    driver: &Driver<S>,
    group: GroupId,
    from: Slot,
    to: Slot,
    with_batches: bool,
) -> Option<LogView> {
    let index = driver.hosted.index_of(group)?;
    let events = match to.0.saturating_sub(from.0) {
        1 => driver.tracer.slots.describe(driver.options.node, group, from),
        _ => Vec::new(),
    };
    let replica = &driver.hosted[index].replica;
    let end = to.0.min(from.0.saturating_add(VIEW_SLOTS));
    Some(LogView {
        chosen_end: replica.chosen_end(),
        applied_end: replica.applied_end(),
        compacted_end: replica.log().compacted_end(),
        slots: (from.0..end).map(|slot| view_slot(replica, Slot(slot), with_batches)).collect(),
        events,
    })
}

fn view_slot(replica: &Replica<Payload>, slot: Slot, with_batch: bool) -> SlotView {
    let held = replica.log().get(slot);
    let vote = held.and_then(|h| h.vote.as_ref());
    let entry = held.and_then(|h| h.chosen.as_ref()).or(vote.map(|(_, entry)| entry));
    let state = if slot < replica.log().compacted_end() {
        "COMPACTED"
    } else if slot < replica.applied_end() {
        "APPLIED"
    } else if held.is_some_and(|h| h.chosen.is_some()) {
        "CHOSEN"
    } else if vote.is_some() {
        "ACCEPTED"
    } else {
        "EMPTY"
    };
    SlotView {
        slot,
        state,
        ballot: vote.map(|(ballot, _)| *ballot),
        entry: entry.map_or(String::new(), Entry::summary),
        bytes: entry.map_or(0, Entry::bytes),
        batch: match entry {
            Some(Entry::Batch(payload)) if with_batch && payload.bytes() > 0 => Some(payload.0.clone()),
            Some(Entry::Batch(_) | Entry::Noop | Entry::Membership(_)) | None => None,
        },
    }
}
