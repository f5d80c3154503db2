//! Keeps a client useful when it gets more calls than the cluster can take.
//!
//! A call may have to wait for room in the client, or for the retry budget of its group. Usually it waits until its
//! deadline, so bursts and elections cause no errors. Under lasting overload, every call would then be sent just before
//! its deadline, and miss it. So once a call has missed its deadline, the others give up waiting early.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::timers::Due;
use super::{Call, Phase};
use crate::error::Outcome;
use crate::retry_budget::RetryBudget;

/// Under overload, a call waits for this fraction (1/n) of its timeout.
const WAIT_SHARE: u32 = 10;
/// Time without a failed call after which an overload has ended.
const CALM: Duration = Duration::from_secs(1);

/// The retry budgets of a client, and whether it is overloaded.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// By the index of the group. A group gets one with its first retry.
    budgets: BTreeMap<usize, RetryBudget>,
    until: Option<Instant>,
}

impl Overload {
    /// Turns the work that a call's timers ask for into the work that the load allows.
    pub(super) fn limit(
        &mut self,
        call: &mut Call,
        due: Option<Due>,
        timeout: Duration,
        now: Instant,
    ) -> Option<Due> {
        let gives_up = self.until.is_some_and(|until| now < until)
            && call.deadline + timeout / WAIT_SHARE <= now + timeout
            && call.outcome() == Outcome::NotExecuted;
        let due = match due {
            None if gives_up && matches!(call.phase, Phase::Waiting) => Due::Deadline,
            Some(Due::Retry) if call.retries().follows_busy() && !self.take_token(call, now) => {
                if gives_up {
                    Due::Deadline
                } else {
                    Due::Pause
                }
            }
            Some(Due::Silence) => {
                if !self.take_token(call, now) {
                    // The call still goes to a new leader.
                    call.retries().awaited = Some((call.group, now));
                }
                Due::Silence
            }
            due => due?,
        };
        if matches!(due, Due::Deadline) {
            self.until = Some(now + CALM);
        }
        Some(due)
    }

    pub(super) fn on_success(&mut self, call: &Call) {
        if let Some(budget) = self.budgets.get_mut(&call.group.0) {
            budget.on_success(call.retries.as_ref().is_some_and(|retries| retries.took_token));
        }
    }

    /// The holder of a lock needs no token (P13).
    fn take_token(&mut self, call: &mut Call, now: Instant) -> bool {
        if call.is_of_holder() {
            return true;
        }
        let has_token = self.budgets.entry(call.group.0).or_default().take(now);
        call.retries().took_token |= has_token;
        has_token
    }
}
