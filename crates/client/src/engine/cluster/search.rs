//! The search for the leader of a group.
//!
//! While a group has no leader, its calls wait in a queue, so that thousands of them cost nothing during an
//! election. The client sends *probes* to the members: small linearizable reads, which only an active leader
//! can answer. Every member is probed at once and then after pauses that grow to 50 ms. That includes the old leader,
//! which may only have been slow.
//!
//! # Example
//!
//! 1. The connection to the leader n1 breaks. Its 1,000 calls move to the queue, and the first one starts the search.
//! 2. The client probes n2 and n3, and tries to connect to n1 again.
//! 3. n2 and n3 deny that they lead, and name n1. The client ignores this hint, because its link to n1 has failed.
//! 4. The client repeats the probes after growing pauses. Meanwhile, n2 wins the election.
//! 5. n2 answers a probe, or n3 names n2. The search ends, and the calls go to n2 in their order.

use std::collections::VecDeque;

use base::ids::NodeId;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::backoff;
use crate::engine::slab::Key;

/// Number of rounds of probes after which the client asks for a newer routing table. The pauses until then add up to at
/// most 260 ms. So a search that only has to confirm a slow leader needs no table, and a call to a group that has moved
/// still has most of its timeout.
const REFRESH_AFTER_ROUNDS: u32 = 9;

/// The search for the leader of one group.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// Calls that wait for a leader, in order. Some may have ended or gone elsewhere.
    pub(super) waiting: VecDeque<Key>,
    /// Time of the next probes. `None` if there is no search.
    pub(super) next: Option<Instant>,
    /// Number of rounds of probes in this search.
    pub(super) round: u32,
    /// Time of the last answer from a leader of this group.
    pub(super) answered: Option<Instant>,
    /// The leader that the last denial named.
    pub(super) named: Option<NodeId>,
}

impl Search {
    pub(super) fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Counts a round of probes, and sets the time of the next one.
    pub(super) fn schedule_next_round(&mut self, now: Instant, random: &mut SmallRng) {
        self.next = Some(now + backoff::DISCOVERY.next(&mut self.round, random));
    }

    /// Whether the client should now ask for a newer routing table. The group may have moved or gone.
    pub(super) fn needs_refresh(&self) -> bool {
        self.round == REFRESH_AFTER_ROUNDS
    }

    /// Ends the search if none of its calls waits any more.
    pub(super) fn end_if_unneeded(&mut self, is_waiting: impl Fn(Key) -> bool) {
        while self.waiting.front().is_some_and(|key| !is_waiting(*key)) {
            self.waiting.pop_front();
        }
        if self.waiting.is_empty() {
            self.next = None;
        }
    }

    /// Ends the search, and returns its calls.
    pub(super) fn end(&mut self) -> VecDeque<Key> {
        self.next = None;
        std::mem::take(&mut self.waiting)
    }
}
