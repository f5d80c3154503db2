//! Adapts a node's work to peers that catch up and to scarce memory: how many entries it keeps, and how fast its
//! leaders propose.
//!
//! *Headroom* is the memory that a node may still allocate. A node reports it to its peers only while it is scarce.

use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId};
use paxos::io::Input;
use paxos::rsm::state_machine::StateMachine;
use wire::v1;

use crate::node::Node;
use crate::node::catch_up::laggards::Budget;
use crate::node::group_replica::GroupReplica;
use crate::node::overload::{Cause, Limit};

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

impl<S: StateMachine> Node<S> {
    pub(crate) fn on_peer_catch_up(&mut self, from: NodeId, report: v1::CatchUp) {
        let instance = (GroupId(report.group), Generation(report.generation));
        let Some(index) = self.index_of_instance(instance) else { return };
        if self.hosted[index].replica.membership().contains(from) {
            let budget = self.budget(index);
            let now = self.env().now();
            self.hosted[index].catch_up.laggards.on_report(from, report, budget, now);
            self.hold_entries(index, now);
        }
    }

    fn budget(&self, index: usize) -> Budget {
        let hosted = &self.hosted[index];
        let useful = hosted.machine.state_bytes().max(BUDGET_BYTES);
        Budget {
            applied_before: hosted.catch_up.applied_bytes,
            bytes: useful.min(self.capacity.room_for_entries()).max(self.options.limits.keep_bytes_max),
            slack: self.options.bounds.queue_bytes as u64,
        }
    }

    /// Sets how many applied entries a replica keeps for its peers.
    fn hold_entries(&mut self, index: usize, now: MonotonicTime) {
        let share = self.options.bounds.memory_bytes / SCARCE_LOG_PART / self.hosted.len() as u64;
        let share = share.min(self.options.limits.keep_bytes_max);
        let catch_up = &mut self.hosted[index].catch_up;
        catch_up.laggards.expire(now, |peer| self.links.get(peer).is_some_and(|link| link.is_connected()));
        let bytes = catch_up.laggards.hold_bytes();
        // Slower writes wouldn't free the entries that are kept for a node that is down.
        let bytes = if bytes == 0 && self.network.rooms.headroom().is_some() { share } else { bytes };
        if std::mem::replace(&mut catch_up.hold_bytes, bytes) != bytes {
            self.step(index, Input::HoldBytes(bytes));
        }
    }

    /// Sets the write rates for this turn.
    pub(crate) fn control_flow(&mut self) {
        let now = self.env().now();
        if now >= self.reviewed_at.plus(REVIEW_US) {
            self.reviewed_at = now;
            self.review(now);
        }
        let scarce = self.network.rooms.scarce(self.options.node);
        let parts = HEADROOM_PART * self.hosted.len() as u64;
        for GroupReplica { replica, machine, catch_up, overload, .. } in &mut self.hosted {
            let members = scarce.iter().filter(|(node, _)| replica.membership().contains(*node));
            let is_used_up = members.clone().any(|(_, headroom)| self.capacity.is_used_up(*headroom));
            let stops_growth = is_used_up && machine.keeps_needed_clone();
            let for_memory = members
                .map(|(node, headroom)| ((headroom / parts).max(SCARCE_RATE_MIN), Cause::Memory(*node)));
            let for_laggard = catch_up.laggards.rate(catch_up.applied_bytes, now);
            let for_laggard = for_laggard.map(|(rate, peer)| (rate, Cause::CatchUp(peer)));
            let lowest = for_memory.chain(for_laggard).min();
            let limit = lowest.map(|(bytes_per_s, cause)| Limit { bytes_per_s, cause, stops_growth });
            overload.begin_turn(limit, now);
        }
    }

    /// Does the work that takes too long for every turn.
    fn review(&mut self, now: MonotonicTime) {
        self.capacity.measure_overhead(&self.hosted);
        self.network.rooms.expire_pre_votes(now);
        let drops_clones = if self.hosted.iter().any(|hosted| hosted.machine.keeps_needed_clone()) {
            self.capacity.is_overdrawn()
        } else {
            self.capacity.needs_clones_dropped(self.checkpoints.is_writing)
        };
        for index in 0..self.hosted.len() {
            self.review_catch_up(index, now);
            self.hold_entries(index, now);
            self.name_peers(index);
            self.hand_over_if_full(index, now);
            if drops_clones && let Some(clones) = self.hosted[index].machine.take_clones() {
                let group = self.hosted[index].instance.0;
                tracing::warn!(%group, "memory is scarce: dropped this node's copies of the cluster snapshots and of long scans");
                self.env().drop_in_background(clones);
            }
        }
        self.fetch_next();
    }
}
