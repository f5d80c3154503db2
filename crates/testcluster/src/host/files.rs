//! Makes room for the open files of nodes that run in the test's process.

use rustix::process::{Resource, getrlimit};

use crate::error::Error;

/// Minimum number of files and sockets of a node. With three nodes and one client, each has about 35.
const FILES_PER_NODE_MIN: u64 = 24;

/// Raises the soft limit of open files as far as possible, as `kvserver` does, because parallel tests share it.
///
/// # Errors
/// If these nodes certainly don't fit.
pub(crate) fn make_room(nodes: u32) -> Result<(), Error> {
    daemon::ports::connections::raise_descriptors();
    let open = std::fs::read_dir("/dev/fd").map_or(0, Iterator::count);
    check_room(getrlimit(Resource::Nofile).current, open as u64, nodes)
}

fn check_room(limit: Option<u64>, open: u64, nodes: u32) -> Result<(), Error> {
    let needed = FILES_PER_NODE_MIN * u64::from(nodes);
    let Some(limit) = limit.filter(|limit| *limit < open + needed) else { return Ok(()) };
    let reason = format!(
        "{nodes} nodes need at least {needed}, but {open} of {limit} are in use; raise the hard limit (ulimit -Hn), \
         run fewer tests at once, or use mode Sim"
    );
    Err(Error::io("open files", std::io::Error::other(reason)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_low_a_limit_is_named() {
        assert!(check_room(None, 1000, 3).is_ok());
        assert!(check_room(Some(1024), 900, 3).is_ok());
        let message = check_room(Some(64), 10, 3).unwrap_err().to_string();
        assert!(
            message.starts_with("open files: 3 nodes need at least 72, but 10 of 64 are in use"),
            "{message}"
        );
    }
}
