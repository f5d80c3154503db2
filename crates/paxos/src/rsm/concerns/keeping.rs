//! The concerns that keep a wrong or unreadable state from spreading.

use std::ops::ControlFlow;

use crate::rsm::state_machine::{Page, StateMachine};

/// Checks and writes the pages of a clone.
pub trait Snapshots: StateMachine {
    /// Checks that [`StateMachine::restore`] would accept the pages of this state. Called for a clone, on another
    /// thread, before each checkpoint and snapshot. Only a state that may hold values of any shape needs this.
    ///
    /// # Errors
    /// The reason why it wouldn't. The node then keeps its log and its previous checkpoint, and sends no snapshot.
    fn check_pages(&self) -> Result<(), String> {
        Ok(())
    }

    /// Passes the pages of [`StateMachine::pages`] to `put` until it returns `Break`. A large state should
    /// free its parts as it proceeds: while this clone shares a part with the original, a write to that part
    /// must copy it.
    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        let _ = self.pages().try_for_each(put);
    }
}

/// Says that a state is unusable, and which calls repair a group (P5).
pub trait Integrity: StateMachine {
    /// Why this release can't continue with this state, for example because it couldn't read a log entry. The
    /// replica then stops with this reason, instead of diverging from the others.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// Whether a replica takes this request although its state differs from another's, because the operator needs it to
    /// remove the wrong replica.
    fn is_request_for_repair(&self, _request: &[u8]) -> bool {
        false
    }

    /// The same for a query. A wrong answer to it must do no lasting harm.
    fn is_query_for_repair(_query: &Self::Query) -> bool {
        false
    }
}
