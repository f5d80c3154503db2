//! The path of a write through a leader's node, up to its proposal. `overload` lists all reasons for delays and `BUSY`.
//!
//! For example, clients send puts faster than the disks can sync them:
//!
//! 1. [`Node::take_write`] admits each put, and queues it. A retry of a put that is still unanswered only joins it.
//! 2. [`Node::propose`] packs the queued puts into one batch per turn, while fewer than `limits.pipeline` batches are in
//!    flight. So batches grow with the load, which absorbs most bursts.
//! 3. If that isn't enough, the queue grows. A new put gets `BUSY` only when the queue is full.
//! 4. The oldest put reaches its caller's deadline. [`Node::shed`] drops it, and takes that as a sign of overload. For the
//!    next second it also refuses each small put that has waited for a quarter of a second.
//! 5. A proposed put is never shed. `calls::writes` answers it when its slot has been applied.

mod backlog;
mod growth;

use paxos::ids::{LogTime, MonotonicTime};
use paxos::io::Input;
use paxos::limits::CLOCK_LEAD_MS_MAX;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::node::Node;
use crate::node::api::{Counters, Refused, RefusedReason, WriteFlags};
use crate::node::calls::caller::Caller;
use crate::node::calls::queue::{ProposalBudget, Queued};
use crate::node::calls::writes::Writer;
use crate::node::group_replica::BatchHeader;
use crate::options::REQUEST_BYTES_MAX;

impl<S: StateMachine> Node<S> {
    /// Queues a write at the leader, answers it, or refuses it.
    pub(super) fn take_write(&mut self, index: usize, write: Queued<Caller<S>>, now: MonotonicTime) {
        let Queued { id, request, sent_at, flags, caller } = write;
        // A retry of an unanswered write joins its first attempt, and a known reply is sent at once. Both end here.
        let Some(caller) = self.hosted[index].begin_write(&request, caller, now) else { return };
        let mut write = Queued { id, request, sent_at, flags, caller };
        let hosted = &mut self.hosted[index];
        hosted.writes.estimate_work(&mut write, &hosted.machine);
        // The write is registered now, so it must be queued or refused. Otherwise its retries would wait forever.
        match self.admit_write(index, &mut write, now) {
            Ok(()) => self.queue_write(index, write),
            Err(reason) => self.refuse_write(index, write.caller, reason),
        }
    }

    /// Asks each policy whether the write may enter the queue.
    fn admit_write(
        &mut self,
        index: usize,
        write: &mut Queued<Writer<S>>,
        now: MonotonicTime,
    ) -> Result<(), RefusedReason> {
        if write.request.len() > REQUEST_BYTES_MAX {
            return Err(RefusedReason::TooLarge);
        }
        let hosted = &mut self.hosted[index];
        hosted.overload.admit(write, hosted.writes.queue.len(), now)?;
        self.take_room(index, write)?;
        self.links.blocker_of(write.flags.formats).map_or(Ok(()), |node| Err(RefusedReason::OldRelease(node)))
    }

    /// Adds a write to the queue. In a full queue, it displaces writes of a longer lane, or is refused itself.
    fn queue_write(&mut self, index: usize, write: Queued<Writer<S>>) {
        while let Some(other) = self.hosted[index].writes.queue.evict_for(&write, &self.options.bounds) {
            self.refuse_write(index, other, RefusedReason::Busy);
        }
        if let Err(write) = self.hosted[index].writes.queue.push(write, &self.options.bounds) {
            self.refuse_write(index, write.caller, RefusedReason::Busy);
        }
    }

    /// Refuses the queued writes that must not wait any longer.
    pub(super) fn shed(&mut self) {
        let now = self.env().now();
        for index in 0..self.hosted.len() {
            let hosted = &mut self.hosted[index];
            for writer in hosted.overload.shed(&mut hosted.writes, now) {
                self.refuse_write(index, writer, RefusedReason::Busy);
            }
        }
    }

    /// Refuses the queued writes with certain flags.
    pub(super) fn refuse_queued(
        &mut self,
        index: usize,
        reason: RefusedReason,
        selects: impl Fn(WriteFlags) -> bool,
    ) {
        for writer in self.hosted[index].writes.queue.take_flagged(selects) {
            self.refuse_write(index, writer, reason);
        }
    }

    /// Refuses a write that hasn't been proposed.
    fn refuse_write(&mut self, index: usize, writer: Writer<S>, reason: RefusedReason) {
        Counters::add(&self.shared.counters.refused, 1);
        let hosted = &mut self.hosted[index];
        let refused = Refused::not_executed(reason, hosted.replica.leader_hint());
        hosted.writes.refuse(writer, refused, hosted.machine.log_time());
    }

    /// Proposes a batch if few are in flight. Batches grow with the load, and usually no timer delays them. Each
    /// group proposes at most one batch per turn, so that the log's thread can start writing the first batch
    /// before the second one exists.
    pub(super) fn propose(&mut self) {
        // Backpressure: while the disk lags, writes stay in the queue, where they can still be shed.
        if self.log.unsynced_bytes() > self.options.bounds.unsynced_bytes || self.stop_reason.is_some() {
            return;
        }
        // If much is queued and nothing is in flight, propose half of it now. The disks then store the second half
        // while the state machine applies the first.
        let waiting = self.hosted.iter().map(|hosted| hosted.writes.queue.bytes()).sum();
        let in_flight = self.hosted.iter().map(|hosted| hosted.replica.in_flight()).sum();
        let mut budget = ProposalBudget::new(waiting, in_flight, &self.options.bounds);
        let now = self.env().now();
        for index in 0..self.hosted.len() {
            self.check_backlog(index, now);
            let hosted = &self.hosted[index];
            let queue = &hosted.writes.queue;
            // An idle leader proposes empty batches, because time passes in the state machine only with a batch.
            let is_due = || {
                hosted.wakes_at().is_some_and(|at| at <= now)
                    || hosted.must_log_time(now)
                    || self.must_clear_backlog(index, now)
            };
            let needs_batch = !queue.is_empty() || (self.may_wake() && is_due());
            if !needs_batch || !self.may_propose(index) {
                continue;
            }
            let bytes_max = if queue.is_empty() { Some(0) } else { budget.take(queue.bytes()) };
            let Some(bytes_max) = bytes_max else { break };
            self.propose_batch(index, bytes_max, now);
        }
        // No message may arrive to cause the next turn, so ask for it if a queue has writes left.
        let has_more = |index: usize| !self.hosted[index].writes.queue.is_empty() && self.may_propose(index);
        if (0..self.hosted.len()).any(has_more) {
            self.inbox.wake.notify_one();
        }
    }

    pub(super) fn may_propose(&self, index: usize) -> bool {
        let hosted = &self.hosted[index];
        hosted.replica.can_propose()
            && self.batches_in_flight(index) < self.options.bounds.pipeline
            && hosted.may_read_clock()
            && hosted.overload.may_propose()
    }

    /// Whether this node proposes batches although no requests wait.
    pub(super) fn may_wake(&self) -> bool {
        self.stop_reason.is_none() && self.stopping.is_none()
    }

    /// Proposes a batch of about `bytes_max` bytes or less. The batch is empty if the queue is.
    pub(super) fn propose_batch(&mut self, index: usize, bytes_max: usize, now: MonotonicTime) {
        let time = self.log_time(now);
        // Time, formats and room travel in the batch, so that all replicas apply it with the same values (P5).
        let formats = self.formats_for_batch(index);
        // The directory is marked before the log gets new formats (P21).
        if let Err(error) = self.mark(formats) {
            tracing::warn!(target: "runtime::node", %error, "failed to mark the data directory for new formats");
            return self.refuse_queued(index, RefusedReason::DiskFull, |_| true);
        }
        let room = self.room_for_batch(index);
        let hosted = &mut self.hosted[index];
        let bytes_max = bytes_max.min(hosted.overload.batch_bytes());
        let bytes_max = bytes_max.min(room.as_ref().map_or(usize::MAX, growth::batch_bytes));
        let header = BatchHeader { time, formats, room };
        let Some((batch, requests)) = hosted.next_batch(bytes_max, &self.options.bounds, header, now) else {
            return;
        };
        hosted.overload.on_proposed(batch.0.len(), hosted.writes.queue.len(), now);
        Counters::add(&self.shared.counters.batches, 1);
        Counters::add(&self.shared.counters.requests, requests as u64);
        // From here on, the batch may be chosen even if this node crashes.
        self.step(index, Input::Propose(batch));
    }

    /// The newest formats that the cluster may use, so that the batch follows the newest rules.
    fn formats_for_batch(&self, index: usize) -> Formats {
        let newest = self.options.formats;
        if self.links.blocker_of(newest).is_none() {
            return newest;
        }
        // A queued write may have been admitted before a hold.
        let queued = self.hosted[index].writes.queue.formats();
        self.options.previous_formats.max(self.identity.formats()).max(queued)
    }

    /// The timestamp of the next batch of any group. All groups use the highest log time, because clients
    /// stamp their writes with the highest one they have received.
    fn log_time(&self, now: MonotonicTime) -> LogTime {
        let time = self.hosted.iter().map(|hosted| hosted.clock.log_time(now)).max().unwrap_or_default();
        debug_assert!(
            self.hosted
                .iter()
                .any(|it| !it.has_state() || time.0 <= it.machine.log_time().0 + CLOCK_LEAD_MS_MAX),
            "P10: a node's clock stays close to a log time that was chosen"
        );
        time
    }
}
