//! Counts the situations that runs meet, and keeps positions from which later runs resume.

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::NodeId;

use super::position::Position;
use super::situation::{self, Situation};
use crate::prng::Prng;

/// Maximum number of commands before a saved position. Longer histories make every check slower.
const DEPTH_MAX: usize = 800;
/// Maximum number of saved positions, which bounds the memory.
const POSITIONS_MAX: usize = 3_000;
/// Number of random positions of which a run takes the rarest.
const CANDIDATES: usize = 4;

/// The memory of a walk.
#[derive(Default)]
pub(super) struct Archive {
    /// Number of runs that have met each situation, with any group.
    visits: BTreeMap<Situation, u64>,
    /// The situations that the present run has met.
    met: BTreeSet<Situation>,
    /// The shortest way to each situation with the present group, and the node that is in it.
    positions: BTreeMap<Situation, (NodeId, Position)>,
    /// The keys of `positions`, by class. Each class gets as many runs, so common traits don't crowd out rare ones.
    classes: BTreeMap<Situation, Vec<Situation>>,
}

impl Archive {
    /// Records the situation of a node.
    pub(super) fn record(&mut self, position: &Position, node: NodeId) {
        let Some(situation) = situation::of(&position.net().group, node) else { return };
        if !self.met.insert(situation) {
            return;
        }
        *self.visits.entry(situation).or_default() += 1;
        if let Some(saved) = self.positions.get_mut(&situation) {
            if position.depth() < saved.1.depth() {
                *saved = (node, position.clone());
            }
        } else if position.depth() <= DEPTH_MAX && self.positions.len() < POSITIONS_MAX {
            self.positions.insert(situation, (node, position.clone()));
            for class in situation.classes() {
                self.classes.entry(class).or_default().push(situation);
            }
        }
    }

    /// Returns a node in a rare situation and its position, if any is saved.
    pub(super) fn begin_run(&mut self, prng: &mut Prng) -> Option<(NodeId, Position)> {
        self.met.clear();
        let class = self.classes.values().nth(prng.below(self.classes.len() as u64) as usize)?;
        let candidates = (0..CANDIDATES).map(|_| *prng.pick(class));
        let rarest = candidates.min_by_key(|situation| self.visits[situation])?;
        *self.visits.entry(rarest).or_default() += 1;
        self.positions.get(&rarest).cloned()
    }

    pub(super) fn forget_positions(&mut self) {
        self.positions.clear();
        self.classes.clear();
    }

    pub(super) fn situations(&self) -> usize {
        self.visits.len()
    }
}
