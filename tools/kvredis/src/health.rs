//! Finds out whether the cluster answers, and how full it is. `INFO`, the metrics and the log report that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::Error;
use futures_util::future::join_all;
use tokio::time::sleep;
use wire::v1;

use crate::gateway::{ClusterMemory, Health};
use crate::lineage::OLD_PRIMARY;
use crate::logins::{Background, Logins, REFUSED_PAUSE, is_refusal};
use crate::user::User;

/// Time between two checks.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(crate) async fn watch(logins: Arc<Logins>) {
    let mut background = Background::new(logins.clone(), logins.main_root().to_owned(), REFUSED_PAUSE);
    let mut logged = None;
    let mut has_advised = false;
    loop {
        let connected = background.connect().await;
        let has_reached_cluster = &logins.gateway.has_reached_cluster;
        if !has_reached_cluster.load(Relaxed) && logins.finds_node_for_clients(INTERVAL).await {
            has_reached_cluster.store(true, Relaxed);
        }
        if !has_advised && let Some(engine) = background.engines().first() {
            advise_one_group(&engine.user).await;
            has_advised = true;
        }
        let (checked, memory) = match background.engines().first() {
            Some(engine) if background.has_own_login() => {
                tokio::join!(read_all_groups(&engine.user), fullest_node(&logins, &engine.user))
            }
            Some(engine) => (read_all_groups(&engine.user).await, None),
            None => (connected, None),
        };
        // A node that refuses a call has answered it.
        let error = checked.err().filter(|error| !is_refusal(error) && !error.is_throttled());
        let mut problem = error.map(|error| format!("cannot connect: {error}"));
        if !has_reached_cluster.load(Relaxed) {
            problem.get_or_insert_with(|| {
                "no node has accepted the TLS settings or the shared credentials".to_owned()
            });
        }
        if background.has_met_old_primary() {
            problem = Some(OLD_PRIMARY.to_owned());
        }
        match (&problem, logged.is_some()) {
            (Some(problem), false) => tracing::warn!("{problem}; check --endpoints and `kvctl status`"),
            (None, true) => tracing::info!("the cluster answers again"),
            _ => {}
        }
        logged.clone_from(&problem);
        *logins.gateway.health.lock() = Health { problem, memory };
        sleep(INTERVAL).await;
    }
}

/// A scan asks every group. This one finds no key.
async fn read_all_groups(user: &User) -> Result<(), Error> {
    let scan = user.scan_after(format!("{}/health", user.root).as_bytes(), None);
    let result = scan.keys_only().page_size(1).paged().next_page().await;
    result.map(drop).inspect_err(|error| _ = user.on_error(error.clone()))
}

/// `None` if no node has a limit, or the gateway's own credentials may not monitor the cluster.
async fn fullest_node(logins: &Logins, user: &User) -> Option<ClusterMemory> {
    usage_of_nodes(logins, user).await.iter().filter_map(memory_of).min_by_key(|node| node.room())
}

/// The reports of the nodes that answer.
pub(crate) async fn usage_of_nodes(logins: &Logins, user: &User) -> Vec<v1::UsageResponse> {
    let routing = user.client.routing().await;
    let members = routing.groups.iter().flat_map(|group| &group.members);
    let addresses = BTreeSet::from_iter(members.map(|member| &member.address));
    let ask = async |address: &String| {
        let mut node = client::admin(address, INTERVAL, &logins.own_access()).await.ok()?;
        Some(node.usage(v1::UsageRequest::default()).await.ok()?.into_inner())
    };
    join_all(addresses.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// `None` if the node has no limit.
pub(crate) fn memory_of(usage: &v1::UsageResponse) -> Option<ClusterMemory> {
    let used = usage.replicas.iter().map(|replica| replica.state_bytes).sum();
    (usage.state_bytes_max > 0).then_some(ClusterMemory { used, limit: usage.state_bytes_max })
}

/// Logs a hint if the root spans groups that share all their nodes. Such groups add no room.
async fn advise_one_group(user: &User) {
    let groups = user.client.routing().await.groups;
    let nodes = groups.iter().map(|group| BTreeSet::from_iter(group.members.iter().map(|it| &it.address)));
    if groups.len() > 1 && BTreeSet::from_iter(nodes).len() == 1 && !user.root.contains('{') {
        tracing::info!(
            "the keys are in {} groups on the same nodes; with one group, pipelines and scripts need no two-phase commit",
            groups.len()
        );
    }
}
