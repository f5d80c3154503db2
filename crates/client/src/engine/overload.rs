//! Keeps a client useful when it gets more calls than the cluster can take.
//!
//! A call may have to wait for room in the client, or for the retry budget of its group. Usually it waits until its
//! deadline, so bursts and elections cause no errors. Under lasting overload, every call would then be sent just before
//! its deadline, and miss it. So once a call has missed its deadline, the client *sheds* load: the other calls give up
//! waiting early. Each group then gets a congestion window, because calls would also wait in the buffers of its
//! connections. ADR 46 has the reasons for this design.
//!
//! | a call waits for | when | can it be shed? |
//! |---|---|---|
//! | admission | the client has too many calls in flight | yes |
//! | the congestion window | the client is overloaded, and the window is full | yes |
//! | the retry budget | it needs a retry after a node's `BUSY`, and the budget is spent | yes |
//! | its link | the stream hasn't taken it yet | yes |
//! | the answer to its last attempt | that attempt has timed out, and the budget is spent | no |
//!
//! A retry after a tenant's limit or a busy shard needs no budget. A write that may have been executed is never shed,
//! and neither is bulk work, such as an import. The holder of a client's lock or election waits for none of the first
//! four (P13).
//!
//! # Example
//!
//! A program starts twice as many puts as the cluster can take. Their timeout is 5 s.
//!
//! 1. The backlog grows, but all puts succeed. The client can't tell this from a burst, and does nothing.
//! 2. A put misses its deadline. The client begins [`Stage::Shedding`].
//! 3. A new put now needs a place in the window of its group. The window is full, so the put is held in the client.
//! 4. If a place becomes free within 500 ms, the put is sent with most of its timeout left. Otherwise it fails with
//!    `BUSY`, and the error says that it wasn't executed.
//! 5. After a second without a missed deadline, the client begins [`Stage::Probing`], and sheds nothing. The number of
//!    calls soon grows by more than an eighth, so the client sheds load again.
//! 6. The program slows down. The overload ends when no call is shed for a second, when the number of calls is steady
//!    during `Probing`, or when no calls are left.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::call_state::{Call, Phase};
use super::slab::{Key, Slab};
use super::timers::Due;
use super::window::Window;
use crate::error::Outcome;
use crate::retry_budget::RetryBudget;

/// Maximum wait of a call while the client sheds load, as a fraction (1/n) of its timeout. A call that is sent after
/// this wait still has most of its time for the answer and for retries.
const WAIT_SHARE: u32 = 10;
/// Maximum latency of a small call that counts as prompt, unless half of the timeout is less. It is below the defaults
/// of [`crate::ClientOptions::silence`] and of the timeout of an attempt, so a window shrinks before retries add load.
const PROMPT: Duration = Duration::from_millis(400);
/// Duration of each stage of an overload. With the default timeout, it is twice the wait after which a call is shed. So
/// a stage in which no call is shed shows that the backlog is gone.
const STAGE: Duration = Duration::from_secs(1);
/// Maximum change in the number of calls that counts as steady, as a fraction (1/n). The number varies a little even with
/// a fixed number of callers, since each of them is between two calls at times.
const STEADY_SHARE: usize = 8;

/// The stage of an overload. Early failures don't show that it goes on, because a fixed number of callers may all meet
/// their deadlines. So the client regularly lets all calls wait, and checks whether their number is steady.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Calls give up waiting early. `has_shed` says whether a call has failed because of the load in this stage.
    Shedding { until: Instant, has_shed: bool },
    /// Calls wait until their deadlines. `calls` is their number at the start of this stage.
    Probing { until: Instant, calls: usize },
}

/// The decision about a call that is about to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// The call has a place in the window, or needs none.
    Allowed,
    /// The call waits in the queue of the window, until [`Overload::take_held`] returns it.
    Held,
}

/// The retry budgets and congestion windows of a client, and whether it is overloaded.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// By the index of the group. A group gets one with its first retry.
    budgets: BTreeMap<usize, RetryBudget>,
    /// By the index of the group. After an overload, a window stays only until its held calls are sent.
    windows: BTreeMap<usize, Window>,
    /// `None` if the client isn't overloaded.
    stage: Option<Stage>,
}

impl Overload {
    /// Gives a new call a place in the window of its group, or queues it for one.
    pub(super) fn enter_window(&mut self, key: Key, call: &mut Call, now: Instant) -> Entry {
        let is_new = matches!(call.phase, Phase::Granted | Phase::Leaderless) && !call.attempts.has_open();
        if self.stage.is_none() || !is_new {
            return Entry::Allowed;
        }
        call.tried = now;
        let window = self.windows.entry(call.group.0).or_insert_with(Window::new);
        if window.has_room() || call.is_of_holder() {
            window.in_flight += 1;
            Entry::Allowed
        } else {
            window.held.push_back(key);
            Entry::Held
        }
    }

    /// Takes a held call that may be sent now, and gives it a place in its window.
    pub(super) fn take_held(&mut self, calls: &mut Slab<Call>, now: Instant) -> Option<Key> {
        loop {
            let mut open =
                self.windows.values_mut().filter(|window| self.stage.is_none() || window.has_room());
            let key = open.find_map(|window| window.held.pop_front())?;
            if let Some(call) = calls.get_mut(key).filter(|call| matches!(call.phase, Phase::Held)) {
                call.tried = now;
                self.count_in_flight(call);
                return Some(key);
            }
        }
    }

    /// Moves on to the next stage if it is time. [`Overload::limit`] must follow for each of the `calls`, because it
    /// counts the calls in flight again.
    pub(super) fn begin_tick(&mut self, calls: usize, now: Instant) {
        self.stage = match self.stage {
            // The backlog is gone. A probe that began now would take the next burst for a growing one.
            _ if calls == 0 => None,
            Some(Stage::Shedding { until, has_shed }) if until <= now => {
                has_shed.then_some(Stage::Probing { until: now + STAGE, calls })
            }
            Some(Stage::Probing { calls: before, .. }) if calls.abs_diff(before) > before / STEADY_SHARE => {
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
        let is_load = counts_as_load(call);
        if is_load && due == Some(Due::Deadline) {
            self.stage = Some(Stage::Shedding { until: now + STAGE, has_shed: true });
        }
        let is_in_flight =
            matches!(call.phase, Phase::Queued(_) | Phase::Backoff(_)) || call.attempts.has_open();
        if is_load && is_in_flight {
            self.count_in_flight(call);
        }
        let due = match due {
            None => {
                let is_unsent = matches!(call.phase, Phase::Waiting | Phase::Held | Phase::Queued(_));
                if !is_unsent || !self.should_shed(call, call.tried, timeout, now) {
                    return None;
                }
                if matches!(call.phase, Phase::Queued(_)) {
                    // The error then says that the group is busy, and not that the node can't be reached.
                    call.phase = Phase::Held;
                }
                Due::Deadline
            }
            Some(Due::Retry) => self.limit_retry(call, timeout, now),
            Some(Due::Silence) => {
                if !self.take_token(call, now) {
                    // The call isn't sent to the same node again, but it still goes to a new leader.
                    call.retries_mut().awaited = Some((call.group, now));
                }
                Due::Silence
            }
            Some(due @ (Due::Deadline | Due::Pause)) => due,
        };
        if due == Due::Deadline
            && let Some(Stage::Shedding { has_shed, .. }) = &mut self.stage
        {
            *has_shed |= is_load;
        }
        Some(due)
    }

    /// Refills the retry budget of the call's group, and adjusts its window.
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

    /// Decides about a call whose pause is over. Only a retry after `BUSY` needs a token.
    fn limit_retry(&mut self, call: &mut Call, timeout: Duration, now: Instant) -> Due {
        if !call.retries_mut().follows_busy() {
            return Due::Retry;
        }
        if self.take_token(call, now) {
            return Due::Retry;
        }
        let began = call.deadline - timeout;
        if self.should_shed(call, began, timeout, now) { Due::Deadline } else { Due::Pause }
    }

    /// Whether a call that has waited from `since` on should fail before its deadline.
    fn should_shed(&self, call: &Call, since: Instant, timeout: Duration, now: Instant) -> bool {
        // Bulk work limits its own load.
        let is_bulk_work = call.extra_time_end().is_some();
        matches!(self.stage, Some(Stage::Shedding { .. }))
            && !is_bulk_work
            && call.outcome() == Outcome::NotExecuted
            && !call.is_of_holder()
            && since + timeout / WAIT_SHARE <= now
    }

    fn count_in_flight(&mut self, call: &Call) {
        if let Some(window) = self.windows.get_mut(&call.group.0) {
            window.in_flight += 1;
        }
    }

    /// Takes a token from the retry budget of the call's group. Returns whether the call may be retried. The holder of a
    /// lock needs no token (P13).
    fn take_token(&mut self, call: &mut Call, now: Instant) -> bool {
        if call.is_of_holder() {
            return true;
        }
        let has_token = self.budgets.entry(call.group.0).or_default().take(now);
        call.retries_mut().took_token |= has_token;
        has_token
    }
}

/// Whether a delay of this call points to overload. A missing leader doesn't, since an outage of one group must not shed
/// the calls to others. Nor does a conflict or a tenant's rate.
fn counts_as_load(call: &Call) -> bool {
    !call.is_leaderless() && call.retries.as_ref().is_none_or(|retries| !retries.has_other_cause())
}
