//! Carries out administrative requests and transfers of leadership, and stops the node.

use paxos::ids::{Ballot, GroupId, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, MembersProgress, Timer, TimerUpdate};
use paxos::quorum::{DesiredMembers, NodeSet};
use paxos::rsm::state_machine::StateMachine;
use tokio::sync::oneshot;

use crate::hosting::{MembersError, MembersReport, TransferError};
use crate::node::api::RefusedReason;
use crate::node::group_replica::GroupReplica;
use crate::node::{Node, Shutdown};

/// How long a stopping node waits for a new leader to take over, in µs. That is twice the default time limit of a transfer.
const STOP_US: u64 = 1_000_000;

impl<S: StateMachine> Node<S> {
    pub(crate) fn transfer(&mut self, group: GroupId, to: Option<NodeId>) -> Result<(), TransferError> {
        let index = self.index_of(group).ok_or(TransferError::UnknownGroup(group))?;
        let replica = &self.hosted[index].replica;
        if replica.leading().is_none() {
            return Err(TransferError::NotLeader {
                node: self.options.node,
                group,
                leader: replica.leader_hint(),
            });
        }
        if let Some(to) = to
            && (to == self.options.node || !replica.voters().contains(to))
        {
            return Err(TransferError::InvalidSuccessor { group, to });
        }
        let to = self.agreeing_successor(index, to)?;
        self.hand_over(index, to);
        Ok(())
    }

    /// Gives up the leadership of a replica if a full disk stops its writes, and another leader could accept them.
    pub(super) fn hand_over_if_full(&mut self, index: usize, now: MonotonicTime) {
        let is_full = self.capacity.disk_is_full(&self.log);
        let GroupReplica { instance: (group, _), replica, digests, succession, .. } = &mut self.hosted[index];
        let rooms = &self.network.rooms;
        let voters = replica.voters();
        // A replica that doesn't lead knows no able members.
        let able = replica.able_members();
        let reachable = replica.reachable_members();
        let has_space =
            |node: NodeId| if node == replica.node() { !is_full } else { !rooms.has_full_disk(node) };
        let storing: NodeSet =
            voters.iter().filter(|node| able.contains(*node) && has_space(*node)).collect();
        // A full follower answers heartbeats, so its leader stays although it lacks a quorum for writes.
        let needs_full_voter = !voters.is_quorum(&storing)
            && reachable.iter().any(|node| voters.contains(node) && !has_space(node));
        succession.on_measured(is_full || needs_full_voter, now);
        if !succession.is_due(now) || self.stopping.is_some() {
            return;
        }
        // A voter that this node doesn't reach has no leader, and sends pre-votes to all whom it does reach.
        let would_have_quorum = |candidate: &NodeId| {
            let would_store = |voter: &NodeId| {
                storing.contains(*voter)
                    || !reachable.contains(*voter) && rooms.has_pre_vote(*candidate, *voter)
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
            self.hand_over(index, Some(to));
        } else {
            tracing::warn!(%group, "the quorum needs a node with a full disk: stepping down");
            self.step_down(index, now);
        }
    }

    /// Ends a leadership whose proposals can't be chosen. A transfer would wait for them.
    fn step_down(&mut self, index: usize, now: MonotonicTime) {
        // The protocol allows any timer to fire early or late. Nobody answers between the two checks, so the second fails.
        // If the first begins a new ballot instead, the next attempt comes after the usual pause.
        for _ in 0..2 {
            self.step(index, Input::Expired(Timer::CheckQuorum));
        }
        // The other voters run first.
        let later =
            TimerUpdate::Set(Timer::Election, Delay::Exactly(2 * self.options.limits.election_max_us));
        self.hosted[index].timers.apply(later, now, &mut self.rng);
    }

    /// Starts a leadership transfer. An idle leader first logs the time since its last batch, because its successor
    /// can't count it (P12).
    fn hand_over(&mut self, index: usize, to: Option<NodeId>) {
        if self.stop_reason.is_none() && self.hosted[index].wakes_at().is_some() && self.may_propose(index) {
            self.propose_batch(index, 0, self.env().now());
        }
        self.step(index, Input::Transfer(to));
    }

    pub(crate) fn change_members(
        &mut self,
        group: GroupId,
        desired: Option<DesiredMembers>,
    ) -> Result<MembersReport, MembersError> {
        let index = self.index_of(group).filter(|_| self.stop_reason.is_none());
        let index = index.ok_or(MembersError::NotLeader(None))?;
        let replica = &self.hosted[index].replica;
        let Some(ballot) = replica.leading() else {
            return Err(MembersError::NotLeader(replica.leader_hint()));
        };
        let mut progress = MembersProgress::Done;
        if let Some(desired) = desired {
            progress = self.step_members(index, ballot, desired);
        }
        if let MembersProgress::NotLeader(leader) = progress {
            return Err(MembersError::NotLeader(leader));
        }
        let replica = &self.hosted[index].replica;
        let membership = replica.membership().clone();
        let dismisses_at = replica.dismisses_at();
        Ok(MembersReport { membership, progress, dismisses_at })
    }

    fn step_members(&mut self, index: usize, ballot: Ballot, desired: DesiredMembers) -> MembersProgress {
        let (request, now) = (desired.number(), self.env().now());
        if let Some(to) = self.hosted[index].succession.failed_successor(request, ballot, now) {
            return MembersProgress::HandingOver(to);
        }
        if let Some(standby) = self.doubted_standby(index, &desired) {
            return MembersProgress::Waiting(vec![(standby, Slot::default())]);
        }
        // A change names no formats, but it follows today's rules (P21).
        if self.mark(self.options.previous_formats).is_err() {
            return MembersProgress::Changing;
        }
        self.step(index, Input::ChangeMembers(desired));
        let progress = self.hosted[index].members_progress.take().unwrap_or(MembersProgress::NotLeader(None));
        if let MembersProgress::HandingOver(to) = progress {
            self.hosted[index].succession.on_leaving(request, ballot, to, now);
        }
        progress
    }

    pub(crate) fn save_members(&mut self, group: GroupId) {
        let Some(hosted) = self.index_of(group).map(|index| &self.hosted[index]) else { return };
        let since = hosted.replica.membership().since;
        let is_applied = !hosted.replica.state_lost() && hosted.replica.applied_end() > since;
        if is_applied && hosted.positions.checkpoint_end <= since && !self.checkpoints.is_writing {
            self.begin_checkpoint();
        }
    }

    pub(crate) fn begin_stop(&mut self, answer: oneshot::Sender<()>) {
        match &mut self.stopping {
            Some(shutdown) => shutdown.waiting.push(answer),
            None => {
                self.stopping =
                    Some(Shutdown { deadline: self.env().now().plus(STOP_US), waiting: vec![answer] });
                for index in 0..self.hosted.len() {
                    if self.hosted[index].can_hand_over()
                        && let Ok(to) = self.agreeing_successor(index, None)
                    {
                        self.hand_over(index, to);
                    }
                }
            }
        }
    }

    /// Whether leadership is transferred and all data is durable, or the time limit has been reached.
    pub(crate) fn has_stopped(&self) -> bool {
        let Some(shutdown) = &self.stopping else { return false };
        let leads = self.hosted.iter().any(GroupReplica::can_hand_over);
        let waits = !self.after_sync.is_empty() || !self.pending_changes.is_empty();
        let busy = leads || waits || self.hosted.iter().any(GroupReplica::has_callers);
        !busy || self.env().now() >= shutdown.deadline
    }

    /// Shuts down: answers all waiting callers, ends the streams, and closes the log.
    pub(crate) fn end(mut self) {
        self.network.write_memory(&self.options.data_dir);
        self.take_delayed_calls(self.env().now());
        let calls = self.inbox.calls.lock().take();
        for call in calls.into_iter().flatten() {
            self.take_call(call, self.env().now());
        }
        for hosted in &mut self.hosted {
            hosted.dismiss(RefusedReason::Stopping);
        }
        self.network.stopping.send_replace(true);
        self.links.close();
        let waiting = self.stopping.take().map_or(Vec::new(), |shutdown| shutdown.waiting);
        // The log and the directory lock are released once everything is dropped and a running checkpoint has
        // ended.
        drop(self);
        for answer in waiting {
            let _gone = answer.send(());
        }
    }
}
