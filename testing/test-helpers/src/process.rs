//! A child process that doesn't outlive its test.

use std::process::Child;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::wait::until;

/// A process that is killed when this is dropped.
pub struct Process(pub Child);

impl Process {
    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Waits up to ten minutes for the end of the process, and returns whether it succeeded.
    #[track_caller]
    pub fn succeeds(&mut self) -> bool {
        until("the end of a process", Duration::from_secs(600), || self.0.try_wait().ok()?).success()
    }

    /// Sends the process a signal.
    ///
    /// # Panics
    /// If the process is gone.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process exists");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _gone = self.0.kill().and_then(|()| self.0.wait());
    }
}
