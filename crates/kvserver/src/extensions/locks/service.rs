//! The service `synod.v2.Locks`. A call is a place in the queue of a lock, for as long as it lasts.
//!
//! A node that doesn't lead the key's group forwards the call to the same service on the leader's peer port. That one
//! never forwards, so calls can't go in circles.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use daemon::lifecycle::Phase;
use daemon::refusal::{Rejected, insert_text, refusal_of, status_of};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use kvstore::command::ShardId;
use kvstore::key::shard_of;
use kvstore::limits::KEY_BYTES_MAX;
use paxos::ids::{GroupId, NodeId};
use security::policy::Right;
use tokio::time::{Instant, timeout};
use tonic::{Code, Request, Response, Status};
use wire::relay::CLUSTER_KEY;
use wire::v2::locks_client::LocksClient;
use wire::v2::locks_server::{Locks, LocksServer};
use wire::v2::{WaitRequest, WaitResponse};

use super::ranks::Seniority;
use super::{LockName, LockQueues, Place};
use crate::extensions::roles::require;
use crate::groups::client::GroupClient;
use crate::node::context::NodeContext;
use crate::node::paths::Paths;

/// Interval at which a response is repeated, so that the waiter notices a silent node.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Timeout of the first response of a leader. A client's timeout has room for a second leader. A distant node adds to it.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Header with the key's group in a forwarded call. The leader's node may not know yet that the shard has arrived there.
const GROUP_KEY: &str = "synod-group";
/// Maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = KEY_BYTES_MAX + 64;

type Responses = BoxStream<'static, Result<WaitResponse, Status>>;

/// The service on the client port.
pub(crate) struct LockService {
    pub(crate) queues: Arc<LockQueues>,
    pub(crate) groups: Arc<GroupClient>,
    pub(crate) finder: Box<dyn LeaderFinder>,
    /// The paths for the calls of clients.
    pub(crate) paths: Arc<Paths>,
}

/// The search for a leader, which the service shares with unary calls.
#[tonic::async_trait]
pub(crate) trait LeaderFinder: Send + Sync {
    /// Reads from a shard. That waits for an election or a move, and lets the node remember the leader.
    async fn find_leader(&self, shard: ShardId) -> Result<(), Status>;
}

#[tonic::async_trait]
impl Locks for LockService {
    type WaitStream = Responses;

    async fn wait(&self, request: Request<WaitRequest>) -> Result<Response<Responses>, Status> {
        require(request.extensions(), Right::Write(&request.get_ref().name), "claim")?;
        respond(&self.queues, self.join_at_leader(request.get_ref())).await
    }
}

impl LockService {
    pub(crate) fn into_server(self) -> LocksServer<LockService> {
        LocksServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Tries the known leader, and searches for the leader only if that fails.
    async fn join_at_leader(&self, request: &WaitRequest) -> Result<Responses, Status> {
        let began = Instant::now();
        match self.join_at_known_leader(request).await {
            Err(status) if status.code() == Code::Unavailable => {}
            joined => return joined,
        }
        self.finder.find_leader(locate(&self.queues.context, request)?.shard).await?;
        // The search takes longer for some waiters than for others, which must not change their order.
        let waited_ms = request.waited_ms.saturating_add(began.elapsed().as_millis() as u64);
        self.join_at_known_leader(&WaitRequest { waited_ms, ..request.clone() }).await
    }

    async fn join_at_known_leader(&self, request: &WaitRequest) -> Result<Responses, Status> {
        let context = &self.queues.context;
        let name = locate(context, request)?;
        match self.groups.leader_of(name.group).or_else(|| self.groups.last_leader(name.group)) {
            Some(leader) if leader == context.directory.node => join_here(&self.queues, &name, request).await,
            Some(leader) => {
                let time_limit = JOIN_TIMEOUT + self.paths.latency(leader);
                let joined = timeout(time_limit, self.join_at(leader, name.group, request)).await;
                joined.unwrap_or_else(|_| Err(no_queue()))
            }
            None => Err(no_queue()),
        }
    }

    async fn join_at(
        &self,
        leader: NodeId,
        group: GroupId,
        request: &WaitRequest,
    ) -> Result<Responses, Status> {
        let context = &self.queues.context;
        let channel = self.paths.reach(leader).await;
        let mut forwarded = Request::new(request.clone());
        insert_text(forwarded.metadata_mut(), CLUSTER_KEY, &cluster_text(context));
        forwarded.metadata_mut().insert(GROUP_KEY, group.0.into());
        match LocksClient::new(channel.ok_or_else(no_queue)?).wait(forwarded).await {
            // A broken connection to the leader only ends the responses.
            Ok(responses) => {
                let responses = responses.into_inner().take_while(|it| std::future::ready(it.is_ok()));
                Ok(responses.boxed())
            }
            Err(status) if status.code() == Code::ResourceExhausted => Err(status),
            Err(_) => Err(no_queue()),
        }
    }
}

/// The service on the peer port. It is on the port before the node has started. The forwarding node has checked the
/// user's rights.
#[derive(Clone, Default)]
pub(crate) struct ForwardedWaits(Arc<OnceLock<Arc<LockQueues>>>);

impl ForwardedWaits {
    pub(crate) fn server(&self) -> LocksServer<ForwardedWaits> {
        LocksServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Starts to answer calls.
    pub(crate) fn begin(&self, queues: Arc<LockQueues>) {
        self.0.get_or_init(|| queues);
    }
}

#[tonic::async_trait]
impl Locks for ForwardedWaits {
    type WaitStream = Responses;

    async fn wait(&self, request: Request<WaitRequest>) -> Result<Response<Responses>, Status> {
        let queues = self.0.get().ok_or_else(no_queue)?;
        // Another cluster may have had this address before.
        if request.metadata().get(CLUSTER_KEY).is_none_or(|id| *id != cluster_text(&queues.context)) {
            return Err(no_queue());
        }
        let mut name = locate(&queues.context, request.get_ref())?;
        let named = request.metadata().get(GROUP_KEY).and_then(|group| group.to_str().ok()?.parse().ok());
        name.group = named.map_or(name.group, GroupId);
        respond(queues, join_here(queues, &name, request.get_ref())).await
    }
}

/// Runs `join` if the node has room for a waiter. The responses end when the node stops.
async fn respond(
    queues: &LockQueues,
    join: impl Future<Output = Result<Responses, Status>>,
) -> Result<Response<Responses>, Status> {
    let lifecycle = queues.context.lifecycle.clone();
    if lifecycle.phase() > Phase::Serving {
        return Err(refused(&Rejected::Stopping));
    }
    let room = queues.admit_waiter()?;
    let stopping = async move {
        let _room = room;
        lifecycle.reached(Phase::Draining).await;
    };
    Ok(Response::new(join.await?.take_until(stopping).boxed()))
}

/// Joins the queue on this node. Fails if the queue ends before its first response.
async fn join_here(
    queues: &Arc<LockQueues>,
    name: &LockName,
    request: &WaitRequest,
) -> Result<Responses, Status> {
    let seniority = Seniority { waited: Duration::from_millis(request.waited_ms), ticket: request.ticket };
    let mut place = queues.join(name, seniority)?;
    let first = place.responses.recv().await.ok_or_else(no_queue)?;
    let first = place.complete(first);
    let heartbeat = WaitResponse { turn: false, ..first };
    let next = move |mut place: Place| async move {
        let response = timeout(HEARTBEAT, place.responses.recv()).await.unwrap_or(Some(heartbeat))?;
        Some((place.complete(response), place))
    };
    Ok(stream::iter([first]).chain(stream::unfold(place, next)).map(Ok).boxed())
}

fn locate(context: &NodeContext, request: &WaitRequest) -> Result<LockName, Status> {
    if request.name.len() > KEY_BYTES_MAX {
        return Err(refused(&Rejected::TooLarge("the key is larger than 16 KiB")));
    }
    let shard = match context.directory.shards() {
        0 => return Err(refused(&Rejected::UnknownGroup)),
        shards => shard_of(&request.name, shards),
    };
    let group = context.directory.group_of(shard).ok_or_else(|| refused(&Rejected::UnknownGroup))?;
    Ok(LockName { key: request.name[..].into(), shard, group })
}

fn cluster_text(context: &NodeContext) -> String {
    format!("{:032x}", context.node.cluster().unwrap_or(0))
}

fn refused(rejected: &Rejected) -> Status {
    status_of(&refusal_of(rejected))
}

fn no_queue() -> Status {
    let message = "no leader of the key's group answers: try again";
    daemon::refusal::status(Code::Unavailable, message, "NO_LEADER", wire::v1::Outcome::NotExecuted)
}
