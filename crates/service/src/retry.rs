//! Numbers commands, and repeats calls until they have a result. Clients use it, and so do nodes for callers that have
//! no sessions.
//!
//! All attempts of a command have the same number. An error says "not executed" only if all of them were refused.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::RetryBudget;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};
use wire::service::{Call, CallResult, Kind};

use crate::app::{JsonResult, check_size, own_json};
use crate::error::{Error, ErrorKind, Outcome};

/// Maximum number of calls in one message.
pub(crate) const CALLS_MAX: usize = 256;
/// This bit of an id marks the session of an idempotency key. Such ids can be guessed, so only nodes may name them.
pub(crate) const KEYED: u128 = 1;
/// Timeout of the first attempt of a small call. It doubles when it is reached, so that a slow call completes in the end.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum timeout of a call, which keeps its deadline from overflowing.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Minimum and maximum pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(4), Duration::from_millis(200));

/// The sessions of a client or node.
pub(crate) struct Retrier {
    /// The sessions that have no command in progress.
    idle: Mutex<Vec<Session>>,
    rng: Mutex<StdRng>,
    budget: Mutex<RetryBudget>,
    /// The latest replicated time received, in ms.
    time_ms: AtomicU64,
}

/// A call, before it has a number.
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) json: Bytes,
    /// The session of a command with an idempotency key.
    pub(crate) session: Option<u128>,
    pub(crate) timeout: Duration,
}

#[derive(Clone, Copy)]
struct Session {
    id: u128,
    /// The number of its latest command.
    sequence: u64,
}

/// A session with a command in progress. It is reused even if the caller gives up: the next command then keeps the
/// abandoned one from being executed later.
struct Borrowed<'a> {
    retrier: &'a Retrier,
    session: Session,
}

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        self.retrier.idle.lock().push(self.session);
    }
}

impl Retrier {
    pub(crate) fn new(rng: StdRng) -> Retrier {
        Retrier {
            idle: Mutex::default(),
            rng: Mutex::new(rng),
            budget: Mutex::default(),
            time_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms.load(Ordering::Relaxed)
    }

    /// Records the replicated time in a response.
    pub(crate) fn raise_time(&self, time_ms: u64) {
        self.time_ms.fetch_max(time_ms, Ordering::Relaxed);
    }

    /// Makes a call. `attempt` must end at the deadline that it gets.
    pub(crate) async fn call<F: Future<Output = JsonResult>>(
        &self,
        request: Request,
        attempt: impl Fn(Call, Instant) -> F,
    ) -> JsonResult {
        let Request { kind, json, session, timeout } = request;
        check_size("request", &json)?;
        let borrowed = (kind != Kind::Query && session.is_none()).then(|| self.borrow());
        let given = Session { id: session.unwrap_or_default(), sequence: 1 };
        let Session { id, sequence } = borrowed.as_ref().map_or(given, |borrowed| borrowed.session);
        let session_high = (id >> 64) as u64;
        let session_low = id as u64;
        let mut call = Call { kind: kind.into(), json, session_high, session_low, sequence, sent_at_ms: 0 };
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        let mut outcome = Outcome::NotExecuted;
        let mut attempt_timeout = ATTEMPT_TIMEOUT + wire::transfer_time(call.json.len());
        let mut took_token = false;
        let mut pause = PAUSES.0;
        loop {
            if outcome == Outcome::NotExecuted {
                call.sent_at_ms = self.time_ms();
            }
            let attempt_end = deadline.min(Instant::now() + attempt_timeout);
            let error = match attempt(call.clone(), attempt_end).await {
                Ok(json) => {
                    self.budget.lock().on_success(took_token);
                    return Ok(json);
                }
                Err(error) => error,
            };
            if error.outcome != Outcome::NotExecuted && kind != Kind::Query {
                outcome = error.outcome;
            }
            // After a long pause, the caller's time is old. The refusal has brought the present one.
            let was_idle = error.kind == ErrorKind::SessionExpired && outcome == Outcome::NotExecuted;
            if !error.is_temporary() && !was_idle {
                return Err(error.with_outcome(outcome));
            }
            if Instant::now() >= attempt_end {
                attempt_timeout *= 2;
            }
            // A search for a new leader adds no load, so only a busy one costs a token.
            took_token = error.kind == ErrorKind::Busy;
            if !self.back_off(&mut pause, took_token, deadline).await {
                return Err(error.with_outcome(outcome));
            }
        }
    }

    /// Pauses before a retry, and again while the budget has no token for it. Returns false if no time is left.
    async fn back_off(&self, pause: &mut Duration, needs_token: bool, deadline: Instant) -> bool {
        while Instant::now() + *pause < deadline {
            let jitter = self.rng.lock().random_range(0.25..0.75);
            sleep(pause.mul_f64(jitter)).await;
            *pause = PAUSES.1.min(2 * *pause);
            if !needs_token || self.budget.lock().take(Instant::now()) {
                return true;
            }
        }
        false
    }

    fn borrow(&self) -> Borrowed<'_> {
        let create = || Session { id: self.rng.lock().random::<u128>() & !KEYED, sequence: 0 };
        let mut session = self.idle.lock().pop().unwrap_or_else(create);
        session.sequence += 1;
        Borrowed { retrier: self, session }
    }
}

pub(crate) fn encode_result(result: JsonResult) -> CallResult {
    CallResult { is_error: result.is_err(), json: result.unwrap_or_else(|error| own_json(&error).into()) }
}

pub(crate) fn decode_result(result: Option<CallResult>) -> JsonResult {
    let malformed = || Error::unanswered("the response is malformed");
    let CallResult { json, is_error } = result.ok_or_else(malformed)?;
    if is_error { Err(serde_json::from_slice(&json).unwrap_or_else(|_| malformed())) } else { Ok(json) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::SeedableRng;

    use super::*;

    /// Counts the attempts of 100 commands of this size, each of which gets `result` after `delay`.
    async fn count_attempts(bytes: usize, delay: Duration, result: JsonResult) -> u64 {
        let shared = Arc::new((Retrier::new(StdRng::seed_from_u64(1)), AtomicU64::new(0), result));
        let mut calls = tokio::task::JoinSet::new();
        for json in vec![Bytes::from(vec![b'1'; bytes]); 100] {
            let request =
                Request { kind: Kind::Command, json, session: None, timeout: Duration::from_secs(10) };
            let shared = shared.clone();
            calls.spawn(async move {
                let (retrier, attempts, result) = &*shared;
                let attempt = |_, end| async move {
                    attempts.fetch_add(1, Ordering::Relaxed);
                    tokio::time::timeout_at(end, sleep(delay))
                        .await
                        .map_err(|_| Error::unanswered("late"))?;
                    result.clone()
                };
                assert_eq!(retrier.call(request, attempt).await.is_ok(), result.is_ok());
            });
        }
        calls.join_all().await;
        shared.1.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_leader_gets_retries_only_within_the_budget() {
        let attempts = count_attempts(1, Duration::ZERO, Err(Error::new(ErrorKind::Busy, "full"))).await;
        assert!((300..=500).contains(&attempts), "{attempts}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_command_gets_more_time() {
        assert_eq!(count_attempts(4 << 20, Duration::from_secs(8), Ok(Bytes::new())).await, 100);
    }
}
