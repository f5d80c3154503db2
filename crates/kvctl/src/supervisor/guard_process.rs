//! The guard as `kvctl` sees it: starts it, and takes over if it is killed.

use std::ffi::OsString;
use std::io::{self, PipeWriter};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cmdline::job_control::with_stops_blocked;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, waitpgid, waitpid};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::protocol::{Link, Order, Report};
use super::{descendants, guard};

/// The name of the guard in `ps`. It differs from that of `kvctl`, so that `pkill kvctl` spares the guard.
const NAME: &str = "synod-guard";
/// This program on Linux. Unlike its path, this name stays valid when an upgrade replaces the file.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// Pause between two rounds of killing.
const KILL_EVERY: Duration = Duration::from_millis(10);

/// A running guard. Dropping it kills the job.
pub(super) struct GuardProcess {
    process: Child,
    link: Link,
    /// The descendants that `kvctl` had before, such as the nodes of a demo.
    unrelated: Vec<Pid>,
    /// Whether `kvctl` had no child before.
    was_childless: bool,
}

impl GuardProcess {
    pub(super) fn start(
        command: &[OsString],
        environment: &[(&str, Option<OsString>)],
        stdin: BorrowedFd<'_>,
    ) -> io::Result<GuardProcess> {
        let was_childless = !descendants::has_children();
        let unrelated = if was_childless { None } else { descendants::list(&[]) };
        let unrelated = unrelated.into_iter().flatten().map(|process| process.pid).collect();
        let (own_end, other_end) = UnixStream::pair()?;
        let link = Link::to_guard(own_end, stdin)?;
        let mut guard = Command::new(own_program());
        guard.arg0(NAME).arg(guard::ARGUMENT).args(command).stdin(OwnedFd::from(other_end)).process_group(0);
        for (name, value) in environment {
            match value {
                Some(value) => guard.env(name, value),
                None => guard.env_remove(name),
            };
        }
        let process = with_stops_blocked(|| guard.spawn())?;
        descendants::adopt_orphans(true);
        Ok(GuardProcess { process, link, unrelated, was_childless })
    }

    /// Sends an order, and continues the guard in case somebody has stopped it.
    pub(super) async fn send(&mut self, order: Order) {
        self.link.send(order).await;
        if let Some(pid) = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _gone = kill_process(pid, Signal::CONT);
        }
    }

    /// Returns the next report, or `None` if the guard has ended.
    pub(super) async fn receive(&mut self) -> Option<Report> {
        self.link.receive().await
    }

    /// Ends the guard. Processes that the command has left behind run on.
    pub(super) async fn dismiss(mut self) {
        descendants::adopt_orphans(false);
        self.send(Order::Dismiss).await;
        let _ended = self.process.wait().await;
    }

    /// Kills the job of a guard that has ended. Its processes now descend from `kvctl`.
    pub(super) async fn kill_orphans(mut self, group: Option<Pid>) {
        // Errors say that a process has ended, or isn't a child.
        let _ended = self.process.kill().await;
        loop {
            let pids: Vec<Pid> = match descendants::list(&self.unrelated) {
                Some(processes) => processes.iter().map(|process| process.pid).collect(),
                None if self.was_childless => descendants::find_child().into_iter().collect(),
                None => Vec::new(),
            };
            let group = group.filter(|group| kill_process_group(*group, Signal::KILL).is_ok());
            if pids.is_empty() && group.is_none() {
                return;
            }
            for pid in &pids {
                let _gone = kill_process(*pid, Signal::KILL);
            }
            sleep(KILL_EVERY).await;
            for pid in pids {
                let _other = waitpid(Some(pid), WaitOptions::NOHANG);
            }
            while group.is_some_and(|group| matches!(waitpgid(group, WaitOptions::NOHANG), Ok(Some(_)))) {}
        }
    }
}

impl Drop for GuardProcess {
    fn drop(&mut self) {
        descendants::adopt_orphans(false);
    }
}

/// A shell that kills a process group when `kvctl` ends. It covers the case that `kvctl` and its guard are killed
/// together, which happens easily because they run the same file.
pub(super) struct Backstop {
    shell: Child,
    _pipe: PipeWriter,
}

impl Backstop {
    /// Returns `None` if there is no shell.
    pub(super) fn start(group: Pid) -> Option<Backstop> {
        const SCRIPT: &str = r#"trap '' HUP INT TERM TSTP TTIN TTOU; read -r line; kill -s KILL -- "-$0""#;
        let (input, pipe) = io::pipe().ok()?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, &group.as_raw_nonzero().to_string()]).env_clear().process_group(0);
        shell.stdin(input).stdout(Stdio::null()).stderr(Stdio::null());
        Some(Backstop { shell: with_stops_blocked(|| shell.spawn()).ok()?, _pipe: pipe })
    }

    /// Ends the shell, and leaves the group alone.
    pub(super) async fn dismiss(mut self) {
        let _ended = self.shell.kill().await;
    }
}

fn own_program() -> PathBuf {
    if Path::new(OWN_PROGRAM).exists() {
        return OWN_PROGRAM.into();
    }
    std::env::current_exe().unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into())
}
