//! The order in which nodes are asked for the leader of a group.
//!
//! A node that doesn't lead may name another one. Two nodes with outdated knowledge may name each other, so no node is
//! asked again before all members were asked (P10).

use std::time::Duration;

use paxos::ids::NodeId;

/// Pause after a failed try, if no other leader is known.
const PAUSE: Duration = Duration::from_millis(15);

/// A search for the leader of a group.
pub(super) struct LeaderSearch {
    members: Vec<NodeId>,
    /// The nodes that were asked in this round.
    asked: Vec<NodeId>,
    hint: Option<NodeId>,
}

impl LeaderSearch {
    pub(super) fn new(members: Vec<NodeId>, hint: Option<NodeId>) -> LeaderSearch {
        LeaderSearch { members, asked: Vec::new(), hint }
    }

    pub(super) fn member_count(&self) -> u32 {
        self.members.len() as u32
    }

    /// The next node to ask. `None` if none is known.
    pub(super) fn next_node(&mut self) -> Option<NodeId> {
        let unasked = || self.members.iter().copied().find(|member| !self.asked.contains(member));
        let node = self.hint.take().or_else(unasked).or_else(|| {
            self.asked.clear();
            self.members.first().copied()
        })?;
        self.asked.push(node);
        Some(node)
    }

    /// Handles a failed try, in which the node may have named the leader. Pauses unless that one is asked next.
    pub(super) async fn redirect(&mut self, hint: Option<NodeId>) {
        if !self.follow(hint) {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Takes the leader that the last node named. Returns whether it is asked next.
    fn follow(&mut self, hint: Option<NodeId>) -> bool {
        self.hint = hint.filter(|hint| !self.asked.contains(hint));
        self.hint.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_name_each_other_dont_hide_the_others() {
        let mut search = LeaderSearch::new([1, 2, 3, 4].map(NodeId).into(), None);
        let asked = [(); 6].map(|()| {
            let NodeId(node) = search.next_node().unwrap();
            search.follow(
                [(1, 2), (2, 1), (3, 5)].iter().find(|(at, _)| *at == node).map(|(_, to)| NodeId(*to)),
            );
            node
        });
        assert_eq!(asked, [1, 2, 3, 5, 4, 1]);
        assert_eq!(LeaderSearch::new(Vec::new(), None).next_node(), None);
    }
}
