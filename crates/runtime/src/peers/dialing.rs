//! Connects to a peer. All its addresses are tried side by side, and the node that answers must prove to be the peer. So
//! two nodes can connect if one of them knows one correct address of the other.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::Response;
use tonic::transport::Endpoint;
use wire::channel::Channel;
use wire::v1::peer_client::PeerClient;
use wire::{hedge, v1};

use crate::env::Env;
use crate::peers::Network;

/// First timeout for connecting, and for the identification that follows. It grows each time that it expires, because an
/// answer can take seconds on a long or lossy path.
const TIMEOUT_FIRST: Duration = Duration::from_secs(1);
/// Minimum timeout for the TCP connection of a single call. It is short, because the caller may have other peers to ask.
const CALL_CONNECT_MIN: Duration = Duration::from_millis(300);
/// Time for which an address is tried alone, before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(50);
/// First and longest pause between two attempts. The pause doubles each time.
pub(super) const RETRY_FIRST: Duration = Duration::from_millis(10);
pub(super) const RETRY_LAST: Duration = Duration::from_millis(200);
const NO_ADDRESS: &str = "its address is unknown";

/// A connection to a peer whose identity is confirmed.
pub(crate) struct Found {
    pub(crate) address: String,
    pub(crate) channel: Channel,
    pub(super) boot: u64,
}

/// The repeated attempts to reach a peer at one address.
pub(crate) struct Dialer<'a> {
    peer: NodeId,
    address: &'a str,
    /// The timeout of the next attempt.
    within: Duration,
    /// The timeout of its TCP connection, if that may be shorter.
    tcp_within: Option<Duration>,
    /// Number of attempts that have timed out.
    timeouts: u32,
}

impl<'a> Dialer<'a> {
    pub(crate) fn new(peer: NodeId, address: &'a str) -> Dialer<'a> {
        Dialer { peer, address, within: TIMEOUT_FIRST, tcp_within: None, timeouts: 0 }
    }

    /// Connects, and requests the identity of the node at the address.
    pub(crate) async fn identify(&mut self, env: &Env) -> Result<(Channel, Response<v1::PeerHello>), String> {
        let began = Instant::now();
        let result = self.try_identify(env).await;
        if result.is_err() && began.elapsed() >= self.within {
            self.timeouts = self.timeouts.saturating_add(1);
            self.within = hedge::grown(TIMEOUT_FIRST, self.timeouts);
        }
        result
    }

    async fn try_identify(&self, env: &Env) -> Result<(Channel, Response<v1::PeerHello>), String> {
        let Dialer { peer, address, within, tcp_within, .. } = *self;
        let connecting = hedge::connect(tcp_within.unwrap_or(within), |within| {
            env.connect(peer, address, move |it| tuned(it, within))
        });
        let connected =
            timeout(within, connecting).await.map_err(|_| format!("no connection in {within:?}"))?;
        let channel = connected.map_err(|error| root_cause(&*error))?;
        let mut client = peer_client(channel.clone());
        let asked = timeout(within, client.identify(v1::IdentifyRequest {})).await;
        let hello = asked.map_err(|_| format!("no answer in {within:?}"))?;
        Ok((channel, hello.map_err(|status| status.message().to_string())?))
    }

    /// Connects, and checks the identity and the release of the node that answers.
    async fn connect(&mut self, network: &Network) -> Result<Found, String> {
        let began = Instant::now();
        let (channel, response) = self.identify(&network.env).await?;
        let hello = response.get_ref();
        network.is_peer(self.peer, hello)?;
        network.check_release(hello, response.metadata())?;
        // The formats must be known before messages are sent.
        network.record_formats(self.peer, hello.formats);
        network.addresses.confirm(self.peer, self.address, began.elapsed());
        Ok(Found { address: self.address.to_string(), channel, boot: hello.boot })
    }

    /// Repeats [`Dialer::connect`] until it succeeds, and records the last failure in `failures`.
    async fn keep_trying(mut self, network: &Network, failures: &Failures) -> Result<Found, Infallible> {
        let mut pause = RETRY_FIRST;
        loop {
            match self.connect(network).await {
                Ok(found) => return Ok(found),
                Err(reason) => failures.lock().insert(self.address.to_string(), reason),
            };
            sleep(pause).await;
            pause = (2 * pause).min(RETRY_LAST);
        }
    }
}

/// The reason of the last failure at each address.
type Failures = Mutex<BTreeMap<String, String>>;

/// Tries each address of `peer` once. Returns the errors of all addresses if none answers.
///
/// The link to the peer has timeouts that grow, so the time of its last connection shows how far away the peer is.
pub(crate) async fn connect(network: &Network, peer: NodeId) -> Result<Found, String> {
    let addresses = network.addresses.for_calls(peer);
    let within = hedge::grown(TIMEOUT_FIRST, u32::MAX);
    let tcp_within =
        Some(network.addresses.connect_time(peer).map_or(TIMEOUT_FIRST, |time| CALL_CONNECT_MIN + time));
    let mut attempts = Vec::new();
    for address in &addresses {
        let mut dialer = Dialer { within, tcp_within, ..Dialer::new(peer, address) };
        attempts
            .push(async move { dialer.connect(network).await.map_err(|why| format!("{address}: {why}")) });
    }
    let found = hedge::first_ok(attempts, HEAD_START).await;
    found.map_err(|errors| if errors.is_empty() { NO_ADDRESS.to_string() } else { errors.join("; ") })
}

/// Tries all addresses of `peer` until one answers, also those that become known meanwhile. A silent address delays no
/// other. `on_wait` is called a few times per second, with the reason for the wait.
pub(super) async fn search(network: &Network, peer: NodeId, on_wait: impl Fn(&str)) -> Found {
    loop {
        let addresses = network.addresses.of(peer);
        let failures = Failures::default();
        let mut attempts = Vec::new();
        for address in &addresses {
            attempts.push(Dialer::new(peer, address).keep_trying(network, &failures));
        }
        let addresses_changed = async {
            loop {
                sleep(RETRY_LAST).await;
                on_wait(&describe(&addresses, &failures));
                let present = network.addresses.of(peer);
                if present.len() != addresses.len() || present.iter().any(|it| !addresses.contains(it)) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            Ok(found) = hedge::first_ok(attempts, HEAD_START) => return found,
            () = addresses_changed => {}
        }
    }
}

fn describe(addresses: &[String], failures: &Failures) -> String {
    let failures = failures.lock();
    let line =
        |address| format!("{address}: {}", failures.get(address).map_or("no answer yet", String::as_str));
    let lines: Vec<String> = addresses.iter().map(line).collect();
    if lines.is_empty() { NO_ADDRESS.to_string() } else { lines.join("; ") }
}

/// The client of the peer service at the other end of a channel.
pub(super) fn peer_client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX)
}

/// Applies the settings for frames of about 1 MiB.
fn tuned(endpoint: Endpoint, connect_timeout: Duration) -> Endpoint {
    endpoint
        .connect_timeout(connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
}

/// The outer errors of a connection only say "transport error".
fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
