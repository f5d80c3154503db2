//! The stream to one node: connects when the link is needed, sends the engine's calls, and passes answers
//! back until the stream breaks.
//!
//! The sending side is a [`Stream`] that gRPC polls itself, so a call reaches the socket without a detour
//! through another task. Answers are decoded outside of any lock, since a value may be several megabytes.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use paxos::codec;
use paxos::ids::{Generation, GroupId, LogTime, NodeId};
use shardmaster::ids::{Epoch, GroupRef, Owner};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Status;
use tonic::transport::Endpoint;
use wire::v1::client_client::ClientClient;
use wire::v1::{self, ClientFrame, ServerFrame, answer};

use crate::access::Access;
use crate::call::Shared;
use crate::engine::{LinkId, NextFrame, Refused, Response};
use crate::routing::Routing;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// Number of answers after which the reader yields. Their callers then run while the data is still in the CPU
/// caches.
const ANSWERS: usize = 128;

/// The task of a link: connects whenever the link is wanted.
pub(crate) async fn run(shared: Arc<Shared>, link: LinkId) {
    let access = shared.with(|engine| engine.options.access.clone());
    loop {
        shared.raised(|engine| engine.cluster.wanted(link)).await;
        let (epoch, address) = shared.with(|engine| engine.cluster.connecting(link, Instant::now()));
        let ended = run_stream(&shared, link, epoch, &address, &access).await;
        if let Err(reason) = &ended {
            tracing::debug!(%address, %reason, "a stream ended");
        }
        let refused = ended.err().and_then(Ended::refused);
        let pause = shared.with(|engine| engine.down(link, refused, Instant::now()));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Runs one stream, from connecting to its end.
async fn run_stream(
    shared: &Arc<Shared>,
    link: LinkId,
    epoch: u64,
    address: &str,
    access: &Access,
) -> Result<(), Ended> {
    let mut answers = tokio::time::timeout(HELLO_TIMEOUT, open(shared, link, epoch, address, access))
        .await
        .map_err(|_| Ended::Failed("no answer to the connection".to_string()))??;
    let first = tokio::time::timeout(HELLO_TIMEOUT, answers.message())
        .await
        .map_err(|_| Ended::Failed("no hello".to_string()))?
        .map_err(|status| Ended::early(access, address, &status))?;
    let Some(ServerFrame { hello: Some(hello), log_time, .. }) = first else {
        return Err(Ended::Failed("the first frame has no hello".to_string()));
    };
    if !shared.with(|engine| engine.hello(link, hello, LogTime(log_time), Instant::now())) {
        return Err(Ended::Failed(
            "a node of another cluster, or another node than the routing table says".to_string(),
        ));
    }
    let mut heard = 0;
    while let Some(frame) = answers.message().await.map_err(|status| Ended::Failed(status.to_string()))? {
        if let Some(id) = frame.hello.as_ref().and_then(|hello| hello.cluster[..].try_into().ok()) {
            // The node didn't know its cluster yet when the stream began.
            shared.with(|engine| engine.cluster.id = engine.cluster.id.or(Some(u128::from_be_bytes(id))));
        }
        let table = frame.routing.or(frame.hello.and_then(|hello| hello.routing));
        let answers: Vec<_> = frame.answers.into_iter().map(|a| (a.id, decode(a.result))).collect();
        heard += answers.len();
        shared.with(|engine| engine.heard(link, answers, LogTime(frame.log_time), Instant::now()));
        if let Some(table) = table.and_then(Routing::from_wire) {
            shared.with(|engine| engine.learn(&table, Instant::now()));
        }
        if heard >= ANSWERS {
            heard = 0;
            let_others_run().await;
        }
    }
    Ok(())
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

async fn open(
    shared: &Arc<Shared>,
    link: LinkId,
    epoch: u64,
    address: &str,
    access: &Access,
) -> Result<tonic::Streaming<ServerFrame>, Ended> {
    let channel = access.connect(address, None, prepared).await.map_err(|error| match error.refused() {
        Some(why) => Ended::Refused(format!("{address}: {why}")),
        None => Ended::Failed(error.told()),
    })?;
    let mut node = ClientClient::with_interceptor(channel, access.bearer())
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
    let calls = Calls { shared: shared.clone(), link, epoch };
    let opened = node.connect(calls).await.map(tonic::Response::into_inner);
    opened.map_err(|status| Ended::early(access, address, &status))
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

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    /// One side rejected the other's credentials or certificate.
    #[error("{0}")]
    Refused(String),
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

impl Ended {
    /// Converts a status that arrived before the node's first frame.
    fn early(access: &Access, address: &str, status: &Status) -> Ended {
        match access.refusal(address, status) {
            Some(refusal) => Ended::Refused(refusal.message),
            None => Ended::Failed(status.to_string()),
        }
    }

    fn refused(self) -> Option<String> {
        match self {
            Ended::Refused(why) => Some(why),
            Ended::Failed(_) => None,
        }
    }
}

/// The outgoing calls of one stream, in frames.
struct Calls {
    shared: Arc<Shared>,
    link: LinkId,
    epoch: u64,
}

impl Stream for Calls {
    type Item = ClientFrame;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        let (taken, attempts) = self.shared.with(|engine| {
            (engine.take(self.link, self.epoch, Instant::now(), context), engine.reports.take())
        });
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
        message: refusal.message,
        leader: (refusal.leader != 0).then_some((NodeId(refusal.leader), refusal.leader_address)),
        owner,
    }
}
