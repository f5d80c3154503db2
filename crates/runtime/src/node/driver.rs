//! Steps the replicas of a node, and carries out their output: it sends the messages, appends the writes to the log,
//! sets the timers, and applies the chosen entries.
//!
//! The driver decides nothing about inputs. The parts of the node above it choose them, and call [`Driver::step`].

use std::sync::Arc;

use bytes::Bytes;
use paxos::codec;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, Output, Reply, Timer, TimerUpdate, Write};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope, Message, Payload};
use paxos::quorum::{Membership, Voters};
use paxos::replica::{Config, Recovered, Replica};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::{Integrity, NodeMachine};
use paxos::rsm::state_machine::StateMachine;
use rand::rngs::StdRng;
use wire::v1;

use crate::env::Env;
use crate::hosting::Peer;
use crate::log::FrameNo;
use crate::node::api::{Counters, RefusedReason, Shared, TaskQueue};
use crate::node::capacity::Capacity;
use crate::node::catch_up::StepKind;
use crate::node::catch_up::own::Wanted;
use crate::node::digests::Standing;
use crate::node::fetching::{Fetcher, Fetches};
use crate::node::following;
use crate::node::group_replica::GroupReplica;
use crate::node::links::{Links, Stream};
use crate::node::peer_knowledge::PeerKnowledge;
use crate::node::replicas::Replicas;
use crate::node::storage::Storage;
use crate::node::timers::pauses::Pauses;
use crate::node::trace::steps::StepTracer;
use crate::node::verdicts::Evidence;
use crate::options::NodeOptions;
use crate::peers::Network;
use crate::peers::addresses::AddressSource;
use crate::peers::transit::MessageId;
use crate::record::GroupInstance;

/// The replicas, and the parts that their steps use.
pub(super) struct Driver<S: NodeMachine> {
    pub(super) options: Arc<NodeOptions>,
    pub(super) storage: Storage,
    pub(super) hosted: Replicas<S>,
    pub(super) task_queue: Arc<TaskQueue<S>>,
    pub(super) shared: Arc<Shared>,
    pub(super) tracer: StepTracer,
    pub(super) network: Arc<Network>,
    pub(super) links: Links,
    pub(super) peer_knowledge: PeerKnowledge,
    pub(super) capacity: Capacity,
    pub(super) fetches: Fetches<S>,
    pub(super) pauses: Pauses,
    pub(super) rng: StdRng,
    /// During a shutdown, the time at which the node stops even if it still leads a group, or has callers.
    pub(super) stop_deadline: Option<MonotonicTime>,
}

impl<S: NodeMachine> Driver<S> {
    pub(super) fn env(&self) -> &Env {
        &self.options.env
    }

    /// Steps a replica and carries out its output.
    pub(super) fn step(&mut self, index: usize, input: Input<Payload>) {
        let now = self.env().now();
        // An outvoted replica only applies its log after a restart, see `restore_verdicts`.
        let is_stopped = self.hosted[index].is_outvoted() && !matches!(input, Input::Start);
        if !self.hosted.is_voting() || is_stopped {
            return;
        }
        // While a snapshot replaces its state, a replica gets only the inputs that need no state.
        let is_unloaded = self.hosted[index].catch_up.own.unloaded.is_some();
        let input = if is_unloaded { self.filter_for_unloaded(index, input, now) } else { Some(input) };
        let Some(input) = input else { return };
        // Before an entry with new formats reaches the disk, the directory must turn older releases away (P21).
        if self.storage.directory.mark_for(&input).is_err() {
            return;
        }
        self.pauses.on_input(&input, now);
        let role_before = self.tracer.on_input(&self.hosted[index], &input);
        let kind = if matches!(input, Input::Propose(_)) { StepKind::Proposal } else { StepKind::Other };
        // A copy for the observer.
        let watched = self.env().observer().is_some().then(|| input.clone());
        // The protocol does no I/O. It only returns what to send, write and apply.
        let mut out = self.hosted[index].step(now, input);
        if let Some(input) = watched {
            let GroupReplica { instance, replica, .. } = &self.hosted[index];
            self.options.observe(|observer, me| observer.stepped(me, *instance, now, &input, replica, &out));
            if !out.writes.is_empty() {
                self.storage.watch(*instance, out.writes.clone());
            }
        }
        let GroupReplica { replica, catch_up, .. } = &self.hosted[index];
        catch_up.filter(&mut out.sends, kind, replica, &self.options.limits, now);
        if is_unloaded {
            // The snapshot contains these entries.
            out.chosen.clear();
        }
        self.tracer.on_output(&self.hosted[index], role_before, &out);
        self.carry_out(index, out, now);
    }

    /// Passes on the inputs that an unloaded replica can handle. Drops other messages, and postpones its election timer.
    fn filter_for_unloaded(
        &mut self,
        index: usize,
        input: Input<Payload>,
        now: MonotonicTime,
    ) -> Option<Input<Payload>> {
        if matches!(input, Input::Expired(Timer::Election)) {
            let later =
                TimerUpdate::Set(Timer::Election, Delay::Exactly(self.options.limits.election_min_us));
            self.hosted[index].timers.apply(later, now, &mut self.rng);
            return None;
        }
        let Input::Receive(envelope) = &input else { return Some(input) };
        let needs_no_state = matches!(
            envelope.message,
            Message::Heartbeat { .. }
                | Message::PreVote { .. }
                | Message::Prepare { .. }
                | Message::CatchUp { .. }
        );
        needs_no_state.then_some(input)
    }

    fn carry_out(&mut self, index: usize, out: Output<Payload>, now: MonotonicTime) {
        let Output { sends, writes, after_sync, timers, chosen, replies } = out;
        for arm in timers {
            self.hosted[index].timers.apply(arm, now, &mut self.rng);
        }
        let GroupReplica { timers, replica, .. } = &mut self.hosted[index];
        if replica.leader_hint().is_some() {
            timers.on_leader();
        } else if writes.iter().any(|write| matches!(write, Write::Promised(_))) {
            timers.on_election(&self.options.limits, now, &mut self.rng);
        }
        // These messages don't wait for the disk, so the followers store a proposal while the leader does.
        self.send(index, sends);
        let instance = self.hosted[index].instance;
        // The records only enter a buffer here. The next `submit_to_log` hands them to the log thread.
        for write in writes {
            self.tracer.on_write(instance.0, &write);
            self.storage.write(instance, write);
        }
        // A promise or a vote may leave only when a crash can't erase it (P0). `send_durable` sends it then.
        if !after_sync.is_empty() {
            self.storage.hold_back(instance, after_sync);
        }
        // Chosen entries are on the disks of a majority, so they needn't wait for this node's disk (P6).
        if !chosen.is_empty() {
            self.apply(index, &chosen, now);
        }
        for reply in replies {
            self.on_reply(index, reply);
        }
        self.on_members_change(index);
        self.on_role_change(index);
    }

    /// Sends messages to peers through their outboxes. A message to this node is handled immediately, as a
    /// step.
    pub(super) fn send(&mut self, index: usize, envelopes: Vec<Envelope<Payload>>) {
        let mut encoded: Option<(Message<Payload>, Bytes)> = None;
        for mut envelope in envelopes {
            if envelope.to == self.options.node {
                self.step(index, Input::Receive(envelope));
                continue;
            }
            if self.capacity.postpones(&self.storage.log, &envelope.message) {
                continue;
            }
            let instance = self.hosted[index].instance;
            let GroupReplica { replica, catch_up, .. } = &mut self.hosted[index];
            catch_up.on_send(&mut envelope, instance, replica, &self.links, &self.options.env);
            // Consecutive messages often have the same content for each peer, which is then encoded only
            // once.
            let bytes = match &encoded {
                Some((message, bytes)) if *message == envelope.message => bytes.clone(),
                Some(_) | None => {
                    let bytes = Bytes::from(codec::encode(&envelope.message));
                    encoded = Some((envelope.message.clone(), bytes.clone()));
                    bytes
                }
            };
            let stream = if envelope.message.is_bulk() { Stream::Bulk } else { Stream::Control };
            let id = MessageId::of(instance, &envelope.message);
            self.push(
                envelope.to,
                stream,
                v1::PeerEnvelope { message: bytes, ..empty_envelope(instance) },
                id,
            );
        }
    }

    /// Adds an envelope to the outbox of a peer, and counts it.
    pub(super) fn push(&self, to: NodeId, stream: Stream, envelope: v1::PeerEnvelope, id: Option<MessageId>) {
        let bytes_max = self.options.bounds.outbox_bytes;
        let Some(queued) = self.links.push(to, stream, envelope, id, bytes_max) else { return };
        let counters = &self.shared.counters;
        Counters::add(if queued { &counters.sent } else { &counters.dropped }, 1);
    }

    /// Hands the records since the last commit to the log. Returns the frame that contains them.
    pub(super) fn submit_to_log(&mut self) -> FrameNo {
        self.storage.commit(&self.hosted)
    }

    /// Sends the messages whose writes the log has synced (P0).
    pub(super) fn send_durable(&mut self) {
        while let Some((replica, envelopes)) = self.storage.release() {
            // Messages of a replica that was removed meanwhile are dropped.
            if let Some(index) = self.hosted.index_of_instance(replica) {
                self.peer_knowledge.record_votes(replica, &envelopes);
                self.options.observe(|observer, me| observer.released(me, replica, &envelopes));
                self.tracer.on_released(&self.hosted[index], &envelopes);
                // This includes a leader's vote for its own proposal, which counts only now.
                self.send(index, envelopes);
            }
        }
    }

    /// Applies chosen entries, and does the work that has waited for them.
    fn apply(&mut self, index: usize, chosen: &[(Slot, Entry<Payload>)], now: MonotonicTime) {
        let group = self.hosted[index].instance.0;
        for (slot, _) in chosen {
            self.tracer.on_applied(group, *slot);
            if let Some(age) = self.hosted[index].writes.age_of_proposal(*slot, now) {
                self.shared.counters.commit_times.observe(age);
            }
        }
        Counters::add(&self.shared.counters.applied, chosen.len() as u64);
        let reads = self.hosted[index].apply(chosen, now);
        self.shared.updates.send_replace(());
        Counters::add(&self.shared.counters.quorum_reads, reads);
        self.options.observe(|observer, me| {
            let GroupReplica { instance, machine, .. } = &self.hosted[index];
            observer.applied(me, *instance, chosen[0].0, chosen, machine.state_hash());
        });
        if let Some(discarded) = self.hosted[index].machine.machine_mut().discarded() {
            // Freeing a whole shard on this thread would delay the heartbeats of all groups.
            self.env().drop_in_background(discarded);
        }
        // Other replicas may have applied a batch that this one couldn't read, so its state can't be trusted (P5).
        if let Some(trouble) = self.hosted[index].machine.trouble() {
            return self.hosted.stop_voting(format!("{group}: {trouble}"));
        }
        self.queue_due_tasks(index);
        // Some confirmed reads may have waited for these slots.
        self.serve_confirmed(index);
    }

    /// Queues the tasks that the state machine has created, if this replica leads. A new leader derives its
    /// tasks from the state, and so does one whose dispute has ended.
    fn queue_due_tasks(&mut self, index: usize) {
        let hosted = &mut self.hosted[index];
        let due = hosted.machine.machine_mut().due();
        if !due.is_empty() && hosted.replica.leading().is_some() && hosted.standing == Standing::Trusted {
            self.task_queue.push(hosted.instance.0, due);
        }
    }

    pub(super) fn serve_confirmed(&mut self, index: usize) {
        let blocked_max = self.options.bounds.queue_requests;
        self.hosted[index].read_handler().serve_confirmed(blocked_max, &self.shared.counters.quorum_reads);
        following::serve(&mut self.hosted, &self.options, index);
    }

    fn on_reply(&mut self, index: usize, reply: Reply<Payload>) {
        match reply {
            Reply::ReadAt { id, needs } => {
                // A majority has confirmed the leader. The reads wait only for the slots below `needs` now (P7).
                self.hosted[index].read_handler().end_round(id, needs);
                following::on_leader_answer(&mut self.hosted, &self.options, index, id, Some(needs));
                self.serve_confirmed(index);
            }
            Reply::ReadRefused { id, leader } => {
                self.hosted[index].read_handler().refuse_round(id, leader);
                following::on_leader_answer(&mut self.hosted, &self.options, index, id, None);
            }
            // The node proposes only if the replica can propose.
            Reply::NotProposed { .. } => unreachable!("proposed although it can't"),
            Reply::TransferRefused { leader } => {
                let group = self.hosted[index].instance.0;
                let leader = leader.map(tracing::field::display);
                tracing::info!(target: "runtime::node", %group, leader, "refused a leadership transfer");
            }
            Reply::FetchSnapshot { from, at_least } => {
                self.fetcher().request(index, Wanted { from, at_least, saves_space: false });
            }
            Reply::Members { progress, .. } => self.hosted[index].members_progress = Some(progress),
        }
    }

    /// Rejects the waiting callers when this replica has stopped leading. A leader that only prepares again
    /// keeps them.
    fn on_role_change(&mut self, index: usize) {
        let hosted = &mut self.hosted[index];
        let leading = hosted.replica.leading();
        if leading == hosted.was_leading && (leading.is_some() || !hosted.has_callers()) {
            return;
        }
        if let Some(ballot) = leading
            && hosted.was_leading != leading
        {
            Counters::add(&self.shared.counters.elected, 1);
            tracing::info!(target: "runtime::node", group = %hosted.instance.0, %ballot, "leading");
        }
        hosted.was_leading = leading;
        if leading.is_none() && !hosted.replica.is_candidate() {
            let leader = hosted.replica.leader_hint();
            hosted.refuse_all(RefusedReason::NotLeader, leader);
        }
    }

    /// Admits the members that a change has named, and connects to them. Without this, a node that joins would
    /// be a stranger to its group until the shardmaster's table has arrived.
    fn on_members_change(&mut self, index: usize) {
        let hosted = &mut self.hosted[index];
        let membership: Arc<Membership> = hosted.replica.membership().clone();
        if std::mem::replace(&mut hosted.members_since, membership.since) == membership.since {
            return;
        }
        let group = hosted.instance.0;
        let since = membership.since;
        tracing::info!(target: "runtime::node::group_lifecycle", %group, members = %membership.members, %since, "the members have changed");
        for (node, incarnation) in &membership.members.directories {
            self.links.admit(*node, *incarnation);
        }
        self.shared.updates.send_replace(());
    }

    /// Sets identities and addresses of peers.
    pub(super) fn set_peers(&mut self, peers: Vec<Peer>) {
        for Peer { node, incarnation, address } in peers {
            if self.links.admit(node, incarnation) {
                self.network.addresses.learn(node, AddressSource::Table, &address);
            }
        }
        self.peer_knowledge.on_peers(&self.options);
    }

    /// Creates a replica. It hasn't made a step yet.
    pub(super) fn new_replica(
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
        hosted.verdict =
            self.storage.verdicts.of(instance.0, &self.storage.instances).map(Evidence::divergence);
        hosted
    }

    pub(super) fn fetcher(&mut self) -> Fetcher<'_, S> {
        let Driver { fetches, options, hosted, capacity, storage, links, .. } = self;
        Fetcher { fetches, options, hosted, capacity, storage, links }
    }
}

fn empty_envelope((group, generation): GroupInstance) -> v1::PeerEnvelope {
    v1::PeerEnvelope { group: group.0, generation: generation.0, message: Bytes::new(), digest: None }
}
