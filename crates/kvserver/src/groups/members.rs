//! Asks the leader of a group for its members, and to bring the group one step closer to the desired ones. The
//! leader remembers no request, so the caller repeats it until the group has the desired members.

use std::sync::Arc;
use std::time::Duration;

use daemon::refusal::refusal_of;
use paxos::codec;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::io::MembersProgress;
use paxos::quorum::{DesiredMembers, Membership};
use runtime::hosting::{MembersError, MembersReport};
use shardmaster::ids::GroupRef;
use shardmaster::members::GroupMembers;
use tokio::time::timeout;
use tonic::Status;
use wire::v1;

use crate::groups::answer::check_group;
use crate::groups::client::GroupClient;
use crate::node::context::{NodeContext, cluster_bytes};

/// How long to wait for the answer of a node.
const TRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum number of nodes that are asked in search of the leader.
const TRIES: u32 = 8;

/// No leader of the group has taken the request, for this reason. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no leader answers: {0}")]
pub(crate) struct Unchanged(String);

/// The members of a group, with their leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderReport {
    pub(crate) leader: NodeId,
    pub(crate) report: MembersReport,
}

impl GroupClient {
    /// Asks the leader of a group for its members. With `desired`, the group also takes the next step towards these
    /// members.
    pub(crate) async fn step_members(
        &self,
        at: GroupRef,
        desired: Option<&GroupMembers>,
    ) -> Result<LeaderReport, Unchanged> {
        let mut search = self.search(at);
        let mut why = "no member is known".to_string();
        for _ in 0..TRIES.max(search.member_count() + 1) {
            let Some(node) = search.next_node() else { break };
            let hint = match self.step_members_on(node, at, desired).await {
                Ok(Ok(report)) => return Ok(LeaderReport { leader: node, report }),
                Ok(Err(MembersError::NotLeader(hint))) => {
                    why = format!("{node} doesn't lead the group");
                    hint
                }
                Err(reason) => {
                    why = format!("{node}: {reason}");
                    None
                }
            };
            search.redirect(hint).await;
        }
        Err(Unchanged(why))
    }

    async fn step_members_on(
        &self,
        node: NodeId,
        at: GroupRef,
        desired: Option<&GroupMembers>,
    ) -> Result<Result<MembersReport, MembersError>, String> {
        let context = &*self.context;
        let from = context.directory.node;
        let (number, members) =
            desired.map_or((0, &[][..]), |desired| (desired.request_number, &desired.desired[..]));
        if node == from {
            let members = members.iter().map(|member| (member.node, member.incarnation));
            let desired = DesiredMembers::new(number, members);
            return Ok(context.node.change_members(at.group, desired).await);
        }
        let member = |member: &shardmaster::group::Member| v1::MemberDirectory {
            node: member.node.0,
            incarnation: member.incarnation.0,
        };
        let request = v1::StepMembersRequest {
            group: at.group.0,
            generation: at.generation.0,
            from: from.0,
            cluster: cluster_bytes(context.node.cluster()),
            number,
            desired: members.iter().map(member).collect(),
        };
        let ask = async {
            let mut remote = self.reach(node).await.ok_or_else(|| "it can't be reached".to_string())?;
            let answer = remote.step_members(request).await.map_err(|status| status.message().to_string())?;
            decoded(node, &answer.into_inner())
        };
        timeout(TRY_TIMEOUT, ask).await.unwrap_or_else(|_| Err("it doesn't answer".to_string()))
    }
}

/// Answers such a request of another node.
pub(crate) async fn answer(
    context: &NodeContext,
    request: v1::StepMembersRequest,
) -> Result<v1::StepMembersResponse, Status> {
    let v1::StepMembersRequest { group, generation, number, desired, .. } = request;
    let group = GroupId(group);
    if let Err(rejected) = check_group(context, group, Generation(generation)) {
        return Err(Status::unavailable(refusal_of(&rejected).message));
    }
    let members = desired.iter().map(|member| (NodeId(member.node), Incarnation(member.incarnation)));
    let desired = DesiredMembers::new(number, members);
    if desired.is_none() && number > 0 {
        return Err(Status::invalid_argument("no group can have these members"));
    }
    Ok(encoded(context.node.change_members(group, desired).await))
}

fn encoded(answer: Result<MembersReport, MembersError>) -> v1::StepMembersResponse {
    let empty = v1::StepMembersResponse::default();
    let MembersReport { membership, progress, dismisses_at } = match answer {
        Ok(report) => report,
        Err(MembersError::NotLeader(leader)) => {
            return v1::StepMembersResponse { leader: leader.map_or(0, |leader| leader.0), ..empty };
        }
    };
    let mut answer = v1::StepMembersResponse {
        membership: codec::encode(&*membership).into(),
        // The ballot's node is the leader.
        dismisses_at: dismisses_at.map(|ballot| ballot.round),
        ..empty
    };
    let word = match progress {
        MembersProgress::Done => "done",
        MembersProgress::Changing => "changing",
        MembersProgress::Waiting(members) => {
            let lagging =
                |(node, end): (NodeId, Slot)| v1::LaggingMember { node: node.0, applied_end: end.0 };
            answer.waits_for = members.into_iter().map(lagging).collect();
            "waiting"
        }
        MembersProgress::HandingOver(to) => {
            answer.leader = to.0;
            "handing over"
        }
        MembersProgress::Outdated => "outdated",
        // A report comes from a leader.
        MembersProgress::NotLeader(_) => "",
    };
    answer.progress = word.to_string();
    answer
}

/// Decodes the answer of `node`.
fn decoded(
    node: NodeId,
    answer: &v1::StepMembersResponse,
) -> Result<Result<MembersReport, MembersError>, String> {
    // Only the previous release sets this field.
    if answer.too_old != 0 {
        return Err(format!(
            "it waits for {} to connect, or for `kvctl upgrade finish`",
            NodeId(answer.too_old)
        ));
    }
    let leader = (answer.leader != 0).then_some(NodeId(answer.leader));
    if answer.membership.is_empty() {
        return Ok(Err(MembersError::NotLeader(leader)));
    }
    let membership: Membership = codec::decode(&answer.membership).map_err(|error| error.to_string())?;
    let progress = match (answer.progress.as_str(), leader) {
        ("done", _) => MembersProgress::Done,
        ("changing", _) => MembersProgress::Changing,
        ("waiting", _) => {
            let lagging = answer.waits_for.iter();
            MembersProgress::Waiting(lagging.map(|it| (NodeId(it.node), Slot(it.applied_end))).collect())
        }
        ("handing over", Some(to)) => MembersProgress::HandingOver(to),
        ("outdated", _) => MembersProgress::Outdated,
        (other, _) => return Err(format!("{other:?} is an unknown state of progress")),
    };
    let dismisses_at = answer.dismisses_at.map(|round| Ballot { round, node });
    Ok(Ok(MembersReport { membership: Arc::new(membership), progress, dismisses_at }))
}

#[cfg(test)]
mod tests {
    use paxos::quorum::Voters;

    use super::*;

    #[test]
    fn an_answer_survives_its_way_to_another_node() {
        let report = |progress| MembersReport {
            membership: Arc::new(Membership::first(Voters::new([NodeId(1), NodeId(2)]))),
            progress,
            dismisses_at: Some(Ballot { round: 7, node: NodeId(1) }),
        };
        let answers = [
            Ok(report(MembersProgress::Done)),
            Ok(report(MembersProgress::Changing)),
            Ok(report(MembersProgress::Waiting(vec![(NodeId(4), Slot(9))]))),
            Ok(report(MembersProgress::HandingOver(NodeId(2)))),
            Ok(report(MembersProgress::Outdated)),
            Err(MembersError::NotLeader(None)),
            Err(MembersError::NotLeader(Some(NodeId(3)))),
        ];
        for answer in answers {
            assert_eq!(decoded(NodeId(1), &encoded(answer.clone())), Ok(answer));
        }
    }
}
