//! Defines the configuration keys in one table: name, unit, bounds, field of [`Config`] and description. The
//! parsers of files, flags and environment variables, `config default` and docs/reference/configuration.md are all
//! based on this table.

use std::path::PathBuf;

use paxos::limits::ACCEPT_AHEAD_SLOTS_MAX;
use security::settings::Mode;

use super::units::{parse_size, parse_time, show_size, show_time};
use super::{Config, NodeEntry};

/// The unit of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A plain number.
    Count,
    /// Bytes, written with a unit.
    Size,
    /// Microseconds, written with a unit.
    Time,
    /// `true` or `false`.
    Flag,
    /// Path of a directory.
    Path,
    /// Path of a file; empty if there is none.
    File,
    /// `host:port`.
    Address,
    /// `host:port` of another service; empty if there is none.
    Endpoint,
    /// A short name; empty if there is none.
    Name,
    /// The use of TLS on a port; empty for the default.
    Mode,
}

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Value of a `Count`, a `Size` (in bytes) or a `Time` (in µs).
    Number(u64),
    /// Value of a `Flag`.
    Flag(bool),
    /// Value of a `Path`, a `File`, an `Address`, an `Endpoint`, a `Name` or a `Mode`.
    Text(String),
}

/// A configuration key, stored in a field of `T`.
pub struct Key<T> {
    /// Name with its section, such as `limits.batch`.
    pub name: &'static str,
    /// Unit of the value.
    pub kind: Kind,
    /// Minimum, for numbers.
    pub min: u64,
    /// Maximum, for numbers.
    pub max: u64,
    /// Description for users.
    pub about: &'static str,
    pub(super) get: fn(&T) -> Value,
    pub(super) set: fn(&mut T, Value),
}

/// A field that stores the value of a key. Its callers have checked the value against the key's bounds.
trait Field {
    fn get(&self) -> Value;
    fn set(&mut self, value: Value);
}

macro_rules! number_field {
    ($($int:ty),*) => {$(
        impl Field for $int {
            fn get(&self) -> Value {
                Value::Number(u64::try_from(*self).unwrap_or(u64::MAX))
            }
            fn set(&mut self, value: Value) {
                let Value::Number(number) = value else { unreachable!("kinds are checked while parsing") };
                *self = <$int>::try_from(number).unwrap_or(<$int>::MAX);
            }
        }
    )*};
}
number_field!(u16, u32, u64, usize);

impl Field for bool {
    fn get(&self) -> Value {
        Value::Flag(*self)
    }
    fn set(&mut self, value: Value) {
        let Value::Flag(flag) = value else { unreachable!("kinds are checked while parsing") };
        *self = flag;
    }
}

impl Field for String {
    fn get(&self) -> Value {
        Value::Text(self.clone())
    }
    fn set(&mut self, value: Value) {
        let Value::Text(text) = value else { unreachable!("kinds are checked while parsing") };
        *self = text;
    }
}

impl Field for PathBuf {
    fn get(&self) -> Value {
        Value::Text(self.display().to_string())
    }
    fn set(&mut self, value: Value) {
        let Value::Text(text) = value else { unreachable!("kinds are checked while parsing") };
        *self = PathBuf::from(text);
    }
}

impl Field for Option<Mode> {
    fn get(&self) -> Value {
        Value::Text(self.map_or("", Mode::name).to_owned())
    }
    fn set(&mut self, value: Value) {
        let Value::Text(text) = value else { unreachable!("kinds are checked while parsing") };
        *self = Mode::from_name(&text);
    }
}

macro_rules! key {
    ($name:literal, $kind:ident, $min:expr, $max:expr, $($field:ident).+, $about:literal) => {
        Key {
            name: $name,
            kind: Kind::$kind,
            min: $min,
            max: $max,
            about: $about,
            get: |owner| Field::get(&owner.$($field).+),
            set: |owner, value| Field::set(&mut owner.$($field).+, value),
        }
    };
}

/// Maximum value of the key `shards`.
pub const SHARDS_MAX: u16 = 4096;
/// Maximum value of the key `groups`.
pub const GROUPS_MAX: u16 = 64;
/// Maximum length of a name.
const NAME_BYTES_MAX: usize = 63;
const ANY_NODE: u64 = u32::MAX as u64;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MS: u64 = 1000;
const S: u64 = 1_000_000;

/// All keys except those of `[[nodes]]`.
#[rustfmt::skip]
pub const KEYS: &[Key<Config>] = &[
    key!("node", Count, 1, ANY_NODE, node, "Id of this node; one of `[[nodes]]`. Never reuse an id: a wiped node comes back under a new one."),
    key!("data_dir", Path, 0, 0, data_dir, "Data directory of this node; created if missing."),
    key!("shards", Count, 0, SHARDS_MAX as u64, shards, "Number of shards in the cluster, fixed at its first start. `0` means as created: a new cluster gets 32, or eight for each group if that is more."),
    key!("groups", Count, 0, GROUPS_MAX as u64, groups, "Number of groups at the cluster's first start, at most one per shard. `0` means as created: a new cluster gets one."),
    key!("awaits_backup", Flag, 0, 0, awaits_backup, "Whether a new cluster serves nothing until `kvctl backup restore` has loaded a backup. Set it on every node before the first start. It may be removed afterwards."),
    key!("joins", Flag, 0, 0, joins, "Whether this node joins an existing cluster. `[[nodes]]` then lists this node and the members of the shardmaster, usually the cluster's first nodes. The node learns the others by itself."),
    key!("spread_leaders", Flag, 0, 0, spread_leaders, "Whether the cluster spreads the leaders of groups evenly over the nodes by itself. The same on every node."),
    key!("spread_after", Time, 0, 720 * 3600 * S, spread_after_us, "When the set of running nodes hasn't changed for this long, the cluster spreads replicas over them. `0s` means never. The same on every node."),
    key!("replace_after", Time, 0, 720 * 3600 * S, replace_after_us, "How long a node must be silent before other nodes get its replicas. `0s` means never. The same on every node."),
    key!("zone", Name, 0, 0, zone, "Rack or data center of this node. The cluster keeps the replicas of a group in different zones where it can."),
    key!("cluster_name", Name, 0, 0, cluster_name, "Name of the cluster in Consul, and in the certificates of its nodes and users: lowercase letters, digits and dashes. The same on every node."),
    key!("listen.client", Address, 0, 0, listen.client, "Address to listen on for clients (gRPC). Default: this node's `client` in `[[nodes]]`."),
    key!("listen.peer", Address, 0, 0, listen.peer, "Address to listen on for other nodes. Default: this node's `peer` in `[[nodes]]`."),
    key!("listen.http", Address, 0, 0, listen.http, "Address to listen on for HTTP (metrics, health, state). Default: this node's `http` in `[[nodes]]`."),
    key!("limits.batch", Size, KIB, 32 * MIB, bounds.batch_bytes, "Maximum size of a batch. A batch with a single request may be larger."),
    key!("limits.piece", Size, KIB, 32 * MIB, bounds.piece_bytes, "Size of the pieces of a long request. While short requests arrive, the leader splits a request of over 1.5 times this size into pieces, one per batch, so that the short ones don't wait for it. When much is queued, it uses larger pieces."),
    key!("limits.pipeline", Count, 1, 64, bounds.pipeline, "Maximum number of batches that a leader has in flight."),
    key!("limits.queue_requests", Count, 1, 1_000_000, bounds.queue_requests, "Maximum number of requests that wait to be proposed, per group. Above it, requests are refused as BUSY."),
    key!("limits.queue", Size, MIB, 16 * GIB, bounds.queue_bytes, "Maximum total size of the requests that wait to be proposed, per group. Above it, requests are refused as BUSY."),
    key!("limits.outbox", Size, MIB, 16 * GIB, bounds.outbox_bytes, "Maximum size of the messages queued for one other node. Above it, messages are dropped; the other node catches up later."),
    key!("limits.unsynced", Size, MIB, 16 * GIB, bounds.unsynced_bytes, "Maximum size of log records that are written but not synced. Above it, the node stops proposing entries and fetching missing ones until its disk catches up. As a follower, it still accepts what its leaders have in flight (`limits.window`)."),
    key!("limits.segment", Size, MIB, GIB, bounds.segment_bytes, "Size of a log segment on disk. On a small volume, the node lowers it to volume / 64, but not below 1 MiB: 8 MiB on a volume of 512 MiB."),
    key!("limits.checkpoint_log", Size, MIB, 1024 * GIB, bounds.checkpoint_log_bytes, "The node starts a checkpoint when its log has grown by about max(this size, size of its data / 3) since the last one: by about 1 GiB with 3 GiB of data. On a small volume, it lowers this setting to volume / 16."),
    key!("limits.checkpoint_rate", Size, MIB, 64 * GIB, bounds.checkpoint_bytes_per_s, "Maximum number of bytes per second that a checkpoint writes."),
    key!("limits.state", Size, 0, 1024 * GIB, bounds.state_bytes, "Maximum size of the data that the node holds in memory. At this size, writes that add data are refused. `0B` stands for about 45 % of the available memory."),
    key!("limits.window_slots", Count, 1, 65_536, limits.window_slots, "Maximum number of slots that a leader has in flight."),
    key!("limits.window", Size, MIB, 16 * GIB, limits.window_bytes, "Maximum total size of the entries that a leader has in flight. One slot is always allowed."),
    key!("limits.accept_ahead", Count, 1, ACCEPT_AHEAD_SLOTS_MAX, limits.accept_ahead_slots, "How many slots above its own `chosen_end` a follower accepts."),
    key!("limits.chunk", Size, KIB, 32 * MIB, limits.chunk_bytes, "Maximum size of the log entries in one catch-up message. One entry is always allowed."),
    key!("limits.chunk_slots", Count, 1, 65_536, limits.chunk_slots, "Maximum number of slots in one catch-up message."),
    key!("limits.keep_min", Size, 0, 64 * GIB, limits.keep_bytes_min, "Size of the log entries kept in memory after every voter has applied them."),
    key!("limits.keep_max", Size, MIB, 64 * GIB, limits.keep_bytes_max, "Maximum size of the log entries kept in memory for voters that lag. A voter that lags further needs a snapshot. More entries are kept while it fetches one."),
    key!("limits.connections", Count, 1, 65_536, serving.connections, "Maximum number of open connections on the client port, and the same number on the HTTP port. Above it, the node closes the connection that has been idle longest."),
    key!("limits.threads", Count, 0, 64, serving.threads, "Number of threads that answer calls. One runs consensus, and the others serve the client port and its TLS. With `1`, one thread does both. With `0`, a machine with four cores or more gets a client thread for every two cores, at most four."),
    key!("limits.stream_calls", Count, 1, 1 << 20, serving.stream_calls, "Maximum number of calls in flight per client stream and group. Above it, calls are refused as BUSY."),
    key!("limits.answers", Size, MIB, 16 * GIB, serving.answer_bytes, "Maximum size of the replies that one client hasn't read yet. All clients together may have twice as much. Above it, reads of large values wait, and if the reply to a write doesn't fit, the node closes the client's stream."),
    key!("limits.copy_rate", Size, 64 * KIB, 64 * GIB, serving.copy_bytes_per_s, "Maximum number of bytes per second copied for shards that move to groups led by this node. Below this limit, moves regulate their own speed."),
    key!("timing.heartbeat", Time, MS, 60 * S, limits.heartbeat_us, "Time between two heartbeats of a leader."),
    key!("timing.check_quorum", Time, MS, 60 * S, limits.check_quorum_us, "A leader that receives no answers from a quorum for this long steps down. Longer than `heartbeat`."),
    key!("timing.lease", Time, MS, 60 * S, limits.lease_us, "How long a follower votes for nobody else after a message from its leader, and how long the leader's lease lasts. At least `check_quorum`. If two nodes have different values, the shorter one applies."),
    key!("timing.election_min", Time, MS, 60 * S, limits.election_min_us, "Minimum time without a message from a leader after which a follower starts an election. At least `lease`."),
    key!("timing.election_max", Time, MS, 120 * S, limits.election_max_us, "Maximum time without a message from a leader after which a follower starts an election. Each follower picks a random time between the minimum and this. Longer than `election_min`."),
    key!("timing.resend", Time, MS, 60 * S, limits.resend_us, "How long a node waits for an answer before it sends a message again."),
    key!("timing.catch_up", Time, MS, 60 * S, limits.catch_up_us, "How long a follower waits for missing log entries before it requests them."),
    key!("timing.disk_stall", Time, MS, 600 * S, limits.disk_stall_us, "How long a leader waits for its own disk before it hands leadership over."),
    key!("timing.transfer", Time, MS, 60 * S, limits.transfer_us, "Maximum duration of a leadership transfer."),
    key!("timing.prepare", Time, 10 * MS, 60 * S, serving.prepare_timeout_us, "How long a transaction over several groups waits for their votes before it is aborted. An aborted transaction has no effect."),
    key!("timing.drift_ppm", Count, 0, 499_999, limits.drift_ppm, "Maximum drift between the clocks of two nodes, in parts per million. If two nodes have different values, the larger one applies."),
    key!("timing.leases", Flag, 0, 0, limits.leases, "Whether leaders answer reads under a lease. If not, a quorum confirms these reads, too."),
    key!("tls.cert", File, 0, 0, tls.cert, "Certificate of this node, with its chain (PEM)."),
    key!("tls.key", File, 0, 0, tls.key, "Private key of `tls.cert` (PEM)."),
    key!("tls.ca", File, 0, 0, tls.ca, "Certificates of the authorities that sign nodes (PEM)."),
    key!("tls.client_ca", File, 0, 0, tls.client_ca, "Certificates of the authorities that sign clients (PEM). Without `auth.file`, every TLS client then needs a certificate. With it, the default is `tls.ca`."),
    key!("tls.peers", Mode, 0, 0, tls.peers, "TLS between nodes: `off`, `accept`, `dial` or `require`. Default: `require` if `tls.cert` is set. Two nodes can connect if their modes are equal, or next to each other in this list. TLS needs `tls.cert`, `tls.ca` and `cluster_name`. A port beyond loopback needs `require` and credentials, or a lower mode written here."),
    key!("tls.clients", Mode, 0, 0, tls.clients, "TLS on the client port: `off`, `accept` or `require`. Default: `require` if `tls.cert` is set. A port beyond loopback needs `require` and credentials, or a lower mode written here."),
    key!("tls.http", Mode, 0, 0, tls.http, "TLS on the HTTP port: `off`, `accept` or `require`. Default: `require` if `tls.cert` is set. The probes also work without TLS. A port beyond loopback needs `require` and credentials, or a lower mode written here."),
    key!("auth.file", File, 0, 0, auth.file, "The access file, with users and roles. If set, clients may do only what their roles allow. The same contents on every node."),
    key!("auth.token_file", File, 0, 0, auth.token_file, "Tokens of administrators, one per line. Without `auth.file`, clients must send one of them. A token has at least 16 bytes; lines that start with `#` are comments."),
    key!("consul.address", Endpoint, 0, 0, consul.address, "Plain HTTP port of the local Consul agent, such as `127.0.0.1:8500`. If set, the node registers there as the service `synod`. Needs `cluster_name`."),
    key!("consul.token_file", File, 0, 0, consul.token_file, "Consul ACL token that may write the service `synod`. The file is read again for each request."),
    key!("faults.enabled", Flag, 0, 0, faults, "Whether clients may inject network faults and end the process. Only for demonstrations and tests."),
];

/// The keys of one entry of `[[nodes]]`. Flags and environment variables name them with the entry's index
/// from 0, such as `nodes.0.client`.
#[rustfmt::skip]
pub const NODE_KEYS: &[Key<NodeEntry>] = &[
    key!("id", Count, 1, ANY_NODE, id, "Id of the node."),
    key!("client", Address, 0, 0, client, "Address of its client port, as clients reach it."),
    key!("peer", Address, 0, 0, peer, "Address of its peer port, as other nodes reach it."),
    key!("http", Address, 0, 0, http, "Address of its HTTP port."),
];

impl Key<Config> {
    /// Formats the default value; empty if there is none.
    pub fn show_default(&self) -> String {
        self.show(&(self.get)(&Config::default()))
    }
}

impl<T> Key<T> {
    /// Sets this key from its text, as a flag does.
    ///
    /// # Errors
    /// The reason why the text isn't a value of this key.
    pub fn assign(&self, target: &mut T, word: &str) -> Result<(), String> {
        (self.set)(target, self.parse_word(word)?);
        Ok(())
    }

    /// Converts a TOML value and checks it against the bounds.
    ///
    /// # Errors
    /// Says what is wrong with the value.
    pub fn parse(&self, raw: &toml::Value) -> Result<Value, String> {
        let expected = |what: &str| format!("expected {what}, found {}", raw.type_str());
        match (self.kind, raw) {
            (Kind::Count, toml::Value::Integer(number)) => {
                let number = u64::try_from(*number).map_err(|_| format!("{number} is negative"))?;
                self.bounded(number)
            }
            (Kind::Count, toml::Value::String(text)) if let Ok(number) = text.trim().parse() => {
                self.parse(&toml::Value::Integer(number))
            }
            (Kind::Count, _) => Err(expected("a whole number")),
            (Kind::Size, toml::Value::String(text)) => self.bounded(parse_size(text)?),
            (Kind::Size, _) => Err(expected("a size in quotes with a unit, like \"64MiB\"")),
            (Kind::Time, toml::Value::String(text)) => self.bounded(parse_time(text)?),
            (Kind::Time, _) => Err(expected("a duration in quotes with a unit, like \"100ms\"")),
            (Kind::Flag, toml::Value::Boolean(flag)) => Ok(Value::Flag(*flag)),
            (Kind::Flag, toml::Value::String(text)) if let Ok(flag) = text.parse() => Ok(Value::Flag(flag)),
            (Kind::Flag, _) => Err(expected("true or false")),
            (Kind::Path, toml::Value::String(text)) if text.is_empty() => Err("is empty".to_string()),
            (Kind::Path, toml::Value::String(text)) => Ok(Value::Text(text.clone())),
            (Kind::Path, _) => Err(expected("a directory in quotes")),
            (Kind::File, toml::Value::String(text)) => Ok(Value::Text(text.clone())),
            (Kind::File, _) => Err(expected("a path in quotes")),
            (Kind::Name, toml::Value::String(text)) => name(text),
            (Kind::Name, _) => Err(expected("a name in quotes")),
            (Kind::Mode, toml::Value::String(text)) if text.is_empty() || Mode::from_name(text).is_some() => {
                Ok(Value::Text(text.clone()))
            }
            (Kind::Mode, _) => Err("expected \"off\", \"accept\", \"dial\" or \"require\"".to_string()),
            (Kind::Endpoint, toml::Value::String(text)) if text.is_empty() => Ok(Value::Text(String::new())),
            (Kind::Endpoint, toml::Value::String(text)) => {
                address(text.strip_prefix("http://").map_or(text, |bare| bare.trim_end_matches('/')))
            }
            (Kind::Address, toml::Value::String(text)) => address(text),
            (Kind::Address | Kind::Endpoint, _) => {
                Err(expected("an address in quotes, like \"127.0.0.1:7000\""))
            }
        }
    }

    /// Converts and checks an unquoted value from the command line or the environment.
    ///
    /// # Errors
    /// Says what is wrong with the value.
    pub fn parse_word(&self, word: &str) -> Result<Value, String> {
        self.parse(&toml::Value::String(word.to_string()))
    }

    fn bounded(&self, number: u64) -> Result<Value, String> {
        if (self.min..=self.max).contains(&number) {
            return Ok(Value::Number(number));
        }
        Err(format!("{} is outside {}", self.show(&Value::Number(number)), self.bounds()))
    }

    /// The bounds as text with units; empty for keys that aren't numbers.
    pub fn bounds(&self) -> String {
        match self.kind {
            Kind::Count | Kind::Size | Kind::Time => {
                let show = |number| self.show(&Value::Number(number));
                format!("{} to {}", show(self.min), show(self.max))
            }
            _ => String::new(),
        }
    }

    /// Formats a value with its unit, without quotes.
    pub fn show(&self, value: &Value) -> String {
        match (self.kind, value) {
            (Kind::Size, Value::Number(number)) => show_size(*number),
            (Kind::Time, Value::Number(number)) => show_time(*number),
            (_, Value::Number(number)) => number.to_string(),
            (_, Value::Flag(flag)) => flag.to_string(),
            (_, Value::Text(text)) => text.clone(),
        }
    }

    /// Formats a value as TOML.
    pub fn show_toml(&self, value: &Value) -> String {
        match self.kind {
            Kind::Count | Kind::Flag => self.show(value),
            _ => toml::Value::String(self.show(value)).to_string(),
        }
    }
}

fn name(text: &str) -> Result<Value, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.len() > NAME_BYTES_MAX || !text.chars().all(is_allowed) {
        return Err(format!(
            "a name has up to {NAME_BYTES_MAX} letters, digits, dots, dashes and underscores"
        ));
    }
    Ok(Value::Text(text.to_string()))
}

fn address(text: &str) -> Result<Value, String> {
    if let Some((scheme, address)) = text.split_once("://") {
        let address = address.trim_end_matches('/');
        return Err(format!("{text:?} isn't host:port; without {scheme}:// it is {address:?}"));
    }
    let port =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
    match port {
        Some::<u16>(_) => Ok(Value::Text(text.to_string())),
        None => Err(format!("{text:?} isn't host:port")),
    }
}
