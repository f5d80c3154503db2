//! Decides when a call may start. A caller encodes its request only after that, so a waiting call needs little memory.
//!
//! Two limits make a call wait:
//!
//! - The client's limits on the calls in flight, by number and by size. Calls wait for them in one queue, in order.
//! - For a write, the session's window in its home shard. Each shard has its own queue, so that one stuck shard doesn't
//!   block the calls to the others.
//!
//! Neither limit applies to the holder of a lock (P13).
//!
//! # Example
//!
//! The client has room for one more call, and the session's window in shard 3 is full.
//!
//! 1. Put A to shard 3 begins. It is within the client's limits, but gets no sequence number. It moves to the queue of
//!    shard 3, and doesn't count as in flight.
//! 2. Get B begins. It is granted, and takes the last place.
//! 3. Get C begins, and stays in the general queue.
//! 4. The oldest write to shard 3 is answered. That frees a place in the client and one in the window. A returns to the
//!    front of the general queue, and is granted before C.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use types::command::ShardId;

use super::call_state::{Call, Phase, Share};
use super::session::Session;
use super::slab::{Key, Slab};
use crate::options::ClientOptions;

/// The counters of granted calls, and the queues of waiting ones.
///
/// A call that ends while it waits leaves its key in the queue. The key is skipped when it reaches the front.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Number of calls that are granted and haven't ended.
    in_flight: usize,
    /// Total size of these calls.
    in_flight_bytes: usize,
    /// Number of finished calls whose callers haven't run yet.
    uncollected: usize,
    /// The general queue: calls that wait for the limits on calls in flight.
    waiting: VecDeque<Key>,
    /// Writes that wait for room in the window of their home shard.
    waiting_homes: BTreeMap<ShardId, VecDeque<Key>>,
}

impl Admission {
    /// Adds a new call to the end of the queue.
    pub(super) fn push(&mut self, key: Key) {
        self.waiting.push_back(key);
    }

    /// Adds the call of a lock's holder to the front of the queue.
    pub(super) fn push_urgent(&mut self, key: Key) {
        self.waiting.push_front(key);
    }

    /// Grants waiting calls in order while there is room. A granted write has its sequence number.
    pub(super) fn grant(
        &mut self,
        calls: &mut Slab<Call>,
        session: &mut Session,
        options: &ClientOptions,
        wakers: &mut Vec<Waker>,
    ) {
        while let Some(key) = self.waiting.front().copied() {
            let Some(call) = calls.get_mut(key).filter(|call| call.is_waiting()) else {
                self.waiting.pop_front();
                continue;
            };
            // No later call overtakes this one, so small calls can't starve a large one.
            if !self.has_room_for(call, options) {
                return;
            }
            self.waiting.pop_front();
            // A write also needs a place in its shard's window. Without one, it steps aside for other shards.
            if let Some(home) = call.home() {
                debug_assert!(call.sequence.is_none(), "a write takes only one sequence number");
                call.sequence = session.open(home);
                if call.sequence.is_none() {
                    self.waiting_homes.entry(home).or_default().push_back(key);
                    continue;
                }
            }
            call.phase = Phase::Granted;
            self.in_flight += 1;
            self.in_flight_bytes += call.cost;
            wakers.extend(call.waker.take());
        }
    }

    /// Frees what an ended call occupied. [`Admission::grant`] must follow, to pass the room on.
    pub(super) fn release(&mut self, share: &Share, calls: &Slab<Call>, session: &mut Session) {
        if let Some(cost) = share.cost {
            debug_assert!(self.in_flight > 0, "every granted call counts as in flight");
            debug_assert!(self.in_flight_bytes >= cost, "the bytes of every granted call count as in flight");
            self.in_flight -= 1;
            self.in_flight_bytes -= cost;
        }
        let Some(home) = share.home else { return };
        let may_have_room = match share.sequence {
            Some(sequence) => session.close(home, sequence),
            // This write may have left the shard's queue for a free place, which the next one can take now.
            None => true,
        };
        if may_have_room {
            self.requeue(home, calls, session);
        }
    }

    /// Records that a call has a result.
    pub(super) fn on_finished(&mut self) {
        self.uncollected += 1;
    }

    /// Records that a caller has collected or dropped its result.
    pub(super) fn on_collected(&mut self) {
        debug_assert!(self.uncollected > 0, "only a finished call is collected");
        self.uncollected -= 1;
    }

    /// Whether callers are about to collect results. They are likely to submit more calls then.
    pub(super) fn expects_more_calls(&self) -> bool {
        self.uncollected > 0
    }

    /// Asserts that all counters are zero. A counter that leaks would eventually block the client.
    pub(super) fn debug_assert_idle(&self) {
        debug_assert_eq!(self.in_flight, 0, "an idle client has no calls in flight");
        debug_assert_eq!(self.in_flight_bytes, 0, "an idle client has no bytes in flight");
        debug_assert_eq!(self.uncollected, 0, "an idle client has no results");
    }

    fn has_room_for(&self, call: &Call, options: &ClientOptions) -> bool {
        let fits = self.in_flight < options.in_flight_max
            && self.in_flight_bytes + call.cost <= options.in_flight_bytes_max;
        // A single call may exceed the limits, or it could never start.
        fits || self.in_flight == 0 || call.is_of_holder()
    }

    /// Moves writes from the queue of a shard to the front of the general queue, as far as its window has room. They
    /// keep their order.
    fn requeue(&mut self, home: ShardId, calls: &Slab<Call>, session: &Session) {
        let Some(mut queue) = self.waiting_homes.remove(&home) else { return };
        let room = session.room(home);
        let mut freed = Vec::new();
        while freed.len() < room
            && let Some(key) = queue.pop_front()
        {
            // A call that has ended takes no place in the window.
            if calls.get(key).is_some_and(Call::is_waiting) {
                freed.push(key);
            }
        }
        for key in freed.into_iter().rev() {
            self.waiting.push_front(key);
        }
        if !queue.is_empty() {
            self.waiting_homes.insert(home, queue);
        }
    }
}
