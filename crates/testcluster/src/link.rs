//! The link between the nodes and the clients of one program: its faults, and the probe that applies them.
//!
//! The faults act on the frames of gRPC calls inside the test's process, so they work the same in all modes.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use client::probe::{self, Observer, Probe};
use client::{Carry, Channel, Client, ClientOptions, Status};
use http_body::Frame;
use kvstore::command::{Op, Reply};
use kvstore::range::KeyRange;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError, http};

use crate::error::Replay;
use crate::recorder::{CallRecorder, Recorded, Recorder, UNRECORDED_CLIENTS};

/// Maximum size of the frames that one direction of a call holds back, in bytes. The sender then waits, as with TCP.
const HELD_BYTES_MAX: usize = 4 << 20;

/// Names the clients that a fault hits: a [`Client`] or [`Recorded`] with its clones, or all clients that were connected with
/// one result of [`crate::TestCluster::client_options`].
pub trait ClientHandle {
    /// The probe of their link.
    #[doc(hidden)]
    fn link(&self) -> Option<Arc<dyn Probe>>;

    /// The number under which it records its operations itself.
    #[doc(hidden)]
    fn own_number(&self) -> Option<u64> {
        None
    }
}

impl ClientHandle for Client {
    fn link(&self) -> Option<Arc<dyn Probe>> {
        self.probe()
    }
}

impl ClientHandle for Recorded {
    fn link(&self) -> Option<Arc<dyn Probe>> {
        self.client().probe()
    }

    fn own_number(&self) -> Option<u64> {
        Some(self.number())
    }
}

impl ClientHandle for ClientOptions {
    fn link(&self) -> Option<Arc<dyn Probe>> {
        probe::attached(&self.access)
    }
}

/// A fault of one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Cut,
    Delay(Duration),
    LostReplies,
    /// It ends when it has hit a write.
    LostNextReply,
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkFault::Cut => f.write_str("a client is cut off"),
            LinkFault::Delay(delay) => write!(f, "the requests of a client take {delay:?} longer"),
            LinkFault::LostReplies => f.write_str("a client loses the replies to its writes"),
            LinkFault::LostNextReply => f.write_str("a client loses the reply to its next write"),
        }
    }
}

/// The links of one cluster.
pub(crate) struct Links {
    recorder: Recorder,
    /// The source of the clients' seeds, in mode Sim.
    replay: Option<Replay>,
    /// Number of seeds that were drawn.
    seeds: AtomicU64,
    /// Number of links and faults so far.
    numbers: AtomicU64,
    /// The faults in force by their numbers, each with the number of its link.
    faults: Mutex<BTreeMap<u64, (u64, LinkFault)>>,
    healed: Notify,
    /// The links of options with which no client has connected yet.
    unused: Mutex<BTreeSet<u64>>,
    /// The links that have had a fault.
    targets: Mutex<BTreeSet<u64>>,
}

impl Links {
    pub(crate) fn new(recorder: Recorder, replay: Option<Replay>) -> Arc<Links> {
        Arc::new(Links {
            recorder,
            replay,
            seeds: AtomicU64::new(0),
            numbers: AtomicU64::new(0),
            faults: Mutex::default(),
            healed: Notify::new(),
            unused: Mutex::default(),
            targets: Mutex::default(),
        })
    }

    /// Creates the link of new options.
    pub(crate) fn add(self: &Arc<Self>) -> Arc<dyn Probe> {
        let number = self.next_number();
        self.unused.lock().insert(number);
        Arc::new(Link { links: self.clone(), number, options: number, who: Arc::default() })
    }

    fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether no client has connected with some options. A program may have taken only their endpoints.
    pub(crate) fn has_unused_options(&self) -> bool {
        !self.unused.lock().is_empty()
    }

    /// Whether such options have had a fault, which has thus hit no client.
    pub(crate) fn has_missed_fault(&self) -> bool {
        !self.unused.lock().is_disjoint(&self.targets.lock())
    }

    /// The number of a client's link, if it is one of these.
    pub(crate) fn number_of(&self, client: &impl ClientHandle) -> Option<u64> {
        let probe: Arc<dyn Any + Send + Sync> = client.link()?;
        let link = probe.downcast_ref::<Link>()?;
        std::ptr::eq(&*link.links, self).then_some(link.number)
    }

    /// Describes a fault with the number of its client, as the timeline shows that.
    pub(crate) fn describe(&self, client: &impl ClientHandle, fault: LinkFault) -> String {
        let probe = client.link().map(|probe| probe as Arc<dyn Any + Send + Sync>);
        let link = probe.as_ref().and_then(|probe| probe.downcast_ref::<Link>());
        let single = link.filter(|link| link.number != link.options);
        match client.own_number().or_else(|| Some(self.recorder.number_of(&single?.who))) {
            Some(number) => format!("{fault} (client {number})"),
            None => format!("{fault} (all clients of one `client_options()`)"),
        }
    }

    /// Starts a fault of a link, and returns the fault's number.
    pub(crate) fn begin(&self, link: u64, fault: LinkFault) -> u64 {
        let number = self.next_number();
        self.targets.lock().insert(link);
        self.faults.lock().insert(number, (link, fault));
        number
    }

    /// Ends the faults with these numbers.
    pub(crate) fn end(&self, ends: impl Fn(u64) -> bool) {
        self.faults.lock().retain(|number, _| !ends(*number));
        self.healed.notify_waiters();
    }

    pub(crate) fn in_force(&self) -> Vec<LinkFault> {
        self.faults.lock().values().map(|(_, fault)| *fault).collect()
    }
}

/// The link of some options, or of one client that has connected with them.
#[derive(Clone)]
struct Link {
    links: Arc<Links>,
    number: u64,
    /// The number of the options' link, whose faults hit this one too.
    options: u64,
    /// The client's number in the history.
    who: Arc<OnceLock<u64>>,
}

impl Link {
    fn is_hit_through(&self, link: u64) -> bool {
        link == self.number || link == self.options
    }

    fn has(&self, fault: LinkFault) -> bool {
        self.links.faults.lock().values().any(|(link, it)| *it == fault && self.is_hit_through(*link))
    }

    /// The longest delay in force.
    fn delay(&self) -> Duration {
        let delay = |(link, fault): &(u64, LinkFault)| match fault {
            LinkFault::Delay(delay) if self.is_hit_through(*link) => Some(*delay),
            _ => None,
        };
        self.links.faults.lock().values().filter_map(delay).max().unwrap_or_default()
    }

    /// Waits while the link is cut.
    async fn open(&self) {
        loop {
            let healed = self.links.healed.notified();
            if !self.has(LinkFault::Cut) {
                return;
            }
            healed.await;
        }
    }

    async fn open_within(&self, limit: Option<Duration>) -> Result<(), StdError> {
        let opened = timeout(limit.unwrap_or(Duration::MAX), self.open()).await;
        opened.map_err(|_| LinkFault::Cut.to_string().into())
    }
}

impl Probe for Link {
    fn for_client(&self) -> Arc<dyn Probe> {
        self.links.unused.lock().remove(&self.options);
        Arc::new(Link { number: self.links.next_number(), who: Arc::default(), ..self.clone() })
    }

    fn seed(&self) -> Option<u64> {
        let replay = self.links.replay.as_ref()?;
        let number = self.links.seeds.fetch_add(1, Ordering::Relaxed);
        Some(replay.rng(&format!("session {number}")).draw())
    }

    fn observer(&self) -> Box<dyn Observer> {
        Box::new(LinkedClient {
            link: self.clone(),
            calls: CallRecorder::new(self.links.recorder.clone(), self.who.clone()),
        })
    }

    fn wrap(&self, channel: Channel, timeout: Option<Duration>) -> Channel {
        Channel::instead(Arc::new(Connection { link: self.clone(), channel, timeout }))
    }
}

/// One client on a link.
struct LinkedClient {
    link: Link,
    calls: CallRecorder,
}

impl Observer for LinkedClient {
    fn on_write(&self, op: &Op<&[u8]>) -> Option<usize> {
        self.calls.on_write(op)
    }

    fn on_write_end(&self, number: usize, result: &Result<Reply, client::Error>) {
        self.calls.on_write_end(number, result);
    }

    fn on_read(&self) -> u64 {
        self.link.links.recorder.now()
    }

    fn on_read_end(&self, began: u64, found: &[(&[u8], Option<&[u8]>)]) {
        self.calls.on_read_end(began, found);
    }

    fn on_version(&self, key: &[u8], version: u64, value: &[u8]) {
        self.calls.on_version(key, version, value);
    }

    fn on_scan_end(&self, began: u64, range: &KeyRange, found: &[(&[u8], Option<&[u8]>)]) {
        self.calls.on_scan_end(began, range, found);
    }

    fn on_session_chosen(&self) {
        self.link.links.recorder.note_gap("a client has chosen its session");
    }

    fn on_addresses_read(&self) {
        // An address alone doesn't reach a simulated node.
        let is_simulated = self.link.links.replay.is_some();
        if !is_simulated {
            self.link.links.recorder.note_gap(UNRECORDED_CLIENTS);
        }
    }

    fn drops_replies(&self) -> bool {
        self.link.has(LinkFault::LostReplies)
    }

    fn loses_reply(&self) -> bool {
        let mut faults = self.link.links.faults.lock();
        let hits = |_: &u64, (link, fault): &mut (u64, LinkFault)| {
            *fault == LinkFault::LostNextReply && self.link.is_hit_through(*link)
        };
        faults.extract_if(.., hits).next().is_some()
    }
}

/// A connection over a link.
#[derive(Clone)]
struct Connection {
    link: Link,
    channel: Channel,
    timeout: Option<Duration>,
}

impl Carry for Connection {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let Connection { link, channel, timeout } = self.clone();
        Box::pin(async move {
            link.open_within(timeout).await?;
            let response =
                channel.send(request.map(|body| Held::wrap(body, &link, Direction::Request))).await;
            link.open_within(timeout).await?;
            Ok(response?.map(|body| Held::wrap(body, &link, Direction::Response)))
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

/// The next frame of a body, or its end.
type Item = Option<Result<Frame<Bytes>, Status>>;

/// A body whose frames are held back, in order, while the link is cut or slow.
struct Held {
    body: Body,
    link: Link,
    direction: Direction,
    /// Each item with the earliest time of its delivery.
    queue: VecDeque<(Instant, Item)>,
    bytes: usize,
    has_ended: bool,
    /// Ends when the first item may pass.
    passage: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Held {
    fn wrap(body: Body, link: &Link, direction: Direction) -> Body {
        let link = link.clone();
        let queue = VecDeque::new();
        Body::new(Held { body, link, direction, queue, bytes: 0, has_ended: false, passage: None })
    }

    /// Takes what the sender has. So a request leaves its client now, and arrives even if its caller gives up.
    fn fill(&mut self, context: &mut Context<'_>) {
        let delay = if self.direction == Direction::Request { self.link.delay() } else { Duration::ZERO };
        let is_faulty = !delay.is_zero() || self.link.has(LinkFault::Cut);
        while !self.has_ended && self.bytes < HELD_BYTES_MAX && (is_faulty || self.queue.is_empty()) {
            let Poll::Ready(item) = http_body::Body::poll_frame(Pin::new(&mut self.body), context) else {
                return;
            };
            self.has_ended = !matches!(item, Some(Ok(_)));
            self.bytes += size_of_item(&item);
            self.queue.push_back((Instant::now() + delay, item));
        }
    }
}

impl http_body::Body for Held {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Item> {
        self.fill(context);
        let Some(&(due, _)) = self.queue.front() else {
            return if self.has_ended { Poll::Ready(None) } else { Poll::Pending };
        };
        if self.passage.is_none() && (due > Instant::now() || self.link.has(LinkFault::Cut)) {
            let link = self.link.clone();
            self.passage = Some(Box::pin(async move {
                sleep_until(due).await;
                link.open().await;
            }));
        }
        if let Some(passage) = &mut self.passage {
            ready!(passage.as_mut().poll(context));
            self.passage = None;
        }
        let item = self.queue.pop_front().and_then(|(_, item)| item);
        self.bytes -= size_of_item(&item);
        Poll::Ready(item)
    }

    fn is_end_stream(&self) -> bool {
        self.queue.is_empty() && self.body.is_end_stream()
    }
}

fn size_of_item(item: &Item) -> usize {
    let frame = item.as_ref().and_then(|frame| frame.as_ref().ok());
    frame.and_then(Frame::data_ref).map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_of_options_misses_until_a_client_connects_with_them() {
        let links = Links::new(Recorder::default(), None);
        let probe = links.add();
        let mut options = ClientOptions::default();
        probe::attach(&mut options.access, probe.clone());
        assert!(!links.has_missed_fault());
        links.begin(links.number_of(&options).unwrap(), LinkFault::Cut);
        assert!(links.has_missed_fault());
        probe.for_client();
        assert!(!links.has_missed_fault());
    }
}
