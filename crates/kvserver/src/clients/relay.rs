//! Relays calls of the `Client` and `Admin` services to the node that they name, for clients that can reach only
//! this node. See [`wire::relay`].
//!
//! The relay passes bytes in both directions. It neither decodes nor repeats a request, so a relayed stream has the
//! guarantees of a direct one. HTTP/2 flow control limits the bytes that the relay holds.
//!
//! A relayed call travels to the peer port of its destination, and is never relayed again. There it counts as a
//! connection of a client, so the same limits apply. The relay authenticates the user, and checks the rule of the call.
//! Only the destination sees the keys of a stream, so it checks those.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use daemon::lifecycle::Phase;
use daemon::ports::access::{guard_request, guard_response, restricted_caller};
use daemon::ports::backlog::keep_room;
use daemon::ports::connections::{Connection, Connections, UnderWay};
use daemon::ports::middleware::{GrpcService, Middleware, ResponseFuture};
use daemon::refusal::{Rejected, refusal_of, status, status_invalid, status_of};
use hyper::body::{Body as HttpBody, Frame};
use paxos::ids::NodeId;
use security::caller::{Caller, Credentials};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Code, Status};
use wire::channel::{Carry, Channel};
use wire::relay::{CLUSTER_KEY, NODE_KEY};
use wire::v1;
use wire::v1::admin_client::AdminClient;

use crate::node::context::NodeContext;
use crate::node::paths::detour::RELAYED;
use crate::node::paths::{CLIENT_CALLS_MAX, Paths, Traffic};

/// Between [`RELAYED`] and the path, this and a name stand for a user with limited rights. A release without roles would ignore a header,
/// but refuses this path.
const AS_USER: &str = "/as/";
/// The headers that are relayed. The token isn't, since the peer port may be unencrypted.
const HEADERS: [&str; 5] = ["content-type", "te", "grpc-timeout", NODE_KEY, wire::NO_CLIENT_FAULTS_KEY];
/// Maximum number of calls that a node relays at the same time.
const CALLS_MAX: u32 = CLIENT_CALLS_MAX;

/// Sends calls to other nodes.
#[derive(Clone)]
pub(crate) struct Relay {
    context: Arc<NodeContext>,
    /// The paths to other nodes. Groups don't use these, so that no client can delay them.
    pub(crate) paths: Arc<Paths>,
    calls: Arc<Semaphore>,
}

impl Relay {
    pub(crate) fn new(context: Arc<NodeContext>) -> Relay {
        let calls = Arc::new(Semaphore::new(CALLS_MAX as usize));
        Relay { paths: Paths::new(context.clone(), Traffic::Clients), context, calls }
    }

    async fn send(&self, node: NodeId, request: Request<Body>) -> Result<Response<Body>, Status> {
        let context = &self.context;
        let own = self.context.directory.node;
        if context.lifecycle.phase() > Phase::Serving {
            return Err(status_of(&refusal_of(&Rejected::Stopping)));
        }
        let permit = self.calls.clone().try_acquire_owned();
        let permit = permit.map_err(|_| busy(&format!("{own} already relays {CALLS_MAX} calls")))?;
        let unreachable = || Status::unavailable(format!("{own} can't reach {node}"));
        let channel = self.paths.reach(node).await.ok_or_else(unreachable)?;

        let (client, body) = request.into_parts();
        let connection = client.extensions.get::<Arc<Connection>>().cloned();
        let body = Body::new(RelayedBody { body, connection, _permit: None });
        let user =
            restricted_caller(&client.extensions).map(|caller| format!("{AS_USER}{}", caller.user.name));
        let mut relayed =
            Request::post(format!("/{RELAYED}{}{}", user.unwrap_or_default(), client.uri.path()))
                .version(client.version)
                .header(CLUSTER_KEY, cluster_value(context));
        for name in HEADERS {
            if let Some(value) = client.headers.get(name) {
                relayed = relayed.header(name, value);
            }
        }
        let relayed = relayed.body(body).map_err(|error| status_invalid(&error.to_string()))?;
        let response = channel.send(relayed).await.map_err(|_| unreachable())?;
        Ok(response.map(|body| Body::new(RelayedBody { body, connection: None, _permit: Some(permit) })))
    }

    /// Returns the routing table of another node; `None` if it doesn't answer.
    pub(crate) async fn routing_of(&self, node: NodeId) -> Option<v1::Routing> {
        let mut admin = AdminClient::new(Channel::instead(Arc::new(OwnCalls { relay: self.clone(), node })));
        admin.get_routing(v1::RoutingRequest {}).await.ok().map(tonic::Response::into_inner)
    }
}

/// Relays the calls that this node makes itself.
struct OwnCalls {
    relay: Relay,
    node: NodeId,
}

impl Carry for OwnCalls {
    fn carry(&self, mut request: Request<Body>) -> BoxFuture<Response<Body>, StdError> {
        let relay = self.relay.clone();
        let node = self.node;
        request.headers_mut().insert(NODE_KEY, node.0.into());
        Box::pin(async move { Ok(relay.send(node, request).await?) })
    }
}

/// Passes the calls for this node to the service, and relays those for other nodes.
impl Middleware for Relay {
    fn call(&self, service: &mut impl GrpcService, request: Request<Body>) -> ResponseFuture {
        let relay = self.clone();
        let own = relay.context.directory.node;
        match destination(request.headers()) {
            Err(invalid) => Box::pin(std::future::ready(Ok(invalid.into_http()))),
            Ok(Some(node)) if node != own => {
                Box::pin(async move { Ok(relay.send(node, request).await.unwrap_or_else(Status::into_http)) })
            }
            Ok(_) => {
                let response = service.call(request);
                Box::pin(async move {
                    let mut response = response.await?;
                    response.headers_mut().insert(NODE_KEY, own.0.into());
                    response.headers_mut().insert(CLUSTER_KEY, cluster_value(&relay.context));
                    Ok(response)
                })
            }
        }
    }
}

/// The service on the peer port that answers relayed calls. It is on the port before the node has started.
#[derive(Clone, Default)]
pub(crate) struct RelayedCalls {
    started: Arc<OnceLock<Started>>,
}

#[derive(Clone)]
struct Started {
    context: Arc<NodeContext>,
    /// The connections of the client port.
    connections: Arc<Connections>,
    services: Routes,
}

impl RelayedCalls {
    /// Starts to pass calls to these services.
    pub(crate) fn begin(&self, context: Arc<NodeContext>, connections: Arc<Connections>, services: Routes) {
        // Called once, when the node has started.
        let _first = self.started.set(Started { context, connections, services });
    }

    async fn answer(self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let started = self.started.get().cloned();
        let Started { context, connections, mut services } =
            started.ok_or_else(|| Status::unavailable("the node is starting"))?;
        check_destination(&context, request.headers())?;
        let path = request.uri().path().get(1 + RELAYED.len()..).unwrap_or_default();
        let (user, path) = split_user(path);
        let caller =
            user.map(|user| Caller::new(&context.security, Credentials::Relayed(user.to_owned()), path));
        // The relay knows the user, so this node's access file may only be a moment behind.
        let caller =
            caller.transpose().map_err(|denied| Status::unavailable(denied.to_string()))?.map(Arc::new);
        *request.uri_mut() = path.parse().map_err(|_| status_invalid("the path of the call is invalid"))?;
        let seat = Seat::take(context.directory.node, connections)?;
        request.extensions_mut().clear();
        request.extensions_mut().insert(seat.connection.clone());
        let under_way = UnderWay::new(seat.connection.clone());
        let Ok(response) = match caller {
            Some(caller) => {
                let response = services.call(guard_request(request, &caller)).await;
                response.map(|response| guard_response(response, caller))
            }
            None => services.call(request).await,
        };
        drop(under_way);
        let (head, body) = keep_room(response, Some(seat.connection.clone()), true).into_parts();
        let (frames, receiver) = mpsc::channel(1);
        context.env.spawn(seat.pump(body, frames));
        Ok(Response::from_parts(head, Body::new(PumpedBody(receiver))))
    }
}

impl NamedService for RelayedCalls {
    const NAME: &'static str = RELAYED;
}

impl Service<Request<Body>> for RelayedCalls {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _cx: &mut TaskContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.clone().answer(request);
        Box::pin(async move { Ok(answer.await.unwrap_or_else(Status::into_http)) })
    }
}

/// Splits the path of a relayed call into the user, if it has one, and the original path.
fn split_user(path: &str) -> (Option<&str>, &str) {
    let Some(rest) = path.strip_prefix(AS_USER) else { return (None, path) };
    let (user, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (Some(user), path)
}

/// The node that a call names, if it names one.
fn destination(headers: &HeaderMap) -> Result<Option<NodeId>, Status> {
    let Some(value) = headers.get(NODE_KEY) else { return Ok(None) };
    let node = value.to_str().ok().and_then(|text| text.parse().ok());
    node.map(|node| Some(NodeId(node))).ok_or_else(|| status_invalid("synod-node must be the id of a node"))
}

/// Checks that a relayed call is meant for this node. Another node or cluster may have had its address before.
fn check_destination(context: &NodeContext, headers: &HeaderMap) -> Result<(), Status> {
    let cluster = cluster_value(context);
    let is_ours = cluster.is_empty() || headers.get(CLUSTER_KEY) == Some(&cluster);
    if is_ours && destination(headers)? == Some(context.directory.node) {
        return Ok(());
    }
    Err(Status::unavailable("another node or cluster answers at the node's peer address"))
}

fn cluster_value(context: &NodeContext) -> HeaderValue {
    let digits = context.node.cluster().map_or(String::new(), |id| format!("{id:032x}"));
    HeaderValue::try_from(digits).expect("digits are valid in a header")
}

fn busy(message: &str) -> Status {
    status(Code::ResourceExhausted, message, "BUSY", v1::Outcome::NotExecuted)
}

type BodyFrame = Result<Frame<Bytes>, Status>;

/// The place of a relayed call among the connections of clients. It is freed when this is dropped.
struct Seat {
    connections: Arc<Connections>,
    connection: Arc<Connection>,
}

impl Seat {
    fn take(node: NodeId, connections: Arc<Connections>) -> Result<Seat, Status> {
        let entered = connections.enter();
        let seat = entered.map(|entered| Seat { connections, connection: entered.connection });
        seat.filter(|seat| seat.connection.over().is_none())
            .ok_or_else(|| busy(&format!("all connections of {node} are in use (limits.connections)")))
    }

    /// Passes on a response until it ends, or until the node closes the connection. This needs a task, since HTTP/2
    /// doesn't poll the response of a client that doesn't read.
    async fn pump(self, mut body: Body, frames: mpsc::Sender<BodyFrame>) {
        let pass_on = async {
            while let Ok(room) = frames.reserve().await
                && let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
            {
                room.send(frame);
            }
        };
        tokio::select! {
            biased;
            () = self.connection.closed() => {}
            () = frames.closed() => {}
            () = pass_on => {}
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.connections.leave(&self.connection);
    }
}

/// The receiving end of [`Seat::pump`].
struct PumpedBody(mpsc::Receiver<BodyFrame>);

impl HttpBody for PumpedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<BodyFrame>> {
        self.0.poll_recv(cx)
    }
}

/// A request or a response on its way through the relay.
struct RelayedBody {
    body: Body,
    /// For a request: the client's connection, which isn't idle while data arrives.
    connection: Option<Arc<Connection>>,
    /// For a response: its place among the relayed calls.
    _permit: Option<OwnedSemaphorePermit>,
}

impl HttpBody for RelayedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<BodyFrame>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if let (Poll::Ready(_), Some(connection)) = (&frame, &self.connection) {
            connection.used();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
