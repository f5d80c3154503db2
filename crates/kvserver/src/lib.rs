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
//! | `ops`, `peer_service` | status, metrics, HTTP pages and reloads; the calls of other nodes |
//! | `clients` | the calls of clients |
//! | `cluster` | the shardmaster's service, rebalancing and placement |
//! | `groups` | calls between groups: transactions and moves |
//! | `load` | the report of this node's load and health |
//! | `node` | the replicas of this node and its routing table |
//! | `stats` | counters, and the spans of traced calls |
//! | `rules` | the users who may make each call |
//! | `ports` | connections and access control, for any services |
//! | `config`, `lifecycle`, `log_output`, `refusal` | settings, shutdown, the log, and gRPC errors |
//!
//! `salvage` reads the data of stopped nodes.

mod clients;
mod cluster;
pub mod config;
pub mod exit;
#[cfg(test)]
mod fake;
mod groups;
mod lifecycle;
mod load;
mod log_output;
mod node;
mod ops;
mod parts;
mod peer_service;
mod ports;
pub mod process;
mod refusal;
mod rules;
mod salvage;
mod stats;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvstore::genesis::{Genesis, GenesisError};
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::routing;
use paxos::ids::GroupId;
use runtime::api::Handle;
use runtime::env::Env;
use runtime::hosting::GroupInit;
use runtime::options::NodeOptions;
use security::Security;
use security::loaded::Loaded;
use shardmaster::group::NodeInfo;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;
use wire::v1::groups_server::GroupsServer;

use crate::clients::changelogs::ChangelogTrimmer;
use crate::clients::relay::RelayedCalls;
use crate::cluster::hosting::GroupHosting;
use crate::cluster::leaders::LeaderBalancer;
use crate::cluster::members::MemberChanges;
use crate::cluster::placement::ReplicaPlacer;
use crate::config::Config;
use crate::groups::duties::Duties;
use crate::lifecycle::{Lifecycle, Phase};
use crate::ops::readiness::ReadinessProbe;
use crate::ops::reload::{self, Triggers};
use crate::ops::{consul, pages, readiness};
use crate::parts::{Parts, with_reflection};
use crate::peer_service::InterGroupService;
use crate::ports::backlog::KeepRoom;
use crate::ports::hosts::AllowedHosts;
use crate::ports::middleware::Middleware as _;
use crate::ports::peer_port::PeerTransport;
use crate::ports::startup::Startup;
use crate::ports::{Bound, PortError, Ports, listen_error};

/// How long to wait until the node has stopped.
const STOP_TIMEOUT: Duration = Duration::from_millis(1200);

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

impl From<PortError> for ServeError {
    fn from(PortError { key, address, error }: PortError) -> ServeError {
        ServeError::Listen { key, address, error }
    }
}

/// A running node.
pub struct Running {
    /// Address of the client port (gRPC).
    pub client_addr: SocketAddr,
    /// Address of the HTTP port.
    pub http_addr: SocketAddr,
    /// The runtime's node.
    pub handle: Handle<Machine>,
    lifecycle: Arc<Lifecycle>,
    health: HealthReporter,
    ports: Ports,
    tasks: Tasks,
}

/// Background tasks of the node. They end when this is dropped, or with the simulated machine.
struct Tasks {
    env: Env,
    tasks: JoinSet<()>,
}

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        match self.env.platform() {
            None => {
                self.tasks.spawn(task);
            }
            Some(_) => self.env.spawn(task),
        }
    }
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
    start(env, config, Triggers::default()).await
}

async fn start(env: Env, config: Config, triggers: Triggers) -> Result<Running, ServeError> {
    let wrong = |(key, reason)| ServeError::Config { key, reason };
    config.validate().map_err(wrong)?;
    let sources = config.security().read().map_err(wrong)?;
    let security = Security::new(Loaded::new(sources, env.unix_ms() / 1000).map_err(wrong)?);
    let env = env.with_transport(Arc::new(PeerTransport(security.clone())));
    let bound = match env.platform() {
        Some(_) => None,
        None => Some(Bound::new(&config).await?),
    };
    let (client_addr, http_addr) = match &bound {
        Some(bound) => (bound.client.1, bound.http.1),
        None => (
            simulated("listen.client", &config.listen.client)?,
            simulated("listen.http", &config.listen.http)?,
        ),
    };
    let (between, relayed) = (InterGroupService::default(), RelayedCalls::default());
    let on_peer_port = Routes::new(
        KeepRoom.around(
            GroupsServer::new(between.clone())
                .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
                .max_encoding_message_size(wire::MESSAGE_BYTES_MAX),
        ),
    )
    .add_service(relayed.clone());
    let genesis = genesis(&config)?;
    let (empty, waiting) = (genesis.encode(), genesis.awaiting_backup().encode());
    // `awaits_backup` may be removed after the restore. But a node that has it must never serve an empty cluster.
    let (wanted, other_genesis) = if config.awaits_backup { (waiting, None) } else { (empty, Some(waiting)) };
    let options = NodeOptions { other_genesis, ..config.node_options(env.clone(), wanted) };
    let startup = bound.as_ref().map(|bound| Startup::serve(&bound.http.0)).transpose();
    let startup = startup.map_err(|error| listen_error("listen.http", &config.listen.http, error))?;
    let handle = runtime::node::start_with(options, machine, on_peer_port).await?;
    drop(startup);
    let parts = Parts::new(env.clone(), Arc::new(handle.clone()), &config, security);
    between.begin(parts.peer_handlers());

    let probe = ReadinessProbe::new(parts.context.clone(), &config);
    let (health, health_service) = tonic_health::server::health_reporter();
    readiness::set_health(&health, false).await;
    let mut services = parts.client_services(&config, &relayed);
    services.all = services.all.add_service(health_service);
    let ports = match (bound, env.platform()) {
        (Some(bound), _) => {
            services.all = with_reflection(services.all)?;
            let hosts = AllowedHosts::of(&config, http_addr.ip());
            let pages = pages::router(parts.context.clone(), probe.clone(), parts.metrics(), hosts);
            bound.serve(&parts.ports, services, pages)?
        }
        (None, Some(machine)) => Ports::simulated(&**machine, &config.listen.client, services.all)?,
        (None, None) => Ports::Simulated(None),
    };
    let lifecycle = parts.context.lifecycle.clone();
    let mut tasks = Tasks { env, tasks: JoinSet::new() };
    tasks.spawn(probe.publish(health.clone()));
    if tasks.env.platform().is_none() {
        tasks.spawn(reload::run(parts.context.clone(), config.clone(), triggers));
        tasks.spawn(parts.stamps.clone().run());
        if !config.consul.address.is_empty() {
            tasks.spawn(consul::run(parts.context.clone(), config.clone()));
        }
    }
    spawn_background_work(&mut tasks, parts, &config, &handle);
    tracing::info!(node = config.node, %client_addr, %http_addr, "serving");
    Ok(Running { client_addr, http_addr, handle, lifecycle, health, ports, tasks })
}

/// Starts the loops that work for the groups, the watchers and the cluster.
fn spawn_background_work(tasks: &mut Tasks, parts: Parts, config: &Config, handle: &Handle<Machine>) {
    let Parts { groups, crash, reporter, balancer, feeds, .. } = parts;
    let duties = Duties::new(groups.clone(), crash, &config.serving);
    tasks.spawn(duties.clone().send_new());
    tasks.spawn(duties.run());
    tasks.spawn(feeds.run());
    tasks.spawn(LeaderBalancer::new(groups.clone(), balancer.clone(), config.spread_leaders).run());
    tasks.spawn(
        ReplicaPlacer::new(groups.clone(), balancer.clone(), reporter.pending_changes.clone(), config).run(),
    );
    tasks.spawn(balancer.run());
    tasks.spawn(ChangelogTrimmer::new(groups.clone()).run());
    tasks.spawn(MemberChanges::new(groups.clone()).run());
    tasks.spawn(GroupHosting::new(groups, handle.clone(), own_addresses(config, handle)).run());
}

/// Parses an address on a simulated network.
fn simulated(key: &'static str, address: &str) -> Result<SocketAddr, PortError> {
    address.parse().map_err(|error| listen_error(key, address, io::Error::other(error)))
}

/// Returns the configuration that the cluster replicates: the first assignment of the shards, and the limits
/// of the groups' states.
fn genesis(config: &Config) -> Result<Genesis, GenesisError> {
    let groups: Vec<GroupId> = routing::groups(config.groups).collect();
    Genesis::spread(Limits::default(), config.shards, &groups)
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
    pub async fn stop(mut self) {
        self.lifecycle.enter(Phase::Draining);
        self.ports.stop_accepting();
        readiness::set_health(&self.health, false).await;
        if timeout(STOP_TIMEOUT, self.handle.stop()).await.is_err() {
            tracing::warn!("the node didn't stop in time");
        }
        self.lifecycle.enter(Phase::Closed);
        self.ports.flush().await;
        self.lifecycle.enter(Phase::Aborted);
        self.ports.abort();
        self.tasks.tasks.shutdown().await;
        tracing::info!("stopped");
    }
}

impl Drop for Running {
    /// Without [`Running::stop`], the ports close at once, but the runtime's node continues until its handle
    /// is stopped.
    fn drop(&mut self) {
        self.ports.abort();
        self.lifecycle.enter(Phase::Aborted);
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::Generation;

    use super::*;

    #[test]
    fn genesis_and_routing_agree() {
        let config = Config { shards: 100, groups: 3, ..Config::example() };
        let genesis = genesis(&config).unwrap();
        let decoded = Genesis::decode(&genesis.encode()).unwrap();
        for (shard, owner) in (0..100).map(kvstore::command::ShardId).zip(decoded.owners()) {
            assert_eq!(routing::group_of(shard, 100, 3), Some(*owner));
        }
        let config = genesis.encode();
        let birth = |group| {
            let (generation, founders) = (Generation(1), &[][..]);
            machine(&GroupInit { group: GroupId(group), generation, config: &config, founders })
        };
        let served: Vec<_> = birth(2).store().unwrap().shards().collect();
        assert_eq!(served, routing::shards_of(GroupId(2), 100, 3).collect::<Vec<_>>());
        assert_eq!(birth(0).master().unwrap().shard_count(), 100);
    }
}
