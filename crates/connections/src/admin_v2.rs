//! Sends the admin calls of the package `synod.v2` to all nodes in parallel.

use client::Authorized;
use cmdline::failure::{Exit, Failure};
use tonic::{Response, Status};
use wire::v2::admin_client::AdminClient;
use wire::v2::{
    DisconnectRequest, DisconnectResponse, SetHoldRequest, StatusRequest, StatusResponse, Upgrade,
};

use crate::nodes::{CallOptions, Node};

/// The answer of a node.
pub type Answer<T> = Result<T, Failure>;

/// Returns the status of each of these nodes.
pub async fn statuses(nodes: &[Node], reach: &CallOptions) -> Vec<Answer<StatusResponse>> {
    on_all(nodes, reach, |mut node| async move { node.status(StatusRequest::default()).await }).await
}

/// Like [`statuses`], after each node has tried to reach the leaders of these groups. `reach` must not share the
/// connections of other calls, which have a shorter timeout.
pub async fn test_groups(
    nodes: &[Node],
    reach: &CallOptions,
    groups: Vec<u32>,
) -> Vec<Answer<StatusResponse>> {
    let mut reach = reach.clone();
    reach.within += wire::REACH_TIMEOUT;
    let request = StatusRequest { test_groups: groups };
    on_all(nodes, &reach, move |mut node| {
        let request = request.clone();
        async move { node.status(request).await }
    })
    .await
}

/// Sends a decision about the upgrade to each of these nodes.
pub async fn set_hold(nodes: &[Node], reach: &CallOptions, request: SetHoldRequest) -> Vec<Answer<Upgrade>> {
    on_all(nodes, reach, move |mut node| async move { node.set_hold(request).await }).await
}

/// Makes each of these nodes break the connections of its clients.
pub async fn disconnect(nodes: &[Node], reach: &CallOptions) -> Vec<Answer<DisconnectResponse>> {
    on_all(nodes, reach, |mut node| async move { node.disconnect(DisconnectRequest {}).await }).await
}

async fn on_all<T, F, Answering>(nodes: &[Node], reach: &CallOptions, ask: F) -> Vec<Answer<T>>
where
    T: Send + 'static,
    F: Fn(AdminClient<Authorized>) -> Answering + Clone + Send + Sync + 'static,
    Answering: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let call = |node: Node, reach: CallOptions, ask: F| async move {
        let answered = reach.limit(async {
            let response = ask(reach.admin_v2(&node).await?).await;
            response
                .map(Response::into_inner)
                .map_err(|it| Failure::of_call(&node.address, &reach.access, it))
        });
        answered.await
    };
    let asked: Vec<_> =
        nodes.iter().map(|node| tokio::spawn(call(node.clone(), reach.clone(), ask.clone()))).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for answer in asked {
        answers
            .push(answer.await.unwrap_or_else(|e| Err(Failure::new(Exit::Failed, "FAILED", e.to_string()))));
    }
    answers
}
