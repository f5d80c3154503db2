//! The signals that `kvctl` catches only while a job runs. At other times they have their default action.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use connections::shutdown::{self, ShutdownSignals};
use rustix::process::{Signal, getpid};

/// The signals that are passed to the command. It decides what they mean.
pub(super) const PASSED: [Signal; 4] = [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];
/// The signals of job control that stop a process.
pub(super) const STOPS: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// Whether no job runs. A handler can't be removed, so it performs the default action while this is set.
static IS_IDLE: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let is_idle = Arc::new(AtomicBool::new(false));
    // Signals have no default action in the first process of a container.
    let has_default = |signal: &Signal| !shutdown::is_ignored(*signal) && !getpid().is_init();
    for signal in PASSED.into_iter().chain(STOPS).filter(has_default) {
        // If this fails, so does `JobSignals::new`.
        let _failed = signal_hook::flag::register_conditional_default(signal.as_raw(), Arc::clone(&is_idle));
    }
    is_idle
});

/// Receives [`PASSED`], [`STOPS`] and SIGWINCH.
pub(super) struct JobSignals(ShutdownSignals);

impl JobSignals {
    pub(super) fn new() -> io::Result<JobSignals> {
        let signals = ShutdownSignals::of(&[&PASSED[..], &STOPS, &[Signal::WINCH]].concat())?;
        IS_IDLE.store(false, Ordering::SeqCst);
        Ok(JobSignals(signals))
    }

    pub(super) async fn next(&mut self) -> Signal {
        self.0.next().await
    }
}

impl Drop for JobSignals {
    fn drop(&mut self) {
        IS_IDLE.store(true, Ordering::SeqCst);
    }
}
