//! Rare situations of earlier runs, from which later ones continue (Ecoffet et al., "Go-Explore", 2019).
//!
//! Deep mistakes in consensus need several unlikely events in a row. With an archive, their probabilities no longer
//! multiply. A situation says which of the clients' values are on which disks, in transit, or confirmed.

use std::collections::HashMap;

use super::situation::{is_contested, situation};
use crate::action::Command;
use crate::judge::dice::Dice;
use crate::run::Run;
use crate::world::World;

/// Maximum number of calls in a run that is kept.
const CALLS_MAX: usize = 3;
/// Maximum number of commands in a run that is kept.
const COMMANDS_MAX: usize = 70;
/// Maximum number of runs that are kept for a situation.
const RUNS_MAX: usize = 16;
/// Maximum number of situations.
const SITUATIONS_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct Archive {
    situations: Vec<Situation>,
    indexes: HashMap<u64, usize>,
    /// The generation of the cache that has the answers of these runs.
    generation: u64,
}

struct Situation {
    is_contested: bool,
    /// Number of runs that have continued from it.
    uses: u32,
    runs: Vec<(World, Vec<Command>)>,
}

impl Situation {
    /// Returns a lower number for a situation that deserves the next run.
    fn rank(&self) -> u64 {
        let calls = self.runs.iter().map(|(world, _)| world.history.calls.len()).min().unwrap_or_default();
        // There are far more situations with many calls.
        let rank = u64::from(self.uses) * if calls < CALLS_MAX { 1 } else { 6 };
        if self.is_contested { rank / 5 } else { rank }
    }
}

impl Archive {
    /// Starts over if the archive is full, or its runs couldn't be replayed after a fault of the program.
    pub(super) fn renew(&mut self, generation: u64) {
        if self.situations.len() >= SITUATIONS_MAX || self.generation != generation {
            *self = Archive { generation, ..Archive::default() };
        }
    }

    /// Puts a run into an earlier situation. Prefers those that are new.
    pub(super) fn resume(&mut self, run: &mut Run<'_>, dice: &mut Dice) {
        let count = self.situations.len();
        let drawn = (0..count.min(20)).map(|_| dice.below(count));
        if let Some(index) = drawn.min_by_key(|index| self.situations[*index].rank()) {
            let Situation { uses, runs, .. } = &mut self.situations[index];
            *uses = uses.saturating_add(1);
            (run.world, run.commands) = dice.pick(runs);
        }
    }

    pub(super) fn keep(&mut self, run: &Run<'_>, dice: &mut Dice) {
        if run.world.history.calls.len() > CALLS_MAX || run.commands.len() > COMMANDS_MAX {
            return;
        }
        let index = *self.indexes.entry(situation(&run.world)).or_insert_with(|| {
            self.situations.push(Situation {
                is_contested: is_contested(&run.world),
                uses: 0,
                runs: Vec::new(),
            });
            self.situations.len() - 1
        });
        let runs = &mut self.situations[index].runs;
        match runs.get_mut(dice.below(RUNS_MAX)) {
            // Short runs share more answers.
            Some((_, commands)) if commands.len() < run.commands.len() && dice.chance(70) => {}
            Some(old) => *old = (run.world.clone(), run.commands.clone()),
            None => runs.push((run.world.clone(), run.commands.clone())),
        }
    }
}
