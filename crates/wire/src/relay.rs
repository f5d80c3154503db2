//! Calls to a node through another node, for clients that can't reach all nodes.
//!
//! A call to the `Client` or `Admin` service may name a node in its metadata. The node that receives the call then
//! relays it to that node, and relays the response back. The metadata of the response names the node that answered,
//! and its cluster.

use std::sync::Arc;

use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError, http};

use crate::channel::{Carry, Channel};

/// Metadata key of a node's id. In a request: the node that should answer. In a response: the node that did.
pub const NODE_KEY: &str = "synod-node";
/// Metadata key of a cluster's id, in 32 hexadecimal digits. The value is empty until the cluster exists.
pub const CLUSTER_KEY: &str = "synod-cluster";

/// Returns a channel to `node` that leads through the node at the other end of `relay`.
pub fn through(relay: Channel, node: u32) -> Channel {
    Channel::instead(Arc::new(Through { relay, node }))
}

struct Through {
    relay: Channel,
    node: u32,
}

impl Carry for Through {
    fn carry(&self, mut request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        request.headers_mut().insert(NODE_KEY, self.node.into());
        Box::pin(self.relay.clone().send(request))
    }
}
