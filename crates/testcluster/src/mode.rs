//! The modes of a cluster, and the environment variables that select them.

use std::fmt;

/// The environment variable with the mode of tests that don't set one.
pub const MODE_VARIABLE: &str = "SYNOD_MODE";

/// The environment variable with the path of the `kvserver` program for mode Process.
pub const BINARY_VARIABLE: &str = "SYNOD_KVSERVER";

/// The environment in which the nodes of a cluster run. A test can run in each mode without changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// In the test process: each node is a thread with real files, and sockets on loopback.
    #[default]
    Live,
    /// Each node is a `kvserver` process on this machine.
    Process,
    /// On simulated machines, disks and networks in memory, in the runtime of the test. The seed decides the
    /// whole run, and simulated time advances only while all tasks wait.
    Sim,
}

impl Mode {
    /// Returns the mode with this name.
    pub(crate) fn named(name: &str) -> Option<Mode> {
        [Mode::Live, Mode::Process, Mode::Sim].into_iter().find(|mode| mode.to_string() == name)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Live => "live",
            Mode::Process => "process",
            Mode::Sim => "sim",
        })
    }
}
