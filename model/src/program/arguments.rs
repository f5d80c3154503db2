//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Parser, Subcommand, ValueEnum};
use model::catalog::Named;
use paxos::mutants::Mutant;

const EXIT_CODES: &str = "\
Exit codes:
    0  all properties hold
    4  all properties hold, but a number of states has changed
    9  a property is violated
   10  a search reached --budget or --memory
  130  interrupted";

/// Visits every state that the shipped code can reach within bounds.
#[derive(Parser)]
#[command(name = "model", version)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Names the models.
    List {
        /// The output format.
        #[arg(short, long, default_value = "text")]
        output: Format,
    },
    /// Searches all states of one or more models.
    #[command(after_help = EXIT_CODES)]
    Check(Check),
    /// Walks through a model in the browser.
    Explore {
        /// A name from `list`.
        name: String,
        /// The address to listen on.
        #[arg(long, default_value = "127.0.0.1:3000")]
        address: SocketAddr,
    },
    /// Switches seeded bugs on, one after the other, and tells which layer of the suite catches each.
    Mutants(Mutants),
    /// Searches the consensus core at random, beyond the bounds of the models.
    #[command(after_help = "Exit codes:\n  0  no violation was found\n  9  a property is violated")]
    Walk(Walk),
}

#[derive(clap::Args)]
pub(crate) struct Check {
    /// Names from `list`. `deep` stands for the deep models, and `all` for all others.
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// Maximum time for each model, such as 500ms, 5m or 2h [default: 60s, and 1h for a deep model]
    #[arg(long, value_parser = scripted::budget::duration)]
    pub(crate) budget: Option<Duration>,
    /// Maximum memory of the process. The check ends when it needs more.
    #[arg(long, value_name = "SIZE", default_value = "12GiB", value_parser = size)]
    pub(crate) memory: ByteSize,
    /// Records the new numbers of states, unless a property is violated.
    #[arg(long, conflicts_with = "mutant")]
    pub(crate) update: bool,
    /// The file with the recorded numbers of states [default: model/states.txt]
    #[arg(long, value_name = "FILE")]
    pub(crate) counts: Option<PathBuf>,
    /// The output format. With JSON, the text goes to stderr.
    #[arg(short, long, default_value = "text")]
    pub(crate) output: Format,
    /// Threads that search; all cores unless given.
    #[arg(long)]
    pub(crate) threads: Option<usize>,
    /// Switches a seeded bug on.
    #[arg(long, value_name = "BUG", value_parser = scripted::mutants::named)]
    pub(crate) mutant: Option<Mutant>,
    /// Writes the counterexample to this file, as a golden script that the laboratory opens. For one model of
    /// replicas, members or leases.
    #[arg(long, value_name = "FILE")]
    pub(crate) script: Option<PathBuf>,
}

#[derive(clap::Args)]
pub(crate) struct Mutants {
    /// The bugs; all of them if none is named.
    #[arg(value_parser = scripted::mutants::named)]
    pub(crate) names: Vec<Mutant>,
    /// The output format.
    #[arg(short, long, default_value = "text")]
    pub(crate) output: Format,
    /// Goes on to the layers after the first that catches a bug.
    #[arg(long)]
    pub(crate) every_layer: bool,
    /// Doesn't run these layers without a bug, because another check does.
    #[arg(long, value_name = "LAYERS", value_delimiter = ',')]
    pub(crate) skip_baseline: Vec<String>,
    /// Layers that run at a time; as many as there are cores unless given.
    #[arg(long)]
    pub(crate) processes: Option<usize>,
    /// Runs one layer, with the bug named if there is one, in this process, which the bug may end.
    #[arg(long, hide = true)]
    pub(crate) layer: Option<String>,
}

#[derive(clap::Args)]
pub(crate) struct Walk {
    /// Maximum time, such as 500ms, 5m or 2h [default: 60s, and no limit with --runs]
    #[arg(long, value_parser = scripted::budget::duration)]
    pub(crate) budget: Option<Duration>,
    /// Maximum number of runs. With --seed, the result is the same on every machine.
    #[arg(long, value_name = "N")]
    pub(crate) runs: Option<u64>,
    /// Decides all random choices [default: a new one]
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Switches a seeded bug on.
    #[arg(long, value_name = "BUG", value_parser = scripted::mutants::named)]
    pub(crate) mutant: Option<Mutant>,
    /// Also writes the counterexample to this file, which the laboratory opens.
    #[arg(long, value_name = "FILE")]
    pub(crate) script: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Text,
    Json,
}

impl Check {
    /// Maximum time for a model. The defaults are several times what two cores need.
    pub(crate) fn budget_of(&self, model: &Named) -> Duration {
        self.budget.unwrap_or(Duration::from_secs(if model.is_deep() { 3600 } else { 60 }))
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn size(text: &str) -> Result<ByteSize, String> {
    let size = text.parse().ok().filter(|_| text.ends_with(char::is_alphabetic));
    size.ok_or_else(|| "expected a number with a unit, such as 500MiB or 4GiB".to_string())
}
