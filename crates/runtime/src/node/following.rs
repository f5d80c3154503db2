//! Decides when a follower answers reads, and carries the questions to its leader.

use paxos::ids::{MonotonicTime, Slot};
use paxos::io::ReadId;
use paxos::rsm::concerns::NodeMachine;

use crate::node::api::{Counters, RefusedReason};
use crate::node::calls::reads::PendingRead;
use crate::node::digests::Standing;
use crate::node::replicas::Replicas;
use crate::options::NodeOptions;

/// Whether the replica answers reads as a follower now. Its state must be beyond doubt (P5).
pub(super) fn reads_as_follower<S: NodeMachine>(
    hosted: &Replicas<S>,
    index: usize,
    now: MonotonicTime,
) -> bool {
    let follower = &hosted[index];
    follower.replica.can_ask_leader()
        && hosted.shared.knows_group_reads()
        && follower.has_state()
        && follower.standing == Standing::Trusted
        && !follower.is_outvoted()
        && !hosted.delays_stale_read(index, now)
        && !follower.follower_reads.is_paused(now)
        && hosted.is_voting()
}

pub(super) fn take_read<S: NodeMachine>(
    hosted: &mut Replicas<S>,
    options: &NodeOptions,
    index: usize,
    read: PendingRead<S>,
    now: MonotonicTime,
) {
    let machine = hosted[index].state();
    // A read that meets a lock now would probably meet it after the question, too.
    let is_for_leader = machine.is_for_leader(&read.query) || machine.is_blocked(&read.query, false);
    let queued = if !is_for_leader && reads_as_follower(hosted, index, now) {
        hosted[index].follower_reads.push(read, options.bounds.queue_requests)
    } else {
        Err(read)
    };
    send_to_leader(hosted, index, queued.err());
}

/// Returns a question to the leader for the waiting reads, or gives all reads up if they would wait in vain.
pub(super) fn begin_question<S: NodeMachine>(
    hosted: &mut Replicas<S>,
    options: &NodeOptions,
    index: usize,
) -> Option<ReadId> {
    if hosted[index].follower_reads.is_empty() {
        return None;
    }
    let now = options.env.now();
    hosted[index].follower_reads.check_deadline(now, &options.limits);
    if !reads_as_follower(hosted, index, now) {
        let reads = hosted[index].follower_reads.take_all();
        send_to_leader(hosted, index, reads);
        return None;
    }
    let random = || options.env.random_u64();
    hosted[index].follower_reads.begin_question(now, &options.limits, random)
}

/// Handles the leader's answer to a question. Any other id has no effect.
pub(super) fn on_leader_answer<S: NodeMachine>(
    hosted: &mut Replicas<S>,
    options: &NodeOptions,
    index: usize,
    id: ReadId,
    needs: Option<Slot>,
) {
    let now = options.env.now();
    let reads = &mut hosted[index].follower_reads;
    match needs {
        Some(needs) => reads.on_answer(id, needs, now, &options.limits),
        None => {
            let refused = reads.take_refused(id);
            send_to_leader(hosted, index, refused);
        }
    }
}

/// Answers the reads whose slots are applied.
pub(super) fn serve<S: NodeMachine>(hosted: &mut Replicas<S>, options: &NodeOptions, index: usize) {
    if hosted[index].follower_reads.is_empty() || !reads_as_follower(hosted, index, options.env.now()) {
        return;
    }
    let follower = &mut hosted[index];
    let ready = follower.follower_reads.take_ready(follower.replica.applied_end());
    let answered = follower.read_handler().serve_at_follower(ready);
    Counters::add(&hosted.shared.counters.follower_reads, answered);
}

fn send_to_leader<S: NodeMachine>(
    hosted: &Replicas<S>,
    index: usize,
    reads: impl IntoIterator<Item = PendingRead<S>>,
) {
    for read in reads {
        hosted.refuse(index, &read.caller, RefusedReason::NotLeader);
    }
}
