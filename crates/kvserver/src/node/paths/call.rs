//! Follows one call on its route. It reports responses to the path, and fails a call that is silent on a replaced route.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture as Pending;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, StdError};
use tonic::{Code, Status};
use wire::channel::{Carry, Channel};
use wire::relay::NODE_KEY;

use super::observed::observe;
use super::{Path, Paths, Route};

/// Time for which a call on a replaced route may wait for its response. That route may still work.
const RESPONSE_PATIENCE: Duration = Duration::from_millis(400);
/// The same for the next part of a response. It is longer, because a retry would begin a large response again.
const BODY_PATIENCE: Duration = Duration::from_secs(1);
/// Maximum size of a request that is given up, in bytes. A larger one may only be slow, and would be slow again. Its
/// caller's timeout allows for its size.
const GIVEN_UP_BYTES_MAX: usize = 64 << 10;
/// Time between two checks of a call on a replaced route.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The error of a call that is given up.
const GIVEN_UP: &str = "the route to the node has changed";

/// A channel on the route that a path had when the channel was created.
pub(super) struct PathChannel {
    pub(super) paths: Arc<Paths>,
    pub(super) path: Arc<Path>,
    pub(super) route: Arc<Route>,
    pub(super) channel: Channel,
}

/// The bytes that a call has last moved.
struct Progress {
    /// The time of the call's start, or of the last part of its response.
    at: Instant,
    /// Size of the parts of the request that were sent since then.
    sent_bytes: usize,
}

/// A call in progress.
struct Call {
    path: Arc<Path>,
    route: Arc<Route>,
    progress: Arc<Mutex<Progress>>,
    /// Whether the response has begun.
    is_answered: bool,
}

impl Carry for PathChannel {
    fn carry(&self, mut request: Request<Body>) -> BoxFuture<Response<Body>, StdError> {
        // Otherwise another node could answer at an outdated address, and the path would never be checked.
        request.headers_mut().insert(NODE_KEY, self.path.node.0.into());
        let mut call = Call::begin(self);
        let progress = call.progress.clone();
        let request = request.map(|body| {
            observe(body, move |polled, _| {
                if let Poll::Ready(Some(Ok(frame))) = &polled {
                    progress.lock().sent_bytes += frame.data_ref().map_or(0, |data| data.len());
                }
                polled
            })
        });
        let channel = self.channel.clone();
        Box::pin(async move {
            let response = tokio::select! {
                biased;
                response = channel.send(request) => response?,
                () = call.given_up(RESPONSE_PATIENCE) => return Err(GIVEN_UP.into()),
            };
            // These may come from a node that can't pass the call on, from one that it isn't meant for, or from an injected fault.
            let code =
                response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
            if matches!(code, Some(Code::Unavailable | Code::FailedPrecondition)) {
                return Ok(response);
            }
            call.on_response();
            Ok(response.map(|body| call.follow(body)))
        })
    }
}

impl Call {
    fn begin(PathChannel { paths, path, route, .. }: &PathChannel) -> Call {
        let mut state = path.state.lock();
        state.calls += 1;
        paths.expect_response(path, &mut state);
        let progress = Arc::new(Mutex::new(Progress { at: Instant::now(), sent_bytes: 0 }));
        Call { path: path.clone(), route: route.clone(), progress, is_answered: false }
    }

    fn on_response(&mut self) {
        let now = Instant::now();
        let before = std::mem::replace(&mut *self.progress.lock(), Progress { at: now, sent_bytes: 0 });
        let mut state = self.path.state.lock();
        state.silent_since = Some(now);
        if !self.is_answered {
            state.round_trip = state.round_trip.min(now - before.at);
        }
        self.is_answered = true;
    }

    fn follow(mut self, body: Body) -> Body {
        let mut given_up: Option<Pending<'static, ()>> = None;
        let mut is_over = false;
        observe(body, move |polled, context| match polled {
            _ if is_over => Poll::Ready(None),
            Poll::Ready(Some(Ok(_))) => {
                self.on_response();
                polled
            }
            Poll::Ready(Some(Err(_)) | None) => polled,
            Poll::Pending => {
                let given_up = given_up.get_or_insert_with(|| self.given_up(BODY_PATIENCE).boxed());
                is_over = given_up.poll_unpin(context).is_ready();
                if is_over { Poll::Ready(Some(Err(Status::unavailable(GIVEN_UP)))) } else { Poll::Pending }
            }
        })
    }

    /// Returns when the route has been replaced, and the call has been silent for this time.
    fn given_up(&self, patience: Duration) -> impl Future<Output = ()> + Send + use<> {
        let route = self.route.clone();
        let progress = self.progress.clone();
        async move {
            route
                .is_replaced
                .subscribe()
                .wait_for(|is_replaced| *is_replaced)
                .await
                .expect("`route` has the sender");
            let is_stuck = |it: &Progress| it.at.elapsed() >= patience && it.sent_bytes <= GIVEN_UP_BYTES_MAX;
            while !is_stuck(&progress.lock()) {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.path.state.lock();
        state.calls -= 1;
        if state.calls == 0 && self.is_answered {
            state.silent_since = None;
        }
    }
}
