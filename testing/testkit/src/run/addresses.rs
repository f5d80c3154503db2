//! Gives nodes other addresses, as the manual describes it.

use std::collections::BTreeMap;

use kvserver::config::Config;
use parking_lot::Mutex;
use simulated::Outside;
use tonic::codegen::{BoxFuture, StdError};
use wire::channel::{Channel, Dial, Timeouts};

use crate::plan::{Action, Plan};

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

    pub(super) fn client_address(&self, node: u32) -> String {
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
    moves_shardmaster || plan.places.get(&0).is_some_and(has_joiner) || plan.seed.is_multiple_of(3)
}
