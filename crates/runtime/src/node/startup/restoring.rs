//! Starts the replicas of a node from its log and its checkpoint, or from Genesis.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::ids::{GroupId, NodeId, Slot};
use paxos::io::Input;
use paxos::replica::{FIRST_SLOT, Recovered};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::NodeMachine;

use super::{StartError, first_start};
use crate::checkpoint::CheckpointError;
use crate::genesis::Genesis;
use crate::log::Committed;
use crate::node::Node;
use crate::node::driver::Driver;
use crate::record::{GroupInstance, HostedInstance, LogRecord, NODE, Replayed, ReplayedGroup};

/// Starts the replicas once Genesis is known. The options of a founder must match Genesis.
pub(super) fn start_replicas<S: NodeMachine>(
    node: &mut Node<S>,
    genesis: Genesis,
    replayed: Replayed,
    restarted: bool,
) -> Result<(), StartError> {
    let driver = &mut node.driver;
    debug_assert!(driver.storage.genesis.is_none(), "a node starts its replicas once");
    let me = driver.options.node;
    let founder = genesis.incarnation_of(me);
    // A founder with another data directory has lost its votes, so it must not vote again (P1, P6).
    if !genesis.admits(me, driver.storage.directory.identity.incarnation()) {
        driver.hosted.stop_reason = Some(format!(
            "{me} is a voter with a different data directory; the cluster doesn't know this one"
        ));
    }
    if founder.is_some() {
        check_options(driver, &genesis)?;
    }
    // Combine the checkpoint with the replayed log.
    recover_replicas(driver, &genesis, replayed, restarted)?;
    if founder.is_some() {
        check_addresses(driver, &genesis, restarted)?;
    }
    driver.peer_knowledge.record_recovered_votes(&driver.hosted);
    *driver.network.genesis.lock() = Some(genesis.clone());
    driver.shared.genesis.send_replace(Some(Arc::new(genesis.clone())));
    driver.storage.genesis = Some(genesis);
    let lease_us = driver.network.memory.lock().lease_us();
    // The first steps may add links to nodes that joined later, and open them.
    let links = driver.links.all.len();
    for index in 0..driver.hosted.len() {
        // The first step applies the chosen entries that follow the checkpoint.
        driver.step(index, Input::Start);
        // The last process may have granted longer leases than this one does, and they must end first (P7).
        if restarted && lease_us > driver.options.limits.lease_us {
            let now = driver.env().now();
            driver.hosted[index].wait_out(lease_us, now, &mut driver.rng);
        }
    }
    if restarted {
        node.comparisons.restore_verdicts(driver);
    }
    driver.submit_to_log();
    node.checkpoints.loaded_at = driver.env().now();
    // Connect to the peers last. The replicas then catch up on what was chosen while the node was down.
    for link in driver.links.all.iter().take(links) {
        link.open(&driver.network);
    }
    Ok(())
}

/// Restores the replicas of this node: those named in the log and, if this node is a founder, those of
/// Genesis.
fn recover_replicas<S: NodeMachine>(
    driver: &mut Driver<S>,
    genesis: &Genesis,
    replayed: Replayed,
    restarted: bool,
) -> Result<(), CheckpointError> {
    debug_assert!(driver.hosted.is_empty(), "no replica runs before the recovery");
    let Replayed { mut groups, instances, .. } = replayed;
    driver.storage.instances = instances;
    driver.storage.instances.host_founded(genesis, driver.options.node);
    // The log says which replicas the node has. States of other replicas in the checkpoint are skipped.
    let mut states = load_checkpoint(driver, genesis)?;
    let instances: Vec<(GroupInstance, HostedInstance)> = driver
        .storage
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
            state.unwrap_or_else(|| (FIRST_SLOT, driver.hosted.initial_state(genesis, instance)));
        let trimmed_end = trimmed_end.max(FIRST_SLOT);
        let membership = hosted.newest(machine.membership().cloned());
        // The log continues the state, unless `state_end` is below `trimmed_end`. Then the slots between them are
        // lost here: the replica keeps its promise and its votes, and fetches a snapshot before it serves (P6).
        let recovered = Recovered { durable, state_end, trimmed_end, restarted, membership };
        let mut hosted = driver.new_replica(instance, hosted.voters(), recovered, machine);
        hosted.positions.checkpoint_end = state_end;
        driver.options.observe(|observer, me| observer.recovered(me, instance, &hosted.replica, restarted));
        driver.hosted.push(hosted);
    }
    // All other records in the log belong to removed replicas.
    for (group, generation) in groups.into_keys() {
        driver.storage.log.forget(group, generation);
    }
    Ok(())
}

fn load_checkpoint<S: NodeMachine>(
    driver: &Driver<S>,
    genesis: &Genesis,
) -> Result<BTreeMap<GroupId, (Slot, BatchedStateMachine<S>)>, CheckpointError> {
    let fresh = |group, generation| {
        let instance = (group, generation);
        driver.storage.instances.is_hosted(instance).then(|| driver.hosted.initial_state(genesis, instance))
    };
    let found = driver.env().load_checkpoint(&driver.options.data_dir, fresh)?;
    Ok(found.into_iter().map(|s| (s.group, (s.applied_end, s.state))).collect())
}

fn check_options<S: NodeMachine>(driver: &Driver<S>, genesis: &Genesis) -> Result<(), StartError> {
    let contradiction = match &driver.options.genesis_check {
        Some(check) => check.contradiction(genesis),
        None => (genesis.groups != driver.options.groups || genesis.config != driver.options.genesis)
            .then(|| "the cluster was created with other settings, or by another program".to_string()),
    };
    contradiction.map_or(Ok(()), |why| Err(StartError::OtherGenesis(why)))
}

/// Checks that each initial voter has an address in the configuration, unless it isn't a member of any group
/// here any more. After a restart that is only a warning: the voter may have been replaced while this node was
/// down.
fn check_addresses<S: NodeMachine>(
    driver: &Driver<S>,
    genesis: &Genesis,
    restarted: bool,
) -> Result<(), StartError> {
    let is_member = |id: NodeId| driver.hosted.iter().any(|hosted| hosted.replica.membership().contains(id));
    let is_known = |id: NodeId| driver.options.nodes.iter().any(|node| node.id == id);
    let mut voters = genesis.voters.iter().map(|(node, _)| *node);
    match voters.find(|node| is_member(*node) && !is_known(*node)) {
        Some(voter) if restarted => {
            tracing::warn!(target: "runtime::node::startup", %voter, "a voter has no address in the configuration");
            Ok(())
        }
        Some(voter) => Err(StartError::Options(format!("voter {voter} has no address in the configuration"))),
        None => Ok(()),
    }
}

/// Looks for Genesis in a task of its own.
pub(super) fn seek_genesis<S: NodeMachine>(node: &Node<S>) {
    let driver = &node.driver;
    let me = (driver.options.node, driver.storage.directory.identity.incarnation());
    let options = driver.options.clone();
    let inbox = node.inbox.0.clone();
    let network = driver.network.clone();
    let mut stopping = driver.network.stopping.subscribe();
    driver.env().spawn(async move {
        let found = tokio::select! {
            biased;
            found = first_start::seek(&options, &network, me) => found,
            _ = stopping.wait_for(|stop| *stop) => return,
        };
        inbox.run(|node| match found {
            Ok(genesis) => on_genesis(node, genesis),
            Err(reason) => node.driver.hosted.stop_voting(reason),
        });
    });
}

pub(super) fn on_genesis<S: NodeMachine>(node: &mut Node<S>, genesis: Genesis) {
    let driver = &mut node.driver;
    if driver.storage.genesis.is_some() {
        return;
    }
    driver.storage.append(NODE, None, &LogRecord::Genesis(genesis.clone()), false);
    // Genesis must be durable before it is sent to other nodes. The node has nothing else to do in the
    // meantime.
    let Committed::Durable(_) = driver.storage.log.commit_and_wait(Vec::new) else {
        return driver.hosted.stop_voting("Genesis couldn't be written".to_string());
    };
    // With the mark in place, the first batch doesn't make all links begin again.
    let saved = driver.storage.directory.identity.set_cluster(genesis.cluster);
    if let Err(reason) = saved.and_then(|()| driver.storage.directory.mark(driver.options.previous_formats)) {
        return driver.hosted.stop_voting(format!("the identity couldn't be written: {reason}"));
    }
    tracing::info!(target: "runtime::node::startup", cluster = %format_args!("{:032x}", genesis.cluster), "joined the cluster");
    if let Err(reason) = start_replicas(node, genesis, Replayed::default(), false) {
        node.driver.hosted.stop_voting(reason.to_string());
    }
}
