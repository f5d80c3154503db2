//! Keeps the connections to other nodes, and drops unused ones, such as those to past nodes and addresses (P22).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::time::Instant;
use wire::channel::Channel;

/// Maximum time for which a channel is kept without a new call. The cost of connecting again so rarely is negligible.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Channels by node and address, each with the time of its last use.
#[derive(Default)]
pub(crate) struct Channels(Mutex<BTreeMap<(NodeId, String), (Channel, Instant)>>);

impl Channels {
    /// Returns the channel to a node at this address; `None` if there is none, and `connect` fails.
    pub(crate) fn get_or_connect(
        &self,
        node: NodeId,
        address: &str,
        connect: impl FnOnce() -> Option<Channel>,
    ) -> Option<Channel> {
        let mut channels = self.0.lock();
        let key = (node, address.to_string());
        if let Some((channel, used_at)) = channels.get_mut(&key) {
            *used_at = Instant::now();
            return Some(channel.clone());
        }
        let channel = connect()?;
        channels.insert(key, (channel.clone(), Instant::now()));
        Some(channel)
    }

    /// Drops the idle channels. A connection stays open until its calls in progress have ended.
    pub(crate) fn expire(&self, now: Instant) {
        self.0.lock().retain(|_, (_, used_at)| now < *used_at + IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tonic::body::Body;
    use tonic::codegen::{BoxFuture, StdError, http};
    use wire::channel::Carry;

    use super::*;

    struct Silent;

    impl Carry for Silent {
        fn carry(&self, _request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_unused_channels_expire() {
        let channels = Channels::default();
        for address in ["past", "present"] {
            let added =
                channels.get_or_connect(NodeId(2), address, || Some(Channel::instead(Arc::new(Silent))));
            assert!(added.is_some());
        }
        let find = |address: &str| channels.get_or_connect(NodeId(2), address, || None);
        tokio::time::sleep(IDLE_MAX / 2).await;
        assert!(find("present").is_some());
        channels.expire(Instant::now() + IDLE_MAX / 2);
        assert!(find("past").is_none());
        assert!(find("present").is_some());
    }
}
