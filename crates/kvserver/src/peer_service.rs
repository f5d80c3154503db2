//! The service on the peer port through which groups on other nodes call the groups on this node.

use std::sync::{Arc, OnceLock};

use kvstore::machine::{self, Machine};
use paxos::ids::{Generation, GroupId, NodeId};
use runtime::api::{Call, CallResult};
use shardmaster::ids::SHARDMASTER;
use tonic::{Request, Response, Status};
use wire::v1;
use wire::v1::group_answer::Result as Answered;
use wire::v1::groups_server::Groups;

use crate::clients::admission;
use crate::clients::executor::Executor;
use crate::clients::large::{LargeAnswers, with_room};
use crate::groups::answer::{Responder, answered_by, check_group};
use crate::groups::members;
use crate::load::LoadReporter;
use crate::node::context::{NodeContext, cluster_bytes};
use crate::refusal::{Rejected, refusal_of, transfer_response};
use crate::stats::Stats;

/// The service between groups. It is on the port before the node has started.
#[derive(Clone, Default)]
pub(crate) struct InterGroupService {
    handlers: Arc<OnceLock<Handlers>>,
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

impl InterGroupService {
    /// Starts to answer calls.
    pub(crate) fn begin(&self, handlers: Handlers) {
        // Called once, when the node has started.
        let _first = self.handlers.set(handlers);
    }

    /// Returns the handlers if the call is meant for this cluster.
    fn handlers(&self, from: u32, cluster: &[u8]) -> Result<&Handlers, Status> {
        let handlers = self.handlers.get().ok_or_else(|| Status::unavailable("the node is starting"))?;
        check_cluster(&handlers.context, from, cluster)?;
        Ok(handlers)
    }

    /// Like `handlers`, for calls that injected faults can cut off.
    fn linked(&self, from: u32, cluster: &[u8]) -> Result<&Handlers, Status> {
        let handlers = self.handlers(from, cluster)?;
        if handlers.context.is_partitioned_from(NodeId(from)) || handlers.context.is_lost() {
            return Err(Status::unavailable("the link is cut"));
        }
        Ok(handlers)
    }
}

#[tonic::async_trait]
impl Groups for InterGroupService {
    async fn submit(&self, request: Request<v1::GroupCall>) -> Result<Response<v1::GroupAnswer>, Status> {
        let call = request.into_inner();
        let handlers = self.linked(call.from, &call.cluster)?;
        Ok(Response::new(handlers.responder.answer(call).await))
    }

    async fn submit_many(
        &self,
        request: Request<v1::GroupCalls>,
    ) -> Result<Response<v1::GroupAnswers>, Status> {
        let calls = request.into_inner();
        let handlers = self.linked(calls.from, &calls.cluster)?;
        Ok(Response::new(v1::GroupAnswers { answers: handlers.responder.answer_all(calls).await }))
    }

    async fn forward(
        &self,
        request: Request<v1::ForwardedCall>,
    ) -> Result<Response<v1::GroupAnswer>, Status> {
        let call = request.into_inner();
        let handlers = self.linked(call.from, &call.cluster)?;
        let context = &*handlers.context;
        let (group, call) = match admit(context, &handlers.stats, call) {
            Ok(admitted) => admitted,
            Err(rejected) => {
                let result = Some(Answered::Refusal(refusal_of(&rejected)));
                return Ok(Response::new(v1::GroupAnswer { result, log_time: 0 }));
            }
        };
        let (result, held) = match handlers.executor.execute(group, call).await {
            Some(CallResult::Found(machine::Answer::Large { query, bytes })) => {
                let (result, held) = handlers.large.fetch(group, (query, bytes), None).await?;
                (result, Some(held))
            }
            result => (result, None),
        };
        let result = Some(answered_by(context, result));
        Ok(with_room(v1::GroupAnswer { result, log_time: context.log_time() }, held))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::GroupTransferRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let v1::GroupTransferRequest { group, generation, to, from, cluster } = request.into_inner();
        let context = &self.linked(from, &cluster)?.context;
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
        let request = request.into_inner();
        let context = &self.linked(request.from, &request.cluster)?.context;
        Ok(Response::new(members::answer(context, request).await?))
    }

    async fn load(&self, request: Request<v1::LoadRequest>) -> Result<Response<v1::LoadResponse>, Status> {
        let request = request.into_inner();
        let load = self.handlers(request.from, &request.cluster)?.reporter.report(&request.unsaved).await;
        Ok(Response::new(load.ok_or_else(|| Status::unavailable("the node is stopping"))?))
    }
}

/// Checks that a call is meant for this cluster. Nodes of another cluster that used this address before may
/// still call groups with the same ids. Only calls from releases that never send the cluster's id may omit
/// it.
fn check_cluster(context: &NodeContext, from: u32, cluster: &[u8]) -> Result<(), Status> {
    let from = (from != 0).then_some(NodeId(from));
    let is_ours = if cluster.is_empty() {
        context.node.omits_cluster(from)
    } else {
        cluster == cluster_bytes(context.node.cluster())
    };
    let caller = from.map_or("a node".to_string(), |node| node.to_string());
    is_ours
        .then_some(())
        .ok_or_else(|| Status::failed_precondition(format!("{caller} belongs to another cluster")))
}

/// Validates a client's call that another node has forwarded, as if it had arrived here.
fn admit(
    context: &NodeContext,
    stats: &Stats,
    call: v1::ForwardedCall,
) -> Result<(GroupId, Call<Machine>), Rejected> {
    let v1::ForwardedCall { call, generation, .. } = call;
    let call = call.ok_or(Rejected::Invalid("no call"))?;
    let group = GroupId(call.group);
    if group == SHARDMASTER {
        return Err(Rejected::UnknownGroup);
    }
    check_group(context, group, Generation(generation))?;
    let admitted = admission::admit(context.directory.shards(), call)?;
    admitted.about.count(&stats.loads);
    Ok((group, admitted.call))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{CLUSTER, FakeNode, OLDER};

    #[test]
    fn a_call_of_another_cluster_is_refused_and_one_of_none_but_from_an_old_release() {
        let context = FakeNode::parts(&Arc::default(), |_| {}).context;
        let asks = |from, cluster| {
            check_cluster(&context, from, &cluster_bytes(cluster)).map_err(|refused| refused.code())
        };
        let refused = Err(tonic::Code::FailedPrecondition);
        assert_eq!(asks(2, Some(CLUSTER)), Ok(()));
        assert_eq!(asks(2, Some(CLUSTER + 1)), refused);
        assert_eq!(asks(OLDER.0, Some(CLUSTER + 1)), refused);
        assert_eq!([asks(2, None), asks(OLDER.0, None)], [refused, Ok(())]);
        assert_eq!(
            asks(0, None),
            Ok(()),
            "a node that doesn't say who it is, while there is one of that release"
        );
    }
}
