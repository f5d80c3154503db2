//! Selects the nodes for `fault start` and `fault resume`.
//!
//! A node that is down or paused has no role, and `leader` would name its successor. So a role names the stopped node
//! here, if there is only one.

use crate::admin::names::{self, NodeList, NodeName};

/// The nodes to start or to resume.
#[derive(clap::Args, Debug)]
pub(super) struct RecoveryArgs {
    /// One or more nodes, such as n1, or all; if only one node is down (start) or paused (resume), leader and
    /// follower both name it
    #[arg(value_name = "NODE", required_unless_present = "named", value_parser = selection)]
    listed: Vec<Selection>,
    /// Same as NODE
    #[arg(long = "node", value_name = "N", conflicts_with = "listed", value_parser = selection)]
    named: Vec<Selection>,
}

/// One argument.
#[derive(Clone, Debug)]
enum Selection {
    All,
    Nodes(NodeList<NodeName>),
}

fn selection(text: &str) -> Result<Selection, String> {
    if text.trim().eq_ignore_ascii_case("all") {
        return Ok(Selection::All);
    }
    names::node_list(text).map(Selection::Nodes)
}

impl RecoveryArgs {
    /// Returns the selected nodes. `stopped` are those that the command would change.
    pub(super) fn nodes(&self, stopped: &[u32]) -> Vec<NodeName> {
        let identify = |name: &NodeName| match (name, stopped) {
            (NodeName::Leader | NodeName::Follower, [only]) => NodeName::Id(*only),
            _ => *name,
        };
        let mut nodes = Vec::new();
        for selection in self.listed.iter().chain(&self.named) {
            match selection {
                Selection::All => nodes.extend(stopped.iter().copied().map(NodeName::Id)),
                Selection::Nodes(list) => nodes.extend(list.0.iter().map(identify)),
            }
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(text: &str, stopped: &[u32]) -> Vec<NodeName> {
        RecoveryArgs { listed: vec![selection(text).unwrap()], named: Vec::new() }.nodes(stopped)
    }

    #[test]
    fn a_role_names_the_only_stopped_node() {
        assert_eq!(nodes("leader,n1", &[3]), [NodeName::Id(3), NodeName::Id(1)]);
        assert_eq!(nodes("leader", &[2, 3]), [NodeName::Leader]);
        assert_eq!(nodes("follower", &[]), [NodeName::Follower]);
    }

    #[test]
    fn all_names_the_stopped_nodes() {
        assert_eq!(nodes("all", &[2, 3]), [NodeName::Id(2), NodeName::Id(3)]);
        assert_eq!(nodes("all", &[]), []);
    }
}
