//! Limits the memory of large answers to clients.
//!
//! There is a memory limit per connection and one for the node. A large answer is created only when memory
//! has been reserved for it, and the memory is released when the client has read the answer. A client that
//! reads slowly can reserve at most half of the node's limit, so one such client only delays itself. A client
//! that reads nothing is disconnected when others wait for memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use crate::ports::connections::{Connection, Connections};
use crate::ports::middleware::{GrpcService, Middleware, ResponseFuture};

/// Memory limit of the node, as a multiple of the limit of one connection.
const CONNECTIONS: usize = 2;
/// How often an answer that waits for memory checks for clients that read nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum size of the part of an answer that is handed to a connection at once, in bytes.
const SLICE_BYTES: usize = 64 << 10;

/// Limits for the large answers of a node that clients haven't read yet.
pub struct Backlog {
    /// Free memory, in KiB.
    room: Arc<Semaphore>,
    room_kib: usize,
    /// Allows one task at a time to copy a large value, since copying takes processor time from other tasks.
    copying: Arc<Semaphore>,
    connections: Arc<Connections>,
}

/// Memory reserved for an answer. It is released when all clones of this are dropped.
#[derive(Clone, Debug)]
pub struct BacklogPermit {
    _room: Arc<Room>,
}

/// Marks a response whose operations are still running. Its body is a stream of their results, which may be large.
#[derive(Clone, Copy, Debug)]
pub struct Unfinished;

#[derive(Debug)]
struct Room {
    _of_node: Option<OwnedSemaphorePermit>,
    _of_connection: Option<OwnedSemaphorePermit>,
    connection: Option<Arc<Connection>>,
}

impl Drop for Room {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            connection.waits(false);
        }
    }
}

impl Backlog {
    /// Creates the limits. `answer_bytes` is the memory limit of one connection.
    pub fn new(answer_bytes: usize, connections: Arc<Connections>) -> Backlog {
        let room_kib = kib(answer_bytes) * CONNECTIONS;
        Backlog {
            room: Arc::new(Semaphore::new(room_kib)),
            room_kib,
            copying: Arc::new(Semaphore::new(1)),
            connections,
        }
    }

    /// Reserves memory for an answer, and waits until there is enough. An answer that exceeds the limit of a
    /// connection reserves all of it.
    pub async fn hold(&self, bytes: usize, connection: Option<Arc<Connection>>) -> BacklogPermit {
        let of_connection = match &connection {
            Some(connection) => acquire(&connection.room, kib(bytes).min(self.room_kib / CONNECTIONS)).await,
            None => None,
        };
        let of_node = acquire(&self.room, kib(bytes).min(self.room_kib / CONNECTIONS));
        tokio::pin!(of_node);
        let of_node = loop {
            tokio::select! {
                biased;
                held = &mut of_node => break held,
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    if self.connections.close_stalled() {
                        tracing::info!(
                            target: "server::ports::backlog",
                            "closed the connection of a client that didn't read its replies, because other clients need the memory"
                        );
                    }
                }
            }
        };
        held(of_node, of_connection, connection)
    }

    /// Reserves memory for an answer if enough is free now.
    pub fn try_hold(&self, bytes: usize, connection: Option<Arc<Connection>>) -> Option<BacklogPermit> {
        let take = |room: &Arc<Semaphore>, kib: usize| {
            room.clone().try_acquire_many_owned(u32::try_from(kib).unwrap_or(u32::MAX)).ok()
        };
        let of_connection = match &connection {
            Some(connection) => Some(take(&connection.room, kib(bytes).min(self.room_kib / CONNECTIONS))?),
            None => None,
        };
        let of_node = take(&self.room, kib(bytes).min(self.room_kib / CONNECTIONS))?;
        Some(held(Some(of_node), of_connection, connection))
    }

    /// Waits for permission to copy a large value. Dropping the result ends the permission.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.copying.clone().acquire_owned().await.ok()
    }
}

fn held(
    of_node: Option<OwnedSemaphorePermit>,
    of_connection: Option<OwnedSemaphorePermit>,
    connection: Option<Arc<Connection>>,
) -> BacklogPermit {
    if let Some(connection) = &connection {
        connection.waits(true);
    }
    BacklogPermit { _room: Arc::new(Room { _of_node: of_node, _of_connection: of_connection, connection }) }
}

fn kib(bytes: usize) -> usize {
    (bytes >> 10).max(1)
}

/// Returns `None` only if the semaphore is closed, which never happens.
async fn acquire(room: &Arc<Semaphore>, kib: usize) -> Option<OwnedSemaphorePermit> {
    room.clone().acquire_many_owned(u32::try_from(kib).unwrap_or(u32::MAX)).await.ok()
}

/// The body of a response, split into slices. A connection buffers everything that it is given, even if its
/// client doesn't read.
struct Slices {
    body: Body,
    rest: Bytes,
    connection: Option<Arc<Connection>>,
    _held: Option<BacklogPermit>,
}

impl Slices {
    fn new(body: Body, connection: Option<Arc<Connection>>, held: Option<BacklogPermit>) -> Slices {
        Slices { body, rest: Bytes::new(), connection, _held: held }
    }
}

impl HttpBody for Slices {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(connection) = &self.connection {
            connection.taken();
        }
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            match frame.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let length = self.rest.len().min(SLICE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

/// Makes a response keep its reserved memory until the client has read it. `is_stream` means that the
/// response is a stream of answers, each of which may be large.
pub fn keep_room(
    mut response: Response<Body>,
    connection: Option<Arc<Connection>>,
    is_stream: bool,
) -> Response<Body> {
    let held = response.extensions_mut().remove::<BacklogPermit>();
    if held.is_some() || is_stream || response.extensions().get::<Unfinished>().is_some() {
        response.map(|body| Body::new(Slices::new(body, connection, held)))
    } else {
        response
    }
}

/// Makes the responses of a service keep their reserved memory until the clients have read them.
#[derive(Clone)]
pub struct KeepRoom;

impl Middleware for KeepRoom {
    fn call(&self, service: &mut impl GrpcService, request: Request<Body>) -> ResponseFuture {
        let response = service.call(request);
        Box::pin(async move { Ok(keep_room(response.await?, None, false)) })
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::ports::connections::STALLED;

    const MIB: usize = 1 << 20;

    fn is_pending<T>(future: Pin<&mut impl Future<Output = T>>) -> bool {
        future.poll(&mut TaskContext::from_waker(Waker::noop())).is_pending()
    }

    #[tokio::test]
    async fn responses_wait_for_connection_and_node_capacity() {
        let connections = Arc::new(Connections::new(9, 4 * MIB));
        let backlog = Backlog::new(4 * MIB, connections.clone());
        let open = || Some(connections.enter().unwrap().connection);
        let one = open();
        let other = open();
        let third = open();
        let first = backlog.hold(3 * MIB, one.clone()).await;
        let mut second = Box::pin(backlog.hold(3 * MIB, one));
        assert!(is_pending(second.as_mut()));
        let _large = backlog.hold(40 * MIB, other).await;
        drop(first);
        let second = second.await;
        // The limit of the node is 8 MiB.
        let mut more = Box::pin(backlog.hold(2 * MIB, third));
        assert!(is_pending(more.as_mut()));
        drop(second);
        more.await;
    }

    #[tokio::test]
    async fn a_stalled_connection_is_closed_when_others_wait() {
        let connections = Arc::new(Connections::new(9, MIB));
        let backlog = Backlog::new(MIB, connections.clone());
        let open = || connections.enter().unwrap().connection;
        let still = [open(), open()];
        let mut held = Vec::new();
        for connection in &still {
            held.push(backlog.hold(MIB, Some(connection.clone())).await);
        }
        still[0].pass(STALLED);
        let cut = async {
            still[0].closed().await;
            held.remove(0);
        };
        let (_held, ()) = tokio::join!(backlog.hold(MIB, Some(open())), cut);
    }

    #[test]
    fn a_body_goes_in_slices_and_stays_whole() {
        let bytes: Vec<u8> = (0..3 * SLICE_BYTES + 5).map(|n| n as u8).collect();
        let body = Body::new(Whole(Some(bytes.clone().into())));
        let mut slices = Slices::new(body, None, None);
        let mut received = Vec::new();
        let mut lengths = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) =
            Pin::new(&mut slices).poll_frame(&mut TaskContext::from_waker(Waker::noop()))
        {
            let data = frame.into_data().unwrap();
            lengths.push(data.len());
            received.extend_from_slice(&data);
        }
        assert_eq!(received, bytes);
        assert!(slices.is_end_stream());
        assert_eq!(lengths, [SLICE_BYTES, SLICE_BYTES, SLICE_BYTES, 5]);
    }

    /// A body that consists of one frame.
    struct Whole(Option<Bytes>);

    impl HttpBody for Whole {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _cx: &mut TaskContext<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
        }

        fn is_end_stream(&self) -> bool {
            self.0.is_none()
        }
    }
}
