//! Process groups: finds the own one, and starts a child in another one without a race with Ctrl-Z.

use std::io;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::{getpgrp, getsid};
use rustix::process::Pid;

/// The process group of this process. It has no number here if it began outside this pid namespace, as under `nsenter`.
pub fn own_group() -> Option<Pid> {
    Pid::from_raw(getpgrp().as_raw())
}

/// The own process group, unless it is the first one of its session. A shell with job control creates such groups.
pub fn own_job() -> Option<Pid> {
    own_group().filter(|_| getsid(None).is_ok_and(|session| session != getpgrp()))
}

/// The signals with which a terminal stops a process group.
fn stops() -> SigSet {
    SigSet::from_iter([Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU])
}

/// Calls `spawn` while the stop signals are blocked. The child inherits the block, and may end it with [`unblock_stops`].
///
/// A new child belongs to its parent's group for a moment. If Ctrl-Z reaches it then, it stops after it has left that
/// group, but before it executes its program. No shell continues it there, and the parent waits for the start forever.
///
/// # Errors
/// Those of `spawn`.
pub fn with_stops_blocked<T>(spawn: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = stops().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let child = spawn();
    before.thread_set_mask()?;
    child
}

/// Lets this thread and its future children receive the stop signals.
///
/// # Errors
/// If the system refuses to change the signal mask.
pub fn unblock_stops() -> io::Result<()> {
    Ok(stops().thread_unblock()?)
}
