//! Leadership is spread in steps that end, and leaves drained nodes.

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::{GroupId, NodeId};
use proptest::prelude::*;
use shardmaster::leaders::{GroupLeadership, plan, plan_all};

/// Reads a table like `0:1,2,3 1:1,2!`: group 0 is led by node 1, nodes 2 and 3 can take over, and group 1 is
/// to keep its leader.
fn groups(table: &str) -> Vec<GroupLeadership> {
    let read = |word: &str| {
        let (group, nodes) = word.split_once(':').unwrap();
        let mut members = nodes.trim_end_matches('!').split(',').map(|node| NodeId(node.parse().unwrap()));
        GroupLeadership {
            group: GroupId(group.parse().unwrap()),
            leader: members.next().unwrap(),
            successors: members.collect(),
            stays: nodes.ends_with('!'),
        }
    };
    table.split_whitespace().map(read).collect()
}

fn nodes(ids: &[u32]) -> BTreeSet<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

/// A table, the drained nodes, the expected transfer (group, from, to), and the reason.
type Case<'a> = (&'a str, &'a [u32], Option<(u32, u32, u32)>, &'a str);

#[test]
fn the_next_transfer_follows_from_the_table() {
    let cases: &[Case] = &[
        ("0:1,2,3 1:2,1,3 2:3,1,2", &[], None, "one each"),
        ("0:1,2,3 1:1,2,3 2:2,1,3", &[], Some((1, 1, 3)), "two and none; the shardmaster comes last"),
        ("1:1,2 2:1,2 3:2,1", &[], None, "a difference of one would only change sides"),
        ("0:1,2 1:1,3!", &[], Some((0, 1, 2)), "an operator chose the leader of group 1"),
        ("1:1 2:1 3:1", &[], None, "nobody is up to date"),
        ("1:1,2 2:1,2 3:1,3 4:2,1,3", &[], Some((3, 1, 3)), "the largest difference first"),
        ("0:1,2,3 1:1,2,3! 2:2,3 3:3,2", &[1], Some((1, 1, 2)), "a drained node hands over what was chosen"),
        (
            "0:1,2,3 1:2,1,3 2:2,1,3",
            &[1],
            Some((0, 1, 3)),
            "then the shardmaster, to the node with the least",
        ),
        ("1:2,1,3 2:2,1 3:2,1", &[1], Some((1, 2, 3)), "a drained node gets nothing"),
        ("1:1,2 2:1", &[1, 2], None, "everything is drained"),
    ];
    for (table, drained, expected, why) in cases {
        let next = plan(&groups(table), &nodes(drained), true);
        assert_eq!(next.map(|next| (next.group.0, next.from.0, next.to.0)), *expected, "{table}: {why}");
    }
}

#[test]
fn while_the_cluster_changes_only_drained_nodes_hand_over() {
    let uneven = groups("1:1,2 2:1,2 3:1,2");
    assert_eq!(plan(&uneven, &nodes(&[]), false), None);
    assert_eq!(plan_all(uneven, &nodes(&[1]), false).len(), 3);
}

fn led(groups: &[GroupLeadership]) -> BTreeMap<NodeId, u64> {
    let mut led = BTreeMap::new();
    for group in groups {
        *led.entry(group.leader).or_default() += 1;
    }
    led
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn steps_end_evenly_and_drained_nodes_lead_nothing_that_others_can(
        start in prop::collection::vec((1_u32..6, prop::collection::btree_set(1_u32..6, 0..5)), 1..40),
        drained in prop::collection::btree_set(1_u32..6, 0..3),
    ) {
        let drained: BTreeSet<NodeId> = drained.into_iter().map(NodeId).collect();
        let group = |(id, (leader, members)): (u32, (u32, BTreeSet<u32>))| GroupLeadership {
            group: GroupId(id),
            leader: NodeId(leader),
            successors: members.into_iter().filter(|node| *node != leader).map(NodeId).collect(),
            stays: false,
        };
        let mut groups: Vec<GroupLeadership> = (0..).zip(start).map(group).collect();
        let squares = |groups: &[GroupLeadership]| led(groups).values().map(|led| led * led).sum::<u64>();
        for transfer in plan_all(groups.clone(), &drained, true) {
            let before = squares(&groups);
            let group = &mut groups[transfer.group.0 as usize];
            prop_assert_eq!(group.leader, transfer.from);
            prop_assert!(group.successors.remove(&transfer.to) && !drained.contains(&transfer.to));
            group.leader = transfer.to;
            group.successors.insert(transfer.from);
            prop_assert!(drained.contains(&transfer.from) || squares(&groups) < before);
        }
        let led = led(&groups);
        let led = |node: &NodeId| led.get(node).copied().unwrap_or(0);
        for group in &groups {
            for other in group.successors.iter().filter(|node| !drained.contains(node)) {
                prop_assert!(!drained.contains(&group.leader));
                prop_assert!(led(&group.leader) <= led(other) + 1);
            }
        }
    }
}
