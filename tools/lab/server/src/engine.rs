//! Answers each request in a child process, so that a panic, an endless command or a seeded bug affects nothing else.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::Semaphore;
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
    args: Vec<String>,
    time_max: Duration,
    children: Semaphore,
}

impl Engine {
    pub(crate) fn new() -> Result<Engine> {
        Ok(Engine {
            program: std::env::current_exe().context("cannot find this program's file")?,
            args: vec![format!("--{CHILD_FLAG}")],
            time_max: TIME_MAX,
            children: Semaphore::new(CHILDREN_MAX),
        })
    }

    /// Returns the response, or an error for the user. Dropping the future kills the child.
    pub(crate) async fn answer(&self, request: &[u8]) -> Result<Vec<u8>> {
        let _permit = self.children.acquire().await?;
        let Ok(output) = timeout(self.time_max, self.run_child(request)).await else {
            bail!("The engine was stopped after {} seconds. Try a shorter script.", self.time_max.as_secs());
        };
        let output = output.context("The engine didn't start. Start `cargo lab` again")?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        match String::from_utf8_lossy(&output.stderr).trim() {
            "" => bail!("The engine stopped ({}).", output.status),
            message => bail!("The engine stopped: {message}"),
        }
    }

    async fn run_child(&self, request: &[u8]) -> io::Result<Output> {
        let mut command = Command::new(&self.program);
        command.args(&self.args).env("RUST_BACKTRACE", "0").kill_on_drop(true);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the child ends before it has read everything, its output has the reason.
            let _ = stdin.write_all(request).await;
        }
        child.wait_with_output().await
    }
}

/// Answers the request on stdin, as a child.
pub(crate) fn answer_stdin() -> Result<()> {
    // The limit on processor time ends a child whose server was killed. macOS may refuse the one on memory.
    #[cfg(unix)]
    for (resource, limit) in
        [(rlimit::Resource::CPU, 2 * TIME_MAX.as_secs()), (rlimit::Resource::AS, MEMORY_BYTES_MAX)]
    {
        let _ = resource.set(limit, limit);
    }
    std::panic::set_hook(Box::new(|panic| eprintln!("{}", panic.payload_as_str().unwrap_or("a panic"))));
    let request = io::read_to_string(io::stdin())?;
    Ok(io::stdout().write_all(lab::answer(&request).as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs each request as a shell script, with room for one child.
    fn answers<const N: usize>(time_max: Duration, requests: [&str; N]) -> [String; N] {
        let engine = Engine { program: "sh".into(), args: Vec::new(), time_max, children: Semaphore::new(1) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        requests.map(|request| match runtime.block_on(engine.answer(request.as_bytes())) {
            Ok(response) => String::from_utf8(response).unwrap(),
            Err(error) => error.to_string(),
        })
    }

    #[test]
    fn a_failed_child_is_reported_and_the_next_one_answers() {
        let requests = ["echo no quorum >&2; exit 101", "exit 3", "printf fine"];
        let expected = ["The engine stopped: no quorum", "The engine stopped (exit status: 3).", "fine"];
        assert_eq!(answers(Duration::from_secs(600), requests), expected);
    }

    #[test]
    fn an_endless_child_is_stopped_and_makes_room() {
        for answer in answers(Duration::from_millis(50), ["exec sleep 600"; 2]) {
            assert!(answer.starts_with("The engine was stopped after"), "{answer}");
        }
    }
}
