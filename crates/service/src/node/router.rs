//! Checks the rights of callers, and brings their calls to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos::ids::NodeId;
use ring::digest::{SHA256, digest};
use runtime::histogram::Histogram;
use security::caller::Caller;
use security::policy::Right;
use tokio::time::{Instant, sleep, timeout_at};
use wire::channel::Channel;
use wire::service::nodes_client::NodesClient;
use wire::service::{Call, Calls, Kind};

use crate::app::JsonResult;
use crate::error::{Error, ErrorKind};
use crate::node::cluster::Cluster;
use crate::retry::{KEYED, Request, Retrier, decode_result};

/// Timeout of a call that the node retries for its caller.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a forwarded call checks that its receiver still leads.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Router {
    pub(super) cluster: Arc<Cluster>,
    pub(super) retrier: Retrier,
    /// The connection to each other node.
    peers: Mutex<BTreeMap<u32, Arc<PeerConnection>>>,
    pub(super) commands: CallStats,
    pub(super) queries: CallStats,
}

/// A connection to the peer port of another node.
pub(super) struct PeerConnection {
    address: String,
    pub(super) client: NodesClient<Channel>,
}

/// Statistics of the calls that clients made to this node.
#[derive(Default)]
pub(super) struct CallStats {
    pub(super) times: Histogram,
    pub(super) errors: AtomicU64,
}

impl Router {
    pub(super) fn new(cluster: Arc<Cluster>) -> Router {
        let retrier = Retrier::new(cluster.env.rng());
        Router {
            cluster,
            retrier,
            peers: Mutex::default(),
            commands: CallStats::default(),
            queries: CallStats::default(),
        }
    }

    /// Checks that a client may make a call. In the access file, the service counts as one key with its name.
    pub(super) fn authorize(&self, caller: Option<&Arc<Caller>>, kind: Kind) -> Result<(), Error> {
        let name = self.cluster.replica.definition.name.as_bytes();
        let right = match kind {
            Kind::Query => Right::Read(name),
            Kind::Command | Kind::Acknowledge => Right::Write(name),
            Kind::Members => Right::Admin,
            Kind::Control => return Err(Error::new(ErrorKind::NotAllowed, "only nodes may make this call")),
        };
        let allowed = caller.map_or(Ok(()), |caller| caller.require(right, kind.as_str_name()));
        allowed.map_err(|denied| Error::new(ErrorKind::NotAllowed, denied.to_string()))
    }

    /// Answers a client that has no session. `key` is its idempotency key, or empty.
    pub(super) async fn serve(
        &self,
        caller: Option<&Arc<Caller>>,
        kind: Kind,
        json: Bytes,
        key: &[u8],
    ) -> JsonResult {
        self.authorize(caller, kind)?;
        self.cluster
            .roster()
            .admit(&self.cluster.own)
            .map_err(|reason| Error::new(ErrorKind::Unavailable, reason))?;
        let session = (!key.is_empty()).then(|| {
            let user = caller.filter(|it| !it.user.is_anonymous()).map_or("", |it| &it.user.name);
            let hash = digest(&SHA256, &[user.as_bytes(), b"\0", key].concat());
            u128::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")) | KEYED
        });
        let began = Instant::now();
        let result = self.call(kind, json, session).await;
        self.count(kind, &result, began.elapsed());
        result
    }

    pub(super) fn count(&self, kind: Kind, result: &JsonResult, duration: Duration) {
        let stats = if kind == Kind::Query { &self.queries } else { &self.commands };
        if result.is_ok() {
            stats.times.observe(duration);
        } else {
            stats.errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Makes a call with retries.
    pub(super) async fn call(&self, kind: Kind, json: Bytes, session: Option<u128>) -> JsonResult {
        let attempt = |call, deadline| async move {
            let (mut results, time_ms) = timeout_at(deadline, self.route(&[call])).await.unwrap_or_default();
            self.retrier.raise_time(time_ms);
            results.pop().unwrap_or_else(|| Err(Error::unanswered("the leader didn't answer in time")))
        };
        self.retrier.call(Request { kind, json, session, timeout: CALL_TIMEOUT }, attempt).await
    }

    /// Makes one attempt at each call. Returns the results in order, and the replicated time.
    pub(super) async fn route(&self, calls: &[Call]) -> (Vec<JsonResult>, u64) {
        let leader =
            self.cluster.leader().filter(|leader| *leader != self.cluster.own.id && !calls.is_empty());
        let Some(peer) = leader.and_then(|leader| self.peer(leader)) else {
            return self.cluster.replica.submit(calls).await;
        };
        let mut client = peer.client.clone();
        let deposed = async {
            while self.cluster.leader() == leader {
                sleep(POLL_INTERVAL).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = client.forward(Calls { calls: calls.to_vec(), cluster: self.cluster.id() }) => {
                response.map_err(|status| Error::of_call(&peer.address, &status))
            }
            () = deposed => Err(Error::unanswered("the leader has changed")),
        };
        match response.map(tonic::Response::into_inner) {
            Ok(response) => {
                let mut results = response.results.into_iter();
                (calls.iter().map(|_| decode_result(results.next())).collect(), response.time_ms)
            }
            Err(error) => (vec![Err(error); calls.len()], 0),
        }
    }

    /// The connection to another node, if there is one. Gossip opens it, and notices its end.
    fn peer(&self, node: u32) -> Option<Arc<PeerConnection>> {
        self.peers.lock().get(&node).cloned()
    }

    /// Returns the connection to another node, and opens one if there is none.
    pub(super) async fn connect(&self, node: u32) -> Option<Arc<PeerConnection>> {
        if let Some(connection) = self.peer(node) {
            return Some(connection);
        }
        let (address, channel) = self.cluster.replica.handle.connect(NodeId(node)).await.ok()?;
        let client = NodesClient::new(channel).max_decoding_message_size(wire::MESSAGE_BYTES_MAX);
        let connection = Arc::new(PeerConnection { address, client });
        Some(self.peers.lock().entry(node).or_insert(connection).clone())
    }

    /// Forgets a connection that doesn't answer. TCP may take minutes to notice that.
    pub(super) fn discard(&self, broken: &Arc<PeerConnection>) {
        self.peers.lock().retain(|_, connection| !Arc::ptr_eq(connection, broken));
    }

    /// Forgets the connection to a node that is gone for good.
    pub(super) fn disconnect(&self, node: u32) {
        self.peers.lock().remove(&node);
    }
}
