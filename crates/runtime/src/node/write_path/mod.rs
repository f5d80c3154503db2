//! The path of a write through a leader's node, up to its proposal. `overload` lists all reasons for delays and `BUSY`.
//!
//! For example, clients send puts faster than the disks can sync them:
//!
//! 1. [`take_write`] admits each put, and queues it. A retry of a put that is still unanswered only joins it.
//! 2. [`propose`] packs the queued puts into one batch per turn, while fewer than `limits.pipeline` batches are in
//!    flight. So batches grow with the load, which absorbs most bursts.
//! 3. If that isn't enough, the queue grows. A new put gets `BUSY` only when the queue is full.
//! 4. The oldest put reaches its caller's deadline. [`shed`] drops it, and takes that as a sign of overload. For the
//!    next second it also refuses each small put that has waited for a quarter of a second.
//! 5. A proposed put is never shed. `calls::writes` answers it when its slot has been applied.

mod backlog;
mod growth;

use paxos::ids::{LogTime, MonotonicTime};
use paxos::io::Input;
use paxos::limits::CLOCK_LEAD_MS_MAX;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::node::api::{Counters, Refused, RefusedReason, WriteFlags};
use crate::node::calls::caller::Caller;
use crate::node::calls::queue::{ProposalBudget, Queued};
use crate::node::calls::writes::Writer;
use crate::node::driver::Driver;
use crate::node::group_replica::BatchHeader;
use crate::options::REQUEST_BYTES_MAX;

/// Queues a write at the leader, answers it, or refuses it.
pub(super) fn take_write<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    write: Queued<Caller<S>>,
    now: MonotonicTime,
) {
    let Queued { id, request, sent_at, flags, caller } = write;
    // A retry of an unanswered write joins its first attempt, and a known reply is sent at once. Both end here.
    let Some(caller) = driver.hosted[index].begin_write(&request, caller, now) else { return };
    let mut write = Queued { id, request, sent_at, flags, caller };
    let hosted = &mut driver.hosted[index];
    hosted.writes.estimate_work(&mut write, hosted.machine.machine());
    // The write is registered now, so it must be queued or refused. Otherwise its retries would wait forever.
    match admit_write(driver, index, &mut write, now) {
        Ok(()) => queue_write(driver, index, write),
        Err(reason) => refuse_write(driver, index, write.caller, reason),
    }
}

/// Asks each policy whether the write may enter the queue.
fn admit_write<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    write: &mut Queued<Writer<S>>,
    now: MonotonicTime,
) -> Result<(), RefusedReason> {
    if write.request.len() > REQUEST_BYTES_MAX {
        return Err(RefusedReason::TooLarge);
    }
    let hosted = &mut driver.hosted[index];
    hosted.overload.admit(write, hosted.writes.queue.len(), now)?;
    growth::take_room(driver, index, write)?;
    driver.links.blocker_of(write.flags.formats).map_or(Ok(()), |node| Err(RefusedReason::OldRelease(node)))
}

/// Adds a write to the queue. In a full queue, it displaces writes of a longer lane, or is refused itself.
fn queue_write<S: NodeMachine>(driver: &mut Driver<S>, index: usize, write: Queued<Writer<S>>) {
    while let Some(other) = driver.hosted[index].writes.queue.evict_for(&write, &driver.options.bounds) {
        refuse_write(driver, index, other, RefusedReason::Busy);
    }
    if let Err(write) = driver.hosted[index].writes.queue.push(write, &driver.options.bounds) {
        refuse_write(driver, index, write.caller, RefusedReason::Busy);
    }
}

/// Refuses the queued writes that must not wait any longer.
pub(super) fn shed<S: NodeMachine>(driver: &mut Driver<S>) {
    let now = driver.env().now();
    for index in 0..driver.hosted.len() {
        let hosted = &mut driver.hosted[index];
        for writer in hosted.overload.shed(&mut hosted.writes, now) {
            refuse_write(driver, index, writer, RefusedReason::Busy);
        }
    }
}

/// Refuses the queued writes with certain flags.
pub(super) fn refuse_queued<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    reason: RefusedReason,
    selects: impl Fn(WriteFlags) -> bool,
) {
    for writer in driver.hosted[index].writes.queue.take_flagged(selects) {
        refuse_write(driver, index, writer, reason);
    }
}

/// Refuses a write that hasn't been proposed.
fn refuse_write<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    writer: Writer<S>,
    reason: RefusedReason,
) {
    Counters::add(&driver.shared.counters.refused, 1);
    let hosted = &mut driver.hosted[index];
    let refused = Refused::not_executed(reason, hosted.replica.leader_hint());
    hosted.writes.refuse(writer, refused, hosted.machine.log_time());
}

/// Proposes a batch if few are in flight. Batches grow with the load, and usually no timer delays them. Each
/// group proposes at most one batch per turn, so that the log's thread can start writing the first batch
/// before the second one exists. Returns whether writes are left that the next turn could propose.
pub(super) fn propose<S: NodeMachine>(driver: &mut Driver<S>) -> bool {
    // Backpressure: while the disk lags, writes stay in the queue, where they can still be shed.
    if driver.storage.log.unsynced_bytes() > driver.options.bounds.unsynced_bytes
        || !driver.hosted.is_voting()
    {
        return false;
    }
    // If much is queued and nothing is in flight, propose half of it now. The disks then store the second half
    // while the state machine applies the first.
    let waiting = driver.hosted.iter().map(|hosted| hosted.writes.queue.bytes()).sum();
    let in_flight = driver.hosted.iter().map(|hosted| hosted.replica.in_flight()).sum();
    let mut budget = ProposalBudget::new(waiting, in_flight, &driver.options.bounds);
    let now = driver.env().now();
    for index in 0..driver.hosted.len() {
        backlog::check(&mut driver.hosted[index], now);
        let hosted = &driver.hosted[index];
        let queue = &hosted.writes.queue;
        // An idle leader proposes empty batches, because time passes in the state machine only with a batch.
        let is_due = || {
            hosted.empty_batch_at().is_some_and(|at| at <= now)
                || hosted.must_log_time(now)
                || backlog::needs_batch(hosted, now)
        };
        let needs_batch = !queue.is_empty() || (may_propose_empty(driver) && is_due());
        if !needs_batch || !may_propose(driver, index) {
            continue;
        }
        let bytes_max = if queue.is_empty() { Some(0) } else { budget.take(queue.bytes()) };
        let Some(bytes_max) = bytes_max else { break };
        propose_batch(driver, index, bytes_max, now);
    }
    (0..driver.hosted.len())
        .any(|index| !driver.hosted[index].writes.queue.is_empty() && may_propose(driver, index))
}

pub(super) fn may_propose<S: NodeMachine>(driver: &Driver<S>, index: usize) -> bool {
    let hosted = &driver.hosted[index];
    hosted.replica.can_propose()
        && growth::batches_in_flight(hosted) < driver.options.bounds.pipeline
        && hosted.may_read_clock()
        && hosted.overload.may_propose()
}

/// Whether this node proposes batches although no requests wait.
pub(super) fn may_propose_empty<S: NodeMachine>(driver: &Driver<S>) -> bool {
    driver.hosted.is_voting() && driver.stop_deadline.is_none()
}

/// Proposes a batch of about `bytes_max` bytes or less. The batch is empty if the queue is.
pub(super) fn propose_batch<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    bytes_max: usize,
    now: MonotonicTime,
) {
    let time = log_time(driver, now);
    // Time, formats and room travel in the batch, so that all replicas apply it with the same values (P5).
    let formats = formats_for_batch(driver, index);
    // The directory is marked before the log gets new formats (P21).
    if let Err(error) = driver.storage.directory.mark(formats) {
        tracing::warn!(target: "runtime::node", %error, "failed to mark the data directory for new formats");
        return refuse_queued(driver, index, RefusedReason::DiskFull, |_| true);
    }
    let room = growth::room_for_batch(driver, index);
    let hosted = &mut driver.hosted[index];
    let bytes_max = bytes_max.min(hosted.overload.batch_bytes());
    let bytes_max = bytes_max.min(room.as_ref().map_or(usize::MAX, growth::batch_bytes));
    let header = BatchHeader { time, formats, room };
    let Some((batch, requests)) = hosted.next_batch(bytes_max, &driver.options.bounds, header, now) else {
        return;
    };
    hosted.overload.on_proposed(batch.0.len(), hosted.writes.queue.len(), now);
    Counters::add(&driver.shared.counters.batches, 1);
    Counters::add(&driver.shared.counters.requests, requests as u64);
    // From here on, the batch may be chosen even if this node crashes.
    driver.step(index, Input::Propose(batch));
}

/// The newest formats that the cluster may use, so that the batch follows the newest rules.
fn formats_for_batch<S: NodeMachine>(driver: &Driver<S>, index: usize) -> Formats {
    let newest = driver.options.formats;
    if driver.links.blocker_of(newest).is_none() {
        return newest;
    }
    // A queued write may have been admitted before a hold.
    let queued = driver.hosted[index].writes.queue.formats();
    driver.options.previous_formats.max(driver.storage.directory.identity.formats()).max(queued)
}

/// The timestamp of the next batch of any group. All groups use the highest log time, because clients
/// stamp their writes with the highest one they have received.
fn log_time<S: NodeMachine>(driver: &Driver<S>, now: MonotonicTime) -> LogTime {
    let time = driver.hosted.iter().map(|hosted| hosted.clock.log_time(now)).max().unwrap_or_default();
    debug_assert!(
        driver
            .hosted
            .iter()
            .any(|it| !it.has_state() || time.0 <= it.machine.log_time().0 + CLOCK_LEAD_MS_MAX),
        "P10: a node's clock stays close to a log time that was chosen"
    );
    time
}
