//! Surrounds a node of the runtime with ports and background tasks, and stops them in order.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use runtime::env::{Env, Task};
use security::Security;
use security::loaded::Loaded;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::config::program::Program;
use crate::config::{Config, exposure};
use crate::consul;
use crate::lifecycle::{Lifecycle, Phase};
use crate::ports::client_port::Services;
use crate::ports::context::PortContext;
use crate::ports::middleware::GrpcService;
use crate::ports::peer_port::PeerTransport;
use crate::ports::startup::Startup;
use crate::ports::{Bound, PortError, Ports, listen_error};
use crate::readiness::Readiness;
use crate::reload::{self, Triggers};

/// Timeout for stopping the node.
const STOP_TIMEOUT: Duration = Duration::from_millis(1200);
/// Interval between two checks of readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why the ports of a node can't be served.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// This configuration key is invalid, for this reason.
    #[error("{0}: {1}")]
    Config(String, String),
    /// A port can't be bound.
    #[error(transparent)]
    Port(#[from] PortError),
    /// The descriptors of the services are invalid.
    #[error("reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// A node's knowledge of its place in the cluster.
#[tonic::async_trait]
pub trait ClusterView: Send + Sync {
    /// Determines whether the node can serve.
    async fn check_readiness(&self) -> Readiness;
    /// Whether the cluster has removed this node.
    fn is_removed(&self) -> bool;
    /// The nodes that have left the cluster for good.
    fn gone_nodes(&self) -> BTreeSet<u32>;
}

/// The things that a program serves on its ports.
pub struct Interface<U> {
    /// The program.
    pub program: Program,
    /// The gRPC services, except health and reflection.
    pub services: Services<U>,
    /// Their names.
    pub names: &'static [&'static str],
    /// Their compiled descriptors.
    pub descriptors: &'static [&'static [u8]],
    /// The routes of the HTTP port.
    pub pages: Router,
    /// The source of readiness.
    pub cluster: Arc<dyn ClusterView>,
}

/// The ports of a node that is still reading its state. Only the probes are answered.
pub struct Starting {
    /// The environment for the node, with TLS between nodes.
    pub env: Env,
    /// The certificates and users.
    pub security: Arc<Security>,
    /// Address of the client port.
    pub client_addr: SocketAddr,
    /// Address of the HTTP port.
    pub http_addr: SocketAddr,
    /// `None` on a simulated machine.
    bound: Option<(Bound, Startup)>,
}

impl Starting {
    /// Loads the certificates and binds the ports.
    ///
    /// # Errors
    /// If the configuration or a port can't be used.
    pub async fn new(env: Env, config: &Config) -> Result<Starting, HostError> {
        let wrong = |(key, reason)| HostError::Config(key, reason);
        config.validate().map_err(wrong)?;
        // No stranger reaches a simulated machine.
        if env.platform().is_none() {
            exposure::check(config).map_err(wrong)?;
        }
        let sources = config.security().read().map_err(wrong)?;
        let security = Security::new(Loaded::new(sources, env.unix_ms() / 1000).map_err(wrong)?);
        let env = env.with_transport(Arc::new(PeerTransport::new(security.clone())));
        if env.platform().is_some() {
            let client_addr = simulated("listen.client", &config.listen.client)?;
            let http_addr = simulated("listen.http", &config.listen.http)?;
            return Ok(Starting { env, security, client_addr, http_addr, bound: None });
        }
        let bound = Bound::new(config).await?;
        exposure::record_defaults(config).map_err(|error| {
            wrong(("data_dir".to_owned(), format!("{}: {error}", config.data_dir.display())))
        })?;
        let startup = Startup::serve(&bound.http.0)
            .map_err(|error| listen_error("listen.http", &config.listen.http, error))?;
        Ok(Starting {
            env,
            security,
            client_addr: bound.client.1,
            http_addr: bound.http.1,
            bound: Some((bound, startup)),
        })
    }

    /// Serves the ports, and starts the tasks for readiness, reloads and Consul.
    ///
    /// # Errors
    /// If a port can't be used.
    pub async fn serve(
        self,
        config: &Config,
        triggers: Triggers,
        context: &Arc<PortContext>,
        interface: Interface<impl GrpcService>,
    ) -> Result<Host, HostError> {
        let Starting { env, security, client_addr, http_addr, bound } = self;
        let Interface { program, mut services, names, descriptors, pages, cluster } = interface;
        let (reporter, health_service) = tonic_health::server::health_reporter();
        let health = HealthService { reporter, names };
        health.set(false).await;
        services.all = services.all.add_service(health_service);
        let ports = match (bound, env.platform()) {
            (Some((bound, startup)), _) => {
                drop(startup);
                services.all = with_reflection(services.all, names, descriptors)?;
                let threads = if program == Program::Store { config.serving.threads } else { 1 };
                bound.serve(context, services, pages, threads)?
            }
            (None, Some(machine)) => Ports::simulated(&**machine, &config.listen.client, services.all)?,
            (None, None) => Ports::Simulated(None),
        };
        let lifecycle = context.lifecycle.clone();
        let publishing = health.clone().publish(cluster.clone(), lifecycle.clone());
        let mut host = Host { env: env.clone(), lifecycle, health, ports, tasks: JoinSet::new() };
        host.spawn(publishing);
        if env.platform().is_none() {
            if !config.consul.address.is_empty() {
                let cluster = cluster.clone();
                host.spawn(consul::run(program, security.clone(), config.clone(), move || {
                    cluster.is_removed()
                }));
            }
            host.spawn(reload::run(env, security, config.clone(), triggers, move || cluster.gone_nodes()));
        }
        tracing::info!(target: "server::host", node = config.node, %client_addr, %http_addr, "serving");
        Ok(host)
    }
}

/// The ports and background tasks of a running node. Dropping this ends them at once, but not the runtime's node.
pub struct Host {
    env: Env,
    lifecycle: Arc<Lifecycle>,
    health: HealthService,
    ports: Ports,
    tasks: JoinSet<()>,
}

impl Host {
    /// Runs a task until this is dropped, or the simulated machine stops.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        if self.env.platform().is_some() {
            self.env.spawn(task);
        } else {
            self.tasks.spawn(Box::pin(task) as Task);
        }
    }

    /// Refuses new connections and calls, awaits `stop_node`, and lets clients read their last answers.
    pub async fn stop(mut self, stop_node: impl Future<Output = ()>) {
        self.lifecycle.enter(Phase::Draining);
        self.ports.stop_accepting();
        self.health.set(false).await;
        if timeout(STOP_TIMEOUT, stop_node).await.is_err() {
            tracing::warn!(target: "server::host", "the node didn't stop in time");
        }
        self.lifecycle.enter(Phase::Closed);
        self.ports.flush().await;
        self.lifecycle.enter(Phase::Aborted);
        self.ports.abort();
        self.tasks.shutdown().await;
        tracing::info!(target: "server::host", "stopped");
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.ports.abort();
        self.lifecycle.enter(Phase::Aborted);
    }
}

/// The standard gRPC health service.
#[derive(Clone)]
struct HealthService {
    reporter: HealthReporter,
    names: &'static [&'static str],
}

impl HealthService {
    async fn set(&self, is_ready: bool) {
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        // The empty name stands for the whole process.
        self.reporter.set_service_status("", status).await;
        for name in self.names {
            self.reporter.set_service_status(*name, status).await;
        }
    }

    /// Follows the node's readiness until the process stops.
    async fn publish(self, cluster: Arc<dyn ClusterView>, lifecycle: Arc<Lifecycle>) {
        let mut before = None;
        loop {
            let now = cluster.check_readiness().await;
            if before.as_ref() != Some(&now) {
                self.set(now.is_ready()).await;
                tracing::info!(
                    target: "server::host",
                    ready = now.is_ready(), reasons = now.reasons().join("; "), "readiness"
                );
                before = Some(now);
            }
            if lifecycle.phase() > Phase::Serving {
                return;
            }
            tokio::select! {
                biased;
                () = sleep(POLL_INTERVAL) => {}
                () = lifecycle.reached(Phase::Draining) => {}
            }
        }
    }
}

/// Adds the descriptors of the services with these names, for tools. The file also has those of the peer port.
fn with_reflection(services: Routes, names: &[&str], descriptors: &[&[u8]]) -> Result<Routes, HostError> {
    let reflection = || {
        let mut described = tonic_reflection::server::Builder::configure();
        for set in descriptors.iter().chain([&tonic_health::pb::FILE_DESCRIPTOR_SET]) {
            described = described.register_encoded_file_descriptor_set(set);
        }
        let names = names.iter().chain([&tonic_health::pb::health_server::SERVICE_NAME]);
        names.fold(described, |described, name| described.with_service_name(*name))
    };
    Ok(services.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?))
}

/// Parses an address on a simulated network.
fn simulated(key: &'static str, address: &str) -> Result<SocketAddr, PortError> {
    address.parse().map_err(|error| listen_error(key, address, io::Error::other(error)))
}
