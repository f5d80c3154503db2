//! The concerns that make a leader act without a call.

use crate::rsm::state_machine::StateMachine;

/// The work that a state has for its leader.
pub trait Duties: StateMachine {
    /// Returns the tasks that arose since the last call. Called after each apply. The leader carries out the
    /// tasks, and all other replicas drop them. This only avoids delays: the tasks can be derived from the
    /// state at any time.
    fn due(&mut self) -> Vec<Self::Due> {
        Vec::new()
    }

    /// A request that switches the state to today's rules, if it still has older ones. The leader begins each batch with
    /// it until it is applied, so a repetition must change nothing. Nobody gets the reply.
    fn first_request(&self) -> Option<Vec<u8>> {
        None
    }

    /// Whether the state has overdue work that further batches would finish. An idle leader then proposes about ten empty
    /// batches per second.
    fn has_backlog(&self) -> bool {
        false
    }
}

/// Says when a state needs the leader's clock.
pub trait Time: StateMachine {
    /// When the state needs the next batch, because something in it is over by then: a time in ms of
    /// [led time](crate::rsm::led_time), counted from the last batch. `None` if nothing ends by itself. The
    /// leader then proposes an empty batch if there is no other, and adds its clock to every batch.
    fn wakes_in_ms(&self) -> Option<u64> {
        None
    }

    /// Whether the state counts [led time](crate::rsm::led_time). The leader then adds its clock to every batch.
    /// Unlike [`Time::wakes_in_ms`], this causes no batches.
    fn counts_time(&self) -> bool {
        self.wakes_in_ms().is_some()
    }
}
