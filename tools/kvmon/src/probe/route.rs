//! Traces the route to a target with UDP datagrams of rising TTL. Linux passes the routers' answers to the socket's
//! error queue, which needs no privilege.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use socket2::Protocol;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::{Probe, methods};
use crate::metrics::Series;
use crate::tasks::every;

const INTERVAL: Duration = Duration::from_secs(60);
const HOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of tries per hop. Routers limit the rate of their answers.
const TRIES: usize = 3;
const HOPS_MAX: i32 = 30;
/// Number of silent hops in a row after which a trace ends.
const SILENT_MAX: usize = 4;
/// The ICMP type "time exceeded".
const EXPIRED_V4: u8 = 11;
const EXPIRED_V6: u8 = 3;

/// The address of each hop that answered.
#[derive(Debug, Default)]
struct Route(Vec<Option<IpAddr>>);

impl Route {
    /// Takes a newer trace, and returns whether the route has changed. A silent hop is no change.
    fn update(&mut self, mut newer: Route) -> bool {
        let has_changed =
            self.0.iter().zip(&newer.0).any(|(old, new)| old.is_some() && new.is_some() && old != new);
        if !has_changed {
            newer.0.resize(newer.0.len().max(self.0.len()), None);
            for (new, old) in newer.0.iter_mut().zip(&self.0) {
                *new = new.or(*old);
            }
        }
        *self = newer;
        has_changed
    }

    fn describe(&self) -> String {
        self.0
            .iter()
            .map(|hop| hop.map_or("*".to_owned(), |hop| hop.to_string()))
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// Traces the route every minute, and logs it when it is new.
pub(super) async fn follow(probe: &Probe) {
    let changes = Series::new(&probe.metrics.route_changes, probe.labels.clone());
    let mut hops = None;
    let mut known = Route::default();
    // The socket is kept, because routers choose among parallel routes by the ports.
    let mut socket: Option<UdpSocket> = None;
    let mut timer = every(INTERVAL);
    loop {
        timer.tick().await;
        let address = probe.address().await;
        socket =
            socket.filter(|socket| socket.peer_addr().ok() == Some(address)).or_else(|| open(address).ok());
        let Some(socket) = &socket else { continue };
        let Ok(route) = trace(socket, address).await else { continue };
        if route.0.last() == Some(&Some(address.ip())) {
            hops.get_or_insert_with(|| Series::new(&probe.metrics.hops, probe.labels.clone()))
                .set(route.0.len() as i64);
        }
        let is_first = known.0.is_empty() && !route.0.is_empty();
        let has_changed = known.update(route);
        changes.inc_by(has_changed.into());
        if is_first || has_changed {
            tracing::info!(to = probe.target.name, hops = known.describe(), has_changed, "route");
        }
    }
}

fn open(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = methods::datagram_socket(address, Protocol::UDP)?;
    match address {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?,
    }
    Ok(socket)
}

async fn trace(socket: &UdpSocket, address: SocketAddr) -> io::Result<Route> {
    let mut hops = Vec::new();
    for ttl in 1..=HOPS_MAX {
        match address {
            SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4Ttl, &ttl)?,
            SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6Ttl, &ttl)?,
        }
        match ask(socket).await? {
            Some(Answer { from, has_expired: true }) => hops.push(from),
            // The target has answered, or a router that can't reach it.
            Some(Answer { from, .. }) => {
                hops.push(from.filter(|from| *from == address.ip()));
                break;
            }
            None if hops.ends_with(&[None; SILENT_MAX - 1]) => break,
            None => hops.push(None),
        }
    }
    while hops.pop_if(|hop| hop.is_none()).is_some() {}
    Ok(Route(hops))
}

struct Answer {
    from: Option<IpAddr>,
    has_expired: bool,
}

async fn ask(socket: &UdpSocket) -> io::Result<Option<Answer>> {
    for _ in 0..TRIES {
        // These are late answers to earlier datagrams.
        while receive(socket).is_ok() {}
        socket.send(&[0]).await?;
        if let Ok(answer) = timeout(HOP_TIMEOUT, socket.async_io(Interest::ERROR, || receive(socket))).await {
            return answer;
        }
    }
    Ok(None)
}

fn receive(socket: &UdpSocket) -> io::Result<Option<Answer>> {
    let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6);
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut [], Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
    Ok(message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, from) => Some(Answer {
            from: from.map(|from| from.sin_addr.s_addr.to_ne_bytes().into()),
            has_expired: error.ee_type == EXPIRED_V4,
        }),
        ControlMessageOwned::Ipv6RecvErr(error, from) => Some(Answer {
            from: from.map(|from| from.sin6_addr.s6_addr.into()),
            has_expired: error.ee_type == EXPIRED_V6,
        }),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_hops_neither_make_nor_hide_a_change() {
        let mut known = Route::default();
        for (hops, has_changed) in [
            ("1 * 9", false),
            ("* 2 9", false),
            ("1", false),
            ("1 * 9", false),
            ("* 3 9", true),
            ("1 3 4 9", true),
        ] {
            let route = Route(hops.split(' ').map(|hop| format!("127.0.0.{hop}").parse().ok()).collect());
            assert_eq!(known.update(route), has_changed, "{hops}");
        }
    }
}
