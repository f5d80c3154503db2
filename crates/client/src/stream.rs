//! The stream to one node: connects when the link is needed, sends the engine's calls, and passes answers
//! back until the stream breaks.
//!
//! If the node's address doesn't lead to the node, or not at once, the stream is also opened through another node,
//! see [`wire::relay`]. The client keeps trying the address, and a direct stream replaces the relayed one.
//!
//! The sending side is a [`Stream`] that gRPC polls itself, so a call reaches the socket without a detour
//! through another task. Answers are decoded outside of any lock, since a value may be several megabytes.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use paxos::codec;
use paxos::ids::{Generation, GroupId, LogTime, NodeId};
use shardmaster::ids::{Epoch, GroupRef, Owner};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::Stream;
use tonic::Status;
use tonic::transport::Endpoint;
use wire::channel::Channel;
use wire::v1::client_client::ClientClient;
use wire::v1::{self, ClientFrame, ServerFrame, answer};

use crate::access::Access;
use crate::access::probe::Observer;
use crate::call::Shared;
use crate::engine::{LinkId, NextFrame, Path, Refused, Response, Verdict, cluster_id};
use crate::error::StorageLimit;
use crate::metadata;
use crate::routing::Routing;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// How long a direct connection may take before a relay is tried, too.
const HEAD_START: Duration = Duration::from_millis(50);
/// First and longest pause between two direct attempts while a link is relayed. The pause doubles each time.
const DIRECT_PAUSE_MIN: Duration = Duration::from_millis(200);
const DIRECT_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Number of answers after which the reader yields. Their callers then run while the data is still in the CPU
/// caches.
const ANSWERS: usize = 128;

/// The task of a link: connects whenever the link is wanted.
pub(crate) async fn run(shared: Arc<Shared>, link: LinkId) {
    let access = shared.with(|engine| engine.options.access.clone());
    let connector = Connector { shared: shared.clone(), link, access };
    loop {
        shared.raised(|engine| engine.cluster.wanted_mut(link)).await;
        shared.with(|engine| engine.cluster.on_connecting(link, Instant::now()));
        let Err(ended) = connector.run().await;
        tracing::debug!(link = link.0, reason = %ended, "a stream ended");
        let (refused, busy) = match ended {
            Ended::Refused(why) => (Some(why), None),
            Ended::Busy(why) => (None, Some(why)),
            Ended::Failed(_) => (None, None),
        };
        let pause = shared.with(|engine| {
            engine.cluster.on_turned_away(link, busy);
            engine.on_down(link, refused, Instant::now())
        });
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// Opens the streams of a link.
struct Connector {
    shared: Arc<Shared>,
    link: LinkId,
    access: Access,
}

/// A stream to the right node that carries no calls yet.
struct Opened {
    hello: v1::Hello,
    log_time: LogTime,
    path: Path,
    channel: Channel,
    answers: tonic::Streaming<ServerFrame>,
    /// Starts the sending side, with the number of the stream.
    start: oneshot::Sender<u64>,
}

impl Connector {
    /// Connects the link, and runs it until it breaks.
    async fn run(&self) -> Result<Infallible, Ended> {
        let opened = self.connect().await?;
        serve(&self.shared, self.link, opened).await
    }

    /// Returns a direct stream. Until there is one, runs the link through a relay if possible.
    async fn connect(&self) -> Result<Opened, Ended> {
        let mut direct = pin!(self.open_directly(Duration::ZERO));
        let mut failure = match timeout(HEAD_START, &mut direct).await {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(ended)) => Some(ended),
            Err(_) => None,
        };
        let Some((relay, node)) = self.shared.with(|engine| engine.cluster.choose_relay(self.link)) else {
            return if let Some(ended) = failure { Err(ended) } else { direct.await };
        };
        let mut pause = DIRECT_PAUSE_MIN;
        if failure.is_some() {
            direct.set(self.open_directly(pause));
        }
        let mut relayed =
            pin!(async { serve(&self.shared, self.link, self.open(&relay, Some(node)).await?).await });
        let Err(ended) = loop {
            tokio::select! {
                biased;
                opened = &mut direct => match opened {
                    Ok(opened) => return Ok(opened),
                    Err(ended) => failure = Some(ended),
                },
                ended = &mut relayed => break ended,
            }
            pause = (2 * pause).min(DIRECT_PAUSE_MAX);
            direct.set(self.open_directly(pause));
        };
        match failure {
            _ if self.shared.with(|engine| engine.cluster.is_up(self.link)) => Err(ended),
            Some(failure) => Err(failure),
            None => direct.await,
        }
    }

    async fn open_directly(&self, after: Duration) -> Result<Opened, Ended> {
        if !after.is_zero() {
            sleep(after).await;
        }
        let address = self.shared.with(|engine| engine.cluster.adopt_address(self.link));
        self.open(&address, None).await
    }

    /// Opens a stream at this address, to the node there or through it to the node `behind`.
    async fn open(&self, address: &str, behind: Option<NodeId>) -> Result<Opened, Ended> {
        let (start, started) = oneshot::channel();
        let calls =
            Calls { shared: self.shared.clone(), link: self.link, epoch: StreamNumber::Awaited(started) };
        let (channel, response) = timeout(HELLO_TIMEOUT, self.call(address, behind, calls))
            .await
            .map_err(|_| Ended::Failed(format!("{address} didn't answer in time")))??;
        let path = if behind.is_some() { Path::Relayed } else { Path::Direct };
        let mut answers = response.into_inner();
        let first = timeout(HELLO_TIMEOUT, answers.message())
            .await
            .map_err(|_| Ended::Failed(format!("{address} sent no hello")))?
            .map_err(|status| Ended::early(&self.access, address, &status))?;
        let Some(ServerFrame { hello: Some(hello), log_time, .. }) = first else {
            return Err(Ended::Failed(format!("the first frame from {address} has no hello")));
        };
        let verdict = self.shared.with(|engine| engine.cluster.screen_hello(self.link, &hello, path));
        if verdict == Verdict::Rejected {
            self.shared.with(|engine| engine.on_role(self.link, &hello));
            return Err(Ended::Failed(format!("another node or cluster answers at {address}")));
        }
        Ok(Opened { hello, log_time: LogTime(log_time), path, channel, answers, start })
    }

    async fn call(
        &self,
        address: &str,
        behind: Option<NodeId>,
        calls: Calls,
    ) -> Result<(Channel, tonic::Response<tonic::Streaming<ServerFrame>>), Ended> {
        let connected = self.access.connect(address, None, prepared).await;
        let channel = connected.map_err(|error| match error.refused() {
            Some(why) => Ended::Refused(format!("{address}: {why}")),
            None => Ended::Failed(format!("{address}: {}", error.describe())),
        })?;
        let to_node = match behind {
            Some(node) => wire::relay::through(channel.clone(), node.0),
            None => channel.clone(),
        };
        let mut node = ClientClient::new(self.access.authorize(to_node))
            .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
        let response =
            node.connect(calls).await.map_err(|status| Ended::early(&self.access, address, &status))?;
        Ok((channel, response))
    }
}

/// Makes a stream the one of its link, and passes its answers to the engine until it ends.
async fn serve(shared: &Shared, link: LinkId, opened: Opened) -> Result<Infallible, Ended> {
    let Opened { hello, log_time, path, channel, mut answers, start } = opened;
    let _listing = shared.link_channels.add(NodeId(hello.node), channel);
    // On another thread, a node of another cluster may have been accepted first.
    let epoch = shared.with(|engine| match engine.cluster.screen_hello(link, &hello, path) {
        Verdict::Accepted => {
            engine.on_role(link, &hello);
            Some(engine.on_hello(link, hello, path, log_time, Instant::now()))
        }
        Verdict::Rejected => None,
    });
    let epoch = epoch.ok_or_else(|| Ended::Failed("another cluster answers".to_string()))?;
    // If the sending side is gone, the answers end too.
    let _started = start.send(epoch);
    let mut received = 0;
    let mut other_calls = 0;
    while let Some(frame) = answers.message().await.map_err(|status| Ended::Failed(status.to_string()))? {
        if let Some(id) = frame.hello.as_ref().and_then(cluster_id) {
            // The node didn't know its cluster yet when the stream began.
            shared.with(|engine| engine.cluster.id = engine.cluster.id.or(Some(id)));
        }
        if let Some(hello) = &frame.hello {
            shared.with(|engine| engine.on_role(link, hello));
        }
        let table = frame.routing.or(frame.hello.and_then(|hello| hello.routing));
        // Decode the answers before taking the engine's lock, and then handle the whole frame under it.
        let mut answers: Vec<_> = frame.answers.into_iter().map(|a| (a.id, decode(a.result))).collect();
        if shared.observer().is_some_and(Observer::drops_replies) {
            answers.retain(|(_, response)| !matches!(response, Response::Reply(_)));
        }
        received += answers.len();
        shared.with(|engine| {
            engine.contention.on_frame(frame.other_calls, &mut other_calls);
            engine.on_answers(link, answers, LogTime(frame.log_time), Instant::now());
        });
        if let Some(table) = table.and_then(Routing::from_wire) {
            shared.with(|engine| engine.learn(&table, Instant::now()));
        }
        if received >= ANSWERS {
            received = 0;
            let_others_run().await;
        }
    }
    Err(Ended::Failed("the node closed the stream".to_string()))
}

/// Yields once to tasks that are ready. Unlike tokio's `yield_now`, it doesn't make the runtime poll the
/// sockets first.
async fn let_others_run() {
    let mut waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn prepared(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE_EVERY)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// The reason why a stream ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    /// One side rejected the other's credentials or certificate.
    #[error("{0}")]
    Refused(String),
    /// The node doesn't take the stream now, for this reason.
    #[error("{0}")]
    Busy(String),
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

impl Ended {
    /// Converts a status that arrived before the node's first frame.
    fn early(access: &Access, address: &str, status: &Status) -> Ended {
        match access.refusal(address, status) {
            Some(refusal) => Ended::Refused(refusal.message),
            None if metadata::reason(status).is_some() => {
                Ended::Busy(format!("{address}: {}", status.message()))
            }
            None => Ended::Failed(status.to_string()),
        }
    }
}

/// The outgoing calls of one stream, in frames.
struct Calls {
    shared: Arc<Shared>,
    link: LinkId,
    epoch: StreamNumber,
}

/// The number of a stream. A link may open two streams at once, and only the one that gets a number carries calls.
enum StreamNumber {
    Awaited(oneshot::Receiver<u64>),
    Known(u64),
}

impl Stream for Calls {
    type Item = ClientFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        let epoch = match &mut self.epoch {
            StreamNumber::Known(epoch) => *epoch,
            // No stream has the number 0, so the engine ends this one.
            StreamNumber::Awaited(number) => ready!(Pin::new(number).poll(context)).unwrap_or(0),
        };
        self.epoch = StreamNumber::Known(epoch);
        let (taken, attempts) = self
            .shared
            .with(|engine| (engine.take(self.link, epoch, Instant::now(), context), engine.reports.take()));
        if let Some(attempts) = attempts {
            attempts.send();
        }
        match taken {
            NextFrame::Frame(frame) => Poll::Ready(Some(frame)),
            NextFrame::Nothing => Poll::Pending,
            NextFrame::Soon => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            NextFrame::End => Poll::Ready(None),
        }
    }
}

fn decode(result: Option<answer::Result>) -> Response {
    match result {
        Some(answer::Result::Reply(bytes)) => {
            codec::decode(&bytes).map_or(Response::Malformed, Response::Reply)
        }
        Some(answer::Result::Found(bytes)) => {
            codec::decode(&bytes).map_or(Response::Malformed, Response::Found)
        }
        Some(answer::Result::Refusal(refusal)) => Response::Refused(Box::new(refused(refusal))),
        None => Response::Malformed,
    }
}

fn refused(refusal: v1::Refusal) -> Refused {
    let owner = (refusal.group != 0).then_some(Owner {
        group: GroupRef { group: GroupId(refusal.group), generation: Generation(refusal.generation) },
        epoch: Epoch(refusal.epoch),
    });
    Refused {
        code: refusal.code(),
        unknown: refusal.outcome_or_unknown() != v1::Outcome::NotExecuted,
        state_full: refusal.state_full,
        limit: match refusal.storage_limit() {
            v1::StorageLimit::Unspecified => None,
            v1::StorageLimit::Keys => Some(StorageLimit::Keys),
            v1::StorageLimit::Bytes => Some(StorageLimit::Bytes),
        },
        tenant: refusal.tenant,
        retry_after_ms: refusal.retry_after_ms,
        message: refusal.message,
        leader: (refusal.leader != 0).then_some((NodeId(refusal.leader), refusal.leader_address)),
        owner,
    }
}
