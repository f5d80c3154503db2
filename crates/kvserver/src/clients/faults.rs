//! Injects the faults between programs and a test cluster. The nodes of other clusters have no [`ClientFaults`].
//!
//! As on a slow network, a delayed request is executed even if its caller has given up.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use daemon::ports::middleware::{GrpcService, Middleware, ResponseFuture};
use hyper::body::Body as _;
use kvstore::command::Op;
use runtime::env::Env;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::{Status, Streaming};
use wire::client_faults::ClientFaults;
use wire::v1::ClientFrame;

use crate::stats::calls::Operation;
use crate::stats::cost::Cost;

/// Maximum number of delayed frames of a stream. A client with default options has fewer calls in flight.
const DELAYED_FRAMES_MAX: usize = 8192;

/// The middleware of the unary service. A call that may lose its reply gets the [`ClientFaults`] as an extension.
#[derive(Clone)]
pub(crate) struct Injector {
    pub(crate) env: Env,
    pub(crate) faults: Option<ClientFaults>,
}

impl Middleware for Injector {
    fn call(&self, service: &mut impl GrpcService, mut request: Request<Body>) -> ResponseFuture {
        let Some(faults) = self.faults.as_ref().filter(|_| !is_spared(request.headers())) else {
            return service.call(request);
        };
        let active = faults.active();
        if active.may_drop_reply {
            request.extensions_mut().insert(faults.clone());
        }
        if active.delay.is_zero() || request.uri().path().ends_with("/Watch") {
            return service.call(request);
        }
        let (caller, response) = oneshot::channel();
        self.env.spawn(answer_late(service.clone(), request, active.delay, caller));
        Box::pin(async { Ok(response.await.unwrap_or_else(|_| lost_reply().into_http())) })
    }
}

async fn answer_late(
    mut service: impl GrpcService,
    request: Request<Body>,
    delay: Duration,
    caller: oneshot::Sender<Response<Body>>,
) {
    let (head, body) = request.into_parts();
    let Ok(message) = axum::body::to_bytes(axum::body::Body::new(body), wire::MESSAGE_BYTES_MAX).await else {
        return;
    };
    sleep(delay).await;
    let Ok(response) =
        service.call(Request::from_parts(head, Body::new(axum::body::Body::from(message)))).await;
    if let Err(mut unwanted) = caller.send(response) {
        // The operations of a batch run only while its response is read.
        while let Some(Ok(_)) = poll_fn(|context| Pin::new(unwanted.body_mut()).poll_frame(context)).await {}
    }
}

/// The frames of a stream, each after the delay that was in force when it arrived.
pub(super) struct DelayedFrames {
    frames: Streaming<ClientFrame>,
    faults: Option<ClientFaults>,
    delayed: VecDeque<(Instant, ClientFrame)>,
    /// Set if the stream has ended before its delayed frames were due.
    end: Option<Result<Option<ClientFrame>, Status>>,
    may_drop_reply: bool,
}

impl DelayedFrames {
    pub(super) fn new(request: tonic::Request<Streaming<ClientFrame>>, faults: Option<ClientFaults>) -> Self {
        let faults = faults.filter(|_| !is_spared(request.metadata().as_ref()));
        let frames = request.into_inner();
        DelayedFrames { frames, faults, delayed: VecDeque::new(), end: None, may_drop_reply: false }
    }

    /// Returns the next frame. A cancelled call loses none.
    pub(super) async fn next(&mut self) -> Result<Option<ClientFrame>, Status> {
        let Some(faults) = &self.faults else { return self.frames.message().await };
        loop {
            let received = match self.delayed.front() {
                Some((due, _)) => tokio::select! {
                    biased;
                    () = sleep_until(*due) => return Ok(self.delayed.pop_front().map(|(_, frame)| frame)),
                    received = self.frames.message(),
                        if self.end.is_none() && self.delayed.len() < DELAYED_FRAMES_MAX => received,
                },
                None if let Some(end) = self.end.take() => return end,
                None => self.frames.message().await,
            };
            let active = faults.active();
            self.may_drop_reply = active.may_drop_reply;
            match received {
                _ if active.delay.is_zero() && self.delayed.is_empty() => return received,
                Ok(Some(frame)) => self.delayed.push_back((Instant::now() + active.delay, frame)),
                end => self.end = Some(end),
            }
        }
    }

    pub(super) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// The faults, if the writes of the last frame may lose their replies.
    pub(super) fn reply_loss(&self) -> Option<ClientFaults> {
        self.faults.as_ref().filter(|_| self.may_drop_reply).cloned()
    }
}

/// Whether a call is one of "the next writes". No test controls when a client acknowledges replies, or renews a lock
/// with a transaction that has no operations. So those calls don't count.
pub(super) fn is_counted(op: Operation, cost: Cost) -> bool {
    cost.writes && (cost.units > 0 || op == Operation::Expire)
}

/// Like [`is_counted`], for a unary call.
pub(super) fn is_op_counted(op: &Op) -> bool {
    !matches!(op, Op::Txn(txn) if txn.is_read_only() || txn.then.is_empty() && txn.otherwise.is_empty())
}

/// The status in place of a lost reply. Like that of a broken connection, it has no code and no outcome.
pub(super) fn lost_reply() -> Status {
    Status::unavailable("the reply was lost (an injected fault)")
}

fn is_spared(headers: &HeaderMap) -> bool {
    headers.contains_key(wire::NO_CLIENT_FAULTS_KEY)
}
