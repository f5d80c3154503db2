//! Probes each node and each other monitor by its own timer, because one sample per scrape can't show loss. The rules
//! in deploy/prometheus/rules/network.yml combine the results of all monitors.

pub(crate) mod methods;
#[cfg(target_os = "linux")]
mod route;

use std::net::SocketAddr;
use std::time::Duration;

use monitoring::page::{Labels, label};
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::metrics::{Metrics, Series};
use crate::probe::methods::{HealthCheck, Outcome};
use crate::tasks::{FailureLog, Workers, every};

/// Interval at which the name of a target is resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);

/// A node or another monitor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) name: String,
    /// Empty if it is unknown.
    pub(crate) zone: String,
    pub(crate) address: String,
    pub(crate) is_node: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Tcp,
    Udp,
    Icmp,
    Grpc,
}

/// Probes from `zone` until the future is dropped.
pub(crate) async fn run(
    zone: &str,
    monitors: &[Target],
    mut cluster: watch::Receiver<Cluster>,
    metrics: &Metrics,
) {
    let may_ping = methods::check_icmp().inspect_err(|error| {
        tracing::warn!(%error, "ICMP probes are off; net.ipv4.ping_group_range must include a group of this user");
    }).is_ok();
    let mut workers = Workers::new();
    loop {
        let nodes = cluster.borrow_and_update().nodes.clone().into_iter();
        let nodes = nodes.map(|(id, node)| Target {
            name: format!("n{id}"),
            zone: node.zone,
            address: node.address,
            is_node: true,
        });
        let probe = |target: Target| {
            let is_remote = !target.zone.is_empty() && target.zone != zone;
            let labels = vec![
                label("from_zone", zone),
                label("to_zone", &target.zone),
                label("target", &target.name),
                label("remote", is_remote),
            ];
            let resolved = watch::Sender::new(None);
            Probe { target, labels, resolved, cluster: cluster.clone(), metrics: metrics.clone(), may_ping }
                .run()
        };
        workers.update(nodes.chain(monitors.iter().cloned()).collect(), probe).await;
        if cluster.changed().await.is_err() {
            return;
        }
    }
}

/// The probes of one target.
struct Probe {
    target: Target,
    labels: Labels,
    /// The last address of the target. It stays if the name server fails, which says nothing about the target.
    resolved: watch::Sender<Option<SocketAddr>>,
    cluster: watch::Receiver<Cluster>,
    metrics: Metrics,
    may_ping: bool,
}

impl Probe {
    async fn run(self) {
        let routes = async {
            #[cfg(target_os = "linux")]
            route::follow(&self).await;
        };
        let [tcp, udp, icmp, grpc] =
            [Method::Tcp, Method::Udp, Method::Icmp, Method::Grpc].map(|method| self.repeat(method));
        tokio::join!(self.resolve(), tcp, udp, icmp, grpc, routes);
    }

    async fn resolve(&self) {
        let mut timer = every(RESOLVE_INTERVAL);
        let mut log = FailureLog::default();
        loop {
            timer.tick().await;
            let found = lookup_host(&self.target.address).await.map_err(|error| error.to_string());
            log.note(
                &format!("resolving {:?}", self.target.address),
                found.as_ref().err().map(String::as_str),
            );
            // The lowest address is the same each time, and is one of IPv4 if there is any.
            if let Some(address) = found.ok().and_then(Iterator::min) {
                self.resolved.send_replace(Some(address));
            }
        }
    }

    /// Waits until the target has an address.
    async fn address(&self) -> SocketAddr {
        let address = self.resolved.subscribe().wait_for(Option::is_some).await.ok().and_then(|it| *it);
        address.expect("the sender is a part of the probe")
    }

    async fn repeat(&self, method: Method) {
        let (name, interval_s) = match method {
            Method::Tcp => ("tcp", 1),
            // Linux sends at most one ICMP error per second to an address.
            Method::Udp => ("udp", 2),
            Method::Icmp if self.may_ping => ("icmp", 1),
            Method::Grpc if self.target.is_node => ("grpc", 1),
            Method::Icmp | Method::Grpc => return,
        };
        let labels = [&self.labels[..], &[label("method", name)]].concat();
        let counts = Outcome::NAMES.map(|result| {
            Series::new(&self.metrics.probes, [&labels[..], &[label("result", result)]].concat())
        });
        let times = Series::new(&self.metrics.probe_seconds, labels);
        let mut timer = every(Duration::from_secs(interval_s));
        let mut health = HealthCheck::default();
        loop {
            timer.tick().await;
            let Ok(address) = timeout(RESOLVE_INTERVAL, self.address()).await else {
                counts[Outcome::Error as usize].inc();
                continue;
            };
            let began = Instant::now();
            let outcome = match method {
                Method::Tcp => methods::tcp(address).await,
                Method::Udp => methods::udp(address).await,
                Method::Icmp => methods::icmp(address).await,
                Method::Grpc => {
                    let access = self.cluster.borrow().access.clone();
                    health.call(&self.target.address, &access).await
                }
            };
            counts[outcome as usize].inc();
            if matches!(outcome, Outcome::Ok | Outcome::Refused) {
                times.observe(began.elapsed().as_secs_f64());
            }
        }
    }
}
