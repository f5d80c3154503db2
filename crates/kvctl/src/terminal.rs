//! The settings of the terminal, and the process group that its keys reach.

use std::fs::File;
use std::io;

use cmdline::job_control::own_group;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use rustix::process::Pid;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};

use crate::output;

/// Restores the settings of the terminal when it is dropped.
pub(crate) struct SavedTerminal(Option<Termios>);

impl SavedTerminal {
    pub(crate) fn save() -> SavedTerminal {
        SavedTerminal(tcgetattr(io::stdin()).ok())
    }

    /// Leaves the settings as they are now.
    pub(crate) fn discard(mut self) {
        self.0 = None;
    }
}

impl Drop for SavedTerminal {
    fn drop(&mut self) {
        if let Some(saved) = &self.0
            && let Err(error) = tcsetattr(io::stdin(), OptionalActions::Drain, saved)
        {
            output::message(format!("the terminal couldn't be reset: {error}"));
        }
    }
}

/// Opens the terminal of this session, whatever stdin and stdout are.
fn controlling() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/tty")
}

/// Whether the keys of the terminal reach this process. This is false for a background job.
pub(crate) fn is_ours() -> bool {
    own_group().is_some_and(|group| foreground() == Some(group))
}

/// Returns the process group that has the terminal.
pub(crate) fn foreground() -> Option<Pid> {
    tcgetpgrp(controlling().ok()?).ok()
}

/// Lets a process group read from the terminal. Ctrl-C and Ctrl-Z then reach this group.
pub(crate) fn give_to(group: Pid) -> io::Result<()> {
    // The kernel would stop a background process that does this without blocking the signal. Processes inherit the
    // mask, so it is restored at once.
    let mut blocked = SigSet::empty();
    blocked.add(Signal::SIGTTOU);
    let before = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let given = controlling().and_then(|terminal| Ok(tcsetpgrp(terminal, group)?));
    before.thread_set_mask()?;
    given
}
