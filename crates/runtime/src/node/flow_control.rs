//! Adapts a node's work to peers that catch up and to scarce memory: how many entries it keeps, and how fast its
//! leaders propose.
//!
//! *Headroom* is the memory that a node may still allocate. A node reports it to its peers only while it is scarce.

use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId};
use paxos::io::Input;
use paxos::quorum::NodeSet;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;
use wire::v1;

use crate::node::api::RefusedReason;
use crate::node::capacity::Remedy;
use crate::node::catch_up::laggards::Budget;
use crate::node::checkpointing::Checkpoints;
use crate::node::driver::Driver;
use crate::node::group_replica::GroupReplica;
use crate::node::overload::{Cause, Limit};
use crate::node::{admin, write_path};

/// Time between two reports of a catch-up, and between two measurements of the states, in µs. The write rate is spread over
/// half a second, so it follows five reports.
const REVIEW_US: u64 = 100_000;
/// The budget of a catch-up is the size of the state or this many bytes, whichever is more, if the memory allows it.
/// More entries than that would be slower to send than another snapshot. It is never below `keep_bytes_max`.
const BUDGET_BYTES: u64 = 64 << 20;
/// With scarce memory, all groups together may write this fraction (1/n) of the headroom per second. The rate falls
/// with the headroom, so writers slow down before it is gone, although a small write may copy a block of thirty times
/// its size.
const HEADROOM_PART: u64 = 4;
/// Minimum write rate with scarce memory, in bytes per second. Deletions must go on, because they free memory.
const SCARCE_RATE_MIN: u64 = 16 << 10;
/// With scarce memory, all groups together keep entries of this fraction (1/n) of the memory, except for catch-ups. That is a
/// third of the headroom at which memory becomes scarce.
const SCARCE_LOG_PART: u64 = 32;

/// Decides when catch-ups and memory are reviewed.
pub(super) struct FlowControl {
    reviewed_at: MonotonicTime,
}

impl FlowControl {
    pub(super) fn new(now: MonotonicTime) -> Self {
        FlowControl { reviewed_at: now }
    }

    /// Sets the write rates for this turn.
    pub(super) fn set_rates<S: NodeMachine>(&mut self, driver: &mut Driver<S>) {
        let now = driver.env().now();
        if now >= self.reviewed_at.plus(REVIEW_US) {
            self.reviewed_at = now;
            review(driver, now);
        }
        let scarce = driver.network.rooms.scarce(driver.options.node);
        let parts = HEADROOM_PART * driver.hosted.len() as u64;
        for GroupReplica { replica, machine, catch_up, overload, .. } in driver.hosted.iter_mut() {
            let members = scarce.iter().filter(|(node, _)| replica.membership().contains(*node));
            let is_used_up = members.clone().any(|(_, headroom)| driver.capacity.is_used_up(*headroom));
            let stops_growth = is_used_up && machine.machine().keeps_needed_clone();
            let for_memory = members
                .map(|(node, headroom)| ((headroom / parts).max(SCARCE_RATE_MIN), Cause::Memory(*node)));
            let for_laggard = catch_up.laggards.rate(catch_up.applied_bytes, now);
            let for_laggard = for_laggard.map(|(rate, peer)| (rate, Cause::CatchUp(peer)));
            let lowest = for_memory.chain(for_laggard).min();
            let limit = lowest.map(|(bytes_per_s, cause)| Limit { bytes_per_s, cause, stops_growth });
            overload.begin_turn(limit, now);
        }
    }
}

/// Measures memory and disk, and rejects the queued writes that add data if the disk is full, unless `apply` does that.
pub(super) fn check_room<S: NodeMachine>(driver: &mut Driver<S>, checkpoints: &mut Checkpoints<S>) {
    // No checkpoint trims the log meanwhile, and a restart would have to read it all into memory.
    let reserved = if driver.fetches.postpones_checkpoints(&driver.hosted) {
        checkpoints.live_bytes(&driver.storage)
    } else {
        0
    };
    driver.capacity.measure_states(&driver.hosted, reserved);
    if driver.storage.genesis.is_some()
        && driver.capacity.check_volume(&mut driver.storage.log) == Remedy::Checkpoint
    {
        checkpoints.begin(driver);
    }
    let disk_full = driver.capacity.disk_is_full(&driver.storage.log);
    driver.capacity.publish(disk_full);
    if disk_full {
        for index in 0..driver.hosted.len() {
            write_path::refuse_queued(driver, index, RefusedReason::DiskFull, |flags| {
                flags.grows && flags.growth_max == 0
            });
        }
    }
}

pub(super) fn on_peer_catch_up<S: NodeMachine>(driver: &mut Driver<S>, from: NodeId, report: v1::CatchUp) {
    let instance = (GroupId(report.group), Generation(report.generation));
    let Some(index) = driver.hosted.index_of_instance(instance) else { return };
    if driver.hosted[index].replica.membership().contains(from) {
        let budget = budget(driver, index);
        let now = driver.env().now();
        driver.hosted[index].catch_up.laggards.on_report(from, report, budget, now);
        hold_entries(driver, index, now);
    }
}

fn budget<S: NodeMachine>(driver: &Driver<S>, index: usize) -> Budget {
    let hosted = &driver.hosted[index];
    let useful = hosted.machine.state_bytes().max(BUDGET_BYTES);
    Budget {
        applied_before: hosted.catch_up.applied_bytes,
        bytes: useful.min(driver.capacity.room_for_entries()).max(driver.options.limits.keep_bytes_max),
        slack: driver.options.bounds.queue_bytes as u64,
    }
}

/// Sets how many applied entries a replica keeps for its peers.
fn hold_entries<S: NodeMachine>(driver: &mut Driver<S>, index: usize, now: MonotonicTime) {
    let share = driver.options.bounds.memory_bytes / SCARCE_LOG_PART / driver.hosted.len() as u64;
    let share = share.min(driver.options.limits.keep_bytes_max);
    let catch_up = &mut driver.hosted[index].catch_up;
    catch_up.laggards.expire(now, |peer| driver.links.get(peer).is_some_and(|link| link.is_connected()));
    let bytes = catch_up.laggards.hold_bytes();
    // Slower writes wouldn't free the entries that are kept for a node that is down.
    let bytes = if bytes == 0 && driver.network.rooms.headroom().is_some() { share } else { bytes };
    if std::mem::replace(&mut catch_up.hold_bytes, bytes) != bytes {
        driver.step(index, Input::HoldBytes(bytes));
    }
}

/// Does the work that takes too long for every turn.
fn review<S: NodeMachine>(driver: &mut Driver<S>, now: MonotonicTime) {
    driver.capacity.measure_overhead(&driver.hosted);
    driver.network.rooms.expire_pre_votes(now);
    let drops_clones = if driver.hosted.iter().any(|hosted| hosted.state().keeps_needed_clone()) {
        driver.capacity.is_overdrawn()
    } else {
        driver.capacity.needs_clones_dropped(driver.storage.is_checkpointing)
    };
    for index in 0..driver.hosted.len() {
        driver.fetcher().review(index, now);
        hold_entries(driver, index, now);
        name_peers(driver, index);
        admin::hand_over_if_full(driver, index, now);
        if drops_clones && let Some(clones) = driver.hosted[index].machine.machine_mut().take_clones() {
            let group = driver.hosted[index].instance.0;
            tracing::warn!(%group, "memory is scarce: dropped this node's copies of the cluster snapshots and of long scans");
            driver.env().drop_in_background(clones);
        }
    }
    driver.fetcher().start_next();
}

/// Gives a replica without a leader the list of all peers. Any of them may have the state of its group (P10).
fn name_peers<S: NodeMachine>(driver: &mut Driver<S>, index: usize) {
    let replica = &driver.hosted[index].replica;
    if replica.leader_hint().is_some() {
        return;
    }
    let peers: NodeSet = driver.links.all.iter().map(|link| link.peer).collect();
    if peers != *replica.peers() {
        driver.step(index, Input::Peers(peers));
    }
}
