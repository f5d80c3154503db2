//! Describes who can't reach whom: leaders that a node reaches on no path, detours, and outdated addresses.

use std::collections::BTreeMap;

use connections::admin_v2;
use connections::nodes::{CallOptions, Node, leader_of};
use shardmaster::ids::SHARDMASTER;
use wire::v1::RegisteredNode;
use wire::v2;

use super::ClusterStatus;
use crate::admin::names::group_name;

impl ClusterStatus {
    /// Lets the nodes that answer call the leader of each group that clients need. A removed node may still answer, but
    /// is cut off on purpose.
    pub(super) async fn test_routes(&mut self, registered: Option<&[RegisteredNode]>, reach: &CallOptions) {
        let is_disputed =
            |group: &u32| self.details.iter().flatten().any(|it| it.disputed_groups.contains(group));
        let serves = |group: &u32| leader_of(*group, &self.answers).is_some() && !is_disputed(group);
        let groups =
            self.groups().into_keys().filter(|group| serves(group) && self.is_needed(*group)).collect();
        let is_member =
            |node: &Node| registered.is_none_or(|all| all.iter().any(|it| Some(it.node) == node.id));
        let tested =
            self.nodes.iter().enumerate().filter(|(at, node)| self.details[*at].is_some() && is_member(node));
        let (places, nodes): (Vec<usize>, Vec<Node>) = tested.map(|(at, node)| (at, node.clone())).unzip();
        for (at, details) in places.into_iter().zip(admin_v2::test_groups(&nodes, reach, groups).await) {
            if let Ok(details) = details {
                self.details[at] = Some(details);
            }
        }
    }

    /// Describes each leader that a node reaches neither directly nor through another node.
    pub(super) fn unreached_leaders(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, details) in self.details_by_node() {
            let mut by_leader: BTreeMap<u32, Vec<String>> = BTreeMap::new();
            for group in &details.unreached_groups {
                if let Some(leader) = leader_of(*group, &self.answers) {
                    by_leader.entry(leader).or_default().push(group_name(*group));
                }
            }
            let leads =
                |group: &u32| *group != SHARDMASTER.0 && leader_of(*group, &self.answers) == Some(node);
            let led: Vec<String> = self.groups().into_keys().filter(leads).map(group_name).collect();
            let mut victims = format!("the clients of n{node}");
            if !led.is_empty() {
                victims += &format!(" and the transactions of {}", led.join(", "));
            }
            for (leader, groups) in by_leader {
                let groups = groups.join(", ");
                lines.push(if leader == node {
                    format!("n{node} leads {groups}, but can't read from it")
                } else {
                    format!("n{node} can't reach n{leader}, the leader of {groups}, on any path: this affects {victims}")
                });
            }
        }
        lines
    }

    /// Describes the links that calls avoid.
    pub(super) fn detours(&self) -> Vec<String> {
        let describe = |(node, details): (u32, &v2::StatusResponse)| {
            let line = |v2::Detour { to, via }: &v2::Detour| {
                format!("n{node} can't reach n{to} directly, so its calls go through n{via}")
            };
            details.detours.iter().map(line).collect::<Vec<_>>()
        };
        self.details_by_node().flat_map(describe).collect()
    }

    /// Names the nodes for which the shardmaster's leader has other addresses than their own configuration.
    pub(super) fn unregistered_addresses(&self) -> Vec<String> {
        let leader = leader_of(SHARDMASTER.0, &self.answers);
        let Some((_, master)) = self.details_by_node().find(|(node, _)| Some(*node) == leader) else {
            return Vec::new();
        };
        let describe = |(node, details): (u32, &v2::StatusResponse)| {
            let known = master.nodes.iter().find(|known| known.node == node)?;
            let pairs = [
                (&details.peer_address, &known.peer_address),
                (&details.client_address, &known.client_address),
            ];
            // Release 0.6.0 leaves addresses empty.
            let (present, old) = pairs.into_iter().find(|(a, b)| a != b && !a.is_empty() && !b.is_empty())?;
            Some(format!("n{node} hasn't registered its address {present}: the shardmaster still has {old}"))
        };
        self.details_by_node().filter_map(describe).collect()
    }

    pub(super) fn details_by_node(&self) -> impl Iterator<Item = (u32, &v2::StatusResponse)> {
        let both = self.answers.iter().zip(&self.details);
        both.filter_map(|(answer, details)| Some((answer.as_ref().ok()?.node, details.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::picture;
    use super::*;

    #[test]
    fn a_leader_out_of_reach_is_an_outage() {
        let mut picture = picture();
        picture.details[0] = Some(v2::StatusResponse { unreached_groups: vec![1], ..Default::default() });
        let expected =
            "n1 can't reach n2, the leader of group 1, on any path: this affects the clients of n1";
        assert_eq!(picture.outages(), [expected]);
    }

    #[test]
    fn a_detour_is_only_a_risk() {
        let mut picture = picture();
        let detours = vec![v2::Detour { to: 2, via: 3 }];
        picture.details[0] = Some(v2::StatusResponse { detours, ..Default::default() });
        let expected = "n1 can't reach n2 directly, so its calls go through n3".to_owned();
        assert!(picture.outages().is_empty());
        assert!(picture.risks().contains(&expected));
        assert!(picture.warnings().contains(&expected));
    }

    #[test]
    fn a_node_with_an_unregistered_address_is_named() {
        let mut picture = picture();
        picture.answers[1].as_mut().unwrap().replicas[0].group = SHARDMASTER.0;
        let known = v2::KnownNode { node: 1, peer_address: "old:1".to_owned(), ..Default::default() };
        picture.details[1] = Some(v2::StatusResponse { nodes: vec![known], ..Default::default() });
        let mut warnings_at = |address: &str| {
            picture.details[0] =
                Some(v2::StatusResponse { peer_address: address.to_owned(), ..Default::default() });
            picture.unregistered_addresses()
        };
        assert_eq!(
            warnings_at("new:1"),
            ["n1 hasn't registered its address new:1: the shardmaster still has old:1"]
        );
        assert!(warnings_at("old:1").is_empty());
        assert!(warnings_at("").is_empty(), "release 0.6.0");
    }
}
