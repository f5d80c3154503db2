//! Looks for a route to a node with pings: on the present connection, on a new one, and through other nodes.
//!
//! Each kind of route has a head start on the next, and the first answer wins. So a node that is only slow keeps its route.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use paxos::ids::NodeId;
use paxos::mutants::{self, Mutant};
use tokio::time::{Instant, timeout};
use wire::channel::Channel;
use wire::relay::NODE_KEY;
use wire::v1;
use wire::v1::groups_client::GroupsClient;

use super::channels::{CONNECT_TIMEOUT_MAX, CONNECT_TIMEOUT_MIN, Connection};
use super::{Path, Paths, detour};
use crate::node::context::cluster_bytes;

/// Timeout of a ping, including its connections.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum and maximum head start of a route. Between them, it grows with the distance of the node.
const HEAD_START_MIN: Duration = Duration::from_millis(150);
const HEAD_START_MAX: Duration = Duration::from_millis(750);
/// Maximum number of other nodes that one check tries. The members of a group fit, and the next check tries further ones.
const DETOURS_MAX: usize = 8;

/// A route on which the node has answered.
enum Found {
    SameConnection { round_trip: Duration },
    NewConnection { round_trip: Duration, connection: Connection },
    Detour(NodeId),
}

type Ping<'a> = BoxFuture<'a, Option<Found>>;

/// Checks a path, and replaces its route or its connection if another works better.
pub(super) async fn run(paths: &Paths, path: &Path) {
    let node = path.node;
    let (via, failed_checks) = {
        let state = path.state.lock();
        (state.route.via, state.failed_checks)
    };
    // A ping that loses the race may still show that the node is only far away.
    let renewal = ping_new_connection(paths, node, failed_checks).boxed().shared();
    let as_found = |(round_trip, connection)| Found::NewConnection { round_trip, connection };
    let others = candidates(paths, node, failed_checks).into_iter().filter(|other| Some(*other) != via);
    let stages: [Vec<Ping<'_>>; 4] = [
        vec![ping_same_connection(paths, node).boxed()],
        vec![renewal.clone().map(move |answer| answer.map(as_found)).boxed()],
        via.into_iter().map(|via| ping_through(paths, via, node).boxed()).collect(),
        others.map(|other| ping_through(paths, other, node).boxed()).collect(),
    ];
    let found = race(stages, paths.latency(node).clamp(HEAD_START_MIN, HEAD_START_MAX)).await;

    let new_via = if let Some(Found::Detour(via)) = found { Some(via) } else { None };
    let round_trip = match found {
        Some(Found::SameConnection { round_trip }) => {
            if via.is_some() {
                path.replace_route(None);
            }
            Some(round_trip)
        }
        Some(Found::NewConnection { round_trip, connection }) => {
            paths.channels.replace(node, connection);
            path.replace_route(None);
            Some(round_trip)
        }
        Some(Found::Detour(_)) | None => {
            paths.channels.forget(node);
            if new_via != via {
                path.replace_route(new_via);
            }
            renewal.await.map(|(round_trip, connection)| {
                paths.channels.replace(node, connection);
                round_trip
            })
        }
    };
    let mut state = path.state.lock();
    state.round_trip = round_trip.unwrap_or(state.round_trip);
    state.failed_checks = if round_trip.is_some() { 0 } else { failed_checks.wrapping_add(1) };
}

/// Starts each stage when all earlier pings have failed, or after a head start. Returns the first answer.
async fn race(stages: [Vec<Ping<'_>>; 4], head_start: Duration) -> Option<Found> {
    let mut pings = FuturesUnordered::new();
    for stage in stages.into_iter().filter(|stage| !stage.is_empty()) {
        pings.extend(stage);
        if let Ok(Some(found)) = timeout(head_start, first_answer(&mut pings)).await {
            return Some(found);
        }
    }
    first_answer(&mut pings).await
}

async fn first_answer(pings: &mut FuturesUnordered<Ping<'_>>) -> Option<Found> {
    loop {
        if let Some(found) = pings.next().await? {
            return Some(found);
        }
    }
}

/// The nodes that a check asks to pass calls on. Those that share a group with `node` come first, since a leader reaches
/// a majority of them.
fn candidates(paths: &Paths, node: NodeId, failed_checks: u32) -> Vec<NodeId> {
    if mutants::is_on(Mutant::CallsNotPassedOn) {
        return Vec::new();
    }
    let directory = &paths.context.directory;
    let table = directory.table();
    let groups = table.groups.values().map(|group| group.members.iter().map(|(member, _)| *member).collect());
    let groups = groups.chain([directory.masters()]).filter(|members: &Vec<NodeId>| members.contains(&node));
    let neighbours: BTreeSet<NodeId> = groups.flatten().collect();
    let mut all = paths.context.node.peers();
    all.retain(|other| *other != node && *other != directory.node);
    all.sort_by_key(|other| !neighbours.contains(other));
    let turn = failed_checks as usize % all.len().div_ceil(DETOURS_MAX).max(1);
    all.into_iter().skip(turn * DETOURS_MAX).take(DETOURS_MAX).collect()
}

async fn ping_same_connection(paths: &Paths, node: NodeId) -> Option<Found> {
    let round_trip = ping(paths, paths.channels.get(node)?, node, node).await?;
    Some(Found::SameConnection { round_trip })
}

/// The timeout of the connection doubles with each failure. The first failure is that of the call that caused the check.
async fn ping_new_connection(
    paths: &Paths,
    node: NodeId,
    failed_checks: u32,
) -> Option<(Duration, Connection)> {
    let growth = 2_u32.saturating_pow(failed_checks.saturating_add(1));
    let connection =
        paths.channels.connect(node, CONNECT_TIMEOUT_MIN.saturating_mul(growth).min(CONNECT_TIMEOUT_MAX))?;
    Some((ping(paths, connection.channel.clone(), node, node).await?, connection))
}

async fn ping_through(paths: &Paths, via: NodeId, node: NodeId) -> Option<Found> {
    let channel = detour::through(paths.channels.get(via)?, paths.context.directory.node, node);
    ping(paths, channel, via, node).await.map(|_| Found::Detour(via))
}

/// Returns the time after which `node` has answered. The channel leads to `next`.
async fn ping(paths: &Paths, channel: Channel, next: NodeId, node: NodeId) -> Option<Duration> {
    let context = &paths.context;
    if context.is_partitioned_from(next) {
        return None;
    }
    // Every release answers this call, and only for its own cluster.
    let cluster = cluster_bytes(context.node.cluster());
    let mut request = tonic::Request::new(v1::LogTimeRequest { from: context.directory.node.0, cluster });
    request.metadata_mut().insert(NODE_KEY, node.0.into());
    let began = Instant::now();
    let answer = timeout(PING_TIMEOUT, GroupsClient::new(channel).log_time(request)).await.ok()?.ok()?;
    // After a change of addresses, this node may need `node` to reach the shardmaster, which has the new ones.
    if next != node {
        context.node.learn_address(node, &answer.get_ref().peer_address);
    }
    Some(began.elapsed())
}
