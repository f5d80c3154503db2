//! Keeps the state of the [upgrade](crate::upgrade) in the data directory.
//!
//! The directory is marked before it gets an entry or a snapshot of new formats. If that fails, the node does without them.
//! To the protocol, a message is lost. The files are written on the node's thread, because that happens once per upgrade.
//!
//! A start marks nothing. So a node that was upgraded too early, and that refuses all its peers, can still go back.

use paxos::io::Input;
use paxos::message::{CaughtUpEntry, Entry, Known, Message, Payload};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::identity::IdentityError;
use crate::node::Node;
use crate::upgrade::{Hold, Upgrade};

impl<S: StateMachine> Node<S> {
    /// Saves the state that the node has learnt from its peers and from the operator.
    pub(crate) fn save_upgrade(&mut self) -> Result<Upgrade, IdentityError> {
        let upgrade = self.network.upgrade();
        if upgrade.hold != self.saved_hold {
            upgrade.hold.save(&*self.env().fs(), &self.options.data_dir)?;
            self.saved_hold = upgrade.hold;
            tracing::info!(is_held = upgrade.hold.is_held, "the hold of the upgrade has changed");
        }
        self.mark(upgrade.in_use)?;
        Ok(upgrade)
    }

    pub(crate) fn set_hold(&mut self, hold: Hold) -> Result<Upgrade, IdentityError> {
        self.network.learn_upgrade(&Upgrade { hold, ..self.network.upgrade() });
        self.save_upgrade()
    }

    /// Marks the directory for these formats, unless it is marked already. No mark is below the formats that every peer reads.
    pub(crate) fn mark(&mut self, formats: Formats) -> Result<(), IdentityError> {
        if formats > self.identity.formats() {
            let formats = formats.max(self.options.previous_formats);
            self.identity.mark(formats)?;
            self.network.learn_upgrade(&Upgrade { in_use: formats, ..self.network.upgrade() });
            tracing::info!(
                formats = formats.0,
                "marked the data directory: only releases that read these formats open it"
            );
        }
        Ok(())
    }

    /// Marks the directory for the entries of a message. If that fails, the message must be dropped.
    pub(crate) fn mark_for(&mut self, input: &Input<Payload>) -> Result<(), IdentityError> {
        let Input::Receive(envelope) = input else { return Ok(()) };
        // An entry that this release can't read stops the replica when it is applied.
        self.mark(formats_of(&envelope.message).min(self.options.formats))
    }
}

/// The newest formats of the entries in a message.
fn formats_of(message: &Message<Payload>) -> Formats {
    let of_entry = |entry: &Entry<Payload>| match entry {
        Entry::Batch(batch) => Formats::needed_by(&batch.0),
        Entry::Noop | Entry::Membership(_) => Formats::BASE,
    };
    let newest = match message {
        Message::Accept { entry, .. } => Some(of_entry(entry)),
        Message::Promise { known, .. } => {
            known.iter().map(|(_, Known::Accepted(_, entry) | Known::Chosen(entry))| of_entry(entry)).max()
        }
        Message::CatchUpResponse { entries, .. } => {
            let of_caught = |caught: &CaughtUpEntry<Payload>| match caught {
                CaughtUpEntry::Entry(entry) => of_entry(entry),
                CaughtUpEntry::Same(_) => Formats::BASE,
            };
            entries.iter().map(of_caught).max()
        }
        Message::PreVote { .. }
        | Message::PreVoteResponse { .. }
        | Message::Prepare { .. }
        | Message::Accepted { .. }
        | Message::Preempted { .. }
        | Message::AlreadyChosen { .. }
        | Message::Heartbeat { .. }
        | Message::HeartbeatAck { .. }
        | Message::CatchUp { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. }
        | Message::Transfer { .. } => None,
    };
    newest.unwrap_or_default()
}
