//! Wakes a task of the client when the engine has work for it.

use std::task::{Context, Poll, Waker};

/// A flag that one task waits for.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    raised: bool,
    waker: Option<Waker>,
}

impl Signal {
    pub(super) fn raise(&mut self, wakers: &mut Vec<Waker>) {
        self.raised = true;
        wakers.extend(self.waker.take());
    }

    /// Ready once after the signal was raised.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.raised) {
            return Poll::Ready(());
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
