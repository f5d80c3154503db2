//! Keeps a client useful when it gets more calls than the cluster can take.
//!
//! A call may have to wait for room in the client, or for the retry budget of its group. Usually it waits until its
//! deadline, so bursts and elections cause no errors. Under lasting overload, every call would then be sent just before
//! its deadline, and miss it. So once a call has missed its deadline, the others give up waiting early. Each group
//! then gets a congestion window, because calls would also wait in the buffers of its connections.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::slab::Slab;
use super::timers::Due;
use super::window::Window;
use super::{Call, Key, Phase};
use crate::error::Outcome;
use crate::retry_budget::RetryBudget;

/// Under overload, a call waits for this fraction (1/n) of its timeout.
const WAIT_SHARE: u32 = 10;
/// Maximum latency of a small call that counts as prompt, unless half of the timeout is less.
const PROMPT: Duration = Duration::from_millis(400);
/// Duration of each stage of an overload.
const STAGE: Duration = Duration::from_secs(1);

/// The stage of an overload. Early failures don't show that it goes on, because a fixed number of callers may all meet
/// their deadlines. So the client regularly lets all calls wait, and checks whether their number is steady.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Shedding { until: Instant, has_shed: bool },
    Probing { until: Instant, calls: usize },
}

/// The retry budgets and congestion windows of a client, and whether it is overloaded.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// By the index of the group. A group gets one with its first retry.
    budgets: BTreeMap<usize, RetryBudget>,
    /// By the index of the group. Empty without overload.
    windows: BTreeMap<usize, Window>,
    stage: Option<Stage>,
}

impl Overload {
    /// Takes a place in the window for a new call. Returns true if the call has to wait for one.
    pub(super) fn holds(&mut self, key: Key, call: &mut Call, now: Instant) -> bool {
        let is_new = matches!(call.phase, Phase::Granted | Phase::Leaderless);
        if self.stage.is_none() || !is_new || call.attempts.open().next().is_some() {
            return false;
        }
        call.tried = now;
        let window = self.windows.entry(call.group.0).or_insert_with(Window::new);
        let waits = !window.has_room() && !call.is_of_holder();
        if waits {
            window.held.push_back(key);
        } else {
            window.in_flight += 1;
        }
        waits
    }

    /// Returns a held call that may be sent now.
    pub(super) fn next_held(&mut self, calls: &mut Slab<Call>, now: Instant) -> Option<Key> {
        loop {
            let mut open =
                self.windows.values_mut().filter(|window| self.stage.is_none() || window.has_room());
            let key = open.find_map(|window| window.held.pop_front())?;
            if let Some(call) = calls.get_mut(key).filter(|call| matches!(call.phase, Phase::Held)) {
                call.tried = now;
                self.count(call);
                return Some(key);
            }
        }
    }

    /// Moves on to the next stage. [`Overload::limit`] must follow for each of the `calls`.
    pub(super) fn begin_tick(&mut self, calls: usize, now: Instant) {
        self.stage = match self.stage {
            // The backlog is gone. A probe that began now would take the next burst for a growing one.
            _ if calls == 0 => None,
            Some(Stage::Shedding { until, has_shed }) if until <= now => {
                has_shed.then_some(Stage::Probing { until: now + STAGE, calls })
            }
            Some(Stage::Probing { calls: before, .. }) if calls.abs_diff(before) > before / 8 => {
                Some(Stage::Shedding { until: now + STAGE, has_shed: false })
            }
            Some(Stage::Probing { until, .. }) if until <= now => None,
            stage => stage,
        };
        self.windows.retain(|_, window| self.stage.is_some() || !window.held.is_empty());
        for window in self.windows.values_mut() {
            window.in_flight = 0;
        }
    }

    /// Turns the work that a call's timers ask for into the work that the load allows.
    pub(super) fn limit(
        &mut self,
        call: &mut Call,
        due: Option<Due>,
        timeout: Duration,
        now: Instant,
    ) -> Option<Due> {
        let retries = call.retries.as_deref();
        // An outage of one group must not shed the calls to others.
        let is_load = !matches!(call.phase, Phase::Leaderless)
            && retries.is_none_or(|retries| !retries.has_other_cause());
        let is_in_flight = matches!(call.phase, Phase::Queued(_) | Phase::Backoff(_))
            || call.attempts.open().next().is_some();
        if is_load && matches!(due, Some(Due::Deadline)) {
            self.stage = Some(Stage::Shedding { until: now + STAGE, has_shed: true });
        }
        // Bulk work limits its own load.
        let may_give_up = matches!(self.stage, Some(Stage::Shedding { .. }))
            && retries.is_none_or(|retries| retries.overtime_end.is_none())
            && call.outcome() == Outcome::NotExecuted
            && !call.is_of_holder();
        let gives_up = |since: Instant| may_give_up && since + timeout / WAIT_SHARE <= now;
        if is_load && is_in_flight {
            self.count(call);
        }
        let due = match due {
            None if matches!(call.phase, Phase::Waiting) && gives_up(call.tried) => Due::Deadline,
            None if matches!(call.phase, Phase::Held | Phase::Queued(_)) && gives_up(call.tried) => {
                call.phase = Phase::Held;
                Due::Deadline
            }
            Some(Due::Retry) if call.retries().follows_busy() && !self.take_token(call, now) => {
                if gives_up(call.deadline - timeout) { Due::Deadline } else { Due::Pause }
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
        if let (Due::Deadline, Some(Stage::Shedding { has_shed, .. })) = (&due, &mut self.stage) {
            *has_shed |= is_load;
        }
        Some(due)
    }

    pub(super) fn on_success(&mut self, call: &Call, timeout: Duration, now: Instant) {
        let took_token = call.retries.as_ref().is_some_and(|retries| retries.took_token);
        if let Some(budget) = self.budgets.get_mut(&call.group.0) {
            budget.on_success(took_token);
        }
        if let Some(window) = self.windows.get_mut(&call.group.0) {
            let due = call.tried + (PROMPT + wire::transfer_time(call.cost)).min(timeout / 2);
            window.on_success(now <= due && !took_token);
        }
    }

    fn count(&mut self, call: &Call) {
        if let Some(window) = self.windows.get_mut(&call.group.0) {
            window.in_flight += 1;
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
