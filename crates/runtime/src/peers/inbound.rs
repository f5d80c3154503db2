//! The server side of a link: checks the peer's identity, decodes its messages and keeps them until the
//! node's next turn.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::{Generation, GroupId, NodeId};
use paxos::message::{Envelope, Message, Payload};
use rand::RngExt;
use tokio_stream::Stream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};
use wire::v1;
use wire::v1::peer_server::Peer;

use crate::peers::hashes::HashReport;
use crate::peers::memory::{DurableVotes, Start};
use crate::peers::snapshot::SnapshotSource;
use crate::peers::{Network, Refused, decode_promise};
use crate::record::{GroupInstance, NODE};
use crate::transport::Sender;

/// Readers of links pause while more than this waits to be handled by the node, in bytes.
const WAITING_BYTES_MAX: usize = 256 << 20;
/// A start of a peer is recorded after this time, or earlier with its first vote.
const SETTLED: Duration = Duration::from_secs(1);
/// Maximum number of receipts that wait to be sent on a stream.
const RECEIPTS_MAX: usize = 16;
/// Maximum number of supplied groups that are read from a frame.
const SUPPLIED_GROUPS_MAX: usize = 1024;
/// Maximum delay of messages that an injected fault reorders.
const LATE_MAX: Duration = Duration::from_millis(50);

/// Messages from peers that wait for the node's next turn.
pub(crate) struct Arrivals {
    queue: Mutex<VecDeque<Arrival>>,
    bytes: AtomicUsize,
    wake: Arc<dyn Fn() + Send + Sync>,
}

/// A message from a peer, for one generation of a group. The node drops it if it has no replica of this
/// generation.
pub(crate) enum Arrival {
    Envelope {
        instance: GroupInstance,
        envelope: Envelope<Payload>,
    },
    Hashes {
        from: NodeId,
        report: HashReport,
    },
    /// The entries that this node has asked a peer for are on their way.
    Supply {
        from: NodeId,
        group: GroupId,
    },
    /// Votes that a peer has on disk. `votes` tells whether its present process has voted.
    Holds {
        from: NodeId,
        instance: GroupInstance,
        claim: DurableVotes,
        votes: bool,
    },
    /// The progress of a peer's catch-up.
    CatchUp {
        from: NodeId,
        report: v1::CatchUp,
    },
    /// Votes of this node that a peer remembers.
    Remembered {
        from: NodeId,
        instance: GroupInstance,
        claim: DurableVotes,
    },
    /// How long a peer's lease grants last: its acknowledgement counts for this number of µs after the
    /// heartbeat was sent. Reported when the peer opens a stream.
    Grants {
        from: NodeId,
        boot: u64,
        held_us: u64,
    },
}

impl Arrivals {
    pub(crate) fn new(wake: Arc<dyn Fn() + Send + Sync>) -> Arrivals {
        Arrivals { queue: Mutex::new(VecDeque::new()), bytes: AtomicUsize::new(0), wake }
    }

    pub(crate) fn extend(&self, arrivals: Vec<Arrival>, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.queue.lock().extend(arrivals);
        (self.wake)();
    }

    pub(crate) fn take(&self) -> VecDeque<Arrival> {
        self.bytes.store(0, Ordering::Relaxed);
        std::mem::take(&mut *self.queue.lock())
    }

    /// Approximate size of the waiting messages, in bytes. Readers of links pause above a limit.
    fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The service on the peer port.
pub(crate) struct PeerService {
    pub(crate) network: Arc<Network>,
    pub(crate) snapshots: Arc<dyn SnapshotSource>,
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Peer for PeerService {
    type ConnectStream = Answers<v1::PeerHello>;
    type SnapshotStream = Answers<v1::SnapshotChunk>;

    async fn connect(
        &self,
        request: Request<Streaming<v1::PeerFrame>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        let sender = Sender::of(&request);
        let (metadata, _, mut frames) = request.into_parts();
        let mut first = frames.message().await?.unwrap_or_default();
        let hello = first.hello.take().ok_or_else(|| Status::invalid_argument("no hello"))?;
        sender.check(hello.node)?;
        let admitted = self.network.admit(&hello, &metadata);
        let peer = match &admitted {
            Ok(peer) => *peer,
            // The peer gets an answer with what this node remembers about it. Its messages aren't read.
            Err(refused @ Refused::Copy { node, .. }) => {
                let start = Start { boot: hello.boot, number: hello.start };
                if self.network.memory.lock().refuse(*node, start) {
                    tracing::warn!(%refused, "refused a peer");
                }
                *node
            }
            Err(Refused::Stranger(reason)) => return Err(Status::failed_precondition(reason)),
        };
        if admitted.is_ok() {
            self.network.greeted(&hello);
            // These votes may be from before the present process of the peer.
            self.network.arrivals.extend(held_by(peer, &first, false).collect(), 0);
        }
        let (answer, answers) = tokio::sync::mpsc::channel(RECEIPTS_MAX);
        let greeting = self.network.hello(Some(peer));
        let network = self.network.clone();
        let env = self.network.env.clone();
        env.spawn(async move {
            // The answer stream stays open while this task reads.
            if answer.send(Ok(greeting)).await.is_ok() && admitted.is_ok() {
                let start = Start { boot: hello.boot, number: hello.start };
                let settled = settle(&network, peer, start);
                tokio::select! {
                    biased;
                    () = read_frames(&network, peer, frames, &answer) => {}
                    () = settled => {}
                }
                network.rooms.forget(peer);
                if network.memory.lock().take_leave(peer, start) {
                    network.addresses.unlearn(peer, &hello.address);
                }
            }
            drop(answer);
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(answers))))
    }

    async fn snapshot(
        &self,
        request: Request<v1::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let sender = Sender::of(&request);
        let (metadata, _, request) = request.into_parts();
        let hello = request.hello.ok_or_else(|| Status::invalid_argument("no hello"))?;
        sender.check(hello.node)?;
        self.network
            .admit(&hello, &metadata)
            .map_err(|refused| Status::failed_precondition(refused.to_string()))?;
        let instance = (GroupId(request.group), Generation(request.generation));
        let chunks = self.snapshots.stream(NodeId(hello.node), instance, request.at_least).await?;
        // The receiver must mark its directory for the formats of this state.
        Ok(self.with_upgrade(Box::pin(tokio_stream::wrappers::ReceiverStream::new(chunks))))
    }

    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> Result<Response<v1::PeerHello>, Status> {
        let genesis = self.network.genesis.lock().as_ref().map(|g| g.encode()).unwrap_or_default();
        let mut response =
            self.with_upgrade(v1::PeerHello { genesis: genesis.into(), ..self.network.hello(None) });
        if self.network.myself.joins {
            response.metadata_mut().insert(crate::peers::JOINS_KEY, MetadataValue::from_static("true"));
        }
        Ok(response)
    }
}

impl PeerService {
    fn with_upgrade<T>(&self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        self.network.upgrade().write_to(response.metadata_mut());
        response
    }
}

/// Records a start of a peer once its stream has lasted for a while. Never returns.
async fn settle(network: &Network, peer: NodeId, start: Start) {
    tokio::time::sleep(SETTLED).await;
    network.memory.lock().settle(peer, start);
    std::future::pending().await
}

async fn read_frames(
    network: &Arc<Network>,
    peer: NodeId,
    mut frames: Streaming<v1::PeerFrame>,
    receipts: &tokio::sync::mpsc::Sender<Result<v1::PeerHello, Status>>,
) {
    let mut stopping = network.stopping.subscribe();
    loop {
        let frame = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return,
            frame = frames.message() => frame,
        };
        match frame {
            Ok(Some(frame)) => {
                if frame.receipt > 0 {
                    // The peer asks again if it still needs a receipt.
                    let _full = receipts
                        .try_send(Ok(v1::PeerHello { receipt: Some(frame.receipt), ..Default::default() }));
                }
                if let Err(reason) = take(network, peer, frame) {
                    tracing::warn!(%peer, %reason, "link closed");
                    return;
                }
            }
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%peer, reason = %status.message(), "link ended");
                return;
            }
        }
        while network.arrivals.waiting_bytes() > WAITING_BYTES_MAX {
            tokio::task::yield_now().await;
        }
    }
}

/// Passes a frame to the node's next turn. An invalid frame is rejected as a whole.
pub(crate) fn take(network: &Arc<Network>, peer: NodeId, frame: v1::PeerFrame) -> Result<(), String> {
    let to = network.myself.node;
    let (loss, doubled, shuffled) = {
        let faults = network.faults.lock();
        if faults.drop_from.contains(&peer) {
            return Ok(());
        }
        (faults.loss_percent, faults.doubled_percent, faults.shuffled_percent)
    };
    let held: Vec<Arrival> = held_by(peer, &frame, true).collect();
    network.rooms.record(peer, frame.room);
    let mut arrivals = Vec::with_capacity(frame.envelopes.len());
    let mut late = Vec::new();
    let mut bytes = 0;
    let frame_bytes: usize = frame.envelopes.iter().map(|envelope| envelope.message.len()).sum();
    for envelope in frame.envelopes {
        if hits(network, loss) {
            continue;
        }
        let instance = (GroupId(envelope.group), Generation(envelope.generation));
        bytes += envelope.message.len();
        if instance == NODE && envelope.digest.is_some() {
            // A later release may send other reports.
            let report = codec::decode(&envelope.message).ok();
            arrivals.extend(report.map(|report| Arrival::Hashes { from: peer, report }));
            continue;
        }
        if envelope.digest.is_some() {
            // The previous release adds a bare digest to its report until it has received one.
            continue;
        }
        // A message that shares memory with its frame keeps the whole frame alive.
        let is_most = 2 * envelope.message.len() >= frame_bytes;
        let decoded =
            if is_most { codec::decode_shared(&envelope.message) } else { codec::decode(&envelope.message) };
        let message: Message<Payload> = decoded.map_err(|e| e.to_string())?;
        if matches!(message, Message::PreVote { .. }) {
            // A voter without a leader repeats its pre-vote after each election timeout.
            network.rooms.on_pre_vote(peer, network.env.now().plus(2 * network.limits.election_max_us));
        }
        let envelope = Envelope { from: peer, to, message };
        if hits(network, doubled) {
            arrivals.push(Arrival::Envelope { instance, envelope: envelope.clone() });
        }
        if hits(network, shuffled) {
            late.push(Arrival::Envelope { instance, envelope });
            continue;
        }
        arrivals.push(Arrival::Envelope { instance, envelope });
    }
    arrivals.extend(held);
    let supplied = frame.supplied_groups.into_iter().take(SUPPLIED_GROUPS_MAX);
    arrivals.extend(supplied.map(|group| Arrival::Supply { from: peer, group: GroupId(group) }));
    arrivals.extend(frame.catch_ups.into_iter().map(|report| Arrival::CatchUp { from: peer, report }));
    network.arrivals.extend(arrivals, bytes);
    for arrival in late {
        let network = network.clone();
        let delay = network.env.rng().random_range(Duration::ZERO..=LATE_MAX);
        network.env.clone().spawn(async move {
            tokio::time::sleep(delay).await;
            network.arrivals.extend(vec![arrival], 0);
        });
    }
    Ok(())
}

/// The durable votes of the sender that a frame reports.
fn held_by(from: NodeId, frame: &v1::PeerFrame, votes: bool) -> impl Iterator<Item = Arrival> {
    frame.holds.iter().map(move |holds| {
        let (instance, claim) = decode_promise(holds);
        Arrival::Holds { from, instance, claim, votes }
    })
}

fn hits(network: &Network, percent: u32) -> bool {
    percent > 0 && network.env.rng().random_range(0..100) < percent
}
