//! The command that runs while a claim is held. It has a process group of its own, which ends as a whole.

use std::ffi::OsString;
use std::fs;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use client::Claim;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpgrp, kill_current_process_group, kill_process_group,
    test_kill_process_group, waitid,
};
use tokio::process::Child;
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};
use tokio::time::sleep;

use super::guard::Guard;
use crate::context::Context;
use crate::terminal::{self, SavedTerminal};

/// Interval between checks whether all processes of a group have ended.
const GONE_POLL: Duration = Duration::from_millis(100);

/// A running command.
pub(super) struct Job {
    child: Child,
    group: Pid,
    guard: Guard,
    terminal: Option<LentTerminal>,
}

/// The terminal, while the command has it. Dropping it gives the terminal back to `kvctl`.
struct LentTerminal {
    /// Signals that a child process has ended or stopped.
    changes: Signals,
    _settings: SavedTerminal,
}

impl LentTerminal {
    fn new() -> io::Result<LentTerminal> {
        Ok(LentTerminal { changes: signal(SignalKind::child())?, _settings: SavedTerminal::save() })
    }
}

impl Drop for LentTerminal {
    fn drop(&mut self) {
        // If this fails, the terminal is closed.
        let _closed = terminal::give_to(getpgrp());
    }
}

impl Job {
    /// Starts a command with the claim's token in `SYNOD_TOKEN`. It can read from the terminal if `kvctl` could.
    pub(super) fn start(command: &[OsString], token: u64, context: &Context) -> io::Result<Job> {
        // Otherwise Ctrl-Z would stop `kvctl`, but not the command, which would outlive the lock.
        let has_terminal = terminal::is_ours();
        let can_read = if io::stdin().is_terminal() { has_terminal } else { context.stdin_is_free };
        let terminal = has_terminal.then(LentTerminal::new).transpose()?;
        let guard = Guard::start()?;
        let stdin = if can_read { Stdio::inherit() } else { Stdio::null() };
        let child = guard.launch(command, token, stdin, context.is_json())?;
        let id = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let group = id.ok_or_else(|| io::Error::other("the command has no process id"))?;
        let job = Job { child, group, guard, terminal };
        job.go_on();
        Ok(job)
    }

    /// Waits until the command has ended, with all processes that it has left in its group.
    pub(super) async fn ended(&mut self, claim: &Claim) -> io::Result<ExitStatus> {
        loop {
            let Job { child, group, terminal, .. } = self;
            let change = async {
                match terminal {
                    Some(terminal) => terminal.changes.recv().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                status = gone(child, *group) => return status,
                _ = change => self.stop_with_it(claim),
            }
        }
    }

    /// If the user has stopped the command with Ctrl-Z, also stops `kvctl`, so that the user's shell takes over. The
    /// claim isn't renewed meanwhile. If it is lost afterwards, the command doesn't run again.
    fn stop_with_it(&self, claim: &Claim) {
        let stops = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        if !matches!(waitid(WaitId::Pid(self.group), stops), Ok(Some(_))) {
            return;
        }
        let _closed = terminal::give_to(getpgrp());
        let _stopped = kill_current_process_group(Signal::TSTP);
        // The shell has continued `kvctl`.
        if claim.is_held() { self.go_on() } else { self.signal(Signal::KILL) }
    }

    /// Gives the terminal to the command, if `kvctl` has it, and continues the command. It may have been stopped
    /// because it read from the terminal too early.
    fn go_on(&self) {
        if self.terminal.is_some() {
            if terminal::is_ours() {
                let _closed = terminal::give_to(self.group);
            }
            self.signal(Signal::CONT);
        }
    }

    /// Ends all processes of the group. They first get `signal`, and are killed when `patience` is over.
    pub(super) async fn end(
        &mut self,
        signal: Signal,
        patience: impl Future<Output = ()>,
    ) -> io::Result<ExitStatus> {
        self.signal(signal);
        // A stopped process handles no other signal.
        self.signal(Signal::CONT);
        tokio::select! {
            status = gone(&mut self.child, self.group) => return status,
            () = patience => {}
        }
        self.signal(Signal::KILL);
        self.child.wait().await
    }

    fn signal(&self, signal: Signal) {
        // An error says that the group is gone.
        let _gone = kill_process_group(self.group, signal);
    }

    /// Ends the guard.
    pub(super) async fn finish(self) {
        self.guard.dismiss().await;
    }
}

/// Waits until a command and all other processes of its group have ended.
async fn gone(command: &mut Child, group: Pid) -> io::Result<ExitStatus> {
    let status = command.wait().await;
    while runs(group) {
        sleep(GONE_POLL).await;
    }
    status
}

/// Whether a process of the group still runs. Those that have ended may stay as zombies, if their parent doesn't
/// wait for them.
fn runs(group: Pid) -> bool {
    let group_id = group.as_raw_nonzero().to_string();
    let is_of_group = |process: fs::DirEntry| {
        let stat = fs::read_to_string(process.path().join("stat")).unwrap_or_default();
        // After the name come the state, the parent and the group.
        let mut fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
        !matches!(fields.next(), None | Some("Z" | "X")) && fields.nth(1) == Some(group_id.as_str())
    };
    test_kill_process_group(group).is_ok()
        && fs::read_dir("/proc").is_ok_and(|mut all| all.any(|process| process.is_ok_and(is_of_group)))
}
