//! Adds and removes replicas while the node runs. A vote counts only for one generation of a group and one
//! data directory.
//!
//! A new replica makes its first step only after the log record for it is durable. A replica is removed
//! immediately, but the request is answered only when its log record is durable. After a crash before that,
//! the replica still exists.
//!
//! A replica that joins an existing group has no state and says nothing about earlier slots. One that leaves
//! its group leaves its promise behind (P1). `paxos::replica::membership` explains why.

use std::sync::Arc;

use paxos::durable::Durable;
use paxos::ids::{Incarnation, NodeId, Slot};
use paxos::io::Input;
use paxos::limits::Limits;
use paxos::message::Payload;
use paxos::quorum::{Membership, NodeSet, Voters};
use paxos::replica::{Config, FIRST_SLOT, Recovered, Replica};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::state_machine::StateMachine;
use tokio::sync::oneshot;

use crate::checkpoint::CheckpointError;
use crate::genesis::Genesis;
use crate::hosting::{Dismissal, GroupInit, HostError, HostSpec, JoinSpec, Peer};
use crate::log::FrameNo;
use crate::node::Node;
use crate::node::api::RefusedReason;
use crate::node::group_replica::GroupReplica;
use crate::peers::addresses::AddressSource;
use crate::peers::outbound::Link;
use crate::record::{Departure, GroupInstance, HostedInstance, Joining, LogRecord, Replayed, ReplayedGroup};

/// Receives the result of such a request.
type HostAnswer = oneshot::Sender<Result<(), HostError>>;

/// A request to add or remove a replica. It takes effect once this log frame is durable.
pub(crate) struct PendingLifecycleChange {
    frame: FrameNo,
    /// The replica to start, if any.
    begins: Option<GroupInstance>,
    answer: HostAnswer,
}

impl<S: StateMachine> Node<S> {
    /// Restores the replicas of this node: those named in the log and, if this node is a founder, those of
    /// Genesis.
    pub(crate) fn recover_replicas(
        &mut self,
        genesis: &Genesis,
        replayed: Replayed,
        restarted: bool,
    ) -> Result<(), CheckpointError> {
        debug_assert!(self.hosted.is_empty(), "no replica runs before the recovery");
        let Replayed { mut groups, instances, .. } = replayed;
        self.instances = instances;
        self.instances.host_founded(genesis, self.options.node);
        // The log says which replicas the node has. States of other replicas in the checkpoint are skipped.
        let mut states = self.load_checkpoint(genesis)?;
        let instances: Vec<(GroupInstance, HostedInstance)> = self
            .instances
            .hosted
            .iter()
            .map(|(group, hosted)| ((*group, hosted.generation), hosted.clone()))
            .collect();
        for (instance, hosted) in instances {
            // The log has the promise, and the votes and chosen entries from `trimmed_end` on.
            let ReplayedGroup { durable, trimmed_end } = groups.remove(&instance).unwrap_or_default();
            // The checkpoint has the state up to `state_end`. Without one, the replica begins with the initial state.
            let state = states.remove(&instance.0);
            let (state_end, machine) =
                state.unwrap_or_else(|| (FIRST_SLOT, self.initial_state(genesis, instance)));
            let trimmed_end = trimmed_end.max(FIRST_SLOT);
            let membership = hosted.newest(machine.membership().cloned());
            // The log continues the state, unless `state_end` is below `trimmed_end`. Then the slots between them are
            // lost here: the replica keeps its promise and its votes, and fetches a snapshot before it serves (P6).
            let recovered = Recovered { durable, state_end, trimmed_end, restarted, membership };
            let mut hosted = self.start_replica(instance, hosted.voters(), recovered, machine);
            hosted.positions.checkpoint_end = state_end;
            self.observe(|observer, me| observer.recovered(me, instance, &hosted.replica, restarted));
            self.hosted.push(hosted);
        }
        // All other records in the log belong to removed replicas.
        for (group, generation) in groups.into_keys() {
            self.log.forget(group, generation);
        }
        Ok(())
    }

    /// Creates a replica. It hasn't made a step yet.
    pub(super) fn start_replica(
        &self,
        instance: GroupInstance,
        voters: Voters,
        recovered: Recovered<Payload>,
        machine: BatchedStateMachine<S>,
    ) -> GroupReplica<S> {
        let limits = &self.options.limits;
        // A node that no longer grants leases must still wait for those that it granted before the restart.
        let leases = limits.leases || limits.pre_vote && self.network.memory.lock().lease_us() > 0;
        let config =
            Arc::new(Config { me: self.options.node, voters, limits: Limits { leases, ..limits.clone() } });
        // The first write to the log after a start begins a segment, whose State record has this end. That record keeps
        // the next recovery from taking the votes below it for chosen (P4).
        let durable_end = recovered.state_end.max(recovered.trimmed_end);
        let replica = Replica::recover(config, recovered);
        let mut hosted = GroupReplica::new(self.env().clone(), instance, replica, machine, durable_end);
        hosted.lease.set_grants(&self.peer_knowledge.grants);
        hosted
    }

    /// Creates the initial state of a group.
    pub(crate) fn initial_state(
        &self,
        genesis: &Genesis,
        (group, generation): GroupInstance,
    ) -> BatchedStateMachine<S> {
        BatchedStateMachine::new((self.factory)(&GroupInit {
            group,
            generation,
            config: &genesis.config,
            founders: &genesis.voters,
        }))
    }

    pub(crate) fn host(&mut self, spec: HostSpec, answer: HostAnswer) {
        let instance = (spec.group, spec.generation);
        if let Err(error) = self.may_host(&spec) {
            // The requester may be gone.
            let _gone = answer.send(Err(error));
            return;
        }
        if !self.instances.is_hosted(instance) {
            tracing::info!(group = %instance.0, generation = %instance.1, "hosting");
            self.end_left_generation(instance);
            self.append(instance, None, &LogRecord::Hosted { voters: spec.voters.clone() }, false);
            self.instances.host(instance, spec.voters);
        }
        let frame = self.commit();
        self.pending_changes.push_back(PendingLifecycleChange { frame, begins: Some(instance), answer });
    }

    fn may_host(&self, spec: &HostSpec) -> Result<(), HostError> {
        let HostSpec { group, generation, voters, incarnation } = spec;
        let instance = (*group, *generation);
        self.may_begin(instance, *incarnation)?;
        if !voters.contains(&self.options.node) {
            return Err(HostError::NoVoter);
        }
        if let Some(Departure { since, .. }) = self.instances.departure(instance) {
            return Err(HostError::Left { group: *group, since });
        }
        match self.instances.hosted.get(group) {
            Some(hosted)
                if hosted.joining.is_none() && hosted.voters() != Voters::new(voters.iter().copied()) =>
            {
                Err(HostError::OtherVoters { group: *group, hosted: hosted.voters.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether this node may have a replica of `instance` at all. `named` is the data directory of the member.
    fn may_begin(&self, instance: GroupInstance, named: Incarnation) -> Result<(), HostError> {
        let (group, generation) = instance;
        let own = self.identity.incarnation();
        let dropped = self.instances.dropped(group);
        if self.stopping.is_some() {
            return Err(HostError::Stopping);
        }
        if let Some(reason) = &self.stop_reason {
            return Err(HostError::NotVoting(reason.clone()));
        }
        if self.genesis.is_none() {
            return Err(HostError::NoGenesis);
        }
        if named != own {
            return Err(HostError::WrongIncarnation { named, own });
        }
        if generation <= dropped {
            return Err(HostError::Dropped { group, dropped });
        }
        match self.instances.hosted.get(&group) {
            Some(hosted) if hosted.generation != generation => {
                Err(HostError::OtherGeneration { group, hosted: hosted.generation })
            }
            None if self.capacity.disk_is_full(&self.log) => Err(HostError::DiskFull),
            Some(_) | None => Ok(()),
        }
    }

    /// Creates the replica of a node that joins an existing group.
    pub(crate) fn join(&mut self, spec: JoinSpec, answer: HostAnswer) {
        let instance = (spec.group, spec.generation);
        if let Err(error) = self.may_join(&spec) {
            let _gone = answer.send(Err(error));
            return;
        }
        if !self.instances.is_hosted(instance) {
            let members = &spec.membership.members;
            tracing::info!(group = %instance.0, generation = %instance.1, %members, "joining");
            let before = self.instances.departure(instance).unwrap_or_default();
            self.end_left_generation(instance);
            let joining = Joining { membership: spec.membership, before };
            self.append(instance, None, &LogRecord::Joined(joining.clone()), false);
            self.instances.join(instance, joining);
        }
        let frame = self.commit();
        self.pending_changes.push_back(PendingLifecycleChange { frame, begins: Some(instance), answer });
    }

    fn may_join(&self, spec: &JoinSpec) -> Result<(), HostError> {
        let JoinSpec { group, generation, membership } = spec;
        let instance = (*group, *generation);
        let me = self.options.node;
        let named = membership.members.directories.get(&me).filter(|_| membership.contains(me));
        self.may_begin(instance, *named.ok_or(HostError::NoMember)?)?;
        match self.instances.departure(instance) {
            Some(Departure { since, .. }) if since >= membership.since => {
                Err(HostError::Left { group: *group, since })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// If this node has left an earlier generation of the group, that generation has ended by now.
    fn end_left_generation(&mut self, (group, generation): GroupInstance) {
        if let Some(left) = self.instances.left(group).filter(|left| *left < generation) {
            self.append((group, left), None, &LogRecord::Dropped, false);
            self.instances.end((group, left));
        }
    }

    /// Drops the replica of a node that isn't a member any more. Only its promise remains.
    pub(crate) fn leave(&mut self, dismissal: Dismissal, answer: HostAnswer) {
        let Dismissal { group, generation, ballot, since } = dismissal;
        let instance = (group, generation);
        if let Some(index) = self.index_of_instance(instance) {
            let replica = &self.hosted[index].replica;
            let promised = match replica.leave(ballot) {
                Ok(promised) => promised,
                Err(message) => {
                    self.send(index, vec![message]);
                    let _gone = answer.send(Err(HostError::StillNeeded { group }));
                    return;
                }
            };
            let last =
                replica.log().from(Slot::default()).last().map_or(Slot::default(), |(slot, _)| slot.next());
            let voted_end =
                last.max(replica.log().compacted_end()).max(self.instances.dropped_votes_end(instance));
            let departure = Departure { since, promised, voted_end };
            tracing::info!(%group, %generation, %since, "this node has left the group");
            self.append(instance, None, &LogRecord::Left(departure), false);
            self.instances.leave(instance, departure);
            self.remove_replica(index);
            self.observe(|observer, me| observer.left(me, instance, since));
            self.commit();
            self.log.forget(group, generation);
        } else if self.instances.is_hosted(instance) {
            // The replica is about to begin.
            let _gone = answer.send(Err(HostError::StillNeeded { group }));
            return;
        }
        let frame = self.commit();
        self.pending_changes.push_back(PendingLifecycleChange { frame, begins: None, answer });
    }

    pub(crate) fn unhost(&mut self, instance: GroupInstance, answer: HostAnswer) {
        if self.genesis.is_none() {
            let _gone = answer.send(Err(HostError::NoGenesis));
            return;
        }
        if !self.instances.is_over(instance) {
            self.append(instance, None, &LogRecord::Dropped, false);
            self.instances.end(instance);
            let (group, generation) = instance;
            let index = self.index_of(group).filter(|index| self.hosted[*index].instance.1 <= generation);
            if let Some(index) = index {
                let (group, generation) = self.hosted[index].instance;
                self.remove_replica(index);
                self.log.release(group, generation, Slot(u64::MAX));
            }
        }
        let frame = self.commit();
        self.pending_changes.push_back(PendingLifecycleChange { frame, begins: None, answer });
    }

    /// Removes a replica with all its data, except for its records in the log.
    fn remove_replica(&mut self, index: usize) {
        let mut hosted = self.hosted.remove(index);
        let instance = hosted.instance;
        let (group, generation) = instance;
        tracing::info!(%group, %generation, "dropped");
        hosted.dismiss(RefusedReason::UnknownGroup);
        // The node may join the group again. What still waits for the disk is about votes that are gone then.
        self.after_sync.retain(|waiting| waiting.replica != instance);
        self.watched.retain(|written| written.replica != instance);
        self.network.memory.lock().forget(group);
        self.network.held.lock().retain(|instance, _| instance.0 != group);
        self.events.remove_group(group);
        self.env().drop_in_background(hosted);
        // The next checkpoint won't contain the replica.
        self.begin_checkpoint();
    }

    /// Completes the requests whose log records are durable now.
    pub(crate) fn complete_changes(&mut self) {
        while self.pending_changes.front().is_some_and(|front| front.frame <= self.log.durable()) {
            let Some(PendingLifecycleChange { begins, answer, .. }) = self.pending_changes.pop_front() else {
                return;
            };
            let done = begins.map_or(Ok(()), |instance| self.begin(instance));
            let _gone = answer.send(done);
        }
    }

    /// Starts a new replica, unless it was removed in the meantime.
    fn begin(&mut self, instance: GroupInstance) -> Result<(), HostError> {
        let (group, _) = instance;
        if !self.instances.is_hosted(instance) {
            return Err(HostError::Dropped { group, dropped: self.instances.dropped(group) });
        }
        if self.index_of_instance(instance).is_some() {
            return Ok(());
        }
        let genesis = self.genesis.as_ref().ok_or(HostError::NoGenesis)?;
        let machine = self.initial_state(genesis, instance);
        let hosted = self.instances.hosted.get(&group);
        let joining = hosted.and_then(|hosted| hosted.joining.as_ref());
        let recovered = joining.map_or_else(
            || Recovered {
                durable: Durable::default(),
                state_end: FIRST_SLOT,
                trimmed_end: FIRST_SLOT,
                restarted: false,
                membership: None,
            },
            Joining::recovered,
        );
        let voters = hosted.map(HostedInstance::voters).unwrap_or_default();
        let hosted = self.start_replica(instance, voters, recovered, machine);
        self.observe(|observer, me| observer.recovered(me, instance, &hosted.replica, false));
        let index = self.hosted.partition_point(|other| other.instance < instance);
        self.hosted.insert(index, hosted);
        self.step(index, Input::Start);
        Ok(())
    }

    /// Admits the members that a change has named, and connects to them. Without this, a node that joins would
    /// be a stranger to its group until the shardmaster's table has arrived.
    pub(crate) fn on_members_change(&mut self, index: usize) {
        let hosted = &mut self.hosted[index];
        let membership: Arc<Membership> = hosted.replica.membership().clone();
        if std::mem::replace(&mut hosted.members_since, membership.since) == membership.since {
            return;
        }
        let group = hosted.instance.0;
        let since = membership.since;
        tracing::info!(%group, members = %membership.members, %since, "the members have changed");
        for (node, incarnation) in &membership.members.directories {
            self.admit(*node, *incarnation);
        }
        self.shared.updates.send_replace(());
    }

    /// Gives a replica without a leader the list of all peers. Any of them may have the state of its group (P10).
    pub(super) fn name_peers(&mut self, index: usize) {
        let replica = &self.hosted[index].replica;
        if replica.leader_hint().is_some() {
            return;
        }
        let peers: NodeSet = self.links.all.iter().map(|link| link.peer).collect();
        if peers != *replica.peers() {
            self.step(index, Input::Peers(peers));
        }
    }

    /// Sets identities and addresses of peers.
    pub(crate) fn set_peers(&mut self, peers: Vec<Peer>) {
        for Peer { node, incarnation, address } in peers {
            if self.admit(node, incarnation) {
                self.network.addresses.learn(node, AddressSource::Table, &address);
            }
        }
        self.peer_knowledge.on_peers(&self.options);
    }

    /// Disconnects from a node that is gone for good.
    pub(crate) fn remove_peer(&mut self, peer: NodeId) {
        self.network.addresses.forget(peer);
        for link in self.links.all.extract_if(.., |link| link.peer == peer) {
            link.close();
        }
    }

    /// Accepts a node as a peer, unless its id belongs to another data directory. Returns whether it is one.
    fn admit(&mut self, node: NodeId, incarnation: Incarnation) -> bool {
        if node == self.options.node {
            return false;
        }
        match self.network.incarnation_of(node) {
            Some(known) if known != incarnation => {
                tracing::error!(%node, "ignoring a peer: its data directory differs from the one known for this node id");
                return false;
            }
            Some(_) => {}
            None => {
                self.network.later.lock().insert(node, incarnation);
            }
        }
        if self.links.get(node).is_none() {
            let link = Link::new(node);
            if self.genesis.is_some() {
                link.open(&self.network);
            }
            self.links.all.push(link);
        }
        true
    }
}
