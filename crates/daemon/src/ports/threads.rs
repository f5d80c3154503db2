//! The threads that serve the client port, so that HTTP/2 and TLS take no time from consensus.

use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use tonic::Status;

use crate::ports::middleware::ResponseFuture;

/// Minimum number of cores for automatic client threads. On fewer, they would only displace the node and its log.
const CORES_MIN: usize = 4;
/// Maximum number of automatic client threads.
const AUTOMATIC_MAX: usize = 4;
/// Maximum time for the threads to close their sockets.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// The client threads, if there are any. They end when this is dropped.
pub(crate) struct ClientThreads(Option<Runtime>);

impl ClientThreads {
    /// Starts the threads for this value of `limits.threads`.
    pub(crate) fn start(configured: usize) -> io::Result<ClientThreads> {
        let count = count(configured, thread::available_parallelism().map_or(1, usize::from));
        let build =
            || Builder::new_multi_thread().worker_threads(count).thread_name("clients").enable_all().build();
        (count > 0).then(build).transpose().map(ClientThreads)
    }

    pub(crate) fn handle(&self) -> Option<&Handle> {
        self.0.as_ref().map(Runtime::handle)
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        // The port must be free for a restart. Tokio doesn't let one runtime wait for another, so a thread does.
        if let Some(runtime) = self.0.take() {
            let _panicked = thread::spawn(|| runtime.shutdown_timeout(STOP_TIMEOUT)).join();
        }
    }
}

/// Computes a response on the node's thread. Dropping the result cancels that.
pub(crate) fn answer_on(node: &Handle, response: ResponseFuture) -> ResponseFuture {
    let mut task = JoinSet::new();
    task.spawn_on(response, node);
    Box::pin(async move {
        let response = task.join_next().await.and_then(Result::ok);
        response.unwrap_or_else(|| Ok(Status::unknown("the node stopped before it answered").into_http()))
    })
}

fn count(configured: usize, cores: usize) -> usize {
    match configured {
        0 if cores < CORES_MIN => 0,
        0 => (cores / 2).min(AUTOMATIC_MAX),
        _ => configured - 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_larger_machines_get_client_threads_automatically() {
        assert_eq!([1, 3, 4, 8, 96].map(|cores| count(0, cores)), [0, 0, 2, 4, 4]);
        assert_eq!([count(1, 96), count(3, 1)], [0, 2]);
    }
}
