//! Tells a silent connection from a slow one.
//!
//! A call may take long because its node is busy, or because a large answer is on its way. So a [`Monitor`] notes when any
//! bytes arrive on a connection, and pings the node when none do.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError, http};
use tonic::{Code, Status};
use wire::channel::{Carry, Channel};
use wire::v1::WhoAmIRequest;
use wire::v1::admin_client::AdminClient;

use crate::access::Access;

/// Time without received bytes after which a connection is pinged, while a watch or a waiter depends on it.
const PING_AFTER: Duration = Duration::from_secs(1);
/// Interval at which [`Monitor::await_bytes`] checks the connection. Arriving bytes wake nobody, so they cost little.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Observes one connection.
pub(crate) struct Monitor {
    channel: Channel,
    access: Access,
    activity: Arc<Mutex<Activity>>,
    /// At most one ping, which all users of the connection share.
    ping: Mutex<JoinSet<()>>,
}

#[derive(Clone, Copy)]
struct Activity {
    /// When bytes last arrived.
    received_at: Instant,
    /// When the first ping since then was sent.
    pinged_at: Option<Instant>,
}

impl Activity {
    fn on_bytes() -> Activity {
        Activity { received_at: Instant::now(), pinged_at: None }
    }
}

impl Monitor {
    pub(crate) fn new(channel: Channel, access: &Access) -> Arc<Monitor> {
        let activity = Arc::new(Mutex::new(Activity::on_bytes()));
        Arc::new(Monitor { channel, access: access.clone(), activity, ping: Mutex::default() })
    }

    /// The connection, for calls whose responses the monitor sees.
    pub(crate) fn channel(&self) -> Channel {
        Channel::instead(Arc::new(Observed { inner: self.channel.clone(), activity: self.activity.clone() }))
    }

    /// When bytes last arrived.
    pub(crate) fn received_at(&self) -> Instant {
        self.activity.lock().received_at
    }

    /// Whether nothing has arrived since a ping that was sent `patience` ago.
    pub(crate) fn is_silent(&self, patience: Duration) -> bool {
        self.activity.lock().pinged_at.is_some_and(|at| at.elapsed() >= patience)
    }

    /// Pings the node whenever it is quiet. Returns when [`Monitor::is_silent`] holds.
    pub(crate) async fn await_silence(&self, patience: Duration) {
        while !self.is_silent(patience) {
            let Activity { received_at, pinged_at } = *self.activity.lock();
            match pinged_at {
                Some(at) => sleep(patience.saturating_sub(at.elapsed())).await,
                None if received_at.elapsed() < PING_AFTER => sleep_until(received_at + PING_AFTER).await,
                None => self.start_ping(),
            }
        }
    }

    /// Pings the node, and returns when any bytes have arrived.
    pub(crate) async fn await_bytes(&self) {
        self.start_ping();
        let before = self.received_at();
        let is_waiting = |activity: Activity| activity.pinged_at.is_some() && activity.received_at == before;
        while is_waiting(*self.activity.lock()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn start_ping(&self) {
        self.activity.lock().pinged_at.get_or_insert_with(Instant::now);
        let mut running = self.ping.lock();
        let _finished = running.try_join_next();
        if running.is_empty() {
            let ping = self.ping();
            running.spawn(async move {
                ping.await;
            });
        }
    }

    /// Makes a call that every user may make, and that a node answers at once. Returns whether the node did.
    pub(crate) fn ping(&self) -> impl Future<Output = bool> + use<> {
        let mut node = AdminClient::new(self.access.authorize(self.channel.clone()));
        let activity = self.activity.clone();
        async move {
            // A refusal is an answer too, unless it comes from the transport or from a relay.
            let is_failure = |status: Status| status.source().is_some() || status.code() == Code::Unavailable;
            let is_answered = !node.who_am_i(WhoAmIRequest {}).await.is_err_and(is_failure);
            if is_answered {
                *activity.lock() = Activity::on_bytes();
            }
            is_answered
        }
    }
}

/// A channel or the body of a response, which records the arrival of bytes.
struct Observed<T> {
    inner: T,
    activity: Arc<Mutex<Activity>>,
}

impl Carry for Observed<Channel> {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let response = self.inner.clone().send(request);
        let activity = self.activity.clone();
        Box::pin(async move { Ok(response.await?.map(|inner| Body::new(Observed { inner, activity }))) })
    }
}

impl http_body::Body for Observed<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = Pin::new(&mut self.inner).poll_frame(context);
        if matches!(next, Poll::Ready(Some(Ok(_)))) {
            *self.activity.lock() = Activity::on_bytes();
        }
        next
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
}
