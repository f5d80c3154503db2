//! The gRPC services of the client port and the peer port.

use std::sync::{Arc, OnceLock};

use daemon::ports::access::{Audience, Rule, caller_of};
use daemon::ports::call_queue::CALL_BYTES_MAX;
use daemon::ports::client_port::{Services, service_of};
use daemon::ports::middleware::GrpcService;
use daemon::refusal::{CODE_KEY, OUTCOME_KEY, insert_text};
use runtime::transport::Sender;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};
use wire::service::nodes_server::{Nodes, NodesServer};
use wire::service::replicated_server::{Replicated, ReplicatedServer};
use wire::service::{Calls, Command, Kind, Results, StatusRequest, Value};

use crate::app::{JsonResult, own_json};
use crate::error::{Error, ErrorKind, Outcome};
use crate::node::cluster::Gossip;
use crate::node::router::Router;
use crate::retry::{CALLS_MAX, KEYED, encode_result};

pub(super) fn client_services(router: Arc<Router>) -> Services<impl GrpcService> {
    let unary = ReplicatedServer::new(ClientService(router)).max_decoding_message_size(CALL_BYTES_MAX);
    Services {
        all: Routes::new(unary.clone()),
        unary,
        is_stream: |_| false,
        is_parallel: |_| false,
        streams_max: 0,
        rule,
    }
}

fn rule(path: &str) -> Rule {
    let audience = match path {
        "/synod.service.v1.Replicated/Status" => Audience::Monitors,
        _ if service_of(path) == "grpc.health.v1.Health" => Audience::Public,
        // The router checks the rights for each call.
        _ => Audience::Users,
    };
    Rule { audience, is_endless: false }
}

struct ClientService(Arc<Router>);

#[tonic::async_trait]
impl Replicated for ClientService {
    async fn execute(&self, request: Request<Command>) -> Result<Response<Value>, Status> {
        let (_, extensions, Command { json, idempotency_key }) = request.into_parts();
        respond(
            self.0
                .serve(caller_of(&extensions), Kind::Command, json.into(), idempotency_key.as_bytes())
                .await,
        )
    }

    async fn query(&self, request: Request<Value>) -> Result<Response<Value>, Status> {
        let (_, extensions, Value { json }) = request.into_parts();
        respond(self.0.serve(caller_of(&extensions), Kind::Query, json.into(), b"").await)
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<Value>, Status> {
        Ok(Response::new(Value { json: own_json(&self.0.cluster.status().await) }))
    }

    async fn submit(&self, request: Request<Calls>) -> Result<Response<Results>, Status> {
        let (_, extensions, request) = request.into_parts();
        let router = &self.0;
        let cluster = &self.0.cluster;
        let caller = caller_of(&extensions);
        let checked = check(router, &request).and_then(|()| check_sessions(&request));
        let mut allowed = Vec::with_capacity(request.calls.len());
        let mut verdicts = Vec::with_capacity(request.calls.len());
        for call in request.calls {
            let verdict = checked.clone().and_then(|()| router.authorize(caller, call.kind()));
            if let (Kind::Members, Ok(()), Some(caller)) = (call.kind(), &verdict, caller) {
                caller.record("a change of the members", "Requested", false);
            }
            verdicts.push((call.kind(), verdict.clone()));
            allowed.extend(verdict.is_ok().then_some(call));
        }
        let began = Instant::now();
        let (results, time_ms) = router.route(&allowed).await;
        let mut results = results.into_iter();
        let duration = began.elapsed();
        let results = verdicts.into_iter().map(|(kind, verdict)| {
            let result = verdict.and_then(|()| results.next().expect("each routed call has a result"));
            router.count(kind, &result, duration);
            encode_result(result)
        });
        Ok(Response::new(Results {
            results: results.collect(),
            time_ms: time_ms.max(router.retrier.time_ms()),
            service: cluster.replica.definition.name.to_owned(),
            cluster: cluster.id(),
            node: cluster.own.id,
            leader: cluster.leader().unwrap_or(0),
            addresses: cluster.client_addresses(),
        }))
    }
}

fn check(router: &Router, request: &Calls) -> Result<(), Error> {
    let cluster = router.cluster.id();
    if request.calls.len() > CALLS_MAX {
        Err(Error::new(ErrorKind::TooLarge, format!("a message has at most {CALLS_MAX} calls")))
    } else if cluster.is_empty() {
        Err(Error::new(
            ErrorKind::Unavailable,
            "the node has no cluster yet; a new one waits for all of its first nodes",
        ))
    } else if request.cluster != cluster {
        Err(Error::new(ErrorKind::Unavailable, "the node belongs to another cluster"))
    } else {
        Ok(())
    }
}

fn check_sessions(request: &Calls) -> Result<(), Error> {
    if request.calls.iter().any(|call| u128::from(call.session_low) & KEYED != 0) {
        return Err(Error::new(ErrorKind::Invalid, "the id of a client's session must be even"));
    }
    Ok(())
}

fn respond(result: JsonResult) -> Result<Response<Value>, Status> {
    let Error { kind, outcome, message } = match result {
        Ok(json) => return Ok(Response::new(Value { json: String::from_utf8_lossy(&json).into_owned() })),
        Err(error) => error,
    };
    let code = match kind {
        // gRPC libraries retry UNAVAILABLE by themselves.
        _ if outcome == Outcome::Unknown => Code::Unknown,
        ErrorKind::Unavailable | ErrorKind::Busy | ErrorKind::SessionExpired => Code::Unavailable,
        ErrorKind::Full => Code::ResourceExhausted,
        ErrorKind::TooLarge | ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::Precondition => Code::FailedPrecondition,
        ErrorKind::NotAuthenticated => Code::Unauthenticated,
        ErrorKind::NotAllowed => Code::PermissionDenied,
        ErrorKind::Failed => Code::Internal,
    };
    let mut status = Status::new(code, message);
    insert_text(status.metadata_mut(), CODE_KEY, &kind.to_string());
    insert_text(status.metadata_mut(), OUTCOME_KEY, &outcome.to_string());
    Err(status)
}

/// The service between nodes. It is on the port before the node has started.
#[derive(Clone, Default)]
pub(super) struct PeerService(Arc<OnceLock<Arc<Router>>>);

impl PeerService {
    pub(super) fn routes(&self) -> Routes {
        Routes::new(NodesServer::new(self.clone()).max_decoding_message_size(wire::MESSAGE_BYTES_MAX))
    }

    /// Starts to answer calls.
    pub(super) fn begin(&self, router: Arc<Router>) {
        self.0.get_or_init(|| router);
    }

    fn router(&self) -> Result<&Arc<Router>, Status> {
        self.0.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

#[tonic::async_trait]
impl Nodes for PeerService {
    async fn forward(&self, request: Request<Calls>) -> Result<Response<Results>, Status> {
        let router = self.router()?;
        let request = request.get_ref();
        let (results, time_ms) = match check(router, request) {
            Ok(()) => router.cluster.replica.submit(&request.calls).await,
            Err(error) => (vec![Err(error); request.calls.len()], 0),
        };
        Ok(Response::new(Results {
            results: results.into_iter().map(encode_result).collect(),
            time_ms,
            ..Results::default()
        }))
    }

    async fn gossip(&self, request: Request<Value>) -> Result<Response<Value>, Status> {
        let cluster = &self.router()?.cluster;
        let gossip: Gossip = serde_json::from_str(&request.get_ref().json)
            .map_err(|_| Status::invalid_argument("malformed gossip"))?;
        Sender::of(&request).check(gossip.sender.id)?;
        cluster.on_gossip(gossip);
        Ok(Response::new(Value { json: own_json(&cluster.gossip().await) }))
    }
}
