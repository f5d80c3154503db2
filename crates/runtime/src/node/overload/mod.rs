//! Decides which writes a leader takes on, and when it proposes them.
//!
//! The path of a write asks [`Overload`] at three points: [`Overload::admit`] when the write arrives,
//! [`Overload::shed`] while it is queued, and [`Overload::may_propose`] before each batch.
//!
//! A *lane* is a tenant's part of the queue. Lane 0 has the requests between groups, and all others while there are no
//! tenants and no throttle. The *room* is the number of bytes by which the state may still grow on the fullest voter.
//!
//! # Why a write waits
//!
//! | reason | until | code |
//! |---|---|---|
//! | Many reads are ahead of it in the inbox | a later turn | `api::inbox` |
//! | `limits.pipeline` batches are in flight | one is chosen and applied | `write_path::may_propose` |
//! | The replica's window of unchosen entries, or its log in memory, is full | entries are chosen | `Replica::can_propose` |
//! | The leader prepares again, proposes adopted entries, changes the members or hands over | that is done | `Replica::can_propose` |
//! | The leader must begin to count time (see `clock`) | all earlier slots are applied | `GroupReplica::may_read_clock` |
//! | Too much of the log is unsynced | the disk has synced it | `write_path::propose` |
//! | The batch is full of bytes or of work, or so much is queued that it goes in two halves | the next turn | `calls::queue` |
//! | It is long or uses a large value, and short writes or another long one are queued | its last piece is proposed | `calls::queue` |
//! | Lane 0 or other tenants have queued writes | its lane's turn | `calls::lanes` |
//! | A follower catches up, or a member's memory is scarce | the pause after a batch ends | `throttle` |
//! | Its tenant has a rate limit, and another tenant writes, too | 2 ms after the last batch | `linger` |
//! | Little room is left, so batches are small | a later batch | `write_path::growth` |
//! | It was executed, but its group is closed for a cluster snapshot | the group reopens | `calls::writes` |
//!
//! # Why a write gets `BUSY`
//!
//! | reason | when | code |
//! |---|---|---|
//! | The node's thread has stalled, and its inbox is full | on submission | `api::inbox` |
//! | It is the oldest of too many retries of one write | when the next retry arrives | `calls::retries` |
//! | It adds data, and exceeds one second of a rate of [`RATE_MIN`] or less | on arrival | `throttle` |
//! | It adds data, and a backup needs the last memory | on arrival, and in the queue | `throttle` |
//! | Writes in progress may use up the room | on arrival | `capacity::memory`, `write_path::growth` |
//! | The disk is full, and the log needs the checkpoint that is due | on arrival | `capacity::disk` |
//! | The queue is full, and no other lane is longer | on arrival | `calls::queue` |
//! | The queue is full, and it is at the end of the longest lane other than 0 | when another lane gets a write | `calls::queue` |
//! | All its callers have stopped waiting | in the queue | `shedding` |
//! | It has waited too long under overload | in the queue | `shedding` |
//! | Its batch has used up its share of the room, or has none | when it is applied | [`paxos::rsm::room`] |
//!
//! `BUSY` means that this attempt wasn't executed, and that the client may retry it. An earlier attempt may have been
//! executed. Only the displaced retry has an unknown outcome, because its first attempt goes on.
//!
//! A read gets `BUSY` if the inbox is full, or if too many reads wait for a round of heartbeats or for locks.
//!
//! The tables end at this crate: a program may also refuse a call before it submits it, and its state machine may reply
//! that it is busy.

mod linger;
mod shedding;
mod throttle;

use paxos::ids::MonotonicTime;
use paxos::rsm::concerns::NodeMachine;
use wire::v1;

use self::linger::Linger;
use self::shedding::{Shedding, Verdict};
use self::throttle::Throttle;
pub(crate) use self::throttle::{Cause, Limit, RATE_MIN};
use crate::node::api::RefusedReason;
use crate::node::calls::queue::Queued;
use crate::node::calls::writes::{Writer, Writes};

/// The overload policies of one group.
#[derive(Default)]
pub(crate) struct Overload {
    throttle: Throttle,
    linger: Linger,
    shedding: Shedding,
    /// The longest wait in the queue at its last check, in µs.
    queue_wait_us: u64,
}

impl Overload {
    /// Sets the limit on the write rate for this turn, and ends the pauses that are over.
    pub(crate) fn begin_turn(&mut self, limit: Option<Limit>, now: MonotonicTime) {
        self.throttle.set_limit(limit, now);
        self.linger.expire(now);
    }

    /// Assigns a new write to its lane, or refuses it. `queued` is the length of the queue.
    pub(crate) fn admit<C>(
        &mut self,
        write: &mut Queued<C>,
        queued: usize,
        now: MonotonicTime,
    ) -> Result<(), RefusedReason> {
        write.flags.lane = self.throttle.assign_lane(write.flags, queued);
        self.linger.on_write(write.flags, now);
        if write.flags.grows && self.throttle.refuses(write.request.len()) {
            return Err(RefusedReason::Busy);
        }
        Ok(())
    }

    /// Removes the writes that must not wait any longer from the queue. They are to be refused as busy.
    pub(crate) fn shed<S: NodeMachine>(
        &mut self,
        writes: &mut Writes<S>,
        now: MonotonicTime,
    ) -> Vec<Writer<S>> {
        let mut shed = Vec::new();
        if !writes.queue.is_empty() && self.shedding.is_check_due(now) {
            shed = self.take_late(writes, now);
        }
        if self.throttle.is_stopped() {
            shed.extend(writes.queue.take_flagged(|flags| flags.grows));
        }
        shed
    }

    /// Removes the queued writes that have expired, or have waited too long under overload.
    fn take_late<S: NodeMachine>(&mut self, writes: &mut Writes<S>, now: MonotonicTime) -> Vec<Writer<S>> {
        self.shedding.on_check(now);
        self.queue_wait_us = 0;
        writes.take_queued(|queued, has_expired| {
            let queued_at = queued.caller.queued_at;
            self.queue_wait_us = self.queue_wait_us.max(now.0.saturating_sub(queued_at.0));
            queued.flags.sheddable
                && self.shedding.judge(queued_at, queued.request.len(), now, has_expired) == Verdict::Refuse
        })
    }

    /// Whether the next batch needn't wait for the end of a pause.
    pub(crate) fn may_propose(&self) -> bool {
        self.linger.until().is_none() && self.throttle.opens_at().is_none()
    }

    /// Maximum size of the next batch, in bytes.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.throttle.batch_bytes()
    }

    /// Records a batch, which may begin a pause. `queued` is the number of writes that it has left in the queue.
    pub(crate) fn on_proposed(&mut self, bytes: usize, queued: usize, now: MonotonicTime) {
        debug_assert!(self.may_propose(), "no batch is proposed during a pause");
        self.linger.on_batch(queued, now);
        self.throttle.on_proposed(bytes, now);
    }

    /// The end of the next pause, at which the node must run a turn. `queued` is the length of the queue.
    pub(crate) fn next_due(&self, queued: usize) -> Option<MonotonicTime> {
        let lingers_until = self.linger.until().filter(|_| queued > 0);
        lingers_until.into_iter().chain(self.throttle.opens_at()).min()
    }

    /// The limit, if writes have had to wait for it lately.
    pub(crate) fn slowdown(&self, now: MonotonicTime) -> Option<v1::Slowdown> {
        self.throttle.status(now)
    }

    /// The longest wait in the queue at its last check, in ms.
    pub(crate) fn queue_wait_ms(&self) -> u64 {
        self.queue_wait_us / 1000
    }
}
