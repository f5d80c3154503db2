//! The six exercises: who takes part in each, and which faults a solution must survive.

use crate::violation::Property;

/// The name of a node, client or service.
pub type Name = &'static str;

/// The keys that clients use. Elsewhere a key is an index into this list.
pub const KEYS: [&str; 2] = ["x", "y"];

/// An exercise. Its statement is in `docs/guide/exercises`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exercise {
    /// A client library and a server.
    Once,
    /// Servers without disks, and a view service.
    Backup,
    /// Agreement on one value.
    Paxos,
    /// A linearizable store on three or five nodes.
    Store,
    /// Groups, and a shardmaster.
    Move,
    /// Two groups, and a coordinator of transactions.
    Commit,
}

impl Exercise {
    /// All exercises, in the order of the course.
    pub const ALL: [Exercise; 6] =
        [Self::Once, Self::Backup, Self::Paxos, Self::Store, Self::Move, Self::Commit];

    /// Finds an exercise by its name.
    pub fn named(name: &str) -> Option<Exercise> {
        Self::ALL.into_iter().find(|exercise| exercise.name() == name)
    }

    /// Returns its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Backup => "backup",
            Self::Paxos => "paxos",
            Self::Store => "store",
            Self::Move => "move",
            Self::Commit => "commit",
        }
    }

    /// Returns the heading of its statement.
    pub fn title(self) -> &'static str {
        match self {
            Self::Once => "Exactly once",
            Self::Backup => "Primary and backup",
            Self::Paxos => "One decision",
            Self::Store => "A replicated store",
            Self::Move => "Moving a shard",
            Self::Commit => "Two-phase commit",
        }
    }

    /// Returns the nodes that run the learner's program by default.
    pub fn nodes(self) -> [Name; 3] {
        std::array::from_fn(|index| self.possible_nodes()[index])
    }

    /// Returns the nodes of its largest cluster.
    pub(crate) fn possible_nodes(self) -> &'static [Name] {
        match self {
            Self::Once => &["c1", "c2", "n1"],
            Self::Backup => &["n1", "n2", "n3"],
            Self::Paxos | Self::Store => &["n1", "n2", "n3", "n4", "n5"],
            Self::Move => &["g1", "g2", "g3"],
            Self::Commit => &["g1", "g2", "coord"],
        }
    }

    /// Returns the clients that the judge plays. In `once`, they are the applications of the learner's clients.
    pub fn clients(self) -> &'static [Name] {
        if self == Self::Once { &["a1", "a2"] } else { &["c1", "c2", "c3"] }
    }

    /// Returns the service that the judge plays.
    pub fn service(self) -> Option<Name> {
        match self {
            Self::Backup => Some("views"),
            Self::Move => Some("master"),
            Self::Once | Self::Paxos | Self::Store | Self::Commit => None,
        }
    }

    /// Returns everybody who can receive a message in a cluster of these nodes.
    pub(crate) fn parties(self, nodes: &[Name]) -> impl Iterator<Item = Name> {
        self.clients().iter().copied().chain(nodes.iter().copied()).chain(self.service())
    }

    /// Returns the properties that the judge checks.
    pub fn properties(self) -> &'static [Property] {
        use Property::{Agreement, Atomicity, ExactlyOnce, Linearizability, Program, Progress};
        match self {
            Self::Paxos => &[Agreement, Progress, Program],
            Self::Commit => &[Atomicity, Progress, Program],
            Self::Once | Self::Backup | Self::Store | Self::Move => {
                &[Linearizability, ExactlyOnce, Progress, Program]
            }
        }
    }

    /// Whether clients must get answers while a minority of the nodes is down.
    pub(crate) fn has_quorums(self) -> bool {
        matches!(self, Self::Paxos | Self::Store)
    }
}
