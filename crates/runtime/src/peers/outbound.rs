//! The client side of a link: the messages that wait to be sent, the addresses of the peer, and the task that
//! connects and sends.
//!
//! The outboxes are limited in size: when one is full, messages are dropped, and replicas catch up later.
//!
//! Addresses come from three sources: the configuration, the shardmaster's table, and the peers themselves.
//! Each source may be outdated, so all addresses are kept and tried in turn. The node that answers must prove
//! to be the peer. Two nodes can connect if one of them knows one correct address of the other.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use tokio::time::{Instant, timeout};
use tokio_stream::Stream;
use tonic::transport::Endpoint;
use tonic::{Request, Response};
use wire::channel::Channel;
use wire::v1;
use wire::v1::peer_client::PeerClient;

use crate::env::Env;
use crate::peers::transit::{InTransit, MessageId};
use crate::peers::{Network, Rooms, encode_promise};

/// The two streams to one peer.
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    pub(crate) control: Arc<Outbox>,
    pub(crate) bulk: Arc<Outbox>,
}

impl Link {
    pub(crate) fn new(peer: NodeId) -> Link {
        Link { peer, control: Arc::default(), bulk: Arc::default() }
    }

    /// Starts connecting and sending.
    pub(crate) fn open(&self, network: &Arc<Network>) {
        // Only one of the two streams logs warnings.
        for (outbox, warns) in [(&self.control, true), (&self.bulk, false)] {
            network.env.spawn(keep_sending(network.clone(), self.peer, outbox.clone(), warns));
        }
    }

    /// Whether the peer receives messages now, as far as this node knows.
    pub(crate) fn is_connected(&self) -> bool {
        self.control.state.lock().connected
    }

    /// Stops sending.
    pub(crate) fn close(&self) {
        self.control.close();
        self.bulk.close();
    }
}

/// The messages that wait to be sent on one stream.
#[derive(Default)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
}

#[derive(Default)]
struct OutboxState {
    envelopes: VecDeque<v1::PeerEnvelope>,
    in_transit: InTransit,
    holds: Vec<v1::HeardPromise>,
    supplied_groups: Vec<u32>,
    catch_ups: Vec<v1::CatchUp>,
    /// When `envelopes` last stopped being empty.
    filled_at: Option<Instant>,
    bytes: usize,
    waker: Option<Waker>,
    connected: bool,
    /// The number of the stream that may take frames. An earlier one can outlive its call while it drains its buffers.
    stream: u64,
    closed: bool,
}

/// Maximum size of a frame, in bytes. One message is always allowed.
const FRAME_BYTES: usize = 1 << 20;
/// A link is saturated if its outbox hasn't been empty for this time.
const SATURATED_AFTER: Duration = Duration::from_secs(1);

impl Outbox {
    /// Queues a message, unless one with this ID is on its way. Returns false if the stream isn't connected or the
    /// outbox would exceed `bytes_max`.
    pub(crate) fn push(&self, envelope: v1::PeerEnvelope, id: Option<MessageId>, bytes_max: usize) -> bool {
        let mut state = self.state.lock();
        let size = envelope.message.len();
        if !state.connected || (state.bytes > 0 && state.bytes + size > bytes_max) {
            return false;
        }
        if state.in_transit.insert(id, size) {
            if state.envelopes.is_empty() {
                state.filled_at = Some(Instant::now());
            }
            state.bytes += size;
            state.envelopes.push_back(envelope);
        }
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        true
    }

    /// Whether a message was queued, and isn't known to have arrived. If so, the next frame asks for a receipt.
    pub(crate) fn is_on_its_way(&self, id: MessageId) -> bool {
        self.state.lock().in_transit.is_on_its_way(id)
    }

    /// Reports that the entries that the peer has asked for are on their way.
    pub(crate) fn report_supply(&self, group: GroupId) {
        let mut state = self.state.lock();
        if state.connected && !state.supplied_groups.contains(&group.0) {
            state.supplied_groups.push(group.0);
            if let Some(waker) = state.waker.take() {
                waker.wake();
            }
        }
    }

    /// Reports new durable votes of this node. A peer that isn't connected gets all votes when it connects.
    pub(crate) fn report_votes(&self, holds: &[v1::HeardPromise]) {
        let mut state = self.state.lock();
        if state.connected {
            let of = |it: &v1::HeardPromise| (it.group, it.generation);
            state.holds.retain(|old| holds.iter().all(|new| of(new) != of(old)));
            state.holds.extend_from_slice(holds);
            if let Some(waker) = state.waker.take() {
                waker.wake();
            }
        }
    }

    /// Reports the progress of a catch-up. It replaces an earlier report that hasn't been sent.
    pub(crate) fn report_catch_up(&self, report: v1::CatchUp) {
        let mut state = self.state.lock();
        state.catch_ups.retain(|old| old.group != report.group);
        state.catch_ups.push(report);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// The size of the queued messages in bytes, if the link is saturated.
    pub(crate) fn backlog(&self) -> Option<u64> {
        let state = self.state.lock();
        (state.bytes > 0 && state.filled_at?.elapsed() >= SATURATED_AFTER).then_some(state.bytes as u64)
    }

    /// Called when a stream starts or ends. Removes all queued messages, and returns the number for a new stream.
    fn set_connected(&self, connected: bool) -> u64 {
        let mut state = self.state.lock();
        state.connected = connected;
        state.stream += 1;
        state.envelopes.clear();
        state.in_transit = InTransit::default();
        state.holds.clear();
        state.supplied_groups.clear();
        state.catch_ups.clear();
        state.bytes = 0;
        state.stream
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.connected = false;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn poll_frame(&self, stream: u64, context: &mut Context<'_>) -> Poll<Option<v1::PeerFrame>> {
        let mut state = self.state.lock();
        // Nobody reads the receipts of an earlier stream, so its messages would count as on their way forever.
        if state.closed || !state.connected || stream != state.stream {
            return Poll::Ready(None);
        }
        let has_notices = state.in_transit.wants_receipt()
            || !state.supplied_groups.is_empty()
            || !state.catch_ups.is_empty();
        if state.envelopes.is_empty() && state.holds.is_empty() && !has_notices {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut frame = v1::PeerFrame { holds: std::mem::take(&mut state.holds), ..v1::PeerFrame::default() };
        frame.catch_ups = std::mem::take(&mut state.catch_ups);
        let mut bytes = 0;
        while let Some(envelope) =
            state.envelopes.pop_front_if(|next| bytes == 0 || bytes + next.message.len() <= FRAME_BYTES)
        {
            bytes += envelope.message.len();
            frame.envelopes.push(envelope);
        }
        state.bytes -= bytes;
        frame.receipt = state.in_transit.on_sent(frame.envelopes.len());
        frame.supplied_groups = std::mem::take(&mut state.supplied_groups);
        Poll::Ready(Some(frame))
    }
}

/// Timeout for a connection. It is short, because the first packet may have been lost in a partition, and TCP
/// resends it only after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Minimum and maximum timeout for the identification of a peer after connecting. The timeout starts short,
/// because an address that doesn't answer delays the next one. It grows with each failure, because an answer
/// can take seconds on a slow link that loses packets.
pub(crate) const IDENTIFY_FIRST: Duration = Duration::from_secs(1);
pub(crate) const IDENTIFY_LAST: Duration = Duration::from_secs(8);
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_LAST: Duration = Duration::from_millis(200);
/// A warning is logged when a peer has been unreachable for this time.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The frames of one stream: first the hello, then the messages of the outbox.
struct Frames {
    first: Option<v1::PeerFrame>,
    outbox: Arc<Outbox>,
    stream: u64,
    rooms: Arc<Rooms>,
}

impl Stream for Frames {
    type Item = v1::PeerFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<v1::PeerFrame>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.outbox.poll_frame(self.stream, context),
        }
        .map(|frame| frame.map(|frame| v1::PeerFrame { room: Some(self.rooms.encode_own()), ..frame }))
    }
}

/// Connects to a peer port, with settings for frames of about 1 MiB.
async fn connect(env: &Env, peer: NodeId, address: &str) -> Result<PeerClient<Channel>, String> {
    let channel = env.connect(peer, address, tuned).await.map_err(|e| e.to_string())?;
    let client = PeerClient::new(channel);
    Ok(client
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX))
}

fn tuned(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
}

/// Connects to an address of `peer`, and requests the identity of the node there.
pub(crate) async fn identify(
    env: &Env,
    peer: NodeId,
    address: &str,
    within: Duration,
) -> Result<(PeerClient<Channel>, Response<v1::PeerHello>), String> {
    let mut client = timeout(within, connect(env, peer, address)).await.map_err(|_| "no handshake")??;
    let asked = timeout(within, client.identify(v1::IdentifyRequest {})).await;
    let hello = asked.map_err(|_| "no answer".to_string())?.map_err(|e| e.message().to_string())?;
    Ok((client, hello))
}

/// A connection to a peer whose identity is confirmed.
pub(crate) struct Found {
    pub(crate) client: PeerClient<Channel>,
    boot: u64,
}

/// Connects to `peer` at the first address where it answers. Otherwise returns the errors of all addresses.
pub(crate) async fn find(network: &Network, peer: NodeId, within: Duration) -> Result<Found, String> {
    let mut met = Vec::new();
    for address in network.addresses.of(peer) {
        let found = match identify(&network.env, peer, &address, within).await {
            Ok((client, response)) => confirm(network, peer, client, &response),
            Err(reason) => Err(reason),
        };
        match found {
            Ok(found) => {
                network.addresses.confirm(peer, &address);
                return Ok(found);
            }
            Err(reason) => met.push(format!("{address}: {reason}")),
        }
    }
    Err(if met.is_empty() { "its address is unknown".to_string() } else { met.join("; ") })
}

/// Checks the identity and the release of the node that has answered.
fn confirm(
    network: &Network,
    peer: NodeId,
    client: PeerClient<Channel>,
    response: &Response<v1::PeerHello>,
) -> Result<Found, String> {
    let hello = response.get_ref();
    network.is_peer(peer, hello)?;
    network.check_release(hello, response.metadata())?;
    // The formats must be known before messages are sent.
    network.record_formats(peer, hello.formats);
    Ok(Found { client, boot: hello.boot })
}

/// Keeps one stream to `peer` open until the outbox is closed.
async fn keep_sending(network: Arc<Network>, peer: NodeId, outbox: Arc<Outbox>, warns: bool) {
    let mut pause = RETRY_FIRST;
    let mut within = IDENTIFY_FIRST;
    let mut silent = Instant::now();
    let mut warned = false;
    while !outbox.is_closed() {
        let began = Instant::now();
        match find(&network, peer, within).await {
            Ok(found) => {
                within = IDENTIFY_FIRST;
                if std::mem::take(&mut warned) {
                    tracing::info!(%peer, "the peer is reachable again");
                }
                if let Err(reason) = send(&network, peer, found, &outbox).await {
                    tracing::debug!(%peer, %reason, "link ended");
                }
                silent = Instant::now();
            }
            Err(reason) if warns && !warned && silent.elapsed() > WARN_AFTER => {
                warned = true;
                within = IDENTIFY_LAST;
                tracing::warn!(%peer, %reason, "the peer is unreachable; check its address in [[nodes]], and its TLS settings");
            }
            Err(reason) => {
                within = (within * 2).min(IDENTIFY_LAST);
                tracing::debug!(%peer, %reason, "no link");
            }
        }
        outbox.set_connected(false);
        if began.elapsed() > Duration::from_secs(1) {
            pause = RETRY_FIRST;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_LAST);
    }
}

async fn send(network: &Network, peer: NodeId, found: Found, outbox: &Arc<Outbox>) -> Result<(), String> {
    let Found { mut client, boot } = found;
    let stream = outbox.set_connected(true);
    outbox.state.lock().in_transit = InTransit::default();
    let holds = network.held.lock().iter().map(encode_promise).collect();
    let mut upgrade_changed = std::pin::pin!(network.upgrade_changed.notified());
    let first = v1::PeerFrame { hello: Some(network.hello(Some(peer))), holds, ..v1::PeerFrame::default() };
    let frames = Frames { first: Some(first), outbox: outbox.clone(), stream, rooms: network.rooms.clone() };
    let mut request = Request::new(frames);
    network.upgrade().write_to(request.metadata_mut());
    let answers = client.connect(request).await;
    let mut answers = answers.map_err(|status| status.message().to_string())?.into_inner();
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.message() => answer,
            () = starts_again(network, peer, boot) => return Err("the peer has restarted".to_string()),
            () = &mut upgrade_changed => return Err("the state of the upgrade has changed".to_string()),
        };
        let Some(hello) = answer.map_err(|e| e.message().to_string())? else { return Ok(()) };
        if let Some(arrived @ 1..) = hello.receipt {
            outbox.state.lock().in_transit.on_receipt(arrived);
            continue;
        }
        network.is_peer(peer, &hello)?;
        network.record_formats(peer, hello.formats);
        network.check_own_start(&hello);
    }
}

/// Returns when the peer has restarted. The connection to its previous process is useless then, even if it
/// wasn't closed.
async fn starts_again(network: &Network, peer: NodeId, boot: u64) {
    let mut greetings = network.greetings.subscribe();
    while network.memory.lock().greeted(peer).is_none_or(|start| start.boot <= boot) {
        // The sender exists as long as `network`.
        let _always = greetings.changed().await;
    }
}

/// Maximum length of an address from a peer, in bytes. A host name has at most 253.
const ADDRESS_BYTES_MAX: usize = 300;

/// The source of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressSource {
    /// This node's configuration.
    Configuration,
    /// The shardmaster's table.
    Table,
    /// The peer itself.
    Peer,
}

/// The known addresses of all peers.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses {
    /// At most one address per source, in the order in which they are tried.
    known: Mutex<BTreeMap<NodeId, Vec<(AddressSource, String)>>>,
}

impl PeerAddresses {
    /// Records the address of `node` (`host:port`) according to `source`. A new address is tried first.
    pub(crate) fn learn(&self, node: NodeId, source: AddressSource, address: &str) {
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return;
        }
        let mut known = self.known.lock();
        let addresses = known.entry(node).or_default();
        if addresses.iter().any(|(said_by, known)| *said_by == source && known == address) {
            return;
        }
        addresses.retain(|(said_by, _)| *said_by != source);
        addresses.insert(0, (source, address.to_string()));
    }

    /// Removes an address that a process reported as `node`, but which turned out not to be that node.
    pub(crate) fn unlearn(&self, node: NodeId, address: &str) {
        if let Some(addresses) = self.known.lock().get_mut(&node) {
            addresses.retain(|(said_by, known)| *said_by != AddressSource::Peer || known != address);
        }
    }

    /// Removes all addresses of a node that is gone for good.
    pub(crate) fn forget(&self, node: NodeId) {
        self.known.lock().remove(&node);
    }

    /// The nodes with a known address.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.known.lock().iter().filter(|(_, known)| !known.is_empty()).map(|(node, _)| *node).collect()
    }

    /// Records that `node` answered at this address. It is tried first from now on.
    pub(crate) fn confirm(&self, node: NodeId, address: &str) {
        if let Some(addresses) = self.known.lock().get_mut(&node) {
            addresses.sort_by_key(|(_, known)| known != address);
        }
    }

    /// All addresses of `node` without duplicates, in the order in which they are tried.
    pub(crate) fn of(&self, node: NodeId) -> Vec<String> {
        let known = self.known.lock();
        let mut addresses: Vec<String> = Vec::new();
        for (_, address) in known.get(&node).into_iter().flatten() {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::Slot;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::Server;
    use tonic::{Status, Streaming};
    use wire::v1::peer_server::{Peer, PeerServer};

    use super::*;

    const NODE: NodeId = NodeId(2);

    #[tokio::test(start_paused = true)]
    async fn a_large_message_is_repeated_only_when_the_peer_has_had_time_to_answer() {
        let outbox = Outbox::default();
        let push = |slot| {
            let id =
                MessageId::CatchUp { instance: crate::record::NODE, from: Slot(slot), end: Slot(slot + 1) };
            let envelope = v1::PeerEnvelope { message: vec![0; 256 << 10].into(), ..Default::default() };
            assert!(outbox.push(envelope, Some(id), usize::MAX));
            outbox.state.lock().envelopes.len()
        };
        let stream = outbox.set_connected(true);
        assert_eq!(push(1), 1);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!([push(1), push(2)], [1, 2]);
        assert!(outbox.poll_frame(stream, &mut Context::from_waker(Waker::noop())).is_ready());
        outbox.state.lock().in_transit.on_receipt(2);
        tokio::time::advance(Duration::from_millis(999)).await;
        assert_eq!(push(1), 0);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(push(1), 1);
        outbox.set_connected(true);
        assert_eq!(push(1), 1, "a new stream has lost everything");
    }

    #[test]
    fn an_earlier_stream_ends_and_takes_nothing_from_the_next() {
        let outbox = Outbox::default();
        let poll = |stream| outbox.poll_frame(stream, &mut Context::from_waker(Waker::noop()));
        let earlier = outbox.set_connected(true);
        outbox.set_connected(false);
        let next = outbox.set_connected(true);
        assert_eq!(poll(earlier), Poll::Ready(None), "it must not wait for the next message");
        assert!(outbox.push(v1::PeerEnvelope::default(), None, usize::MAX));
        assert_eq!(poll(earlier), Poll::Ready(None));
        assert!(matches!(poll(next), Poll::Ready(Some(frame)) if frame.envelopes.len() == 1));
    }

    /// A peer that passes its streams to the test, without reading them.
    struct SlowPeer(mpsc::UnboundedSender<Streaming<v1::PeerFrame>>);

    #[tonic::async_trait]
    impl Peer for SlowPeer {
        type ConnectStream = tokio_stream::Pending<Result<v1::PeerHello, Status>>;
        type SnapshotStream = tokio_stream::Pending<Result<v1::SnapshotChunk, Status>>;

        async fn connect(
            &self,
            request: Request<Streaming<v1::PeerFrame>>,
        ) -> Result<Response<Self::ConnectStream>, Status> {
            self.0.send(request.into_inner()).unwrap();
            Ok(Response::new(tokio_stream::pending()))
        }

        async fn snapshot(
            &self,
            _: Request<v1::SnapshotRequest>,
        ) -> Result<Response<Self::SnapshotStream>, Status> {
            Err(Status::unimplemented("snapshot"))
        }

        async fn identify(&self, _: Request<v1::IdentifyRequest>) -> Result<Response<v1::PeerHello>, Status> {
            Err(Status::unimplemented("identify"))
        }
    }

    #[tokio::test]
    async fn a_blocked_stream_that_outlives_its_call_sends_no_later_message() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let (streams, mut accepted) = mpsc::unbounded_channel();
        let service = PeerServer::new(SlowPeer(streams));
        tokio::spawn(Server::builder().serve_with_incoming(service, TcpListenerStream::new(listener)));

        let outbox = Arc::new(Outbox::default());
        let push = |bytes| {
            let envelope = v1::PeerEnvelope { message: vec![0; bytes].into(), ..Default::default() };
            assert!(outbox.push(envelope, None, usize::MAX));
        };
        let stream = outbox.set_connected(true);
        (0..16).for_each(|_| push(FRAME_BYTES));
        let frames = Frames { first: None, outbox: outbox.clone(), stream, rooms: Arc::default() };
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        drop(PeerClient::new(channel).connect(frames).await.unwrap());
        assert!(outbox.state.lock().bytes > 0, "flow control blocks the stream");

        outbox.set_connected(false);
        outbox.set_connected(true);
        push(1);
        // The stream goes on when the peer reads, although its call was dropped.
        let mut earlier = accepted.recv().await.unwrap();
        while let Ok(Some(frame)) = earlier.message().await {
            assert_eq!(frame.envelopes[0].message.len(), FRAME_BYTES);
        }
        assert_eq!(outbox.state.lock().bytes, 1);
    }

    #[test]
    fn address_sources_do_not_overwrite_each_other() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Configuration, "a:1");
        addresses.learn(NODE, AddressSource::Table, "b:1");
        addresses.learn(NODE, AddressSource::Peer, "c:1");
        assert_eq!(addresses.of(NODE), ["c:1", "b:1", "a:1"]);
        addresses.learn(NODE, AddressSource::Table, "d:1");
        assert_eq!(addresses.of(NODE), ["d:1", "c:1", "a:1"], "each source has one word");
        addresses.learn(NODE, AddressSource::Peer, "a:1");
        assert_eq!(addresses.of(NODE), ["a:1", "d:1"]);
        addresses.learn(NODE, AddressSource::Peer, "copy:1");
        addresses.unlearn(NODE, "a:1");
        addresses.unlearn(NODE, "copy:1");
        assert_eq!(addresses.of(NODE), ["d:1", "a:1"], "the configuration still says so");
        assert!(addresses.of(NodeId(3)).is_empty());
    }

    #[test]
    fn a_confirmed_address_is_first_until_a_new_one_arrives() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Configuration, "a:1");
        addresses.learn(NODE, AddressSource::Table, "b:1");
        addresses.confirm(NODE, "a:1");
        addresses.learn(NODE, AddressSource::Table, "b:1");
        assert_eq!(addresses.of(NODE), ["a:1", "b:1"], "the same again is no news");
        addresses.learn(NODE, AddressSource::Peer, "c:1");
        assert_eq!(addresses.of(NODE)[0], "c:1");
    }

    #[test]
    fn invalid_peer_addresses_are_ignored() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Peer, "");
        addresses.learn(NODE, AddressSource::Peer, &"a".repeat(ADDRESS_BYTES_MAX + 1));
        assert!(addresses.of(NODE).is_empty());
    }
}
