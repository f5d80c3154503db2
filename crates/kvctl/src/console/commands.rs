//! Runs the commands that somebody clicks or types in the page, on a demo cluster.
//!
//! Each command is a process of its own, with limits for its time and its output. Only some commands are
//! allowed, and none of them reads or writes a file that the page names.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use clap::Parser as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::Command as Process;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cli::{Cli, Command, usage};
use crate::commands::member::MemberCommand;
use crate::failure::{Exit, Failure};
use crate::settings::{Flags, ReadConsistency};
use crate::shell::words;

/// Timeout of a command.
const COMMAND_WITHIN: Duration = Duration::from_secs(60);
/// Maximum size of the output of a command. The rest is left out.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The commands of [`refusal`], for people.
const COMMANDS: &str = "the console runs get, put, append, del, cas, incr, mget, mput, swap, txn, scan, locate, status, \
    health, migration, fault, group, shard, node and member; the shell of `kvctl demo` runs all commands";
/// Maximum number of commands that run at the same time.
const AT_ONCE_MAX: usize = 4;
/// Maximum number of commands that run or wait. Further ones are refused.
const WAITING_MAX: usize = 16;

/// Runs commands on the demo cluster in a directory.
pub(super) struct Commands {
    demo: PathBuf,
    program: PathBuf,
    /// The consistency of a read without a flag for it.
    consistency: ReadConsistency,
    running: Semaphore,
    waiting: Semaphore,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Done {
    /// Its output, errors included.
    pub(super) output: String,
    /// Its exit code.
    pub(super) exit: i32,
}

/// The commands that the console has to prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// The kill of this node.
    Kill(u32),
    /// A read of this key.
    Get(Vec<u8>, ReadConsistency),
    Other,
}

impl Commands {
    pub(super) fn new(demo: &Path, consistency: ReadConsistency) -> Result<Commands, Failure> {
        let program =
            std::env::current_exe().map_err(|e| Failure::local("cannot find this executable", &e))?;
        let (running, waiting) = (Semaphore::new(AT_ONCE_MAX), Semaphore::new(WAITING_MAX));
        Ok(Commands { demo: demo.to_owned(), program, consistency, running, waiting })
    }

    /// Returns what a line of the page is going to do.
    pub(super) fn intent(&self, line: &str) -> Intent {
        let Ok((words, cli)) = check(line) else { return Intent::Other };
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let intent = match (&cli.command, &words[..]) {
            (Command::Get(args), _) => {
                let consistency = cli.flags.consistency.unwrap_or(self.consistency);
                args.decoded_key().map(|key| Intent::Get(key, consistency))
            }
            (_, ["fault", "kill", "--node", node] | ["fault", "kill", node]) => {
                node.trim_start_matches('n').parse().ok().map(Intent::Kill)
            }
            _ => None,
        };
        intent.unwrap_or(Intent::Other)
    }

    /// Runs a line of the page. Returns `None` if too many commands are waiting.
    pub(super) async fn run(&self, line: &str) -> Option<Done> {
        let words = match check(line) {
            Ok((words, _)) => words,
            Err(refused) => return Some(refused),
        };
        let _waiting = self.waiting.try_acquire().ok()?;
        // The semaphore is never closed.
        let _running = self.running.acquire().await;
        Some(self.run_words(&words).await.unwrap_or_else(|failure| Done::failed(&failure)))
    }

    async fn run_words(&self, words: &[String]) -> Result<Done, Failure> {
        let failed = |error| Failure::local("cannot run the command", &error);
        // One pipe for output and errors keeps their order.
        let (reader, writer) = std::io::pipe().map_err(failed)?;
        let mut process = Process::new(&self.program);
        process.args(words).env("KVCTL_DEMO", &self.demo).stdin(Stdio::null()).kill_on_drop(true);
        process.stdout(writer.try_clone().map_err(failed)?).stderr(writer);
        let mut child = process.spawn().map_err(failed)?;
        // `process` still holds the writing end, and the pipe would never end.
        drop(process);
        let mut output = pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?;
        let mut text = Vec::new();
        let ended = timeout(COMMAND_WITHIN, async {
            let kept = (&mut output).take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut text).await?;
            let left_out = tokio::io::copy(&mut output, &mut tokio::io::sink()).await?;
            if left_out > 0 {
                text.truncate(kept);
                text.extend(format!("\n… and {left_out} more bytes").bytes());
            }
            child.wait().await
        });
        let exit = match ended.await {
            Ok(status) => code(status.map_err(failed)?),
            Err(_) => {
                let notice = format!("\ntimed out after {} s", COMMAND_WITHIN.as_secs());
                text.extend(notice.bytes());
                Exit::Interrupted as i32
            }
        };
        Ok(Done { output: String::from_utf8_lossy(&text).trim_end().to_owned(), exit })
    }
}

impl Done {
    fn failed(failure: &Failure) -> Done {
        Done { output: failure.report().trim_end().to_owned(), exit: failure.exit() as i32 }
    }
}

fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(Exit::Failed as i32)
}

/// Splits a line into words as the shell does. Fails if it isn't exactly one command that a page may run.
fn check(line: &str) -> Result<(Vec<String>, Cli), Done> {
    let commands = words::split(line).map_err(|failure| Done::failed(&failure))?;
    let [words] = &commands[..] else {
        return Err(Done::failed(&Failure::usage("one command at a time")));
    };
    let words = match &words[..] {
        [first, rest @ ..] if first == "kvctl" => rest,
        words => words,
    };
    let cli = Cli::try_parse_from([&["kvctl".to_owned()], words].concat()).map_err(|error| {
        if error.use_stderr() {
            Done { output: usage::text(error, words), exit: Exit::Usage as i32 }
        } else {
            // The user asked for help.
            Done { output: error.render().to_string(), exit: Exit::Done as i32 }
        }
    })?;
    match refusal(&cli) {
        None => Ok((words.to_vec(), cli)),
        Some(failure) => Err(Done::failed(&failure)),
    }
}

/// Returns why a page may not run this command.
fn refusal(cli: &Cli) -> Option<Failure> {
    let Flags { endpoints, cacert, cert, key, token_file, .. } = &cli.flags;
    if !endpoints.is_empty() || [cacert, cert, key, token_file].into_iter().any(Option::is_some) {
        return Some(not_here("the console connects only to its own cluster"));
    }
    let is_allowed = match &cli.command {
        Command::Put(args) => args.write.is_inline(),
        Command::Append(args) => args.is_inline(),
        Command::Cas(args) => args.is_inline(),
        Command::Mput(args) => args.is_inline(),
        Command::Txn(args) => args.is_inline(),
        Command::Get(args) => !args.scan.source.writes_file(),
        Command::Scan(args) => !args.flags.source.writes_file(),
        Command::Del(_)
        | Command::Incr(_)
        | Command::Mget(_)
        | Command::Swap(_)
        | Command::Locate(_)
        | Command::Status(_)
        | Command::Health(_)
        | Command::Migration(_)
        | Command::Fault(_)
        | Command::Group(_)
        | Command::Shard(_)
        | Command::Node(_)
        | Command::Member(MemberCommand::TransferLeader { .. }) => true,
        _ => {
            return Some(not_here("this command isn't available in the console").hint(COMMANDS));
        }
    };
    (!is_allowed).then(|| not_here("the console can't use files or stdin"))
}

fn not_here(why: &str) -> Failure {
    Failure::new(Exit::NotAllowed, "NOT_ALLOWED", why).hint("the shell of `kvctl demo` runs all commands")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(line: &str, why: &str) {
        let refused = check(line).map(drop).unwrap_err();
        assert!(refused.exit != 0 && refused.output.contains(why), "{line}: {refused:?}");
    }

    #[test]
    fn a_page_runs_the_commands_of_its_buttons() {
        for line in [
            "fault kill --node 1",
            "fault partition '1|2,3'",
            "group join 3 1 2 3",
            "shard move 82 --to 3",
            "member transfer-leader --group 1",
            "txn -c 'incr try/left -1; incr try/right 1'",
            "txn list",
            "status",
            "health",
            "migration list",
            "node drain 1",
            "fault kill leader --group g2",
            "fault partition 'n1|n2,n3'",
            "kvctl put k7 '<b>'",
            "put stock -5",
            "mput a=1 b=2",
            "cas --absent lock me",
            "-o json get @key",
        ] {
            let (words, _) = check(line).unwrap_or_else(|refused| panic!("{line}: {refused:?}"));
            assert_ne!(words[0], "kvctl");
        }
        assert_eq!(check("put 'a b' \"c\"").unwrap().0, ["put", "a b", "c"]);
    }

    #[test]
    fn a_page_reads_and_writes_no_files() {
        for line in [
            "put a @secret",
            "put a -",
            "append a @secret",
            "cas a @secret b",
            "cas a b @secret",
            "cas --absent a -",
            "mput a=1 b=@secret",
            "txn",
            "txn -",
            "scan --snapshot --cursor file",
            "get --prefix a --snapshot --cursor file",
            "txn file.txn",
            "txn -c 'put a @secret'",
            "txn -c 'put a \"@secret\"'",
            "txn --script='then: put a 1; put b -'",
            "txn -c 'put a b # comment\nput c @secret'",
        ] {
            refused(line, "can't use files");
        }
        for line in ["--token-file secret get a", "get a --cacert secret", "-e 10.0.0.1:7101 get a"] {
            refused(line, "only to its own cluster");
        }
    }

    #[test]
    fn other_commands_are_refused() {
        for line in
            ["export", "import a.tsv", "demo", "shell", "console --record x", "bench", "check linearizable"]
        {
            refused(line, "isn't available in the console");
        }
        refused("put a 1; put b 2", "one command at a time");
        refused("", "one command at a time");
        refused("put 'a", "isn't closed");
        refused("nonsense", "unrecognized subcommand");
        assert_eq!(check("put --help").map(drop).unwrap_err().exit, 0);
    }
}
