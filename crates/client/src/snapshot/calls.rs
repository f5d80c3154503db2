//! Calls to the `Snapshots` service. Any node accepts them, and all are safe to repeat.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::codec;
use bytes::Bytes;
use tonic::{Code, Response, Status};
use types::cluster_snapshot::{ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery};
use types::command::Reply;
use types::entry::GroupCommand;
use types::ids::GroupRef;
use types::limits::CLUSTER_SNAPSHOT_HOLD_MS_MAX;
use types::query::Answer;
use wire::v1;
use wire::v1::snapshot_call_request::Kind;
use wire::v1::snapshots_client::SnapshotsClient;

use crate::access::Authorized;
use crate::call::{AnyNode, Shared, unexpected};
use crate::error::{Cause, Error};

/// How long groups may stay closed in the first attempt, in ms. The time doubles if it wasn't enough.
const HOLD_MS: u64 = 300;

type Node = SnapshotsClient<Authorized>;

/// A connection to the service. Clones share it.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) shared: Arc<Shared>,
    cluster: Option<u128>,
    node: Arc<AnyNode>,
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
        let service = |node| SnapshotsClient::new(node).max_decoding_message_size(wire::MESSAGE_BYTES_MAX);
        self.node.call(&self.shared, bytes, |node| call(service(node))).await
    }
}
