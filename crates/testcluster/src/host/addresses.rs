//! Finds addresses on loopback for the nodes of a test.

use std::net::{Ipv4Addr, TcpListener};

/// Returns free addresses, as `host:port`.
///
/// # Errors
/// If no port can be opened.
pub fn free_ports(count: usize) -> std::io::Result<Vec<String>> {
    let host = own_loopback();
    // Keeps all ports bound until the last one is found, so that none is returned twice.
    let held = (0..count).map(|_| TcpListener::bind((host, 0))).collect::<std::io::Result<Vec<_>>>()?;
    held.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

/// Returns a loopback address that no other test uses, if all of 127/8 is loopback on this machine. Otherwise
/// another test, or the local end of a connection, could take the port of a node that is down.
pub fn own_loopback() -> Ipv4Addr {
    let [a, b, c] = rand::random::<[u8; 3]>();
    let own = Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254));
    if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
}
