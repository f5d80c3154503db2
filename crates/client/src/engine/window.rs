//! The congestion window of an overloaded group: the number of calls that a client has in flight there. It grows with
//! each prompt answer, and shrinks with each late one. The other calls stay in the client, where they cost the nodes
//! nothing.

use std::collections::VecDeque;

use super::Key;

/// Minimum and initial size of a window, in calls.
const CALLS_MIN: f64 = 16.0;
/// Number of calls by which an answer changes the size.
const STEP: f64 = 0.25;

#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    /// Until then, the size doubles with each round trip, as in the slow start of TCP.
    has_shrunk: bool,
    /// Each tick counts them anew.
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

    pub(super) fn on_success(&mut self, is_prompt: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if !is_prompt {
            self.has_shrunk |= self.size > CALLS_MIN;
            self.size = (self.size - STEP).max(CALLS_MIN);
        } else if !self.held.is_empty() {
            self.size += if self.has_shrunk { STEP } else { 1.0 };
        }
    }
}
