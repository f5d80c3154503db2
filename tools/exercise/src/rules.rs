//! The choices that a learner has within an exercise: the number of nodes, and the milestone of `store`.

use std::fmt;

use crate::setting::{Exercise, Name};

/// The variant of an exercise. The default is the whole exercise on three nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    has_five_nodes: bool,
    pub(crate) milestone: Milestone,
}

/// A part of `store` that is judged on its own. `--step` selects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Milestone {
    /// Clients only read the empty store, and only an elected node may answer.
    Election,
    /// Clients only write, and a crashed node stays down.
    Replication,
    /// Crashed nodes restart.
    Restarts,
    /// Clients also read. This is the whole exercise.
    #[default]
    Reads,
}

impl Rules {
    /// Sets the option `nodes` or `step`.
    ///
    /// # Errors
    /// A sentence for the learner, if the exercise doesn't have this choice.
    pub fn set(&mut self, exercise: Exercise, option: &str, value: &str) -> Result<(), &'static str> {
        match (option, value) {
            ("nodes", "3") => self.has_five_nodes = false,
            ("nodes", "5") if exercise.has_quorums() => self.has_five_nodes = true,
            ("nodes", "5") => return Err("only `paxos` and `store` run on five nodes"),
            ("nodes", _) => return Err("the number of nodes is 3 or 5"),
            ("step", _) if exercise == Exercise::Store => {
                let found = Milestone::ALL.into_iter().find(|milestone| milestone.name() == value);
                self.milestone = found.ok_or("the steps are election, replication, restarts and reads")?;
            }
            ("step", _) => return Err("only `store` has steps"),
            _ => return Err("the options are `nodes` and `step`"),
        }
        Ok(())
    }

    /// Returns the options of the next harder variant, if there is one.
    pub fn next_options(self, exercise: Exercise) -> Option<String> {
        match Milestone::ALL.into_iter().find(|milestone| *milestone > self.milestone) {
            Some(next) => Some(format!("--step {}", next.name())),
            None => (exercise.has_quorums() && !self.has_five_nodes).then(|| "--nodes 5".to_string()),
        }
    }

    pub(crate) fn nodes(self, exercise: Exercise) -> &'static [Name] {
        let all = exercise.possible_nodes();
        if self.has_five_nodes { all } else { &all[..3] }
    }

    pub(crate) fn has_restarts(self) -> bool {
        self.milestone >= Milestone::Restarts
    }
}

/// Writes the options that differ from the default, each after a space, as the first line of a script has them.
impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_five_nodes {
            write!(f, " nodes=5")?;
        }
        if self.milestone != Milestone::default() {
            write!(f, " step={}", self.milestone.name())?;
        }
        Ok(())
    }
}

impl Milestone {
    const ALL: [Milestone; 4] = [Self::Election, Self::Replication, Self::Restarts, Self::Reads];

    fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Replication => "replication",
            Self::Restarts => "restarts",
            Self::Reads => "reads",
        }
    }
}
