//! Opens the streams of a link: at the node's address, or through another node, see [`wire::relay`].
//!
//! If the address doesn't lead to the node, or not at once, relays are tried too, and the first stream that answers is
//! used. The client keeps trying the address, and a direct stream replaces the relayed one.
//!
//! A suspect link opens a second stream in the same way. It replaces the first one only if the first connection stays
//! silent: a node that answers a ping is merely busy, and a large answer shows itself by its first bytes.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use base::ids::{LogTime, NodeId};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Endpoint;
use wire::hedge;
use wire::v1::client_client::ClientClient;
use wire::v1::{self, ServerFrame};

use super::{Calls, StreamNumber};
use crate::access::Access;
use crate::call::Shared;
use crate::engine::{LinkId, Path, Suspicion, Verdict};
use crate::metadata;
use crate::monitor::Monitor;

/// First timeouts for a connection, and for each step up to the node's hello. Both grow when an attempt times out.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// How long a ping may take before a direct connection is tried too, and that connection before a relay.
const HEAD_START: Duration = Duration::from_millis(50);
/// Pause between two attempts at relays, or between two pings of a suspect link.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// First and longest pause between two direct attempts while a link is relayed. The pause doubles each time.
const DIRECT_PAUSE_MIN: Duration = Duration::from_millis(200);
const DIRECT_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Time for which the old connection may still answer after the new one has. A node that was paused answers both.
const GRACE: Duration = Duration::from_millis(100);
/// Maximum time by which large requests delay the search for another path.
const TRANSFER_WAIT_MAX: Duration = Duration::from_millis(1500);

/// Opens the streams of a link.
pub(super) struct Connector {
    shared: Arc<Shared>,
    link: LinkId,
    access: Access,
    /// Number of attempts that have timed out since the last success.
    timeouts: AtomicU32,
}

/// A stream to the right node that carries no calls yet.
pub(super) struct Opened {
    pub(super) hello: v1::Hello,
    pub(super) log_time: LogTime,
    pub(super) path: Path,
    /// The address of the node, or of the relay.
    pub(super) address: String,
    /// The connection to that address.
    pub(super) connection: Arc<Monitor>,
    /// The whole path to the node.
    pub(super) monitor: Arc<Monitor>,
    pub(super) answers: tonic::Streaming<ServerFrame>,
    /// Starts the sending side, with the number of the stream.
    pub(super) start: oneshot::Sender<u64>,
}

impl Connector {
    pub(super) fn new(shared: Arc<Shared>, link: LinkId) -> Connector {
        let access = shared.with(|engine| engine.options.access.clone());
        Connector { shared, link, access, timeouts: AtomicU32::new(0) }
    }

    /// Returns the first stream that answers. Fails when a direct attempt and the relays have failed.
    pub(super) async fn connect(&self, direct: &mut DirectAttempts<'_>) -> Result<Opened, Ended> {
        let mut failure = match timeout(HEAD_START, direct.finish_attempt()).await {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(ended)) => Some(ended),
            Err(_) => None,
        };
        let mut round = 0;
        loop {
            let mut relayed = pin!(self.open_relayed(round));
            loop {
                tokio::select! {
                    biased;
                    result = direct.finish_attempt() => match result {
                        Ok(opened) => return Ok(opened),
                        Err(ended) => failure = Some(ended),
                    },
                    opened = &mut relayed => match opened {
                        Some(opened) => return Ok(opened),
                        None => break,
                    },
                }
            }
            if let Some(failure) = failure {
                return Err(failure);
            }
            if let Ok(result) = timeout(RETRY_PAUSE, direct.finish_attempt()).await {
                return result;
            }
            round += 1;
        }
    }

    /// Returns a stream that has answered while the link was suspect, and its connection `old` silent.
    pub(super) async fn await_replacement(&self, old: &Monitor, path: Path) -> Opened {
        loop {
            let Some(suspicion) = self.shared.with(|engine| engine.suspicion(self.link)) else {
                self.shared.raised(|engine| engine.cluster.suspected_mut(self.link)).await;
                continue;
            };
            let since = suspicion.since.max(old.received_at());
            tokio::select! {
                biased;
                () = old.await_bytes() => sleep(RETRY_PAUSE).await,
                opened = self.open_second(Suspicion { since, ..suspicion }, path) => {
                    self.shared.with(|engine| engine.cluster.on_replaced(self.link));
                    return opened;
                }
            }
        }
    }

    async fn open_second(&self, suspicion: Suspicion, old_path: Path) -> Opened {
        let Suspicion { since, patience, transfer_time } = suspicion;
        let time_left = |wait: Duration| patience.saturating_add(wait).saturating_sub(since.elapsed());
        sleep(time_left(transfer_time.min(TRANSFER_WAIT_MAX)).max(HEAD_START)).await;
        let opened = loop {
            if let Ok(opened) = self.connect(&mut DirectAttempts::new(self)).await {
                break opened;
            }
            sleep(RETRY_PAUSE).await;
        };
        // If the same path works for a new stream, the ping may only be queued behind large requests.
        let wait = if opened.path == old_path { transfer_time } else { Duration::ZERO };
        sleep(time_left(wait).max(GRACE)).await;
        opened
    }

    async fn open_relayed(&self, round: usize) -> Option<Opened> {
        let (relays, node) = self.shared.with(|engine| engine.cluster.choose_relays(self.link, round))?;
        let mut attempts = Vec::new();
        for relay in relays {
            attempts.push(self.open(relay, Some(node)));
        }
        hedge::first_ok(attempts, RETRY_PAUSE).await.ok()
    }

    async fn open_directly(&self, after: Duration) -> Result<Opened, Ended> {
        if !after.is_zero() {
            sleep(after).await;
        }
        let address = self.shared.with(|engine| engine.cluster.adopt_address(self.link));
        self.open(address, None).await
    }

    /// Opens a stream at this address, to the node there or through it to the node `behind`.
    async fn open(&self, address: String, behind: Option<NodeId>) -> Result<Opened, Ended> {
        let timeouts = self.timeouts.load(Ordering::Relaxed);
        let began = Instant::now();
        let result = self.try_open(address, behind, timeouts).await;
        if result.is_ok() {
            self.timeouts.store(0, Ordering::Relaxed);
        } else if began.elapsed() >= hedge::grown(CONNECT_TIMEOUT, timeouts) {
            self.timeouts.store(timeouts.saturating_add(1), Ordering::Relaxed);
        }
        result
    }

    async fn try_open(
        &self,
        address: String,
        behind: Option<NodeId>,
        timeouts: u32,
    ) -> Result<Opened, Ended> {
        let hello_timeout = hedge::grown(HELLO_TIMEOUT, timeouts);
        let too_late = |_| Ended::Failed(format!("{address} didn't answer in time"));
        let failed = |status| Ended::early(&self.access, &address, &status);
        let connecting = self.dial(&address, hedge::grown(CONNECT_TIMEOUT, timeouts));
        let connection = timeout(hello_timeout, connecting).await.map_err(too_late)??;
        let (path, monitor) = match behind {
            Some(node) => (
                Path::Relayed,
                Monitor::new(wire::relay::through(connection.channel(), node.0), &self.access),
            ),
            None => (Path::Direct, connection.clone()),
        };
        let (start, started) = oneshot::channel();
        let calls =
            Calls { shared: self.shared.clone(), link: self.link, epoch: StreamNumber::Awaited(started) };
        let mut node = ClientClient::new(self.access.authorize(monitor.channel()))
            .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
        let greeting = async {
            let mut answers = node.connect(calls).await?.into_inner();
            Ok((answers.message().await?, answers))
        };
        let (first, answers) = timeout(hello_timeout, greeting).await.map_err(too_late)?.map_err(failed)?;
        let Some(ServerFrame { hello: Some(hello), log_time, .. }) = first else {
            return Err(Ended::Failed(format!("the first frame from {address} has no hello")));
        };
        let verdict = self.shared.with(|engine| engine.cluster.screen_hello(self.link, &hello, path));
        if verdict == Verdict::Rejected {
            self.shared.with(|engine| engine.on_role(self.link, &hello));
            return Err(Ended::Failed(format!("another node or cluster answers at {address}")));
        }
        Ok(Opened { hello, log_time: LogTime(log_time), path, address, connection, monitor, answers, start })
    }

    async fn dial(&self, address: &str, within: Duration) -> Result<Arc<Monitor>, Ended> {
        let attempt = |within| self.access.connect(address, None, move |endpoint| prepared(endpoint, within));
        let channel = hedge::connect(within, attempt).await.map_err(|error| match error.refused() {
            Some(why) => Ended::Refused(format!("{address}: {why}")),
            None => Ended::Failed(format!("{address}: {}", error.describe())),
        })?;
        Ok(Monitor::new(channel, &self.access))
    }
}

/// The attempts at a link's own address, one after another. An attempt goes on when its caller stops waiting.
pub(super) struct DirectAttempts<'a> {
    connector: &'a Connector,
    attempt: Pin<Box<dyn Future<Output = Result<Opened, Ended>> + Send + 'a>>,
    /// The pause before the next attempt.
    pause: Duration,
}

impl<'a> DirectAttempts<'a> {
    pub(super) fn new(connector: &'a Connector) -> DirectAttempts<'a> {
        let attempt = Box::pin(connector.open_directly(Duration::ZERO));
        DirectAttempts { connector, attempt, pause: DIRECT_PAUSE_MIN }
    }

    pub(super) async fn until_success(&mut self) -> Opened {
        loop {
            if let Ok(opened) = self.finish_attempt().await {
                return opened;
            }
        }
    }

    async fn finish_attempt(&mut self) -> Result<Opened, Ended> {
        let result = self.attempt.as_mut().await;
        self.attempt = Box::pin(self.connector.open_directly(self.pause));
        self.pause = (2 * self.pause).min(DIRECT_PAUSE_MAX);
        result
    }
}

fn prepared(endpoint: Endpoint, connect_timeout: Duration) -> Endpoint {
    endpoint
        .connect_timeout(connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE_EVERY)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// The reason why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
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
