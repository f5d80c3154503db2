//! Runs the command of `lock`, `elect` or `watch`. A job is that command with all its descendants.
//!
//! `kvctl` starts a guard, and the guard starts the command. Each of the three has its own process group. `kvctl`
//! passes signals on, lends the terminal, and suspends the job with itself. The job doesn't outlive its claim:
//!
//! - If `kvctl` is stopped or killed, the guard kills the job.
//! - If the guard is stopped, `kvctl` continues it. If the guard is killed, `kvctl` kills the job.
//! - A suspended job continues only after the cluster has confirmed the claim.

mod descendants;
mod foreground;
mod guard;
mod guard_process;
mod program;
mod protocol;
mod signals;

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::Pin;
use std::process::ExitStatus;
use std::time::Duration;

use client::Claim;
use cmdline::job_control::own_group;
use connections::launcher::process::exit_code;
use connections::shutdown::{self, ShutdownSignals};
use rustix::process::{Pid, Signal, getpid, kill_current_process_group, kill_process, kill_process_group};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, sleep_until};

use crate::failure::{Exit, Failure};
use crate::output::{Format, message_in_background, progress_is_seen, quoted};
use crate::terminal;
use foreground::Loan;
pub(crate) use foreground::is_pipe;
pub(crate) use guard::run_if_guard;
use guard_process::{Backstop, GuardProcess};
pub(crate) use program::check;
use protocol::{Order, Report};
use signals::{JobSignals, STOPS};

/// How long a job has to end by itself after a signal.
const GRACE: Duration = Duration::from_secs(10);
/// How long a further signal counts as a copy of the first. timeout(1) signals both its child and its process group.
const DUPLICATE_WITHIN: Duration = Duration::from_millis(100);
/// Interval between two deadlines that the guard receives.
const DEADLINE_EVERY: Duration = Duration::from_millis(250);
/// Interval between two searches for a process that waits for the terminal.
const SEARCH_EVERY: Duration = Duration::from_millis(500);
/// Pause after a confirmation of the claim has failed.
const CONFIRM_RETRY: Duration = Duration::from_millis(100);

/// The command to run.
pub(crate) struct Job<'a> {
    /// The program and its arguments.
    pub(crate) command: &'a [OsString],
    /// Variables to set, or to remove.
    pub(crate) environment: &'a [(&'a str, Option<OsString>)],
    pub(crate) stdin: BorrowedFd<'a>,
    /// The claim that the job needs. With a claim, the job lasts until all its processes have ended, and SIGHUP is only
    /// passed on. Without one, it lasts as long as the command, and SIGHUP ends it.
    pub(crate) claim: Option<&'a Claim>,
    /// The format of errors. With JSON, there are no notices.
    pub(crate) format: Format,
}

/// The result of a job.
pub(crate) struct Ended {
    /// The exit code of the command, as a shell reports it.
    pub(crate) code: u8,
    /// Whether a signal has asked `kvctl` to end.
    pub(crate) is_interrupted: bool,
    /// Whether the job was ended because its claim was at risk or lost.
    pub(crate) is_lost: bool,
    /// Whether Ctrl-C has reached only the job, although other processes share the group of `kvctl`.
    must_forward_interrupt: bool,
}

impl Ended {
    /// Passes Ctrl-C on to the script that called `kvctl`, if it didn't have the terminal. Call this after the cleanup.
    pub(crate) fn interrupt_caller(&self) {
        if self.must_forward_interrupt {
            let _alone = kill_current_process_group(Signal::INT);
        }
    }
}

/// The state of a running job.
struct Supervisor<'a> {
    job: &'a Job<'a>,
    guard: GuardProcess,
    backstop: Option<Backstop>,
    /// The process group of the command, once it has started.
    group: Option<Pid>,
    terminal: Option<Loan>,
    /// The result of the command. Other processes of the job may still run.
    status: Option<io::Result<ExitStatus>>,
    /// The signals that the command has been passed.
    passed: Vec<Signal>,
    phase: Phase,
    /// Completes when a suspended job may continue.
    confirmation: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    /// Number of times that the guard has reported [`Report::Suspended`].
    suspensions: u64,
    /// The time at which a signal first asked `kvctl` to end.
    interrupted: Option<Instant>,
    has_reported_leftovers: bool,
    is_lost: bool,
    must_forward_interrupt: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The job was told to end, and is killed at this time.
    Ending(Instant),
    Killed,
}

/// Runs a job until it has ended.
pub(crate) async fn run(job: &Job<'_>, stops: &mut ShutdownSignals) -> Result<Ended, Failure> {
    let failed = |error| Failure::local("cannot start the guard of the command", &error);
    let mut signals = JobSignals::new().map_err(failed)?;
    let mut guard = GuardProcess::start(job.command, job.environment, job.stdin).map_err(failed)?;
    guard
        .send(Order::Start { deadline: job.claim.map(deadline), can_lend_terminal: terminal::is_ours() })
        .await;
    let mut supervisor = Supervisor {
        job,
        guard,
        backstop: None,
        group: None,
        terminal: None,
        status: None,
        passed: Vec::new(),
        phase: Phase::Running,
        confirmation: None,
        suspensions: 0,
        interrupted: None,
        is_lost: false,
        has_reported_leftovers: false,
        must_forward_interrupt: false,
    };
    let has_guard = supervisor.supervise(stops, &mut signals).await;
    supervisor.finish(has_guard).await
}

impl Supervisor<'_> {
    /// Handles events until the job has ended. Returns `false` if the guard has ended first.
    async fn supervise(&mut self, stops: &mut ShutdownSignals, signals: &mut JobSignals) -> bool {
        let claim = self.job.claim;
        let mut ticks = interval(DEADLINE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut searches = interval_at(Instant::now() + SEARCH_EVERY, SEARCH_EVERY);
        searches.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (is_killed, kill_at) = match self.phase {
                Phase::Running => (false, None),
                Phase::Ending(at) => (false, Some(at)),
                Phase::Killed => (true, None),
            };
            tokio::select! {
                biased;
                report = self.guard.receive() => match report {
                    None => return false,
                    Some(Report::Gone) => return true,
                    Some(report) => self.on_report(report).await,
                },
                () = maybe(claim.map(Claim::lost)), if !is_killed => self.on_lost().await,
                () = maybe(claim.map(Claim::at_risk)), if !is_killed && !self.is_lost => self.on_risk().await,
                () = maybe(kill_at.map(sleep_until)) => self.kill().await,
                signal = stops.next() => self.on_shutdown(signal).await,
                signal = signals.next() => self.on_signal(signal).await,
                () = maybe(self.confirmation.as_mut()) => self.resume().await,
                _ = ticks.tick(), if claim.is_some() => self.move_deadline().await,
                _ = searches.tick(), if self.confirmation.is_none() => self.lend_if_awaited(),
            }
            if claim.is_none() && self.status.is_some() && self.phase == Phase::Running {
                return true;
            }
        }
    }

    async fn finish(self, has_guard: bool) -> Result<Ended, Failure> {
        let Supervisor {
            job, guard, backstop, group, terminal, status, is_lost, must_forward_interrupt, ..
        } = self;
        if let Some(backstop) = backstop {
            backstop.dismiss().await;
        }
        if has_guard {
            guard.dismiss().await
        } else {
            guard.kill_orphans(group).await
        }
        drop(terminal);
        let code = match status {
            Some(Err(error)) => program::report_failed_start(&job.command[0], &error, job.format),
            Some(Ok(status)) if has_guard => exit_code(status),
            None if has_guard => Exit::Failed as u8,
            Some(Ok(_)) | None => {
                let message = "the guard process was killed, so the command was killed, too";
                return Err(Failure::new(Exit::Failed, "GUARD_KILLED", message));
            }
        };
        Ok(Ended { code, is_interrupted: self.interrupted.is_some(), is_lost, must_forward_interrupt })
    }

    async fn on_report(&mut self, report: Report) {
        match report {
            Report::Started(pid) => {
                self.group = Pid::from_raw(pid);
                if self.job.claim.is_some() {
                    self.backstop = self.group.and_then(Backstop::start);
                }
                self.offer_terminal();
            }
            Report::Failed(error) => self.status = Some(Err(io::Error::from_raw_os_error(error))),
            Report::Stopped(signal) => self.on_stopped(Signal::from_named_raw(signal)).await,
            Report::Suspended => {
                self.suspensions += 1;
                self.confirm_anew();
            }
            Report::Exited(status) => self.on_exited(ExitStatus::from_raw(status)).await,
            Report::Expired => (self.is_lost, self.phase) = (true, Phase::Killed),
            Report::Gone => {}
        }
    }

    async fn on_exited(&mut self, status: ExitStatus) {
        self.status = Some(Ok(status));
        let signal = status.signal().and_then(Signal::from_named_raw);
        let had_terminal = self.take_terminal(signal.is_some());
        if self.phase != Phase::Running {
            return;
        }
        match signal {
            // The terminal has sent it to the group of the command, but not to `kvctl`.
            Some(signal @ (Signal::INT | Signal::QUIT)) if had_terminal => {
                shutdown::record(signal);
                self.must_forward_interrupt = signal == Signal::INT && own_group() != Some(getpid());
                self.interrupt(Order::SignalOthers(signal.as_raw())).await;
            }
            Some(signal) if self.passed.contains(&signal) => {
                self.interrupt(Order::Signal(signal.as_raw())).await
            }
            Some(_) | None => {}
        }
    }

    /// Handles a stop of the command that `kvctl` hasn't ordered.
    async fn on_stopped(&mut self, signal: Option<Signal>) {
        let has_terminal = self.terminal.as_ref().is_some_and(Loan::is_current);
        match signal {
            Some(signal @ (Signal::TTIN | Signal::TTOU)) => {
                if !has_terminal {
                    self.lend_terminal();
                }
                if self.terminal.is_some() {
                    self.confirm();
                } else if foreground::has_job_control() {
                    let _alone = kill_current_process_group(signal);
                } else if self.phase == Phase::Running && foreground::is_abandoned() {
                    self.end(Order::Signal(Signal::TERM.as_raw())).await;
                    if self.job.format != Format::Json {
                        message_in_background(
                            "the command needs the terminal, but can't get it; ending it".to_owned(),
                        )
                        .await;
                    }
                }
            }
            // Ctrl-Z has reached only the job. The user's shell waits until the group of `kvctl` stops, too.
            _ if has_terminal => {
                self.take_terminal(true);
                let _alone = kill_current_process_group(Signal::TSTP);
            }
            // Whoever has stopped the command can continue it. The claim is renewed meanwhile.
            _ => {}
        }
    }

    async fn on_shutdown(&mut self, signal: Signal) {
        if signal == Signal::HUP && self.job.claim.is_some() {
            return self.pass(signal).await;
        }
        match self.interrupted {
            None => self.interrupt(Order::Signal(signal.as_raw())).await,
            Some(first) if first.elapsed() < DUPLICATE_WITHIN => {}
            Some(_) => self.kill().await,
        }
    }

    async fn on_signal(&mut self, signal: Signal) {
        if signal == Signal::WINCH {
            if let Some(group) = self.group.filter(|_| self.status.is_none()) {
                let _gone = kill_process_group(group, signal);
            }
        } else if !STOPS.contains(&signal) {
            self.pass(signal).await;
        } else if signal != Signal::TSTP && (self.take_terminal(false) || terminal::is_ours()) {
            // Another process in the group of `kvctl`, such as a pager, needs the terminal.
            let _alone = kill_current_process_group(Signal::CONT);
        } else {
            self.suspend().await;
        }
    }

    async fn on_risk(&mut self) {
        self.is_lost = true;
        if self.phase == Phase::Running {
            self.end(Order::Signal(Signal::TERM.as_raw())).await;
        }
        self.log("can't be renewed; ending the command").await;
    }

    async fn on_lost(&mut self) {
        self.kill().await;
        if !std::mem::replace(&mut self.is_lost, true) {
            self.log("is lost; killing the command").await;
        }
    }

    async fn move_deadline(&mut self) {
        let Some(claim) = self.job.claim else { return };
        self.guard.send(Order::Deadline(deadline(claim))).await;
        // The number of an empty group may be reused.
        if self.group.is_some_and(|group| !descendants::exists(group)) {
            self.group = None;
            if let Some(backstop) = self.backstop.take() {
                backstop.dismiss().await;
            }
        }
        if let Some(Ok(_)) = self.status
            && self.phase == Phase::Running
            && !std::mem::replace(&mut self.has_reported_leftovers, true)
            && progress_is_seen()
        {
            self.log("is held until the background processes of the command have ended").await;
        }
    }

    async fn pass(&mut self, signal: Signal) {
        if !self.passed.contains(&signal) {
            self.passed.push(signal);
        }
        self.guard.send(Order::Pass(signal.as_raw())).await;
    }

    /// Ends the job because `kvctl` is to end.
    async fn interrupt(&mut self, order: Order) {
        self.interrupted = Some(Instant::now());
        self.end(order).await;
    }

    /// Asks the processes to end, with an order that signals them.
    async fn end(&mut self, order: Order) {
        if self.phase == Phase::Running {
            self.phase = Phase::Ending(Instant::now() + GRACE);
        }
        self.guard.send(order).await;
        // A stopped process handles no signal.
        self.confirm();
    }

    async fn kill(&mut self) {
        self.phase = Phase::Killed;
        self.confirmation = None;
        self.guard.send(Order::Kill).await;
    }

    /// Stops the job, and then `kvctl`. The claim isn't renewed until a shell continues `kvctl`.
    async fn suspend(&mut self) {
        if foreground::has_job_control() {
            self.take_terminal(true);
            self.move_deadline().await;
            self.guard.send(Order::Suspend).await;
            let _stopped = kill_process(getpid(), Signal::STOP);
        }
        self.confirm_anew();
    }

    /// Asks the cluster after a stop. An answer from before it would be out of date.
    fn confirm_anew(&mut self) {
        self.confirmation = None;
        self.confirm();
    }

    /// Begins to ask the cluster whether stopped processes may continue.
    fn confirm(&mut self) {
        let claim = self.job.claim;
        let confirmed = async move {
            let Some(claim) = claim else { return };
            while claim.confirm().await != Ok(true) {
                sleep(CONFIRM_RETRY).await;
            }
        };
        if self.phase != Phase::Killed {
            self.confirmation.get_or_insert_with(|| Box::pin(confirmed));
        }
    }

    async fn resume(&mut self) {
        self.confirmation = None;
        self.offer_terminal();
        self.guard.send(Order::Resume { suspensions: self.suspensions }).await;
    }

    /// Lends the terminal if nobody else needs it. A watch keeps it, because it must receive Ctrl-C.
    fn offer_terminal(&mut self) {
        if self.job.claim.is_some() && self.status.is_none() && terminal::is_ours() && foreground::is_alone()
        {
            self.lend_terminal();
        }
    }

    /// Lends the terminal to a process whose stop the guard can't see, such as the child of timeout(1).
    fn lend_if_awaited(&mut self) {
        if terminal::is_ours() && self.group.is_some_and(descendants::awaits_terminal) {
            self.lend_terminal();
            self.confirm();
        }
    }

    fn lend_terminal(&mut self) {
        self.take_terminal(false);
        self.terminal = self.group.and_then(Loan::to);
    }

    /// Takes the terminal back, and returns whether the job had it. Restores its settings if `restores`.
    fn take_terminal(&mut self, restores: bool) -> bool {
        let Some(loan) = self.terminal.take() else { return false };
        let was_current = loan.is_current();
        loan.end(restores);
        was_current
    }

    /// Prints a notice about the claim. A reader of stderr that blocks doesn't block the supervisor.
    async fn log(&self, what: &str) {
        if let Some(claim) = self.job.claim.filter(|_| self.job.format != Format::Json) {
            message_in_background(format!("{} {what}", quoted(claim.name()))).await;
        }
    }
}

/// Returns the time on the guard's clock by which the job must have ended.
fn deadline(claim: &Claim) -> Duration {
    // The clock is read first, so a pause between the two readings only makes the deadline earlier.
    protocol::now() + claim.time_left()
}

/// Waits for the future, or forever if there is none.
async fn maybe(future: Option<impl Future<Output = ()>>) {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
