//! Describes this node to Consul.

use std::sync::Arc;

use monitoring::consul::Service;
use security::identity::host_of;
use security::settings::{Mode, Port};

use crate::config::Config;
use crate::node::context::NodeContext;

/// Keeps the HTTP port of this node registered, until the cluster removes the node.
pub(crate) async fn run(context: Arc<NodeContext>, config: Config) {
    let Config { node, cluster_name, zone, nodes, consul, .. } = config;
    let address = nodes.into_iter().find(|entry| entry.id == node).unwrap_or_default().http;
    let service = || {
        let scheme =
            if context.security.loaded().mode(Port::Http) == Mode::Require { "https" } else { "http" };
        Service {
            name: "synod",
            id: format!("synod-{cluster_name}-{node}"),
            host: host_of(&address).to_owned(),
            port: address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0),
            meta: vec![
                ("cluster", cluster_name.clone()),
                ("node", node.to_string()),
                ("zone", zone.clone()),
                ("scheme", scheme.to_owned()),
            ],
            is_removed: context.directory.is_removed(),
        }
    };
    consul.keep_registered(service).await;
}
