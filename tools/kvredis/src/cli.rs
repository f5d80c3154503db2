//! The command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use client::{ClientOptions, Consistency};
use cmdline::failure::Failure;
use cmdline::settings::{self, Endpoints, Flags, ReadConsistency, Settings};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::budget::Budget;
use crate::cache::Cache;
use crate::copy::args::CopyArgs;
use crate::faults::Faults;
use crate::gateway::{Gateway, Stats};
use crate::layout;
use crate::logins::{Renewal, Upstream};

/// Maximum size of a root, in bytes.
const ROOT_BYTES_MAX: usize = 256;
/// Minimum size of the budget. The largest command needs several copies.
const MEMORY_MIN: u64 = 64 << 20;
/// Default of `--reply-timeout`. Common clients resend a command later: go-redis after 3 s, and redis-py after 5 s.
const DEFAULT_REPLY_TIMEOUT: Duration = Duration::from_millis(1500);
/// Default time for all attempts of a command. It covers an election, and the restart of a node. Job queues stop their
/// workers after an error that they don't know.
const DEFAULT_PATIENCE: Duration = Duration::from_secs(30);

/// Lets Redis clients use a Synod cluster
#[derive(clap::Parser)]
#[command(
    name = "kvredis",
    version,
    after_help = "It has the same global options, KVCTL_* variables, kvctl.toml and exit codes as kvctl.\n\n\
                  Example:\n  kvredis -e n1:7101,n2:7101 --metrics 127.0.0.1:7601"
)]
pub(crate) struct Cli {
    /// Address for Redis clients; port 0 selects a free one
    #[arg(long, env = "KVREDIS_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub(crate) listen: SocketAddr,
    /// Address for /metrics, /livez and /readyz
    #[arg(long, env = "KVREDIS_METRICS", value_name = "IP:PORT")]
    pub(crate) metrics: Option<SocketAddr>,
    /// Prefix of all keys in the cluster; with a tag, such as {jobs}, they share one shard
    #[arg(long, env = "KVREDIS_ROOT", default_value = "redis", value_parser = root)]
    root: String,
    /// Another root for clients that give this name in AUTH; may be repeated
    #[arg(long, value_name = "NAME=ROOT", value_parser = user_root)]
    user_root: Vec<(String, String)>,
    /// Certificate for TLS with Redis clients (PEM); it is reloaded when it changes
    #[arg(long, env = "KVREDIS_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert (PEM)
    #[arg(long, env = "KVREDIS_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Trust the network: listen beyond loopback without TLS; this includes the next two flags
    #[arg(long)]
    allow_plaintext: bool,
    /// Beyond loopback, also serve clients without a password that the cluster has checked
    #[arg(long)]
    allow_anonymous: bool,
    /// Let --metrics listen beyond loopback, although it asks for no password
    #[arg(long)]
    allow_public_metrics: bool,
    /// Let every client use the rights of --cert and --token-file; otherwise only the sweeper does
    #[arg(long)]
    share_credentials: bool,
    /// Time after which a command gets TRYAGAIN or UNKNOWN; without it, 1500ms if a resend could count twice, and else 30s
    #[arg(long, value_name = "TIME", value_parser = settings::timeout)]
    reply_timeout: Option<Duration>,
    /// Return the element of a BLPOP or BRPOP to its list if the connection ends just then; it may arrive twice
    #[arg(long)]
    redeliver: bool,
    /// Write the strings of a command, MULTI or script above 16 MiB in several steps, instead of refusing it; it isn't atomic then
    #[arg(long)]
    split_large_writes: bool,
    /// Delete keys that match this pattern, such as cache:*, when the cluster or a tenant is full; may be repeated
    #[arg(long, env = "KVREDIS_EVICT", value_name = "PATTERN", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    evict: Vec<String>,
    /// Time between two searches for the pages of deleted collections, unless writes need one earlier
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = settings::timeout)]
    pub(crate) sweep_interval: Duration,
    /// Maximum CPU time of a script
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = settings::timeout)]
    script_time: Duration,
    /// Maximum number of scripts that run at the same time
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    script_threads: u8,
    /// Maximum number of connections
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,
    /// Maximum size of all buffers and caches, at least 64MiB
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = memory)]
    memory: usize,
    /// End, as on SIGTERM, when stdin ends: for processes that start this one
    #[arg(long, conflicts_with = "demo")]
    pub(crate) exit_with_stdin: bool,
    /// For `cargo redis`: starts a demo cluster with this kvctl
    #[arg(long, hide = true, conflicts_with = "endpoints")]
    pub(crate) demo: Option<PathBuf>,
    #[arg(last = true, hide = true, requires = "demo")]
    pub(crate) demo_args: Vec<OsString>,
    #[command(flatten)]
    pub(crate) flags: Flags,
    #[command(subcommand)]
    pub(crate) command: Option<Subcommand>,
}

#[derive(clap::Subcommand)]
pub(crate) enum Subcommand {
    Copy(CopyArgs),
}

impl Cli {
    pub(crate) fn gateway(&self) -> Gateway {
        let budget = Budget::new(self.memory);
        Gateway {
            reply_timeout: self.reply_timeout(),
            patience: self.reply_timeout.unwrap_or(DEFAULT_PATIENCE),
            admits_strangers: self.admits_strangers(),
            script_time: self.script_time,
            script_threads: Arc::new(Semaphore::new(self.script_threads.into())),
            connections_max: self.max_connections as usize,
            pages: Arc::new(Mutex::new(Cache::new(self.memory / 8, budget.reserve()))),
            values: Arc::new(Mutex::new(Cache::new(self.memory / 16, budget.reserve()))),
            budget,
            redelivers: self.redeliver,
            splits_large_writes: self.split_large_writes,
            evictable: self.evict.clone(),
            started: Instant::now(),
            stats: Mutex::new(Stats::new()),
            health: Mutex::default(),
            serves_nobody: AtomicBool::new(false),
            has_reached_cluster: AtomicBool::new(false),
            demands: Mutex::default(),
            last_time: Mutex::default(),
        }
    }

    fn reply_timeout(&self) -> Duration {
        self.reply_timeout.unwrap_or(DEFAULT_REPLY_TIMEOUT)
    }

    /// Fails if a port would be open beyond loopback without the operator's word.
    pub(crate) fn check_ports(&self) -> Result<(), Failure> {
        if !is_loopback(self.listen) && self.tls_cert.is_none() && !self.allow_plaintext {
            let failure =
                Failure::usage(format!("{} isn't a loopback address, so it needs TLS", self.listen));
            return Err(
                failure.hint("add --tls-cert and --tls-key, or --allow-plaintext in a trusted network")
            );
        }
        if let Some(address) = self.metrics
            && !(is_loopback(address) || self.allow_public_metrics || self.allow_plaintext)
        {
            let reason = format!("{address} isn't a loopback address, and --metrics asks for no password");
            let hint =
                "add --allow-public-metrics if everybody who reaches it may read the gateway's counters";
            return Err(Failure::usage(reason).hint(hint));
        }
        Ok(())
    }

    /// With a certificate, `--allow-plaintext` concerns only the metrics.
    fn admits_strangers(&self) -> bool {
        is_loopback(self.listen) || self.allow_anonymous || (self.allow_plaintext && self.tls_cert.is_none())
    }

    fn check_roots(&self) -> Result<(), Failure> {
        let roots = || self.user_root.iter().map(|(_, root)| root).chain([&self.root]);
        let mut pairs = roots().flat_map(|outer| roots().map(move |inner| (outer, inner)));
        let Some((outer, inner)) = pairs.find(|(outer, inner)| layout::contains_root(outer, inner)) else {
            return Ok(());
        };
        let failure = Failure::usage(format!("the root {inner:?} lies among the keys of the root {outer:?}"));
        Err(failure.hint("a flush of one would erase the other; choose roots that begin differently"))
    }

    /// `demo` is the directory of the gateway's own demo cluster.
    pub(crate) fn upstream(&self, demo: Option<&Path>) -> Result<Upstream, Failure> {
        let settings = Settings::load(&self.flags, demo)?;
        let consistency = match settings.consistency {
            ReadConsistency::Linearizable => Consistency::Linearizable,
            ReadConsistency::Lease => Consistency::Lease,
            ReadConsistency::Stale => {
                let failure = Failure::usage("stale reads would break the order of a connection's commands");
                return Err(failure.hint("use --consistency linearizable or lease"));
            }
        };
        self.check_roots()?;
        let (endpoints, faults) = match settings.endpoints {
            Endpoints::Listed(endpoints) => (endpoints, Faults::of_demo(None)?),
            Endpoints::Demo(directory) => {
                (cmdline::demo::endpoints(&directory)?, Faults::of_demo(Some(&directory))?)
            }
        };
        let flags = self.flags.clone();
        let renewal: Renewal =
            Arc::new(move || Some(Settings::load(&flags, settings.demo.as_deref()).ok()?.access));
        let timeout = settings.timeout.max(self.reply_timeout());
        Ok(Upstream {
            // Credentials have a dialer if their files can be read again.
            renewal: settings.access.dialer.is_some().then_some(renewal),
            options: ClientOptions {
                endpoints,
                timeout,
                access: settings.access,
                ..ClientOptions::default()
            },
            consistency,
            faults,
            shares_credentials: self.share_credentials,
            root: self.root.clone(),
            user_roots: self.user_root.clone(),
        })
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn root(text: &str) -> Result<String, String> {
    let root = text.trim_end_matches('/');
    if root.is_empty() || root.len() > ROOT_BYTES_MAX {
        return Err(format!("a root has 1 to {ROOT_BYTES_MAX} bytes"));
    }
    Ok(root.to_owned())
}

fn user_root(text: &str) -> Result<(String, String), String> {
    let (name, prefix) = text.split_once('=').ok_or("expected NAME=ROOT")?;
    Ok((name.to_owned(), root(prefix)?))
}

fn memory(text: &str) -> Result<usize, String> {
    let bytes = textfile::units::size(text).ok().filter(|bytes| *bytes >= MEMORY_MIN);
    bytes
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| "expected a size of at least 64MiB".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const PUBLIC_TLS: &str = "--listen 0.0.0.0:1 --tls-cert c --tls-key k";

    fn parse(flags: &str) -> Cli {
        Cli::parse_from(format!("kvredis {flags}").split_whitespace())
    }

    #[test]
    fn strangers_are_admitted_only_on_loopback_or_on_request() {
        for flags in ["", "--listen [::1]:1", "--listen 0.0.0.0:1 --allow-plaintext"] {
            assert!(parse(flags).admits_strangers(), "{flags}");
        }
        for flag in ["", "--share-credentials", "--allow-plaintext", "--allow-public-metrics"] {
            assert!(!parse(&format!("{PUBLIC_TLS} {flag}")).admits_strangers(), "{flag}");
        }
        assert!(parse(&format!("{PUBLIC_TLS} --allow-anonymous")).admits_strangers());
    }

    #[test]
    fn a_port_beyond_loopback_needs_its_flag() {
        for flags in ["--listen 0.0.0.0:1 --allow-anonymous", "--metrics [::]:1 --allow-anonymous"] {
            assert!(parse(flags).check_ports().is_err(), "{flags}");
        }
        for flags in [PUBLIC_TLS, "--metrics 127.0.0.1:1", "--metrics [::]:1 --allow-public-metrics"] {
            assert!(parse(flags).check_ports().is_ok(), "{flags}");
        }
    }
}
