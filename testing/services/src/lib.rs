//! Three builds of a counter, and a linked list, for the tests of the crate `service`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use service::App;

/// Version 1. Unless `FIXED`, a division by zero panics.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Counter<const FIXED: bool = false> {
    sum: i64,
    now: Duration,
}

/// The commands of version 1. Most of them return the sum.
#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Adds to the sum.
    Add(i64),
    /// Divides the sum.
    Divide {
        /// The divisor.
        by: i64,
    },
    /// Returns the replicated time, in ms.
    Time,
    /// Returns the id of the process, which no real service may do.
    ProcessId,
}

impl<const FIXED: bool> App for Counter<FIXED> {
    const NAME: &str = "counter";
    type Command = Command;
    type Reply = i64;
    /// The answer is the sum divided by this number.
    type Query = i64;
    type Answer = i64;

    fn apply(&mut self, command: Command) -> i64 {
        match command {
            Command::Add(step) => self.sum += step,
            Command::Divide { by: 0 } if FIXED => {}
            Command::Divide { by } => self.sum /= by,
            Command::Time => return self.now.as_millis() as i64,
            Command::ProcessId => return std::process::id().into(),
        }
        self.sum
    }

    fn query(&self, divisor: i64) -> i64 {
        self.sum / divisor
    }

    fn tick(&mut self, now: Duration) {
        self.now = now;
    }
}

/// Version 2 remembers the sum at the upgrade, and can return to it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct CounterV2 {
    sum: i64,
    now: Duration,
    #[serde(default)]
    mark: i64,
}

/// The commands of version 2. It wrongly lacks some of version 1.
#[derive(Serialize, Deserialize)]
pub enum CommandV2 {
    /// Adds to the sum.
    Add(i64),
    /// Returns to the sum at the upgrade.
    Reset,
}

impl App for CounterV2 {
    const NAME: &str = "counter";
    const VERSION: u32 = 2;
    type Command = CommandV2;
    type Reply = i64;
    type Query = i64;
    type Answer = i64;

    fn apply(&mut self, command: CommandV2) -> i64 {
        self.sum = match command {
            CommandV2::Add(step) => self.sum + step,
            CommandV2::Reset => self.mark,
        };
        self.sum
    }

    fn query(&self, divisor: i64) -> i64 {
        self.sum / divisor
    }

    fn tick(&mut self, now: Duration) {
        self.now = now;
    }

    fn version_of(command: &CommandV2) -> u32 {
        if matches!(command, CommandV2::Reset) { 2 } else { 1 }
    }

    fn upgrade(&mut self, version: u32) {
        if version == 2 {
            self.mark = self.sum;
        }
    }
}

/// A linked list, which nests as deeply as it is long, and a value that serde can't read back.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct List {
    head: Option<Box<Link>>,
    wide: Option<Wide>,
}

/// An element of a [`List`], with all later ones.
#[derive(Clone, Serialize, Deserialize)]
pub struct Link {
    next: Option<Box<Link>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Wide {
    Id { id: u128 },
}

/// The commands of a [`List`].
#[derive(Serialize, Deserialize)]
pub enum ListCommand {
    /// Adds this number of elements.
    Push(u32),
    /// Returns a copy of the list.
    Copy,
    /// Stores or removes the value that can't be read back.
    SetWide(bool),
    /// Only fills the log.
    Pad(String),
}

impl App for List {
    const NAME: &str = "list";
    type Command = ListCommand;
    type Reply = Option<Box<Link>>;
    type Query = ();
    /// The length of the list.
    type Answer = usize;

    fn apply(&mut self, command: ListCommand) -> Option<Box<Link>> {
        match command {
            ListCommand::Push(count) => {
                self.head = (0..count).fold(self.head.take(), |next, _| Some(Box::new(Link { next })));
            }
            ListCommand::Copy => return self.head.clone(),
            ListCommand::SetWide(is_set) => self.wide = is_set.then_some(Wide::Id { id: 1 }),
            ListCommand::Pad(_) => {}
        }
        None
    }

    fn query(&self, (): ()) -> usize {
        std::iter::successors(self.head.as_deref(), |link| link.next.as_deref()).count()
    }
}
