//! The connections of the links that are up, so that waiters for locks need none of their own.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use wire::channel::Channel;
use wire::ordered_watch;

/// The connection to each node. That of a relayed link leads to the relay.
#[derive(Default)]
pub(crate) struct LinkChannels(Mutex<BTreeMap<u64, LinkChannel>>);

/// The connection of a link.
struct LinkChannel {
    node: NodeId,
    channel: Channel,
    /// Closes when the link's stream ends.
    up: ordered_watch::Sender<()>,
}

/// Keeps a connection listed until it is dropped.
pub(crate) struct Listing<'a> {
    channels: &'a LinkChannels,
    number: u64,
}

impl LinkChannels {
    pub(crate) fn add(&self, node: NodeId, channel: Channel) -> Listing<'_> {
        let mut channels = self.0.lock();
        let number = channels.last_key_value().map_or(0, |(last, _)| last + 1);
        channels.insert(number, LinkChannel { node, channel, up: ordered_watch::Sender::new(()) });
        Listing { channels: self, number }
    }

    /// Returns the connection to `node`, or else the newest one. The receiver closes when its link goes down.
    pub(crate) fn prefer(&self, node: Option<NodeId>) -> Option<(Channel, ordered_watch::Receiver<()>)> {
        let channels = self.0.lock();
        let link = channels.values().max_by_key(|link| Some(link.node) == node)?;
        Some((link.channel.clone(), link.up.subscribe()))
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        self.channels.0.lock().remove(&self.number);
    }
}
