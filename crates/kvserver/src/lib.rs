//! A Synod node as a library, so that programs and tests can run nodes themselves.
//!
//! [`serve`] starts a node inside the current runtime (one thread), and returns once its ports are open.
//! Several nodes can run in one process, since there is no global state. The program `kvserver` is
//! [`process::main`].
//!
//! The modules form layers, and each imports only from the rows below its own:
//!
//! | modules | job |
//! |---|---|
//! | `parts` | creates the parts of a node, and gives each service those that it needs |
//! | `ops`, `peer_service` | status, metrics, readiness and HTTP pages; the calls of other nodes |
//! | `clients` | the calls of clients |
//! | `cluster` | the shardmaster's service, rebalancing and placement |
//! | `extensions` | the optional features |
//! | `groups` | calls between groups: transactions and moves |
//! | `load` | the report of this node's load and health |
//! | `node` | the replicas of this node, its routing table, its paths to other nodes, and its limits for large answers |
//! | `stats` | counters, and the spans of traced calls |
//! | `rules` | the users who may make each call |
//!
//! The modules above `extensions` use only the hooks that `extensions/mod.rs` lists.
//! `salvage` reads the data of stopped nodes. Configuration, ports and signals come from the crate `daemon`.

mod clients;
mod cluster;
mod extensions;
#[cfg(test)]
mod fake;
mod groups;
mod layout;
mod load;
mod node;
mod ops;
mod parts;
mod peer_service;
#[cfg(feature = "program")]
pub mod process;
mod rules;
#[cfg(feature = "program")]
mod salvage;
mod stats;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use daemon::config::Config;
use daemon::config::program::Program;
use daemon::host::{Host, HostError, Interface, Starting};
use daemon::ports::PortError;
use daemon::ports::backlog::KeepRoom;
use daemon::ports::hosts::AllowedHosts;
use daemon::ports::middleware::Middleware as _;
use daemon::reload::Triggers;
pub use daemon::{config, exit};
use futures_util::future::BoxFuture;
use kvstore::genesis::{Genesis, GenesisError};
use kvstore::machine::Machine;
use kvstore::routing;
use runtime::api::Handle;
use runtime::env::Env;
use runtime::hosting::GroupInit;
use runtime::options::NodeOptions;
use shardmaster::group::NodeInfo;
use tonic::service::Routes;
use wire::client_faults::ClientFaults;
use wire::v1::groups_server::GroupsServer;

use crate::clients::other_tables;
use crate::clients::relay::RelayedCalls;
use crate::cluster::hosting::GroupHosting;
use crate::cluster::leaders::LeaderBalancer;
use crate::cluster::members::MemberChanges;
use crate::cluster::placement::ReplicaPlacer;
use crate::cluster::saved_routing::SavedRouting;
use crate::cluster::small_moves::SmallMoves;
use crate::cluster::suspensions::GroupSuspender;
use crate::extensions::{ChangelogTrimmer, ForwardedWaits};
use crate::groups::duties::Duties;
use crate::layout::Layout;
use crate::node::paths::detour::Detours;
use crate::ops::pages;
use crate::ops::readiness::ReadinessProbe;
use crate::parts::{Parts, SERVICE_NAMES};
use crate::peer_service::InterGroupService;

// The configuration accepts exactly the numbers that the store supports.
const _: () = assert!(config::keys::SHARDS_MAX == routing::SHARDS_MAX);
const _: () = assert!(config::keys::GROUPS_MAX == routing::GROUPS_MAX);

/// The reason why a node didn't start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration is invalid.
    #[error("{key}: {reason}")]
    Config {
        /// The key.
        key: String,
        /// A description of the problem.
        reason: String,
    },
    /// The configured numbers of shards and groups are invalid.
    #[error(transparent)]
    Genesis(#[from] GenesisError),
    /// A port can't be bound.
    #[error("{key} {address}: {error}")]
    Listen {
        /// The key of its address.
        key: &'static str,
        /// The address.
        address: String,
        /// The reason.
        error: io::Error,
    },
    /// The runtime's node didn't start.
    #[error(transparent)]
    Node(#[from] runtime::node::StartError),
    /// The descriptors of the services are invalid.
    #[error("reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

impl From<HostError> for ServeError {
    fn from(error: HostError) -> ServeError {
        match error {
            HostError::Config(key, reason) => ServeError::Config { key, reason },
            HostError::Port(PortError { key, address, error }) => ServeError::Listen { key, address, error },
            HostError::Reflection(error) => ServeError::Reflection(error),
        }
    }
}

/// A running node. If it is dropped without [`Running::stop`], the ports close at once, but the runtime's node
/// continues until its handle is stopped.
pub struct Running {
    /// Address of the client port (gRPC).
    pub client_addr: SocketAddr,
    /// Address of the HTTP port.
    pub http_addr: SocketAddr,
    /// The runtime's node.
    pub handle: Handle<Machine>,
    host: Host,
}

/// Starts a node. Must be called in a tokio runtime.
///
/// # Errors
/// [`ServeError`] if the configuration, a port or the data directory can't be used.
pub async fn serve(config: Config) -> Result<Running, ServeError> {
    serve_in(Env::default(), config).await
}

/// Starts a node in the given environment. On a simulated machine there is no HTTP port, and the client port
/// has neither TLS nor tokens.
///
/// # Errors
/// The same as for [`serve`].
pub async fn serve_in(env: Env, config: Config) -> Result<Running, ServeError> {
    start(env, config, Triggers::default(), None).await
}

/// Like [`serve_in`], for a test cluster. The node injects these faults if its configuration allows faults.
///
/// # Errors
/// The same as for [`serve`].
pub async fn serve_with_faults(
    env: Env,
    config: Config,
    faults: ClientFaults,
) -> Result<Running, ServeError> {
    start(env, config, Triggers::default(), Some(faults)).await
}

/// Boxes the start of a node. A package that awaits an `async fn` compiles it again, with all generic code that it calls.
#[inline(never)]
fn start(
    env: Env,
    config: Config,
    triggers: Triggers,
    faults: Option<ClientFaults>,
) -> BoxFuture<'static, Result<Running, ServeError>> {
    Box::pin(start_node(env, config, triggers, faults))
}

async fn start_node(
    env: Env,
    config: Config,
    triggers: Triggers,
    faults: Option<ClientFaults>,
) -> Result<Running, ServeError> {
    let starting = Starting::new(env, &config).await?;
    let Starting { client_addr, http_addr, .. } = starting;
    let env = starting.env.clone();
    let between = InterGroupService::default();
    let relayed = RelayedCalls::default();
    let waits = ForwardedWaits::default();
    let detours = Detours::default();
    let on_peer_port = Routes::new(
        KeepRoom.around(
            GroupsServer::new(between.clone())
                .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
                .max_encoding_message_size(wire::MESSAGE_BYTES_MAX),
        ),
    )
    .add_service(relayed.clone())
    .add_service(detours.clone())
    .add_service(waits.server());
    let layout = Layout::of(&config);
    let genesis = layout.genesis()?.encode();
    let options =
        NodeOptions { genesis_check: Some(Arc::new(layout)), ..config.node_options(env.clone(), genesis) };
    let handle = runtime::node::start_with(options, machine, on_peer_port).await?;
    let created = layout::as_created(&config, handle.genesis().as_deref());
    let parts = Parts::new(env.clone(), Arc::new(handle.clone()), &created, starting.security.clone());
    let saved = SavedRouting::new(handle.clone());
    let mut hosting = GroupHosting::new(
        parts.groups.clone(),
        handle.clone(),
        own_addresses(&config, &handle),
        saved.clone(),
    );
    hosting.restore().await;
    between.begin(parts.peer_handlers());
    waits.begin(parts.gate.locks.clone());
    detours.begin(parts.context.clone());

    let probe = ReadinessProbe::new(parts.context.clone(), &config);
    let hosts = AllowedHosts::of(&config, http_addr.ip());
    let interface = Interface {
        program: Program::Store,
        services: parts.client_services(&config, &relayed, faults.filter(|_| config.faults)),
        names: SERVICE_NAMES,
        descriptors: &[wire::DESCRIPTORS, wire::v2::DESCRIPTORS],
        pages: pages::router(parts.context.clone(), probe.clone(), parts.metrics(), hosts),
        cluster: Arc::new(probe),
    };
    let mut host = starting.serve(&config, triggers, &parts.ports, interface).await?;
    if env.platform().is_none() {
        host.spawn(parts.gate.stamps.clone().run());
    }
    host.spawn(layout::await_genesis(handle.clone(), parts.context.clone(), created));
    host.spawn(parts.expire_leftovers(detours));
    spawn_background_work(&mut host, parts, &config);
    host.spawn(hosting.run());
    host.spawn(saved.run());
    Ok(Running { client_addr, http_addr, handle, host })
}

/// Starts the loops that work for the groups, the watchers and the cluster.
fn spawn_background_work(host: &mut Host, parts: Parts, config: &Config) {
    let Parts { groups, crash, reporter, balancer, feeds, gate, relay, .. } = parts;
    host.spawn(other_tables::follow(groups.clone(), relay));
    let duties = Duties::new(groups.clone(), crash, &config.serving);
    host.spawn(duties.clone().send_new());
    host.spawn(duties.run());
    host.spawn(extensions::follow_mirror_role(feeds.clone()));
    host.spawn(feeds.run());
    host.spawn(LeaderBalancer::new(groups.clone(), balancer.clone(), config.spread_leaders).run());
    host.spawn(
        ReplicaPlacer::new(groups.clone(), balancer.clone(), reporter.pending_changes.clone(), config).run(),
    );
    host.spawn(GroupSuspender::new(groups.clone(), config).run());
    host.spawn(SmallMoves::new(groups.clone(), balancer.clone(), config).run());
    host.spawn(balancer.run());
    host.spawn(extensions::coordinate_quotas(groups.clone()));
    host.spawn(gate.limiter.run());
    host.spawn(ChangelogTrimmer::new(groups.clone()).run());
    host.spawn(MemberChanges::new(groups).run());
}

/// Returns the initial state of a group, from the cluster's Genesis.
fn machine(birth: &GroupInit<'_>) -> Machine {
    match Genesis::decode(birth.config) {
        Ok(genesis) => genesis.machine(birth.group, birth.generation, birth.founders),
        // The cluster was created by another release. Without its Genesis, the limits are unknown.
        Err(error) => panic!("{error}"),
    }
}

/// Returns the configured addresses of this node.
fn own_addresses(config: &Config, handle: &Handle<Machine>) -> NodeInfo {
    let (node, incarnation) = handle.identity();
    let own = config.nodes.iter().find(|entry| entry.id == config.node).cloned().unwrap_or_default();
    NodeInfo { node, incarnation, peer: own.peer, client: own.client, http: own.http }
}

impl Running {
    /// Stops the node within about two seconds. It refuses new connections and calls, answers the calls in
    /// progress, transfers its leaderships, and syncs the log.
    pub async fn stop(self) {
        self.host.stop(self.handle.stop()).await;
    }
}
