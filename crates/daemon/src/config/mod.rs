//! The configuration of a node: its settings, their sources, and their validation before the node starts.
//! Flags override the environment, which overrides the file, which overrides the defaults.

#[cfg(feature = "process")]
pub(crate) mod addresses;
pub(crate) mod exposure;
pub(crate) mod hold;
pub mod keys;
pub mod layers;
mod memory;
pub mod program;
pub mod units;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use monitoring::consul::Agent;
use paxos::ids::{GroupId, NodeId};
use paxos::limits::Limits;
use paxos::quorum::VOTERS_MAX;
use paxos::rsm::formats::Formats;
use runtime::env::Env;
use runtime::options::{Bounds, NodeAddress, NodeOptions};
use security::identity::host_of;
pub use security::settings::{Auth, TlsFiles};
use security::settings::{Mode, Port, Settings, is_set};

use crate::config::exposure::is_open;
use crate::config::keys::{KEYS, NODE_KEYS};
use crate::config::layers::{Layers, Origin};
use crate::config::program::Program;

/// Number of shards of a new cluster, and the minimum for each of its groups. A listing searches every shard, and few
/// shards spread unevenly.
const SHARDS_DEFAULT: u16 = 32;
const SHARDS_PER_GROUP: u16 = 8;

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{origin}: {}{reason}", with_colon(key))]
pub struct ConfigError {
    /// Source of the setting.
    pub origin: Origin,
    /// The key; empty if the error concerns the whole file.
    pub key: String,
    /// Description of the error.
    pub reason: String,
}

fn with_colon(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("{key}: ") }
}

impl ConfigError {
    fn new(origin: Origin, key: &str, reason: impl Into<String>) -> ConfigError {
        ConfigError { origin, key: key.to_string(), reason: reason.into() }
    }
}

/// The configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Id of this node.
    pub node: u32,
    /// Data directory of this node.
    pub data_dir: PathBuf,
    /// Number of shards in the cluster; 0 for as many as it was created with.
    pub shards: u16,
    /// Number of groups at the cluster's first start; 0 for as many as it was created with.
    pub groups: u16,
    /// Whether the shards of a new cluster wait until a backup is restored.
    pub awaits_backup: bool,
    /// Whether this node joins an existing cluster.
    pub joins: bool,
    /// Whether the cluster spreads leaders by itself while this node leads the shardmaster.
    pub spread_leaders: bool,
    /// How long the same nodes must be up until replicas are spread over them; 0 for never.
    pub spread_after_us: u64,
    /// How long a node must be silent until others get its replicas; 0 for never.
    pub replace_after_us: u64,
    /// The zone of this node; empty if it names none.
    pub zone: String,
    /// The name of the cluster in certificates and in Consul; empty if it has none.
    pub cluster_name: String,
    /// Addresses to listen on.
    pub listen: Listen,
    /// The nodes of the cluster. If this node joins, only the cluster's first nodes and this one.
    pub nodes: Vec<NodeEntry>,
    /// Limits of the node's queues and files.
    pub bounds: Bounds,
    /// Limits and timeouts of the node's replicas.
    pub limits: Limits,
    /// Limits of the node's ports.
    pub serving: Serving,
    /// Certificates, and the use of TLS on each port.
    pub tls: TlsFiles,
    /// Access control for the client port and the HTTP port.
    pub auth: Auth,
    /// The Consul agent with which this node registers.
    pub consul: Agent,
    /// Whether faults may be injected.
    pub faults: bool,
    /// Whether the node starts with a hold of the upgrade. No key sets it: it is for simulated nodes, which have no
    /// environment variables.
    pub holds_upgrade: bool,
}

/// Addresses to listen on, `host:port`; port 0 lets the system choose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listen {
    /// For clients (gRPC).
    pub client: String,
    /// For other nodes.
    pub peer: String,
    /// For HTTP.
    pub http: String,
}

/// A node of the cluster with its addresses, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeEntry {
    /// Id of the node; never 0.
    pub id: u32,
    /// Address for clients.
    pub client: String,
    /// Address for other nodes.
    pub peer: String,
    /// Address of the HTTP port.
    pub http: String,
}

/// Limits of a node's ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Serving {
    /// Maximum number of connections per port.
    pub connections: usize,
    /// Number of threads for consensus and the client port together; 0 chooses it by the number of cores.
    pub threads: usize,
    /// Maximum number of calls in flight per stream and group.
    pub stream_calls: u32,
    /// Maximum size of the answers that wait for a stream, in bytes.
    pub answer_bytes: usize,
    /// Maximum rate at which shards are copied to groups led by this node, in bytes per second.
    pub copy_bytes_per_s: u64,
    /// How long a transaction waits for votes before it is aborted, in µs.
    pub prepare_timeout_us: u64,
}

impl Default for Serving {
    fn default() -> Serving {
        Serving {
            connections: 1024,
            threads: 1,
            stream_calls: 4096,
            answer_bytes: 64 << 20,
            copy_bytes_per_s: 1 << 30,
            prepare_timeout_us: 2_000_000,
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            node: 0,
            data_dir: PathBuf::new(),
            shards: 0,
            groups: 0,
            awaits_backup: false,
            joins: false,
            holds_upgrade: false,
            spread_leaders: true,
            spread_after_us: 300_000_000,
            replace_after_us: 600_000_000,
            zone: String::new(),
            cluster_name: String::new(),
            listen: Listen::default(),
            nodes: Vec::new(),
            bounds: Bounds::default(),
            limits: Limits::default(),
            serving: Serving::default(),
            tls: TlsFiles::default(),
            auth: Auth::default(),
            consul: Agent::default(),
            faults: false,
        }
    }
}

impl Config {
    /// Reads the configuration from `layers`. Errors about missing or contradictory keys name `origin` as
    /// their source.
    ///
    /// # Errors
    /// The first setting that is unknown, malformed, missing, or contradicts others.
    pub fn from_layers(layers: Layers, origin: &Origin) -> Result<Config, ConfigError> {
        let mut config = layers.apply()?;
        config.fill_listen();
        let wrong = |(key, reason): (String, String)| ConfigError::new(origin.clone(), &key, reason);
        config.validate().map_err(wrong)?;
        config.check_paths().map_err(wrong)?;
        Ok(config)
    }

    /// By default, a node listens at its addresses in `[[nodes]]`.
    fn fill_listen(&mut self) {
        let Some(own) = self.nodes.iter().find(|entry| entry.id == self.node) else { return };
        let listen = &mut self.listen;
        for (address, own) in
            [(&mut listen.client, &own.client), (&mut listen.peer, &own.peer), (&mut listen.http, &own.http)]
        {
            if address.is_empty() {
                address.clone_from(own);
            }
        }
    }

    /// Checks the settings as a whole.
    ///
    /// # Errors
    /// The key and what is wrong with it.
    pub fn validate(&self) -> Result<(), (String, String)> {
        let fail = |key: &str, reason: String| Err((key.to_string(), reason));
        if self.node == 0 {
            return fail("node", "is missing: the id of this node".to_string());
        }
        if self.data_dir.as_os_str().is_empty() {
            return fail("data_dir", "is missing: the directory of this node".to_string());
        }
        self.validate_nodes()?;
        for key in KEYS.iter().filter(|key| matches!(key.kind, keys::Kind::Count)) {
            if let Err(reason) = key.parse_word(&key.show(&(key.get)(self))) {
                return fail(key.name, reason);
            }
        }
        if self.first_groups() > self.first_shards() {
            return fail("groups", format!("{} groups can't share {} shards", self.groups, self.shards));
        }
        if !self.consul.address.is_empty() && self.cluster_name.is_empty() {
            return fail(
                "cluster_name",
                "is missing: with consul.address, it tells this cluster from others".to_string(),
            );
        }
        self.limits.validate().or_else(|e| fail("timing", e.to_string()))
    }

    fn validate_nodes(&self) -> Result<(), (String, String)> {
        let fail = |key: String, reason: String| Err((key, reason));
        if self.nodes.is_empty() {
            return fail("nodes".to_string(), "is missing: a [[nodes]] entry for each node".to_string());
        }
        let mut ids = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for (index, entry) in self.nodes.iter().enumerate() {
            if entry.id == 0 {
                return fail(format!("nodes.{index}.id"), "is missing, or zero".to_string());
            }
            if !ids.insert(entry.id) {
                return fail(format!("nodes.{index}.id"), format!("{} is listed twice", entry.id));
            }
            for (name, address) in [("client", &entry.client), ("peer", &entry.peer), ("http", &entry.http)] {
                let key = format!("nodes.{index}.{name}");
                if address.is_empty() {
                    return fail(key, "is missing".to_string());
                }
                if !addresses.insert(address) {
                    return fail(key, format!("{address} is used twice"));
                }
            }
        }
        if !ids.contains(&self.node) {
            return fail("node".to_string(), format!("{} isn't one of [[nodes]]", self.node));
        }
        Ok(())
    }

    /// Rejects a path that begins with `~/`, unless it exists. Only shells expand `~`; the node would create
    /// a directory with that name.
    fn check_paths(&self) -> Result<(), (String, String)> {
        for key in KEYS.iter().filter(|key| matches!(key.kind, keys::Kind::Path | keys::Kind::File)) {
            let text = key.show(&(key.get)(self));
            let Some(inside) = text.strip_prefix("~/") else { continue };
            if !Path::new(&text).exists() {
                let home = std::env::var("HOME");
                let whole = home.map(|home| format!(", as {home}/{inside}")).unwrap_or_default();
                let reason = format!("{text:?}: ~ isn't replaced here; write the whole path{whole}");
                return Err((key.name.to_string(), reason));
            }
        }
        Ok(())
    }

    /// Checks that other machines can use the addresses in `[[nodes]]`. This isn't necessary if all nodes run
    /// on one machine.
    ///
    /// # Errors
    /// The key and what is wrong with it.
    pub fn check_reachable(&self) -> Result<(), (String, String)> {
        for (index, entry) in self.nodes.iter().enumerate() {
            for (name, address) in [("client", &entry.client), ("peer", &entry.peer), ("http", &entry.http)] {
                if let Some(reason) = unreachable(address) {
                    return Err((format!("nodes.{index}.{name}"), format!("{address:?} {reason}")));
                }
            }
        }
        Ok(())
    }

    /// Returns warnings about too many founders, and about access that the configuration gives to other machines or to
    /// other users of this machine.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings_of(Program::Store)
    }

    pub(crate) fn warnings_of(&self, program: Program) -> Vec<String> {
        let mut warnings = Vec::new();
        // Later, the list may also name the nodes that have joined.
        let is_first_start = || !self.data_dir.join("identity").exists();
        if !self.joins && self.nodes.len() > VOTERS_MAX && is_first_start() {
            warnings.push(format!(
                "nodes: if these {} nodes found a cluster, each stores all data, and none can be replaced until its groups \
                 have shrunk to {VOTERS_MAX} voters; list three or five, and start the others with joins = true",
                self.nodes.len()
            ));
        }
        let client = &self.listen.client;
        let http = &self.listen.http;
        let has_tokens = is_set(&self.auth.token_file) || is_set(&self.auth.file);
        let has_tls = self.tls.mode(Port::Client) == Mode::Require;
        let asks_clients = has_tokens || has_tls && is_set(&self.tls.client_ca);
        if is_open(client) {
            if !asks_clients {
                warnings.push(format!(
                    "listen.client: whoever reaches {client} can read and write all data; auth.file keeps others out"
                ));
            }
            if !has_tls {
                warnings.push(format!(
                    "listen.client: what passes through {client} can be read on its way{}; tls.clients = \"require\" encrypts it",
                    if has_tokens { ", tokens included" } else { "" }
                ));
            }
            if self.faults {
                warnings.push("faults.enabled: clients can cut this node off and end it".to_string());
            }
        }
        let asks_for_pages =
            has_tokens || self.tls.mode(Port::Http) == Mode::Require && is_set(&self.tls.client_ca);
        if is_open(http) && !asks_for_pages {
            let access = match program {
                _ if asks_clients => "read metrics",
                Program::Store => "read metrics and the trace, with keys",
                Program::Service(_) => "execute commands and queries",
            };
            warnings.push(format!("listen.http: whoever reaches {http} can {access}"));
        }
        warnings.extend(peer_port_warning(&self.listen.peer, self.tls.mode(Port::Peer)));
        let secrets = [
            ("tls.key", &self.tls.key),
            ("auth.token_file", &self.auth.token_file),
            ("consul.token_file", &self.consul.token_file),
        ];
        for (key, file) in secrets {
            if is_readable_by_all(file) {
                let file = file.display();
                warnings.push(format!(
                    "{key}: every user of this machine can read {file}; `chmod 600 {file}` ends that"
                ));
            }
        }
        warnings
    }

    /// Returns the settings that a running node can reload.
    pub fn security(&self) -> Settings {
        let own = self.nodes.iter().find(|entry| entry.id == self.node);
        Settings {
            node: self.node,
            cluster_name: self.cluster_name.clone(),
            host: own.map_or("", |own| host_of(&own.client)).to_owned(),
            tls: self.tls.clone(),
            auth: self.auth.clone(),
        }
    }

    /// Takes the settings that a running node can reload from `newer`. Also returns whether others differ.
    pub(crate) fn reloaded(&self, newer: &Config) -> (Config, bool) {
        let Config { cluster_name, tls, auth, .. } = newer.clone();
        let reloaded = Config { cluster_name, tls, auth, ..self.clone() };
        let needs_restart = reloaded != *newer;
        (reloaded, needs_restart)
    }

    /// Returns the options of the runtime's node in `env`. `genesis` is the encoded configuration that the
    /// cluster replicates. The node begins with group 0 and `groups` further groups.
    pub fn node_options(&self, env: Env, genesis: Vec<u8>) -> NodeOptions {
        self.node_options_of(Program::Store, env, genesis)
    }

    /// Like [`Config::node_options`], with the defaults of this program.
    pub fn node_options_of(&self, program: Program, env: Env, genesis: Vec<u8>) -> NodeOptions {
        let nodes =
            self.nodes.iter().map(|entry| NodeAddress { id: NodeId(entry.id), peer: entry.peer.clone() });
        let founders = self.nodes.iter().map(|entry| NodeId(entry.id));
        let founders = founders.filter(|node| !self.joins || node.0 != self.node).collect();
        let (bounds, limits) = memory::fitted(self, program, env.platform().is_none());
        NodeOptions {
            node: NodeId(self.node),
            data_dir: self.data_dir.clone(),
            listen_peer: self.listen.peer.clone(),
            nodes: nodes.collect(),
            founders,
            groups: (0..=u32::from(self.first_groups())).map(GroupId).collect(),
            genesis,
            genesis_check: None,
            limits,
            bounds,
            formats: Formats::NEWEST,
            previous_formats: Formats::PREVIOUS,
            // A simulated node doesn't read the variables of its process.
            holds_upgrade: self.holds_upgrade
                || (env.platform().is_none() && hold::is_wanted(program) == Ok(true)),
            env,
        }
    }

    /// The number of groups with which this node would create a cluster.
    pub fn first_groups(&self) -> u16 {
        self.groups.max(1)
    }

    /// The number of shards with which this node would create a cluster.
    pub fn first_shards(&self) -> u16 {
        match self.shards {
            0 => SHARDS_DEFAULT.max(self.first_groups().saturating_mul(SHARDS_PER_GROUP)),
            shards => shards,
        }
    }

    /// A cluster of three nodes on this machine with all defaults, as printed by `kvserver config default`.
    pub fn example() -> Config {
        let entry = |id: u32| {
            let address = |port: u32| format!("127.0.0.1:{port}");
            NodeEntry { id, client: address(7100 + id), peer: address(7200 + id), http: address(7300 + id) }
        };
        let mut config = Config {
            node: 1,
            data_dir: PathBuf::from("data/n1"),
            nodes: (1..=3).map(entry).collect(),
            ..Config::default()
        };
        config.fill_listen();
        config
    }

    /// Formats the configuration as a TOML file with a description of each key.
    pub fn to_toml(&self) -> String {
        self.toml_of(Program::Store)
    }

    /// Like [`Config::to_toml`], with the keys of this program.
    pub fn toml_of(&self, program: Program) -> String {
        let mut text = String::from(
            "# A node of a Synod cluster. Every key but node, data_dir and [[nodes]] may be left out.\n",
        );
        let mut section = "";
        let mut implied = Config { listen: Listen::default(), ..self.clone() };
        implied.fill_listen();
        for key in program.keys() {
            let (of, name) = key.name.split_once('.').unwrap_or(("", key.name));
            if of != section {
                // The keys without a section come first.
                let _infallible = write!(text, "\n[{of}]\n");
                section = of;
            }
            let value = (key.get)(self);
            // An address that follows from `node` stays a comment, so that a copy of the file serves another node.
            let is_implied = key.kind == keys::Kind::Address
                && (key.show(&value).is_empty() || value == (key.get)(&implied));
            let comment = if is_implied { "# " } else { "" };
            let _infallible =
                writeln!(text, "{comment}{name} = {} # {}", key.show_toml(&value), program.describe(key));
        }
        for entry in &self.nodes {
            text.push_str("\n[[nodes]]\n");
            for key in NODE_KEYS {
                let _infallible = writeln!(text, "{} = {}", key.name, key.show_toml(&(key.get)(entry)));
            }
        }
        text
    }
}

/// Returns the reason why other machines can't connect to this address, if there is one.
fn unreachable(address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    if host == bare && host.contains(':') {
        return Some(format!("isn't host:port; an IPv6 address stands in brackets: [{host}]:{port}"));
    }
    let is_unspecified = bare.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    is_unspecified.then(|| {
        "is where to listen, not where others reach the node; that belongs to [listen], and here the node's own address"
            .to_string()
    })
}

/// Returns a warning if other machines may use a peer port without a certificate.
pub fn peer_port_warning(address: &str, mode: Mode) -> Option<String> {
    (is_open(address) && mode != Mode::Require).then(|| {
        format!(
            "listen.peer: whoever reaches {address} can read and write all data until tls.peers = \"require\""
        )
    })
}

fn is_readable_by_all(file: &Path) -> bool {
    // Missing files are reported elsewhere.
    std::fs::metadata(file).is_ok_and(|facts| facts.is_file() && facts.permissions().mode() & 0o004 != 0)
}

#[cfg(test)]
mod tests;
