//! The gRPC service through which the client library takes and reads snapshots of the cluster, restores
//! backups, and sends the calls of a mirror. The node keeps nothing between calls, so a client can continue with
//! any other node.

use std::sync::Arc;

use bytes::Bytes;
use daemon::refusal::{status, status_of};
use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotFailure, ClusterSnapshotId,
    ClusterSnapshotQuery, MirrorSnapshot,
};
use kvstore::entry::GroupCommand;
use kvstore::limits::CLUSTER_SNAPSHOT_HOLD_MS_MAX;
use kvstore::query::{Answer, Query};
use paxos::codec;
use paxos::ids::{Generation, GroupId};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use tokio::sync::{Semaphore, oneshot};
use tonic::{Code, Request, Response, Status};
use wire::v1;
use wire::v1::mirror_request::Kind as MirrorKind;
use wire::v1::snapshot_call_request::Kind;
use wire::v1::snapshots_server::Snapshots;

use crate::extensions::cluster_snapshots::{self, ClusterSnapshot, ClusterSnapshotError};
use crate::groups::client::{GroupClient, GroupClientError};
use crate::node::context::cluster_bytes;
use crate::node::large::{COPIES, LargeAnswers, connection_of, with_room};
use crate::node::mirror_role::not_primary;

/// Maximum size of a query, in bytes: all shards, a prefix and a key.
const QUERY_BYTES_MAX: usize = 64 << 10;
/// Maximum number of pages that the node fetches at a time.
const READS_MAX: usize = 8;
const GONE: Answer = Answer::InClusterSnapshot(ClusterSnapshotAnswer::Gone);

/// The service for snapshots and restores.
pub(crate) struct SnapshotService {
    groups: Arc<GroupClient>,
    large: Arc<LargeAnswers>,
    /// Lets the node take one snapshot at a time. Two would only make each other fail.
    taking: Arc<Semaphore>,
    reading: Semaphore,
}

impl SnapshotService {
    pub(crate) fn new(groups: Arc<GroupClient>, large: Arc<LargeAnswers>) -> SnapshotService {
        SnapshotService {
            groups,
            large,
            taking: Arc::new(Semaphore::new(1)),
            reading: Semaphore::new(READS_MAX),
        }
    }

    /// Checks that the client means this cluster, if it names one.
    fn admit(&self, cluster: &[u8]) -> Result<Bytes, Status> {
        let context = &self.groups.context;
        let own = cluster_bytes(context.node.cluster());
        if own.is_empty() || context.directory.shards() == 0 {
            return Err(refused(Code::Unavailable, "UNAVAILABLE", "the node is starting"));
        }
        if !cluster.is_empty() && cluster != own {
            return Err(refused(Code::FailedPrecondition, "ANOTHER_CLUSTER", "this is another cluster"));
        }
        Ok(own)
    }

    async fn take_one(
        &self,
        hold_ms: u64,
        watch: bool,
        mirror: Option<MirrorSnapshot>,
    ) -> Result<ClusterSnapshot, Status> {
        if !(1..=CLUSTER_SNAPSHOT_HOLD_MS_MAX).contains(&hold_ms) {
            return Err(invalid(&format!("hold_ms must be between 1 and {CLUSTER_SNAPSHOT_HOLD_MS_MAX}")));
        }
        let turn = self.taking.clone().acquire_owned().await;
        let groups = self.groups.clone();
        let (sender, taken) = oneshot::channel();
        // A task of its own opens the groups even if the client has gone.
        self.groups.context.env.spawn(async move {
            let _turn = turn;
            if let Err(Ok(snapshot)) =
                sender.send(cluster_snapshots::take(&groups, hold_ms, watch, mirror).await)
            {
                cluster_snapshots::release(&groups, &snapshot);
            }
        });
        let taken =
            taken.await.map_err(|_| refused(Code::Unavailable, "STOPPING", "the node is stopping"))?;
        taken.map_err(|error| failed(&error))
    }

    async fn command(&self, to: GroupRef, bytes: &[u8]) -> Result<Vec<u8>, Status> {
        // Other commands are only sent between groups, through the peer port.
        let Ok(
            command @ (GroupCommand::ClusterSnapshot(
                ClusterSnapshotCommand::Keep(_) | ClusterSnapshotCommand::Release(_),
            )
            | GroupCommand::Restore(_)),
        ) = codec::decode(bytes)
        else {
            return Err(invalid("not a command of clients"));
        };
        let reply = self.groups.command(to, command).await;
        Ok(codec::encode(&reply.map_err(|error| unanswered(to, &error))?))
    }

    async fn read(&self, to: GroupRef, bytes: &[u8]) -> Result<Vec<u8>, Status> {
        let decoded = (bytes.len() <= QUERY_BYTES_MAX).then(|| codec::decode(bytes).ok()).flatten();
        let (id, query): (ClusterSnapshotId, ClusterSnapshotQuery) =
            decoded.ok_or_else(|| invalid("the query can't be read"))?;
        let query = Query::InClusterSnapshot(id, Box::new(query));
        let answer = self.groups.read_any_replica(to, query, |answer| *answer == GONE).await;
        Ok(codec::encode(&answer.map_err(|error| unanswered(to, &error))?.unwrap_or(GONE)))
    }
}

#[tonic::async_trait]
impl Snapshots for SnapshotService {
    async fn take(
        &self,
        request: Request<v1::TakeSnapshotRequest>,
    ) -> Result<Response<v1::TakeSnapshotResponse>, Status> {
        let v1::TakeSnapshotRequest { cluster, hold_ms, watch } = request.into_inner();
        let cluster = self.admit(&cluster)?;
        let snapshot = self.take_one(hold_ms, watch, None).await?;
        let groups = snapshot
            .groups
            .iter()
            .map(|at| v1::SnapshotGroup { group: at.group.0, generation: at.generation.0 });
        let id = Bytes::copy_from_slice(&snapshot.id.0.to_be_bytes());
        Ok(Response::new(v1::TakeSnapshotResponse { id, cluster, groups: groups.collect() }))
    }

    async fn mirror(
        &self,
        request: Request<v1::MirrorRequest>,
    ) -> Result<Response<v1::SnapshotCallResponse>, Status> {
        let connection = connection_of(&request);
        let v1::MirrorRequest { cluster, group, generation, kind } = request.into_inner();
        self.admit(&cluster)?;
        let to = GroupRef { group: GroupId(group), generation: Generation(generation) };
        let unreadable = |_| invalid("the call can't be read");
        let result = match kind {
            Some(MirrorKind::Cut(bytes)) => {
                let (hold_ms, mirror) = codec::decode(&bytes).map_err(unreadable)?;
                let ClusterSnapshot { id, groups } = self.take_one(hold_ms, false, Some(mirror)).await?;
                codec::encode(&(id, groups))
            }
            Some(MirrorKind::Command(bytes)) if to.group != SHARDMASTER => {
                let command = GroupCommand::Mirror(codec::decode(&bytes).map_err(unreadable)?);
                codec::encode(
                    &self.groups.command(to, command).await.map_err(|error| unanswered(to, &error))?,
                )
            }
            Some(MirrorKind::Query(bytes)) if to.group != SHARDMASTER && bytes.len() <= QUERY_BYTES_MAX => {
                let query = Query::Mirror(codec::decode(&bytes).map_err(unreadable)?);
                let _turn = self.reading.acquire().await;
                codec::encode(
                    &self.groups.query_store(to, query).await.map_err(|error| unanswered(to, &error))?,
                )
            }
            Some(_) | None => return Err(invalid("not a call of a mirror")),
        };
        let held = self.large.room(COPIES * result.len(), connection).await?;
        Ok(with_room(v1::SnapshotCallResponse { result: result.into() }, Some(held)))
    }

    async fn submit(
        &self,
        request: Request<v1::SnapshotCallRequest>,
    ) -> Result<Response<v1::SnapshotCallResponse>, Status> {
        let connection = connection_of(&request);
        let v1::SnapshotCallRequest { cluster, group, generation, kind } = request.into_inner();
        self.admit(&cluster)?;
        let to = GroupRef { group: GroupId(group), generation: Generation(generation) };
        let (result, held) = match kind.filter(|_| to.group != SHARDMASTER) {
            Some(Kind::Command(bytes)) => (self.command(to, &bytes).await?, None),
            Some(Kind::Query(bytes)) => {
                let _turn = self.reading.acquire().await;
                let page = self.read(to, &bytes).await?;
                let held = self.large.room(COPIES * page.len(), connection).await?;
                (page, Some(held))
            }
            None => return Err(invalid("neither a command nor a query for a group of shards")),
        };
        Ok(with_room(v1::SnapshotCallResponse { result: result.into() }, held))
    }
}

fn refused(code: Code, name: &str, message: &str) -> Status {
    status(code, message, name, v1::Outcome::NotExecuted)
}

fn invalid(message: &str) -> Status {
    refused(Code::InvalidArgument, "INVALID", message)
}

fn failed(error: &ClusterSnapshotError) -> Status {
    let (code, name) = match error {
        ClusterSnapshotError::Failed(ClusterSnapshotFailure::TooSlow(_))
        | ClusterSnapshotError::Timeout(_) => (Code::Aborted, "TOO_SLOW"),
        ClusterSnapshotError::Failed(
            ClusterSnapshotFailure::Busy(_)
            | ClusterSnapshotFailure::Full(_)
            | ClusterSnapshotFailure::Joined(_),
        ) => (Code::ResourceExhausted, "BUSY"),
        ClusterSnapshotError::NoShardmaster(GroupClientError::Refused(refusal))
        | ClusterSnapshotError::NoGroup(_, GroupClientError::Refused(refusal)) => {
            // The attempt is released, so it has no effect even if a group was closed.
            return status_of(&v1::Refusal {
                outcome: v1::Outcome::NotExecuted.into(),
                ..(**refusal).clone()
            });
        }
        ClusterSnapshotError::NoShardmaster(_) | ClusterSnapshotError::NoGroup(..) => {
            (Code::Unavailable, "NO_LEADER")
        }
        ClusterSnapshotError::Failed(ClusterSnapshotFailure::NotPrimary) => return not_primary(),
        ClusterSnapshotError::Unexpected => (Code::Internal, "PROTOCOL"),
    };
    refused(code, name, &error.to_string())
}

fn unanswered(to: GroupRef, error: &GroupClientError) -> Status {
    let (code, outcome) = match error {
        GroupClientError::NotExecuted(_) => (Code::Unavailable, v1::Outcome::NotExecuted),
        GroupClientError::Unknown(_) => (Code::Unknown, v1::Outcome::Unknown),
        GroupClientError::Refused(refusal) => return status_of(refusal),
    };
    status(code, &format!("group {}: {error}", to.group.0), "NO_LEADER", outcome)
}
