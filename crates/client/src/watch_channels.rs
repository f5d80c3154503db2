//! The pool of connections that the watches of a client share. So do the waiters for locks that don't fit on a link.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::transport::Endpoint;

use crate::access::Access;
use crate::error::{Error, ErrorKind};
use crate::monitor::Monitor;

/// Maximum number of endless calls on a connection. The rest get further connections. A proxy may allow only 100 calls on
/// each (RFC 9113, section 6.5.2), and one is left for pings.
pub(crate) const CHANNEL_CALLS_MAX: usize = 99;

/// The result of an attempt to connect.
type ChannelCell = OnceCell<Result<Arc<Monitor>, Error>>;

/// The connections of a client's watches, with their addresses. Many watches share one, and it closes with the last.
#[derive(Default)]
pub(crate) struct WatchChannels(Mutex<Vec<(String, Weak<ChannelCell>)>>);

/// A connection to a node. Each watch that uses it has a clone.
#[derive(Clone)]
pub(crate) struct WatchChannel {
    /// Empty while one of the watches connects. The others wait for it, and share its result.
    channel: Arc<ChannelCell>,
}

impl WatchChannels {
    /// Returns an open connection to this node with room for another call. `within` is the timeout for connecting.
    pub(crate) async fn open(
        &self,
        access: &Access,
        address: &str,
        within: Duration,
    ) -> Result<(WatchChannel, Arc<Monitor>), Error> {
        let channel = self.to(address);
        let open = channel.channel.get_or_init(|| connect(access, address, within)).await.clone();
        let monitor = open.inspect_err(|_| self.remove(&channel))?;
        Ok((channel, monitor))
    }

    /// A connection to this node with room for another call. It may not be open yet.
    fn to(&self, address: &str) -> WatchChannel {
        let mut channels = self.0.lock();
        channels.retain(|(_, channel)| channel.strong_count() > 0);
        let shared = channels
            .iter()
            .filter(|(known, channel)| known == address && channel.strong_count() < CHANNEL_CALLS_MAX)
            .find_map(|(_, channel)| channel.upgrade());
        let channel = shared.unwrap_or_else(|| {
            let added = Arc::new(ChannelCell::new());
            channels.push((address.to_string(), Arc::downgrade(&added)));
            added
        });
        WatchChannel { channel }
    }

    /// Lets no further watch use a connection, because it may be broken.
    pub(crate) fn remove(&self, broken: &WatchChannel) {
        self.0.lock().retain(|(_, channel)| !std::ptr::eq(channel.as_ptr(), Arc::as_ptr(&broken.channel)));
    }
}

async fn connect(access: &Access, address: &str, within: Duration) -> Result<Arc<Monitor>, Error> {
    let tuned = |endpoint: Endpoint| endpoint.connect_timeout(within).tcp_nodelay(true);
    let connected = access.connect(address, None, tuned).await;
    connected.map(|channel| Monitor::new(channel, access)).map_err(|error| {
        let kind =
            if error.refused().is_some() { ErrorKind::NotAuthenticated } else { ErrorKind::Unavailable };
        Error::not_executed(kind, format!("{address}: {}", error.describe()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_closes_with_its_last_watch() {
        let channels = WatchChannels::default();
        let first = channels.to("n1");
        let second = channels.to("n1");
        let connection = Arc::downgrade(&first.channel);
        drop(first);
        assert_eq!(connection.strong_count(), 1, "the watches share it");
        drop(second);
        assert_eq!(connection.strong_count(), 0);
    }
}
