//! Searches for a script that violates a property of one group, beyond the bounds of the models.
//!
//! A walk consists of short runs of random commands. It counts how many runs meet each situation of a replica, and
//! saves a position for each. Most runs resume from a rare situation, so rare events can build on each other. The same
//! seed always gives the same walk.
//!
//! `setup` draws a group, `moves` draws commands, and `position` runs them. `situation` says which positions are
//! alike, `archive` chooses where to resume, and `failure` shrinks a script. None of them knows a particular bug.

mod archive;
mod failure;
mod moves;
mod position;
mod setup;
mod situation;

use paxos::ids::NodeId;

use crate::prng::Prng;
use archive::Archive;
pub use failure::Failure;
use moves::{Moves, Repertoire};
use position::Position;

/// Number of runs with one group. Then the walk begins anew, with other members and limits.
const RUNS_PER_GROUP: u64 = 500;
/// Number of moves in a run: enough for an election and a few entries.
const MOVES_PER_RUN: u64 = 100;
/// Number of groups of which one is compared with the [specification](crate::specification). That slows its runs down.
const GROUPS_PER_COMPARISON: u64 = 5;

/// A random search.
pub struct Walk {
    prng: Prng,
    archive: Archive,
    /// The kinds of moves of the present group.
    repertoire: Repertoire,
    groups_per_comparison: u64,
    runs: u64,
    commands: u64,
}

impl Walk {
    /// Creates the walk of a seed.
    pub fn new(seed: u64) -> Walk {
        Walk {
            prng: Prng::new(seed),
            archive: Archive::default(),
            repertoire: Repertoire::default(),
            groups_per_comparison: GROUPS_PER_COMPARISON,
            runs: 0,
            commands: 0,
        }
    }

    /// Creates the same walk, but compares every group with the specification.
    pub fn comparing_every_group(seed: u64) -> Walk {
        Walk { groups_per_comparison: 1, ..Walk::new(seed) }
    }

    /// Makes the next run.
    ///
    /// # Errors
    /// The run has violated a property, or failed an assertion.
    pub fn run(&mut self) -> Result<(), Failure> {
        if self.runs.is_multiple_of(RUNS_PER_GROUP) {
            self.archive.forget_positions();
            self.repertoire = Repertoire::draw(&mut self.prng);
        }
        self.runs += 1;
        let (focus, mut position) = self.choose_start()?;
        let mut moves = Moves::new(self.prng.draw(), focus, &self.repertoire);
        for _ in 0..MOVES_PER_RUN {
            for (node, command) in moves.draw(&position) {
                self.commands += 1;
                position.run(&command).map_err(|fault| Failure::new(&position, fault))?;
                self.archive.record(&position, node);
            }
            if self.prng.chance(100) {
                // The others can change a replica's situation without its knowledge.
                for node in position.net().group.live() {
                    self.archive.record(&position, node);
                }
            }
        }
        Ok(())
    }

    /// Returns the node that the next run favours, and the first position.
    fn choose_start(&mut self) -> Result<(NodeId, Position), Failure> {
        if let Some(start) = self.archive.begin_run(&mut self.prng) {
            return Ok(start);
        }
        let mut position = Position::default();
        let group = (self.runs - 1) / RUNS_PER_GROUP;
        for command in setup::draw(&mut self.prng, group.is_multiple_of(self.groups_per_comparison)) {
            position.run(&command).map_err(|fault| Failure::new(&position, fault))?;
        }
        Ok((NodeId(1), position))
    }

    /// Number of runs so far.
    pub fn runs(&self) -> u64 {
        self.runs
    }

    /// Number of commands in all runs.
    pub fn commands(&self) -> u64 {
        self.commands
    }

    /// Number of different situations that the runs have met.
    pub fn situations(&self) -> usize {
        self.archive.situations()
    }
}
