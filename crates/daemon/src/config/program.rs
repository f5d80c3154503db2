//! Describes how the configurations of server programs differ.

use super::Config;
use super::keys::{KEYS, Key};

/// The keys that only the key-value store has.
const STORE_KEYS: [&str; 12] = [
    "shards",
    "groups",
    "awaits_backup",
    "spread_leaders",
    "spread_after",
    "replace_after",
    "limits.threads",
    "limits.stream_calls",
    "limits.answers",
    "limits.copy_rate",
    "timing.prepare",
    "faults.enabled",
];

/// A program that runs a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Program {
    /// `kvserver`.
    #[default]
    Store,
    /// A replicated service with this name.
    Service(&'static str),
}

impl Program {
    /// The full name of one of the program's environment variables.
    pub fn variable(self, name: &str) -> String {
        match self {
            Program::Store => format!("KVSERVER_{name}"),
            Program::Service(service) => format!("{}_{name}", service.to_uppercase().replace('-', "_")),
        }
    }

    /// The program's keys, except those of `[[nodes]]`.
    pub fn keys(self) -> impl Iterator<Item = &'static Key<Config>> {
        KEYS.iter().filter(move |key| self == Program::Store || !STORE_KEYS.contains(&key.name))
    }

    /// The description of a key.
    pub fn describe(self, key: &Key<Config>) -> &'static str {
        match key.name {
            _ if self == Program::Store => key.about,
            "joins" => {
                "Whether this node joins an existing cluster. `[[nodes]]` then lists this node and at least one member."
            }
            "zone" => "Rack or data center of this node, as a label in Consul.",
            "listen.http" => {
                "Address to listen on for HTTP (calls, metrics, health). Default: this node's `http` in `[[nodes]]`."
            }
            "limits.state" => {
                "Maximum size of the serialized state. Above it, only commands that free space are accepted. `0B` stands for 25 % of the available memory."
            }
            "consul.address" => {
                "Plain HTTP port of the local Consul agent. If set, the node registers there under the name of the service. Needs `cluster_name`."
            }
            "consul.token_file" => "Consul ACL token that may write the service.",
            _ => key.about,
        }
    }

    /// The list of all settings, for `--help`. A description has its own line, whose indentation survives wrapping.
    pub fn help(self) -> String {
        let mut help = format!("Settings, each also in the file and as {}:\n", self.variable("SECTION__KEY"));
        for key in self.keys() {
            help.push_str(&format!("  --{}\n          {}\n", key.name, self.describe(key)));
        }
        help + "  --nodes.N.{id,client,peer,http}\n          The nodes of the cluster, from 0.\n"
    }
}
