//! Queues the unary calls of a connection, so that a burst of them waits instead of being refused. The HTTP/2 limit
//! of streams can't do that, because it must leave room for watches.
//!
//! All requests on a connection share one flow control window, and unread ones would block those that have their turn.
//! So a call first receives its request, and then waits for a turn. Receiving pauses only while many complete requests
//! wait. These always proceed, because some turns are reserved for them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;
use wire::ordered_watch;

use crate::refusal::{Rejected, refusal_of, status_of};

/// Maximum number of calls that a connection executes at once.
const TURNS: usize = 288;
/// Number of turns that only calls with a complete request can take.
const RESERVED_TURNS: usize = 32;
/// Size of the complete requests in the queue at which large requests are no longer received, in bytes.
const PAUSE_BYTES: usize = 16 << 20;
/// Size up to which a request is received without a pause, in bytes.
const SMALL_BYTES: usize = 16 << 10;
/// Maximum size of a message from a client, in bytes. Small calls take several times their size once decoded,
/// so the limit isn't higher than the largest call needs.
pub const CALL_BYTES_MAX: usize = runtime::options::REQUEST_BYTES_MAX + (1 << 20);
/// Maximum size of a request with the prefix of its gRPC message, in bytes.
const REQUEST_BYTES_MAX: usize = CALL_BYTES_MAX + 5;
/// Maximum size of all requests in the queue, in bytes. Only a client that interleaves many large requests reaches it.
const QUEUED_BYTES_MAX: usize = 1 << 30;

/// The permission to execute a call. It ends when this is dropped.
pub(crate) type Turn = OwnedSemaphorePermit;

/// The unary calls of a connection.
#[derive(Debug)]
pub(crate) struct CallQueue {
    turns: Arc<Semaphore>,
    /// Size of the waiting requests, in bytes: of all, and of the complete ones.
    queued_bytes: AtomicUsize,
    complete_bytes: ordered_watch::Sender<usize>,
}

impl CallQueue {
    pub(crate) fn new() -> CallQueue {
        CallQueue {
            turns: Arc::new(Semaphore::new(TURNS)),
            queued_bytes: AtomicUsize::new(0),
            complete_bytes: ordered_watch::Sender::new(0),
        }
    }

    /// Takes a turn for a call whose request is still unread, if one is free.
    pub(crate) fn try_turn(&self) -> Option<Turn> {
        if self.turns.available_permits() <= RESERVED_TURNS {
            return None;
        }
        self.turns.clone().try_acquire_owned().ok()
    }

    /// Receives a request and waits for a turn. Returns the same request, and the turn.
    pub(crate) async fn wait(&self, mut body: Body) -> Result<(Body, Turn), Status> {
        let busy = || status_of(&refusal_of(&Rejected::Busy));
        let mut queued = Queued { queue: self, bytes: 0, is_complete: false };
        let mut request = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let Ok(data) = frame?.into_data() else { continue };
            if queued.grow(data.len()) > QUEUED_BYTES_MAX {
                return Err(busy());
            }
            if request.len() + data.len() > REQUEST_BYTES_MAX {
                return Err(status_of(&refusal_of(&Rejected::TooLarge(
                    "the request exceeds the size limit",
                ))));
            }
            request.extend_from_slice(&data);
            if request.len() > SMALL_BYTES {
                let _never_closed =
                    self.complete_bytes.subscribe().wait_for(|bytes| *bytes < PAUSE_BYTES).await;
            }
        }
        queued.complete();
        let turn = self.turns.clone().acquire_owned().await.map_err(|_| busy())?;
        Ok((Body::new(axum::body::Body::from(request)), turn))
    }
}

/// Counts the size of a waiting request until this is dropped.
struct Queued<'a> {
    queue: &'a CallQueue,
    bytes: usize,
    is_complete: bool,
}

impl Queued<'_> {
    /// Adds received bytes. Returns the size of all waiting requests.
    fn grow(&mut self, bytes: usize) -> usize {
        self.bytes += bytes;
        self.queue.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    fn complete(&mut self) {
        self.is_complete = true;
        self.queue.complete_bytes.send_if_modified(|bytes| {
            *bytes += self.bytes;
            false
        });
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.queue.queued_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if self.is_complete {
            // Wakes the other calls only when their pause ends.
            self.queue.complete_bytes.send_if_modified(|bytes| {
                let was_paused = *bytes >= PAUSE_BYTES;
                *bytes -= self.bytes;
                was_paused && *bytes < PAUSE_BYTES
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queued_calls_proceed_while_all_others_wait_for_their_requests() {
        let queue = Arc::new(CallQueue::new());
        let unread: Vec<Turn> = std::iter::from_fn(|| queue.try_turn()).collect();
        assert_eq!(unread.len(), 256);
        let mut calls = JoinSet::new();
        for _ in 0..100 {
            let queue = queue.clone();
            calls.spawn(async move {
                let request = Body::new(axum::body::Body::from(vec![7; 1 << 20]));
                let (request, _turn) = queue.wait(request).await.unwrap();
                sleep(Duration::from_secs(1)).await;
                axum::body::to_bytes(axum::body::Body::new(request), usize::MAX).await.unwrap().len()
            });
        }
        sleep(Duration::from_millis(1)).await;
        assert_eq!(*queue.complete_bytes.borrow(), PAUSE_BYTES);
        assert_eq!(timeout(Duration::from_secs(60), calls.join_all()).await.unwrap(), [1 << 20; 100]);
        assert_eq!((queue.queued_bytes.load(Ordering::Relaxed), *queue.complete_bytes.borrow()), (0, 0));
    }

    #[tokio::test]
    async fn a_request_above_the_limit_isnt_queued() {
        let request = Body::new(axum::body::Body::from(vec![7; REQUEST_BYTES_MAX + 1]));
        let refusal = CallQueue::new().wait(request).await.unwrap_err();
        assert_eq!(refusal.metadata().get("synod-code").unwrap(), "TOO_LARGE");
    }
}
