//! Transfers leaderships, and changes the members of groups.

use paxos::ids::{Ballot, GroupId, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, MembersProgress, Timer, TimerUpdate};
use paxos::quorum::{DesiredMembers, NodeSet};
use paxos::rsm::concerns::NodeMachine;

use crate::hosting::{MembersError, MembersReport, TransferError};
use crate::node::driver::Driver;
use crate::node::group_replica::GroupReplica;
use crate::node::{divergence, write_path};

pub(super) fn transfer<S: NodeMachine>(
    driver: &mut Driver<S>,
    group: GroupId,
    to: Option<NodeId>,
) -> Result<(), TransferError> {
    let index = driver.hosted.index_of(group).ok_or(TransferError::UnknownGroup(group))?;
    let replica = &driver.hosted[index].replica;
    if replica.leading().is_none() {
        return Err(TransferError::NotLeader {
            node: driver.options.node,
            group,
            leader: replica.leader_hint(),
        });
    }
    if let Some(to) = to
        && (to == driver.options.node || !replica.voters().contains(to))
    {
        return Err(TransferError::InvalidSuccessor { group, to });
    }
    let to = divergence::agreeing_successor(driver, index, to)?;
    hand_over(driver, index, to);
    Ok(())
}

/// Hands over all leaderships that another voter can take, because the node stops.
pub(super) fn hand_over_all<S: NodeMachine>(driver: &mut Driver<S>) {
    for index in 0..driver.hosted.len() {
        if driver.hosted[index].can_hand_over()
            && let Ok(to) = divergence::agreeing_successor(driver, index, None)
        {
            hand_over(driver, index, to);
        }
    }
}

/// Gives up the leadership of a replica if a full disk stops its writes, and another leader could accept them.
pub(super) fn hand_over_if_full<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    let is_full = driver.capacity.disk_is_full(&driver.storage.log);
    let GroupReplica { instance: (group, _), replica, digests, succession, .. } = &mut driver.hosted[index];
    let rooms = &driver.network.rooms;
    let voters = replica.voters();
    // A replica that doesn't lead knows no able members.
    let able = replica.able_members();
    let reachable = replica.reachable_members();
    let has_space = |node: NodeId| if node == replica.node() { !is_full } else { !rooms.has_full_disk(node) };
    let storing: NodeSet = voters.iter().filter(|node| able.contains(*node) && has_space(*node)).collect();
    // A full follower answers heartbeats, so its leader stays although it lacks a quorum for writes.
    let needs_full_voter =
        !voters.is_quorum(&storing) && reachable.iter().any(|node| voters.contains(node) && !has_space(node));
    succession.on_measured(is_full || needs_full_voter, now);
    if !succession.is_due(now) || driver.stop_deadline.is_some() {
        return;
    }
    // A voter that this node doesn't reach has no leader, and sends pre-votes to all whom it does reach.
    let would_have_quorum = |candidate: &NodeId| {
        let would_store = |voter: &NodeId| {
            storing.contains(*voter) || !reachable.contains(*voter) && rooms.has_pre_vote(*candidate, *voter)
        };
        voters.is_quorum(
            &voters.iter().filter(would_store).filter(|voter| !digests.differs_from(*voter)).collect(),
        )
    };
    let others = storing.iter().filter(|node| *node != replica.node() && !digests.differs_from(*node));
    let candidates: NodeSet = others.filter(would_have_quorum).collect();
    // The groups of this node begin with different candidates.
    let Some(to) = succession.choose(&candidates, index, now) else { return };
    if is_full {
        tracing::warn!(%group, %to, "the disk is full: transferring the leadership");
        hand_over(driver, index, Some(to));
    } else {
        tracing::warn!(%group, "the quorum needs a node with a full disk: stepping down");
        step_down(driver, index, now);
    }
}

/// Ends a leadership whose proposals can't be chosen. A transfer would wait for them.
fn step_down<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    // The protocol allows any timer to fire early or late. Nobody answers between the two checks, so the second fails.
    // If the first begins a new ballot instead, the next attempt comes after the usual pause.
    for _ in 0..2 {
        driver.step(index, Input::Expired(Timer::CheckQuorum));
    }
    // The other voters run first.
    let later = TimerUpdate::Set(Timer::Election, Delay::Exactly(2 * driver.options.limits.election_max_us));
    driver.hosted[index].timers.apply(later, now, &mut driver.rng);
}

/// Starts a leadership transfer. An idle leader first logs the time since its last batch, because its successor
/// can't count it (P12).
fn hand_over<S: NodeMachine>(driver: &mut Driver<S>, index: usize, to: Option<NodeId>) {
    if driver.hosted.is_voting()
        && driver.hosted[index].empty_batch_at().is_some()
        && write_path::may_propose(driver, index)
    {
        write_path::propose_batch(driver, index, 0, driver.env().now());
    }
    driver.step(index, Input::Transfer(to));
}

pub(super) fn change_members<S: NodeMachine>(
    driver: &mut Driver<S>,
    group: GroupId,
    desired: Option<DesiredMembers>,
) -> Result<MembersReport, MembersError> {
    let index = driver.hosted.index_of(group).filter(|_| driver.hosted.is_voting());
    let index = index.ok_or(MembersError::NotLeader(None))?;
    let replica = &driver.hosted[index].replica;
    let Some(ballot) = replica.leading() else {
        return Err(MembersError::NotLeader(replica.leader_hint()));
    };
    let mut progress = MembersProgress::Done;
    if let Some(desired) = desired {
        progress = step_members(driver, index, ballot, desired);
    }
    if let MembersProgress::NotLeader(leader) = progress {
        return Err(MembersError::NotLeader(leader));
    }
    let replica = &driver.hosted[index].replica;
    let membership = replica.membership().clone();
    let dismisses_at = replica.dismisses_at();
    Ok(MembersReport { membership, progress, dismisses_at })
}

fn step_members<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    ballot: Ballot,
    desired: DesiredMembers,
) -> MembersProgress {
    let (request, now) = (desired.number(), driver.env().now());
    if let Some(to) = driver.hosted[index].succession.failed_successor(request, ballot, now) {
        return MembersProgress::HandingOver(to);
    }
    if let Some(standby) = divergence::doubted_standby(driver, index, &desired) {
        return MembersProgress::Waiting(vec![(standby, Slot::default())]);
    }
    // A change names no formats, but it follows today's rules (P21).
    if driver.storage.directory.mark(driver.options.previous_formats).is_err() {
        return MembersProgress::Changing;
    }
    driver.step(index, Input::ChangeMembers(desired));
    let progress = driver.hosted[index].members_progress.take().unwrap_or(MembersProgress::NotLeader(None));
    if let MembersProgress::HandingOver(to) = progress {
        driver.hosted[index].succession.on_leaving(request, ballot, to, now);
    }
    progress
}
