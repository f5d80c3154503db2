//! The exit codes of a server program. Scripts rely on them.

use std::process::ExitCode;

/// An exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// The node was stopped, or the command succeeded.
    Done = 0,
    /// The node can't serve, or a file can't be read or written.
    Failed = 1,
    /// Wrong arguments or an invalid configuration.
    Usage = 2,
    /// `salvage` found a running node on a data directory.
    InUse = 4,
}

impl Exit {
    /// All exit codes.
    pub const ALL: [Exit; 4] = [Exit::Done, Exit::Failed, Exit::Usage, Exit::InUse];
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}
