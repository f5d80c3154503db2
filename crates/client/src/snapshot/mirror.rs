//! The calls of `kvmirror` to one cluster.

use std::sync::Arc;

use base::codec;
use types::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotQuery, MirrorSnapshot,
};
use types::command::Reply;
use types::entry::GroupCommand;
use types::ids::GroupRef;
use types::mirror::{MirrorAnswer, MirrorCommand, MirrorQuery, MirrorReply};
use types::query::Answer;
use wire::v1::{self, mirror_request::Kind};

use crate::call::{Shared, unexpected};
use crate::error::Error;
use crate::snapshot::calls::Calls;

/// The calls of `kvmirror`. They may change in any release. Each is retried until the client's timeout, and may take
/// effect even after an error.
#[doc(hidden)]
pub struct MirrorCalls(Calls);

impl MirrorCalls {
    pub(crate) fn new(shared: Arc<Shared>, cluster: u128) -> MirrorCalls {
        MirrorCalls(Calls::new(shared).within(cluster))
    }

    /// Logs a command.
    pub async fn command(&self, to: GroupRef, command: &MirrorCommand) -> Result<MirrorReply, Error> {
        match codec::decode(&self.send(to, Kind::Command(codec::encode(command).into())).await?.result) {
            Ok(Reply::Mirror(reply)) => Ok(*reply),
            _ => Err(unexpected()),
        }
    }

    /// Reads the present state. Returns `None` if the group doesn't own the shard of the query.
    pub async fn query(&self, to: GroupRef, query: &MirrorQuery) -> Result<Option<MirrorAnswer>, Error> {
        match codec::decode(&self.send(to, Kind::Query(codec::encode(query).into())).await?.result) {
            Ok(Answer::Mirror(answer)) => Ok(Some(answer)),
            Ok(Answer::Invalid) => Ok(None),
            _ => Err(unexpected()),
        }
    }

    /// Takes a snapshot. Returns its id and its groups.
    pub async fn take_snapshot(
        &self,
        mirror: MirrorSnapshot,
    ) -> Result<(ClusterSnapshotId, Vec<GroupRef>), Error> {
        let response = self.0.close_groups(|mut node, hold_ms| async move {
            let kind = Some(Kind::Cut(codec::encode(&(hold_ms, mirror)).into()));
            node.mirror(v1::MirrorRequest { cluster: self.0.cluster(), kind, ..Default::default() }).await
        });
        codec::decode(&response.await?.result).map_err(|_| unexpected())
    }

    /// Reads a group's part of a snapshot.
    pub async fn read(
        &self,
        at: GroupRef,
        id: ClusterSnapshotId,
        query: ClusterSnapshotQuery,
    ) -> Result<ClusterSnapshotAnswer, Error> {
        self.0.read(at, id, query).await
    }

    /// Makes a group keep a snapshot for another minute, if it has the snapshot.
    pub async fn keep(&self, at: GroupRef, id: ClusterSnapshotId) -> Result<(), Error> {
        self.0.command(at, GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Keep(id))).await.map(|_| ())
    }

    /// Fetches the routing table in the background.
    pub fn refresh_routing(&self) {
        self.0.shared.with(|engine| engine.cluster.want_refresh());
    }

    async fn send(&self, to: GroupRef, kind: Kind) -> Result<v1::SnapshotCallResponse, Error> {
        let group = to.group.0;
        let generation = to.generation.0;
        let bytes = if let Kind::Command(command) = &kind { command.len() } else { 0 };
        let request = &v1::MirrorRequest { cluster: self.0.cluster(), group, generation, kind: Some(kind) };
        self.0.call(bytes, |mut node| async move { node.mirror(request.clone()).await }).await
    }
}
