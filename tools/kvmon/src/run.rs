//! `kvmon run`: runs the probe and the canary, and serves their metrics.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cmdline::failure::Failure;
use cmdline::settings::{Flags, Settings, plain_address};
use monitoring::consul::{Agent, Service, name};
use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::metrics::Metrics;
use crate::probe::Target;
use crate::{objectives, probe};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Zone of this machine, as in the nodes' configuration
    #[arg(long, env = "SYNOD_MONITOR_ZONE", default_value = "default", value_parser = name)]
    zone: String,
    /// Name of this monitor in its keys and in Consul [default: the zone]
    #[arg(long, env = "SYNOD_MONITOR_NAME", value_parser = name)]
    name: Option<String>,
    /// Address for /metrics, /livez and /readyz; plain HTTP without authentication
    #[arg(long, env = "SYNOD_MONITOR_LISTEN", value_name = "HOST:PORT", default_value = "127.0.0.1:7401", value_parser = plain_address)]
    listen: String,
    /// Another monitor to probe; may be repeated, and may include this one
    #[arg(long = "monitor", env = "SYNOD_MONITORS", value_name = "ZONE=HOST:PORT", value_delimiter = ',')]
    monitors: Vec<String>,
    /// Register as the service synod-monitor with the Consul agent at this plain HTTP port
    #[arg(long, env = "SYNOD_MONITOR_CONSUL", value_name = "HOST:PORT", requires = "cluster_name", value_parser = plain_address)]
    consul: Option<String>,
    /// File with a Consul ACL token
    #[arg(long, env = "SYNOD_MONITOR_CONSUL_TOKEN_FILE", value_name = "FILE", requires = "consul")]
    consul_token_file: Option<PathBuf>,
    /// The nodes' cluster_name, for Consul
    #[arg(long, env = "SYNOD_MONITOR_CLUSTER_NAME", value_name = "NAME", value_parser = name)]
    cluster_name: Option<String>,
}

fn monitor(text: &str) -> Result<Target, String> {
    let (zone, at) = text.trim().split_once('=').ok_or("expected ZONE=HOST:PORT")?;
    let address = plain_address(at)?;
    Ok(Target { name: address.clone(), zone: name(zone)?, address, is_node: false })
}

/// Runs until the future is dropped, or the settings turn out to be wrong.
pub(crate) async fn run(args: &Args, flags: &Flags) -> Result<(), Failure> {
    Settings::load(flags, None)?;
    let parse = |text: &String| {
        monitor(text).map_err(|reason| Failure::usage(reason).at(format!("--monitor {text:?}")))
    };
    let monitors =
        args.monitors.iter().filter(|text| !text.is_empty()).map(parse).collect::<Result<Vec<_>, _>>()?;
    let agent = Agent {
        address: args.consul.clone().unwrap_or_default(),
        token_file: args.consul_token_file.clone().unwrap_or_default(),
    };
    agent.token().map_err(|error| Failure::usage(error.to_string()))?;
    let port_failure = |error| Failure::local(format!("cannot listen on {}", args.listen), &error);
    let listener = TcpListener::bind(&args.listen).await.map_err(port_failure)?;
    let bound = listener.local_addr().map_err(port_failure)?;
    tracing::info!("serving http://{bound}/metrics");
    if !agent.address.is_empty() && bound.ip().is_loopback() {
        let port = bound.port();
        tracing::warn!(
            "Consul gets the address {bound}, which only this machine can reach; if Prometheus runs elsewhere, use --listen 0.0.0.0:{port}"
        );
    }

    let mut registry = monitoring::process::registry();
    let metrics = Metrics::register(&mut registry);
    let name = args.name.as_ref().unwrap_or(&args.zone);
    let measure = async {
        let cluster = Cluster::follow(flags.clone()).await?;
        if !agent.address.is_empty() {
            let service = service(args, name, bound);
            tokio::spawn(agent.keep_registered(move || service.clone()));
        }
        let probes = probe::run(&args.zone, &monitors, cluster.clone(), &metrics);
        tokio::join!(probes, objectives::measure(name, cluster, &metrics));
        Ok(())
    };
    let registry = Arc::new(registry);
    let pages =
        monitoring::page::of_tool("kvmon", move |headers| monitoring::page::respond(&registry, headers));
    tokio::select! {
        result = measure => result,
        result = axum::serve(listener, pages) => result.map_err(port_failure),
    }
}

fn service(args: &Args, name: &str, bound: SocketAddr) -> Service {
    let cluster = args.cluster_name.clone().unwrap_or_default();
    Service {
        name: "synod-monitor",
        id: format!("synod-monitor-{cluster}-{name}"),
        host: if bound.ip().is_unspecified() { String::new() } else { bound.ip().to_string() },
        port: bound.port(),
        meta: vec![("cluster", cluster), ("zone", args.zone.clone())],
        is_removed: false,
    }
}
