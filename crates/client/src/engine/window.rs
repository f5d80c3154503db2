//! The congestion window of an overloaded group: the number of calls that a client has in flight there. It grows with
//! each prompt answer, and shrinks with each late or retried one. The other calls stay in the client, where they cost
//! the nodes nothing.
//!
//! # Example
//!
//! A window begins with 16 calls, and many more are held. All answers are prompt, and each adds one place: the next round
//! trips have 32 and 64 calls. The 64 answers come late, and each removes a quarter of a place, which leaves 48. From now
//! on, a prompt answer adds only a quarter, so 48 prompt answers lead to 60.

use std::collections::VecDeque;

use super::slab::Key;

/// Minimum and initial number of calls in a window. It is small, so that the buffers of a slow connection drain. It is
/// more than one, so that a leader can still batch the calls, and answers keep arriving to let the window grow.
const CALLS_MIN: f64 = 16.0;
/// Number of calls by which an answer changes the size. A round trip brings one answer for each place. So after the
/// first late answer, it changes the size by at most a quarter.
const STEP: f64 = 0.25;

/// The congestion window of one group.
#[derive(Debug)]
pub(super) struct Window {
    /// Maximum number of calls in flight.
    size: f64,
    /// Whether the window has ever shrunk. Until then, the size doubles with each round trip, as in the slow start of TCP.
    has_shrunk: bool,
    /// Number of calls in flight. Only successes lower it between two ticks, so each tick counts the calls again.
    pub(super) in_flight: usize,
    /// The calls that wait for room, in order. Some may have ended.
    pub(super) held: VecDeque<Key>,
}

impl Window {
    pub(super) fn new() -> Window {
        Window { size: CALLS_MIN, has_shrunk: false, in_flight: 0, held: VecDeque::new() }
    }

    pub(super) fn has_room(&self) -> bool {
        (self.in_flight as f64) < self.size
    }

    /// Frees the place of an answered call, and adjusts the size. A window grows only while calls wait for it.
    pub(super) fn on_success(&mut self, is_prompt: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if !is_prompt {
            self.has_shrunk |= self.size > CALLS_MIN;
            self.size = (self.size - STEP).max(CALLS_MIN);
        } else if !self.held.is_empty() {
            self.size += if self.has_shrunk { STEP } else { 1.0 };
        }
        debug_assert!(self.size >= CALLS_MIN, "a window never closes");
    }
}
