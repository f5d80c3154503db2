//! Runs a state machine that has no further concerns.

use crate::ids::{LogTime, Slot};
use crate::rsm::concerns::{
    Description, Duties, Growth, Integrity, Memory, Queries, Replies, Snapshots, Time, Work,
};
use crate::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};

/// A state machine with the defaults of all concerns.
#[derive(Clone, Debug, Default)]
pub struct Plain<S>(pub S);

impl<S: StateMachine> StateMachine for Plain<S> {
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Due = S::Due;

    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, S::Reply)>) {
        self.0.apply(slot, batch, replies);
    }

    fn query(&self, query: &S::Query) -> S::Answer {
        self.0.query(query)
    }

    fn log_time(&self) -> LogTime {
        self.0.log_time()
    }

    fn state_hash(&self) -> u128 {
        self.0.state_hash()
    }

    fn state_bytes(&self) -> u64 {
        self.0.state_bytes()
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        self.0.pages()
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError> {
        self.0.restore(pages).map(Plain)
    }
}

impl<S: StateMachine> Queries for Plain<S> {}
impl<S: StateMachine> Replies for Plain<S> {}
impl<S: StateMachine> Duties for Plain<S> {}
impl<S: StateMachine> Time for Plain<S> {}
impl<S: StateMachine> Growth for Plain<S> {}
impl<S: StateMachine> Work for Plain<S> {}
impl<S: StateMachine> Memory for Plain<S> {}
impl<S: StateMachine> Snapshots for Plain<S> {}
impl<S: StateMachine> Integrity for Plain<S> {}
impl<S: StateMachine> Description for Plain<S> {}
