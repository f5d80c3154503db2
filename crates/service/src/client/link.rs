//! A client's connection to one node. No timer delays a call: those that arrive while messages are in flight form the
//! next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::{Authorized, BootTime};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use wire::service::replicated_client::ReplicatedClient;
use wire::service::{Call, Calls, Results, StatusRequest};

use crate::app::{JsonResult, parse};
use crate::error::{Error, ErrorKind, NO_LEADER};
use crate::retry::{ATTEMPT_TIMEOUT, CALLS_MAX, Retrier, decode_result};
use crate::status::Status;

/// Maximum number of messages in flight.
const IN_FLIGHT_MAX: usize = 4;
/// Size at which a message takes no further calls, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Time after which a client whose calls are forwarded looks for the leader again.
const FORWARDED_TIME: Duration = Duration::from_secs(30);
/// Time without a response after which a client greets the nodes again. Well below the time for which replies are kept.
const IDLE_TIME: Duration = Duration::from_secs(60);

pub(super) type Stub = ReplicatedClient<Authorized>;
type Pending = (Call, oneshot::Sender<JsonResult>);

pub(super) struct Link {
    node: Arc<Node>,
    queue: mpsc::Sender<Pending>,
    _sender_task: JoinSet<()>,
}

/// The other end of a link.
struct Node {
    stub: Stub,
    address: String,
    /// Its first response, and the time of it.
    greeting: Results,
    since: Instant,
    /// The time of its latest response with the replicated time. The cluster's time goes on during a suspend.
    heard_at: Mutex<BootTime>,
    /// Whether the client should search for a node again.
    is_outdated: AtomicBool,
    retrier: Arc<Retrier>,
}

impl Link {
    pub(super) fn new(stub: Stub, address: String, greeting: Results, retrier: Arc<Retrier>) -> Link {
        let node = Arc::new(Node {
            stub,
            address,
            greeting,
            since: Instant::now(),
            heard_at: Mutex::new(BootTime::now()),
            is_outdated: false.into(),
            retrier,
        });
        let (queue, pending) = mpsc::channel(IN_FLIGHT_MAX * CALLS_MAX);
        let mut task = JoinSet::new();
        task.spawn(node.clone().send_all(pending));
        Link { node, queue, _sender_task: task }
    }

    /// The queue is closed if the runtime in which the link was made has ended.
    pub(super) fn is_usable(&self) -> bool {
        !self.node.is_outdated.load(Ordering::Relaxed) && !self.queue.is_closed() && !self.is_idle()
    }

    /// Whether the client's replicated time is old.
    pub(super) fn is_idle(&self) -> bool {
        self.node.heard_at.lock().elapsed() > IDLE_TIME
    }

    pub(super) async fn submit(&self, call: Call, deadline: Instant) -> JsonResult {
        if self.node.greeting.leader == 0 {
            self.node.is_outdated.store(true, Ordering::Relaxed);
            return Err(Error::new(ErrorKind::Unavailable, NO_LEADER));
        }
        let (sender, result) = oneshot::channel();
        self.attempt(deadline, async {
            self.queue.send((call, sender)).await.ok()?;
            result.await.ok()
        })
        .await
    }

    pub(super) async fn status(&self, deadline: Instant) -> JsonResult {
        let ask = async {
            let response = self.node.stub.clone().status(StatusRequest {}).await;
            Some(
                response
                    .map(|it| it.into_inner().json.into())
                    .map_err(|status| Error::of_call(&self.node.address, &status)),
            )
        };
        let json = self.attempt(deadline, ask).await?;
        self.node.outdate_if(parse::<Status>(&json)?.leader != Some(self.node.greeting.leader));
        Ok(json)
    }

    async fn attempt(&self, deadline: Instant, call: impl Future<Output = Option<JsonResult>>) -> JsonResult {
        let result = timeout_at(deadline, call).await.ok().flatten();
        let result = result.unwrap_or_else(|| {
            Err(Error::unanswered(format!("{} didn't answer in time", self.node.address)))
        });
        self.node.outdate_if(result.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable));
        result
    }
}

impl Node {
    fn outdate_if(&self, condition: bool) {
        if condition {
            self.is_outdated.store(true, Ordering::Relaxed);
        }
    }

    async fn send_all(self: Arc<Node>, mut queue: mpsc::Receiver<Pending>) {
        let mut in_flight = JoinSet::new();
        while let Some(first) = queue.recv().await {
            if in_flight.len() >= IN_FLIGHT_MAX {
                in_flight.join_next().await;
            }
            // The other callers of the last message are about to make their next calls.
            tokio::task::yield_now().await;
            let mut bytes = first.0.json.len();
            let mut batch = vec![first];
            while batch.len() < CALLS_MAX
                && bytes < MESSAGE_BYTES
                && let Ok(next) = queue.try_recv()
            {
                bytes += next.0.json.len();
                batch.push(next);
            }
            batch.retain(|(_, caller)| !caller.is_closed());
            in_flight.spawn(self.clone().send(batch));
        }
    }

    async fn send(self: Arc<Node>, batch: Vec<Pending>) {
        let (calls, callers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let transfer_time = wire::transfer_time(calls.iter().map(|call| call.json.len()).sum());
        let mut stub = self.stub.clone();
        let mut response =
            std::pin::pin!(stub.submit(Calls { calls, cluster: self.greeting.cluster.clone() }));
        // Callers may give up before their attempts time out, but the next ones must not wait for a silent node.
        let prompt = timeout(ATTEMPT_TIMEOUT + transfer_time, &mut response).await;
        self.outdate_if(prompt.is_err());
        let response = match prompt {
            Ok(response) => response,
            Err(_) => response.await,
        };
        let mut results = response.map(|response| {
            let Results { results, time_ms, cluster, node, leader, addresses, .. } = response.into_inner();
            if cluster == self.greeting.cluster {
                self.retrier.raise_time(time_ms);
                *self.heard_at.lock() = BootTime::now();
            }
            self.outdate_if(leader != self.greeting.leader || addresses != self.greeting.addresses);
            self.outdate_if(leader != node && self.since.elapsed() > FORWARDED_TIME);
            results.into_iter()
        });
        for caller in callers {
            let result = match &mut results {
                Ok(results) => decode_result(results.next()),
                Err(status) => Err(Error::of_call(&self.address, status)),
            };
            // The caller may have given up.
            let _gone = caller.send(result);
        }
    }
}
