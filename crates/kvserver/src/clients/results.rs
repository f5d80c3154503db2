//! Runs the operations of one call concurrently, and streams their results in the order in which they end.
//!
//! The operations have a task of their own, so they end even if the caller doesn't read. They are dropped when the
//! caller disconnects.

use daemon::ports::backlog::BacklogPermit;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use runtime::env::Env;
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;
use tonic::Status;

/// Maximum size of a response with several results, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The responses to a call.
pub(crate) type Results<R> = BoxStream<'static, Result<R, Status>>;

/// The result of an operation.
pub(crate) struct Finished<T> {
    pub(crate) result: T,
    /// Its encoded size.
    pub(crate) bytes: usize,
    /// Its reserved memory, if it is large.
    pub(crate) held: Option<BacklogPermit>,
}

/// Starts the operations. `respond` creates a response from results that were ready together.
pub(crate) fn run<T: Send + 'static, R: Send + 'static>(
    env: &Env,
    operations: FuturesUnordered<impl Future<Output = Finished<T>> + Send + 'static>,
    respond: fn(Vec<T>) -> R,
) -> Results<R> {
    let count = operations.len().max(1);
    // The channel has room for all results.
    let (responses, receiver) = mpsc::channel(count);
    let mut ready = operations.ready_chunks(count);
    // Tokio would interrupt the task after 128 results, and poll all other operations in vain.
    env.spawn(unconstrained(async move {
        loop {
            let finished = tokio::select! {
                biased;
                () = responses.closed() => None,
                finished = ready.next() => finished,
            };
            let Some(finished) = finished else { return };
            for Packed { results, held, .. } in pack(finished) {
                let _gone = responses.try_send((respond(results), held));
            }
        }
    }));
    // The memory of a response is released when the connection asks for the next one.
    Box::pin(stream::unfold((receiver, Vec::new()), |(mut receiver, held)| async move {
        drop(held);
        let (response, held) = receiver.recv().await?;
        Some((Ok(response), (receiver, held)))
    }))
}

/// The results of one response.
struct Packed<T> {
    results: Vec<T>,
    bytes: usize,
    held: Vec<BacklogPermit>,
}

fn pack<T>(finished: Vec<Finished<T>>) -> Vec<Packed<T>> {
    let mut responses: Vec<Packed<T>> = Vec::new();
    for Finished { result, bytes, held } in finished {
        match responses.last_mut().filter(|last| last.bytes + bytes <= RESPONSE_BYTES_MAX) {
            Some(last) => {
                last.results.push(result);
                last.bytes += bytes;
                last.held.extend(held);
            }
            None => responses.push(Packed { results: vec![result], bytes, held: Vec::from_iter(held) }),
        }
    }
    responses
}
