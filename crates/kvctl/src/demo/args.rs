//! The arguments of `demo`.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use paxos::quorum::VOTERS_MAX;

/// The tour needs an empty cluster of the default shape, and decides itself what runs and when the demo ends.
const CONFLICTS_OF_TOUR: [&str; 8] =
    ["nodes", "groups", "replicas", "shards", "restore", "exec", "no_shell", "exit_with_stdin"];

/// Flags of `kvctl demo`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// Show failures, a move and a transaction in seven steps, each after Enter, and then open the shell; without a
    /// terminal, run all steps and stop. Exit code 9 if a step doesn't do what it says
    #[arg(long, conflicts_with_all = CONFLICTS_OF_TOUR)]
    pub(super) tour: bool,
    /// Number of nodes [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(super) nodes: Option<u32>,
    /// Number of shard groups [default: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) groups: Option<u32>,
    /// Number of replicas of each group, spread evenly over the nodes [default: one on every node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=VOTERS_MAX as i64))]
    pub(super) replicas: Option<u32>,
    /// Number of shards in the key space [default: 256]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(super) shards: Option<u32>,
    /// Keep the data in DIR; the next start with DIR reuses the data and the ports [default: a temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// For `cargo redis`: create this link to the data directory
    #[arg(long, hide = true)]
    pub(super) link: Option<PathBuf>,
    /// Begin with the data of a backup, and with its number of shards
    #[arg(long, value_name = "FILE", conflicts_with = "shards")]
    pub(super) restore: Option<PathBuf>,
    /// Listen on the ports BASE+N, BASE+100+N and BASE+200+N for node N; 0 selects free ports [default: 7100,
    /// or free ports if any is taken]
    #[arg(long, value_name = "BASE")]
    pub(super) base_port: Option<u16>,
    /// Encrypt all connections, and admit only the users in DIR/access.toml; commands run as admin
    #[arg(long)]
    pub(super) tls: bool,
    /// Add a gateway for Redis clients, on port BASE+400 or a free one; kvredis must be beside kvctl
    #[arg(long)]
    pub(super) redis: bool,
    /// For test runners: run without a shell, by default on free ports, and stop when stdin ends
    #[arg(long, conflicts_with = "exec")]
    pub(super) exit_with_stdin: bool,
    /// Run in the foreground until Ctrl-C or SIGTERM, without a shell
    #[arg(long)]
    pub(super) no_shell: bool,
    /// Run COMMANDS, separated by `;`, then stop and return the first nonzero exit code
    #[arg(long, value_name = "COMMANDS", conflicts_with = "no_shell")]
    pub(super) exec: Option<String>,
    /// Start the console with the nodes, even if stdout isn't a terminal
    #[arg(long)]
    pub(super) console: bool,
    /// Don't start the console with the nodes
    #[arg(long, conflicts_with = "console")]
    pub(super) no_console: bool,
}

impl DemoArgs {
    /// Whether the console starts with the nodes. Scripts and tests run many demos, and open no page.
    pub(super) fn wants_console(&self) -> bool {
        let is_read = self.exec.is_none() && std::io::stdout().is_terminal();
        self.console || is_read && !self.no_console
    }
}
