//! Answers administrative requests, and stops the node.

use paxos::ids::{GroupId, NodeId, Slot};
use paxos::io::{Input, MembersProgress};
use paxos::quorum::{DesiredMembers, NodeSet};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use tokio::sync::oneshot;
use wire::v1::CatchUpPhase;

use crate::hosting::{MembersError, MembersReport, TransferError};
use crate::node::api::{FIRST_START, Health, LogView, NodeStatus, RefusedReason, ReplicaStatus};
use crate::node::capacity::reclaimable_bytes;
use crate::node::group_replica::GroupReplica;
use crate::node::{Node, Shutdown};
use crate::peers::outbound::Link;

/// How long a stopping node waits for a new leader to take over, in µs.
const STOP_US: u64 = 1_000_000;

impl<S: StateMachine> Node<S> {
    pub(crate) fn status(&self) -> NodeStatus {
        let stopped = self.stop_reason.is_some();
        let (health, condition) = self.health();
        let reachable: Vec<NodeSet> =
            self.hosted.iter().map(|hosted| hosted.replica.reachable_members()).collect();
        NodeStatus {
            node: self.options.node,
            incarnation: self.identity.incarnation(),
            cluster: self.genesis.as_ref().map(|g| g.cluster),
            boot: self.identity.boot(),
            uptime_ms: self.env().now().0.saturating_sub(self.started.0) / 1000,
            replicas: self
                .hosted
                .iter()
                .map(|hosted| ReplicaStatus {
                    room_bytes: self.capacity.room_bytes(hosted.replica.voters()),
                    reclaimable_bytes: reclaimable_bytes(&hosted.machine, &self.links),
                    ..hosted.status(stopped)
                })
                .collect(),
            log_disk_bytes: self.log.disk_bytes(),
            disk: self.capacity.space(),
            peers: self.links.all.iter().map(|link| (link.peer, link.is_connected())).collect(),
            saturated_links: self.links.saturated(),
            state_bytes_max: self.options.bounds.state_bytes_max(),
            room_bytes: self.capacity.room_for_replicas(&self.log),
            reclaimable_room_bytes: self.capacity.room_for_reclaimable(&self.log),
            reachable: reachable.iter().flat_map(NodeSet::iter).collect(),
            health,
            condition,
        }
    }

    /// A replica that should have a state but has none. A standby begins without one, and nothing depends on it yet.
    fn lost_replica(&self) -> Option<&GroupReplica<S>> {
        // An unloaded state counts as lost only after its snapshot has failed.
        let is_loading =
            |h: &GroupReplica<S>| h.catch_up_report().is_some_and(|it| it.phase() == CatchUpPhase::Loading);
        let is_lost = |h: &GroupReplica<S>| !h.has_state() && !is_loading(h);
        self.hosted.iter().find(|h| is_lost(h) && h.replica.voters().contains(self.options.node))
    }

    /// Returns the most serious problem, and its description.
    fn health(&self) -> (Health, String) {
        if let Some(reason) = &self.stop_reason {
            return (Health::NotVoting, reason.clone());
        }
        if self.genesis.is_none() {
            return (Health::FirstStart, FIRST_START.to_string());
        }
        if let Some(lost) = self.lost_replica() {
            return (
                Health::StateLost,
                format!("{} lost its state and waits for a snapshot", lost.instance.0),
            );
        }
        self.capacity.lack_of_room(&self.log).unwrap_or_else(|| (Health::Ok, "ok".to_string()))
    }

    pub(crate) fn log_view(
        &self,
        group: GroupId,
        from: Slot,
        to: Slot,
        with_batches: bool,
    ) -> Option<LogView> {
        let index = self.index_of(group)?;
        let events = match to.0.saturating_sub(from.0) {
            1 => self.events.describe(self.options.node, group, from),
            _ => Vec::new(),
        };
        Some(self.hosted[index].view(from, to, with_batches, events))
    }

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
        self.hand_over(index, to);
        Ok(())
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
        if replica.leading().is_none() {
            return Err(MembersError::NotLeader(replica.leader_hint()));
        }
        let mut progress = MembersProgress::Done;
        if let Some(desired) = desired {
            if let Some(old) = self.member_below(index, &desired) {
                return Err(MembersError::OldRelease(old));
            }
            self.step(index, Input::ChangeMembers(desired));
            let answer = self.hosted[index].members_progress.take();
            progress = answer.unwrap_or(MembersProgress::NotLeader(None));
        }
        if let MembersProgress::NotLeader(leader) = progress {
            return Err(MembersError::NotLeader(leader));
        }
        let replica = &self.hosted[index].replica;
        let (membership, dismisses_at) = (replica.membership().clone(), replica.dismisses_at());
        Ok(MembersReport { membership, progress, dismisses_at })
    }

    /// A present or desired member that isn't known to read changes of members. One that is to leave and isn't
    /// connected doesn't count, so that a node that is gone can be replaced. After the first change, all members are
    /// known to read them, also those that have never connected to this node.
    fn member_below(&self, index: usize, desired: &DesiredMembers) -> Option<NodeId> {
        let (membership, wanted) = (self.hosted[index].replica.membership(), desired.nodes());
        let is_up = |node: NodeId| self.links.get(node).is_some_and(Link::is_connected);
        let is_old = |node: NodeId| {
            let is_checked = membership.since > Slot(0) && membership.contains(node);
            node != self.options.node && !is_checked && self.network.formats_of(node) < Formats::MEMBERS
        };
        let leaving =
            membership.nodes().find(|node| !wanted.contains(*node) && is_old(*node) && is_up(*node));
        wanted.iter().find(|node| is_old(*node)).or(leaving)
    }

    pub(crate) fn save_members(&mut self, group: GroupId) {
        let Some(hosted) = self.index_of(group).map(|index| &self.hosted[index]) else { return };
        let since = hosted.replica.membership().since;
        let is_applied = !hosted.replica.state_lost() && hosted.replica.applied_end() > since;
        if is_applied && hosted.checkpoint_end <= since && !self.checkpoints.is_writing {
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
                    if self.hosted[index].can_hand_over() {
                        self.hand_over(index, None);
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
