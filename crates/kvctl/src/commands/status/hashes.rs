//! Compares the state hashes of replicas at the same slot.

use std::collections::BTreeMap;

use wire::v1::ReplicaStatus;

use crate::admin::names::group_name;

/// The replicas of a group, by node.
type Replicas<'a> = BTreeMap<u32, &'a ReplicaStatus>;

/// Returns a sentence for each slot at which the replicas of a group differ.
pub(super) fn differences(group: u32, replicas: &Replicas<'_>) -> Vec<String> {
    let mut by_slot: BTreeMap<(u64, u64), Replicas<'_>> = BTreeMap::new();
    // A replica that waits for a snapshot has no state to compare.
    for (node, replica) in replicas.iter().filter(|(_, it)| it.applied_end >= it.compacted_end) {
        by_slot.entry((replica.generation, replica.applied_end)).or_default().insert(*node, replica);
    }
    by_slot.iter().filter_map(|((_, slot), replicas)| difference(group, *slot, replicas)).collect()
}

fn difference(group: u32, slot: u64, replicas: &Replicas<'_>) -> Option<String> {
    let mut holders: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (node, replica) in replicas {
        holders.entry(&replica.state_hash).or_default().push(*node);
    }
    if holders.len() < 2 {
        return None;
    }
    let is_majority = |nodes: &&Vec<u32>| {
        let voters = &replicas[&nodes[0]].voters;
        2 * nodes.iter().filter(|node| voters.contains(node)).count() > voters.len()
    };
    let group = group_name(group);
    let majorities: Vec<&Vec<u32>> = holders.values().filter(is_majority).collect();
    let [majority] = majorities[..] else {
        let mut sides: Vec<String> = holders.values().map(|nodes| names(nodes.iter())).collect();
        sides.sort();
        let sides = sides.join(" against ");
        return Some(format!("the state of {group} differs at slot {slot}, with no majority: {sides}"));
    };
    let others = names(replicas.keys().filter(|node| !majority.contains(node)));
    Some(format!("the state of {group} on {others} differs from the majority's at slot {slot}"))
}

fn names<'a>(nodes: impl Iterator<Item = &'a u32>) -> String {
    nodes.map(|node| format!("n{node}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares n1, n2 and so on, each with a slot and a hash. The first three nodes vote.
    fn compare(states: &[(u64, &str)]) -> Vec<String> {
        let replica = |(applied_end, hash): &(u64, &str)| ReplicaStatus {
            applied_end: *applied_end,
            state_hash: (*hash).to_owned(),
            voters: vec![1, 2, 3],
            ..ReplicaStatus::default()
        };
        let replicas: Vec<ReplicaStatus> = states.iter().map(replica).collect();
        differences(1, &(1..).zip(&replicas).collect())
    }

    #[test]
    fn only_hashes_at_the_same_slot_are_compared() {
        assert!(compare(&[(7, "a"), (7, "a"), (8, "b")]).is_empty());
    }

    #[test]
    fn the_minority_is_named() {
        let expected = ["the state of group 1 on n2 differs from the majority's at slot 7"];
        assert_eq!(compare(&[(7, "a"), (7, "b"), (7, "a")]), expected);
    }

    #[test]
    fn a_standby_makes_no_majority() {
        let expected = ["the state of group 1 differs at slot 7, with no majority: n1, n4 against n2"];
        assert_eq!(compare(&[(7, "a"), (7, "b"), (6, "c"), (7, "a")]), expected);
    }
}
