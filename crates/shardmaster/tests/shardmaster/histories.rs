//! Random commands, and reports of groups that lie: every invariant holds after every step. Groups that
//! behave, late as they may be, are in `testing/scripted/tests/schedules/shards.rs`.

use crate::common::command;
use paxos::ids::{Generation, GroupId, NodeId};
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use shardmaster::command::{Command, Reply};
use shardmaster::ids::{Epoch, GroupRef, ShardId};
use shardmaster::master::Master;
use shardmaster::orders::Report;

fn group() -> impl Strategy<Value = GroupId> {
    (0_u32..6).prop_map(GroupId)
}

fn any_command(shards: u16) -> impl Strategy<Value = Command> {
    let shard = move || (0..=shards).prop_map(ShardId);
    prop_oneof![
        4 => (group(), any::<bool>()).prop_map(|(group, same)| Command::Join {
            group,
            nodes: if same { vec![NodeId(3), NodeId(1), NodeId(2)] } else { vec![NodeId(4)] },
        }),
        3 => group().prop_map(|group| Command::Leave { group }),
        3 => (prop::collection::vec(shard(), 0..4), group())
            .prop_map(|(shards, to)| Command::Move { shards, to }),
        2 => (shard(), shard()).prop_map(|(a, b)| Command::Swap { a, b }),
        1 => any::<bool>().prop_map(Command::SetPaused),
        2 => (group(), 0_u64..4).prop_map(|(group, generation)| Command::Suspend(GroupRef { group, generation: Generation(generation) })),
        1 => prop::collection::vec(shard(), 0..6).prop_map(Command::StartMoves),
        1 => (1_u32..7, any::<bool>())
            .prop_map(|(node, drained)| Command::SetDrained { node: NodeId(node), drained }),
        1 => (group(), 1_u32..7, 1_u32..7).prop_map(|(group, add, remove)| Command::ChangeMembers {
            group,
            add: vec![NodeId(add)],
            remove: vec![NodeId(remove)],
        }),
        1 => (1_u32..7, 1_u32..7)
            .prop_map(|(old, new)| Command::ReplaceNode { old: NodeId(old), new: NodeId(new) }),
    ]
}

fn any_report(shards: u16) -> impl Strategy<Value = Report> {
    (0..=shards, 0_u64..9, 0..7).prop_map(|(shard, epoch, kind)| {
        let shard = ShardId(shard);
        let epoch = Epoch(epoch);
        match kind {
            0 => Report::Active,
            1 => Report::Moved { shard, epoch },
            2 => Report::Released { shard, epoch },
            3 => Report::Cancelled { shard, epoch },
            4 => Report::Frozen { shard, epoch },
            5 => Report::Abandoned { shard, epoch },
            _ => Report::Retired,
        }
    })
}

/// The number of shards that each group should serve.
fn parts(master: &Master) -> Vec<usize> {
    let takers =
        master.groups().filter(|group| group.state.takes_shards()).map(|group| group.group_ref.group);
    let shards = || (0..master.shard_count()).map(ShardId);
    takers.map(|group| shards().filter(|s| master.desired(*s) == Some(group)).count()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_500))]

    #[test]
    #[ignore = "slow: many random histories"]
    fn lying_groups_break_no_invariant(
        acts in prop::collection::vec((any_command(5), 1_u32..9, 0_u64..4, any_report(5)), 1..80),
    ) {
        let mut master = crate::common::master(5, 3);
        for (order, group, generation, report) in acts {
            let reply = command(&mut master, &order);
            if matches!(order, Command::Join { .. } | Command::Leave { .. })
                && matches!(reply, Reply::Changed { already: false, .. })
            {
                let parts = parts(&master);
                prop_assert!(parts.iter().max().unwrap() - parts.iter().min().unwrap() <= 1, "{:?}", parts);
            }
            let from = GroupRef { group: GroupId(group), generation: Generation(generation) };
let exists = master.groups().any(|group| group.group_ref == from);
let routing = master.routing();
            command(&mut master, &Command::Report { from, report });
            prop_assert!(exists || master.routing() == routing, "a group that doesn't exist changes nothing");
        }
        let restored = crate::common::master(5, 3).restore(&mut master.pages());
        prop_assert_eq!(restored.as_ref(), Ok(&master));
    }
}

#[test]
fn a_move_that_arrived_although_it_was_to_be_cancelled_is_shown_from_both_sides() {
    let mut master = crate::common::master(2, 2);
    let wish = |to| Command::Move { shards: vec![ShardId(0)], to: GroupId(to) };
    command(&mut master, &wish(2));
    command(&mut master, &wish(1));
    let from = GroupRef { group: GroupId(2), generation: Generation(1) };
    let report = Report::Moved { shard: ShardId(0), epoch: Epoch(2) };
    command(&mut master, &Command::Report { from, report });
    let shown = master.migrations().into_iter().map(|m| (m.state.word(), m.from.0, m.to.0));
    // The shard is to come back, and group 1 drops the copy that moved to group 2.
    assert_eq!(shown.collect::<Vec<_>>(), [("waiting", 2, 1), ("releasing", 1, 2)]);
}
