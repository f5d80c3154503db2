//! The background tasks of a node. They keep no state of their own, so any node continues after a crash of the leader.

use std::sync::Arc;
use std::time::Duration;

use paxos::ids::{Generation, NodeId};
use paxos::io::MembersProgress;
use paxos::quorum::DesiredMembers;
use paxos::rsm::state_machine::StateMachine as _;
use runtime::hosting::{JoinSpec, MembersError};
use tokio::time::{Instant, sleep, timeout};
use wire::service::{Kind, Value};

use crate::app::own_json;
use crate::node::cluster::{Cluster, Gossip, MISMATCH, SILENCE};
use crate::node::replica::GROUP;
use crate::node::router::Router;
use crate::state::{Control, Machine};

/// Interval at which a node looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a node sends gossip to each other one.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(400);
/// Interval at which replies are compared, and the minimum one at which an unchanged state is measured.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a measurement of the state, as a multiple of its duration.
const MEASURE_PAUSE: u32 = 100;

/// Runs until it is dropped.
pub(super) async fn run(router: &Arc<Router>) {
    tokio::join!(
        every(POLL_INTERVAL, || follow(router)),
        every(POLL_INTERVAL, || register(router)),
        every(POLL_INTERVAL, || lead_change(router)),
        every(GOSSIP_INTERVAL, || gossip(router)),
        every(CHECK_INTERVAL, || compare_replies(router)),
        every(POLL_INTERVAL, || measure(&router.cluster)),
        every(CHECK_INTERVAL, || report_unreadable(&router.cluster)),
    );
}

async fn every<F: Future>(interval: Duration, task: impl Fn() -> F) {
    loop {
        task().await;
        sleep(interval).await;
    }
}

async fn submit(router: &Router, command: Control) {
    if let Err(error) = router.call(Kind::Control, own_json(&command).into(), None).await {
        tracing::debug!(%error, "a command of this node failed, and will be repeated");
    }
}

/// Makes the replica and the connections match the roster.
async fn follow(router: &Router) -> Option<()> {
    let cluster = &router.cluster;
    let handle = &router.cluster.replica.handle;
    let status = cluster.runtime_status().await?;
    if let Some(replica) = status.replicas.first() {
        router.retrier.raise_time(replica.log_time);
        // A replica that waits for a snapshot has no roster.
        if let Some(roster) = cluster.replica.inspect(Machine::roster).await {
            cluster.learn_roster(roster);
        }
        if cluster.roster().pending().is_some_and(|goal| goal.nodes() == *replica.membership.voters().nodes())
            && cluster.known.lock().unreadable.is_none()
        {
            handle.save_members(GROUP);
        }
    } else {
        let membership = cluster.known.lock().membership.clone();
        if membership.contains(status.node)
            && let Err(error) =
                handle.join(JoinSpec { group: GROUP, generation: Generation(1), membership }).await
        {
            tracing::debug!(%error, "the node can't join yet");
        }
    }
    let roster = cluster.roster();
    for (node, _) in status.peers.iter().filter(|(node, _)| roster.removed.contains(&node.0)) {
        handle.remove_peer(*node);
        router.disconnect(node.0);
    }
    Some(())
}

/// Puts this node's addresses and version into the roster.
async fn register(router: &Router) {
    let own = &router.cluster.own;
    let roster = router.cluster.roster();
    if roster.nodes.get(&own.id) != Some(own)
        && roster.admit(own).is_ok()
        && router.cluster.leader().is_some()
    {
        submit(router, Control::Register(own.clone())).await;
    }
}

async fn gossip(router: &Arc<Router>) {
    let message = Value { json: own_json(&router.cluster.gossip().await) };
    for NodeId(node) in router.cluster.replica.handle.peers() {
        // A node that doesn't answer must not delay the others.
        router.cluster.env.spawn(gossip_with(router.clone(), node, message.clone()));
    }
}

async fn gossip_with(router: Arc<Router>, node: u32, message: Value) {
    let Ok(Some(peer)) = timeout(SILENCE, router.connect(node)).await else { return };
    let response = timeout(SILENCE, peer.client.clone().gossip(message)).await.ok().and_then(Result::ok);
    let gossip = response.and_then(|it| serde_json::from_str::<Gossip>(&it.get_ref().json).ok());
    // Another node may have taken over the address.
    match gossip.filter(|gossip| gossip.sender.id == node) {
        Some(gossip) => router.cluster.on_gossip(gossip),
        None => router.discard(&peer),
    }
}

/// If this node leads, brings the group one step closer to the desired members.
async fn lead_change(router: &Router) -> Option<()> {
    let progress = step_members(router, router.cluster.roster().pending()?).await?;
    router.cluster.known.lock().progress = progress;
    Some(())
}

async fn step_members(router: &Router, goal: DesiredMembers) -> Option<String> {
    let cluster = &router.cluster;
    let number = goal.number();
    let report = match cluster.replica.handle.change_members(GROUP, Some(goal)).await {
        Ok(report) => report,
        Err(MembersError::NotLeader(_)) => return None,
    };
    cluster.learn_membership(report.membership.clone());
    Some(match report.progress {
        MembersProgress::Done => {
            // Until then, the nodes that leave may have the only durable copy of an entry (P6).
            let nodes = cluster.status().await.nodes;
            let saved = nodes.iter().filter(|node| node.checkpoint_end > report.membership.since.0);
            if report.membership.is_quorum(&saved.map(|node| NodeId(node.id)).collect()) {
                submit(router, Control::Complete(number)).await;
            }
            "waiting for a checkpoint on a majority".to_owned()
        }
        MembersProgress::Waiting(nodes) => {
            format!("waiting for node {} to answer and catch up", nodes.first()?.0.0)
        }
        MembersProgress::HandingOver(node) => format!("transferring the leadership to node {}", node.0),
        MembersProgress::Changing | MembersProgress::Outdated | MembersProgress::NotLeader(_) => {
            "changing a member".to_owned()
        }
    })
}

async fn compare_replies(router: &Router) -> Option<()> {
    let cluster = &router.cluster;
    cluster.replica.handle.hosted().first()?;
    let checksums = cluster.replica.inspect(Machine::checksums).await?;
    let before = std::mem::replace(&mut cluster.known.lock().mismatches, checksums.mismatches);
    if before == 0 && checksums.mismatches > 0 {
        tracing::error!("this replica may have a different state, because {MISMATCH}");
    }
    if checksums.is_due() && cluster.leader() == Some(cluster.own.id) {
        submit(router, Control::Compare(checksums.previous)).await;
    }
    Some(())
}

/// Reports a state that can't be saved in the status and the metrics, and logs when that begins and ends.
async fn report_unreadable(cluster: &Cluster) -> Option<()> {
    cluster.replica.handle.hosted().first()?;
    let unreadable = cluster.replica.inspect(Machine::unreadable).await?;
    let before = std::mem::replace(&mut cluster.known.lock().unreadable, unreadable.clone());
    match (before, unreadable) {
        (None, Some(problem)) => tracing::error!("{problem}"),
        (Some(_), None) => tracing::info!("the state can be saved again"),
        (None, None) | (Some(_), Some(_)) => {}
    }
    Some(())
}

/// Measures the state on another thread. Then waits for a pause, or until the estimate has grown by a quarter or by
/// half of the free room.
async fn measure(cluster: &Cluster) -> Option<()> {
    cluster.replica.handle.hosted().first()?;
    let began = Instant::now();
    let state = cluster.replica.inspect(Machine::clone).await?;
    let bytes = cluster.env.run_blocking(move || state.measure()).await.ok()?;
    let limit = cluster.runtime_status().await?.state_bytes_max.unwrap_or(u64::MAX);
    let growth = (limit.saturating_sub(bytes) / 2).clamp(bytes / 100, bytes / 4);
    // The duration may include a suspension of the process, so the size limits the pause too.
    let pause = (MEASURE_PAUSE * began.elapsed()).min(Duration::from_micros(bytes)).max(CHECK_INTERVAL);
    while began.elapsed() < pause && cluster.replica.inspect(Machine::state_bytes).await? <= bytes + growth {
        sleep(POLL_INTERVAL).await;
    }
    Some(())
}
