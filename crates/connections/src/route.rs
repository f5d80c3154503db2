//! Connects to a particular node for admin calls: at its own address, or else through the endpoint that the user
//! gave. Behind a forwarded port, a node's own address may lead nowhere, or to another node or cluster. So a connection
//! is used only after the node has identified itself.

use std::pin::pin;
use std::time::Duration;

use client::{Access, Authorized};
use cmdline::failure::{Exit, Failure};
use tonic::metadata::MetadataMap;
use wire::channel::Channel;
use wire::relay::{CLUSTER_KEY, NODE_KEY};
use wire::v1::RoutingRequest;
use wire::v1::admin_client::AdminClient;

/// How long a direct connection may take before the relay is tried, too.
const HEAD_START: Duration = Duration::from_millis(50);
/// Code of the failure if another node answers than the expected one.
const WRONG_NODE: &str = "WRONG_NODE";

/// An endpoint whose node relays calls to the other nodes of its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Relay {
    address: String,
    cluster: String,
}

impl Relay {
    /// Returns the relay at `address`, if the metadata of its response shows that it is one.
    pub(crate) fn at(address: &str, response: &MetadataMap) -> Option<Relay> {
        let (_, cluster) = identity(response)?;
        Some(Relay { address: address.to_owned(), cluster })
    }

    /// Whether its node has found a cluster.
    pub(crate) fn knows_cluster(&self) -> bool {
        !self.cluster.is_empty()
    }

    /// The id of its cluster, if its node has found one.
    pub(crate) fn cluster(&self) -> Option<u128> {
        u128::from_str_radix(&self.cluster, 16).ok()
    }

    /// Connects to the node with this id, whose own address is `address`.
    pub(crate) async fn connect(
        &self,
        node: u32,
        address: &str,
        within: Duration,
        access: &Access,
    ) -> Result<Channel, Failure> {
        let mut direct = pin!(async {
            let channel = access.channel(address, within).await?;
            self.verify(channel, node, address, access).await
        });
        let mut relayed = pin!(async {
            let channel = wire::relay::through(access.channel(&self.address, within).await?, node);
            self.verify(channel, node, &self.address, access).await
        });
        let late = async {
            tokio::time::sleep(HEAD_START).await;
            (&mut relayed).await
        };
        let (directly, through_relay) = tokio::select! {
            biased;
            connected = &mut direct => match connected {
                Ok(channel) => return Ok(channel),
                Err(failure) => (failure, None),
            },
            connected = late => match connected {
                Ok(channel) => return Ok(channel),
                Err(failure) => match tokio::time::timeout(within / 2, &mut direct).await {
                    Ok(Ok(channel)) => return Ok(channel),
                    Ok(Err(directly)) => (directly, Some(failure)),
                    Err(_) => return Err(failure),
                },
            },
        };
        let through_relay = match through_relay {
            Some(failure) => Err(failure),
            None => relayed.await,
        };
        // A node that is down fails both ways. Otherwise the relay knows more.
        through_relay.map_err(|failure| {
            let is_down = failure.exit() == Exit::Unavailable && directly.code() != WRONG_NODE;
            if is_down { directly } else { failure }
        })
    }

    /// Returns the channel if it leads to this node of the relay's cluster.
    async fn verify(
        &self,
        channel: Channel,
        node: u32,
        address: &str,
        access: &Access,
    ) -> Result<Channel, Failure> {
        let failed = |status| Failure::of_call(address, access, status);
        let response = admin(channel.clone(), access).get_routing(RoutingRequest {}).await.map_err(failed)?;
        // A node that hasn't found its cluster yet names none.
        if let Some((id, cluster)) = identity(response.metadata())
            && id == node
            && (cluster == self.cluster || cluster.is_empty() || !self.knows_cluster())
        {
            return Ok(channel);
        }
        Err(Failure::new(
            Exit::Unavailable,
            WRONG_NODE,
            format!("another node than n{node} answers at {address}"),
        ))
    }
}

/// Returns the client of the admin service at the other end of a channel.
pub(crate) fn admin(channel: Channel, access: &Access) -> AdminClient<Authorized> {
    AdminClient::new(access.authorize(channel)).max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
}

/// The node and the cluster that a response names.
fn identity(response: &MetadataMap) -> Option<(u32, String)> {
    let text = |key: &str| response.get(key)?.to_str().ok();
    Some((text(NODE_KEY)?.parse().ok()?, text(CLUSTER_KEY)?.to_owned()))
}
