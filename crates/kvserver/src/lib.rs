//! A Synod node as a library, so that programs and tests can run nodes themselves.
//!
//! [`serve`] starts a node inside the current runtime (one thread), and returns once its ports are open.
//! Several nodes can run in one process, since there is no global state. The program `kvserver` is
//! [`process::main`].
//!
//! `clients` handles the calls of clients. `groups` connects the groups of the cluster. `cluster` contains
//! the routing table and the shardmaster's service, `ports` accepts connections, and `ops` provides status
//! and metrics. All of them share a `Context`. `salvage` reads the data of stopped nodes.

mod clients;
mod cluster;
pub mod config;
mod context;
#[cfg(test)]
mod fake;
mod groups;
mod log_output;
mod node;
mod ops;
mod ports;
pub mod process;
mod salvage;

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
use shardmaster::group::NodeInfo;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;
use wire::v1::admin_server::AdminServer;
use wire::v1::client_server::ClientServer;
use wire::v1::groups_server::GroupsServer;
use wire::v1::kv_server::KvServer;
use wire::v1::shardmaster_server::ShardmasterServer;
use wire::v1::snapshots_server::SnapshotsServer;

use crate::clients::backlog::Holding;
use crate::clients::feeds::Feeds;
use crate::clients::relay::{Relay, RelayedCalls};
use crate::clients::snapshots::SnapshotService;
use crate::clients::stream::Streams;
use crate::clients::unary::Unary;
use crate::cluster::balance::Balancer;
use crate::cluster::histories::HistoryTrimmer;
use crate::cluster::hosting::GroupHosting;
use crate::cluster::leaders::LeaderBalancer;
use crate::cluster::members::MemberChanges;
use crate::cluster::placement::ReplicaPlacer;
use crate::cluster::shardmaster::ShardmasterService;
use crate::config::Config;
use crate::context::{Context, Phase};
use crate::groups::client::GroupClient;
use crate::groups::duties::Duties;
use crate::groups::service::InterGroupService;
use crate::ops::admin::Administration;
use crate::ops::readiness;
use crate::ports::security::Security;
use crate::ports::startup::Startup;
use crate::ports::{Bound, Ports};

/// How long to wait until the node has stopped.
const STOP_TIMEOUT: Duration = Duration::from_millis(1200);
/// Maximum size of a message from a client, in bytes. Small calls take several times their size once decoded,
/// so the limit isn't higher than the largest call needs.
const CALL_BYTES_MAX: usize = runtime::options::REQUEST_BYTES_MAX + (1 << 20);

/// Maximum size of a message about nodes, groups and shards, in bytes. All shards of a cluster fit.
const ORDER_BYTES_MAX: usize = 256 << 10;

/// The reason why a node didn't start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration is invalid.
    #[error("{key}: {reason}")]
    Config {
        /// The key.
        key: String,
        /// What is wrong with it.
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

/// A running node.
pub struct Running {
    /// Address of the client port (gRPC).
    pub client_addr: SocketAddr,
    /// Address of the HTTP port.
    pub http_addr: SocketAddr,
    /// The runtime's node.
    pub handle: Handle<Machine>,
    context: Arc<Context>,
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
            None => drop(self.tasks.spawn(task)),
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
    let wrong = |(key, reason)| ServeError::Config { key, reason };
    config.validate().map_err(wrong)?;
    let security = Security::load(&config).map_err(wrong)?;
    for warning in security.warnings(&config, env.unix_ms() / 1000) {
        tracing::warn!("{warning}");
    }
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
    let on_peer_port = Routes::new(Holding(
        GroupsServer::new(between.clone())
            .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(wire::MESSAGE_BYTES_MAX),
    ))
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
    let mut context = Context::new(env.clone(), Arc::new(handle.clone()), &config);
    context.certificate = security.validity();
    let context = Arc::new(context);
    let groups = GroupClient::new(context.clone());
    let balancer = Balancer::new(groups.clone());
    between.begin(groups.clone());

    let (health, health_service) = tonic_health::server::health_reporter();
    readiness::tell(&health, false).await;
    let feeds = Feeds::new(groups.clone());
    let kv = KvServer::new(Unary::new(groups.clone(), feeds.clone()))
        .max_decoding_message_size(CALL_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
    let services =
        services(&groups, &balancer, &feeds, &relayed).add_service(kv.clone()).add_service(health_service);
    let ports = match (bound, env.platform()) {
        (Some(bound), _) => bound.serve(&context, kv, services, security)?,
        (None, Some(machine)) => Ports::simulated(&**machine, &config.listen.client, services)?,
        (None, None) => Ports::Simulated(None),
    };
    let mut tasks = Tasks { env, tasks: JoinSet::new() };
    let duties = Duties::new(groups.clone());
    tasks.spawn(readiness::keep_told(context.clone(), health.clone()));
    tasks.spawn(duties.clone().send_new());
    tasks.spawn(duties.run());
    tasks.spawn(feeds.run());
    tasks.spawn(LeaderBalancer::new(groups.clone(), balancer.clone(), config.spread_leaders).run());
    tasks.spawn(ReplicaPlacer::new(groups.clone(), balancer.clone(), &config).run());
    tasks.spawn(balancer.run());
    tasks.spawn(HistoryTrimmer::new(groups.clone()).run());
    tasks.spawn(MemberChanges::new(groups.clone()).run());
    tasks.spawn(GroupHosting::new(groups, handle.clone(), own_addresses(&config, &handle)).run());
    tracing::info!(node = config.node, %client_addr, %http_addr, "serving");
    Ok(Running { client_addr, http_addr, handle, context, health, ports, tasks })
}

/// The services of the client port, except health, reflection and unary calls. Two of them also answer
/// `relayed` calls.
fn services(
    groups: &Arc<GroupClient>,
    balancer: &Arc<Balancer>,
    feeds: &Arc<Feeds>,
    relayed: &RelayedCalls,
) -> Routes {
    let max = wire::MESSAGE_BYTES_MAX;
    let streams = ClientServer::new(Streams::new(groups.clone()))
        .max_decoding_message_size(CALL_BYTES_MAX)
        .max_encoding_message_size(max);
    let admin = AdminServer::new(Administration::new(feeds.clone()))
        .max_decoding_message_size(ORDER_BYTES_MAX)
        .max_encoding_message_size(max);
    let shardmaster = ShardmasterServer::new(ShardmasterService::new(groups.clone(), balancer.clone()))
        .max_decoding_message_size(ORDER_BYTES_MAX);
    let snapshots = SnapshotsServer::new(SnapshotService::new(groups.clone()))
        .max_decoding_message_size(CALL_BYTES_MAX)
        .max_encoding_message_size(max);
    let relay = Relay::new(groups.context.clone());
    let per_node = Routes::new(relay.around(streams)).add_service(relay.around(admin));
    relayed.begin(groups.context.clone(), per_node.clone());
    per_node.add_service(shardmaster).add_service(snapshots)
}

/// Parses an address on a simulated network.
fn simulated(key: &'static str, address: &str) -> Result<SocketAddr, ServeError> {
    address.parse().map_err(|error| listen_error(key, address, io::Error::other(error)))
}

fn listen_error(key: &'static str, address: &str, error: io::Error) -> ServeError {
    ServeError::Listen { key, address: address.to_string(), error }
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
        self.context.enter(Phase::Draining);
        self.ports.close_door();
        readiness::tell(&self.health, false).await;
        if timeout(STOP_TIMEOUT, self.handle.stop()).await.is_err() {
            tracing::warn!("the node didn't stop in time");
        }
        self.context.enter(Phase::Closed);
        self.ports.flush().await;
        self.context.enter(Phase::Cut);
        self.ports.cut();
        self.tasks.tasks.shutdown().await;
        tracing::info!("stopped");
    }
}

impl Drop for Running {
    /// Without [`Running::stop`], the ports close at once, but the runtime's node continues until its handle
    /// is stopped.
    fn drop(&mut self) {
        self.ports.cut();
        self.context.enter(Phase::Cut);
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
