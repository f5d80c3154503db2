//! Notices groups that own no shard and can't write, so that nothing waits for them (P25). The node that leads the
//! shardmaster does this for the whole cluster.
//!
//! A mistake is harmless: the group loses only partial copies, and joins again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::config::Config;
use daemon::lifecycle::Phase;
use futures_util::future::join_all;
use kvstore::machine;
use shardmaster::command::Command;
use shardmaster::group::{Group, GroupState};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use shardmaster::query::{Answer, Query};
use tokio::time::{Instant, sleep, timeout};

use crate::groups::client::{GroupClient, GroupClientError};

/// Pause between two reads of a group without shards.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum time without an answer before a group is suspended. With the default timing, several elections fit into it.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// Timeout of the call that asks whether a member is up.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// Suspends groups, while this node leads the shardmaster.
pub(crate) struct GroupSuspender {
    groups: Arc<GroupClient>,
    /// Time without an answer after which a group is suspended.
    silence: Duration,
}

impl GroupSuspender {
    pub(crate) fn new(groups: Arc<GroupClient>, config: &Config) -> GroupSuspender {
        let election = Duration::from_micros(config.limits.election_max_us);
        GroupSuspender { groups, silence: SILENCE_MIN.max(2 * election) }
    }

    /// Checks the groups until the process stops.
    pub(crate) async fn run(self) {
        // Under a hold, a group stays silent in every round, and is logged only in the first.
        let mut silent = BTreeSet::new();
        while self.groups.context.lifecycle.phase() == Phase::Serving {
            sleep(POLL_INTERVAL).await;
            let groups = self.empty_groups().await;
            let checks = groups.into_iter().map(|group| self.check(group, silent.contains(&group)));
            silent = join_all(checks).await.into_iter().flatten().collect();
        }
    }

    /// The groups that own no shard, but that others may wait for.
    async fn empty_groups(&self) -> Vec<GroupRef> {
        let context = &self.groups.context;
        let table = context.directory.table();
        if !table.groups.keys().any(|group| table.shards_of(*group).next().is_none()) || !self.leads() {
            return Vec::new();
        }
        let query = machine::Query::Master(Query::Routing { newer_than: 0 });
        let Some(machine::Answer::Master(Answer::Routing(routing))) = context.read(SHARDMASTER, query).await
        else {
            return Vec::new();
        };
        let is_awaited = |group: &&Group| match group.state {
            GroupState::Active | GroupState::Leaving | GroupState::Retiring => true,
            GroupState::Joining | GroupState::Suspended => false,
        };
        let awaited = routing.groups.iter().filter(is_awaited).map(|group| group.group_ref);
        awaited.filter(|group| routing.owners.iter().all(|owner| owner.group != *group)).collect()
    }

    /// Checks a group until it works, or suspends it. Returns the group if it was silent.
    async fn check(&self, group: GroupRef, was_silent: bool) -> Option<GroupRef> {
        let began = Instant::now();
        while began.elapsed() < self.silence {
            if self.works(group).await
                || !self.leads()
                || self.groups.context.directory.table().group(group).is_none()
            {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
        match self.groups.submit(Command::Suspend(group), Duration::ZERO).await {
            _ if was_silent => {}
            Ok(_) => {
                tracing::info!(%group, "a group without shards has no majority that answers and has disk space")
            }
            Err(error) => {
                tracing::warn!(%group, %error, "failed to suspend a group without a working majority")
            }
        }
        Some(group)
    }

    /// Whether the group has a leader, and a majority that is up and has disk space. Snapshots need both.
    async fn works(&self, group: GroupRef) -> bool {
        let context = &self.groups.context;
        let table = context.directory.table();
        let members = table.group(group).map_or(&[][..], |entry| &entry.members);
        // Full disks still allow reads. A write would test more, but use up the space that is reserved for deletes.
        let with_space: Vec<_> =
            members.iter().filter(|(node, _)| !context.node.has_full_disk(*node)).collect();
        if with_space.len() < members.len() {
            let loads =
                with_space.iter().map(|(node, _)| timeout(MEMBER_TIMEOUT, self.groups.load_of(*node)));
            let replicas = join_all(loads).await.into_iter().flatten().flatten().flat_map(|load| load.groups);
            let able = replicas.filter(|replica| replica.group == group.group.0 && !replica.impaired).count();
            if 2 * able <= members.len() {
                return false;
            }
        }
        let answer = self.groups.query_store(group, kvstore::query::Query::Duties).await;
        matches!(answer, Ok(_) | Err(GroupClientError::Refused(_)))
    }

    fn leads(&self) -> bool {
        let context = &self.groups.context;
        context.leader_of(SHARDMASTER) == Some(context.directory.node)
    }
}
