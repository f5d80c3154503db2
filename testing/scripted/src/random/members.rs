//! Changes the members of the group, as the shardmaster and the nodes do: somebody asks the leader until the
//! group has the desired members, new members get a replica, and those that have left drop theirs.

use paxos::ids::{Incarnation, NodeId};
use paxos::io::Input;
use paxos::quorum::DesiredMembers;

use super::run::{Event, Log, Run};
use crate::violation::Violation;

impl Run {
    /// Draws other members, and begins to ask for them.
    pub(super) fn change_members(&mut self) {
        if self.plan.awaits_members && !self.has_desired_members() {
            return;
        }
        let nodes = self.nodes();
        let share = self.plan.members_per_mille;
        let mut members: Vec<NodeId> = nodes.iter().copied().filter(|_| self.prng.chance(share)).collect();
        if members.is_empty() {
            members.push(*self.prng.pick(&nodes));
        }
        let number = self.desired.as_ref().map_or(1, |desired| desired.number() + 1);
        let directories = members.iter().map(|node| (*node, Incarnation(u64::from(node.0))));
        let desired = DesiredMembers::new(number, directories);
        self.trace_line(|_| format!("---- members {members:?}, request {number}"));
        if self.desired.is_none() {
            self.at(1_000, Event::Members);
        }
        self.desired = desired;
    }

    /// Asks a leader for the next step, and lets nodes join and leave.
    pub(super) fn on_members(&mut self) -> Result<(), Violation> {
        let Some(desired) = self.desired.clone() else { return Ok(()) };
        let pause = self.prng.between(5_000, 200_000);
        self.at(pause, Event::Members);
        let leads = |node: &NodeId| self.group.replica(*node).is_some_and(|it| it.leading().is_some());
        let leaders: Vec<NodeId> = self.group.live().into_iter().filter(leads).collect();
        if !leaders.is_empty() {
            let leader = *self.prng.pick(&leaders);
            if self.pause_of(leader).is_none() {
                self.group.step(leader, Input::ChangeMembers(desired))?;
            }
        }
        let Some(membership) = self.group.membership() else { return Ok(()) };
        for node in membership.nodes() {
            if !self.group.node(node).hosts && (self.calm || self.prng.chance(300)) {
                let delay = self.delay_of_orders();
                self.at(delay, Event::Join(node, membership.clone()));
            }
        }
        for leader in leaders {
            self.dismiss(leader);
        }
        Ok(())
    }

    /// Lets a leader dismiss the nodes that aren't members, once its voters have checkpoints.
    fn dismiss(&mut self, leader: NodeId) {
        let Some(replica) = self.group.replica(leader) else { return };
        if let Some(voters) = self.group.unsafe_voters(replica.membership()) {
            for node in voters.iter() {
                self.begin_checkpoint(node, Log::Kept);
            }
            return;
        }
        for node in self.nodes() {
            let dismissal = self.group.dismissal(leader, node).filter(|_| self.group.node(node).hosts);
            if let Some(dismissal) = dismissal
                && (self.calm || self.prng.chance(300))
            {
                let delay = self.delay_of_orders();
                self.at(delay, Event::Leave(dismissal));
            }
        }
    }

    /// The time until a node learns that it joins or leaves. Sometimes the members have changed again by
    /// then.
    fn delay_of_orders(&mut self) -> u64 {
        let most = if !self.calm && self.prng.chance(300) { 2_000_000 } else { 10_000 };
        self.prng.below(most)
    }

    fn has_desired_members(&self) -> bool {
        let Some(desired) = &self.desired else { return true };
        let membership = self.group.membership().unwrap_or_default();
        membership.members.desired == desired.number()
            && *membership.voters().nodes() == desired.nodes()
            && membership.members.standbys.is_empty()
    }

    /// Whether the group has the desired members, and all others have dropped their replicas.
    pub(super) fn members_are_settled(&self) -> bool {
        let membership = self.group.membership().unwrap_or_default();
        let matches = |node: &NodeId| self.group.node(*node).hosts == membership.contains(*node);
        self.desired.is_none() || (self.has_desired_members() && self.nodes().iter().all(matches))
    }
}
