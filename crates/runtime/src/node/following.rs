//! Decides when a follower answers reads, and carries the questions to its leader.

use paxos::ids::{MonotonicTime, Slot};
use paxos::io::{Input, ReadId};
use paxos::rsm::state_machine::StateMachine;

use crate::node::Node;
use crate::node::api::{Counters, RefusedReason};
use crate::node::calls::reads::PendingRead;
use crate::node::digests::Standing;

impl<S: StateMachine> Node<S> {
    /// Whether the replica answers reads as a follower now. Its state must be beyond doubt (P5).
    pub(super) fn reads_as_follower(&self, index: usize, now: MonotonicTime) -> bool {
        let hosted = &self.hosted[index];
        hosted.replica.can_ask_leader()
            && self.shared.knows_group_reads()
            && hosted.has_state()
            && hosted.standing == Standing::Trusted
            && !self.is_outvoted(hosted)
            && !self.delays_stale_read(index, now)
            && !hosted.follower_reads.is_paused(now)
            && self.stop_reason.is_none()
    }

    pub(super) fn take_follower_read(&mut self, index: usize, read: PendingRead<S>, now: MonotonicTime) {
        let machine = self.hosted[index].machine.machine();
        // A read that meets a lock now would probably meet it after the question, too.
        let is_for_leader = machine.is_for_leader(&read.query) || machine.is_blocked(&read.query, false);
        let queued = if !is_for_leader && self.reads_as_follower(index, now) {
            self.hosted[index].follower_reads.push(read, self.options.bounds.queue_requests)
        } else {
            Err(read)
        };
        self.send_to_leader(index, queued.err());
    }

    /// Asks the leader for the waiting reads, or gives all reads up if they would wait in vain.
    pub(super) fn ask_leader(&mut self, index: usize) {
        if self.hosted[index].follower_reads.is_empty() {
            return;
        }
        let now = self.env().now();
        self.hosted[index].follower_reads.check_deadline(now, &self.options.limits);
        if !self.reads_as_follower(index, now) {
            let reads = self.hosted[index].follower_reads.take_all();
            return self.send_to_leader(index, reads);
        }
        let random = || self.options.env.random_u64();
        if let Some(id) = self.hosted[index].follower_reads.begin_question(now, &self.options.limits, random)
        {
            self.step(index, Input::FollowerRead(id));
        }
    }

    /// Handles the leader's answer to a question. Any other id has no effect.
    pub(super) fn on_leader_answer(&mut self, index: usize, id: ReadId, needs: Option<Slot>) {
        let now = self.env().now();
        let reads = &mut self.hosted[index].follower_reads;
        match needs {
            Some(needs) => reads.on_answer(id, needs, now, &self.options.limits),
            None => {
                let refused = reads.take_refused(id);
                self.send_to_leader(index, refused);
            }
        }
    }

    /// Answers the reads whose slots are applied.
    pub(super) fn serve_follower_reads(&mut self, index: usize) {
        if self.hosted[index].follower_reads.is_empty() || !self.reads_as_follower(index, self.env().now()) {
            return;
        }
        let hosted = &mut self.hosted[index];
        let ready = hosted.follower_reads.take_ready(hosted.replica.applied_end());
        Counters::add(&self.shared.counters.follower_reads, hosted.read_handler().serve_at_follower(ready));
    }

    fn send_to_leader(&self, index: usize, reads: impl IntoIterator<Item = PendingRead<S>>) {
        for read in reads {
            self.refuse(index, &read.caller, RefusedReason::NotLeader);
        }
    }
}
