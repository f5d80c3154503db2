//! The HTTP/2 server of all gRPC ports, and the connections between nodes. A program may replace plain TCP there, for
//! example with TLS.

use std::time::Duration;

use paxos::ids::NodeId;
use tonic::codegen::BoxFuture;
use tonic::transport::server::{Router, TcpIncoming};
use tonic::transport::{Channel, Endpoint, Error, Server};
use tonic::{Request, Status};

/// Maximum number of calls on a connection that were cancelled before this node has processed them. One more
/// ends the connection, and with it the calls of all its users. So the limit is higher than the number of
/// calls that clients with short deadlines cancel while a node is busy. Nodes pass cancellations on to each other.
const CANCELLED_MAX: usize = 16_384;
/// Time without received bytes after which a connection is pinged.
const PING_AFTER: Duration = Duration::from_secs(10);
/// Time after which an unanswered ping ends the connection.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds the server of a gRPC port. `stream_window` is the flow control window of a call, in bytes, and `streams_max`
/// the maximum number of calls on a connection.
pub fn http2_server(stream_window: u32, streams_max: u32) -> Server {
    Server::builder()
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(2 * stream_window)
        .max_concurrent_streams(streams_max)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_MAX))
        .http2_keepalive_interval(Some(PING_AFTER))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
}

/// Makes the connections between nodes. The provided methods use plain TCP.
pub trait Transport: Send + Sync {
    /// Serves the peer port. Dropping the future closes its connections.
    fn serve(&self, server: Router, incoming: TcpIncoming) -> BoxFuture<(), Error> {
        // Without a shutdown signal to wait for, the connections would outlive the future, and a node that restarts
        // in the same process would receive no requests.
        Box::pin(server.serve_with_incoming_shutdown(incoming, std::future::pending()))
    }

    /// Connects to a node.
    fn connect(&self, _node: NodeId, endpoint: Endpoint) -> BoxFuture<Channel, Error> {
        Box::pin(async move { endpoint.connect().await })
    }

    /// Creates a channel that connects on first use, and reconnects after a failure.
    fn connect_lazily(&self, _node: NodeId, endpoint: Endpoint) -> Channel {
        endpoint.connect_lazy()
    }
}

/// Plain TCP.
pub(crate) struct Plain;

impl Transport for Plain {}

/// The node at the other end of a connection, if the transport has a proof. It is an extension of each request.
#[derive(Clone, Copy, Debug)]
pub struct Sender(pub Option<NodeId>);

impl Sender {
    /// The sender of a request.
    pub fn of<T>(request: &Request<T>) -> Sender {
        request.extensions().get().copied().unwrap_or(Sender(None))
    }

    /// Checks the node that a message names as its sender. Otherwise one node could vote for a majority.
    ///
    /// # Errors
    /// If the connection belongs to another node.
    pub fn check(self, claimed: u32) -> Result<(), Status> {
        match self.0.filter(|proven| proven.0 != claimed) {
            Some(proven) => Err(Status::permission_denied(format!("{proven} can't send as n{claimed}"))),
            None => Ok(()),
        }
    }
}
