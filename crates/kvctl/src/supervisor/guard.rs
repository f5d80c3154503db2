//! The guard: a process between `kvctl` and its command, which outlives both.
//!
//! It kills the command and all its descendants if `kvctl` ends, or if `kvctl` doesn't move the deadline in time. It has
//! a process group of its own, so whatever stops or kills the group of `kvctl` doesn't reach it.
//!
//! A job may contain another `kvctl` with a guard. That guard is never stopped, since it has a deadline of its own. It
//! gets SIGTSTP and stops its own job, which only its own `kvctl` continues.

use std::env;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use cmdline::job_control::unblock_stops;
use connections::shutdown::ShutdownSignals;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::time::{sleep, timeout};

use super::descendants;
use super::protocol::{Link, Order, Report, now};
use super::signals::{PASSED, STOPS};
use crate::failure::Failure;
use crate::output::{self, Format};

/// The first argument of a guard. The command follows.
pub(super) const ARGUMENT: &str = "--guard-of";
/// Maximum time between two readings of the clock. Timers stand still while the machine sleeps.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Pause after the first round of killing. It doubles with each round, since some processes can't be killed.
const KILL_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause between two rounds of killing.
const KILL_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The state of a guard whose command has started.
struct Guard {
    link: Link,
    /// The command, until it has ended.
    command: Option<Pid>,
    /// The process group of the command, until it is empty. Its number may then be reused.
    group: Option<Pid>,
    deadline: Option<Duration>,
    is_subreaper: bool,
    /// Whether `kvctl` has stopped the processes.
    is_suspended: bool,
}

/// If this process is a guard, runs it and returns its exit code.
pub(crate) fn run_if_guard() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    arguments.next().filter(|first| first == ARGUMENT)?;
    let program = arguments.next()?;
    let arguments = arguments.collect::<Vec<_>>();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Some(match runtime.and_then(|runtime| runtime.block_on(run(&program, &arguments))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            ExitCode::from(output::failure(&Failure::local("cannot start the guard", &error), Format::Text))
        }
    })
}

async fn run(program: &OsString, arguments: &[OsString]) -> io::Result<()> {
    // A service manager signals all processes of a service, and the guard must survive that. Unlike ignored signals,
    // handlers don't reach the command.
    let _survived =
        ShutdownSignals::of(&[&[Signal::INT, Signal::TERM, Signal::HUP][..], &PASSED, &STOPS].concat())?;
    let changes = ShutdownSignals::children()?;
    let suspends = ShutdownSignals::of(&[Signal::TSTP])?;
    unblock_stops()?;
    let (mut link, stdin) = Link::to_kvctl(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let Some(Order::Start { deadline, can_lend_terminal }) = link.receive().await else { return Ok(()) };
    // The command asks for the terminal by stopping. An interactive shell ignores these signals within `$(...)`.
    let reset: &[Signal] = if can_lend_terminal { &[Signal::TTIN, Signal::TTOU] } else { &[] };
    let _reset = ShutdownSignals::even_if_ignored(reset)?;
    let is_subreaper = descendants::adopt_orphans(true);
    let mut guard = Guard { link, command: None, group: None, deadline, is_subreaper, is_suspended: false };
    let report = if guard.is_expired() {
        Report::Expired
    } else {
        match spawn(program, arguments, stdin) {
            Ok(pid) => {
                guard.command = Some(pid);
                guard.group = Some(pid);
                Report::Started(pid.as_raw_nonzero().get())
            }
            Err(error) => Report::Failed(error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())),
        }
    };
    guard.link.send(report).await;
    guard.serve(changes, suspends).await;
    Ok(())
}

/// Starts the command as the leader of a new process group.
fn spawn(program: &OsString, arguments: &[OsString], stdin: OwnedFd) -> io::Result<Pid> {
    let start = |command: &mut Command| {
        let child = command.args(arguments).stdin(stdin.try_clone()?).process_group(0).spawn();
        child.map(|child| Pid::from_child(&child))
    };
    match start(&mut Command::new(program)) {
        // As with execvp(3), a script without `#!` is for the shell.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            start(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).arg(program))
        }
        started => started,
    }
}

impl Guard {
    /// Follows orders until all processes have ended, or until `kvctl` dismisses the guard.
    async fn serve(&mut self, mut changes: ShutdownSignals, mut suspends: ShutdownSignals) {
        let mut suspensions = 0;
        while self.enforce_deadline().await {
            let left = self.deadline.map_or(CHECK_EVERY, |deadline| deadline.saturating_sub(now()));
            let order = tokio::select! {
                biased;
                () = suspends.any() => {
                    self.suspend();
                    suspensions += 1;
                    self.link.send(Report::Suspended).await;
                    continue;
                }
                order = self.link.receive() => order.unwrap_or(Order::Kill),
                () = changes.any() => continue,
                () = sleep(left.min(CHECK_EVERY)) => continue,
            };
            match order {
                Order::Deadline(deadline) => self.deadline = Some(deadline),
                Order::Pass(number) => self.pass(number),
                Order::Signal(number) => self.signal_all(number),
                Order::SignalOthers(number) => {
                    if let Some(signal) = Signal::from_named_raw(number) {
                        descendants::signal(self.group, None, signal, &[]);
                    }
                }
                Order::Suspend => self.suspend(),
                Order::Resume { suspensions: seen } if seen < suspensions || self.is_expired() => {}
                Order::Resume { .. } => {
                    self.is_suspended = false;
                    let guards = descendants::topmost_with(ARGUMENT);
                    descendants::signal(self.group, Some(Signal::CONT), Signal::CONT, &guards);
                }
                Order::Kill => self.kill_all().await,
                Order::Dismiss => return,
                Order::Start { .. } => {}
            }
        }
        self.link.send(Report::Gone).await;
        // Closing the socket with unread orders could destroy the last reports.
        while self.link.receive().await.is_some_and(|order| !matches!(order, Order::Dismiss)) {}
    }

    /// Kills all processes if the deadline has passed. Returns whether any process is left.
    async fn enforce_deadline(&mut self) -> bool {
        if self.collect().await && self.is_expired() {
            self.link.send(Report::Expired).await;
            self.kill_all().await;
        }
        self.collect().await
    }

    fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| now() >= deadline)
    }

    /// Collects the status of children that have ended or stopped. Returns whether any process is left.
    async fn collect(&mut self) -> bool {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if Some(pid) != self.command {
                continue;
            }
            match status.stopping_signal() {
                Some(_) if self.is_suspended => {}
                Some(signal) => self.link.send(Report::Stopped(signal)).await,
                None => {
                    self.command = None;
                    self.link.send(Report::Exited(status.as_raw())).await;
                }
            }
        }
        self.group = self.group.filter(|group| descendants::exists(*group));
        descendants::has_children() || !self.is_subreaper && self.group.is_some()
    }

    fn suspend(&mut self) {
        self.is_suspended = true;
        let guards = descendants::topmost_with(ARGUMENT);
        // An orphaned process group would discard SIGTSTP.
        descendants::signal(self.group, Some(Signal::TSTP), Signal::STOP, &guards);
        for guard in guards {
            let _gone = kill_process(guard, Signal::TSTP);
        }
    }

    fn pass(&self, number: i32) {
        match (self.command, Signal::from_named_raw(number)) {
            (Some(command), Some(signal)) => {
                let _gone = kill_process(command, signal);
            }
            _ => self.signal_all(number),
        }
    }

    fn signal_all(&self, number: i32) {
        if let Some(signal) = Signal::from_named_raw(number) {
            descendants::signal(self.group, Some(signal), signal, &[]);
        }
    }

    /// Kills in rounds, because a process may start another one just before it is killed.
    async fn kill_all(&mut self) {
        let must_search = self.is_subreaper && descendants::list(&[]).is_none();
        let mut pause = KILL_PAUSE_MIN;
        loop {
            self.signal_all(Signal::KILL.as_raw());
            if must_search && let Some(child) = descendants::find_child() {
                let _gone = kill_process(child, Signal::KILL);
            }
            let _elapsed = timeout(pause, self.link.drain()).await;
            // Without a process table, each round finds only one child.
            if !must_search {
                pause = (pause * 2).min(KILL_PAUSE_MAX);
            }
            if !self.collect().await {
                return;
            }
        }
    }
}
