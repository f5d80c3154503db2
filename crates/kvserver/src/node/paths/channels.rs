//! Keeps the connections to other nodes, and drops unused ones, such as those to past nodes and addresses (P22).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::time::Instant;
use tonic::transport::Endpoint;
use wire::channel::Channel;

use crate::node::context::NodeContext;

/// Maximum time for which a channel is kept without a new call. The cost of connecting again so rarely is negligible.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// First timeout for establishing a connection. It is short, because a call that times out here was certainly not executed.
pub(super) const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// Maximum to which failures raise that timeout. With more, TCP's own pauses would delay the end of an outage.
pub(super) const CONNECT_TIMEOUT_MAX: Duration = Duration::from_millis(1200);
/// Idle time after which a connection is pinged, and timeout of the ping. A node that has moved may not have closed its
/// connections.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Maximum size of the unread part of a group's response, in bytes.
const GROUP_WINDOW: u32 = 4 << 20;
/// Maximum size of the part of a response that waits here for its client, in bytes.
const CLIENT_WINDOW: u32 = 256 << 10;
/// Number of clients that may leave their responses unread without using up the window of the others.
pub(crate) const CLIENT_CALLS_MAX: u32 = 2048;

/// A kind of calls with connections of its own, so that it can't delay the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Calls between groups, and forwarded unary calls.
    Groups,
    /// Streams that last as long as their clients want.
    Clients,
    /// The calls that this node passes on for others.
    Detours,
}

/// A channel, which connects when it is first used.
#[derive(Clone)]
pub(super) struct Connection {
    address: String,
    pub(super) channel: Channel,
}

/// The connection to each node.
pub(super) struct Channels {
    context: Arc<NodeContext>,
    traffic: Traffic,
    /// Each connection with the time of its last use.
    by_node: Mutex<BTreeMap<NodeId, (Connection, Instant)>>,
    /// A node and its peer address, as another node last named them.
    suggested: Mutex<Option<(NodeId, String)>>,
}

impl Channels {
    pub(super) fn new(context: Arc<NodeContext>, traffic: Traffic) -> Channels {
        Channels { context, traffic, by_node: Mutex::default(), suggested: Mutex::default() }
    }

    /// Returns the channel to a node; `None` if its address is unknown.
    pub(super) fn get(&self, node: NodeId) -> Option<Channel> {
        let address = self.address_of(node)?;
        let mut by_node = self.by_node.lock();
        if let Some((connection, used_at)) = by_node.get_mut(&node)
            && connection.address == address
        {
            *used_at = Instant::now();
            return Some(connection.channel.clone());
        }
        // No check raises the timeout of a node that passes calls on.
        let timeout =
            if self.traffic == Traffic::Detours { CONNECT_TIMEOUT_MAX } else { CONNECT_TIMEOUT_MIN };
        let connection = self.connect_at(node, address, timeout)?;
        by_node.insert(node, (connection.clone(), Instant::now()));
        Some(connection.channel)
    }

    /// Creates a second connection to a node. Calls use it only after [`Channels::replace`].
    pub(super) fn connect(&self, node: NodeId, timeout: Duration) -> Option<Connection> {
        self.connect_at(node, self.address_of(node)?, timeout)
    }

    /// Replaces the connection to a node. The old one stays open until its calls in progress have ended.
    pub(super) fn replace(&self, node: NodeId, connection: Connection) {
        self.by_node.lock().insert(node, (connection, Instant::now()));
    }

    /// Lets the next call connect again. After a long cut, TCP would stay silent on the old connection for seconds.
    pub(super) fn forget(&self, node: NodeId) {
        self.by_node.lock().remove(&node);
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.by_node.lock().contains_key(&node)
    }

    pub(super) fn suggest_address(&self, node: NodeId, address: String) {
        *self.suggested.lock() = Some((node, address));
    }

    /// Drops the idle channels.
    pub(super) fn expire(&self, now: Instant) {
        self.by_node.lock().retain(|_, (_, used_at)| now < *used_at + IDLE_MAX);
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let suggested =
            || self.suggested.lock().clone().filter(|(it, _)| *it == node).map(|(_, address)| address);
        self.context.node.address_of(node).or_else(suggested)
    }

    fn connect_at(&self, node: NodeId, address: String, timeout: Duration) -> Option<Connection> {
        let tuned = |endpoint: Endpoint| {
            let endpoint = endpoint
                .connect_timeout(timeout)
                .tcp_nodelay(true)
                .http2_keep_alive_interval(KEEP_ALIVE)
                .keep_alive_timeout(KEEP_ALIVE);
            match self.traffic {
                Traffic::Groups => endpoint.initial_stream_window_size(GROUP_WINDOW),
                Traffic::Clients | Traffic::Detours => endpoint
                    .initial_stream_window_size(CLIENT_WINDOW)
                    .initial_connection_window_size(CLIENT_WINDOW * CLIENT_CALLS_MAX),
            }
        };
        let channel = self.context.env.connect_lazily(node, &address, tuned)?;
        Some(Connection { address, channel })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeNode;

    #[tokio::test(start_paused = true)]
    async fn only_unused_channels_expire() {
        let mut node = FakeNode::default();
        node.address = Some("127.0.0.1:1".to_string());
        let channels = Channels::new(FakeNode::parts(&Arc::new(node), |_| {}).context, Traffic::Groups);
        let [past, present] = [2, 3].map(NodeId);
        for node in [past, present] {
            assert!(channels.get(node).is_some());
        }
        tokio::time::sleep(IDLE_MAX / 2).await;
        assert!(channels.get(present).is_some());
        channels.expire(Instant::now() + IDLE_MAX / 2);
        assert!(!channels.has(past));
        assert!(channels.has(present));
    }
}
