//! The signals that end a command that must clean up first.
//!
//! A signal that was ignored when `kvctl` started stays ignored, as `nohup` expects. After the cleanup, `kvctl` ends by
//! the signal itself, so that a script that called it ends, too.

use std::future::poll_fn;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::{fs, io};

use cmdline::failure::{Exit, Failure};
use rustix::process::{Signal, getpid};
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a program to end.
const SHUTDOWN: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// The signals that this process has received, as a sum of [`bit`]s.
static RECEIVED: AtomicU64 = AtomicU64::new(0);
/// The signals that were ignored at the start, as a sum of [`bit`]s. It is read before the first handler is installed.
static IGNORED: LazyLock<u64> = LazyLock::new(|| ignored_in_proc().unwrap_or_else(ignored_by_shell));

/// Receives SIGINT, SIGTERM and SIGHUP, or other signals.
pub struct ShutdownSignals(Vec<(Signal, unix::Signal)>);

impl ShutdownSignals {
    /// Receives SIGINT, SIGTERM and SIGHUP, unless they are ignored.
    pub fn new() -> io::Result<ShutdownSignals> {
        ShutdownSignals::of(&SHUTDOWN)
    }

    /// Receives only SIGINT.
    pub fn interrupts() -> io::Result<ShutdownSignals> {
        ShutdownSignals::of(&[Signal::INT])
    }

    /// Receives SIGCHLD, even if it was ignored.
    pub fn children() -> io::Result<ShutdownSignals> {
        ShutdownSignals::even_if_ignored(&[Signal::CHILD])
    }

    /// Receives all these signals. Programs that are started afterwards no longer ignore them.
    pub fn even_if_ignored(signals: &[Signal]) -> io::Result<ShutdownSignals> {
        LazyLock::force(&IGNORED);
        let listen = |signal: &Signal| Ok((*signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        signals.iter().map(listen).collect::<io::Result<_>>().map(ShutdownSignals)
    }

    /// Receives those of these signals that aren't ignored.
    pub fn of(signals: &[Signal]) -> io::Result<ShutdownSignals> {
        let wanted: Vec<_> = signals.iter().copied().filter(|signal| !is_ignored(*signal)).collect();
        ShutdownSignals::even_if_ignored(&wanted)
    }

    /// Waits for the next signal.
    pub async fn any(&mut self) {
        let _signal = self.next().await;
    }

    /// Returns the next signal.
    pub async fn next(&mut self) -> Signal {
        self.next_but(None).await
    }

    /// Waits for a signal other than SIGINT.
    pub async fn but_interrupt(&mut self) {
        let _signal = self.next_but(Some(Signal::INT)).await;
    }

    async fn next_but(&mut self, excluded: Option<Signal>) -> Signal {
        poll_fn(|context| {
            for (signal, receiver) in &mut self.0 {
                if Some(*signal) != excluded && receiver.poll_recv(context).is_ready() {
                    record(*signal);
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Waits for Ctrl-C.
pub async fn interrupt() {
    match ShutdownSignals::interrupts() {
        Ok(mut interrupts) => interrupts.any().await,
        // Without a handler, the signal ends the process.
        Err(_) => std::future::pending().await,
    }
}

/// The failure of a command that a signal has stopped.
pub fn stopped() -> Failure {
    Failure::new(Exit::Interrupted, "INTERRUPTED", "stopped by a signal")
}

/// Whether the signal was ignored when this process started.
pub fn is_ignored(signal: Signal) -> bool {
    *IGNORED & bit(signal) != 0
}

/// Records that a signal was meant for this process.
pub fn record(signal: Signal) {
    RECEIVED.fetch_or(bit(signal), Ordering::Relaxed);
}

/// Ends the process by a signal that it has received, if a shell reports that as this exit code. Otherwise returns.
pub fn end_by_signal(code: u8) {
    let received = RECEIVED.load(Ordering::Relaxed);
    let fits = |signal: &Signal| received & bit(*signal) != 0 && 128 + signal.as_raw() == i32::from(code);
    // The first process of a container can't be ended by its own signal.
    if let Some(signal) = SHUTDOWN.into_iter().find(fits)
        && !getpid().is_init()
    {
        let _unknown = signal_hook::low_level::emulate_default_handler(signal.as_raw());
    }
}

fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

fn ignored_in_proc() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Asks a shell, because `sigaction` needs unsafe code. A shell inherits the ignored signals, and can't trap them.
fn ignored_by_shell() -> u64 {
    const SCRIPT: &str =
        r#"for n; do seen=; trap seen=1 "$n"; kill "-$n" $$; [ "$seen" ] || echo "$n"; done"#;
    let others =
        [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::TSTP, Signal::TTIN, Signal::TTOU];
    let signals = || SHUTDOWN.into_iter().chain(others);
    let number = |signal: Signal| signal.as_raw().to_string();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT, "sh"]).args(signals().map(number)).env_clear().stderr(Stdio::null());
    let output = shell.output().map(|output| output.stdout).unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    signals().filter(|signal| output.lines().any(|line| line == number(*signal))).map(bit).sum()
}
