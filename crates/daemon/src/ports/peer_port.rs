//! Makes the connections between nodes, with or without TLS.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use paxos::ids::NodeId;
use runtime::transport::{Sender, Transport};
use security::link::Served;
use security::settings::Port;
use security::{Security, handshake};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxFuture;
use tonic::transport::server::{Router, TcpIncoming};
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::{ServiceExt as _, service_fn};

/// Maximum number of unfinished handshakes. One more ends the oldest, so silent connections can't lock nodes out.
const HANDSHAKES_MAX: usize = 128;
/// Pause after the system failed to accept a connection.
const PAUSE: Duration = Duration::from_millis(100);

type Dialing = BoxFuture<TokioIo<Served<()>>, io::Error>;

/// Connections in the mode that `tls.peers` has at the moment.
pub(crate) struct PeerTransport {
    security: Arc<Security>,
    /// The runtime of the node's thread.
    node: Handle,
}

impl Transport for PeerTransport {
    fn serve(&self, server: Router, incoming: TcpIncoming) -> BoxFuture<(), Error> {
        let (opened, connections) = mpsc::channel(1);
        let accepting = accept_all(self.security.clone(), incoming, opened);
        Box::pin(async move {
            tokio::select! {
                biased;
                ended = server.serve_with_incoming_shutdown(ReceiverStream::new(connections), pending()) => ended,
                () = accepting => Ok(()),
            }
        })
    }

    fn connect(&self, node: NodeId, endpoint: Endpoint) -> BoxFuture<Channel, Error> {
        let (endpoint, dial) = self.dialer(node, endpoint);
        Box::pin(async move { endpoint.connect_with_connector(service_fn(dial)).await })
    }

    fn connect_lazily(&self, node: NodeId, endpoint: Endpoint) -> Channel {
        let (endpoint, dial) = self.dialer(node, endpoint);
        // A client thread may be the first to need the channel, but messages between groups mustn't wait for clients.
        let _entered = self.node.enter();
        endpoint.connect_with_connector_lazy(service_fn(dial))
    }
}

impl PeerTransport {
    /// Must be called on the node's thread.
    pub(crate) fn new(security: Arc<Security>) -> PeerTransport {
        PeerTransport { security, node: Handle::current() }
    }

    /// Returns a function that connects to `node`. The endpoint's short timeout applies only to TCP, because a
    /// handshake takes further round trips, and waits for the other node's thread.
    fn dialer(&self, node: NodeId, endpoint: Endpoint) -> (Endpoint, impl Fn(Uri) -> Dialing + use<>) {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(endpoint.get_connect_timeout());
        let security = self.security.clone();
        let dial = move |uri: Uri| -> Dialing {
            let security = security.clone();
            let connector = connector.clone();
            Box::pin(async move {
                let address = uri.authority().map(ToString::to_string).unwrap_or_default();
                let tcp = connector.oneshot(uri).await.map_err(io::Error::other)?;
                let stream = handshake::dial(&security, node.0, Box::new(tcp.into_inner()), &address).await?;
                Ok(TokioIo::new(Served(stream, ())))
            })
        };
        (endpoint.connect_timeout(handshake::TIMEOUT), dial)
    }
}

async fn accept_all(
    security: Arc<Security>,
    mut incoming: TcpIncoming,
    opened: mpsc::Sender<io::Result<Served<Sender>>>,
) {
    let mut handshakes = JoinSet::new();
    let mut by_age: VecDeque<AbortHandle> = VecDeque::new();
    while let Some(accepted) = incoming.next().await {
        let Ok(tcp) = accepted else {
            sleep(PAUSE).await;
            continue;
        };
        while handshakes.try_join_next().is_some() {}
        by_age.retain(|handshake| !handshake.is_finished());
        if by_age.len() >= HANDSHAKES_MAX
            && let Some(oldest) = by_age.pop_front()
        {
            oldest.abort();
        }
        let security = security.clone();
        let opened = opened.clone();
        by_age.push_back(handshakes.spawn(async move {
            if let Ok(connection) = accept(&security, tcp).await {
                let _stopping = opened.send(Ok(connection)).await;
            }
        }));
        // In a burst, the connections that need no handshake must not pile up.
        tokio::task::yield_now().await;
    }
}

async fn accept(security: &Security, tcp: TcpStream) -> io::Result<Served<Sender>> {
    let is_tls = match handshake::expects_tls(security, Port::Peer) {
        Some(is_tls) => is_tls,
        None => {
            let mut first = [0];
            timeout(handshake::TIMEOUT, tcp.peek(&mut first)).await??;
            first == [handshake::FIRST_BYTE]
        }
    };
    let address = tcp.peer_addr()?.to_string();
    let stream = handshake::accept(security, Port::Peer, Box::new(tcp), &address, is_tls).await?;
    let sender = Sender(stream.node.map(NodeId));
    Ok(Served(stream, sender))
}
