//! Adds and removes replicas while the node runs. A vote counts only for one generation of a group and one
//! data directory.
//!
//! A new replica makes its first step only after the log record for it is durable. A replica is removed
//! immediately, but the request is answered only when its log record is durable. After a crash before that,
//! the replica still exists.
//!
//! A replica that joins an existing group has no state and says nothing about earlier slots. One that leaves
//! its group leaves its promise behind (P1). `paxos::replica::membership` explains why.

use std::collections::VecDeque;

use paxos::durable::Durable;
use paxos::ids::{Incarnation, Slot};
use paxos::io::Input;
use paxos::quorum::Voters;
use paxos::replica::{FIRST_SLOT, Recovered};
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::oneshot;

use crate::hosting::{Dismissal, HostError, HostSpec, JoinSpec};
use crate::log::FrameNo;
use crate::node::api::RefusedReason;
use crate::node::checkpointing::Checkpoints;
use crate::node::driver::Driver;
use crate::record::{Departure, GroupInstance, HostedInstance, Joining, LogRecord};

/// Receives the result of such a request.
pub(super) type HostAnswer = oneshot::Sender<Result<(), HostError>>;

/// A request to add or remove a replica. It takes effect once this log frame is durable.
struct PendingChange {
    frame: FrameNo,
    /// The replica to start, if any.
    begins: Option<GroupInstance>,
    answer: HostAnswer,
}

/// The requests to add and remove replicas whose log records aren't durable yet.
#[derive(Default)]
pub(super) struct Lifecycle {
    pending: VecDeque<PendingChange>,
}

impl Lifecycle {
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn host<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        spec: HostSpec,
        answer: HostAnswer,
    ) {
        let instance = (spec.group, spec.generation);
        if let Err(error) = may_host(driver, &spec) {
            // The requester may be gone.
            let _gone = answer.send(Err(error));
            return;
        }
        if !driver.storage.instances.is_hosted(instance) {
            tracing::info!(group = %instance.0, generation = %instance.1, "hosting");
            end_left_generation(driver, instance);
            driver.storage.append(instance, None, &LogRecord::Hosted { voters: spec.voters.clone() }, false);
            driver.storage.instances.host(instance, spec.voters);
        }
        let frame = driver.submit_to_log();
        self.pending.push_back(PendingChange { frame, begins: Some(instance), answer });
    }

    /// Creates the replica of a node that joins an existing group.
    pub(super) fn join<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        spec: JoinSpec,
        answer: HostAnswer,
    ) {
        let instance = (spec.group, spec.generation);
        if let Err(error) = may_join(driver, &spec) {
            let _gone = answer.send(Err(error));
            return;
        }
        if !driver.storage.instances.is_hosted(instance) {
            let members = &spec.membership.members;
            tracing::info!(group = %instance.0, generation = %instance.1, %members, "joining");
            let before = driver.storage.instances.departure(instance).unwrap_or_default();
            end_left_generation(driver, instance);
            let joining = Joining { membership: spec.membership, before };
            driver.storage.append(instance, None, &LogRecord::Joined(joining.clone()), false);
            driver.storage.instances.join(instance, joining);
        }
        let frame = driver.submit_to_log();
        self.pending.push_back(PendingChange { frame, begins: Some(instance), answer });
    }

    /// Drops the replica of a node that isn't a member any more. Only its promise remains.
    pub(super) fn leave<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        checkpoints: &mut Checkpoints<S>,
        dismissal: Dismissal,
        answer: HostAnswer,
    ) {
        let Dismissal { group, generation, ballot, since } = dismissal;
        let instance = (group, generation);
        if let Some(index) = driver.hosted.index_of_instance(instance) {
            let replica = &driver.hosted[index].replica;
            let promised = match replica.leave(ballot) {
                Ok(promised) => promised,
                Err(message) => {
                    driver.send(index, vec![message]);
                    let _gone = answer.send(Err(HostError::StillNeeded { group }));
                    return;
                }
            };
            let last =
                replica.log().from(Slot::default()).last().map_or(Slot::default(), |(slot, _)| slot.next());
            let voted_end = last
                .max(replica.log().compacted_end())
                .max(driver.storage.instances.dropped_votes_end(instance));
            let departure = Departure { since, promised, voted_end };
            tracing::info!(%group, %generation, %since, "this node has left the group");
            driver.storage.append(instance, None, &LogRecord::Left(departure), false);
            driver.storage.instances.leave(instance, departure);
            remove_replica(driver, checkpoints, index);
            driver.options.observe(|observer, me| observer.left(me, instance, since));
            driver.submit_to_log();
            driver.storage.log.forget(group, generation);
        } else if driver.storage.instances.is_hosted(instance) {
            // The replica is about to begin.
            let _gone = answer.send(Err(HostError::StillNeeded { group }));
            return;
        }
        let frame = driver.submit_to_log();
        self.pending.push_back(PendingChange { frame, begins: None, answer });
    }

    pub(super) fn unhost<S: NodeMachine>(
        &mut self,
        driver: &mut Driver<S>,
        checkpoints: &mut Checkpoints<S>,
        instance: GroupInstance,
        answer: HostAnswer,
    ) {
        if driver.storage.genesis.is_none() {
            let _gone = answer.send(Err(HostError::NoGenesis));
            return;
        }
        if !driver.storage.instances.is_over(instance) {
            driver.storage.append(instance, None, &LogRecord::Dropped, false);
            driver.storage.instances.end(instance);
            let (group, generation) = instance;
            let index =
                driver.hosted.index_of(group).filter(|index| driver.hosted[*index].instance.1 <= generation);
            if let Some(index) = index {
                let (group, generation) = driver.hosted[index].instance;
                remove_replica(driver, checkpoints, index);
                driver.storage.log.release(group, generation, Slot(u64::MAX));
            }
        }
        let frame = driver.submit_to_log();
        self.pending.push_back(PendingChange { frame, begins: None, answer });
    }

    /// Completes the requests whose log records are durable now.
    pub(super) fn complete<S: NodeMachine>(&mut self, driver: &mut Driver<S>) {
        while self.pending.front().is_some_and(|front| front.frame <= driver.storage.log.durable()) {
            let Some(PendingChange { begins, answer, .. }) = self.pending.pop_front() else {
                return;
            };
            let done = begins.map_or(Ok(()), |instance| begin(driver, instance));
            let _gone = answer.send(done);
        }
    }
}

fn may_host<S: NodeMachine>(driver: &Driver<S>, spec: &HostSpec) -> Result<(), HostError> {
    let HostSpec { group, generation, voters, incarnation } = spec;
    let instance = (*group, *generation);
    may_begin(driver, instance, *incarnation)?;
    if !voters.contains(&driver.options.node) {
        return Err(HostError::NoVoter);
    }
    if let Some(Departure { since, .. }) = driver.storage.instances.departure(instance) {
        return Err(HostError::Left { group: *group, since });
    }
    match driver.storage.instances.hosted.get(group) {
        Some(hosted)
            if hosted.joining.is_none() && hosted.voters() != Voters::new(voters.iter().copied()) =>
        {
            Err(HostError::OtherVoters { group: *group, hosted: hosted.voters.clone() })
        }
        Some(_) | None => Ok(()),
    }
}

fn may_join<S: NodeMachine>(driver: &Driver<S>, spec: &JoinSpec) -> Result<(), HostError> {
    let JoinSpec { group, generation, membership } = spec;
    let instance = (*group, *generation);
    let me = driver.options.node;
    let named = membership.members.directories.get(&me).filter(|_| membership.contains(me));
    may_begin(driver, instance, *named.ok_or(HostError::NoMember)?)?;
    match driver.storage.instances.departure(instance) {
        Some(Departure { since, .. }) if since >= membership.since => {
            Err(HostError::Left { group: *group, since })
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether this node may have a replica of `instance` at all. `named` is the data directory of the member.
fn may_begin<S: NodeMachine>(
    driver: &Driver<S>,
    instance: GroupInstance,
    named: Incarnation,
) -> Result<(), HostError> {
    let (group, generation) = instance;
    let own = driver.storage.directory.identity.incarnation();
    let dropped = driver.storage.instances.dropped(group);
    if driver.stop_deadline.is_some() {
        return Err(HostError::Stopping);
    }
    if let Some(reason) = &driver.hosted.stop_reason {
        return Err(HostError::NotVoting(reason.clone()));
    }
    if driver.storage.genesis.is_none() {
        return Err(HostError::NoGenesis);
    }
    if named != own {
        return Err(HostError::WrongIncarnation { named, own });
    }
    if generation <= dropped {
        return Err(HostError::Dropped { group, dropped });
    }
    match driver.storage.instances.hosted.get(&group) {
        Some(hosted) if hosted.generation != generation => {
            Err(HostError::OtherGeneration { group, hosted: hosted.generation })
        }
        None if driver.capacity.disk_is_full(&driver.storage.log) => Err(HostError::DiskFull),
        Some(_) | None => Ok(()),
    }
}

/// If this node has left an earlier generation of the group, that generation has ended by now.
fn end_left_generation<S: NodeMachine>(driver: &mut Driver<S>, (group, generation): GroupInstance) {
    if let Some(left) = driver.storage.instances.left(group).filter(|left| *left < generation) {
        driver.storage.append((group, left), None, &LogRecord::Dropped, false);
        driver.storage.instances.end((group, left));
    }
}

/// Starts a new replica, unless it was removed in the meantime.
fn begin<S: NodeMachine>(driver: &mut Driver<S>, instance: GroupInstance) -> Result<(), HostError> {
    let (group, _) = instance;
    if !driver.storage.instances.is_hosted(instance) {
        return Err(HostError::Dropped { group, dropped: driver.storage.instances.dropped(group) });
    }
    if driver.hosted.index_of_instance(instance).is_some() {
        return Ok(());
    }
    let genesis = driver.storage.genesis.as_ref().ok_or(HostError::NoGenesis)?;
    let machine = driver.hosted.initial_state(genesis, instance);
    let hosted = driver.storage.instances.hosted.get(&group);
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
    let hosted = driver.new_replica(instance, voters, recovered, machine);
    driver.options.observe(|observer, me| observer.recovered(me, instance, &hosted.replica, false));
    let index = driver.hosted.partition_point(|other| other.instance < instance);
    driver.hosted.insert(index, hosted);
    driver.step(index, Input::Start);
    Ok(())
}

/// Removes a replica with all its data, except for its records in the log.
fn remove_replica<S: NodeMachine>(driver: &mut Driver<S>, checkpoints: &mut Checkpoints<S>, index: usize) {
    let mut hosted = driver.hosted.remove(index);
    let instance = hosted.instance;
    let (group, generation) = instance;
    tracing::info!(%group, %generation, "dropped");
    hosted.dismiss(RefusedReason::UnknownGroup);
    // The node may join the group again. What still waits for the disk is about votes that are gone then.
    driver.storage.forget(instance);
    driver.network.memory.lock().forget(group);
    driver.network.held.lock().retain(|instance, _| instance.0 != group);
    driver.tracer.slots.remove_group(group);
    driver.env().drop_in_background(hosted);
    // The next checkpoint won't contain the replica.
    checkpoints.begin(driver);
}
