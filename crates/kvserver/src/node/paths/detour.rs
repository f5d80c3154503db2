//! Passes the call of one node on to another one that the first can't reach (P24).
//!
//! The node in between copies bytes, and neither decodes nor repeats them. It sends only directly, and never to this
//! service, so a call has one detour at most. Its errors say nothing about the outcome of the call. The rights of a user
//! are checked at both ends, as for a direct call.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use daemon::ports::middleware::ResponseFuture;
use paxos::ids::NodeId;
use runtime::transport::Sender;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::server::NamedService;
use wire::channel::{Carry, Channel};
use wire::relay::NODE_KEY;
use wire::{v1, v2};

use super::channels::{Channels, Traffic};
use super::observed::observe;
use crate::node::context::NodeContext;

/// On the peer port, this name precedes the path of a call that the node must pass on.
const DETOUR: &str = "synod.v1.Detour";
/// On the peer port, this name precedes the path of a client's call that a node relays.
pub(crate) const RELAYED: &str = "synod.v1.Relayed";
/// The services whose calls are passed on. That of Paxos isn't among them, or one node could vote for another.
const SERVICES: [&str; 3] = [v1::groups_server::SERVICE_NAME, v2::locks_server::SERVICE_NAME, RELAYED];
/// Header with the destination of a call.
const TO_KEY: &str = "synod-detour-to";
/// Header with the node that has sent this part of a detour.
const SENDER_KEY: &str = "synod-detour-sender";
/// Maximum number of calls that a node passes on at the same time. All waiters and clients of another node fit.
const CALLS_MAX: usize = 32_768;

/// Returns a channel from the node `from` to `to`, which uses a channel to a third node.
pub(super) fn through(channel: Channel, from: NodeId, to: NodeId) -> Channel {
    Channel::instead(Arc::new(Detour { channel, from, to }))
}

struct Detour {
    channel: Channel,
    from: NodeId,
    to: NodeId,
}

impl Carry for Detour {
    fn carry(&self, mut request: Request<Body>) -> BoxFuture<Response<Body>, StdError> {
        request.headers_mut().insert(SENDER_KEY, self.from.0.into());
        request.headers_mut().insert(TO_KEY, self.to.0.into());
        let channel = self.channel.clone();
        Box::pin(async move {
            *request.uri_mut() = format!("/{DETOUR}{}", request.uri().path()).parse()?;
            channel.send(request).await
        })
    }
}

/// The node from which a call has arrived: its origin, or the node that has passed it on.
#[derive(Clone, Copy)]
pub(crate) struct LastHop {
    sender: Sender,
    via: Option<NodeId>,
    /// The node that the call is meant for, if it names one.
    destination: Option<NodeId>,
}

impl LastHop {
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> LastHop {
        let [via, destination] = [SENDER_KEY, NODE_KEY].map(|key| node_in(request.metadata().as_ref(), key));
        LastHop { sender: Sender::of(request), via, destination }
    }

    /// Checks that the call is meant for the node `own`, which may have taken over the address of another.
    pub(crate) fn check_destination(self, own: NodeId) -> Result<(), Status> {
        match self.destination {
            Some(node) if node != own => {
                Err(Status::failed_precondition(format!("{own} answers at the address of {node}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the node, for a call that names `origin`.
    ///
    /// # Errors
    /// If the connection belongs to another node.
    pub(crate) fn verify(self, origin: u32) -> Result<NodeId, Status> {
        let node = self.via.unwrap_or(NodeId(origin));
        self.sender.check(node.0).map(|()| node)
    }
}

/// The service that passes calls on. It is on the peer port before the node has started.
#[derive(Clone, Default)]
pub(crate) struct Detours(Arc<OnceLock<Started>>);

struct Started {
    context: Arc<NodeContext>,
    channels: Channels,
    calls: Arc<Semaphore>,
}

impl Detours {
    /// Starts to pass calls on.
    pub(crate) fn begin(&self, context: Arc<NodeContext>) {
        let channels = Channels::new(context.clone(), Traffic::Detours);
        self.0.get_or_init(|| Started { context, channels, calls: Arc::new(Semaphore::new(CALLS_MAX)) });
    }

    /// Drops the idle connections (P22).
    pub(crate) fn expire(&self, now: Instant) {
        if let Some(started) = self.0.get() {
            started.channels.expire(now);
        }
    }

    async fn pass_on(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let Started { context, channels, calls } =
            self.0.get().ok_or_else(|| Status::unavailable("the node is starting"))?;
        let own = context.directory.node;
        let (from, to, request) = unwrap(request, own)?;
        let unreachable = || Status::unavailable(format!("{own} can't pass a call from {from} on to {to}"));
        if context.is_partitioned_from(from) || context.is_partitioned_from(to) || context.is_lost() {
            return Err(unreachable());
        }
        let permit = calls.clone().try_acquire_owned().map_err(|_| unreachable())?;
        let channel = channels.get(to).ok_or_else(unreachable)?;
        context.slow_down(to).await;
        let response = channel.send(request).await.map_err(|_| unreachable())?;
        Ok(response.map(|body| {
            observe(body, move |polled, _| {
                let _held = &permit;
                polled
            })
        }))
    }
}

/// Checks a call, and returns its origin, its destination, and the request that the node `own` sends there.
fn unwrap(mut request: Request<Body>, own: NodeId) -> Result<(NodeId, NodeId, Request<Body>), Status> {
    let invalid = || Status::invalid_argument("this call can't be passed on");
    let from = node_in(request.headers(), SENDER_KEY).ok_or_else(invalid)?;
    let to = node_in(request.headers(), TO_KEY).ok_or_else(invalid)?;
    request.extensions().get().copied().unwrap_or(Sender(None)).check(from.0)?;
    let path = request.uri().path().get(1 + DETOUR.len()..).unwrap_or_default();
    if !path.split('/').nth(1).is_some_and(|service| SERVICES.contains(&service)) {
        return Err(invalid());
    }
    *request.uri_mut() = path.parse().map_err(|_| invalid())?;
    request.extensions_mut().clear();
    request.headers_mut().remove(TO_KEY);
    request.headers_mut().insert(SENDER_KEY, own.0.into());
    Ok((from, to, request))
}

fn node_in(headers: &HeaderMap, key: &str) -> Option<NodeId> {
    headers.get(key)?.to_str().ok()?.parse().ok().map(NodeId)
}

impl NamedService for Detours {
    const NAME: &'static str = DETOUR;
}

impl Service<Request<Body>> for Detours {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.clone().pass_on(request);
        Box::pin(async move { Ok(response.await.unwrap_or_else(Status::into_http)) })
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const LOG_TIME: &str = "/synod.v1.Groups/LogTime";

    /// Lets n2 unwrap a call from n1 to n3, which has arrived on a connection of `sender`.
    fn unwrapped(path: &str, sender: u32) -> Result<Request<Body>, Code> {
        let request = Request::post(format!("/{DETOUR}{path}")).header(SENDER_KEY, 1).header(TO_KEY, 3);
        let request = request.extension(Sender(Some(NodeId(sender)))).body(Body::empty()).unwrap();
        unwrap(request, NodeId(2)).map(|(_, _, request)| request).map_err(|status| status.code())
    }

    #[test]
    fn votes_and_detours_arent_passed_on() {
        assert_eq!(unwrapped(LOG_TIME, 1).unwrap().uri().path(), LOG_TIME);
        for path in ["/synod.v1.Peer/Connect", "/synod.v1.Detour/synod.v1.Groups/LogTime", ""] {
            assert_eq!(unwrapped(path, 1).unwrap_err(), Code::InvalidArgument, "{path}");
        }
    }

    #[test]
    fn each_hop_must_come_from_the_node_that_it_names() {
        assert_eq!(unwrapped(LOG_TIME, 4).unwrap_err(), Code::PermissionDenied);
        let arriving_from = |sender: u32| {
            let mut request = unwrapped(LOG_TIME, 1).unwrap();
            request.extensions_mut().insert(Sender(Some(NodeId(sender))));
            LastHop::of(&tonic::Request::from_http(request)).verify(1).ok()
        };
        assert_eq!(arriving_from(2), Some(NodeId(2)));
        assert_eq!(arriving_from(4), None);
    }
}
