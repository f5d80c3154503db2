//! The arguments and the help of `console`.

use std::path::PathBuf;

/// The text after the flags in the help of `console`.
pub const HELP: &str = "\
Examples:
  kvctl console                          then open the printed address
  kvctl console --record incident.jsonl  record without a browser, until Ctrl-C
  kvctl console incident.jsonl           show the recording

The page is served only to this machine. To open it from another one:
  ssh -L 7400:127.0.0.1:7400 HOST
The page can run commands and generate load only on a demo cluster.";

/// Arguments of `console`.
#[derive(clap::Args, Debug)]
pub struct ConsoleArgs {
    /// Recording to show instead of a cluster
    pub(super) file: Option<PathBuf>,
    /// Port of the page on 127.0.0.1; 0 selects a free one [default: 7400, or a free one if it is taken]
    #[arg(long, value_name = "N")]
    pub(super) port: Option<u16>,
    /// Record the events of the cluster in FILE, without a page, until Ctrl-C
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "port"])]
    pub(super) record: Option<PathBuf>,
    /// Serve the files of the page from this folder, for development
    #[arg(long, value_name = "DIR", hide = true)]
    pub(super) web: Option<PathBuf>,
    /// End when stdin ends, because the process that holds its other end has ended
    #[arg(long, hide = true)]
    pub(super) exit_with_stdin: bool,
}

impl ConsoleArgs {
    /// Whether the command asks for nothing but the console of this cluster.
    pub fn is_plain(&self) -> bool {
        matches!(
            self,
            ConsoleArgs { file: None, port: None, record: None, web: None, exit_with_stdin: false }
        )
    }
}
