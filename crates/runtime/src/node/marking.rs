//! Keeps the state of the [upgrade](crate::upgrade) in the data directory.
//!
//! The directory is marked before it gets an entry or a snapshot of new formats. If that fails, the node does without them.
//! To the protocol, a message is lost. The files are written on the node's thread, because that happens once per upgrade.
//!
//! A start marks nothing. So a node that was upgraded too early, and that refuses all its peers, can still go back.

use std::sync::Arc;

use paxos::io::Input;
use paxos::message::{CaughtUpEntry, Entry, Known, Message, Payload};
use paxos::rsm::formats::Formats;

use crate::identity::{Identity, IdentityError};
use crate::options::NodeOptions;
use crate::peers::Network;
use crate::upgrade::{Hold, Upgrade};

/// The locked data directory of a node, with its mark and its hold.
pub(super) struct DataDirectory {
    options: Arc<NodeOptions>,
    network: Arc<Network>,
    pub(super) identity: Identity,
    /// The hold of the upgrade, as the directory has it.
    saved_hold: Hold,
}

impl DataDirectory {
    pub(super) fn new(
        options: Arc<NodeOptions>,
        network: Arc<Network>,
        identity: Identity,
        saved_hold: Hold,
    ) -> Self {
        DataDirectory { options, network, identity, saved_hold }
    }

    /// Saves the state that the node has learnt from its peers and from the operator.
    pub(super) fn save_upgrade(&mut self) -> Result<Upgrade, IdentityError> {
        let upgrade = self.network.upgrade();
        if upgrade.hold != self.saved_hold {
            upgrade.hold.save(&*self.options.env.fs(), &self.options.data_dir)?;
            self.saved_hold = upgrade.hold;
            tracing::info!(is_held = upgrade.hold.is_held, "the hold of the upgrade has changed");
        }
        self.mark(upgrade.in_use)?;
        Ok(upgrade)
    }

    pub(super) fn set_hold(&mut self, hold: Hold) -> Result<Upgrade, IdentityError> {
        self.network.learn_upgrade(&Upgrade { hold, ..self.network.upgrade() });
        self.save_upgrade()
    }

    /// Marks the directory for these formats, unless it is marked already. No mark is below the formats that every peer reads.
    pub(super) fn mark(&mut self, formats: Formats) -> Result<(), IdentityError> {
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
    pub(super) fn mark_for(&mut self, input: &Input<Payload>) -> Result<(), IdentityError> {
        let Input::Receive(envelope) = input else { return Ok(()) };
        // An entry that this release can't read stops the replica when it is applied.
        self.mark(formats_of(&envelope.message).min(self.options.formats))
    }

    /// Panics if the directory gets an entry that it isn't marked for.
    pub(super) fn assert_marked(&self, entry: &Entry<Payload>) {
        let formats = formats_of_entry(entry).min(self.options.formats);
        assert!(
            formats <= self.identity.formats(),
            "P21: the directory is marked before it gets new formats"
        );
    }
}

fn formats_of_entry(entry: &Entry<Payload>) -> Formats {
    match entry {
        Entry::Batch(batch) => Formats::needed_by(&batch.0),
        Entry::Noop | Entry::Membership(_) => Formats::BASE,
    }
}

/// The newest formats of the entries in a message.
fn formats_of(message: &Message<Payload>) -> Formats {
    let newest = match message {
        Message::Accept { entry, .. } => Some(formats_of_entry(entry)),
        Message::Promise { known, .. } => known
            .iter()
            .map(|(_, Known::Accepted(_, entry) | Known::Chosen(entry))| formats_of_entry(entry))
            .max(),
        Message::CatchUpResponse { entries, .. } => {
            let of_caught = |caught: &CaughtUpEntry<Payload>| match caught {
                CaughtUpEntry::Entry(entry) => formats_of_entry(entry),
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
