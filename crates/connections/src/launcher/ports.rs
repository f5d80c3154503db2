//! Chooses the ports of a new demo cluster.

use std::net::{TcpListener, UdpSocket};

use cmdline::failure::{Exit, Failure};
use rand::RngExt as _;

use crate::launcher::cluster::Addresses;

/// Default base port. Node N listens at BASE + N for clients, BASE + 100 + N for peers and BASE + 200 + N for
/// HTTP.
pub const DEFAULT_BASE: u16 = 7100;
/// Default port of the console: BASE + [`CONSOLE_OFFSET`].
pub const CONSOLE: u16 = DEFAULT_BASE + CONSOLE_OFFSET;
/// Distance of the console's port from the base port of its demo.
pub const CONSOLE_OFFSET: u16 = 300;
/// Distance of the gateway's port from the base port of its demo.
const GATEWAY_OFFSET: u16 = 400;
/// Range of ports that is searched for free ones. It is below the ports that the system assigns to outgoing
/// connections (32768 and up). Otherwise, such a connection could get the port of a stopped node, and the
/// node couldn't restart.
const FREE_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Returns the addresses of nodes 1..=`nodes`, and whether other ports were chosen because the default ports
/// were taken.
pub fn choose(nodes: u32, base: Option<u16>) -> Result<(Vec<Addresses>, bool), Failure> {
    match base {
        Some(0) => Ok((free(nodes)?, false)),
        Some(base) => {
            let wanted = from_base(nodes, base)?;
            if let Some(taken) = wanted.iter().find_map(first_taken) {
                return Err(port_taken(taken).hint("--base-port 0 finds free ports"));
            }
            Ok((wanted, false))
        }
        None => {
            let wanted = from_base(nodes, DEFAULT_BASE)?;
            if wanted.iter().flat_map(all).all(is_free) {
                Ok((wanted, false))
            } else {
                Ok((free(nodes)?, true))
            }
        }
    }
}

/// Returns the port for the console of a demo: BASE + 300, or 0, which means any free port, if this one is
/// taken or the nodes don't have the ports of a base.
pub fn for_console(first: &Addresses) -> u16 {
    beside(first, CONSOLE_OFFSET).unwrap_or(0)
}

/// Returns the address for the gateway of a demo: its `earlier` one, else BASE + 400, else any free one.
pub fn for_gateway(first: &Addresses, earlier: Option<String>) -> Result<String, Failure> {
    let of_base = || beside(first, GATEWAY_OFFSET).map(|port| format!("127.0.0.1:{port}"));
    earlier.filter(|address| is_free(address)).or_else(of_base).map_or_else(free_address, Ok)
}

/// Returns BASE + `offset`, if the nodes have the ports of a base, and that port is free.
fn beside(first: &Addresses, offset: u16) -> Option<u16> {
    let port = |address: &str| address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let base = port(&first.client).and_then(|client| client.checked_sub(1));
    let base = base.filter(|base| from_base(1, *base).is_ok_and(|of_base| of_base == [first.clone()]));
    base?.checked_add(offset).filter(|port| is_free(&format!("127.0.0.1:{port}")))
}

/// Returns the first of these addresses that another process listens at.
pub fn first_taken(addresses: &Addresses) -> Option<&str> {
    all(addresses).into_iter().find(|address| !is_free(address))
}

/// Returns the failure for an address that is in use.
pub fn port_taken(address: &str) -> Failure {
    Failure::new(Exit::Failed, "PORT_TAKEN", format!("{address} is already in use"))
}

fn from_base(nodes: u32, base: u16) -> Result<Vec<Addresses>, Failure> {
    let at = |offset: u32| match u16::try_from(u32::from(base) + offset) {
        Ok(port) => Ok(format!("127.0.0.1:{port}")),
        Err(_) => Err(Failure::usage(format!("--base-port {base} is too high for the ports of all nodes"))),
    };
    (1..=nodes).map(|n| Ok(Addresses { client: at(n)?, peer: at(100 + n)?, http: at(200 + n)? })).collect()
}

fn free(nodes: u32) -> Result<Vec<Addresses>, Failure> {
    (0..nodes)
        .map(|_| Ok(Addresses { client: free_address()?, peer: free_address()?, http: free_address()? }))
        .collect()
}

fn free_address() -> Result<String, Failure> {
    for _ in 0..1000 {
        let address = format!("127.0.0.1:{}", rand::rng().random_range(FREE_PORTS));
        if reserve(&address) {
            return Ok(address);
        }
    }
    Err(Failure::new(Exit::Failed, "PORT_TAKEN", "no free ports found"))
}

/// Reserves a free port until this process ends, so that no other demo chooses it while its node is down. The
/// reservation is the UDP port with the same number, which leaves the TCP port to the node.
fn reserve(address: &str) -> bool {
    UdpSocket::bind(address).ok().filter(|_| is_free(address)).map(std::mem::forget).is_some()
}

fn all(addresses: &Addresses) -> [&str; 3] {
    [&addresses.client, &addresses.peer, &addresses.http]
}

fn is_free(address: &str) -> bool {
    TcpListener::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_all_different() {
        let (addresses, fell_back) = choose(5, Some(0)).unwrap();
        let ports: std::collections::BTreeSet<&str> = addresses.iter().flat_map(all).collect();
        assert_eq!((ports.len(), fell_back), (15, false));
    }

    #[test]
    fn a_chosen_port_stays_reserved_while_no_node_listens_at_it() {
        let (addresses, _) = choose(1, Some(0)).unwrap();
        assert!(all(&addresses[0]).into_iter().all(|address| !reserve(address)));
    }

    #[test]
    fn a_base_gives_each_node_its_ports() {
        let addresses = from_base(2, 9100).unwrap();
        assert_eq!(all(&addresses[1]), ["127.0.0.1:9102", "127.0.0.1:9202", "127.0.0.1:9302"]);
        assert_eq!(from_base(3, 65_500).unwrap_err().exit(), Exit::Usage);
    }

    #[test]
    fn a_console_is_next_to_the_nodes() {
        let _alone = crate::launcher::DESCRIPTORS.blocking_lock();
        let at = |client: u16, http: u16| Addresses {
            client: format!("127.0.0.1:{client}"),
            peer: format!("127.0.0.1:{}", client + 100),
            http: format!("127.0.0.1:{http}"),
        };
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = held.local_addr().unwrap().port();
        assert_eq!(for_console(&at(port - 299, port - 99)), 0, "it is taken");
        assert_eq!(for_console(&at(port - 299, port - 98)), 0, "these are no ports of a base");
        drop(held);
        assert_eq!(for_console(&at(port - 299, port - 99)), port);
    }

    #[test]
    fn a_taken_port_is_named() {
        let _alone = crate::launcher::DESCRIPTORS.blocking_lock();
        let (addresses, _) = choose(1, Some(0)).unwrap();
        let held = TcpListener::bind(&addresses[0].peer).unwrap();
        assert_eq!(first_taken(&addresses[0]), Some(addresses[0].peer.as_str()));
        drop(held);
        assert_eq!(first_taken(&addresses[0]), None);
    }
}
