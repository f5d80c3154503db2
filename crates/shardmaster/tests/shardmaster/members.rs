//! The desired members of groups, and what groups report about the present ones.

use crate::common::{command, info, master, member};
use paxos::ids::{GroupId, Incarnation, NodeId, Slot};
use paxos::quorum::{Members, Membership, Voters};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::command::{Command, Reply};
use shardmaster::group::NodeInfo;
use shardmaster::ids::SHARDMASTER;
use shardmaster::master::Master;
use shardmaster::members::GroupMembers;
use shardmaster::placement::Change;
use shardmaster::query::{Answer, Query};
use shardmaster::refusal::Refusal;

const GROUP: GroupId = GroupId(1);

fn change(group: GroupId, add: &[u32], remove: &[u32]) -> Command {
    let nodes = |ids: &[u32]| ids.iter().copied().map(NodeId).collect();
    Command::ChangeMembers { group, add: nodes(add), remove: nodes(remove) }
}

fn replace(old: u32, new: u32) -> Command {
    Command::ReplaceNode { old: NodeId(old), new: NodeId(new) }
}

fn refusal(master: &mut Master, refused: &Command) -> Refusal {
    match command(master, refused) {
        Reply::Refused(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

fn members(master: &Master, group: GroupId) -> GroupMembers {
    master.members_of(group).unwrap()
}

fn desired(master: &Master, group: GroupId) -> Vec<u32> {
    members(master, group).desired.iter().map(|member| member.node.0).collect()
}

/// The report that a group has these voters, by the change in slot `since`.
fn report(master: &Master, group: GroupId, since: u64, voters: &[u32], saved: bool) -> Command {
    let GroupMembers { group_ref, request_number, .. } = members(master, group);
    let directories = voters.iter().map(|node| (NodeId(*node), member(*node).incarnation)).collect();
    let voters = Voters::new(voters.iter().copied().map(NodeId));
    let members = Members { voters, directories, desired: request_number, ..Members::default() };
    Command::ReportMembers { group_ref, present: Membership { since: Slot(since), members }, saved }
}

#[test]
fn a_group_gets_other_members_when_it_reports_them() {
    let mut master = master(8, 2);
    assert!(members(&master, GROUP).is_settled());
    assert_eq!(command(&mut master, &change(GROUP, &[4], &[3])), Reply::Done);
    let wanted = members(&master, GROUP);
    assert_eq!(
        (desired(&master, GROUP), wanted.request_number, wanted.is_settled()),
        (vec![1, 2, 4], 1, false)
    );
    assert_eq!(command(&mut master, &change(GROUP, &[4], &[3])), Reply::Done);
    assert_eq!(members(&master, GROUP), wanted, "it was so already");

    let nodes = |master: &Master| {
        let group = master.groups().find(|group| group.group_ref.group == GROUP).unwrap();
        group.members.iter().map(|member| member.node.0).collect::<Vec<_>>()
    };
    assert_eq!(nodes(&master), [1, 2, 3], "clients still find the old ones");
    let done = report(&master, GROUP, 20, &[1, 2, 4], false);
    command(&mut master, &done);
    assert_eq!((nodes(&master), members(&master, GROUP).is_settled()), (vec![1, 2, 4], false));
    let late = report(&master, GROUP, 10, &[1, 2], true);
    command(&mut master, &late);
    assert_eq!(nodes(&master), [1, 2, 4], "a late report changes nothing");
    let saved = report(&master, GROUP, 20, &[1, 2, 4], true);
    command(&mut master, &saved);
    assert!(members(&master, GROUP).is_settled());
    assert_eq!(desired(&master, GroupId(2)), [1, 2, 3]);
}

#[test]
fn a_group_isnt_settled_between_two_steps_of_a_change() {
    let mut master = master(8, 2);
    command(&mut master, &change(GROUP, &[4], &[3]));
    let halfway = report(&master, GROUP, 20, &[1, 2, 3, 4], true);
    command(&mut master, &halfway);
    assert!(!members(&master, GROUP).is_settled());
}

/// The group may still act on the first request.
#[test]
fn a_group_isnt_settled_until_it_follows_the_request_that_reverts_a_change() {
    let mut master = master(8, 2);
    command(&mut master, &change(GROUP, &[4], &[]));
    command(&mut master, &change(GROUP, &[], &[4]));
    assert!(!members(&master, GROUP).is_settled());
    let reverted = report(&master, GROUP, 20, &[1, 2, 3], true);
    command(&mut master, &reverted);
    assert!(members(&master, GROUP).is_settled());
}

#[test]
fn impossible_members_are_refused_by_name() {
    let mut master = master(8, 2);
    let cases = [
        (change(GroupId(9), &[4], &[]), Refusal::UnknownGroup(GroupId(9))),
        (change(GROUP, &[9], &[]), Refusal::UnknownNode(NodeId(9))),
        (change(GROUP, &[], &[9]), Refusal::UnknownNode(NodeId(9))),
        (change(GROUP, &[4], &[4]), Refusal::DuplicateNode(NodeId(4))),
        (change(GROUP, &[], &[1, 2, 3]), Refusal::ReplicaCount { count: 0, max: 7 }),
        (replace(3, 3), Refusal::DuplicateNode(NodeId(3))),
        (replace(9, 4), Refusal::UnknownNode(NodeId(9))),
        (replace(3, 9), Refusal::UnknownNode(NodeId(9))),
        (replace(3, 2), Refusal::MemberAlready { node: NodeId(2), group: SHARDMASTER }),
    ];
    let before = master.state_hash();
    for (refused, expected) in cases {
        assert_eq!(
            master.query(&Query::DryRun(refused.clone())),
            Answer::DryRun(Reply::Refused(expected.clone()))
        );
        assert_eq!(refusal(&mut master.clone(), &refused), expected);
    }
    assert_eq!(master.state_hash(), before);
    command(&mut master, &Command::Leave { group: GROUP });
    assert_eq!(refusal(&mut master, &change(GROUP, &[4], &[])), Refusal::GroupLeaving(GROUP));
}

#[test]
fn a_replaced_node_is_gone_when_no_group_needs_it() {
    let mut master = master(8, 2);
    assert_eq!(command(&mut master, &replace(3, 4)), Reply::Done);
    for group in [0, 1, 2] {
        assert_eq!(desired(&master, GroupId(group)), [1, 2, 4]);
    }
    let join = Command::Join { group: GroupId(3), nodes: vec![NodeId(1), NodeId(3)] };
    assert_eq!(refusal(&mut master, &join), Refusal::Former(NodeId(3)), "a new group doesn't begin there");
    let gone = |master: &Master| master.routing().nodes.iter().any(NodeInfo::is_gone);
    assert_eq!(command(&mut master, &Command::Register(info(3))), Reply::Done, "it may still be needed");
    for group in [0, 1, 2] {
        for saved in [false, true] {
            assert!(!gone(&master));
            let done = report(&master, GroupId(group), 20, &[1, 2, 4], saved);
            command(&mut master, &done);
        }
    }
    assert!(gone(&master));
    assert_eq!(refusal(&mut master, &Command::Register(info(3))), Refusal::Former(NodeId(3)));
    assert_eq!(refusal(&mut master, &change(GROUP, &[3], &[])), Refusal::Former(NodeId(3)));
    assert_eq!(command(&mut master, &replace(3, 4)), Reply::Done, "it was so already");
    let answer = master.query(&Query::Members);
    assert!(matches!(answer, Answer::Members { replaced, .. } if replaced == [NodeId(3)]));
}

#[test]
fn the_id_of_a_former_member_never_gets_another_directory() {
    let mut master = master(8, 2);
    command(&mut master, &change(GROUP, &[4], &[]));
    command(&mut master, &change(GROUP, &[], &[4]));
    let wiped = NodeInfo { incarnation: Incarnation(7), ..info(4) };
    assert_eq!(refusal(&mut master, &Command::Register(wiped)), Refusal::Former(NodeId(4)));
    assert_eq!(command(&mut master, &change(GROUP, &[4], &[])), Reply::Done, "it may come back itself");
}

#[test]
fn a_plan_takes_effect_as_a_whole_and_only_if_nothing_came_first() {
    let mut master = master(8, 2);
    let removal = |master: &Master, groups: &[u32]| {
        let of = |id: &u32| Change { group: GroupId(*id), add: vec![NodeId(4)], remove: Some(NodeId(3)) };
        let changes = master.layout().planned(&groups.iter().map(of).collect::<Vec<_>>());
        Command::Place { changes, removes: Some(NodeId(3)) }
    };
    let incomplete = removal(&master, &[0, 1]);
    let late = removal(&master, &[0, 1, 2]);
    command(&mut master, &change(GroupId(2), &[5], &[]));
    let before = master.layout();
    for refused in [incomplete, late] {
        assert_eq!(refusal(&mut master, &refused), Refusal::OutdatedPlan(GroupId(2)));
        assert_eq!(master.layout(), before);
    }
    let fresh = removal(&master, &[0, 1, 2]);
    assert_eq!(command(&mut master, &fresh), Reply::Done);
    assert_eq!(desired(&master, GroupId(2)), [1, 2, 4, 5]);
    assert!(!master.layout().nodes.contains_key(&NodeId(3)));
}

#[test]
fn a_group_that_an_operator_adds_begins_pinned() {
    let mut master = master(8, 2);
    let group = GroupId(3);
    for _ in 0..2 {
        command(&mut master, &Command::Join { group, nodes: vec![NodeId(4)] });
        assert_eq!(master.layout().pinned, [group].into());
        command(&mut master, &Command::SetPinned { group, pinned: false });
        assert!(master.layout().pinned.is_empty());
        assert_eq!(master.clone().restore(&mut master.pages()).unwrap(), master);
        command(&mut master, &Command::Leave { group });
    }
    assert_eq!(
        refusal(&mut master, &Command::SetPinned { group, pinned: true }),
        Refusal::UnknownGroup(group)
    );
}
