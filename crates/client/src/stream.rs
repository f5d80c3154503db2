//! The stream to one node: connects when the link is needed, sends the engine's calls, and passes answers
//! back until the stream breaks. [`connector`] opens streams, and finds a replacement for one that is silent or relayed.
//!
//! The sending side is a [`Stream`] that gRPC polls itself, so a call reaches the socket without a detour
//! through another task. Answers are decoded outside of any lock, since a value may be several megabytes.

mod connector;

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base::codec;
use base::ids::{Generation, GroupId, LogTime, NodeId};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_stream::Stream;
use types::ids::{Epoch, GroupRef, Owner};
use wire::v1::{self, ClientFrame, answer};

use crate::access::probe::Observer;
use crate::call::Shared;
use crate::engine::{LinkId, NextFrame, Path, Refused, Response, Verdict, cluster_id};
use crate::error::StorageLimit;
use crate::routing::Routing;
use connector::{Connector, DirectAttempts, Ended, Opened};

/// Number of answers after which the reader yields. Their callers then run while the data is still in the CPU
/// caches.
const ANSWERS: usize = 128;

/// The task of a link: connects whenever the link is wanted.
pub(crate) async fn run(shared: Arc<Shared>, link: LinkId) {
    let connector = Connector::new(shared.clone(), link);
    loop {
        shared.raised(|engine| engine.cluster.wanted_mut(link)).await;
        shared.with(|engine| engine.cluster.on_connecting(link, Instant::now()));
        let Err(ended) = run_until_broken(&shared, link, &connector).await;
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

/// Connects a link, and runs it until it breaks.
async fn run_until_broken(shared: &Shared, link: LinkId, connector: &Connector) -> Result<Infallible, Ended> {
    let mut direct = DirectAttempts::new(connector);
    let mut opened = connector.connect(&mut direct).await?;
    loop {
        let path = opened.path;
        let monitor = opened.monitor.clone();
        opened = tokio::select! {
            biased;
            Err(ended) = serve(shared, link, opened) => return Err(ended),
            better = direct.until_success(), if path == Path::Relayed => better,
            replacement = connector.await_replacement(&monitor, path) => replacement,
        };
        if opened.path == Path::Direct {
            direct = DirectAttempts::new(connector);
        }
    }
}

/// Makes a stream the one of its link, and passes its answers to the engine until it ends.
async fn serve(shared: &Shared, link: LinkId, opened: Opened) -> Result<Infallible, Ended> {
    let Opened { hello, log_time, path, address, connection, mut answers, start, .. } = opened;
    let _listing = shared.link_channels.add(NodeId(hello.node), address, connection);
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
