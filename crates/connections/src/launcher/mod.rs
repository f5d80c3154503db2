//! Starts, watches and stops the processes of a cluster on this machine. Begin with [`cluster::DemoDirectory`].

pub mod cluster;
pub mod ports;
pub mod process;

/// Held by tests that start a process, and by tests that expect a closed lock or port to be free. Until a new
/// process runs its program, it has a copy of every descriptor of every thread.
#[cfg(test)]
static DESCRIPTORS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
