//! Carries out changes of members. The node that leads the shardmaster sends the leader of each group the members that
//! the group should have, until it has them, and logs what that leader reports. Nodes that join or leave a group
//! learn it from the shardmaster's state, see `hosting`.
//!
//! It keeps no state of its own: the shardmaster's next leader continues.

use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::machine;
use paxos::io::MembersProgress;
use paxos::quorum::{Membership, NodeSet};
use shardmaster::command::Command;
use shardmaster::ids::SHARDMASTER;
use shardmaster::members::GroupMembers;
use shardmaster::query::{Answer, Query};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::groups::client::GroupClient;
use crate::groups::members::{LeaderReport, Unchanged};
use crate::node::context::NodeContext;

/// Interval at which the shardmaster's leader polls for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two steps of a change.
const STEP: Duration = Duration::from_millis(100);
/// How long to wait for a node that says what its last checkpoint contains.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// Carries out changes of members, while this node leads the shardmaster.
pub(crate) struct MemberChanges {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
}

impl MemberChanges {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<MemberChanges> {
        Arc::new(MemberChanges { context: groups.context.clone(), groups })
    }

    /// Carries out changes until the process stops.
    pub(crate) async fn run(self: Arc<MemberChanges>) {
        while self.context.lifecycle.phase() == Phase::Serving {
            let leads = self.context.leader_of(SHARDMASTER) == Some(self.context.directory.node);
            let unsettled = if leads { self.unsettled().await } else { Vec::new() };
            if unsettled.is_empty() {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            // A group that doesn't answer must not delay the others.
            let mut steps = JoinSet::new();
            for members in unsettled {
                let changes = self.clone();
                steps.spawn(async move { changes.step(members).await });
            }
            while steps.join_next().await.is_some() {}
            sleep(STEP).await;
        }
    }

    /// The groups that don't have their desired members yet.
    async fn unsettled(&self) -> Vec<GroupMembers> {
        match self.context.read(SHARDMASTER, machine::Query::Master(Query::Members)).await {
            Some(machine::Answer::Master(Answer::Members { groups, .. })) => {
                groups.into_iter().filter(|members| !members.is_settled()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Makes the next step of one group.
    async fn step(&self, known: GroupMembers) {
        let at = known.group_ref;
        let LeaderReport { report, .. } = match self.groups.step_members(at, Some(&known)).await {
            Ok(answer) => answer,
            Err(error) => return tracing::debug!(%at, %error, "the members can't change yet"),
        };
        let present = (*report.membership).clone();
        let is_new = present.since > known.present.since;
        let is_done = report.progress == MembersProgress::Done;
        let saved = is_done && self.is_saved(&known, &present).await;
        if !is_new && !saved {
            return;
        }
        let members = present.members.to_string();
        match self
            .groups
            .submit(Command::ReportMembers { group_ref: at, present, saved }, Duration::ZERO)
            .await
        {
            Ok(_) => tracing::info!(%at, %members, saved, "members reported"),
            Err(error) => tracing::debug!(%at, %error, "failed to report the members to the shardmaster"),
        }
    }

    /// Whether the checkpoints of a majority contain this membership. The others are asked for one.
    async fn is_saved(&self, known: &GroupMembers, present: &Membership) -> bool {
        let group = known.group_ref.group.0;
        let mut asked = JoinSet::new();
        for node in present.voters().iter() {
            let groups = self.groups.clone();
            asked.spawn(async move {
                let load = timeout(LOAD_TIMEOUT, groups.load_and_save(node, vec![group])).await;
                (node, load.ok().flatten().unwrap_or_default())
            });
        }
        let mut saved = NodeSet::default();
        while let Some(answer) = asked.join_next().await {
            let Ok((node, load)) = answer else { continue };
            let has = |health: &wire::v1::GroupHealth| {
                health.group == group && health.checkpoint_end > present.since.0
            };
            if load.groups.iter().any(has) {
                saved.insert(node);
            }
        }
        present.is_quorum(&saved)
    }
}

/// Describes what a group does to get the desired members, or what it waits for.
pub(crate) fn progress(answer: &Result<LeaderReport, Unchanged>) -> String {
    let names = |nodes: &mut dyn Iterator<Item = String>| nodes.collect::<Vec<_>>().join(", ");
    match answer {
        Err(error) => format!("waits, because {error}"),
        Ok(LeaderReport { report, .. }) => match &report.progress {
            MembersProgress::Done => "waits for a checkpoint on a majority".to_string(),
            MembersProgress::Changing => "changes a member".to_string(),
            MembersProgress::Waiting(members) => {
                let mut lagging = members.iter().map(|(node, end)| match end.0 {
                    0 | 1 => format!("{node} to get the state"),
                    end => format!("{node} to catch up (at slot {end})"),
                });
                format!("waits for {}", names(&mut lagging))
            }
            MembersProgress::HandingOver(to) => format!("hands the leadership over to {to}"),
            MembersProgress::Outdated => "follows a later request".to_string(),
            MembersProgress::NotLeader(_) => "looks for a leader".to_string(),
        },
    }
}
