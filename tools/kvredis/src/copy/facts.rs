//! The parts of a server's `INFO` that matter for a copy.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use redis::{Cmd, Value};

use super::error::{Error, Reply, parse};

/// Maximum time without a message from a replica's primary. An idle primary pings its replicas every 10 s by default, but
/// a replica reports its link as up for 60 s.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Default)]
pub(super) struct Facts {
    /// Whether the server refuses `INFO`.
    pub(super) are_hidden: bool,
    pub(super) is_gateway: bool,
    pub(super) is_cluster: bool,
    pub(super) is_replica: bool,
    /// Whether it is known to have `PEXPIRETIME`.
    pub(super) has_deadlines: bool,
    /// Whether it is older than Redis 7, whose streams count their entries.
    pub(super) lacks_stream_counters: bool,
    pub(super) has_expiring_fields: bool,
    /// The approximate number of keys in each database that has any.
    pub(super) keys: BTreeMap<u32, u64>,
    pub(super) evicted_keys: u64,
    /// Identifies the server's process. It is empty for a gateway, which has no data of its own.
    pub(super) run_id: String,
    /// Identifies a gateway's cluster and root. Other servers have none.
    keyspace_id: String,
    /// Identifies the history of a replica's data.
    replication_id: String,
    /// The history that a promoted replica has continued.
    earlier_replication_id: String,
    /// The size of the primary's stream that a replica has applied. Pings count, too.
    pub(super) applied_bytes: u64,
    /// The time since a replica's last message from its primary.
    silence: Duration,
    has_keyspace: bool,
    is_loading: bool,
    is_link_down: bool,
}

impl Facts {
    pub(super) fn read(mut call: impl FnMut(Cmd) -> Reply) -> Result<Facts, Error> {
        match call(redis::cmd("INFO")) {
            // A restricted user can still copy.
            Err(Error::Refused(_)) => {}
            info => return Ok(Facts::of_info(&parse::<String>(info?)?)),
        }
        let mut hello = redis::cmd("HELLO");
        hello.arg(2);
        match call(hello).and_then(parse) {
            Err(Error::Refused(_)) => Ok(Facts::of_hello(&HashMap::new())),
            fields => Ok(Facts::of_hello(&fields?)),
        }
    }

    /// Whether `keys` has all databases with keys. A gateway's numbers may be outdated.
    pub(super) fn lists_databases(&self) -> bool {
        self.has_keyspace && !self.is_gateway
    }

    /// Whether both have the same `run_id`. A hosted service may show zeros for all of its servers.
    pub(super) fn is_same_process(&self, other: &Facts) -> bool {
        !self.run_id.trim_start_matches('0').is_empty() && self.run_id == other.run_id
    }

    /// Whether it is a replica whose data comes from the other server, or from the same primary as the other's.
    pub(super) fn replicates(&self, other: &Facts) -> bool {
        self.is_replica
            && !self.replication_id.trim_start_matches('0').is_empty()
            && [&other.replication_id, &other.earlier_replication_id].contains(&&self.replication_id)
    }

    /// Whether both are gateways of the same cluster and root.
    pub(super) fn is_same_keyspace(&self, other: &Facts) -> bool {
        !self.keyspace_id.is_empty() && self.keyspace_id == other.keyspace_id
    }

    /// Returns why the server may lack keys that its users have written.
    pub(super) fn staleness(&self) -> Option<&'static str> {
        if self.is_loading {
            Some("it is loading its data")
        } else if self.is_link_down {
            Some("it is a replica without a link to its primary")
        } else {
            (self.silence > SILENCE_MAX).then_some("it is a replica whose primary is silent")
        }
    }

    /// Returns why the server may have lost or replaced its data since the `first` facts.
    pub(super) fn break_since(&self, first: &Facts) -> Option<&'static str> {
        if self.are_hidden != first.are_hidden {
            Some("the user's right to run INFO has changed")
        } else if self.run_id != first.run_id || self.is_gateway != first.is_gateway {
            Some("it has restarted, or another server has its address")
        } else if self.is_replica != first.is_replica {
            Some("its role in replication has changed")
        } else {
            // A primary also changes its id when it gets its first replica.
            let has_new_history = self.is_replica && self.replication_id != first.replication_id;
            has_new_history.then_some("its primary has restarted or was replaced")
        }
    }

    fn of_info(info: &str) -> Facts {
        let mut facts = Facts { has_keyspace: info.contains("# Keyspace"), ..Facts::default() };
        for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
            let number =
                |field: &str| value.split(',').find_map(|pair| pair.strip_prefix(field)?.parse::<u64>().ok());
            match name {
                "server_name" => facts.is_gateway = value == "kvredis",
                "cluster_enabled" => facts.is_cluster = value == "1",
                "redis_version" => {
                    facts.lacks_stream_counters = matches!(value.as_bytes(), [b'0'..=b'6', b'.', ..]);
                    facts.has_deadlines = !facts.lacks_stream_counters;
                }
                "evicted_keys" => facts.evicted_keys = value.parse().unwrap_or(0),
                "run_id" => value.clone_into(&mut facts.run_id),
                "synod_keyspace_id" => value.clone_into(&mut facts.keyspace_id),
                "role" => facts.is_replica = matches!(value, "slave" | "replica"),
                "master_replid" => value.clone_into(&mut facts.replication_id),
                "master_replid2" => value.clone_into(&mut facts.earlier_replication_id),
                "slave_repl_offset" => facts.applied_bytes = value.parse().unwrap_or(0),
                "master_last_io_seconds_ago" => {
                    facts.silence = Duration::from_secs(value.parse().unwrap_or(0))
                }
                "master_link_status" => facts.is_link_down = value != "up",
                "loading" | "async_loading" => facts.is_loading |= value == "1",
                _ if let Some(Ok(database)) = name.strip_prefix("db").map(str::parse) => {
                    facts.keys.insert(database, number("keys=").unwrap_or(0));
                    facts.has_expiring_fields |=
                        number("subexpiry=").or(number("keys_with_volatile_items=")) > Some(0);
                }
                _ => {}
            }
        }
        facts
    }

    /// Every user may run `HELLO`.
    fn of_hello(fields: &HashMap<String, Value>) -> Facts {
        let text = |name: &str| parse::<String>(fields.get(name)?.clone()).ok();
        Facts {
            are_hidden: true,
            is_cluster: text("mode").is_some_and(|mode| mode == "cluster"),
            is_replica: text("role").is_some_and(|role| role == "replica"),
            ..Facts::default()
        }
    }
}
