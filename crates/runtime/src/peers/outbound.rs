//! The client side of a link: the messages that wait to be sent, and the task that connects and sends.
//!
//! The outboxes are limited in size: when one is full, messages are dropped, and replicas catch up later.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Request;
use wire::{ordered_watch, v1};

use crate::peers::dialing::{self, Found, RETRY_FIRST, RETRY_LAST};
use crate::peers::rooms::Rooms;
use crate::peers::silence::{Cause, Probes, Watchdog};
use crate::peers::transit::{InTransit, MessageId};
use crate::peers::waiting::WaitLog;
use crate::peers::{Network, encode_promise};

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
        let control = Control { log: WaitLog::new(self.peer), bulk: self.bulk.clone() };
        for (outbox, control) in [(self.control.clone(), Some(control)), (self.bulk.clone(), None)] {
            network.env.spawn(Sending { network: network.clone(), peer: self.peer, outbox, control }.run());
        }
    }

    /// Whether the peer receives messages now, as far as this node knows.
    pub(crate) fn is_connected(&self) -> bool {
        self.control.state.lock().connected
    }

    /// The time for which the peer has left a probe unanswered.
    pub(crate) fn silence(&self) -> Duration {
        self.control.state.lock().probes.silent_since().map_or(Duration::ZERO, |since| since.elapsed())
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
    closed: ordered_watch::Sender<bool>,
}

#[derive(Default)]
struct OutboxState {
    envelopes: VecDeque<v1::PeerEnvelope>,
    in_transit: InTransit,
    probes: Probes,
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
        state.connected = connected && !*self.closed.borrow();
        state.stream += 1;
        state.envelopes.clear();
        state.in_transit = InTransit::default();
        state.probes = Probes::after_hello();
        state.holds.clear();
        state.supplied_groups.clear();
        state.catch_ups.clear();
        state.bytes = 0;
        state.stream
    }

    pub(crate) fn close(&self) {
        self.closed.send_replace(true);
        let mut state = self.state.lock();
        state.connected = false;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Records that this number of messages has arrived.
    fn on_receipt(&self, arrived: u64) {
        let mut state = self.state.lock();
        state.in_transit.on_receipt(arrived);
        state.probes.on_receipt(arrived);
    }

    fn poll_frame(&self, stream: u64, context: &mut Context<'_>) -> Poll<Option<v1::PeerFrame>> {
        let mut state = self.state.lock();
        // Nobody reads the receipts of an earlier stream, so its messages would count as on their way forever.
        if !state.connected || stream != state.stream {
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
        let sent = state.in_transit.sent();
        if state.probes.on_frame(sent, bytes) {
            frame.receipt = sent;
        }
        frame.supplied_groups = std::mem::take(&mut state.supplied_groups);
        Poll::Ready(Some(frame))
    }
}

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

/// The task that keeps one stream to a peer open.
struct Sending {
    network: Arc<Network>,
    peer: NodeId,
    outbox: Arc<Outbox>,
    /// The rest of the link, if this is its control stream.
    control: Option<Control>,
}

/// The control stream has little to send, so it shows the state of the path for both streams.
struct Control {
    log: WaitLog,
    bulk: Arc<Outbox>,
}

impl Sending {
    /// Runs until the outbox is closed.
    async fn run(self) {
        let closed = async {
            // The outbox holds the sender.
            let _always = self.outbox.closed.subscribe().wait_for(|is_closed| *is_closed).await;
        };
        tokio::select! {
            biased;
            () = closed => {}
            () = self.keep_sending() => {}
        }
    }

    async fn keep_sending(&self) {
        let mut watchdog = Watchdog::default();
        let mut pause = RETRY_FIRST;
        loop {
            let found = self.search().await;
            let began = Instant::now();
            let reason = self.send_and_replace(found, &mut watchdog).await;
            tracing::debug!(peer = %self.peer, %reason, "link ended");
            self.on_wait(&reason);
            self.outbox.set_connected(false);
            if began.elapsed() > Duration::from_secs(1) {
                pause = RETRY_FIRST;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_LAST);
        }
    }

    async fn search(&self) -> Found {
        dialing::search(&self.network, self.peer, |reason| self.on_wait(reason)).await
    }

    fn on_wait(&self, reason: &str) {
        if let Some(control) = &self.control {
            control.log.on_failure(reason);
        }
    }

    /// Sends on a connection, and on the replacement of each that becomes silent. Returns why the last one ended.
    async fn send_and_replace(&self, mut found: Found, watchdog: &mut Watchdog) -> String {
        let silent_since = || self.outbox.state.lock().probes.silent_since();
        loop {
            let (replacement, cause) = tokio::select! {
                biased;
                Err(reason) = self.send(found) => return reason,
                replaced = watchdog.await_replacement(silent_since, || self.search()) => replaced,
            };
            tracing::debug!(peer = %self.peer, "replaced a silent stream");
            if let Some(control) = self.control.as_ref().filter(|_| cause == Cause::Outage) {
                control.bulk.state.lock().probes.on_outage();
            }
            found = replacement;
        }
    }

    /// Opens a stream, and reads the peer's answers until the stream ends.
    async fn send(&self, found: Found) -> Result<Infallible, String> {
        let Sending { network, peer, outbox, control } = self;
        let stream = outbox.set_connected(true);
        let holds = network.held.lock().iter().map(encode_promise).collect();
        let mut upgrade_changed = std::pin::pin!(network.upgrade_changed.notified());
        let first =
            v1::PeerFrame { hello: Some(network.hello(Some(*peer))), holds, ..v1::PeerFrame::default() };
        let frames =
            Frames { first: Some(first), outbox: outbox.clone(), stream, rooms: network.rooms.clone() };
        let mut request = Request::new(frames);
        network.upgrade().write_to(request.metadata_mut());
        let mut client = dialing::peer_client(found.channel);
        let answers = client.connect(request).await;
        let mut answers = answers.map_err(|status| status.message().to_string())?.into_inner();
        loop {
            let answer = tokio::select! {
                biased;
                answer = answers.message() => answer,
                () = starts_again(network, *peer, found.boot) => return Err("the peer has restarted".to_string()),
                () = &mut upgrade_changed => return Err("the state of the upgrade has changed".to_string()),
            };
            let hello =
                answer.map_err(|e| e.message().to_string())?.ok_or("the peer has closed the stream")?;
            let arrived = hello.receipt.unwrap_or(0);
            if arrived == 0 {
                network.is_peer(*peer, &hello)?;
                network.record_formats(*peer, hello.formats);
                network.check_own_start(&hello);
            }
            outbox.on_receipt(arrived);
            if let Some(control) = control {
                control.log.on_success();
            }
        }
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

#[cfg(test)]
mod tests {
    use paxos::ids::Slot;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Endpoint, Server};
    use tonic::{Response, Status, Streaming};
    use wire::v1::peer_client::PeerClient;
    use wire::v1::peer_server::{Peer, PeerServer};

    use super::*;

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
}
