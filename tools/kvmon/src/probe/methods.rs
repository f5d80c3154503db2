//! Single probes. None needs privileges.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use client::{Access, Channel};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpStream, ToSocketAddrs, UdpSocket};
use tokio::time::timeout;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Maximum wait for a packet. After one second, TCP would send again, and hide the loss.
const TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum duration of a health check, which may have to connect first.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Echo requests without data. The kernel sets the identifier and, for IPv6, the checksum.
const ECHO_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const ECHO_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    /// The port is closed, or the node isn't ready. Either answer proves that the network works.
    Refused,
    Timeout,
    /// This machine or a router has no route.
    Unreachable,
    /// Any other failure, such as a lack of file descriptors on this machine.
    Error,
}

impl Outcome {
    pub(crate) const NAMES: [&str; 5] = ["ok", "refused", "timeout", "unreachable", "error"];

    async fn of<T>(probe: impl Future<Output = io::Result<T>>) -> Outcome {
        match timeout(TIMEOUT, probe).await.map(|result| result.map_err(|error| error.kind())) {
            Ok(Ok(_)) => Outcome::Ok,
            Ok(Err(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)) => Outcome::Refused,
            Ok(Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown)) => {
                Outcome::Unreachable
            }
            Ok(Err(_)) => Outcome::Error,
            Err(_) => Outcome::Timeout,
        }
    }
}

/// Connects. Each probe has a new source port, so parallel routes are covered.
pub(crate) async fn tcp(address: impl ToSocketAddrs) -> Outcome {
    Outcome::of(TcpStream::connect(address)).await
}

/// Sends a datagram, which the target's kernel refuses. That still works when TCP times out because a paused process
/// has left too many connections waiting.
pub(super) async fn udp(address: SocketAddr) -> Outcome {
    Outcome::of(exchange(address, Protocol::UDP, &[0])).await
}

pub(super) async fn icmp(address: SocketAddr) -> Outcome {
    let (protocol, echo) =
        if address.is_ipv4() { (Protocol::ICMPV4, ECHO_V4) } else { (Protocol::ICMPV6, ECHO_V6) };
    Outcome::of(exchange(address, protocol, &echo)).await
}

/// Checks that this user may send echo requests.
pub(super) fn check_icmp() -> io::Result<()> {
    Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::ICMPV4)).map(drop)
}

/// Each probe has a socket of its own, so a late answer can't count for the next one.
async fn exchange(address: SocketAddr, protocol: Protocol, request: &[u8]) -> io::Result<usize> {
    let socket = datagram_socket(address, protocol)?;
    socket.send(request).await?;
    socket.recv(&mut [0; 64]).await
}

pub(super) fn datagram_socket(address: SocketAddr, protocol: Protocol) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(protocol))?;
    socket.set_nonblocking(true)?;
    socket.connect(&address.into())?;
    UdpSocket::from_std(socket.into())
}

/// Calls the gRPC health service of a node, and keeps the connection while it works.
#[derive(Default)]
pub(super) struct HealthCheck(Option<HealthClient<Channel>>);

impl HealthCheck {
    pub(super) async fn call(&mut self, address: &str, access: &Access) -> Outcome {
        let call = async {
            let mut client = match self.0.take() {
                Some(client) => client,
                None => HealthClient::new(access.channel(address, 2 * HEALTH_TIMEOUT).await.ok()?),
            };
            let response = client.check(HealthCheckRequest::default()).await.ok()?;
            self.0 = Some(client);
            Some(response.get_ref().status())
        };
        match timeout(HEALTH_TIMEOUT, call).await {
            Ok(Some(ServingStatus::Serving)) => Outcome::Ok,
            Ok(Some(_)) => Outcome::Refused,
            Ok(None) => Outcome::Error,
            Err(_) => Outcome::Timeout,
        }
    }
}
