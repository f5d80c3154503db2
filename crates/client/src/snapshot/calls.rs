//! Calls to the `Snapshots` service. Any node accepts them, and all are safe to repeat. The client stays with one
//! node until a call fails there.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvstore::cluster_snapshot::{ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery};
use kvstore::command::Reply;
use kvstore::entry::GroupCommand;
use kvstore::limits::CLUSTER_SNAPSHOT_HOLD_MS_MAX;
use kvstore::query::Answer;
use parking_lot::Mutex;
use paxos::codec;
use shardmaster::ids::GroupRef;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};
use wire::v1;
use wire::v1::snapshot_call_request::Kind;
use wire::v1::snapshots_client::SnapshotsClient;

use crate::access::{Access, Authorized};
use crate::backoff;
use crate::call::{Shared, unexpected};
use crate::error::{Cause, Error, ErrorKind};
use crate::metadata::{self, Reason};

/// How long groups may stay closed in the first attempt, in ms. The time doubles if it wasn't enough.
const HOLD_MS: u64 = 300;
/// Timeout of the first attempt, short enough to leave time for other nodes. It doubles when it has passed.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);

type Node = SnapshotsClient<Authorized>;

/// A connection to the service. Clones share it.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) shared: Arc<Shared>,
    cluster: Option<u128>,
    /// The node that answered last, with its address.
    node: Arc<Mutex<Option<(String, Node)>>>,
}

impl Calls {
    pub(super) fn new(shared: Arc<Shared>) -> Calls {
        Calls { shared, cluster: None, node: Arc::default() }
    }

    /// The same connection, for calls to this cluster only. Others follow the switchover of a mirror.
    pub(super) fn within(self, cluster: u128) -> Calls {
        Calls { cluster: Some(cluster), ..self }
    }

    pub(super) async fn take(&self, watch: bool) -> Result<v1::TakeSnapshotResponse, Error> {
        self.shared.with(|engine| engine.cluster.pair.check_timeline())?;
        let take = |mut node: Node, hold_ms| async move {
            node.take(v1::TakeSnapshotRequest { cluster: self.cluster(), hold_ms, watch }).await
        };
        let taken = self.close_groups(take).await;
        self.shared.with(|engine| {
            engine.cluster.pair.check_timeline()?;
            taken.inspect(|_| engine.cluster.pair.keep_timeline())
        })
    }

    /// Like [`Calls::call`], for a call that gets the time for which groups may stay closed.
    pub(super) async fn close_groups<T, F>(&self, call: impl Fn(Node, u64) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let hold = &AtomicU64::new(HOLD_MS);
        let call = &call;
        self.call(0, |node| async move {
            let hold_ms = hold.load(Ordering::Relaxed);
            let answer = call(node, hold_ms).await;
            if answer.as_ref().is_err_and(|status| status.code() == Code::Aborted) {
                hold.store((2 * hold_ms).min(CLUSTER_SNAPSHOT_HOLD_MS_MAX), Ordering::Relaxed);
            }
            answer
        })
        .await
    }

    pub(super) async fn command(&self, to: GroupRef, command: GroupCommand) -> Result<Reply, Error> {
        let result = self.submit(to, Kind::Command(codec::encode(&command).into())).await?;
        codec::decode(&result).map_err(|_| unexpected())
    }

    pub(super) async fn read(
        &self,
        to: GroupRef,
        id: ClusterSnapshotId,
        query: ClusterSnapshotQuery,
    ) -> Result<ClusterSnapshotAnswer, Error> {
        let result = self.submit(to, Kind::Query(codec::encode(&(id, query)).into())).await?;
        match codec::decode(&result) {
            Ok(Answer::InClusterSnapshot(ClusterSnapshotAnswer::Gone)) => {
                let message = format!("the snapshot is gone: no replica of group {} has it", to.group.0);
                Err(Cause::SnapshotGone.error(message))
            }
            Ok(Answer::InClusterSnapshot(answer)) => Ok(answer),
            Ok(_) | Err(_) => Err(unexpected()),
        }
    }

    async fn submit(&self, to: GroupRef, kind: Kind) -> Result<Bytes, Error> {
        let group = to.group.0;
        let generation = to.generation.0;
        let (Kind::Command(body) | Kind::Query(body)) = &kind;
        let bytes = body.len();
        let request =
            &v1::SnapshotCallRequest { cluster: self.cluster(), group, generation, kind: Some(kind) };
        Ok(self.call(bytes, |mut node| async move { node.submit(request.clone()).await }).await?.result)
    }

    pub(super) fn cluster(&self) -> Bytes {
        let id = self.cluster.or_else(|| self.shared.with(|engine| engine.cluster.id));
        id.map_or(Bytes::new(), |id| Bytes::copy_from_slice(&id.to_be_bytes()))
    }

    /// Tries one node after the other, until the client's timeout. `bytes` is the size of the request.
    pub(super) async fn call<T, F>(&self, bytes: usize, call: impl Fn(Node) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (time_limit, access) =
            self.shared.with(|engine| (engine.options.timeout, engine.options.access.clone()));
        let end = Instant::now() + time_limit;
        let mut within = TRY_TIMEOUT + wire::transfer_time(bytes);
        // The reason that a node gives says more than that another one can't be reached.
        let mut reason = None;
        let mut untried = Vec::new().into_iter();
        loop {
            if untried.len() == 0 {
                untried = self.shared.gather_addresses(end).await.into_iter();
            }
            let known = self.node.lock().clone();
            let address = known.as_ref().map(|(address, _)| address.clone()).or_else(|| untried.next());
            let address = address.unwrap_or_default();
            let attempt = async {
                let node = match known {
                    Some((_, node)) => node,
                    None if address.is_empty() => {
                        return Err(Error::not_executed(
                            ErrorKind::Unavailable,
                            "no node of the cluster answers",
                        ));
                    }
                    None => connect(&address, time_limit, &access).await?,
                };
                let answer = call(node.clone()).await.map_err(|status| {
                    let error = error_of(&address, &access, &status);
                    if metadata::reason(&status).is_some() {
                        reason = Some(error.clone());
                    }
                    error
                })?;
                *self.node.lock() = Some((address.clone(), node));
                Ok::<T, Error>(answer.into_inner())
            };
            let error =
                match timeout(within.min(end.saturating_duration_since(Instant::now())), attempt).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(error)) => error,
                    Err(_) => {
                        within *= 2;
                        Error::not_executed(ErrorKind::Timeout, format!("{address} didn't answer in time"))
                    }
                };
            *self.node.lock() = None;
            untried = untried.filter(|other| *other != address).collect::<Vec<_>>().into_iter();
            // New credentials reach the nodes one by one.
            let is_locked_out = error.kind == ErrorKind::NotAuthenticated && untried.len() == 0;
            if is_locked_out
                || matches!(error.kind, ErrorKind::Invalid | ErrorKind::TooLarge | ErrorKind::NotAllowed)
            {
                return Err(error);
            }
            let pause = self.shared.with(|engine| engine.pause(backoff::SNAPSHOT));
            if Instant::now() + pause >= end {
                self.shared.with(|engine| engine.cluster.check_not_replaced())?;
                return Err(self.shared.with_refusal_of_primary(reason.unwrap_or(error)));
            }
            sleep(pause).await;
        }
    }
}

async fn connect(address: &str, time_limit: Duration, access: &Access) -> Result<Node, Error> {
    let channel = access.channel(address, time_limit).await?;
    Ok(SnapshotsClient::with_interceptor(channel, access.bearer())
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX))
}

fn error_of(address: &str, access: &Access, status: &Status) -> Error {
    let (kind, message) = match (status.code(), metadata::reason(status)) {
        (Code::Unauthenticated | Code::PermissionDenied, _)
            if let Some(error) = access.refusal(address, status) =>
        {
            return error;
        }
        (_, Some(Reason::AnotherCluster)) => {
            return Cause::AnotherCluster.error(format!("another cluster answers at {address}"));
        }
        (_, Some(Reason::NotPrimary)) => return Error::not_primary(),
        (_, Some(Reason::StateFull)) => return Cause::StateFull.error(status.message()),
        (_, Some(Reason::NoLeader)) => (ErrorKind::NoLeader, status.message().to_string()),
        (_, Some(Reason::TooLarge)) => (ErrorKind::TooLarge, status.message().to_string()),
        (_, Some(Reason::DiskFull)) => (ErrorKind::DiskFull, status.message().to_string()),
        (_, Some(Reason::Busy)) => (ErrorKind::Busy, status.message().to_string()),
        (Code::InvalidArgument | Code::OutOfRange, _) => (ErrorKind::Invalid, status.message().to_string()),
        (Code::ResourceExhausted | Code::Aborted, _) => (ErrorKind::Busy, status.message().to_string()),
        (Code::FailedPrecondition, _) => (ErrorKind::Precondition, status.message().to_string()),
        _ => (ErrorKind::Unavailable, format!("{address}: {}", status.message())),
    };
    Error::not_executed(kind, message)
}
