//! Checks that each node registers its address after a change of addresses, and serves all keys (P10).

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep, timeout};
use wire::v1::ScanRequest;
use wire::v1::kv_client::KvClient;

use super::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// Checks the nodes after the last fault.
pub(super) async fn check(cluster: &Cluster) {
    let deadline = Instant::now() + cluster.bound();
    while let Err(error) = try_all_nodes(cluster).await {
        if Instant::now() > deadline {
            return cluster.violated("P10", format!("after a change of addresses, {error:#}"));
        }
        sleep(PAUSE).await;
    }
}

async fn try_all_nodes(cluster: &Cluster) -> Result<()> {
    let removed = cluster.damage.lock().removed.clone();
    let registered = cluster.client_within(TIMEOUT).await?.shardmaster().nodes().await?.nodes;
    for entry in registered.iter().filter(|entry| !removed.contains(&entry.node)) {
        let node = entry.node;
        let address = cluster.addresses.client_address(node);
        ensure!(entry.client_address == address, "n{node} hasn't registered {address}");
        let mut kv = KvClient::new(cluster.access.channel(&address, TIMEOUT).await?);
        // No tenant has this prefix.
        let scan = timeout(TIMEOUT, kv.scan(ScanRequest { prefix: "z".into(), ..Default::default() })).await;
        ensure!(matches!(scan, Ok(Ok(_))), "a scan through n{node} fails: {scan:?}");
    }
    Ok(())
}
