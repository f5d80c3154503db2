//! Contains a replica whose state differs from that of the others (P5). `digests` compares the hashes.
//!
//! - An outvoted replica stops until it is dropped. Its log may be wrong too, so it makes no step and answers no call. To
//!   its group, it is a node that is down. The node's other replicas go on.
//! - A disputed replica refuses all calls but those of a repair, also after a restart. It still votes, so that a returning
//!   voter can catch up and decide, and the members can change. It becomes the leader only if no other one can.
//! - A copy would add a vote for its hash. So a disputed state isn't copied, and a standby is compared before it votes.

use paxos::durable::Durable;
use paxos::ids::{MonotonicTime, NodeId};
use paxos::io::Write;
use paxos::message::Payload;
use paxos::quorum::DesiredMembers;
use paxos::replica::{Recovered, Replica};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;

use crate::file_format::SealError;
use crate::hosting::TransferError;
use crate::node::api::RefusedReason;
use crate::node::digests::Standing;
use crate::node::disputes::{Dispute, SavedDisputes};
use crate::node::driver::Driver;
use crate::node::group_lifecycle::Lifecycle;
use crate::node::group_replica::GroupReplica;
use crate::node::links::Stream;
use crate::node::verdicts::ReplicaId;
use crate::peers::hashes::{HashReport, ReportedState};
use crate::record::{GroupInstance, copied_writes};

/// Minimum time between two comparisons, in µs. A new state is compared within a few of them.
const COMPARE_US: u64 = 100_000;
/// Maximum time after a restart in which stale reads wait for the first comparison, in µs. It suffices for peers to
/// connect and answer. Stale reads must also work without a majority.
const READ_DELAY_US: u64 = 750_000;
/// Number of election timeouts for which a disputed replica lets the others run for leader.
const ELECTIONS_DEFERRED: u64 = 4;

/// The node's part of the comparisons.
pub(super) struct Comparisons {
    disputes: SavedDisputes,
    /// The time of the next comparison.
    pub(super) due: MonotonicTime,
}

impl Comparisons {
    pub(super) fn new(disputes: SavedDisputes) -> Self {
        Comparisons { disputes, due: MonotonicTime(0) }
    }

    /// Makes the next comparison due at once.
    pub(super) fn hasten(&mut self) {
        self.due = MonotonicTime(0);
    }

    /// Stops the replicas that were outvoted before this start. They have applied their logs, so that checkpoints can
    /// replace those, and they haven't sent anything yet. The other replicas continue their disputes.
    pub(super) fn restore_verdicts<S: NodeMachine>(&self, driver: &mut Driver<S>) {
        let now = driver.env().now();
        driver.hosted.delays_reads_until = now.plus(READ_DELAY_US);
        for index in 0..driver.hosted.len() {
            if driver.hosted[index].is_outvoted() {
                stop_replica(driver, index);
            } else if driver.hosted[index].has_state() {
                let hosted = &mut driver.hosted[index];
                for dispute in self.disputes.of(hosted.instance.0, &driver.storage.instances) {
                    hosted.digests.restore_dispute(dispute.peer, dispute.since, now);
                }
            }
        }
    }

    /// Compares and reports the hashes of all replicas.
    pub(super) fn compare<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        lifecycle: &Lifecycle,
        now: MonotonicTime,
    ) {
        self.due = now.plus(COMPARE_US);
        // The state of a node that has stopped may lack an entry.
        if driver.hosted.is_voting() {
            for index in 0..driver.hosted.len() {
                compare_state(driver, index, now);
                update_standing(driver, index, now);
                report_hashes(driver, index, now);
            }
        }
        if let Err(error) = self.save_results(driver, lifecycle) {
            // The replica refuses its calls anyway, and the next comparison tries again.
            tracing::debug!(%error, "failed to save the list of diverged or disputed replicas");
        }
    }

    /// Saves the verdicts first, so that a dispute leaves the disk only after its verdict has arrived.
    fn save_results<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        lifecycle: &Lifecycle,
    ) -> Result<(), SealError> {
        let fs = driver.options.env.fs();
        if lifecycle.is_idle() {
            driver.storage.verdicts.prune(&driver.storage.instances);
        }
        driver.storage.verdicts.save(&*fs, &driver.options.data_dir)?;
        let mut disputes = Vec::new();
        for hosted in driver.hosted.iter() {
            let Some(replica) = ReplicaId::of(hosted.instance.0, &driver.storage.instances) else { continue };
            disputes.extend(hosted.digests.undecided().map(|(peer, since, _)| Dispute {
                replica,
                peer,
                since,
            }));
        }
        self.disputes.save(disputes, &*fs, &driver.options.data_dir)
    }
}

/// Whether the next comparison is worth a turn of its own.
pub(super) fn is_urgent<S: NodeMachine>(driver: &Driver<S>, now: MonotonicTime) -> bool {
    driver.hosted.is_voting() && driver.hosted.iter().any(|it| it.digests.is_urgent(now))
}

pub(super) fn on_hash_report<S: NodeMachine>(driver: &mut Driver<S>, from: NodeId, report: HashReport) {
    let Some(index) = driver.hosted.index_of_running(report.instance) else { return };
    let now = driver.env().now();
    let GroupReplica { digests, replica, .. } = &mut driver.hosted[index];
    digests.on_report(from, report.state, replica.membership(), now);
    if report.wants_reply {
        digests.on_reply_wanted();
    }
}

fn compare_state<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    if driver.hosted[index].is_outvoted() || !driver.hosted[index].has_state() {
        return;
    }
    let GroupReplica { instance, replica, machine, digests, timers, .. } = &mut driver.hosted[index];
    let instance = *instance;
    digests.sample(replica.applied_end(), now, || machine.state_hash());
    let evidence = digests.compare(replica.node(), replica.leader_hint(), replica.membership(), now);
    let deferred = if digests.is_disputed() { ELECTIONS_DEFERRED } else { 0 };
    timers.election_delay_us = deferred * driver.options.limits.election_max_us;
    for (peer, slot, _) in driver.hosted[index].digests.differences().filter(|(.., at)| *at == now) {
        tracing::warn!(group = %instance.0, %peer, %slot, "a peer has another state hash");
        driver.options.observe(|observer, me| observer.differed(me, instance, peer, slot));
    }
    if let Some(evidence) = evidence {
        driver.storage.verdicts.add(instance.0, &driver.storage.instances, evidence);
        stop_replica(driver, index);
    }
}

fn update_standing<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    let hosted = &mut driver.hosted[index];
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
fn stop_replica<S: NodeMachine>(driver: &mut Driver<S>, index: usize) {
    let hosted = &driver.hosted[index];
    let instance = hosted.instance;
    let voters = hosted.replica.first_membership().voters().clone();
    let stopped = driver.new_replica(instance, voters, stored_data(&hosted.replica), hosted.machine.clone());
    let reason = stopped.divergence().map(|divergence| divergence.describe(instance.0));
    tracing::error!(reason, "this replica stops");
    let mut old = std::mem::replace(&mut driver.hosted[index], stopped);
    old.dismiss(RefusedReason::NotLeader);
    driver.hosted[index].positions = old.positions;
    driver.storage.drop_messages(instance);
}

fn report_hashes<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    let GroupReplica { replica, digests, .. } = &mut driver.hosted[index];
    if !digests.take_report_due(replica.membership(), now) {
        return;
    }
    let hosted = &driver.hosted[index];
    let GroupReplica { instance, replica, digests, .. } = hosted;
    let state = if hosted.is_outvoted() {
        ReportedState::Stopped
    } else if hosted.has_state() {
        ReportedState::Present(digests.own())
    } else {
        ReportedState::Missing
    };
    let wants_reply = digests.wants_reply(now);
    let report = HashReport { instance: *instance, state, wants_reply }.envelope();
    for peer in replica.membership().nodes().filter(|node| driver.links.is_connected(*node)) {
        driver.push(peer, Stream::Control, report.clone(), None);
    }
}

/// Whether the comparisons allow a snapshot for the node `to`.
pub(super) fn may_supply<S: NodeMachine>(driver: &Driver<S>, instance: GroupInstance, to: NodeId) -> bool {
    driver
        .hosted
        .index_of_running(instance)
        .is_some_and(|index| may_be_copied(driver, &driver.hosted[index], Some(to)))
}

/// Whether the comparisons allow a copy of the state. A member that receives it isn't waited for.
pub(super) fn may_be_copied<S: NodeMachine>(
    driver: &Driver<S>,
    hosted: &GroupReplica<S>,
    to: Option<NodeId>,
) -> bool {
    let voters = hosted.replica.voters().iter();
    let other_voters = voters.filter(|node| Some(*node) != to && driver.links.is_connected(*node));
    hosted.digests.may_supply(other_voters, driver.env().now())
}

/// Checks or chooses the successor of a leader, which must not have another state. With `None`, the replica chooses.
pub(super) fn agreeing_successor<S: NodeMachine>(
    driver: &Driver<S>,
    index: usize,
    requested: Option<NodeId>,
) -> Result<Option<NodeId>, TransferError> {
    let GroupReplica { instance: (group, _), replica, digests, .. } = &driver.hosted[index];
    let candidates = || replica.voters().iter().filter(|node| requested.is_none_or(|to| to == *node));
    let Some(differing) = candidates().find(|node| digests.differs_from(*node)) else {
        return Ok(requested);
    };
    let able = replica.able_members();
    let agreeing =
        candidates().filter(|node| driver.links.is_connected(*node) && !digests.differs_from(*node));
    let best = agreeing.max_by_key(|node| able.contains(*node));
    best.map(Some).ok_or(TransferError::Diverged { group: *group, to: differing })
}

/// A standby that the next step towards `desired` could promote, although its state isn't confirmed.
pub(super) fn doubted_standby<S: NodeMachine>(
    driver: &Driver<S>,
    index: usize,
    desired: &DesiredMembers,
) -> Option<NodeId> {
    let now = driver.env().now();
    let GroupReplica { replica, digests, .. } = &driver.hosted[index];
    let membership = replica.membership();
    if desired.number() != membership.members.desired {
        // The first step of a request changes no voter.
        return None;
    }
    let able = replica.able_members();
    let mut ready = membership.members.standbys.iter().filter(|node| able.contains(*node));
    ready.find(|standby| digests.doubts(*standby, replica.node(), membership, now))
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
