//! Adapts a node's work to peers that catch up and to scarce memory: how many entries it keeps, which messages it
//! omits, and how fast its leaders propose.

use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId};
use paxos::io::Input;
use paxos::message::{Envelope, Message, Payload};
use paxos::rsm::state_machine::StateMachine;
use wire::v1;

use crate::node::Node;
use crate::node::catch_up::Stage;
use crate::node::group_replica::GroupReplica;
use crate::node::laggards::Budget;
use crate::node::throttle::Cause;

/// Time between two reports of a catch-up, and between two measurements of the states, in µs.
const REVIEW_US: u64 = 100_000;
/// The budget of a catch-up is the size of the state or this many bytes, whichever is more, if the memory allows it.
const BUDGET_BYTES: u64 = 64 << 20;
/// With scarce memory, all groups together may write this fraction (1/n) of the headroom per second. A small write may
/// copy a block of thirty times its size.
const HEADROOM_PART: u64 = 4;
/// Minimum write rate with scarce memory, in bytes per second.
const SCARCE_RATE_MIN: u64 = 16 << 10;
/// With scarce memory, all groups together keep entries of this fraction (1/n) of the memory, except for catch-ups.
const SCARCE_LOG_PART: u64 = 32;

impl<S: StateMachine> Node<S> {
    pub(crate) fn on_peer_catch_up(&mut self, from: NodeId, report: v1::CatchUp) {
        let instance = (GroupId(report.group), Generation(report.generation));
        let Some(index) = self.index_of_instance(instance) else { return };
        if self.hosted[index].replica.membership().contains(from) {
            let (budget, now) = (self.budget(index), self.env().now());
            self.hosted[index].laggards.on_report(from, report, budget, now);
            self.hold_entries(index, now);
        }
    }

    fn budget(&self, index: usize) -> Budget {
        let hosted = &self.hosted[index];
        let useful = hosted.machine.state_bytes().max(BUDGET_BYTES);
        Budget {
            applied_before: hosted.applied_bytes,
            bytes: useful.min(self.capacity.room_for_entries()).max(self.options.limits.keep_bytes_max),
            slack: self.options.bounds.queue_bytes as u64,
        }
    }

    fn hold_entries(&mut self, index: usize, now: MonotonicTime) {
        let share = self.options.bounds.memory_bytes / SCARCE_LOG_PART / self.hosted.len() as u64;
        let share = share.min(self.options.limits.keep_bytes_max);
        let hosted = &mut self.hosted[index];
        let bytes =
            hosted.laggards.hold_bytes(now, |peer| self.links.get(peer).is_some_and(|it| it.is_connected()));
        // Slower writes wouldn't free the entries that are kept for a node that is down.
        let bytes = if bytes == 0 && self.network.rooms.headroom().is_some() { share } else { bytes };
        if std::mem::replace(&mut hosted.hold_bytes, bytes) != bytes {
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
        for GroupReplica { replica, laggards, applied_bytes, throttle, .. } in &mut self.hosted {
            let members = scarce.iter().filter(|(node, _)| replica.membership().contains(*node));
            let for_memory = members
                .map(|(node, headroom)| ((headroom / parts).max(SCARCE_RATE_MIN), Cause::Memory(*node)));
            let for_peers =
                laggards.rate(*applied_bytes, now).map(|(rate, peer)| (rate, Cause::CatchUp(peer)));
            throttle.set_limit(for_memory.chain(for_peers).min(), now);
        }
    }

    fn review(&mut self, now: MonotonicTime) {
        self.capacity.measure_overhead(&self.hosted);
        let drops_clones = self.capacity.needs_clones_dropped(self.checkpoints.is_writing);
        for index in 0..self.hosted.len() {
            self.review_catch_up(index, now);
            self.hold_entries(index, now);
            if drops_clones && let Some(clones) = self.hosted[index].machine.take_clones() {
                let group = self.hosted[index].instance.0;
                tracing::warn!(%group, "memory is scarce: dropped this node's copies of the cluster snapshots");
                self.env().drop_in_background(clones);
            }
        }
        self.fetch_next();
    }

    /// Removes the messages of a step that would only take bandwidth from a catch-up.
    pub(crate) fn omit_useless(&self, index: usize, is_proposal: bool, sends: &mut Vec<Envelope<Payload>>) {
        let GroupReplica { replica, laggards, catch_up, .. } = &self.hosted[index];
        if is_proposal && !laggards.is_empty() {
            // A laggard gets the entry in its replay, or with a repeated Accept if the others fail to choose it.
            let now = self.env().now();
            let reachable = replica.reachable_members();
            let others = reachable.iter().filter(|peer| !laggards.contains(*peer, now));
            if replica.membership().is_quorum(&others.chain([replica.node()]).collect()) {
                sends.retain(|it| {
                    !(matches!(it.message, Message::Accept { .. }) && laggards.contains(it.to, now))
                });
            }
        }
        if matches!(catch_up.stage, Stage::Fetching { .. }) && replica.state_lost() {
            // Only a voter needs entries before its snapshot, and only as many as it can hold.
            let has_room = replica.log().bytes() <= self.options.limits.keep_bytes_max;
            if !(has_room && replica.voters().contains(replica.node())) {
                sends.retain(|it| !matches!(it.message, Message::CatchUp { .. }));
            }
        }
    }
}
