//! A child process that doesn't outlive its test.

use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};

/// A process that is killed when this is dropped.
pub struct Process(pub Child);

impl Process {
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
