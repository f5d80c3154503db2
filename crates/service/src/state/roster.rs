//! The nodes of a cluster, the members that it should have, and the active version of the service.
//!
//! A node that leaves keeps its replica, and may be added again until the change is complete. After that, its id is
//! never used again. So no node ever votes after it has dropped a promise (P1).

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::{Incarnation, NodeId};
use paxos::quorum::{DesiredMembers, VOTERS_MAX};
use serde::{Deserialize, Serialize};

/// Maximum number of nodes, including those that aren't members.
const NODES_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// Increases with each modification.
    pub(crate) revision: u64,
    /// The active version; 0 until the first node has registered.
    pub(crate) version: u32,
    pub(crate) nodes: BTreeMap<u32, NodeInfo>,
    pub(crate) desired: BTreeSet<u32>,
    /// The nodes that are removed when the change is complete.
    leaving: BTreeSet<u32>,
    pub(crate) removed: BTreeSet<u32>,
    /// The numbers of the last requested and the last completed change.
    pub(crate) requested: u64,
    pub(crate) completed: u64,
}

/// The description that a node gives of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    pub(crate) id: u32,
    pub(crate) incarnation: u64,
    pub(crate) version: u32,
    pub(crate) client: String,
    pub(crate) peer: String,
}

/// An operator's request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberChange {
    pub(crate) add: BTreeSet<u32>,
    pub(crate) remove: BTreeSet<u32>,
}

impl Roster {
    pub(crate) fn new(founders: &[(NodeId, Incarnation)]) -> Roster {
        let nodes = founders.iter().map(|&(NodeId(id), Incarnation(incarnation))| {
            (id, NodeInfo { id, incarnation, ..NodeInfo::default() })
        });
        let desired = founders.iter().map(|(node, _)| node.0).collect();
        Roster { revision: 1, nodes: nodes.collect(), desired, ..Roster::default() }
    }

    /// Checks that a node may belong to the cluster.
    pub(crate) fn admit(&self, node: &NodeInfo) -> Result<(), String> {
        let NodeInfo { id, version, .. } = node;
        let known = self.nodes.get(id);
        if self.removed.contains(id) {
            Err(format!("node {id} was removed; only a new id with an empty data directory can join"))
        } else if known.is_some_and(|known| known.incarnation != node.incarnation) {
            Err(format!("node {id} had another data directory; a wiped node can only join under a new id"))
        } else if *version < self.version {
            Err(format!("node {id} runs version {version}, but version {} is active", self.version))
        } else if known.is_none() && self.nodes.len() >= NODES_MAX {
            Err(format!("the cluster has {NODES_MAX} nodes, which is the limit"))
        } else {
            Ok(())
        }
    }

    pub(super) fn register(&mut self, node: NodeInfo) -> Result<(), String> {
        self.admit(&node)?;
        if self.version == 0 {
            self.version = node.version;
        }
        self.nodes.insert(node.id, node);
        self.revise();
        Ok(())
    }

    /// Changes the desired members. Repeating a change has no effect.
    pub(super) fn change(&mut self, MemberChange { add, remove }: &MemberChange) -> Result<(), String> {
        if let Some(id) = add.intersection(remove).next() {
            return Err(format!("node {id} can't replace itself"));
        }
        let remove = remove - &self.removed;
        if let Some(id) =
            add.intersection(&self.desired).next().filter(|_| !remove.is_disjoint(&self.desired))
        {
            return Err(format!("node {id} is already a member, so it can't replace another one"));
        }
        if let Some(id) = remove.iter().find(|id| !self.nodes.contains_key(id)) {
            return Err(format!("there is no node {id}"));
        }
        for &id in add.difference(&self.desired) {
            match self.nodes.get(&id) {
                Some(node) => self.admit(node)?,
                None if self.removed.contains(&id) => self.admit(&NodeInfo { id, ..NodeInfo::default() })?,
                None => return Err(format!("node {id} isn't known: start it with joins = true first")),
            }
        }
        let desired = &(&self.desired | add) - &remove;
        let leaving = &(&self.leaving | &remove) - add;
        if !(1..=VOTERS_MAX).contains(&desired.len()) {
            return Err(format!("a cluster has 1 to {VOTERS_MAX} members, not {}", desired.len()));
        }
        if desired != self.desired || leaving != self.leaving {
            self.desired = desired;
            self.leaving = leaving;
            self.requested += 1;
            self.revise();
        }
        Ok(())
    }

    /// Ends the change with this number, unless a later one has replaced it.
    pub(super) fn complete(&mut self, number: u64) {
        if number == self.requested {
            self.completed = number;
            self.nodes.retain(|id, _| !self.leaving.contains(id));
            self.removed.append(&mut self.leaving);
            self.revise();
        }
    }

    /// The goal of the unfinished change, if there is one.
    pub(crate) fn pending(&self) -> Option<DesiredMembers> {
        let members = self.desired.iter().filter_map(|id| self.nodes.get(id));
        let members = members.map(|node| (NodeId(node.id), Incarnation(node.incarnation)));
        DesiredMembers::new(self.requested, members).filter(|_| self.completed < self.requested)
    }

    /// Activates the newest version that all nodes with a replica run.
    fn revise(&mut self) {
        self.revision += 1;
        let members = self.desired.union(&self.leaving).filter_map(|id| self.nodes.get(id));
        self.version = self.version.max(members.map(|node| node.version).min().unwrap_or(0));
    }
}
