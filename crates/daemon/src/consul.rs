//! Describes this node to Consul.

use std::sync::Arc;

use monitoring::consul::Service;
use security::Security;
use security::identity::host_of;
use security::settings::{Mode, Port};

use crate::config::Config;
use crate::config::program::Program;

/// Keeps the HTTP port of this node registered, until the cluster removes the node.
pub(crate) async fn run(
    program: Program,
    security: Arc<Security>,
    config: Config,
    is_removed: impl Fn() -> bool,
) {
    let name = match program {
        Program::Store => "synod",
        Program::Service(name) => name,
    };
    let Config { node, cluster_name, zone, nodes, consul, .. } = config;
    let address = nodes.into_iter().find(|entry| entry.id == node).unwrap_or_default().http;
    let service = || {
        let scheme = if security.loaded().mode(Port::Http) == Mode::Require { "https" } else { "http" };
        Service {
            name,
            id: format!("{name}-{cluster_name}-{node}"),
            host: host_of(&address).to_owned(),
            port: address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0),
            meta: vec![
                ("cluster", cluster_name.clone()),
                ("node", node.to_string()),
                ("zone", zone.clone()),
                ("scheme", scheme.to_owned()),
            ],
            is_removed: is_removed(),
        }
    };
    consul.keep_registered(service).await;
}
