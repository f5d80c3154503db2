//! Defines the command line. Commands are listed in the order in which users need them. The arguments of a
//! command are defined in its own file.

use clap::{Parser, Subcommand};

use crate::backup::BackupCommand;
use crate::bench::BenchArgs;
use crate::check::CheckCommand;
use crate::console::ConsoleArgs;
use crate::demo::DemoArgs;
use crate::expiry::{ExpireArgs, KeyArgs};
use crate::export::ExportArgs;
use crate::fault::FaultCommand;
use crate::import::ImportArgs;
use crate::inspect::{ExplainArgs, LogCommand};
use crate::keys::{CasArgs, DelArgs, GetArgs, IncrArgs, LocateArgs, PutArgs, WriteArgs};
use crate::lock::{ElectArgs, LockArgs};
use crate::member::MemberCommand;
use crate::multi::{MgetArgs, MputArgs, SwapArgs};
use crate::node::NodeCommand;
use crate::reshard::config::ConfigCommand;
use crate::reshard::group::GroupCommand;
use crate::reshard::migration::MigrationCommand;
use crate::reshard::rebalance::RebalanceCommand;
use crate::reshard::shard::ShardCommand;
use crate::scan::ScanArgs;
use crate::settings::Flags;
use crate::status::StatusArgs;
use crate::trace::TraceArgs;
use crate::txn::TxnArgs;
use crate::watch::WatchArgs;

const EXAMPLES: &str = "\
Examples:
  kvctl demo                                 a cluster of three nodes on this machine, with a shell
  kvctl put greeting hello                   writes a key
  kvctl get greeting                         reads it
  kvctl -o json status                       the nodes and groups, for a script
  kvctl export users/ > users.jsonl          every key that begins so

Exit codes:
  0 done   1 failed   2 usage or configuration   3 not found   4 a precondition didn't hold
  5 unavailable, not executed   6 outcome unknown   7 not allowed   8 limit
  9 a check failed   10 a check did not decide   130 interrupted";

/// Command line client for Synod, a sharded key-value store.
///
/// Data goes to stdout, messages go to stderr. An error reports the outcome of the operation as far as it is
/// known: executed, not executed or unknown.
///
/// Each setting comes from its flag, its KVCTL_* environment variable, the configuration file or its default,
/// in this order. The configuration file is ~/.config/synod/kvctl.toml, or the file in KVCTL_CONFIG.
/// KVCTL_DEMO=DIR selects the demo cluster in DIR.
///
/// A linearizable read sees every write that was acknowledged before the read began. `lease` gives the same
/// guarantee without a round of messages, but relies on the clock rates of the nodes. `stale` returns
/// whatever a node has applied.
#[derive(Debug, Parser)]
#[command(name = "kvctl", version, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) flags: Flags,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The command to run.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Read a key
    #[command(
        after_help = "Examples:\n  kvctl get greeting\n  kvctl get --prefix users/\n  kvctl -o raw get image > image.png"
    )]
    Get(GetArgs),
    /// Write a key
    #[command(
        visible_alias = "set",
        after_help = "Examples:\n  kvctl put greeting hello\n  kvctl put image @image.png\n  date | kvctl put now -\n  \
        kvctl put session/42 ann --ttl 10m"
    )]
    Put(PutArgs),
    /// Append to a value; an absent key counts as empty
    #[command(after_help = "Example:\n  kvctl append log 'one more line'")]
    Append(WriteArgs),
    /// Delete keys; absent keys are not an error
    #[command(
        visible_aliases = ["rm", "delete"],
        after_help = "Examples:\n  kvctl del greeting image\n  kvctl del --prefix users/\n  kvctl del --escaped 'a\\x00b'"
    )]
    Del(DelArgs),
    /// Write a key only if its value is as expected; exit code 4 if it isn't
    #[command(
        override_usage = "kvctl cas KEY OLD NEW\n       kvctl cas --absent KEY NEW",
        after_help = "Examples:\n  kvctl cas lock free taken\n  kvctl cas --absent lock taken"
    )]
    Cas(CasArgs),
    /// Add to a number; an absent key counts as 0
    #[command(after_help = "Examples:\n  kvctl incr visits\n  kvctl incr stock -5")]
    Incr(IncrArgs),
    /// Let a key expire after a while; its value and version stay the same
    #[command(after_help = "Example:\n  kvctl expire session/42 10m")]
    Expire(ExpireArgs),
    /// Make a key permanent that would expire
    #[command(after_help = "Example:\n  kvctl persist session/42")]
    Persist(KeyArgs),
    /// Show when a key expires
    #[command(after_help = "Example:\n  kvctl ttl session/42")]
    Ttl(KeyArgs),
    /// Run a command while holding a lock, so that it runs only once at a time
    #[command(after_help = crate::lock::LOCK_HELP)]
    Lock(LockArgs),
    /// Run a command on one of several machines: on the one that is elected
    #[command(after_help = crate::lock::ELECT_HELP)]
    Elect(ElectArgs),
    /// Read several keys atomically, across all shards; always linearizable
    #[command(after_help = "Example:\n  kvctl mget stock sold\n\nAs text, a line is KEY TAB VALUE, with \
        \\t \\n \\r \\\\ for those bytes. Exit code 3 if a key is absent; the others are shown.")]
    Mget(MgetArgs),
    /// Write several keys atomically, across all shards
    #[command(
        after_help = "Example:\n  kvctl mput user/1/name=Ann user/1/photo=@ann.png\n\nA key with = in it is for \
        `kvctl txn`."
    )]
    Mput(MputArgs),
    /// Swap the values of two keys atomically
    #[command(after_help = "Example:\n  kvctl swap blue green")]
    Swap(SwapArgs),
    /// Compare, read and write any keys in one transaction; `list` shows transactions in progress
    #[command(
        override_usage = "kvctl txn [FILE|-]\n       kvctl txn -c TEXT\n       kvctl txn list",
        after_help = crate::txn::HELP
    )]
    Txn(TxnArgs),
    /// List keys and values in key order, across all shards
    #[command(
        after_help = "Example:\n  kvctl scan users/ --limit 10\n\nAs text, a line is KEY TAB VALUE, with \
        \\t \\n \\r \\\\ for those bytes."
    )]
    Scan(ScanArgs),
    /// Follow the changes of a key, or of all keys with a prefix, until Ctrl-C
    #[command(
        override_usage = "kvctl watch [PREFIX] [-- COMMAND]\n       kvctl watch --exact KEY [-- COMMAND]",
        after_help = crate::watch::HELP
    )]
    Watch(WatchArgs),
    /// Import the records of a file, many in parallel and each exactly once
    #[command(after_help = crate::import::HELP)]
    Import(ImportArgs),
    /// Write all records in key order to stdout, in a format that `import` reads
    #[command(
        after_help = "Examples:\n  kvctl export > all.jsonl\n  kvctl export --snapshot > all.jsonl\n  kvctl export users/ --format csv > users.csv"
    )]
    Export(ExportArgs),
    /// Create, verify and restore backups of the whole cluster
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Show the shard, group and leader of keys
    #[command(after_help = "Example:\n  kvctl locate greeting '{user1}.name'")]
    Locate(LocateArgs),
    /// Show nodes and groups; needs no quorum and works while nodes are down
    #[command(after_help = "Example:\n  kvctl status --watch")]
    Status(StatusArgs),
    /// Check whether every group accepts writes; exit code 5 if one doesn't
    #[command(after_help = "Example:\n  until kvctl health; do sleep 1; done")]
    Health,
    /// Show the replicated log
    #[command(subcommand)]
    Log(LogCommand),
    /// Show the state of a key's last write, or of any slot, on each node: ballot, commands and events
    #[command(
        override_usage = "kvctl explain KEY\n       kvctl explain --group G --slot N",
        after_help = "Examples:\n  kvctl explain greeting\n  kvctl explain --group 1 --slot 42"
    )]
    Explain(ExplainArgs),
    /// Follow the events of the replicas on all nodes, until Ctrl-C
    #[command(after_help = "Example:\n  kvctl trace --group 1")]
    Trace(TraceArgs),
    /// List and change the members of groups, and transfer leaderships
    #[command(subcommand)]
    Member(MemberCommand),
    /// List the nodes, drain them for maintenance, and replace them
    #[command(subcommand)]
    Node(NodeCommand),
    /// Create, remove and list groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Move and list shards
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Show the numbered ShardMaps, which assign shards to groups
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show the shards that are moving between groups
    #[command(subcommand)]
    Migration(MigrationCommand),
    /// Control the automatic rebalancing of shards between groups
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Measure throughput and latency
    #[command(after_help = "Examples:\n  kvctl bench --workload put --clients 256 --seconds 20\n  \
        kvctl -o json bench --workload mixed --read-ratio 0.9\n  \
        kvctl bench --workload txn --txn-keys 4 --across")]
    Bench(BenchArgs),
    /// Run operations on the cluster and check their results
    #[command(subcommand, after_help = crate::check::HELP)]
    Check(CheckCommand),
    /// Start a demo cluster on this machine, for experiments and fault injection
    #[command(
        after_help = "Examples:\n  kvctl demo\n  kvctl demo --nodes 5 --data-dir ./demo --no-shell\n  \
        kvctl demo --exec 'put a 1; fault kill --node 1; get a'"
    )]
    Demo(DemoArgs),
    /// Show the cluster in a browser: logs, messages, elections and moves as they happen
    #[command(after_help = crate::console::HELP)]
    Console(ConsoleArgs),
    /// Run commands from a terminal or stdin over the same connections
    #[command(after_help = "Examples:\n  kvctl shell\n  printf 'put a 1\\nget a\\n' | kvctl shell")]
    Shell,
    /// Inject faults into the processes and links of a demo cluster
    #[command(subcommand, after_help = crate::fault::HELP)]
    Fault(FaultCommand),
    /// Print the completion script for a shell
    #[command(after_help = "Example:\n  source <(kvctl completion bash)")]
    Completion {
        /// Shell that runs the script
        #[arg(value_enum, value_name = "SHELL")]
        shell: clap_complete::Shell,
    },
    /// Print the version
    Version,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_stand_before_or_after_the_verb() {
        for line in [["kvctl", "-o", "json", "get", "k"], ["kvctl", "get", "k", "-o", "json"]] {
            let cli = Cli::try_parse_from(line).unwrap();
            assert_eq!(cli.flags.output, Some(crate::output::Format::Json));
        }
        let cli = Cli::try_parse_from(["kvctl", "-e", "a:1,b:2", "version"]).unwrap();
        assert_eq!(cli.flags.endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn wrong_usage_is_exit_2() {
        for line in [
            &["kvctl"][..],
            &["kvctl", "gett", "k"],
            &["kvctl", "put", "k"],
            &["kvctl", "get", "-o", "x"],
            &["kvctl", "check"],
            &["kvctl", "check", "linearizable", "--faults", "fire"],
        ] {
            assert_eq!(Cli::try_parse_from(line).unwrap_err().exit_code(), 2, "{line:?}");
        }
    }

    #[test]
    fn a_number_may_be_negative() {
        Cli::try_parse_from(["kvctl", "incr", "stock", "-5"]).unwrap();
        Cli::try_parse_from(["kvctl", "put", "stock", "-5"]).unwrap();
        Cli::try_parse_from(["kvctl", "put", "k", "-"]).unwrap();
        Cli::try_parse_from(["kvctl", "put", "k", "--", "--v"]).unwrap();
    }
}
