//! Gives nodes other addresses, as the manual describes it. Afterwards, each node must register its address, and serve
//! all keys (P10).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use kvserver::config::Config;
use parking_lot::Mutex;
use simulated::Outside;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::{BoxFuture, StdError};
use wire::channel::{Channel, Dial, Timeouts};
use wire::v1::ScanRequest;
use wire::v1::kv_client::KvClient;

use super::cluster::Cluster;
use crate::plan::{Action, Plan};

const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// The configurations of the nodes, and a name service for clients. `n3` is the host name of node 3.
pub(super) struct Addresses {
    network: Outside,
    configs: Mutex<BTreeMap<u32, Config>>,
}

impl Dial for Addresses {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let node = host(address).strip_prefix('n').and_then(|id| id.parse().ok());
        let resolved = node.map(|node| self.client_address(node));
        self.network.dial(resolved.as_deref().unwrap_or(address), timeouts)
    }
}

fn host(address: &str) -> &str {
    address.split_once(':').map_or(address, |(host, _)| host)
}

impl Addresses {
    pub(super) fn new(network: Outside, configs: &[Config]) -> Addresses {
        Addresses { network, configs: Mutex::new(configs.iter().map(|it| (it.node, it.clone())).collect()) }
    }

    /// The endpoints of clients. If addresses change, clients need host names.
    pub(super) fn endpoints(&self, plan: &Plan) -> Vec<String> {
        let endpoint = |config: &Config| {
            let address = &config.listen.client;
            if plan.changes_addresses() {
                address.replace(host(address), &format!("n{}", config.node))
            } else {
                address.clone()
            }
        };
        self.configs.lock().values().map(endpoint).collect()
    }

    fn client_address(&self, node: u32) -> String {
        self.configs.lock().get(&node).map(|config| config.listen.client.clone()).unwrap_or_default()
    }

    /// Moves nodes into the network with this number. With `rotates`, each gets the address of the next one instead.
    /// Returns the new configurations of all nodes.
    pub(super) fn change(&self, plan: &Plan, nodes: &[u32], network: u32, rotates: bool) -> Vec<Config> {
        let new_host = |(node, next): (&u32, &u32)| {
            let host = if rotates {
                host(&self.client_address(*next)).to_owned()
            } else {
                format!("10.{network}.0.{node}")
            };
            (*node, host)
        };
        let hosts: BTreeMap<u32, String> =
            nodes.iter().zip(nodes.iter().cycle().skip(1)).map(new_host).collect();
        let rewrite = |node, addresses: [&mut String; 3]| {
            let Some(new) = hosts.get(&node) else { return };
            for address in addresses {
                *address = address.replace(host(address), new);
            }
        };
        let mut configs = self.configs.lock();
        let own_entry = |config: &Config| config.nodes.iter().find(|it| it.id == config.node).cloned();
        let all_nodes: Vec<_> = configs.values().filter_map(own_entry).collect();
        for Config { node, listen, nodes, .. } in configs.values_mut() {
            if lists_all_nodes(plan) {
                nodes.clone_from(&all_nodes);
            }
            rewrite(*node, [&mut listen.client, &mut listen.peer, &mut listen.http]);
            for entry in nodes {
                rewrite(entry.id, [&mut entry.client, &mut entry.peer, &mut entry.http]);
            }
        }
        configs.values().cloned().collect()
    }
}

/// Whether the new files list all nodes, instead of the founders and their own node. They must list the shardmaster's members.
fn lists_all_nodes(plan: &Plan) -> bool {
    let has_joiner = |nodes: &Vec<u32>| nodes.iter().any(|node| *node > plan.shape.nodes);
    let moves_shardmaster = plan.events.iter().any(|event| match &event.action {
        Action::Members(0, nodes) => has_joiner(nodes),
        action => action.removed_node().is_some(),
    });
    moves_shardmaster || plan.places.get(&0).is_some_and(has_joiner) || plan.seed % 3 == 0
}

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
