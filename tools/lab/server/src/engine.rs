//! Answers requests in child processes, so that a panic, an endless command or a seeded bug affects nothing else.
//!
//! Requests and responses are lines. A child that has answered is used again, because it has the checkpoints of Play.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

/// The flag that makes this program a child.
pub(crate) const CHILD_FLAG: &str = "answer-stdin";
/// Maximum time for a request. The engine isn't optimized here, so it gets more time than on the site.
const TIME_MAX: Duration = Duration::from_secs(20);
/// Maximum number of children at a time.
const CHILDREN_MAX: usize = 4;
/// Maximum size of a child's address space.
const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// Starts the children.
pub(crate) struct Engine {
    program: PathBuf,
    args: Vec<OsString>,
    time_max: Duration,
    children: Semaphore,
    idle: Mutex<Vec<Child>>,
}

impl Engine {
    /// Creates an engine. `attached` is the command of a learner's program, or empty.
    pub(crate) fn new(attached: &[OsString]) -> Result<Engine> {
        Ok(Engine {
            program: std::env::current_exe().context("cannot find this program's file")?,
            args: [&[format!("--{CHILD_FLAG}").into(), "--".into()], attached].concat(),
            time_max: TIME_MAX,
            children: Semaphore::new(CHILDREN_MAX),
            idle: Mutex::default(),
        })
    }

    /// Returns the response, or an error for the user. Dropping the future kills the child.
    pub(crate) async fn answer(&self, request: &[u8]) -> Result<Vec<u8>> {
        let _permit = self.children.acquire().await?;
        let Ok(response) = timeout(self.time_max, self.ask_child(request)).await else {
            bail!("The engine was stopped after {} seconds. Try a shorter script.", self.time_max.as_secs());
        };
        response
    }

    async fn ask_child(&self, request: &[u8]) -> Result<Vec<u8>> {
        let idle = self.idle.lock().await.pop().take_if(|child| matches!(child.try_wait(), Ok(None)));
        let mut child = idle.map_or_else(|| self.start_child(), Ok)?;
        // JSON treats both line ends alike.
        let line: Vec<u8> =
            request.iter().map(|byte| if *byte == b'\n' { b'\r' } else { *byte }).chain([b'\n']).collect();
        let mut response = Vec::new();
        if let Some((stdin, stdout)) = child.stdin.as_mut().zip(child.stdout.as_mut()) {
            // If the child ends before it has read everything, its output has the reason.
            let _ = stdin.write_all(&line).await;
            BufReader::new(stdout).read_until(b'\n', &mut response).await?;
        }
        if response.pop() == Some(b'\n') {
            self.idle.lock().await.push(child);
            return Ok(response);
        }
        let output = child.wait_with_output().await?;
        match String::from_utf8_lossy(&output.stderr).trim() {
            "" => bail!("The engine stopped ({}).", output.status),
            message => bail!("The engine stopped: {message}"),
        }
    }

    fn start_child(&self) -> Result<Child> {
        let mut command = Command::new(&self.program);
        command.args(&self.args).env("RUST_BACKTRACE", "0").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("The engine didn't start. Start `cargo lab` again")
    }
}

/// Answers the requests on stdin, as a child.
pub(crate) fn answer_stdin(attached: &[OsString]) -> Result<()> {
    // macOS may refuse this limit. A program would inherit it, and runtimes such as Node.js reserve more.
    #[cfg(unix)]
    if attached.is_empty() {
        let _ = rlimit::Resource::AS.set(MEMORY_BYTES_MAX, MEMORY_BYTES_MAX);
    }
    std::panic::set_hook(Box::new(|panic| eprintln!("{}", panic.payload_as_str().unwrap_or("a panic"))));
    let (sender, requests) = std::sync::mpsc::sync_channel(1);
    // This thread ends a child whose server was killed, even during an endless command.
    std::thread::spawn(move || {
        let _ = io::stdin().lines().try_for_each(|line| sender.send(line));
        std::process::exit(0)
    });
    for request in requests {
        writeln!(io::stdout(), "{}", answer(&request?, attached))?;
    }
    Ok(())
}

fn answer(request: &str, attached: &[OsString]) -> String {
    #[cfg(unix)]
    if !attached.is_empty() {
        // Each request starts the program again, so that an edit counts.
        return lab::answer_attached(request, Box::new(exercise::process::Process::new(attached.to_vec())));
    }
    lab::answer(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs each request as a shell script, with room for one child.
    fn answers<const N: usize>(time_max: Duration, requests: [&str; N]) -> [String; N] {
        let engine = Engine {
            program: "sh".into(),
            args: Vec::new(),
            time_max,
            children: Semaphore::new(1),
            idle: Mutex::default(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        requests.map(|request| match runtime.block_on(engine.answer(request.as_bytes())) {
            Ok(response) => String::from_utf8(response).unwrap(),
            Err(error) => error.to_string(),
        })
    }

    #[test]
    fn a_failed_child_is_reported_and_the_next_one_answers() {
        let requests = ["echo no quorum >&2; exit 101", "exit 3", "echo fine"];
        let expected = ["The engine stopped: no quorum", "The engine stopped (exit status: 3).", "fine"];
        assert_eq!(answers(Duration::from_secs(600), requests), expected);
    }

    #[test]
    fn a_child_that_has_answered_is_used_again() {
        assert_eq!(answers(Duration::from_secs(600), ["kept=1; echo", "echo $kept"]), ["", "1"]);
    }

    #[test]
    fn an_endless_child_is_stopped_and_frees_its_slot() {
        for answer in answers(Duration::from_millis(50), ["exec sleep 600"; 2]) {
            assert!(answer.starts_with("The engine was stopped after"), "{answer}");
        }
    }
}
