//! Starts a node of a service. A call passes `grpc` or `http`, then `router`, and on the leader `replica`. The tasks in
//! `upkeep` keep `cluster`, the node's knowledge of the other nodes, up to date.

mod cluster;
mod grpc;
mod http;
mod replica;
mod router;
mod upkeep;

use std::net::SocketAddr;
use std::sync::Arc;

use daemon::config::Config;
use daemon::config::program::Program;
use daemon::host::{Host, HostError, Interface, Starting};
use daemon::ports::context::PortContext;
use daemon::ports::hosts::AllowedHosts;
use daemon::reload::Triggers;
use runtime::api::Handle;
use runtime::env::Env;
use runtime::hosting::GroupInit;
use runtime::node::StartError;
use runtime::options::NodeOptions;
use wire::service::replicated_server::SERVICE_NAME;

use crate::app::{App, Definition};
use crate::node::cluster::Cluster;
use crate::node::grpc::PeerService;
use crate::node::replica::{GROUP, Replica};
use crate::node::router::Router;
use crate::panics::fatal;
use crate::state::Machine;

/// The next step if a node has the data or the cluster of another program.
const OTHER_PROGRAM: &str = "check data_dir and [[nodes]]";

/// The reason why a node didn't start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServeError(String);

/// A running node.
pub struct Running {
    /// Address of the client port (gRPC).
    pub client_addr: SocketAddr,
    /// Address of the HTTP port.
    pub http_addr: SocketAddr,
    handle: Handle<Machine>,
    host: Host,
}

impl Running {
    /// Stops the node within about two seconds. It answers the calls in progress, and transfers its leadership.
    pub async fn stop(self) {
        self.host.stop(self.handle.stop()).await;
    }
}

/// Starts a node in the current tokio runtime, for a program that has its own command line.
///
/// # Errors
/// If the configuration, a port or the data directory can't be used.
///
/// # Panics
/// The start or the node's task panics if `apply` does, or if it can't read the log.
pub async fn serve<A: App>(config: Config) -> Result<Running, ServeError> {
    serve_in::<A>(Env::default(), config).await
}

/// Like [`serve`], in the given environment.
pub async fn serve_in<A: App>(env: Env, config: Config) -> Result<Running, ServeError> {
    start(Definition::of::<A>(), env, config, Triggers::default()).await
}

/// The future is boxed, so that it is compiled with this crate and not with each program.
pub(crate) fn start(
    definition: Definition,
    env: Env,
    config: Config,
    triggers: Triggers,
) -> tonic::codegen::BoxFuture<Running, ServeError> {
    Box::pin(async move {
        let failed = |error: HostError| ServeError(error.to_string());
        let starting = Starting::new(env, &config).await.map_err(failed)?;
        let Starting { client_addr, http_addr, .. } = starting;
        let env = starting.env.clone();
        let peer_service = PeerService::default();
        let handle = start_replica(definition, &env, &config, &peer_service).await?;
        let serving = &config.serving;
        let ports = Arc::new(PortContext::new(
            Arc::default(),
            starting.security.clone(),
            serving.connections,
            serving.answer_bytes,
        ));
        let cluster = Arc::new(Cluster::new(
            env,
            Replica { definition, handle: handle.clone() },
            ports.clone(),
            &config,
        ));
        let router = Arc::new(Router::new(cluster.clone()));
        peer_service.begin(router.clone());
        let interface = Interface {
            program: Program::Service(definition.name),
            services: grpc::client_services(router.clone()),
            names: &[SERVICE_NAME],
            descriptors: &[wire::service::DESCRIPTORS],
            pages: http::pages(router.clone(), AllowedHosts::of(&config, http_addr.ip())),
            cluster,
        };
        let mut host = starting.serve(&config, triggers, &ports, interface).await.map_err(failed)?;
        let joined = handle.clone();
        host.spawn(async move {
            check_genesis(definition, &joined.known_genesis().await.config);
            upkeep::run(&router).await;
        });
        Ok(Running { client_addr, http_addr, handle, host })
    })
}

async fn start_replica(
    definition: Definition,
    env: &Env,
    config: &Config,
    peers: &PeerService,
) -> Result<Handle<Machine>, ServeError> {
    if config.joins && config.nodes.len() < 2 {
        return Err(ServeError(
            "nodes: with joins = true, [[nodes]] must also list a member of the cluster".to_owned(),
        ));
    }
    let options = NodeOptions {
        groups: vec![GROUP],
        ..config.node_options_of(Program::Service(definition.name), env.clone(), genesis(definition))
    };
    let machine = move |init: &GroupInit<'_>| {
        check_genesis(definition, init.config);
        Machine::new(definition, init.founders)
    };
    runtime::node::start_with(options, machine, peers.routes()).await.map_err(|error| match error {
        StartError::OtherGenesis(_) => {
            ServeError(format!("{}; {OTHER_PROGRAM}", foreign_cluster(definition)))
        }
        error => ServeError(error.to_string()),
    })
}

fn genesis(definition: Definition) -> Vec<u8> {
    format!("service {}", definition.name).into_bytes()
}

/// The runtime checks only the first nodes of a cluster.
fn check_genesis(definition: Definition, found: &[u8]) {
    if found != genesis(definition) {
        fatal(&foreign_cluster(definition), OTHER_PROGRAM);
    }
}

fn foreign_cluster(definition: Definition) -> String {
    format!("the data doesn't belong to {}", definition.name)
}
