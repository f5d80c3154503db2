//! Finds addresses on loopback for the nodes of a test.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use tokio::net::TcpSocket;

/// Returns free addresses, as `host:port`.
///
/// # Errors
/// If no port can be opened.
pub fn free_ports(count: usize) -> io::Result<Vec<String>> {
    let host = own_loopback();
    // Keeps all ports bound until the last one is found, so that none is returned twice.
    let held = (0..count).map(|_| bind_any_port(host)).collect::<io::Result<Vec<_>>>()?;
    held.iter().map(|socket| Ok(socket.local_addr()?.to_string())).collect()
}

/// Binds a socket without listening. A process that another test is starting keeps the socket open for a moment,
/// and a listener would keep the node from opening the port.
fn bind_any_port(host: Ipv4Addr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((host, 0).into())?;
    Ok(socket)
}

/// Returns a loopback address that no other test uses, if all of 127/8 is loopback on this machine. Otherwise
/// another test, or the local end of a connection, could take the port of a node that is down.
pub fn own_loopback() -> Ipv4Addr {
    let [a, b, c] = rand::random::<[u8; 3]>();
    let own = Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254));
    if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_returned_twice() {
        assert_eq!(BTreeSet::from_iter(free_ports(200).unwrap()).len(), 200);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_node_can_listen_while_the_socket_that_found_its_port_is_still_open() {
        let inherited = bind_any_port(own_loopback()).unwrap();
        assert!(TcpListener::bind(inherited.local_addr().unwrap()).is_ok());
    }
}
