//! Faults of the links between nodes, as they are configured on each node.
//!
//! A cut is configured at both ends of a link. If one node restarts and loses its setting, the other still
//! enforces the cut.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Value as Json, json};
use wire::v1::{Faults, SlowLink};

use crate::admin::names::{self, NodeList, NodeName};

/// The parts of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parts(Vec<BTreeSet<u32>>);

/// The parts of a partition as they were typed. Nodes may be named by their roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NamedParts(Vec<NodeList<NodeName>>);

/// Parses the parts of a partition, such as `n1,n2|n3`. There must be at least two.
pub(super) fn parts(text: &str) -> Result<NamedParts, String> {
    let parts = text.split('|').map(names::node_list).collect::<Result<Vec<_>, _>>()?;
    if parts.len() < 2 {
        return Err("a partition needs at least two parts, such as 'n1,n2|n3'".to_owned());
    }
    Ok(NamedParts(parts))
}

impl NamedParts {
    pub(super) fn nodes(&self) -> Vec<NodeName> {
        names::joined(&self.0)
    }

    /// Replaces the names by `ids`, which are in the order of [`NamedParts::nodes`]. A node may be in only one part.
    pub(super) fn with_ids(&self, ids: &[u32]) -> Result<Parts, String> {
        let mut seen = BTreeSet::new();
        if let Some(id) = ids.iter().find(|id| !seen.insert(**id)) {
            return Err(format!("node {id} is listed twice"));
        }
        let mut ids = ids.iter().copied();
        Ok(Parts(self.0.iter().map(|part| ids.by_ref().take(part.0.len()).collect()).collect()))
    }
}

/// A change to the links of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Isolate(u32),
    Partition(Parts),
    Oneway { from: u32, to: u32 },
    Slow { a: u32, b: u32, delay_ms: u32 },
    Loss(u32),
    Heal,
}

impl LinkFault {
    /// Returns the nodes that the fault names. They must exist.
    pub(super) fn named(&self) -> Vec<u32> {
        match self {
            LinkFault::Isolate(node) => vec![*node],
            LinkFault::Partition(parts) => parts.0.iter().flatten().copied().collect(),
            LinkFault::Oneway { from: a, to: b } | LinkFault::Slow { a, b, .. } => vec![*a, *b],
            LinkFault::Loss(_) | LinkFault::Heal => Vec::new(),
        }
    }

    /// Adds the fault to the faults of node `me`. `all` contains all nodes of the cluster.
    pub(super) fn apply(&self, me: u32, all: &[u32], faults: &mut Faults) {
        match self {
            LinkFault::Isolate(node) => {
                for other in all.iter().copied().filter(|other| *other != me) {
                    if me == *node || other == *node {
                        cut(faults, other);
                    }
                }
            }
            LinkFault::Partition(Parts(parts)) => {
                let Some(mine) = parts.iter().find(|part| part.contains(&me)) else { return };
                for other in parts.iter().flatten().filter(|other| !mine.contains(other)) {
                    cut(faults, *other);
                }
            }
            LinkFault::Oneway { from, to } => {
                if me == *from {
                    insert(&mut faults.mute_to, *to);
                }
                if me == *to {
                    insert(&mut faults.deaf_to, *from);
                }
            }
            LinkFault::Slow { a, b, delay_ms } => {
                if me == *a {
                    slow(faults, *b, *delay_ms);
                }
                if me == *b {
                    slow(faults, *a, *delay_ms);
                }
            }
            LinkFault::Loss(percent) => faults.loss_percent = *percent,
            LinkFault::Heal => *faults = Faults { enabled: faults.enabled, ..Faults::default() },
        }
    }
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkFault::Isolate(node) => write!(f, "node {node} is cut off"),
            LinkFault::Partition(Parts(parts)) => {
                let parts = parts.iter().map(join).collect::<Vec<_>>().join(" | ");
                write!(f, "partitioned: {parts}")
            }
            LinkFault::Oneway { from, to } => write!(f, "messages from node {from} to node {to} are dropped"),
            LinkFault::Slow { a, b, delay_ms: 0 } => write!(f, "no delay between nodes {a} and {b}"),
            LinkFault::Slow { a, b, delay_ms } => {
                write!(f, "{delay_ms} ms of delay between nodes {a} and {b}, each way")
            }
            LinkFault::Loss(percent) => write!(f, "{percent} % of all messages between nodes are lost"),
            LinkFault::Heal => write!(f, "all links restored"),
        }
    }
}

fn cut(faults: &mut Faults, other: u32) {
    insert(&mut faults.deaf_to, other);
    insert(&mut faults.mute_to, other);
}

fn insert(nodes: &mut Vec<u32>, node: u32) {
    if !nodes.contains(&node) {
        nodes.push(node);
    }
}

fn slow(faults: &mut Faults, node: u32, delay_ms: u32) {
    faults.slow.retain(|link| link.node != node);
    if delay_ms > 0 {
        faults.slow.push(SlowLink { node, delay_ms });
    }
}

/// Whether the links have no faults.
pub(super) fn are_intact(faults: &Faults) -> bool {
    *faults == Faults { enabled: faults.enabled, ..Faults::default() }
}

/// Describes the faults in words.
pub(super) fn describe(faults: &Faults) -> String {
    let mut parts = Vec::new();
    if !faults.deaf_to.is_empty() {
        parts.push(format!("receives nothing from {}", join(&faults.deaf_to)));
    }
    if !faults.mute_to.is_empty() {
        parts.push(format!("can't send to {}", join(&faults.mute_to)));
    }
    parts.extend(faults.slow.iter().map(|link| format!("{} ms to {}", link.delay_ms, link.node)));
    if faults.loss_percent > 0 {
        parts.push(format!("loses {} %", faults.loss_percent));
    }
    if parts.is_empty() { "ok".to_owned() } else { parts.join("; ") }
}

pub(super) fn json(faults: &Faults) -> Json {
    let slow = |link: &SlowLink| json!({ "node": link.node, "delay_ms": link.delay_ms });
    json!({
        "deaf_to": faults.deaf_to,
        "mute_to": faults.mute_to,
        "loss_percent": faults.loss_percent,
        "slow": faults.slow.iter().map(slow).collect::<Vec<_>>(),
    })
}

fn join<'a>(nodes: impl IntoIterator<Item = &'a u32>) -> String {
    nodes.into_iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> Result<Parts, String> {
        let named = super::parts(text)?;
        let id = |name| if let NodeName::Id(id) = name { id } else { 9 };
        named.with_ids(&named.nodes().into_iter().map(id).collect::<Vec<_>>())
    }

    /// Returns the faults of nodes 1..=`count` after these changes.
    fn after(count: u32, faults: &[LinkFault]) -> Vec<Faults> {
        let all: Vec<u32> = (1..=count).collect();
        let of = |me: &u32| {
            let mut mine = Faults { enabled: true, ..Faults::default() };
            faults.iter().for_each(|fault| fault.apply(*me, &all, &mut mine));
            mine
        };
        all.iter().map(of).collect()
    }

    /// Whether a message from `a` reaches `b`.
    fn is_reachable(faults: &[Faults], a: u32, b: u32) -> bool {
        let of = |node: u32| &faults[node as usize - 1];
        !of(a).mute_to.contains(&b) && !of(b).deaf_to.contains(&a)
    }

    #[test]
    fn partition_syntax() {
        let sets =
            |parts: &[&[u32]]| Parts(parts.iter().map(|part| part.iter().copied().collect()).collect());
        assert_eq!(parts("1,2|3"), Ok(sets(&[&[1, 2], &[3]])));
        assert_eq!(parts("1|2 , 4|3"), Ok(sets(&[&[1], &[2, 4], &[3]])));
        assert_eq!(parts("n1,leader|n3"), Ok(sets(&[&[1, 9], &[3]])));
        assert!(parts("1,2").unwrap_err().contains("two parts"));
        assert!(parts("1|1").unwrap_err().contains("twice"));
        assert!(parts("1|").unwrap_err().contains("expected a node"));
        assert!(parts("").is_err());
    }

    #[test]
    fn a_partition_leaves_the_unnamed_alone() {
        let faults = after(5, &[LinkFault::Partition(parts("1,2|3,4").unwrap())]);
        assert!(is_reachable(&faults, 1, 2));
        assert!(is_reachable(&faults, 3, 4));
        for (a, b) in [(1, 3), (3, 1), (2, 4), (4, 2)] {
            assert!(!is_reachable(&faults, a, b));
        }
        assert!((1..5).all(|other| is_reachable(&faults, 5, other) && is_reachable(&faults, other, 5)));
    }

    #[test]
    fn isolation_cuts_both_ways_at_both_ends() {
        let faults = after(3, &[LinkFault::Isolate(2)]);
        assert!(is_reachable(&faults, 1, 3));
        assert!(is_reachable(&faults, 3, 1));
        for end in [&faults[0], &faults[2]] {
            assert_eq!((end.deaf_to.as_slice(), end.mute_to.as_slice()), (&[2][..], &[2][..]));
        }
        assert_eq!((faults[1].deaf_to.as_slice(), faults[1].mute_to.as_slice()), (&[1, 3][..], &[1, 3][..]));
    }

    #[test]
    fn oneway_loses_one_direction() {
        let faults = after(3, &[LinkFault::Oneway { from: 1, to: 2 }]);
        assert!(!is_reachable(&faults, 1, 2));
        assert!(is_reachable(&faults, 2, 1));
        assert!(is_reachable(&faults, 1, 3));
    }

    #[test]
    fn faults_add_up_and_heal_ends_them() {
        let slow = |delay_ms| LinkFault::Slow { a: 1, b: 2, delay_ms };
        let broken = [LinkFault::Isolate(3), LinkFault::Isolate(3), slow(20), slow(50), LinkFault::Loss(10)];
        let faults = after(3, &broken);
        assert_eq!(describe(&faults[0]), "receives nothing from 3; can't send to 3; 50 ms to 2; loses 10 %");
        assert_eq!(json(&faults[1])["slow"], json!([{ "node": 1, "delay_ms": 50 }]));
        assert_eq!(describe(&after(3, &[slow(50), slow(0)])[0]), "ok");

        let healed = after(3, &[LinkFault::Isolate(3), LinkFault::Loss(10), LinkFault::Heal]);
        assert!(healed.iter().all(are_intact));
        assert!(!are_intact(&faults[1]));
    }
}
