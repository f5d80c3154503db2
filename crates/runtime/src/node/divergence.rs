//! Contains a replica whose state differs from that of the others (P5). `digests` compares the hashes.
//!
//! - An outvoted replica stops until it is dropped. Its log may be wrong too, so it makes no step and answers no call. To
//!   its group, it is a node that is down. The node's other replicas go on.
//! - A disputed replica refuses all calls but those of a repair, also after a restart. It still votes, so that a returning
//!   voter can catch up and decide, and the members can change. It becomes the leader only if no other one can.
//! - A copy would add a vote for its hash. So a disputed state isn't copied, and a standby is compared before it votes.

use paxos::durable::Durable;
use paxos::ids::{GroupId, MonotonicTime, NodeId};
use paxos::io::Write;
use paxos::message::Payload;
use paxos::quorum::DesiredMembers;
use paxos::replica::{Recovered, Replica};
use paxos::rsm::state_machine::StateMachine;

use crate::file_format::SealError;
use crate::hosting::TransferError;
use crate::node::Node;
use crate::node::api::{Call, Divergence, ReadConsistency, RefusedReason, Submitted};
use crate::node::calls::caller::Caller;
use crate::node::digests::Standing;
use crate::node::disputes::{Dispute, SavedDisputes};
use crate::node::group_replica::GroupReplica;
use crate::node::links::Stream;
use crate::node::verdicts::{ReplicaId, Verdicts};
use crate::peers::hashes::{HashReport, ReportedState};
use crate::peers::outbound::Link;
use crate::record::{GroupInstance, copied_writes};

/// Minimum time between two comparisons, in µs. A new state is compared within a few of them.
const COMPARE_US: u64 = 100_000;
/// Maximum time after a restart in which stale reads wait for the first comparison, in µs. It suffices for peers to
/// connect and answer. Stale reads must also work without a majority.
const READ_DELAY_US: u64 = 750_000;
/// Number of election timeouts for which a disputed replica lets the others run for leader.
const ELECTIONS_DEFERRED: u64 = 4;
/// The group in which a node looks up its peers. Its reads can't wait for them.
const DIRECTORY_GROUP: GroupId = GroupId(0);

/// The node's part of the comparisons.
pub(crate) struct Comparisons<S: StateMachine> {
    verdicts: Verdicts,
    disputes: SavedDisputes,
    due: MonotonicTime,
    delays_reads_until: MonotonicTime,
    /// The calls that wait for a comparison, oldest first.
    delayed_calls: Vec<Submitted<S>>,
}

impl<S: StateMachine> Comparisons<S> {
    pub(super) fn new(verdicts: Verdicts, disputes: SavedDisputes) -> Self {
        let past = MonotonicTime(0);
        Comparisons { verdicts, disputes, due: past, delays_reads_until: past, delayed_calls: Vec::new() }
    }

    /// Makes the next comparison due at once.
    pub(super) fn hasten(&mut self) {
        self.due = MonotonicTime(0);
    }
}

impl<S: StateMachine> Node<S> {
    /// Stops the replicas that were outvoted before this start. They have applied their logs, so that checkpoints can
    /// replace those, and they haven't sent anything yet. The other replicas continue their disputes.
    pub(super) fn restore_verdicts(&mut self) {
        let now = self.env().now();
        self.comparisons.delays_reads_until = now.plus(READ_DELAY_US);
        for index in 0..self.hosted.len() {
            if self.is_outvoted(&self.hosted[index]) {
                self.stop_replica(index);
            } else if self.hosted[index].has_state() {
                let hosted = &mut self.hosted[index];
                for dispute in self.comparisons.disputes.of(hosted.instance.0, &self.instances) {
                    hosted.digests.restore_dispute(dispute.peer, dispute.since, now);
                }
            }
        }
    }

    pub(super) fn is_outvoted(&self, hosted: &GroupReplica<S>) -> bool {
        self.comparisons.verdicts.of(hosted.instance.0, &self.instances).is_some()
    }

    /// Like [`Node::index_of_instance`], but ignores an outvoted replica.
    pub(super) fn index_of_running(&self, instance: GroupInstance) -> Option<usize> {
        self.index_of_instance(instance).filter(|index| !self.is_outvoted(&self.hosted[*index]))
    }

    pub(super) fn divergence(&self, hosted: &GroupReplica<S>) -> Option<Divergence> {
        match self.comparisons.verdicts.of(hosted.instance.0, &self.instances) {
            Some(evidence) => Some(evidence.divergence()),
            None => hosted.digests.dispute(self.env().now()),
        }
    }

    pub(super) fn on_hash_report(&mut self, from: NodeId, report: HashReport) {
        let Some(index) = self.index_of_running(report.instance) else { return };
        let now = self.env().now();
        let GroupReplica { digests, replica, .. } = &mut self.hosted[index];
        digests.on_report(from, report.state, replica.membership(), now);
        if report.wants_reply {
            digests.on_reply_wanted();
        }
    }

    /// The time of the next comparison, if it is worth a turn of its own.
    pub(super) fn urgent_comparison(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let is_urgent = self.stop_reason.is_none() && self.hosted.iter().any(|it| it.digests.is_urgent(now));
        (is_urgent || !self.comparisons.delayed_calls.is_empty()).then_some(self.comparisons.due)
    }

    /// Compares and reports the hashes of all replicas, if that is due.
    pub(super) fn compare_states(&mut self) {
        let now = self.env().now();
        if now < self.comparisons.due {
            return;
        }
        self.comparisons.due = now.plus(COMPARE_US);
        // The state of a node that has stopped may lack an entry.
        if self.stop_reason.is_none() {
            for index in 0..self.hosted.len() {
                self.compare_state(index, now);
                self.update_standing(index, now);
                self.report_hashes(index, now);
            }
        }
        if let Err(error) = self.save_results() {
            // The replica refuses its calls anyway, and the next comparison tries again.
            tracing::debug!(%error, "failed to save the list of diverged or disputed replicas");
        }
        self.take_delayed_calls(now);
    }

    fn compare_state(&mut self, index: usize, now: MonotonicTime) {
        if self.is_outvoted(&self.hosted[index]) || !self.hosted[index].has_state() {
            return;
        }
        let GroupReplica { instance, replica, machine, digests, timers, .. } = &mut self.hosted[index];
        let instance = *instance;
        digests.sample(replica.applied_end(), now, || machine.state_hash());
        let evidence = digests.compare(replica.node(), replica.leader_hint(), replica.membership(), now);
        let deferred = if digests.is_disputed() { ELECTIONS_DEFERRED } else { 0 };
        timers.election_delay_us = deferred * self.options.limits.election_max_us;
        for (peer, slot, _) in self.hosted[index].digests.differences().filter(|(.., at)| *at == now) {
            tracing::warn!(group = %instance.0, %peer, %slot, "a peer has another state hash");
            self.observe(|observer, me| observer.differed(me, instance, peer, slot));
        }
        if let Some(evidence) = evidence {
            self.comparisons.verdicts.add(instance.0, &self.instances, evidence);
            self.stop_replica(index);
        }
    }

    fn update_standing(&mut self, index: usize, now: MonotonicTime) {
        let hosted = &mut self.hosted[index];
        let group = hosted.instance.0;
        let before = std::mem::replace(&mut hosted.standing, hosted.digests.standing(now));
        if before == hosted.standing {
            return;
        }
        if before == Standing::Trusted {
            hosted.refuse_admitted();
        }
        if let Some(dispute) = hosted.digests.dispute(now) {
            tracing::error!(reason = dispute.describe(group), "this replica refuses calls");
        } else if hosted.standing == Standing::Trusted {
            tracing::info!(%group, "the dispute has ended, and this replica serves again");
        }
    }

    /// Replaces a replica by one with the same data, but without a role, timers, callers or a catch-up.
    fn stop_replica(&mut self, index: usize) {
        let hosted = &self.hosted[index];
        let instance = hosted.instance;
        let reason = self.divergence(hosted).map(|divergence| divergence.describe(instance.0));
        tracing::error!(reason, "this replica stops");
        let voters = hosted.replica.first_membership().voters().clone();
        let stopped =
            self.start_replica(instance, voters, stored_data(&hosted.replica), hosted.machine.clone());
        let mut old = std::mem::replace(&mut self.hosted[index], stopped);
        old.dismiss(RefusedReason::NotLeader);
        self.hosted[index].positions = old.positions;
        self.after_sync.retain(|waiting| waiting.replica != instance);
    }

    fn report_hashes(&mut self, index: usize, now: MonotonicTime) {
        let GroupReplica { replica, digests, .. } = &mut self.hosted[index];
        if !digests.take_report_due(replica.membership(), now) {
            return;
        }
        let hosted = &self.hosted[index];
        let GroupReplica { instance, replica, digests, .. } = hosted;
        let state = if self.is_outvoted(hosted) {
            ReportedState::Stopped
        } else if hosted.has_state() {
            ReportedState::Present(digests.own())
        } else {
            ReportedState::Missing
        };
        let wants_reply = digests.wants_reply(now);
        let report = HashReport { instance: *instance, state, wants_reply }.envelope();
        for peer in replica.membership().nodes().filter(|node| self.is_connected(*node)) {
            self.push(peer, Stream::Control, report.clone(), None);
        }
    }

    /// Saves the verdicts first, so that a dispute leaves the disk only after its verdict has arrived.
    fn save_results(&mut self) -> Result<(), SealError> {
        let fs = self.options.env.fs();
        if self.pending_changes.is_empty() {
            self.comparisons.verdicts.prune(&self.instances);
        }
        self.comparisons.verdicts.save(&*fs, &self.options.data_dir)?;
        let mut disputes = Vec::new();
        for hosted in &self.hosted {
            let Some(replica) = ReplicaId::of(hosted.instance.0, &self.instances) else { continue };
            disputes.extend(hosted.digests.undecided().map(|(peer, since, _)| Dispute {
                replica,
                peer,
                since,
            }));
        }
        self.comparisons.disputes.save(disputes, &*fs, &self.options.data_dir)
    }

    /// The standing that applies to a call. A repair needs no trusted state, but gets no promise of a quorum read either.
    pub(super) fn standing_for(&self, index: usize, call: &Call<S>) -> Standing {
        let hosted = &self.hosted[index];
        let is_for_repair = || match call {
            Call::Write { request, .. } => hosted.machine.machine().is_request_for_repair(request),
            Call::Read { query, consistency } => {
                matches!(consistency, ReadConsistency::Lease | ReadConsistency::Stale)
                    && S::is_query_for_repair(query)
            }
        };
        if hosted.standing != Standing::Trusted && is_for_repair() {
            Standing::Trusted
        } else {
            hosted.standing
        }
    }

    /// Whether a stale read must wait, because the state comes from disk and hasn't been compared yet.
    pub(super) fn delays_stale_read(&self, index: usize, now: MonotonicTime) -> bool {
        let hosted = &self.hosted[index];
        now < self.comparisons.delays_reads_until
            && hosted.instance.0 != DIRECTORY_GROUP
            && !hosted.digests.is_confirmed()
    }

    pub(super) fn delay_call(&mut self, index: usize, call: Call<S>, caller: Caller<S>) {
        if self.comparisons.delayed_calls.len() >= self.options.bounds.queue_requests {
            return self.refuse(index, &caller, RefusedReason::Busy);
        }
        let Caller { sink, number } = caller;
        let group = self.hosted[index].instance.0;
        self.comparisons.delayed_calls.push(Submitted { group, call, number, sink });
    }

    pub(super) fn take_delayed_calls(&mut self, now: MonotonicTime) {
        for call in std::mem::take(&mut self.comparisons.delayed_calls) {
            self.take_call(call, now);
        }
    }

    /// Whether the comparisons allow a snapshot for the node `to`.
    pub(super) fn may_supply(&self, instance: GroupInstance, to: NodeId) -> bool {
        self.index_of_running(instance).is_some_and(|index| self.may_be_copied(&self.hosted[index], Some(to)))
    }

    /// Whether the comparisons allow a copy of the state. A member that receives it isn't waited for.
    pub(super) fn may_be_copied(&self, hosted: &GroupReplica<S>, to: Option<NodeId>) -> bool {
        let voters = hosted.replica.voters().iter();
        let other_voters = voters.filter(|node| Some(*node) != to && self.is_connected(*node));
        hosted.digests.may_supply(other_voters, self.env().now())
    }

    /// Checks or chooses the successor of a leader, which must not have another state. With `None`, the replica chooses.
    pub(super) fn agreeing_successor(
        &self,
        index: usize,
        requested: Option<NodeId>,
    ) -> Result<Option<NodeId>, TransferError> {
        let GroupReplica { instance: (group, _), replica, digests, .. } = &self.hosted[index];
        let candidates = || replica.voters().iter().filter(|node| requested.is_none_or(|to| to == *node));
        let Some(differing) = candidates().find(|node| digests.differs_from(*node)) else {
            return Ok(requested);
        };
        let able = replica.able_members();
        let agreeing = candidates().filter(|node| self.is_connected(*node) && !digests.differs_from(*node));
        let best = agreeing.max_by_key(|node| able.contains(*node));
        best.map(Some).ok_or(TransferError::Diverged { group: *group, to: differing })
    }

    /// A standby that the next step towards `desired` could promote, although its state isn't confirmed.
    pub(super) fn doubted_standby(&self, index: usize, desired: &DesiredMembers) -> Option<NodeId> {
        let now = self.env().now();
        let GroupReplica { replica, digests, .. } = &self.hosted[index];
        let membership = replica.membership();
        if desired.number() != membership.members.desired {
            // The first step of a request changes no voter.
            return None;
        }
        let able = replica.able_members();
        let mut ready = membership.members.standbys.iter().filter(|node| able.contains(*node));
        ready.find(|standby| digests.doubts(*standby, replica.node(), membership, now))
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(peer).is_some_and(Link::is_connected)
    }
}

/// The promise of a replica, and the part of its log that its state doesn't contain (P1, P6).
fn stored_data(replica: &Replica<Payload>) -> Recovered<Payload> {
    let mut durable = Durable::default();
    durable.replay(Write::Promised(replica.promised()));
    for write in copied_writes(replica.log(), replica.applied_end()) {
        durable.replay(write);
    }
    Recovered {
        durable,
        state_end: replica.applied_end(),
        trimmed_end: replica.log().compacted_end(),
        restarted: false,
        membership: Some(replica.membership().clone()),
    }
}
