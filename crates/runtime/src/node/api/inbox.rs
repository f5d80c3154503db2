//! The queue between other threads and the thread of a node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use paxos::ids::GroupId;
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::{Notify, oneshot};

use crate::node::Node;
use crate::node::api::{Call, CallResult, ReadConsistency, Refused, RefusedReason, Sink};

/// A submitted call.
pub(crate) struct Submitted<S: NodeMachine> {
    pub(crate) group: GroupId,
    pub(crate) call: Call<S>,
    pub(crate) number: u64,
    pub(crate) sink: Arc<dyn Sink<S>>,
}

/// Work that the node does before the calls of its next turn: administrative requests, which aren't
/// performance-critical, and results of background work.
type Task<S> = Box<dyn FnOnce(&mut Node<S>) + Send>;

/// Calls and orders that wait for the node's next turn.
pub(crate) struct Inbox<S: NodeMachine> {
    /// `None` once the node has ended, like `tasks`. New calls are then rejected immediately.
    pub(crate) calls: Mutex<Option<VecDeque<Submitted<S>>>>,
    pub(crate) tasks: Mutex<Option<VecDeque<Task<S>>>>,
    pub(crate) wake: Notify,
    /// Whether the end of the next sync needs no turn. Both threads swap it, so a turn that clears it sees a skipped sync.
    pub(crate) skips_wake_after_sync: AtomicBool,
    /// Size of the calls since the last turn, in bytes. It changes only under the lock of `calls`.
    new_bytes: AtomicUsize,
}

/// Closes the inbox when its node is dropped, also by a crash. Waiting calls can refer to the inbox through
/// their sinks, so they would never be freed.
pub(crate) struct InboxGuard<S: NodeMachine>(pub(crate) Arc<Inbox<S>>);

impl<S: NodeMachine> Drop for InboxGuard<S> {
    fn drop(&mut self) {
        // They are dropped without the locks, because a sink may use the inbox when it is dropped.
        let calls = self.0.calls.lock().take();
        let tasks = self.0.tasks.lock().take();
        drop((calls, tasks));
    }
}

/// Maximum size of the calls between two turns, in bytes. Other threads go on submitting while the node's thread
/// stalls. This is four queues of the default size, which a running node would refuse anyway.
const NEW_BYTES_MAX: usize = 256 << 20;
/// Estimated memory of a call beside a write's request, in bytes. Without it, tiny calls would have no limit.
const CALL_BYTES: usize = 512;
/// Maximum number of reads per turn that are answered at once. Replies are sent between turns, so clients work on the first
/// answers while the node computes the next ones.
const READS_PER_TURN: usize = 32;

impl<S: NodeMachine> Inbox<S> {
    pub(crate) fn new() -> Inbox<S> {
        Inbox {
            calls: Mutex::new(Some(VecDeque::new())),
            tasks: Mutex::new(Some(VecDeque::new())),
            wake: Notify::new(),
            skips_wake_after_sync: AtomicBool::new(false),
            new_bytes: AtomicUsize::new(0),
        }
    }

    /// The log calls this when a frame has become durable.
    pub(crate) fn on_sync(&self) {
        if !self.skips_wake_after_sync.swap(false, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    /// Takes the calls for one turn. If there are too many reads, the rest stays in the inbox and another
    /// turn follows.
    pub(crate) fn take_calls(&self) -> VecDeque<Submitted<S>> {
        let mut calls = self.calls.lock();
        let Some(waiting) = calls.as_mut() else { return VecDeque::new() };
        self.new_bytes.store(0, Ordering::Relaxed);
        let mut reads = waiting.iter().enumerate().filter(|(_, submitted)| match submitted.call {
            Call::Read { consistency: ReadConsistency::Lease | ReadConsistency::Stale, .. } => true,
            // One round of heartbeats confirms all waiting reads.
            Call::Read { consistency: ReadConsistency::Quorum | ReadConsistency::Follower, .. }
            | Call::Write { .. } => false,
        });
        let Some((next, _)) = reads.nth(READS_PER_TURN) else { return std::mem::take(waiting) };
        self.wake.notify_one();
        waiting.drain(..next).collect()
    }

    /// Submits calls, or rejects them if the node has ended or doesn't take any.
    pub(crate) fn submit(&self, submitted: impl Iterator<Item = Submitted<S>>) {
        let mut calls = self.calls.lock();
        let mut bytes = self.new_bytes.load(Ordering::Relaxed);
        if let Some(waiting) = calls.as_mut().filter(|_| bytes < NEW_BYTES_MAX) {
            waiting.extend(submitted.inspect(|submitted| match &submitted.call {
                Call::Write { request, .. } => bytes += CALL_BYTES + request.len(),
                Call::Read { .. } => bytes += CALL_BYTES,
            }));
            self.new_bytes.store(bytes, Ordering::Relaxed);
            drop(calls);
            return self.wake.notify_one();
        }
        let reason = if calls.is_some() { RefusedReason::Busy } else { RefusedReason::Stopping };
        drop(calls);
        let refused = Refused::not_executed(reason, None);
        for Submitted { number, sink, .. } in submitted {
            sink.answer(number, CallResult::Refused(refused), 0);
        }
    }

    /// Lets the node do this in its next turn, unless it has ended.
    pub(crate) fn run(&self, work: impl FnOnce(&mut Node<S>) + Send + 'static) {
        if let Some(tasks) = self.tasks.lock().as_mut() {
            tasks.push_back(Box::new(work));
        }
        self.wake.notify_one();
    }

    /// Like [`Inbox::run`]. Returns the result, or `None` if the node has ended.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Node<S>) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, wait) = oneshot::channel();
        self.run(|node| {
            // The caller may be gone.
            let _gone = answer.send(work(node));
        });
        wait.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use paxos::rsm::state_machine::RequestId;

    use super::*;
    use crate::checkpoint::tests::Machine;
    use crate::node::api::WriteFlags;

    impl Sink<Machine> for () {
        fn answer(&self, _call: u64, _result: CallResult<Machine>, _log_time: u64) {}
    }

    #[test]
    fn the_inbox_of_a_stalled_node_is_bounded() {
        let inbox = Inbox::<Machine>::new();
        let id = RequestId { client: paxos::ids::ClientId(1), sequence: paxos::ids::Sequence(1) };
        let request = Bytes::from(vec![0; 1 << 20]);
        for _turn in 0..2 {
            for number in 0..300 {
                let call =
                    Call::Write { id, request: request.clone(), sent_at: 0, flags: WriteFlags::default() };
                inbox.submit([Submitted { group: GroupId(1), call, number, sink: Arc::new(()) }].into_iter());
            }
            assert_eq!(inbox.take_calls().len(), 256);
        }
    }

    #[test]
    fn a_crash_frees_the_calls_and_tasks_that_wait() {
        let inbox = Arc::new(Inbox::<Machine>::new());
        let sink = Arc::new(());
        let call = Call::Read { query: (), consistency: ReadConsistency::Lease };
        inbox.submit([Submitted { group: GroupId(1), call, number: 0, sink: sink.clone() }].into_iter());
        let cycle = inbox.clone();
        inbox.run(move |_| drop(cycle));
        drop(InboxGuard(inbox.clone()));
        assert_eq!((Arc::strong_count(&sink), Arc::strong_count(&inbox)), (1, 1));
    }

    /// Without another turn the remaining reads would wait for the next timer.
    #[tokio::test]
    async fn reads_beyond_a_turn_cause_another() {
        let inbox = Inbox::<Machine>::new();
        let read = |number| {
            let call = Call::Read { query: (), consistency: ReadConsistency::Lease };
            Submitted { group: GroupId(1), call, number, sink: Arc::new(()) }
        };
        inbox.submit((0..80).map(read));
        for taken in [0..32, 32..64] {
            assert!(inbox.take_calls().iter().map(|call| call.number).eq(taken));
            inbox.wake.notified().await;
        }
        assert_eq!(inbox.take_calls().len(), 16);
        let woken = tokio::time::timeout(std::time::Duration::from_millis(1), inbox.wake.notified());
        assert!(woken.await.is_err(), "nothing waits any more");
    }
}
