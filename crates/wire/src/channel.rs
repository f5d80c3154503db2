//! The transport of the gRPC clients in this project: a tonic connection, or a replacement in simulations.
//!
//! A simulated network has no sockets and passes requests directly to the services of the destination node.
//! All clients therefore use a [`Channel`], which hides the kind of transport. For a real connection it costs
//! only one branch.

use std::any::Any;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::transport;

/// Creates connections in place of tonic.
pub trait Dial: Send + Sync {
    /// Connects to `host:port`.
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError>;

    /// Lets the client recognize its own dialers. As a supertrait, `Any` would exclude types that borrow.
    #[doc(hidden)]
    fn as_any(&self) -> Option<&dyn Any> {
        None
    }
}

/// Timeouts of a connection. `None` means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts {
    /// Maximum duration of connecting.
    pub connect: Option<Duration>,
    /// Maximum time until the response to a call starts.
    pub call: Option<Duration>,
}

impl Timeouts {
    /// The timeouts of a TCP endpoint: its connect timeout, and none for calls.
    pub fn of(endpoint: &transport::Endpoint) -> Timeouts {
        Timeouts { connect: endpoint.get_connect_timeout(), call: None }
    }
}

/// Handles requests in place of a network connection.
pub trait Carry: Send + Sync {
    /// Sends a request and returns the response. The body may arrive later.
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError>;
}

/// A connection to a node. Cheap to clone.
#[derive(Clone)]
pub struct Channel(Transport);

#[derive(Clone)]
enum Transport {
    Network(transport::Channel),
    Instead(Arc<dyn Carry>),
}

/// A pending response.
pub struct Answer(PendingResponse);

enum PendingResponse {
    Network(<transport::Channel as Service<http::Request<Body>>>::Future),
    Instead(BoxFuture<http::Response<Body>, StdError>),
}

impl Channel {
    /// Creates a channel that passes requests to `carry` instead of a network connection.
    pub fn instead(carry: Arc<dyn Carry>) -> Channel {
        Channel(Transport::Instead(carry))
    }

    /// The same connection, which sets `flag` when the headers of a response arrive.
    #[doc(hidden)]
    pub fn flag_response(self, flag: Arc<AtomicBool>) -> Channel {
        Channel::instead(Arc::new(Flagging { channel: self, flag }))
    }

    /// Sends a request as soon as the connection can take it, and returns the response.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn send(mut self, request: http::Request<Body>) -> Result<http::Response<Body>, StdError> {
        std::future::poll_fn(|context| self.poll_ready(context)).await?;
        self.call(request).await
    }
}

#[derive(Clone)]
struct Flagging {
    channel: Channel,
    flag: Arc<AtomicBool>,
}

impl Carry for Flagging {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let Flagging { channel, flag } = self.clone();
        Box::pin(async move { channel.send(request).await.inspect(|_| flag.store(true, Ordering::Relaxed)) })
    }
}

impl From<transport::Channel> for Channel {
    fn from(channel: transport::Channel) -> Channel {
        Channel(Transport::Network(channel))
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match &mut self.0 {
            Transport::Network(channel) => Service::poll_ready(channel, context).map_err(StdError::from),
            Transport::Instead(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        Answer(match &mut self.0 {
            Transport::Network(channel) => PendingResponse::Network(Service::call(channel, request)),
            Transport::Instead(carry) => PendingResponse::Instead(carry.carry(request)),
        })
    }
}

impl Future for Answer {
    type Output = Result<http::Response<Body>, StdError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            PendingResponse::Network(response) => Pin::new(response).poll(context).map_err(StdError::from),
            PendingResponse::Instead(response) => response.as_mut().poll(context),
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Channel")
    }
}
