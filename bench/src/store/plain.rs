//! A minimal gRPC connection for unary calls. It needs little CPU time, because the load shares two cores
//! with the stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use anyhow::{Context as _, Result};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::codegen::{BoxFuture, Service};

use super::Node;

/// Connections that take the calls in turn, like those of a load balancer. Clones share them.
#[derive(Clone)]
pub(crate) struct Plain {
    connections: Arc<[SendRequest<Body>]>,
    calls: Arc<AtomicUsize>,
}

/// Connects to each node. Also returns the origin for the requests.
pub(super) async fn connect(nodes: &[Node]) -> Result<(Plain, Uri)> {
    let mut connections = Vec::new();
    for node in nodes {
        let stream = TcpStream::connect(&node.client).await.with_context(|| node.client.clone())?;
        stream.set_nodelay(true)?;
        let (requests, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // This task ends with the last clone, or when the server closes the connection. After that, calls fail.
        tokio::spawn(connection);
        connections.push(requests);
    }
    let origin = format!("http://{}", nodes[0].client).parse()?;
    Ok((Plain { connections: connections.into(), calls: Arc::default() }, origin))
}

impl Service<Request<Body>> for Plain {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<Response<Incoming>, hyper::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let turn = self.calls.fetch_add(1, Ordering::Relaxed) % self.connections.len();
        Box::pin(self.connections[turn].clone().send_request(request))
    }
}
