//! The description of a connection, for `CLIENT INFO` and `CLIENT LIST`.

use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::faults::LinkFaults;
use crate::resp::Protocol;

/// Maximum size of a connection's name, and of the name and version of its library.
const LABEL_BYTES_MAX: usize = 1024;

pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    connected: Instant,
    /// Only a demo cluster has them.
    pub(crate) faults: Option<LinkFaults>,
    pub(crate) state: Mutex<PeerState>,
}

/// The part that commands change.
#[derive(Default)]
pub(crate) struct PeerState {
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    /// The name of the last command.
    pub(crate) command: &'static str,
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
}

impl Peer {
    pub(crate) fn new(id: u64, address: SocketAddr) -> Peer {
        Peer { id, address, connected: Instant::now(), faults: None, state: Mutex::default() }
    }

    pub(crate) fn describe(&self) -> String {
        let PeerState { database, protocol, command, name, library, library_version } = &*self.state.lock();
        format!(
            "id={} addr={} name={name} age={} flags=N db={database} cmd={command} resp={} \
             lib-name={library} lib-ver={library_version}\n",
            self.id,
            self.address,
            self.connected.elapsed().as_secs(),
            *protocol as u8
        )
    }
}

/// Checks that a text stays one field of a description.
pub(crate) fn parse_label(text: &[u8]) -> Result<String, &'static str> {
    if text.len() > LABEL_BYTES_MAX {
        Err("ERR a client's name has at most 1024 bytes")
    } else if text.iter().all(u8::is_ascii_graphic) {
        Ok(String::from_utf8_lossy(text).into_owned())
    } else {
        Err("ERR Client names cannot contain spaces, newlines or special characters.")
    }
}
