//! Tests the effect and the refusals of each command. A command is checked against the latest ShardMap, and
//! answered once.

use crate::common::{come_to_rest, command, info, master, member, run, work};
use paxos::ids::{ClientId, GroupId, Incarnation, LogTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Description, Integrity};
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::command::{Command, Measure, NOBODY, Policy, Reply, Request, ShardChange};
use shardmaster::group::{GroupState, NodeInfo};
use shardmaster::ids::{ConfigNum, ShardId};
use shardmaster::limits::Limits;
use shardmaster::master::Master;
use shardmaster::query::{Answer, Query};
use shardmaster::rebalance::{Health, NoMoveReason, Plan, View, plan};
use shardmaster::refusal::Refusal;

fn join(group: u32, nodes: &[u32]) -> Command {
    Command::Join { group: GroupId(group), nodes: nodes.iter().copied().map(NodeId).collect() }
}

fn leave(group: u32) -> Command {
    Command::Leave { group: GroupId(group) }
}

fn moves(shards: &[u16], to: u32) -> Command {
    Command::Move { shards: shards.iter().copied().map(ShardId).collect(), to: GroupId(to) }
}

fn swap(a: u16, b: u16) -> Command {
    Command::Swap { a: ShardId(a), b: ShardId(b) }
}

fn refused(master: &mut Master, order: &Command) -> Refusal {
    match command(master, order) {
        Reply::Refused(refusal) => refusal,
        other => panic!("{order:?}: {other:?}"),
    }
}

fn already(master: &mut Master, order: &Command) -> bool {
    match command(master, order) {
        Reply::Changed { already, .. } => already,
        other => panic!("{order:?}: {other:?}"),
    }
}

#[test]
fn refusals_name_their_reason() {
    let master = &mut master(4, 2);
    assert_eq!(refused(master, &join(0, &[1])), Refusal::ReservedGroup);
    assert_eq!(refused(master, &join(3, &[])), Refusal::ReplicaCount { count: 0, max: 7 });
    assert_eq!(refused(master, &join(3, &[1; 8])), Refusal::ReplicaCount { count: 8, max: 7 });
    assert_eq!(refused(master, &join(3, &[1, 2, 1])), Refusal::DuplicateNode(NodeId(1)));
    assert_eq!(refused(master, &join(3, &[1, 9])), Refusal::UnknownNode(NodeId(9)));
    assert_eq!(refused(master, &join(2, &[4])), Refusal::GroupExists(GroupId(2)));
    assert_eq!(refused(master, &leave(9)), Refusal::UnknownGroup(GroupId(9)));
    assert_eq!(refused(master, &moves(&[0], 9)), Refusal::UnknownGroup(GroupId(9)));
    assert_eq!(refused(master, &moves(&[], 1)), Refusal::NothingToMove);
    let beyond = Refusal::UnknownShard { shard: ShardId(4), shards: 4 };
    assert_eq!(refused(master, &moves(&[0, 4], 2)), beyond);
    assert_eq!(refused(master, &swap(0, 4)), beyond);
    assert_eq!(refused(master, &swap(0, 1)), Refusal::NothingToMove);
    let policy = Policy { tolerance_percent: 0, ..Policy::default() };
    assert_eq!(refused(master, &Command::SetPolicy(policy)), Refusal::Tolerance);
    assert!(!already(master, &join(3, &[4])));
    assert_eq!(refused(master, &moves(&[0], 3)), Refusal::GroupJoining(GroupId(3)));
    assert_eq!(
        Refusal::UnknownNode(NodeId(9)).to_string(),
        "node 9 hasn't registered: start it, or check its id"
    );
}

#[test]
fn a_swap_gives_no_shard_to_a_joining_group() {
    let master = &mut master(6, 2);
    command(master, &join(3, &[4]));
    let shard_of = |group| (0..6).find(|shard| master.desired(ShardId(*shard)) == Some(GroupId(group)));
    let active = shard_of(1).unwrap();
    let joining = shard_of(3).unwrap();
    assert_eq!(refused(master, &swap(joining, active)), Refusal::GroupJoining(GroupId(3)));
    assert_eq!(refused(master, &swap(active, joining)), Refusal::GroupJoining(GroupId(3)));
}

#[test]
fn the_last_active_group_stays() {
    let master = &mut master(4, 2);
    assert!(!already(master, &leave(2)));
    assert!(already(master, &leave(2)));
    assert_eq!(refused(master, &leave(1)), Refusal::LastActiveGroup(GroupId(1)));
    assert_eq!(refused(master, &moves(&[0], 2)), Refusal::GroupLeaving(GroupId(2)));
    assert!(!already(master, &join(3, &[4])));
    assert_eq!(refused(master, &leave(1)), Refusal::LastActiveGroup(GroupId(1)));
    come_to_rest(master);
    assert!(!already(master, &leave(1)));
    come_to_rest(master);
    assert_eq!(master.groups().count(), 1);
}

#[test]
fn a_leaving_group_may_stay_with_the_same_members_until_it_retires() {
    let master = &mut master(4, 2);
    assert!(!already(master, &leave(2)));
    assert_eq!(refused(master, &join(2, &[4])), Refusal::GroupExists(GroupId(2)));
    assert!(!already(master, &join(2, &[1, 2, 3])));
    assert!(already(master, &join(2, &[3, 2, 1])));
    come_to_rest(master);
    assert!(!already(master, &leave(2)));
    while master.groups().all(|group| group.state != GroupState::Retiring) {
        work(master, &[]);
    }
    assert!(already(master, &leave(2)));
    assert_eq!(refused(master, &join(2, &[1, 2, 3])), Refusal::GroupRetiring(GroupId(2)));
    come_to_rest(master);
    assert!(!already(master, &join(2, &[1, 2, 3])));
}

#[test]
fn a_group_that_never_began_is_gone_when_it_leaves() {
    let master = &mut master(6, 2);
    assert!(already(master, &join(2, &[1, 2, 3])));
    assert!(!already(master, &join(3, &[4])));
    assert!(already(master, &join(3, &[4])));
    for _ in 0..3 {
        work(master, &[3]);
    }
    assert!(!already(master, &leave(3)));
    assert!(master.is_at_rest());
    assert_eq!(refused(master, &leave(3)), Refusal::UnknownGroup(GroupId(3)));
    assert!(!already(master, &join(3, &[5])));
    let generations: Vec<u64> = master.groups().map(|group| group.group_ref.generation.0).collect();
    assert_eq!(generations, vec![1, 1, 4]);
    come_to_rest(master);
}

#[test]
fn shard_maps_are_numbered_and_kept() {
    let master = &mut master(4, 2);
    let change =
        |shard, from, to| ShardChange { shard: ShardId(shard), from: GroupId(from), to: GroupId(to) };
    let first = command(master, &moves(&[0], 2));
    let expected = Reply::Changed { config: ConfigNum(2), already: false, changes: vec![change(0, 1, 2)] };
    assert_eq!(first, expected);
    assert!(already(master, &moves(&[0, 2], 2)));
    let second = command(master, &swap(2, 1));
    let changes = vec![change(1, 1, 2), change(2, 2, 1)];
    assert_eq!(second, Reply::Changed { config: ConfigNum(3), already: false, changes });
    let Answer::History(lines) = master.query(&Query::History { from: ConfigNum(0), limit: 9 }) else {
        panic!("no history")
    };
    let texts: Vec<&str> = lines.iter().map(|line| line.made_by.as_str()).collect();
    assert_eq!(texts, vec!["genesis", "move 0 to 2", "swap 2 and 1"]);
    let map = |config| match master.query(&Query::Map(config)) {
        Answer::Map(map) => map.map(|map| map.desired.iter().map(|g| g.0).collect::<Vec<u32>>()),
        other => panic!("{other:?}"),
    };
    assert_eq!(map(Some(ConfigNum(1))), Some(vec![1, 1, 2, 2]));
    assert_eq!(map(Some(ConfigNum(2))), Some(vec![2, 1, 2, 2]));
    assert_eq!(map(None), Some(vec![2, 2, 1, 2]));
    assert_eq!((map(Some(ConfigNum(0))), map(Some(ConfigNum(4)))), (None, None));
}

#[test]
fn old_shard_maps_are_rebuilt_from_deltas() {
    let mut master = master(3, 2);
    let mut made = Vec::new();
    for sequence in 100..300 {
        let shard = u16::try_from(sequence % 3).unwrap();
        let to = 3 - master.desired(ShardId(shard)).unwrap().0;
        run(&mut master, sequence, &moves(&[shard], to));
        made.push((0..3).map(|s| master.desired(ShardId(s)).unwrap()).collect::<Vec<_>>());
    }
    for (desired, config) in made.into_iter().zip(2..) {
        let Answer::Map(Some(map)) = master.query(&Query::Map(Some(ConfigNum(config)))) else {
            panic!("no map")
        };
        assert_eq!((map.config, map.desired), (ConfigNum(config), desired));
    }
}

#[test]
fn each_shard_map_adds_to_the_size_of_the_state() {
    // No moves begin and no more replies are stored, so only the history grows.
    let limits = Limits { requests_remembered: 1, ..Limits::default() };
    let groups = [GroupId(1), GroupId(2)];
    let master = &mut Master::with_limits(limits, 2, &groups, &[member(1)], groups.to_vec());
    command(master, &Command::SetPaused(true));
    let before = master.state_bytes();
    command(master, &swap(0, 1));
    assert!(master.state_bytes() > before);
}

#[test]
fn a_retry_is_answered_and_not_executed() {
    let mut master = master(4, 2);
    let first = run(&mut master, 50, &moves(&[0], 2));
    run(&mut master, 51, &moves(&[0], 1));
    let refusal = run(&mut master, 52, &leave(9));
    let before = master.state_hash();
    let late = LogTime(0);
    assert!(master.log_time() > late);
    assert_eq!(run(&mut master, 50, &moves(&[0], 2)), first);
    assert_eq!(run(&mut master, 52, &leave(9)), refusal);
    assert_eq!(run(&mut master, 50, &moves(&[1], 2)), Reply::Refused(Refusal::IdReused));
    assert_eq!(master.state_hash(), before);
}

#[test]
fn requests_remembered_are_bounded_and_reports_push_none_out() {
    let limits = Limits { requests_remembered: 3, ..Limits::default() };
    let mut master = Master::with_limits(limits, 2, &[GroupId(1)], &[member(1)], vec![GroupId(1); 2]);
    for sequence in 1..=5 {
        run(&mut master, sequence, &Command::SetPaused(sequence % 2 == 0));
    }
    assert_eq!(master.counts().sessions, 3);
    assert_eq!(run(&mut master, 3, &leave(1)), Reply::Refused(Refusal::IdReused));
    assert_eq!(run(&mut master, 1, &leave(1)), Reply::Refused(Refusal::LastActiveGroup(GroupId(1))));
    run(&mut master, 6, &Command::Register(info(1)));
    let remembered = master.counts().sessions;
    for sequence in 7..20 {
        run(&mut master, sequence, &Command::Register(info(1)));
    }
    assert_eq!((remembered, master.counts().sessions), (3, 3));
    assert_eq!(run(&mut master, 6, &leave(1)), Reply::Refused(Refusal::IdReused));
}

#[test]
fn groups_nodes_and_addresses_are_bounded() {
    let limits = Limits { groups_max: 2, nodes_max: 1, address_bytes_max: 8, ..Limits::default() };
    let mut master = Master::with_limits(limits, 2, &[GroupId(1)], &[member(1)], vec![GroupId(1); 2]);
    let short = NodeInfo { client: String::new(), ..info(1) };
    assert_eq!(run(&mut master, 1, &Command::Register(short)), Reply::Done);
    let long = Command::Register(NodeInfo { client: "x".repeat(9), ..info(1) });
    assert_eq!(run(&mut master, 2, &long), Reply::Refused(Refusal::AddressTooLong { max: 8 }));
    let second = Command::Register(NodeInfo { client: String::new(), ..info(2) });
    assert_eq!(run(&mut master, 3, &second), Reply::Refused(Refusal::TooManyNodes { max: 1 }));
    assert!(matches!(run(&mut master, 4, &join(2, &[1])), Reply::Changed { already: false, .. }));
    assert_eq!(run(&mut master, 5, &join(3, &[1])), Reply::Refused(Refusal::TooManyGroups { max: 2 }));
}

#[test]
fn a_member_keeps_its_incarnation() {
    let master = &mut master(4, 2);
    let wiped = |node| NodeInfo { incarnation: Incarnation(7), ..info(node) };
    let member_wiped = Command::Register(wiped(1));
    let expected = Refusal::OtherIncarnation { node: NodeId(1), group: GroupId(1) };
    assert_eq!(refused(master, &member_wiped), expected);
    assert_eq!(command(master, &Command::Register(wiped(5))), Reply::Done);
}

#[test]
fn the_routing_version_grows_only_on_changes() {
    let mut master = master(4, 2);
    let version = |master: &Master| master.routing().version;
    let first = version(&master);
    assert_eq!(master.query(&Query::Routing { newer_than: first }), Answer::Unchanged);
    run(&mut master, 60, &Command::Register(info(1)));
    assert_eq!(version(&master), first);
    run(&mut master, 61, &Command::Register(NodeInfo { http: "other:1".to_string(), ..info(1) }));
    assert!(version(&master) > first);
    let table = match master.query(&Query::Routing { newer_than: first }) {
        Answer::Routing(table) => table,
        other => panic!("{other:?}"),
    };
    assert_eq!((table.shards, table.owners.len(), table.groups.len(), table.nodes.len()), (4, 4, 2, 5));
}

#[test]
fn a_node_is_drained_until_it_is_resumed() {
    let master = &mut master(4, 2);
    let drain = |node, drained| Command::SetDrained { node: NodeId(node), drained };
    let drained = |master: &Master| match master.query(&Query::Drained) {
        Answer::Drained(nodes) => nodes.iter().map(|node| node.0).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(master, &drain(9, true)), Refusal::UnknownNode(NodeId(9)));
    for (node, is_drained, expected) in [(3, true, vec![3]), (1, true, vec![1, 3]), (3, true, vec![1, 3])] {
        assert_eq!(command(master, &drain(node, is_drained)), Reply::Done);
        assert_eq!(drained(master), expected);
    }
    // The node stays drained if it restarts at another address.
    command(master, &Command::Register(NodeInfo { client: "elsewhere:1".to_string(), ..info(3) }));
    assert_eq!(command(master, &drain(1, false)), Reply::Done);
    assert_eq!(drained(master), [3]);
}

#[test]
fn a_dry_run_answers_as_the_command_would_and_changes_nothing() {
    let mut master = master(4, 2);
    let before = master.clone();
    let Answer::DryRun(reply) = master.query(&Query::DryRun(join(3, &[4]))) else { panic!("no reply") };
    assert_eq!(master, before);
    assert_eq!(run(&mut master, 60, &join(3, &[4])), reply);
    let policy = Policy { measure: Measure::Load, ..Policy::default() };
    run(&mut master, 61, &Command::SetPolicy(policy));
    assert_eq!(master.query(&Query::Policy), Answer::Policy { paused: false, policy });
}

#[test]
fn any_bytes_are_answered_and_unreadable_batches_are_counted() {
    let mut master = master(4, 2);
    let mut replies = Vec::new();
    let id = RequestId { client: ClientId(3), sequence: Sequence(4) };
    let mut request = Request { id, command: leave(1) }.encode();
    request.push(0);
    let mut batch = BatchBuilder::default();
    batch.push(&request);
    batch.push(b"");
    let batch = batch.finish(LogTime(1));
    master.apply(Slot(1), &batch, &mut replies);
    assert_eq!(
        replies,
        vec![(id, Reply::Refused(Refusal::Invalid)), (NOBODY, Reply::Refused(Refusal::Invalid))]
    );
    assert_eq!(master.trouble(), None);
    master.apply(Slot(2), &batch[..batch.len() - 1], &mut replies);
    master.apply(Slot(3), &[9; 20], &mut replies);
    assert!(master.trouble().unwrap().starts_with("2 batches"));
}

#[test]
fn the_largest_cluster_of_shards_works() {
    let mut master = master(u16::MAX, 2);
    let Reply::Changed { changes, .. } = run(&mut master, 60, &join(3, &[4])) else { panic!("refused") };
    assert_eq!(changes.len(), usize::from(u16::MAX) / 3);
    assert_eq!(master.check(), Ok(()));
    let last = ShardId(u16::MAX - 1);
    let to = if master.desired(last) == Some(GroupId(1)) { 2 } else { 1 };
    assert!(matches!(run(&mut master, 61, &moves(&[last.0], to)), Reply::Changed { already: false, .. }));
    let (view, policy) = master.rebalance_view();
    assert_eq!(view.places.len(), usize::from(u16::MAX));
    let policy = Policy { measure: Measure::Load, ..policy };
    let found = plan(&View { moving: 0, changing: None, ..view }, &[], &Health::default(), &policy);
    assert_eq!(found, Plan::Nothing(NoMoveReason::LoadEven { above_percent: 0 }));
}
