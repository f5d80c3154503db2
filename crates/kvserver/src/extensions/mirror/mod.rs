//! Sends clients to the primary of a mirror: keeps the node's knowledge of the cluster's role up to date, and refuses
//! unary calls that belong with another cluster or timeline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::ports::middleware::{GrpcService, Middleware, ResponseFuture};
use daemon::refusal::{insert_text, is_resent, status, unsure};
use futures_util::future::select_ok;
use kvstore::mirror::{MirrorAnswer, MirrorQuery};
use kvstore::query::{Answer, Query};
use shardmaster::ids::{GroupRef, ShardId};
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request};
use tonic::{Code, Status};
use wire::relay::CLUSTER_KEY;
use wire::{TIMELINE_KEY, v1};

use crate::extensions::watch::feeds::Feeds;
use crate::node::context::NodeContext;
use crate::node::mirror_role::{MirrorRole, not_primary};

/// Minimum interval between two reads of the replicas on this node, in a mirrored cluster.
const INTERVAL: Duration = Duration::from_millis(20);
/// Interval between two reads of a node without shards, which asks another node.
const REMOTE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two reads in a cluster that was never mirrored.
const UNPAIRED_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the cluster's role as long as the node runs.
pub(crate) async fn follow_role(feeds: Arc<Feeds>) {
    let context = &feeds.context;
    let mut updates = context.node.updates();
    loop {
        updates.mark_unchanged();
        // With a full disk, the local replicas miss a switchover.
        let is_local = context.read_mirror_role().await && !context.has_full_disk();
        if !is_local {
            read_role_at_leader(&feeds).await;
        }
        sleep(match context.mirror_role.get() {
            Some(MirrorRole { pair: None, .. }) => UNPAIRED_INTERVAL,
            _ if is_local => INTERVAL,
            _ => REMOTE_INTERVAL,
        })
        .await;
        if is_local && matches!(timeout(UNPAIRED_INTERVAL, updates.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

/// Updates the cluster's role from the group of the first shard, or else from any other group. Returns false if the role
/// may be out of date.
pub(crate) async fn read_role_at_leader(feeds: &Feeds) -> bool {
    let Some(owner) = feeds.context.directory.owner(ShardId(0)) else { return false };
    if read_role_in_group(feeds, owner.group).await {
        return true;
    }
    // The other groups still serve, and without a role this node would let in the clients of an older timeline (P15).
    let mut others: BTreeSet<GroupRef> = feeds.context.directory.owners().iter().map(|it| it.group).collect();
    others.remove(&owner.group);
    let mut reads = Vec::new();
    for group in others {
        reads.push(Box::pin(async move { read_role_in_group(feeds, group).await.then_some(()).ok_or(()) }));
    }
    !reads.is_empty() && select_ok(reads).await.is_ok()
}

/// Updates the cluster's role from the leader of a group. Returns false if that doesn't answer, or has no shard.
pub(crate) async fn read_role_in_group(feeds: &Feeds, group: GroupRef) -> bool {
    let answer = feeds.read_at_leader(group, Query::Mirror(Box::new(MirrorQuery::Newest))).await;
    let Some(Answer::Mirror(MirrorAnswer::Newest(Some(state)))) = answer else { return false };
    feeds.context.mirror_role.learn(&state);
    true
}

/// A middleware of the unary service. Each response of a primary names the timeline, and confirms the cluster that the
/// call has named.
#[derive(Clone)]
pub(crate) struct PrimaryCheck(pub(crate) Arc<NodeContext>);

impl Middleware for PrimaryCheck {
    fn call(&self, service: &mut impl GrpcService, request: Request<Body>) -> ResponseFuture {
        let role = self.0.mirror_role.get();
        let cluster = request.headers().get(CLUSTER_KEY).cloned();
        let timeline =
            request.headers().get(TIMELINE_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
        // A borrowed session is valid in both clusters of a mirror.
        let checked_role = role.filter(|_| !request.uri().path().ends_with("Session"));
        let foreign = cluster.as_ref().and_then(|named| foreign_refusal(named, self.0.node.cluster(), role));
        if let Some(status) = foreign.or_else(|| refusal(checked_role?, timeline)) {
            return Box::pin(std::future::ready(Ok(for_all_tries(status, &request).into_http())));
        }
        let response = service.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            if let Some(role) = role {
                response.headers_mut().insert(TIMELINE_KEY, role.era.timeline.into());
            }
            if let Some(cluster) = cluster {
                response.headers_mut().insert(CLUSTER_KEY, cluster);
            }
            Ok(response)
        })
    }
}

/// The status for a call that names a cluster, unless that is the node's `own` one or its mirror.
fn foreign_refusal(named: &HeaderValue, own: Option<u128>, role: Option<MirrorRole>) -> Option<Status> {
    let named = named.to_str().ok().and_then(|digits| u128::from_str_radix(digits, 16).ok());
    if named.is_some() && [own, role.and_then(|role| role.pair)].contains(&named) {
        return None;
    }
    // A node that has just started may not know its cluster or its mirror yet.
    let (Some(own), Some(_)) = (own, role) else { return Some(not_primary()) };
    let message =
        "another cluster answers here, perhaps a restored one: check the endpoints, and create a new client";
    let mut status = status(Code::FailedPrecondition, message, "ANOTHER_CLUSTER", v1::Outcome::NotExecuted);
    insert_text(status.metadata_mut(), CLUSTER_KEY, &format!("{own:032x}"));
    Some(status)
}

/// The status for a call of a client that has seen this timeline, unless the cluster may answer it.
fn refusal(role: MirrorRole, timeline: Option<u64>) -> Option<Status> {
    match timeline {
        Some(timeline) if timeline < role.era.timeline => {
            let message = "the mirror has failed over, and may lack writes that this client has seen: create a new client";
            Some(status(Code::FailedPrecondition, message, "ANOTHER_CLUSTER", v1::Outcome::NotExecuted))
        }
        Some(timeline) if timeline > role.era.timeline && role.pair.is_some() => Some(not_primary()),
        _ => role.is_passive.then(not_primary),
    }
}

/// Makes the outcome unknown if the caller's gRPC library has sent the call before, perhaps ahead of a switchover.
fn for_all_tries(status: Status, request: &Request<Body>) -> Status {
    if is_resent(request.headers()) { unsure(status, false) } else { status }
}

#[cfg(test)]
mod tests {
    use daemon::refusal::ATTEMPTS_KEY;

    use super::*;
    use crate::fake::meta;

    #[test]
    fn a_call_may_name_only_the_cluster_or_its_mirror() {
        let mirrored = Some(MirrorRole { pair: Some(0xb), ..MirrorRole::default() });
        let code = |named, own, role| {
            let refusal = foreign_refusal(&HeaderValue::from_static(named), own, role);
            refusal.map_or(String::new(), |status| meta(&status, "synod-code"))
        };
        assert_eq!(code("0a", Some(0xa), None), "");
        assert_eq!(code("0b", Some(0xa), mirrored), "");
        assert_eq!(code("0c", Some(0xa), mirrored), "ANOTHER_CLUSTER");
        assert_eq!(code("text", Some(0xa), Some(MirrorRole::default())), "ANOTHER_CLUSTER");
        assert_eq!(code("0b", Some(0xa), None), "NOT_PRIMARY");
        assert_eq!(code("0b", None, None), "NOT_PRIMARY");
    }

    #[test]
    fn a_secondary_doesnt_know_the_outcome_of_a_resent_call() {
        for (attempts, is_unknown) in [("0", false), ("1", true)] {
            let request = Request::builder().header(ATTEMPTS_KEY, attempts).body(Body::empty()).unwrap();
            let status = for_all_tries(not_primary(), &request);
            assert_eq!(status.code(), not_primary().code());
            assert_eq!(status.metadata().get("synod-outcome").unwrap() == "unknown", is_unknown);
        }
    }
}
