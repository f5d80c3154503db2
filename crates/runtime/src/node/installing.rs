//! Replaces the state of a replica by a snapshot that `fetching` has downloaded, or prepares the next attempt.

use paxos::ids::Slot;
use paxos::io::Input;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;

use crate::node::api::Counters;
use crate::node::catch_up::own::{Stage, Wanted};
use crate::node::checkpointing::Checkpoints;
use crate::node::driver::Driver;
use crate::node::fetching::RETRY_US;
use crate::peers::snapshot::FetchError;
use crate::record::GroupInstance;

/// The result of a download: a state, and the first slot that it lacks.
pub(super) type Fetched<S> = Result<(Slot, BatchedStateMachine<S>), FetchError>;

/// Takes the state that a snapshot up to `end` is about to replace, if the replica can do without it.
pub(super) fn unload<S: NodeMachine>(
    driver: &mut Driver<S>,
    instance: GroupInstance,
    end: Slot,
    empty: BatchedStateMachine<S>,
) -> Option<BatchedStateMachine<S>> {
    let index = driver.hosted.index_of_instance(instance).filter(|_| driver.hosted.is_voting())?;
    let hosted = &mut driver.hosted[index];
    if !matches!(hosted.catch_up.own.stage, Stage::Fetching { .. }) {
        return None;
    }
    let replica = &hosted.replica;
    let start = replica.chosen_end();
    // Without a hole, the replica could reach `end` from its own log, and would need its state for that.
    let has_hole = (replica.log().range(start..end).count() as u64) < end.0.saturating_sub(start.0);
    if !has_hole || replica.leading().is_some() || replica.is_candidate() {
        return None;
    }
    hosted.catch_up.own.unloaded = Some(hosted.machine.state_bytes() - hosted.state().reclaimable_bytes());
    Some(std::mem::replace(&mut hosted.machine, empty))
}

/// Handles the end of a download.
pub(super) fn finish<S: NodeMachine>(
    driver: &mut Driver<S>,
    checkpoints: &mut Checkpoints<S>,
    instance: GroupInstance,
    outcome: Fetched<S>,
) {
    driver.fetches.end(&mut driver.capacity);
    match (driver.hosted.index_of_running(instance).filter(|_| driver.hosted.is_voting()), outcome) {
        (Some(index), Ok((end, machine))) => install(driver, checkpoints, index, end, machine),
        (Some(index), Err(error)) => on_fetch_failed(driver, index, &error),
        // A large state takes long to drop.
        (None, outcome) => driver.env().drop_in_background(outcome),
    }
}

fn install<S: NodeMachine>(
    driver: &mut Driver<S>,
    checkpoints: &mut Checkpoints<S>,
    index: usize,
    end: Slot,
    machine: BatchedStateMachine<S>,
) {
    let now = driver.env().now();
    let hosted = &mut driver.hosted[index];
    // The replica has gone on during the download. A state must not go back, and must reach the log (P5, P6).
    if end < hosted.replica.applied_end().max(hosted.replica.log().compacted_end()) {
        driver.env().drop_in_background(machine);
        return on_fetch_failed(driver, index, &FetchError::Outdated);
    }
    // The snapshot may contain the newest formats of the cluster (P21).
    if let Err(error) = driver.storage.directory.mark(driver.network.upgrade().in_use) {
        driver.env().drop_in_background(machine);
        return on_fetch_failed(driver, index, &FetchError::Disk(std::io::Error::other(error)));
    }
    let hosted = &mut driver.hosted[index];
    tracing::info!(target: "runtime::node::fetching", group = %hosted.instance.0, %end, "installed a snapshot");
    let membership = machine.membership().cloned();
    // Replace the state. Until the next checkpoint, the new one is only in memory.
    let old = hosted.install(machine, now);
    driver.env().drop_in_background(old);
    Counters::add(&driver.shared.counters.snapshots, 1);
    driver.shared.updates.send_replace(());
    // The protocol continues at `end`, and logs that a snapshot has skipped the slots below. This replica's votes
    // there may have lost, so a recovery must not take them for chosen (P4). After a crash before the checkpoint,
    // the replica starts from its old state, and catches up again.
    driver.step(index, Input::Installed(end, membership));
    driver.serve_confirmed(index);
    checkpoints.on_installed(driver);
}

fn on_fetch_failed<S: NodeMachine>(driver: &mut Driver<S>, index: usize, reason: &FetchError) {
    let now = driver.env().now();
    let hosted = &mut driver.hosted[index];
    let Stage::Fetching { wanted, .. } = hosted.catch_up.own.stage else { return };
    tracing::warn!(target: "runtime::node::fetching", group = %hosted.instance.0, %reason, "failed to fetch a snapshot");
    hosted.catch_up.own.spool_failed = matches!(reason, FetchError::Disk(_));
    hosted.catch_up.own.stage = Stage::Done;
    if hosted.catch_up.own.unloaded.is_some() {
        // The replica itself can't repeat its request. It takes any state that continues its log, because a new leader
        // may need its vote to reach the end of the snapshot that has failed (P10).
        let from = hosted.replica.leader_hint().unwrap_or_else(|| driver.links.peer_after(wanted.from));
        let at_least = hosted.replica.applied_end();
        hosted.catch_up.own.stage = Stage::Waiting(Wanted { from, at_least, ..wanted });
        hosted.catch_up.own.since = now.plus(RETRY_US);
    } else if hosted.replica.state_lost()
        && matches!(reason, FetchError::Transfer(_))
        && let Some(from) = hosted.catch_up.own.take_next_source(wanted.from)
    {
        hosted.catch_up.own.stage = Stage::Waiting(Wanted { from, ..wanted });
        hosted.catch_up.own.since = now;
    }
    // This leader can't serve, and a disputed peer refuses snapshots for as long as the dispute lasts (P10).
    if hosted.replica.leading().is_some() && hosted.replica.applied_end() < wanted.at_least {
        driver.step(index, Input::Transfer(Some(wanted.from)));
    }
}
