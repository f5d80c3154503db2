//! Runs commands in a world, and remembers them.

mod fair;

use crate::action::{Action, Command};
use crate::violation::{Property, Stop, Violation, was_possible};
use crate::world::{Context, World};

/// Maximum number of events without faults in which no client gets its result.
const PATIENCE: usize = 5000;
/// The same for five nodes, which have more timers, and twice as many messages in a broadcast.
const FIVE_NODES_PATIENCE: usize = 15_000;
/// The same for a run that continues after a stall. These events become commands, so they must be few.
const LENIENT_PATIENCE: usize = 100;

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
    /// Whether the run continues after a stall.
    is_lenient: bool,
}

impl Run<'_> {
    /// Continues from a world.
    pub fn new(world: World, context: &mut Context) -> Run<'_> {
        let patience = if world.nodes.len() > 3 { FIVE_NODES_PATIENCE } else { PATIENCE };
        Run { world, context, commands: Vec::new(), actions: Vec::new(), patience, is_lenient: false }
    }

    /// Lets the run continue when it makes no progress, so that it can still reach a wrong result.
    pub(crate) fn ignore_stalls(&mut self) {
        self.is_lenient = true;
        self.patience = LENIENT_PATIENCE;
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
    pub(crate) fn attempt(&mut self, mut command: Command) -> Result<bool, Violation> {
        if let Command::Single(Action::Call(.., operation)) = &mut command
            && let Some(substitute) = self.world.substitute(operation)
        {
            *operation = substitute;
        }
        let first_action = self.actions.len();
        self.world.step = self.commands.len() + 1;
        let outcome = was_possible(self.execute(&command));
        if self.is_lenient && matches!(outcome, Err(Violation { property: Property::Progress, .. })) {
            // A replay of `settle` would end here, but one of its events doesn't.
            self.commands.extend(self.actions[first_action..].iter().cloned().map(Command::Single));
            return Ok(true);
        }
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
