//! The service on the peer port through which groups on other nodes call the groups on this node.

use std::sync::{Arc, OnceLock};

use daemon::ports::backlog::{BacklogPermit, Unfinished};
use daemon::refusal::{Rejected, leader_in, refusal_of, transfer_response};
use kvstore::machine;
use paxos::ids::{Generation, GroupId, NodeId};
use runtime::api::{CallResult, Refused, RefusedReason};
use shardmaster::ids::SHARDMASTER;
use tonic::{Request, Response, Status};
use wire::codec::size::field_bytes;
use wire::v1;
use wire::v1::group_answer::Result as Answered;
use wire::v1::groups_server::Groups;

use crate::clients::admission::{self, Admitted};
use crate::clients::executor::Executor;
use crate::clients::results::{self, Finished, Results};
use crate::extensions::await_changes;
use crate::groups::answer::{Responder, answered_by, check_group};
use crate::groups::client::LONG_POLL_KEY;
use crate::groups::members;
use crate::load::LoadReporter;
use crate::node::context::{NodeContext, cluster_bytes};
use crate::node::large::{LargeAnswers, with_room};
use crate::node::paths::detour::LastHop;
use crate::stats::Stats;
use crate::stats::calls::ResultCode;
use crate::stats::counters::count;
use crate::stats::spans::CallSpan;

/// The service between groups. It is on the port before the node has started.
#[derive(Clone, Default)]
pub(crate) struct InterGroupService {
    handlers: Arc<OnceLock<Arc<Handlers>>>,
}

/// The parts of a started node that answer the calls.
pub(crate) struct Handlers {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) responder: Responder,
    pub(crate) reporter: Arc<LoadReporter>,
    /// These two answer the forwarded calls of clients.
    pub(crate) executor: Arc<Executor>,
    pub(crate) large: Arc<LargeAnswers>,
}

impl Handlers {
    /// Executes a client's call. Returns the answer, with its reserved memory if it is large.
    async fn on_forward(
        &self,
        call: v1::ForwardedCall,
        traceparent: Option<&str>,
    ) -> Result<(v1::GroupAnswer, Option<BacklogPermit>), Status> {
        count(&self.stats.traffic.forwarded_calls, 1);
        let context = &*self.context;
        let (group, Admitted { call, op, cost, .. }) = match admit(context, &self.stats, call) {
            Ok(admitted) => admitted,
            Err(rejected) => {
                let result = Some(Answered::Refusal(refusal_of(&rejected)));
                return Ok((v1::GroupAnswer { result, ..Default::default() }, None));
            }
        };
        let leader = context.leader_of(group);
        let span = traceparent.and_then(|header| self.stats.spans.begin(&context.env, op, header));
        let result = CallSpan::scope(span.clone(), self.executor.execute(group, call, cost)).await;
        if let Some(span) = span {
            span.end(result.as_ref().map_or(ResultCode::Unavailable, ResultCode::of_result));
        }
        let (result, held) = match result {
            Some(CallResult::Found(machine::Answer::Large { query, bytes })) => {
                let (result, held) = self.large.fetch(group, (query, bytes), None).await?;
                (result, Some(held))
            }
            Some(CallResult::Refused(refused)) if leader != Some(context.directory.node) => {
                (Some(CallResult::Refused(as_follower(refused, leader))), None)
            }
            result => (result, None),
        };
        let result = Some(answered_by(context, result));
        Ok((v1::GroupAnswer { result, log_time: context.log_time(), ..Default::default() }, held))
    }
}

impl InterGroupService {
    /// Starts to answer calls.
    pub(crate) fn begin(&self, handlers: Handlers) {
        // Called once, when the node has started.
        let _first = self.handlers.set(Arc::new(handlers));
    }

    /// Returns the handlers if the call comes from the node that it names or has taken a detour, and is meant for this
    /// node and cluster.
    fn handlers(&self, sender: LastHop, from: u32, cluster: &[u8]) -> Result<&Arc<Handlers>, Status> {
        sender.verify(from)?;
        let handlers = self.handlers.get().ok_or_else(|| Status::unavailable("the node is starting"))?;
        check_cluster(&handlers.context, from, cluster)?;
        sender.check_destination(handlers.context.directory.node)?;
        Ok(handlers)
    }

    /// Like `handlers`, for calls that injected faults can cut off.
    fn linked(&self, sender: LastHop, from: u32, cluster: &[u8]) -> Result<&Arc<Handlers>, Status> {
        let handlers = self.handlers(sender, from, cluster)?;
        if handlers.context.is_partitioned_from(sender.verify(from)?) || handlers.context.is_lost() {
            return Err(Status::unavailable("the link is cut"));
        }
        Ok(handlers)
    }
}

#[tonic::async_trait]
impl Groups for InterGroupService {
    async fn submit(&self, request: Request<v1::GroupCall>) -> Result<Response<v1::GroupAnswer>, Status> {
        let sender = LastHop::of(&request);
        let (headers, _, call) = request.into_parts();
        let handlers = self.linked(sender, call.from, &call.cluster)?;
        if headers.contains_key(LONG_POLL_KEY) {
            await_changes(&handlers.context, &call).await;
        }
        let is_for_master = GroupId(call.group) == SHARDMASTER;
        let mut answer = handlers.responder.answer(call).await;
        if is_for_master && let Some(Answered::Refusal(refusal)) = &answer.result {
            answer.leader_peer = leader_in(refusal)
                .and_then(|leader| handlers.context.node.address_of(leader))
                .unwrap_or_default();
        }
        Ok(Response::new(answer))
    }

    async fn submit_many(
        &self,
        request: Request<v1::GroupCalls>,
    ) -> Result<Response<v1::GroupAnswers>, Status> {
        let sender = LastHop::of(&request);
        let calls = request.into_inner();
        let handlers = self.linked(sender, calls.from, &calls.cluster)?;
        Ok(Response::new(v1::GroupAnswers { answers: handlers.responder.answer_all(calls).await }))
    }

    async fn forward(
        &self,
        request: Request<v1::ForwardedCall>,
    ) -> Result<Response<v1::GroupAnswer>, Status> {
        let sender = LastHop::of(&request);
        let (headers, _, call) = request.into_parts();
        let handlers = self.linked(sender, call.from, &call.cluster)?;
        count(&handlers.stats.traffic.forward_messages, 1);
        let header = headers.get(wire::traceparent::KEY).and_then(|value| value.to_str().ok());
        let (answer, held) = handlers.on_forward(call, header).await?;
        Ok(handlers.stats.activity.report(&handlers.stats.traffic, with_room(answer, held)))
    }

    type ForwardManyStream = Results<v1::ForwardManyResponse>;

    async fn forward_many(
        &self,
        request: Request<v1::ForwardManyRequest>,
    ) -> Result<Response<Self::ForwardManyStream>, Status> {
        let sender = LastHop::of(&request);
        let request = request.into_inner();
        let handlers = self.linked(sender, request.from, &request.cluster)?;
        count(&handlers.stats.traffic.forward_messages, 1);
        let calls = (0..).zip(request.calls).map(|(index, call)| {
            let handlers = handlers.clone();
            async move {
                // The other node repeats a call whose answer is empty.
                let (answer, held) = handlers.on_forward(call, None).await.unwrap_or_default();
                let result = v1::ForwardedAnswer { index, answer: Some(answer) };
                Finished { bytes: field_bytes(&result), result, held }
            }
        });
        let respond = |answers| v1::ForwardManyResponse { answers };
        let mut response = Response::new(results::run(&handlers.context.env, calls.collect(), respond));
        response.extensions_mut().insert(Unfinished);
        Ok(handlers.stats.activity.report(&handlers.stats.traffic, response))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::GroupTransferRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let sender = LastHop::of(&request);
        let v1::GroupTransferRequest { group, generation, to, from, cluster } = request.into_inner();
        let context = &self.linked(sender, from, &cluster)?.context;
        let group = GroupId(group);
        if let Err(rejected) = check_group(context, group, Generation(generation)) {
            let v1::Refusal { code, message, .. } = refusal_of(&rejected);
            return Ok(Response::new(v1::TransferLeaderResponse { started: false, message, code }));
        }
        Ok(Response::new(transfer_response(context.node.transfer(group, Some(NodeId(to))).await)))
    }

    async fn step_members(
        &self,
        request: Request<v1::StepMembersRequest>,
    ) -> Result<Response<v1::StepMembersResponse>, Status> {
        let sender = LastHop::of(&request);
        let request = request.into_inner();
        let context = &self.linked(sender, request.from, &request.cluster)?.context;
        Ok(Response::new(members::answer(context, request).await?))
    }

    async fn log_time(
        &self,
        request: Request<v1::LogTimeRequest>,
    ) -> Result<Response<v1::LogTimeResponse>, Status> {
        let v1::LogTimeRequest { from, cluster } = request.get_ref();
        let context = self.linked(LastHop::of(&request), *from, cluster)?.context.clone();
        // This raises the log time to that of the replicas, which no call may have asked for a long time.
        context.status_or_unavailable().await?;
        let log_time = context.log_time();
        Ok(Response::new(v1::LogTimeResponse { log_time, peer_address: context.node.own_address() }))
    }

    async fn load(&self, request: Request<v1::LoadRequest>) -> Result<Response<v1::LoadResponse>, Status> {
        let sender = LastHop::of(&request);
        let request = request.into_inner();
        let load =
            self.handlers(sender, request.from, &request.cluster)?.reporter.report(&request.unsaved).await;
        Ok(Response::new(load.ok_or_else(|| Status::unavailable("the node is stopping"))?))
    }
}

/// Checks that a call is meant for this cluster. Nodes of another cluster that used this address before may
/// still call groups with the same ids.
fn check_cluster(context: &NodeContext, from: u32, cluster: &[u8]) -> Result<(), Status> {
    if cluster.is_empty() || cluster != cluster_bytes(context.node.cluster()) {
        return Err(Status::failed_precondition(format!("{} belongs to another cluster", NodeId(from))));
    }
    Ok(())
}

/// Returns the refusal of a node that doesn't lead. A former leader that is cut off finds other groups unreachable, so it
/// redirects the call instead. Otherwise the caller would keep asking it.
fn as_follower(refused: Refused, leader: Option<NodeId>) -> Refused {
    if matches!(refused.reason, RefusedReason::Unreachable(_)) {
        Refused { reason: RefusedReason::NotLeader, leader, ..refused }
    } else {
        refused
    }
}

/// Validates a client's call that another node has forwarded, as if it had arrived here.
fn admit(
    context: &NodeContext,
    stats: &Stats,
    call: v1::ForwardedCall,
) -> Result<(GroupId, Admitted), Rejected> {
    let v1::ForwardedCall { call, generation, .. } = call;
    let call = call.ok_or(Rejected::Invalid("no call"))?;
    let group = GroupId(call.group);
    if group == SHARDMASTER {
        return Err(Rejected::UnknownGroup);
    }
    check_group(context, group, Generation(generation))?;
    let admitted = admission::admit(context.directory.shards(), call)?;
    admitted.about.count(&stats.loads);
    Ok((group, admitted))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use daemon::config::Config;
    use paxos::ids::{ClientId, Sequence};
    use paxos::rsm::state_machine::RequestId;
    use runtime::api::Call;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use wire::v1::groups_server::GroupsServer;

    use super::*;
    use crate::fake::{CLUSTER, FakeNode};

    #[tokio::test]
    async fn a_node_with_roles_believes_a_timestamp_only_as_far_as_another_node_confirms_it() {
        let ahead = FakeNode::parts(&Arc::default(), |config| config.node = 2);
        let service = InterGroupService::default();
        ahead.context.raise_log_time(600_000);
        service.begin(ahead.peer_handlers());
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut node = FakeNode::default();
        node.address = Some(incoming.local_addr().unwrap().to_string());
        tokio::spawn(Server::builder().add_service(GroupsServer::new(service)).serve_with_incoming(incoming));

        let behind = FakeNode::parts(&Arc::new(node), |_| {});
        let believed = || {
            let id = RequestId { client: ClientId(1), sequence: Sequence(1) };
            let mut call =
                Call::Write { id, request: "".into(), sent_at: 900_000, flags: Default::default() };
            crate::extensions::limit_stamp(&behind.gate.stamps, &mut call);
            let Call::Write { sent_at, .. } = call else { unreachable!() };
            sent_at
        };
        assert_eq!(believed(), 900_000, "without roles, clients are trusted");
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut settings = Config::example().security();
        std::fs::write(&file, "users.shop.roles = []").unwrap();
        settings.auth.file = file.path().to_owned();
        assert!(behind.context.security.reload(settings.read(), 0));
        assert_eq!(believed(), 0);
        tokio::spawn(behind.gate.stamps.clone().run());
        let confirmed = async {
            while believed() != 600_000 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), confirmed).await.unwrap();
    }

    #[test]
    fn only_a_leader_calls_another_group_unreachable() {
        let reason_of =
            |reason| as_follower(Refused { reason, leader: None, outcome_unknown: false }, None).reason;
        assert_eq!(reason_of(RefusedReason::Unreachable(GroupId(2))), RefusedReason::NotLeader);
        assert_eq!(reason_of(RefusedReason::Busy), RefusedReason::Busy);
    }

    #[test]
    fn a_call_of_another_cluster_or_of_none_is_refused() {
        let context = FakeNode::parts(&Arc::default(), |_| {}).context;
        let asks = |from, cluster| {
            check_cluster(&context, from, &cluster_bytes(cluster)).map_err(|refused| refused.code())
        };
        let refused = Err(tonic::Code::FailedPrecondition);
        assert_eq!(asks(2, Some(CLUSTER)), Ok(()));
        assert_eq!(asks(2, Some(CLUSTER + 1)), refused);
        assert_eq!(asks(2, None), refused);
    }
}
