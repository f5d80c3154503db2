//! Rare situations of earlier runs, from which later ones continue (Ecoffet et al., "Go-Explore", 2019).
//!
//! Deep mistakes in consensus need several unlikely events in a row. With an archive, their probabilities no longer
//! multiply. A situation says which of the clients' values are on which disks, in transit, or confirmed. It only
//! steers the runs, and never decides a verdict.

use std::collections::HashMap;

use super::dice::Dice;
use crate::action::Command;
use crate::json::{Json, digest};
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
}

#[derive(Default)]
struct Situation {
    /// Number of runs that have continued from it.
    uses: u32,
    runs: Vec<(World, Vec<Command>)>,
}

impl Situation {
    /// Situations with fewer calls get more runs, because there are fewer of them.
    fn weight(&self) -> u64 {
        let calls = self.runs.iter().map(|(world, _)| world.history.calls.len()).min().unwrap_or_default();
        u64::from(self.uses) * if calls < CALLS_MAX { 1 } else { 6 }
    }
}

impl Archive {
    /// Puts a run into an earlier situation. Prefers those that are new.
    pub(super) fn resume(&mut self, run: &mut Run<'_>, dice: &mut Dice) {
        let count = self.situations.len();
        let drawn = (0..count.min(6)).map(|_| dice.below(count));
        if let Some(index) = drawn.min_by_key(|index| self.situations[*index].weight()) {
            let Situation { uses, runs } = &mut self.situations[index];
            *uses = uses.saturating_add(1);
            (run.world, run.commands) = dice.pick(runs);
        }
    }

    pub(super) fn keep(&mut self, run: &Run<'_>, dice: &mut Dice) {
        if run.world.history.calls.len() > CALLS_MAX || run.commands.len() > COMMANDS_MAX {
            return;
        } else if self.situations.len() == SITUATIONS_MAX {
            *self = Archive::default();
        }
        let index = *self.indexes.entry(situation(&run.world)).or_insert_with(|| {
            self.situations.push(Situation::default());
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

/// Returns a digest that doesn't depend on the order of the nodes.
fn situation(world: &World) -> u64 {
    let disks = world.nodes.iter().map(|node| digest(0, values([&node.disk])));
    let messages = world.network.packets.iter().map(|packet| &packet.message);
    let between_nodes = messages
        .filter(|message| [message.from, message.to].iter().all(|end| world.exercise.nodes().contains(end)));
    let mut in_transit = values(between_nodes.map(|message| &message.body));
    let stored = values(world.nodes.iter().map(|node| &node.disk));
    in_transit.retain(|value| !stored.contains(value));
    let result = world.history.values()[0].as_str().unwrap_or_default();
    digest(digest(disks.fold(0, u64::wrapping_add), result), in_transit)
}

/// Returns the values of the first three calls, in the order in which they occur.
fn values<'a>(texts: impl IntoIterator<Item = &'a Json>) -> Vec<u8> {
    let mut values = Vec::new();
    for bytes in texts.into_iter().flat_map(|json| json.text.as_bytes().windows(3)) {
        if let [b'"', value @ b'a'..=b'c', b'"'] = *bytes
            && !values.contains(&value)
        {
            values.push(value);
        }
    }
    values
}
