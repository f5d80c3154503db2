//! Faults between a cluster and its clients.

use std::time::Duration;

use wire::client_faults::ClientFaults;
use wire::v2::DisconnectRequest;
use wire::v2::admin_client::AdminClient;

use super::{TestCluster, check_delay};
use crate::error::Error;
use crate::supervisor::NodeState;

/// The simulated machine of all clients.
const CLIENTS: u32 = 0;

/// The links between a cluster and all its clients. Their faults outlast crashes of nodes, and end with
/// [`ClientLinks::heal`] or [`TestCluster::heal`].
///
/// ```no_run
/// # async fn example(cluster: testcluster::TestCluster) -> Result<(), testcluster::Error> {
/// cluster.client_links().drop_replies(1)?;
/// cluster.client().await?.put(b"key", b"value").await?; // the client retries
/// assert_eq!(cluster.client_links().replies_to_drop()?, 0);
/// # Ok(())
/// # }
/// ```
pub struct ClientLinks<'a> {
    cluster: &'a TestCluster,
    faults: &'a ClientFaults,
}

impl ClientLinks<'_> {
    pub(super) fn new(cluster: &TestCluster) -> ClientLinks<'_> {
        ClientLinks { cluster, faults: &cluster.driver.client_faults }
    }

    /// Executes the next `count` writes, but drops their replies. Each retry counts as a write.
    ///
    /// # Errors
    /// [`Error::Io`] in mode Process, if the cluster's directory can't be used.
    pub fn drop_replies(&self, count: u32) -> Result<(), Error> {
        self.cluster.recorder.note_event(format!("FAULT {count} replies to writes will be lost"));
        self.faults.drop_replies(count).map_err(unusable)
    }

    /// Number of replies that remain to be dropped.
    ///
    /// # Errors
    /// The same as for [`ClientLinks::drop_replies`].
    pub fn replies_to_drop(&self) -> Result<u64, Error> {
        self.faults.replies_to_drop().map_err(unusable)
    }

    /// Delays each read and write, by at most a minute. A write is executed even if its client has given up.
    ///
    /// # Errors
    /// The same as for [`ClientLinks::drop_replies`]; [`Error::Invalid`] for a longer delay.
    pub fn delay_requests(&self, delay: Duration) -> Result<(), Error> {
        check_delay(delay)?;
        self.cluster.recorder.note_event(format!("FAULT the requests of all clients take {delay:?} longer"));
        self.faults.delay_requests(delay).map_err(unusable)
    }

    /// Breaks the connections of all clients to the running nodes, once. They can reconnect immediately.
    ///
    /// # Errors
    /// [`Error::Client`] or [`Error::Node`] if a running node doesn't answer.
    pub async fn disconnect(&self) -> Result<(), Error> {
        let TestCluster { driver, configs, access, timeout, replay, .. } = self.cluster;
        self.cluster.recorder.note_event("FAULT the connections of all clients break");
        let states = driver.desired.states().await;
        for config in configs.iter().filter(|config| states.get(&config.node) == Some(&NodeState::Up)) {
            if let Some(world) = self.cluster.place.world() {
                world.cut(CLIENTS, config.node, true);
                world.cut(CLIENTS, config.node, false);
                continue;
            }
            let mut admin = AdminClient::new(access.channel(&config.listen.client, *timeout).await?);
            if let Err(status) = admin.disconnect(DisconnectRequest {}).await {
                return Err(Error::Node(format!("node {}: {status}", config.node), replay.clone()));
            }
        }
        Ok(())
    }

    /// Ends the loss of replies and the delay.
    ///
    /// # Errors
    /// The same as for [`ClientLinks::drop_replies`].
    pub fn heal(&self) -> Result<(), Error> {
        self.cluster.recorder.note_event("HEALED the lost replies and delays of all clients");
        self.faults.heal().map_err(unusable)
    }
}

fn unusable(error: std::io::Error) -> Error {
    Error::io("the faults of clients", error)
}
