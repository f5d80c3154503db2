//! Takes cluster snapshots: sends the messages that a [`Coordinator`] asks for. Any node can do it.

pub(super) mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvstore::cluster_snapshot::{
    Action, ClusterSnapshotCommand, ClusterSnapshotFailure, ClusterSnapshotId, Coordinator, MirrorSnapshot,
};
use kvstore::command::Reply;
use kvstore::entry::GroupCommand;
use kvstore::query::{Answer, Query};
use rand::RngExt as _;
use shardmaster::ids::GroupRef;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::groups::client::{GroupClient, GroupClientError};

/// A cluster snapshot that all its groups keep.
pub(crate) struct ClusterSnapshot {
    pub(crate) id: ClusterSnapshotId,
    pub(crate) groups: BTreeSet<GroupRef>,
}

/// The reason why there is no snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterSnapshotError {
    #[error(transparent)]
    Failed(#[from] ClusterSnapshotFailure),
    #[error("not all groups answered within {0} ms")]
    Timeout(u64),
    #[error("the shardmaster doesn't answer: {0}")]
    NoShardmaster(GroupClientError),
    #[error("a snapshot needs all groups, and group {} doesn't answer: {}", .0.group.0, .1)]
    NoGroup(GroupRef, GroupClientError),
    #[error("a group sent an unexpected answer")]
    Unexpected,
}

/// Makes one attempt, in which each group is closed for `hold_ms` at most.
pub(crate) async fn take(
    client: &Arc<GroupClient>,
    hold_ms: u64,
    watch: bool,
    mirror: Option<MirrorSnapshot>,
) -> Result<ClusterSnapshot, ClusterSnapshotError> {
    let random: u128 = client.context.env.rng().random();
    let snapshot = ClusterSnapshot {
        id: mirror.map_or(ClusterSnapshotId(random), |_| ClusterSnapshotId::of_mirror(random as u64)),
        groups: participants(client).await?,
    };
    // These reads also find the leaders. So no group is closed in vain while another one is down.
    let mut counts = BTreeMap::new();
    for at in &snapshot.groups {
        let answer = client.query_store(*at, Query::ClusterSnapshotCount).await;
        let Answer::ClusterSnapshotCount(count) =
            answer.map_err(|error| ClusterSnapshotError::NoGroup(*at, error))?
        else {
            return Err(ClusterSnapshotError::Unexpected);
        };
        counts.insert(*at, count);
    }
    let coordinator = Coordinator::new(snapshot.id, counts, hold_ms, watch).for_mirror(mirror);
    // The replies to `Open` may take another while.
    let taken = timeout(Duration::from_millis(2 * hold_ms), drive(client, coordinator)).await;
    taken
        .unwrap_or(Err(ClusterSnapshotError::Timeout(hold_ms)))
        .inspect_err(|_| release(client, &snapshot))?;
    Ok(snapshot)
}

/// Drops a snapshot in the background. A group that doesn't get the command drops it by itself later.
pub(crate) fn release(client: &Arc<GroupClient>, snapshot: &ClusterSnapshot) {
    send_all(
        client,
        snapshot.groups.iter().map(|at| (*at, ClusterSnapshotCommand::Release(snapshot.id))).collect(),
    );
}

async fn drive(client: &Arc<GroupClient>, mut coordinator: Coordinator) -> Result<(), ClusterSnapshotError> {
    loop {
        match coordinator.action() {
            Action::Send(commands) => {
                let mut replies = send_all(client, commands);
                while let Some((at, reply)) = replies.recv().await {
                    let Reply::ClusterSnapshot(reply) =
                        reply.map_err(|error| ClusterSnapshotError::NoGroup(at, error))?
                    else {
                        return Err(ClusterSnapshotError::Unexpected);
                    };
                    coordinator.on_reply(at, reply);
                }
            }
            Action::ReadGroups => coordinator.on_groups(&participants(client).await?),
            Action::Done => return Ok(()),
            Action::Failed(failure) => return Err(failure.into()),
        }
    }
}

/// Sends commands to their groups in parallel.
fn send_all(
    client: &Arc<GroupClient>,
    commands: Vec<(GroupRef, ClusterSnapshotCommand)>,
) -> mpsc::Receiver<(GroupRef, Result<Reply, GroupClientError>)> {
    let (sender, replies) = mpsc::channel(commands.len().max(1));
    for (at, command) in commands {
        let own = client.clone();
        let sender = sender.clone();
        client.context.env.spawn(async move {
            let reply = own.command(at, GroupCommand::ClusterSnapshot(command)).await;
            // The attempt may have failed already.
            let _gone = sender.try_send((at, reply));
        });
    }
    replies
}

async fn participants(client: &GroupClient) -> Result<BTreeSet<GroupRef>, ClusterSnapshotError> {
    let answer = client.query(shardmaster::query::Query::Routing { newer_than: 0 }, Duration::ZERO).await;
    match answer.map_err(ClusterSnapshotError::NoShardmaster)? {
        shardmaster::query::Answer::Routing(table) => Ok(Coordinator::participants(&table.groups)),
        _ => Err(ClusterSnapshotError::Unexpected),
    }
}
