//! Hedged attempts (Dean and Barroso, "The Tail at Scale", 2013): a further attempt starts while a slow one goes on, and
//! the first success counts. A timeout would have to choose between a slow path and a silent one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

/// Interval and timeout of the further attempts of [`connect`]. TCP resends a lost first packet only after a second, and
/// then ever more rarely.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of times that a timeout doubles.
const DOUBLINGS_MAX: u32 = 3;

/// The timeout that follows this number of expired ones. It doubles with each, up to eight times the first.
pub fn grown(first: Duration, expired: u32) -> Duration {
    first.saturating_mul(1 << expired.min(DOUBLINGS_MAX))
}

/// Returns the first success. Each attempt starts `head_start` after the one before, or as soon as one has failed.
///
/// # Errors
/// The errors of all attempts, in the order in which they failed.
pub async fn first_ok<T, E, F>(attempts: Vec<F>, head_start: Duration) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = attempts.into_iter();
    let mut running = Vec::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next().map(Box::pin));
        if running.is_empty() {
            return Err(errors);
        }
        let finished = take_finished(&mut running);
        let result =
            if waiting.len() == 0 { Ok(finished.await) } else { timeout(head_start, finished).await };
        match result {
            Ok(Ok(success)) => return Ok(success),
            Ok(Err(error)) => errors.push(error),
            Err(_) => {}
        }
    }
}

async fn take_finished<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..running.len() {
            if let Poll::Ready(result) = running[index].as_mut().poll(context) {
                running.remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

/// Calls `attempt` with the timeout `within`, which suits a distant node. Meanwhile it makes short attempts, so that a
/// path is used soon after its repair.
///
/// # Errors
/// The error of the long attempt.
pub async fn connect<T, E, F>(within: Duration, attempt: impl Fn(Duration) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let short_attempts = async {
        let mut next = Instant::now() + RECONNECT_INTERVAL;
        loop {
            sleep_until(next).await;
            next = Instant::now() + RECONNECT_INTERVAL;
            if let Ok(connection) = attempt(RECONNECT_INTERVAL).await {
                return connection;
            }
        }
    };
    tokio::select! {
        biased;
        result = attempt(within) => result,
        connection = short_attempts => Ok(connection),
    }
}
