//! Prints the introduction when the nodes of a demo are ready.

use std::time::Duration;

use connections::launcher::cluster::{ACCESS_FILE, CERTS, DemoNode, NodeConfig};
use connections::launcher::ports;
use paxos::quorum::VOTERS_MAX;
use serde_json::json;

use super::tls::USER;
use super::{AfterStart, ClusterDirectory, Demo};
use crate::failure::Failure;
use crate::output::{self, Format};

/// The facts that the introduction shows.
pub(super) struct Intro<'a> {
    pub(super) demo: &'a Demo,
    pub(super) first: &'a NodeConfig,
    pub(super) place: &'a ClusterDirectory,
    pub(super) took: Duration,
    /// Whether the default ports were taken.
    pub(super) moved: bool,
    /// The address of the console, if it runs.
    pub(super) console: Option<String>,
}

impl Intro<'_> {
    pub(super) async fn show(&self, then: &AfterStart<'_>, format: Format) -> Result<(), Failure> {
        let text = match format {
            Format::Json if matches!(then, AfterStart::Shell | AfterStart::Wait) => {
                let mut demo = json!(self.demo.home.read()?);
                demo["directory"] = json!(self.demo.home.path().to_string_lossy());
                if let Some(console) = &self.console {
                    demo["console"] = json!(console);
                }
                format!("{}\n", output::versioned(demo))
            }
            _ => self.text(then),
        };
        // stdout is reserved for the output of the commands.
        let to_stderr = matches!(then, AfterStart::Exec(_));
        output::write_in_background(move || {
            if to_stderr {
                output::message_raw(&text);
                Ok(())
            } else {
                output::data(text.as_bytes())
            }
        })
        .await
    }

    fn text(&self, then: &AfterStart) -> String {
        let nodes = &self.demo.nodes;
        let join = |pick: fn(&DemoNode) -> &str| nodes.iter().map(pick).collect::<Vec<_>>().join(",");
        let path = self.demo.home.path().display();
        let kept = match self.place {
            ClusterDirectory::Kept(_) => {
                format!("{path} (kept for the next start with this --data-dir)")
            }
            ClusterDirectory::Temporary(_) => format!("{path} (temporary; --data-dir DIR keeps it)"),
        };
        let moved = if self.moved {
            format!(
                "              (some of the usual ports, from {} on, are taken)\n",
                ports::DEFAULT_BASE + 1
            )
        } else {
            String::new()
        };
        let console = match &self.console {
            Some(address) => format!("  console     {address}\n"),
            None => String::new(),
        };
        let rights = if self.first.tls.is_some() { " (without TLS; every client is admin)" } else { "" };
        let redis = match &self.demo.gateway {
            Some(gateway) => format!("  redis       {}{rights}\n", gateway.address),
            None => String::new(),
        };
        let (prefix, stop) = match then {
            AfterStart::Shell => (String::new(), "exit, or Ctrl-D"),
            AfterStart::Tour if output::has_terminal() => (String::new(), "Ctrl-C or Ctrl-D"),
            AfterStart::Tour => (String::new(), "automatically, after the tour"),
            AfterStart::Exec(_) => ("kvctl ".to_owned(), "automatically, after the commands"),
            AfterStart::Wait => (format!("KVCTL_DEMO={path} kvctl "), "Ctrl-C, or SIGTERM"),
        };
        let (users, as_user) = if self.demo.home.path().join(ACCESS_FILE).exists() && self.first.tls.is_some()
        {
            let user = format!("{path}/{CERTS}/{USER}");
            (
                format!("  users       {path}/{ACCESS_FILE} (commands use TLS, as admin)\n"),
                format!("  {prefix}get greeting --cert {user}.pem --key {user}.key      (refused)\n"),
            )
        } else {
            Default::default()
        };
        let replicas = self.first.nodes.len();
        let layout = if replicas > VOTERS_MAX {
            format!(
                "  warning     each of the {replicas} nodes stores all data; --replicas 3 shares it out\n"
            )
        } else if replicas < nodes.len() {
            format!("  replicas    {replicas} of each group (`group list` shows their nodes)\n")
        } else {
            String::new()
        };
        let next = match then {
            AfterStart::Tour if self.console.is_some() => {
                "Open the console in a browser, to watch what each step does.\n".to_owned()
            }
            AfterStart::Tour => String::new(),
            AfterStart::Shell | AfterStart::Exec(_) | AfterStart::Wait => format!(
                "Try:\n  {prefix}put greeting hello\n  {prefix}status\n  \
                 {prefix}fault kill --node 1      (then: get greeting; fault start --node 1)\n{as_user}\n\
                 Tour: `kvctl demo --tour` shows failures step by step, in five minutes\n"
            ),
        };
        format!(
            "Synod demo: {} nodes, {} shard groups, {} shards, ready in {:.1} s\n\n  \
             endpoints   {}\n{moved}  http        {}\n{redis}{console}{users}{layout}  data        {kept}\n\n\
             {next}Stop: {stop}\n",
            nodes.len(),
            self.first.groups,
            self.first.shards,
            self.took.as_secs_f64(),
            join(|node| &node.client),
            join(|node| &node.http),
        )
    }
}
