//! The concerns that decide when a node answers a call.

use crate::rsm::state_machine::StateMachine;

/// Says which queries must wait, and which take long.
pub trait Queries: StateMachine {
    /// Whether this query must wait for a later batch, because its data is locked. If `waits_already` is set,
    /// the query was already waiting before the latest batch, and locks taken by that batch are ignored. This
    /// prevents starvation of reads whose key is locked again and again.
    fn is_blocked(&self, _query: &Self::Query, _waits_already: bool) -> bool {
        false
    }

    /// Whether a follower leaves this query to its leader, although it could answer it.
    fn is_for_leader(&self, _query: &Self::Query) -> bool {
        false
    }

    /// Whether the query may take long. It is then answered from a clone on another thread.
    fn is_long(_query: &Self::Query) -> bool {
        false
    }

    /// Answers a query that [may take long](Queries::is_long), if it turns out to be short. That saves the clone and
    /// the other thread. The answer must equal that of [`StateMachine::query`], and giving up must be quick, too.
    fn query_if_short(&self, _query: &Self::Query) -> Option<Self::Answer> {
        None
    }

    /// Announces the next queries, so that their data can be loaded into the CPU cache together. Doesn't
    /// change the state.
    fn prefetch(&self, _queries: &mut dyn Iterator<Item = &Self::Query>) {}

    /// Adjusts an answer to the time that has passed on the leader's clock since its last batch, in ms.
    fn age(_answer: &mut Self::Answer, _idle_ms: u64) {}
}

/// Lets replies leave earlier or later than their batch is applied.
pub trait Replies: StateMachine {
    /// Whether the leader must withhold this reply. It then checks again after each batch.
    fn withholds(&self, _reply: &Self::Reply) -> bool {
        false
    }

    /// Predicts the reply to a request, if it is known without applying the request and the request wouldn't
    /// change the state. The leader calls this while it holds a lease, and sends the reply. Meant for
    /// requests that are expensive to replicate and would be rejected anyway, or were executed before.
    fn foresee(&self, _request: &[u8]) -> Option<Self::Reply> {
        None
    }

    /// Whether clients wait for changes of the state at any replica. An idle leader then tells its followers at once
    /// what is chosen, instead of with its next heartbeat.
    fn is_watched(&self) -> bool {
        false
    }
}
