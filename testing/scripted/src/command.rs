//! The commands that test groups replicate, and a state machine that lists them.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use paxos::ids::Slot;
use paxos::message::{Command, Entry};
use paxos::quorum::Membership;
use paxos::replica::FIRST_SLOT;

/// A command with a name for traces. Its size is only declared, so that tests of byte limits need no real
/// data.
#[derive(Clone, Debug, Eq)]
pub struct Text {
    /// The name in traces.
    pub name: Arc<str>,
    /// The declared size, in bytes.
    pub bytes: u64,
}

impl Text {
    /// Creates a command with this declared size.
    pub fn new(name: &str, bytes: u64) -> Text {
        Text { name: name.into(), bytes }
    }
}

/// The checkers mostly compare clones of one command, whose names have the same address.
impl PartialEq for Text {
    fn eq(&self, other: &Text) -> bool {
        self.bytes == other.bytes && (Arc::ptr_eq(&self.name, &other.name) || self.name == other.name)
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, self.bytes).hash(state);
    }
}

impl Command for Text {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn summary(&self) -> String {
        match self.bytes {
            1 => self.name.to_string(),
            bytes => format!("{}({bytes}B)", self.name),
        }
    }
}

/// The state machine: a list of all applied commands, in order, and the members of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// End of the applied slots, exclusive.
    pub end: Slot,
    /// The applied commands, without no-ops.
    pub applied: Arc<Vec<Text>>,
    /// The membership that the applied entries have made.
    pub membership: Arc<Membership>,
}

impl State {
    /// Creates the first state of a group.
    pub fn new(first: Membership) -> State {
        State { end: FIRST_SLOT, applied: Arc::default(), membership: Arc::new(first) }
    }

    /// Applies the entry of the next slot.
    pub fn apply(&mut self, slot: Slot, entry: &Entry<Text>) {
        assert_eq!(slot, self.end, "entries are applied in slot order, without holes");
        self.end = slot.next();
        match entry {
            Entry::Noop => {}
            Entry::Batch(text) => Arc::make_mut(&mut self.applied).push(text.clone()),
            Entry::Membership(change) => {
                if let Some(next) = self.membership.next(slot, change) {
                    self.membership = Arc::new(next);
                }
            }
        }
    }

    /// Returns the membership, unless it is still just the first voters. A real state stores none then.
    pub fn stored_membership(&self) -> Option<&Arc<Membership>> {
        Some(&self.membership).filter(|known| ***known != Membership::first(known.voters().clone()))
    }

    /// Returns the names of all commands, as in `[a b c]`.
    pub fn summary(&self) -> String {
        let names: Vec<String> = self.applied.iter().map(Command::summary).collect();
        format!("[{}]", names.join(" "))
    }
}
