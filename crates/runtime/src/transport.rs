//! Lets a program replace plain TCP between nodes, for example with TLS.

use paxos::ids::NodeId;
use tonic::codegen::BoxFuture;
use tonic::transport::server::{Router, TcpIncoming};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status};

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
