//! The connections of the links that are up, so that waiters for locks need none of their own, and other calls can
//! avoid a silent node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wire::{hedge, ordered_watch};

use crate::monitor::Monitor;
use crate::watch_channels::CHANNEL_CALLS_MAX;

/// Maximum number of waiters on the connection of a link, which also carries the link's stream.
const WAITERS_MAX: usize = CHANNEL_CALLS_MAX - 1;
/// Time for which a node counts as responsive after its last bytes, and at most until the next node is pinged too.
const RESPONSE_TIME: Duration = Duration::from_millis(250);
/// Maximum time for which [`LinkChannels::put_responsive_first`] waits for any node.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// The connection to each node. That of a relayed link leads to the relay.
#[derive(Default)]
pub(crate) struct LinkChannels(Mutex<BTreeMap<u64, LinkChannel>>);

/// The connection of a link.
struct LinkChannel {
    node: NodeId,
    address: String,
    monitor: Arc<Monitor>,
    /// Closes when the link's stream ends.
    up: ordered_watch::Sender<()>,
    waiter_room: Arc<Semaphore>,
}

/// The link that a waiter uses.
pub(crate) struct ChosenLink {
    pub(crate) address: String,
    /// The link's connection with a place on it. `None` if it is full.
    pub(crate) connection: Option<(Arc<Monitor>, OwnedSemaphorePermit)>,
    /// Closes when the link goes down.
    pub(crate) up: ordered_watch::Receiver<()>,
}

/// Keeps a connection listed until it is dropped.
pub(crate) struct Listing<'a> {
    channels: &'a LinkChannels,
    number: u64,
}

impl LinkChannels {
    pub(crate) fn add(&self, node: NodeId, address: String, monitor: Arc<Monitor>) -> Listing<'_> {
        let mut channels = self.0.lock();
        let number = channels.last_key_value().map_or(0, |(last, _)| last + 1);
        let up = ordered_watch::Sender::new(());
        let waiter_room = Arc::new(Semaphore::new(WAITERS_MAX));
        channels.insert(number, LinkChannel { node, address, monitor, up, waiter_room });
        Listing { channels: self, number }
    }

    /// Returns the link to `node`, or else the newest one.
    ///
    /// Returns `None` if the connection has been silent for `patience`. A call through the engine then finds another
    /// leader or path, which the claim of the lock will need too.
    pub(crate) fn prefer(&self, node: Option<NodeId>, patience: Duration) -> Option<ChosenLink> {
        let channels = self.0.lock();
        let responds = |link: &LinkChannel| !link.monitor.is_silent(patience);
        let link = channels.values().max_by_key(|link| (Some(link.node) == node, responds(link)))?;
        let room = link.waiter_room.clone().try_acquire_owned().ok();
        let connection = room.map(|room| (link.monitor.clone(), room));
        responds(link).then(|| ChosenLink {
            address: link.address.clone(),
            connection,
            up: link.up.subscribe(),
        })
    }

    /// Moves the first address whose node answers a ping to the front. An idle link doesn't notice that its path has
    /// become silent, and a call on a connection of its own would wait there for its whole timeout. Takes at most half of
    /// the time until the `deadline` of that call. Returns false if that time passes without an answer.
    pub(crate) async fn put_responsive_first(&self, addresses: &mut [String], deadline: Instant) -> bool {
        let mut pings = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let Some(monitor) = self.at(address) else { continue };
            pings.push(async move {
                let is_responsive = monitor.received_at().elapsed() < RESPONSE_TIME || monitor.ping().await;
                is_responsive.then_some(index).ok_or(())
            });
        }
        let within = RESPONSE_TIME_MAX.min(deadline.saturating_duration_since(Instant::now()) / 2);
        // Even the last of many nodes has half of the time to answer.
        let head_start = RESPONSE_TIME.min(RESPONSE_TIME_MAX / 2 / addresses.len().max(1) as u32);
        let answer = timeout(within, hedge::first_ok(pings, head_start)).await;
        match answer {
            Ok(Ok(index)) => addresses[..=index].rotate_right(1),
            Ok(Err(_)) => {}
            Err(_) => addresses.rotate_left(1),
        }
        answer.is_ok()
    }

    fn at(&self, address: &str) -> Option<Arc<Monitor>> {
        self.0.lock().values().find(|link| link.address == address).map(|link| link.monitor.clone())
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        self.channels.0.lock().remove(&self.number);
    }
}
