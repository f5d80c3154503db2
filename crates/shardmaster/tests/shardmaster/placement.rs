//! Tests the automatic placement of replicas, and the reasons why changes wait.

use std::collections::BTreeSet;
use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use shardmaster::placement::{Cluster, Group, Node, Policy};

const MINUTE: Duration = Duration::from_secs(60);
const POLICY: Policy = Policy { replace_after: Some(Duration::from_secs(600)), spread_after: Some(MINUTE) };

/// A healthy cluster. `zones` has a letter for each node, or `-` for no zone. `groups` has the members of each group,
/// from group 0 on, with a `!` if the group is pinned.
fn cluster(zones: &str, groups: &str) -> Cluster {
    let node = |zone: char| {
        let zone = zone.to_string().replace('-', "");
        Node { is_up: true, zone, room_bytes: 1000, ..Node::default() }
    };
    let group = |(id, text): (u32, &str)| {
        let desired: BTreeSet<NodeId> = text.chars().filter_map(|it| it.to_digit(10)).map(NodeId).collect();
        let id = GroupId(id);
        let voters = desired.clone();
        let is_pinned = text.ends_with('!');
        Group { id, desired, voters, is_settled: true, is_pinned, has_leader: true, state_bytes: 100 }
    };
    Cluster {
        nodes: (1..).map(NodeId).zip(zones.chars().map(node)).collect(),
        groups: (0..).zip(groups.split(' ')).map(group).collect(),
        calm_for: MINUTE,
    }
}

fn node(cluster: &mut Cluster, id: u32) -> &mut Node {
    cluster.nodes.get_mut(&NodeId(id)).unwrap()
}

fn silence(cluster: &mut Cluster, id: u32, minutes: u32) {
    *node(cluster, id) = Node { silent_for: Some(MINUTE * minutes), ..Node::default() };
}

fn members(cluster: &Cluster) -> String {
    let of = |group: &Group| group.desired.iter().map(|node| node.0.to_string()).collect::<String>();
    cluster.groups.iter().map(of).collect::<Vec<_>>().join(" ")
}

/// Carries out all changes, and returns those that are still pending.
fn settle(cluster: &mut Cluster, policy: &Policy) -> String {
    for _ in 0..200 {
        let plan = cluster.plan(policy);
        let Some(change) = plan.change else {
            return plan.waiting.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        };
        cluster.begin(&change);
        let group = &mut cluster.groups[change.group.0 as usize];
        group.voters = group.desired.clone();
        group.is_settled = true;
    }
    panic!("the changes don't end: {cluster:?}");
}

#[test]
fn replicas_spread_over_zones_and_nodes() {
    let cases = [
        ("an even cluster stays", "---", "123 123 123", "123 123 123"),
        ("a new node gets work, and group 0 stays", "----", "123 123 123", "123 234 134"),
        ("one node doesn't grow to two", "--", "1", "1"),
        ("nor does it depend on a second one", "--", "1 1 1", "1 1 1"),
        ("one node grows to three", "---", "1 1", "123 123"),
        ("it grows into other zones", "aabbc", "1", "135"),
        ("a shared zone is left", "aabc", "123", "234"),
        ("a new node relieves only its own zone", "abcc", "123 123 123 123", "123 124 124 123"),
        ("pinned groups stay", "aab-", "123! 123! 1!", "123 123 1"),
        ("nodes of pinned groups get no others", "------", "123 123 123 456!", "123 123 123 456"),
        ("nor do small groups grow onto them", "---", "1 23!", "1 23"),
    ];
    for (what, zones, before, after) in cases {
        let mut cluster = cluster(zones, before);
        assert_eq!(settle(&mut cluster, &POLICY), "", "{what}");
        assert_eq!(members(&cluster), after, "{what}");
    }
}

#[test]
fn the_shardmaster_takes_no_place_of_a_data_group() {
    for before in ["123 123 123 123", "123 456 456 789", "789 123 123 456"] {
        let mut cluster = cluster("---------", before);
        settle(&mut cluster, &POLICY);
        assert!((1..=9).all(|node| cluster.stores_data(NodeId(node))), "{}", members(&cluster));
    }
}

#[test]
fn a_new_group_gets_the_nodes_with_the_least_data() {
    let cases = [
        ("unused nodes", "---------", "123 123", "456"),
        ("nodes that have only the shardmaster", "------", "123 456", "123"),
        ("a node in each zone", "abcaabbcc", "123 123", "468"),
        ("as many as the others have", "-------", "123 12345", "14567"),
        ("three, beside an oversized group", "---------", "123456789 123456789", "123"),
        ("no nodes of a pinned group", "------", "123 123 123 456!", "123"),
    ];
    for (what, zones, before, expected) in cases {
        let mut cluster = cluster(zones, before);
        cluster.add_group(GroupId(9)).unwrap();
        assert_eq!(members(&cluster), format!("{} {expected}", before.replace('!', "")), "{what}");
    }
    let mut three = cluster("---", "123 123");
    node(&mut three, 2).is_drained = true;
    assert_eq!(three.add_group(GroupId(2)), Err(3));
}

#[test]
fn only_nodes_that_no_group_will_need_are_spare() {
    let spare = |zones, groups| cluster(zones, groups).spare_groups();
    assert_eq!(spare("-----", "123 123"), 0);
    assert_eq!(spare("---------", "123 456"), 2);
    assert_eq!(spare("---------", "123 123 123 123"), 0);
    assert_eq!(spare("---", "1 1"), 0);
    let mut six = cluster("------", "123 123");
    assert_eq!(six.spare_groups(), 1);
    silence(&mut six, 6, 1);
    assert_eq!(six.spare_groups(), 0);
}

#[test]
fn nodes_that_leave_together_get_no_replicas_from_each_other() {
    let leaving: Vec<NodeId> = (4..=9).map(NodeId).collect();
    let changes = cluster("---------", "123 123 456 789").removal(&leaving).unwrap();
    let added: Vec<u32> = changes.iter().flat_map(|change| &change.add).map(|node| node.0).collect();
    assert_eq!(added, [1, 2, 3, 1, 2, 3]);
}

type Edit = fn(&mut Cluster);

#[test]
fn replicas_spread_only_in_a_calm_cluster() {
    let cases: [(Edit, &str); 7] = [
        (|it| it.calm_for = MINUTE / 2, "due in 30 s"),
        (|it| node(it, 2).is_up = false, "n2 doesn't answer"),
        (|it| it.groups[1].is_settled = false, "the members of group 1 are changing"),
        (|it| it.groups[1].has_leader = false, "group 1 has no leader"),
        (|it| node(it, 4).is_drained = true, ""),
        (|it| node(it, 4).room_bytes = 99, ""),
        (|it| silence(it, 4, 60), ""),
    ];
    for (edit, reason) in cases {
        let mut cluster = cluster("----", "123 123");
        edit(&mut cluster);
        let waiting = settle(&mut cluster, &POLICY);
        assert_eq!(waiting.trim_start_matches("replicas will be spread over the nodes: "), reason);
        assert_eq!(members(&cluster), "123 123", "{reason}");
    }
    assert_eq!(cluster("----", "123 1").plan(&Policy { spread_after: None, ..POLICY }).change, None);
}

#[test]
fn a_lost_node_is_replaced_unless_that_could_do_harm() {
    let cases: [(Edit, &str, &str); 10] = [
        (|_| (), "124 125", ""),
        (|it| node(it, 4).zone = "a".into(), "125 125", ""),
        (|it| node(it, 4).room_bytes = 0, "125 125", ""),
        (|it| silence(it, 3, 1), "123 123", "its replacement is due in 9 min"),
        // The leader of a group still reaches it.
        (|it| node(it, 3).silent_for = None, "123 123", ""),
        (|it| node(it, 3).is_drained = true, "123 123", "it is drained"),
        (|it| it.groups[0].has_leader = false, "123 124", "the shardmaster's group has no leader"),
        (|it| (4..=5).for_each(|id| silence(it, id, 0)), "123 123", "isn't drained and has room"),
        (
            |it| [2, 5].into_iter().for_each(|id| node(it, id).is_up = false),
            "123 123",
            "or more don't answer",
        ),
        // Node 3 was about to take the place of node 5.
        (|it| it.groups[0].voters = [1, 2, 5].map(NodeId).into(), "125 124", ""),
    ];
    for (edit, after, reason) in cases {
        let mut cluster = cluster("abc--", "123 123!");
        silence(&mut cluster, 3, 10);
        edit(&mut cluster);
        let waiting = settle(&mut cluster, &Policy { spread_after: None, ..POLICY });
        assert!(waiting.ends_with(reason), "{waiting}");
        assert_eq!(waiting.is_empty(), reason.is_empty(), "{waiting}");
        assert_eq!(members(&cluster), after, "{reason}");
    }
    let mut cluster = cluster("----", "123");
    silence(&mut cluster, 3, 1000);
    assert!(settle(&mut cluster, &Policy { replace_after: None, ..POLICY }).ends_with("replace_after is 0"));
}

#[test]
fn a_drained_node_replaces_no_lost_one() {
    let mut cluster = cluster("-----", "123");
    silence(&mut cluster, 3, 10);
    node(&mut cluster, 4).is_drained = true;
    settle(&mut cluster, &POLICY);
    assert_eq!(members(&cluster), "125");
}

#[test]
fn a_full_node_gets_not_even_an_empty_group() {
    let mut cluster = cluster("----", "1");
    cluster.groups[0].state_bytes = 0;
    node(&mut cluster, 2).room_bytes = 0;
    settle(&mut cluster, &POLICY);
    assert_eq!(members(&cluster), "134");
}

#[test]
fn a_silent_node_without_replicas_delays_no_change() {
    let mut cluster = cluster("----", "1");
    silence(&mut cluster, 4, 60);
    assert_eq!(settle(&mut cluster, &POLICY), "");
    assert_eq!(members(&cluster), "123");
}

#[test]
fn a_removal_needs_space_for_all_replicas() {
    let mut five = cluster("-----", "123 123! 124");
    let changes = five.clone().removal(&[NodeId(1)]).unwrap();
    for change in &changes {
        five.begin(change);
    }
    assert_eq!(members(&five), "235 235 234");
    assert_eq!(five.removal(&[NodeId(1)]), Ok(Vec::new()));

    let mut four = cluster("----", "123 123 123");
    node(&mut four, 4).room_bytes = 250;
    assert_eq!(four.removal(&[NodeId(1)]), Err((NodeId(1), GroupId(2))));
    assert_eq!(cluster("---", "12 123").removal(&[NodeId(1)]), Err((NodeId(1), GroupId(1))));
}

proptest! {
    #[test]
    fn the_moves_end_with_each_group_in_as_many_zones_as_possible(
        zones in "[a-d]{7}",
        groups in vec(btree_set(1..=7_u32, 1..=5), 1..8),
    ) {
        let texts: Vec<String> = groups.iter().map(|it| it.iter().map(u32::to_string).collect()).collect();
        let mut cluster = cluster(&zones, &texts.join(" "));
        prop_assert_eq!(settle(&mut cluster, &POLICY), "");
        let all: BTreeSet<char> = zones.chars().collect();
        for (group, before) in cluster.groups.iter().zip(&groups) {
            let used: BTreeSet<&String> = group.desired.iter().map(|id| &cluster.nodes[id].zone).collect();
            prop_assert_eq!(group.desired.len(), before.len().max(3));
            prop_assert_eq!(used.len(), all.len().min(group.desired.len()));
        }
    }
}
