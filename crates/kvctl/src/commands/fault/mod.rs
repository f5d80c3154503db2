//! `fault`: kills, pauses and restarts the nodes of a demo cluster, and disturbs their links and their clients.
//!
//! This works only for demo clusters. The processes are those listed in the demo's directory, and link faults
//! need nodes that were started with `faults.enabled`.

mod clients;
mod links;
mod processes;
mod recovery;

use std::time::Duration;

use connections::context::Context;
use connections::launcher::cluster::{DemoDirectory, DemoFile, DemoNode};
use connections::launcher::process::State;
use connections::nodes::{CallOptions, call};
use serde_json::json;
use wire::v1::{Faults, FaultsRequest};

use crate::admin::names::{self, NodeList, NodeName};
use crate::failure::{Exit, Failure};
use crate::output::{self, message};
use crate::settings;
pub(crate) use links::LinkFault;
use recovery::RecoveryArgs;

pub(crate) const HELP: &str = "\
Examples:
  kvctl fault kill n1                   then: kvctl fault start n1
  kvctl fault kill leader --group g2    kill the node that leads group 2
  kvctl fault partition 'n1,n2|n3'      then: kvctl fault heal
  kvctl fault oneway n1 n2              drop the messages from n1 to n2
  kvctl fault drop-replies 1            execute the next write, lose its reply

A node is named by its id (n1 or 1) or by its role (leader or follower).
Faults work only on demo clusters: in the shell of `kvctl demo`, or with
KVCTL_DEMO=DIR.";

/// Timeout of a fault call to a running node over loopback, unless `--timeout` is longer.
const CALL_WITHIN: Duration = Duration::from_secs(2);

/// Arguments of `fault`.
#[derive(clap::Args, Debug)]
pub(crate) struct FaultArgs {
    #[command(subcommand)]
    command: FaultCommand,
    /// Group that `leader` and `follower` refer to [default: the first group with shards]
    #[arg(long, global = true, value_name = "G", value_parser = names::group)]
    group: Option<u32>,
}

/// The fault to inject or to heal.
#[derive(clap::Subcommand, Debug)]
enum FaultCommand {
    /// Kill nodes immediately (SIGKILL)
    #[command(after_help = "Examples:\n  kvctl fault kill n1\n  kvctl fault kill leader")]
    Kill(NodeArgs),
    /// Stop nodes gracefully (SIGTERM) and wait until they exit
    #[command(after_help = "Example:\n  kvctl fault stop n1")]
    Stop(NodeArgs),
    /// Start nodes that are down; if a majority is then running, wait until they are ready
    #[command(after_help = "Examples:\n  kvctl fault start n1,n2\n  kvctl fault start all")]
    Start(RecoveryArgs),
    /// Pause nodes (SIGSTOP), as if the machine had stalled
    #[command(after_help = "Example:\n  kvctl fault pause n1")]
    Pause(NodeArgs),
    /// Resume paused nodes (SIGCONT)
    #[command(after_help = "Example:\n  kvctl fault resume n1")]
    Resume(RecoveryArgs),
    /// Cut a node off from all others, in both directions
    #[command(after_help = "Example:\n  kvctl fault isolate n1")]
    Isolate {
        /// Node to cut off
        #[arg(required_unless_present = "named", value_parser = names::node)]
        node: Option<NodeName>,
        /// Same as NODE
        #[arg(long = "node", value_name = "N", conflicts_with = "node", value_parser = names::node)]
        named: Option<NodeName>,
    },
    /// Cut the links between parts of the cluster; nodes that aren't listed keep all links
    #[command(
        after_help = "Examples:\n  kvctl fault partition '1,2|3'\n  kvctl fault partition '1,2|3,4'   \
        (node 5 still reaches both sides)"
    )]
    Partition {
        /// Parts of the cluster, such as '1,2|3'; the quotes protect the | from the shell
        #[arg(value_parser = links::parts)]
        parts: links::NamedParts,
    },
    /// Drop the messages from node A to node B; messages from B to A still arrive
    #[command(after_help = "Example:\n  kvctl fault oneway n1 n2")]
    Oneway {
        /// Node that sends the messages
        #[arg(value_name = "A", value_parser = names::node)]
        from: NodeName,
        /// Node that doesn't receive them
        #[arg(value_name = "B", value_parser = names::node)]
        to: NodeName,
    },
    /// Delay the messages between nodes A and B by MS milliseconds in each direction; 0 ends the delay
    #[command(after_help = "Example:\n  kvctl fault slow n1 n2 50ms")]
    Slow {
        /// First node
        #[arg(value_name = "A", value_parser = names::node)]
        a: NodeName,
        /// Second node
        #[arg(value_name = "B", value_parser = names::node)]
        b: NodeName,
        /// Delay, in milliseconds or with a unit such as 1.5s
        #[arg(value_name = "MS", value_parser = delay_ms)]
        delay_ms: u32,
    },
    /// Drop PCT percent of all messages between nodes; 0 ends the loss
    #[command(after_help = "Example:\n  kvctl fault loss 20")]
    Loss {
        /// Percentage of messages to drop, from 0 to 100
        #[arg(value_name = "PCT", value_parser = loss_percent)]
        percent: u32,
    },
    /// Execute the next N writes of clients, but drop their replies; 0 ends the loss
    #[command(after_help = "Example:\n  kvctl fault drop-replies 1")]
    DropReplies {
        /// Number of writes, over all nodes and the gateway; each retry counts
        #[arg(value_name = "N")]
        count: u32,
    },
    /// Delay each read and write of clients by MS milliseconds; 0 ends the delay
    #[command(after_help = "Example:\n  kvctl fault delay-requests 2s")]
    DelayRequests {
        /// Delay, in milliseconds or with a unit such as 1.5s
        #[arg(value_name = "MS", value_parser = delay_ms)]
        delay_ms: u32,
    },
    /// Break the connections of all clients once; they can reconnect immediately
    #[command(after_help = "Example:\n  kvctl fault disconnect")]
    Disconnect,
    /// Restore all links, between nodes and to clients; this doesn't start or resume any node
    #[command(after_help = "Example:\n  kvctl fault heal")]
    Heal,
    /// Show the processes of the nodes and the faults of their links
    #[command(after_help = "Example:\n  kvctl fault list")]
    List,
}

/// The nodes to act on.
#[derive(clap::Args, Debug)]
struct NodeArgs {
    /// One or more nodes, such as n1 or leader
    #[arg(value_name = "NODE", required_unless_present = "named", value_parser = names::node_list)]
    listed: Vec<NodeList<NodeName>>,
    /// Same as NODE
    #[arg(long = "node", value_name = "N", conflicts_with = "listed", value_parser = names::node_list)]
    named: Vec<NodeList<NodeName>>,
}

impl NodeArgs {
    fn all(&self) -> Vec<NodeName> {
        [names::joined(&self.listed), names::joined(&self.named)].concat()
    }
}

fn delay_ms(text: &str) -> Result<u32, String> {
    let delay_ms = u32::try_from(settings::duration_in(Duration::from_millis(1), text)?);
    delay_ms.ok().filter(|ms| *ms <= 60_000).ok_or_else(|| "the delay must be at most 60s".to_owned())
}

fn loss_percent(text: &str) -> Result<u32, String> {
    let percent = settings::percent(text)?;
    if percent <= 100 { Ok(percent) } else { Err("the loss must be at most 100%".to_owned()) }
}

pub(crate) async fn run(args: &FaultArgs, context: &Context) -> Result<(), Failure> {
    let demo = Demo::open(context, false)?;
    let resolve = async |nodes: &[NodeName]| names::resolve(nodes, args.group, context).await;
    let ids = async |nodes: Vec<NodeName>| {
        let mut ids = resolve(&nodes).await?;
        // A node that is named twice must not be started twice.
        ids.sort_unstable();
        ids.dedup();
        Ok::<_, Failure>(ids)
    };
    match &args.command {
        FaultCommand::Kill(nodes) => demo.kill(&ids(nodes.all()).await?).await,
        FaultCommand::Stop(nodes) => demo.stop(&ids(nodes.all()).await?).await,
        FaultCommand::Start(args) => demo.start(&ids(args.nodes(&demo.ids_in(State::Gone))).await?).await,
        FaultCommand::Pause(nodes) => demo.pause(&ids(nodes.all()).await?),
        FaultCommand::Resume(args) => demo.resume(&ids(args.nodes(&demo.ids_in(State::Paused))).await?),
        FaultCommand::Isolate { node, named } => {
            // The parser ensures that one of them is given.
            let ids = resolve(node.or(*named).as_slice()).await?;
            demo.cut(&LinkFault::Isolate(ids[0])).await
        }
        FaultCommand::Partition { parts } => {
            let ids = resolve(&parts.nodes()).await?;
            demo.cut(&LinkFault::Partition(parts.with_ids(&ids).map_err(Failure::usage)?)).await
        }
        FaultCommand::Oneway { from, to } => {
            let ids = resolve(&[*from, *to]).await?;
            demo.cut(&LinkFault::Oneway { from: ids[0], to: ids[1] }).await
        }
        FaultCommand::Slow { a, b, delay_ms } => {
            let ids = resolve(&[*a, *b]).await?;
            demo.cut(&LinkFault::Slow { a: ids[0], b: ids[1], delay_ms: *delay_ms }).await
        }
        FaultCommand::Loss { percent } => demo.cut(&LinkFault::Loss(*percent)).await,
        FaultCommand::DropReplies { count } => clients::drop_replies(&demo, *count),
        FaultCommand::DelayRequests { delay_ms } => clients::delay_requests(&demo, *delay_ms),
        FaultCommand::Disconnect => clients::disconnect(&demo).await,
        FaultCommand::Heal => {
            clients::heal(&demo)?;
            demo.cut(&LinkFault::Heal).await
        }
        FaultCommand::List => demo.list().await,
    }
}

/// The demo cluster that gets the faults.
pub(crate) struct Demo<'a> {
    home: DemoDirectory,
    file: DemoFile,
    context: &'a Context,
    /// Whether results are printed as messages, because another command injects the faults.
    is_aside: bool,
}

impl<'a> Demo<'a> {
    /// Opens the selected demo cluster in its current state. Fails if no demo cluster is selected.
    pub(crate) fn open(context: &'a Context, is_aside: bool) -> Result<Demo<'a>, Failure> {
        let Some(directory) = context.demo() else {
            return Err(Failure::new(Exit::Usage, "NOT_A_DEMO", "faults work only on demo clusters")
                .hint("use the shell of `kvctl demo`, or set KVCTL_DEMO to the directory that it prints"));
        };
        let home = DemoDirectory::open(directory)?;
        let file = home.read()?;
        Ok(Demo { home, file, context, is_aside })
    }
}

impl Demo<'_> {
    pub(crate) fn ids(&self) -> Vec<u32> {
        self.file.nodes.iter().map(|node| node.id).collect()
    }

    fn ids_in(&self, state: State) -> Vec<u32> {
        let found = self.file.nodes.iter().filter(|node| self.home.state(node) == state);
        found.map(|node| node.id).collect()
    }

    fn node(&self, id: u32) -> Result<&DemoNode, Failure> {
        self.file.nodes.iter().find(|node| node.id == id).ok_or_else(|| {
            let all = self.ids().iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
            Failure::usage(format!("there is no node {id}")).hint(format!("the nodes are {all}"))
        })
    }

    fn call_options(&self) -> CallOptions {
        let settings = &self.context.settings;
        let mut options = CallOptions::plain(settings.timeout.max(CALL_WITHIN));
        options.access = settings.access.clone();
        options
    }

    fn print_result(&self, did: &str) -> Result<(), Failure> {
        if self.is_aside {
            if !did.is_empty() {
                message(did);
            }
            return Ok(());
        }
        if self.context.is_json() { output::object(json!({ "done": did })) } else { output::line(did) }
    }

    /// Prints a notice about something that the user may have overlooked.
    fn notice(&self, what: &str) {
        if !self.is_aside {
            message(what);
        }
    }

    /// Changes the links of every running node.
    pub(crate) async fn cut(&self, fault: &LinkFault) -> Result<(), Failure> {
        for id in fault.named() {
            self.node(id)?;
        }
        if self.cut_those_who_run(fault).await? == 0 {
            return Err(Failure::new(Exit::Unavailable, "UNAVAILABLE", "no node is running"));
        }
        self.print_result(&fault.to_string())
    }

    /// Changes the links of every running node, and returns the number of these nodes.
    async fn cut_those_who_run(&self, fault: &LinkFault) -> Result<u32, Failure> {
        let all = self.ids();
        let mut reached = 0;
        for node in &self.file.nodes {
            match self.home.state(node) {
                State::Gone => self.notice(&format!("node {} is down: skipped", node.id)),
                State::Paused => self.notice(&format!("node {} is paused: skipped", node.id)),
                State::Running => {
                    let mut faults = self.faults(node).await?;
                    fault.apply(node.id, &all, &mut faults);
                    call(node.client.clone(), self.call_options(), |mut admin| async move {
                        admin.set_faults(faults).await
                    })
                    .await
                    .map_err(|failure| failure.at(format!("node {}", node.id)))?;
                    reached += 1;
                }
            }
        }
        Ok(reached)
    }

    async fn faults(&self, node: &DemoNode) -> Result<Faults, Failure> {
        call(node.client.clone(), self.call_options(), |mut admin| async move {
            admin.get_faults(FaultsRequest {}).await
        })
        .await
        .map_err(|failure| failure.at(format!("node {}", node.id)))
    }

    /// Describes each fault in words. Returns nothing if all nodes run and all links are healthy.
    pub(crate) async fn broken(&self) -> Result<Vec<String>, Failure> {
        let mut broken = Vec::new();
        for node in &self.file.nodes {
            match self.home.state(node) {
                State::Gone => broken.push(format!("node {} is down", node.id)),
                State::Paused => broken.push(format!("node {} is paused", node.id)),
                State::Running => {
                    let faults = self.faults(node).await?;
                    let links = links::describe(&faults);
                    broken
                        .extend((!links::are_intact(&faults)).then(|| format!("node {}: {links}", node.id)));
                }
            }
        }
        Ok(broken)
    }

    /// Resumes paused nodes, starts nodes that are down, and heals all links.
    pub(crate) async fn heal_all(&self) -> Result<(), Failure> {
        self.resume(&self.ids_in(State::Paused))?;
        // Heal the links before waiting for nodes, because a node that is cut off doesn't become ready.
        self.cut_those_who_run(&LinkFault::Heal).await?;
        self.start(&self.ids_in(State::Gone)).await?;
        self.cut_those_who_run(&LinkFault::Heal).await.map(drop)
    }

    async fn list(&self) -> Result<(), Failure> {
        let mut table = output::table(["node", "pid", "process", "links"]);
        let mut entries = Vec::new();
        for node in &self.file.nodes {
            let state = self.home.state(node);
            let faults = if state == State::Running { self.faults(node).await.ok() } else { None };
            let name = match state {
                State::Running => "runs",
                State::Paused => "paused",
                State::Gone => "down",
            };
            table.add_row([
                format!("n{}", node.id),
                node.pid.to_string(),
                if state == State::Running { "running" } else { name }.to_owned(),
                faults.as_ref().map_or_else(|| "?".to_owned(), links::describe),
            ]);
            entries.push(json!({
                "id": node.id,
                "pid": node.pid,
                "process": name,
                "links": faults.as_ref().map(links::json),
            }));
        }
        let clients = clients::summary(self)?;
        if self.context.is_json() {
            output::object(json!({ "nodes": entries, "clients": clients }))
        } else {
            output::line([vec![table.to_string()], clients.describe()].concat().join("\n"))
        }
    }
}
