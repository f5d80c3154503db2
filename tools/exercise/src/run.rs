//! Runs commands in a world, and remembers them.

mod fair;

use crate::action::{Action, Command};
use crate::violation::{Stop, Violation, was_possible};
use crate::world::{Context, World};

/// Maximum number of events without faults in which no client gets its result.
const PATIENCE: usize = 5000;

/// A world with the commands that led to it.
pub struct Run<'a> {
    /// The present state.
    pub world: World,
    pub(crate) context: &'a mut Context,
    /// The commands that were possible.
    pub(crate) commands: Vec<Command>,
    /// The events into which they expanded.
    pub(crate) actions: Vec<Action>,
    pub(crate) patience: usize,
}

impl Run<'_> {
    /// Continues from a world.
    pub fn new(world: World, context: &mut Context) -> Run<'_> {
        Run { world, context, commands: Vec::new(), actions: Vec::new(), patience: PATIENCE }
    }

    /// Runs a command.
    ///
    /// # Errors
    /// If the command isn't possible, or violates a property.
    pub fn execute(&mut self, command: &Command) -> Result<(), Stop> {
        match command {
            Command::Single(action) => self.apply(action.clone()),
            Command::DeliverAll(except) => fair::Scheduler::new(self).deliver_all(*except),
            Command::Settle => fair::settle(self),
            Command::KeepOnly(group) => fair::keep_only(self, group),
        }
    }

    /// Runs a command as the next step if it is possible, and returns whether it was.
    pub(crate) fn attempt(&mut self, command: Command) -> Result<bool, Violation> {
        self.world.step = self.commands.len() + 1;
        let outcome = was_possible(self.execute(&command));
        if !matches!(outcome, Ok(false)) {
            self.commands.push(command);
        }
        outcome
    }

    fn apply(&mut self, action: Action) -> Result<(), Stop> {
        let outcome = self.world.apply(&action, self.context);
        if !matches!(outcome, Err(Stop::Refused(_))) {
            self.actions.push(action);
        }
        outcome
    }
}
