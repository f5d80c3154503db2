//! The pool of connections that the watches of a client share.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use wire::channel::Channel;

use crate::error::Error;

/// Maximum number of watches on a connection. Nodes of release 0.2.0 accept 256 calls.
const CHANNEL_WATCHES: usize = 200;

/// The connections of a client's watches. Many watches share one.
#[derive(Default)]
pub(crate) struct WatchChannels(Mutex<Vec<WatchChannel>>);

/// A connection to a node. Each watch that uses it has a clone.
#[derive(Clone)]
pub(crate) struct WatchChannel {
    address: String,
    /// Empty while one of the watches connects. The others wait for it, and share its result.
    pub(crate) channel: Arc<OnceCell<Result<Channel, Error>>>,
}

impl WatchChannels {
    /// A connection to this node with room for another watch. It may not be open yet.
    pub(crate) fn to(&self, address: &str) -> WatchChannel {
        let mut channels = self.0.lock();
        // The list has a clone of its own.
        channels.retain(|it| Arc::strong_count(&it.channel) > 1);
        let has_room =
            |it: &&WatchChannel| it.address == address && Arc::strong_count(&it.channel) <= CHANNEL_WATCHES;
        channels.iter().find(has_room).cloned().unwrap_or_else(|| {
            let added = WatchChannel { address: address.to_string(), channel: Arc::default() };
            channels.push(added.clone());
            added
        })
    }

    /// Lets no further watch use a connection, because it may be broken.
    pub(crate) fn remove(&self, broken: &WatchChannel) {
        self.0.lock().retain(|it| !Arc::ptr_eq(&it.channel, &broken.channel));
    }
}
