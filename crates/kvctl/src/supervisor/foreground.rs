//! Lends the terminal to the process group of a job.
//!
//! Only one process group has the terminal. The group of `kvctl` may contain other processes that need it: a pager, or
//! a script that must receive Ctrl-C. So a job gets the terminal at its start only if `kvctl` is alone. Otherwise it gets
//! the terminal when it tries to use it, and loses it when the others do.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};

use cmdline::job_control::{own_group, own_job};
use rustix::fs::{FileType, fstat};
use rustix::process::{Pid, getpid};

use super::descendants;
use crate::terminal::{self, SavedTerminal};

/// The terminal, while a job has it. Dropping it gives the terminal back to `kvctl`.
pub(super) struct Loan {
    group: Pid,
    settings: Option<SavedTerminal>,
}

impl Loan {
    /// Gives the terminal to a process group. Returns `None` if `kvctl` doesn't have it.
    pub(super) fn to(group: Pid) -> Option<Loan> {
        if !terminal::is_ours() {
            return None;
        }
        let loan = Loan { group, settings: Some(SavedTerminal::save()) };
        terminal::give_to(group).ok().map(|()| loan)
    }

    /// Whether the job still has the terminal. The user's shell takes it when `kvctl` is stopped.
    pub(super) fn is_current(&self) -> bool {
        // A job that is a shell passes the terminal on to other groups.
        terminal::foreground().is_some_and(|group| group == self.group || !descendants::exists(group))
    }

    /// Takes the terminal back. Restores its settings only if `restores`.
    pub(super) fn end(mut self, restores: bool) {
        if !restores && let Some(settings) = self.settings.take() {
            settings.discard();
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let is_back = self.is_current() && own_group().is_some_and(|group| terminal::give_to(group).is_ok());
        if !is_back && let Some(settings) = self.settings.take() {
            settings.discard();
        }
    }
}

/// Whether `kvctl` is the only process of its group: it leads the group, and doesn't begin a pipeline.
pub(super) fn is_alone() -> bool {
    own_group() == Some(getpid()) && !is_pipe(io::stdout().as_fd()) && !is_pipe(io::stderr().as_fd())
}

/// Whether a shell could continue `kvctl` after a stop. There is none under `ssh -t` or `docker run -t`, for example.
pub(super) fn has_job_control() -> bool {
    own_job().is_some_and(|group| !descendants::is_orphaned(group))
}

/// Whether `kvctl` can never lend the terminal. Either its shell has forgotten it, as after `(kvctl ... &)`, or it couldn't
/// take the terminal back, because its group is outside its pid namespace.
pub(super) fn is_abandoned() -> bool {
    let Some(own) = own_group() else { return true };
    terminal::foreground().is_some_and(|group| group != own)
        && own_job().is_some_and(descendants::is_orphaned)
}

/// Whether a descriptor leads to another process. Some shells build pipelines from sockets.
pub(crate) fn is_pipe(descriptor: BorrowedFd<'_>) -> bool {
    let kind = fstat(descriptor).map(|status| FileType::from_raw_mode(status.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}
