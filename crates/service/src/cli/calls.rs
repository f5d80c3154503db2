//! The commands that call a running cluster. They have the exit codes of `kvctl`.

use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format};
use cmdline::settings::{self, AccessFiles};
use wire::service::Kind;

use crate::app::{Definition, JSON_BYTES_MAX};
use crate::client::ClientOptions;
use crate::client::untyped::UntypedClient;
use crate::error::{Error, ErrorKind, Outcome, printable};
use crate::status::{Role, Status};

/// Interval at which the progress of a change is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Size above which `execute` lets the cluster drop its stored reply, in bytes.
const SMALL_REPLY_BYTES: usize = 256;
/// The next step for a change that wasn't followed to its end.
const CONTINUES: &str = "the change continues; repeat the command to wait for it";

#[derive(clap::Subcommand)]
pub(super) enum ClientCommand {
    /// Executes a command once, and prints its reply.
    Execute(CallArgs),
    /// Prints the answer to a query.
    Query(CallArgs),
    /// Shows the nodes. Fails if there is no leader.
    Status(Flags),
    /// Changes the members, and waits until the cluster is done. It continues if you stop waiting.
    Member {
        #[command(subcommand)]
        change: Change,
        /// Stop waiting after this time [default: no limit].
        #[arg(long, global = true, value_name = "TIME", value_parser = settings::timeout)]
        wait: Option<Duration>,
        #[command(flatten)]
        flags: Flags,
    },
}

#[derive(clap::Args)]
pub(super) struct CallArgs {
    /// JSON, a single word for a JSON string, or - for standard input.
    #[arg(default_value = "null", allow_negative_numbers = true)]
    json: String,
    #[command(flatten)]
    flags: Flags,
}

#[derive(clap::Subcommand)]
pub(super) enum Change {
    /// Adds a node that runs with joins = true.
    Add { node: u32 },
    /// Removes a node for good.
    Remove { node: u32 },
    /// Removes a node, and adds another one in its place.
    Replace {
        node: u32,
        /// The new node, which runs with joins = true.
        #[arg(long, value_name = "NODE")]
        with: u32,
    },
}

#[derive(clap::Args)]
pub(super) struct Flags {
    /// The client ports of one or more nodes.
    #[arg(long, short, global = true, env, value_name = "A,B", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103")]
    endpoints: Vec<String>,
    /// The format of the status and of errors: text or json.
    #[arg(
        long,
        short,
        global = true,
        env,
        value_name = "FORMAT",
        default_value = "text",
        hide_possible_values = true
    )]
    pub(super) output: Format,
    /// Timeout of a call, including its retries.
    #[arg(long, global = true, env, value_name = "TIME", default_value = "5s", value_parser = settings::timeout)]
    timeout: Duration,
    /// TLS: certificate of the authority that signed the nodes' certificates (PEM).
    #[arg(long, global = true, env, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// TLS: certificate of this client (PEM).
    #[arg(long, global = true, env, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// TLS: private key of --cert (PEM).
    #[arg(long, global = true, env, value_name = "FILE")]
    key: Option<PathBuf>,
    /// File with the token that authenticates this client.
    #[arg(long, global = true, env, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl ClientCommand {
    pub(super) fn flags(&self) -> &Flags {
        match self {
            ClientCommand::Execute(call) | ClientCommand::Query(call) => &call.flags,
            ClientCommand::Status(flags) | ClientCommand::Member { flags, .. } => flags,
        }
    }
}

pub(super) async fn run(definition: Definition, command: &ClientCommand) -> Result<(), Failure> {
    let Flags { endpoints, output, timeout, cacert, cert, key, token_file } = command.flags();
    let [cacert, cert, key, token_file] = [cacert, cert, key, token_file].map(Clone::clone);
    let access = AccessFiles { cacert, cert, key, token_file }.read()?;
    let options = ClientOptions { timeout: *timeout, access, ..ClientOptions::new(endpoints) };
    let client = UntypedClient::connect(definition.name, options).await.map_err(|error| {
        Failure::from(error).hint("check that the service runs at --endpoints; TLS needs --cacert, and users need --cert or --token-file")
    })?;
    let print = |json: Bytes| output::text(&[&json[..], b"\n"].concat());
    match command {
        ClientCommand::Execute(call) => {
            let reply = client.call(Kind::Command, read_json(&call.json)?).await?;
            print(reply.clone())?;
            if reply.len() > SMALL_REPLY_BYTES {
                let _best_effort = client.call(Kind::Acknowledge, "null".into()).await;
            }
            Ok(())
        }
        ClientCommand::Query(call) => print(client.call(Kind::Query, read_json(&call.json)?).await?),
        ClientCommand::Status(_) => {
            let status = client.status().await?;
            print_status(&status, *output)?;
            status
                .leader
                .map(drop)
                .ok_or_else(|| Failure::new(Exit::Unavailable, "UNAVAILABLE", "there is no leader"))
        }
        ClientCommand::Member { change, wait, .. } => {
            let changed =
                tokio::time::timeout(wait.unwrap_or(Duration::MAX), change_members(&client, change)).await;
            let unfinished =
                |_| Failure::new(Exit::Unknown, "TIMEOUT", "the change isn't complete").hint(CONTINUES);
            print_status(&changed.map_err(unfinished)??, *output)
        }
    }
}

fn read_json(argument: &str) -> Result<Bytes, Failure> {
    if argument == "-" {
        let mut bytes = Vec::new();
        std::io::stdin().take(JSON_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > JSON_BYTES_MAX {
            return Err(Error::new(ErrorKind::TooLarge, "standard input exceeds the limit of 8 MiB").into());
        }
        return Ok(textfile::text(bytes)
            .map_err(|reason| Failure::usage(format!("standard input: {reason}")))?
            .into());
    }
    let is_word = argument.chars().all(|c| c.is_alphanumeric() || "_-".contains(c))
        && serde_json::from_str::<serde_json::Value>(argument).is_err();
    Ok(if is_word { format!("\"{argument}\"") } else { argument.to_owned() }.into())
}

async fn change_members(client: &UntypedClient, change: &Change) -> Result<Status, Failure> {
    let (add, remove) = match *change {
        Change::Add { node } => (Some(node), None),
        Change::Remove { node } => (None, Some(node)),
        Change::Replace { node, with } => (Some(with), Some(node)),
    };
    let number = client.change_members(add.as_slice(), remove.as_slice()).await?;
    let spinner = output::spinner();
    let mut shown = None;
    loop {
        let status = client.status().await;
        let status = status.map_err(|error| Failure::from(error).partly().hint(CONTINUES))?;
        if status.changes >= number {
            spinner.finish_and_clear();
            // Success tells the operator that the data of the removed node can be deleted.
            let is_removed = |node| status.removed.contains(&node);
            if add.is_some_and(is_removed) || !remove.is_none_or(is_removed) {
                return Err(Failure::new(
                    Exit::Precondition,
                    "PRECONDITION",
                    "a later command has undone this change",
                ));
            }
            return Ok(status);
        }
        if let Some(step) = &status.pending {
            spinner.set_message(step.clone());
            if spinner.is_hidden() && shown != status.pending {
                output::message(spinner.message());
            }
        }
        shown = status.pending;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_status(status: &Status, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::object(status);
    }
    let mut table = output::table(["node", "address", "role", "version", "applied", "state"]);
    let mut notes = vec![format!("active version: {}", status.version)];
    for node in &status.nodes {
        let mut row = vec![
            node.id.to_string(),
            printable(&node.address),
            node.role.to_string(),
            node.version.to_string(),
        ];
        if !matches!(node.role, Role::Down | Role::Spare) {
            row.extend([node.applied_end.to_string(), output::human_bytes(node.state_bytes)]);
        }
        table.add_row(row);
        notes
            .extend(node.problem.as_ref().map(|problem| format!("node {}: {}", node.id, printable(problem))));
    }
    notes.extend(status.pending.as_ref().map(|step| format!("the members are changing: {step}")));
    output::line(format!("{}\n{}", table.trim_fmt(), notes.join("\n")))
}

impl From<Error> for Failure {
    fn from(Error { kind, outcome, message }: Error) -> Failure {
        let exit = match kind {
            _ if outcome == Outcome::Unknown => Exit::Unknown,
            ErrorKind::Unavailable | ErrorKind::Busy | ErrorKind::SessionExpired => Exit::Unavailable,
            ErrorKind::Full | ErrorKind::TooLarge => Exit::Limit,
            ErrorKind::Invalid => Exit::Usage,
            ErrorKind::Precondition => Exit::Precondition,
            ErrorKind::NotAuthenticated | ErrorKind::NotAllowed => Exit::NotAllowed,
            ErrorKind::Failed => Exit::Failed,
        };
        let failure = Failure::new(exit, kind.to_string(), message);
        match outcome {
            Outcome::NotExecuted => failure.not_executed(),
            Outcome::Executed => failure.executed(),
            Outcome::Unknown => failure.unknown(),
        }
    }
}
