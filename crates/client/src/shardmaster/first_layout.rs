//! Spreads the groups of a new demo or test cluster over its nodes.
//!
//! A cluster begins with all groups on its founders. Changes of members then give each group its own nodes. That moves
//! no shard, and takes a few seconds while the groups are empty.

use std::time::Duration;

use wire::v1::admin_client::AdminClient;
use wire::v1::{RoutingRequest, StatusRequest};

use super::{Shardmaster, TRY_TIMEOUT};
use crate::error::{Error, ErrorKind};

/// Pause before the next attempt.
const POLL: Duration = Duration::from_millis(40);
/// Number of members to which the cluster grows a group that isn't pinned.
const GROWN_REPLICAS: u32 = 3;

/// The shape of a new cluster. Its nodes and groups are numbered from 1, and the first `replicas` nodes are its founders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct FirstLayout {
    /// Number of nodes that get replicas.
    pub nodes: u32,
    /// Number of data groups.
    pub groups: u32,
    /// Number of members of each group, at most `nodes`.
    pub replicas: u32,
}

impl FirstLayout {
    /// The members of a group, in ascending order. The shardmaster and group 1 have the founders, and each further group
    /// has the next nodes. The first node follows the last.
    pub fn members(&self, group: u32) -> Vec<u32> {
        let first = group.saturating_sub(1) % self.nodes * self.replicas;
        let mut members: Vec<u32> =
            (first..first + self.replicas).map(|index| index % self.nodes + 1).collect();
        members.sort_unstable();
        members
    }

    /// Gives each group its members, and waits until the nodes at all `endpoints` know them. An interrupted call may be
    /// repeated.
    ///
    /// # Errors
    /// The last obstacle, after `timeout`.
    pub async fn establish(
        &self,
        master: &Shardmaster,
        endpoints: &[String],
        timeout: Duration,
    ) -> Result<(), Error> {
        let end = tokio::time::Instant::now() + timeout;
        for group in 0..=self.groups {
            retry(end, || self.request_members(master, group)).await?;
        }
        retry(end, || check_settled(master)).await?;
        for endpoint in endpoints {
            retry(end, || self.check_node(master, endpoint)).await?;
        }
        Ok(())
    }

    /// Fails until the new members have registered.
    async fn request_members(&self, master: &Shardmaster, group: u32) -> Result<(), Error> {
        let members = self.members(group);
        let leaving: Vec<u32> = (1..=self.replicas).filter(|founder| !members.contains(founder)).collect();
        if !leaving.is_empty() {
            master.change_members(group, &members, &leaving, false).await?;
        }
        // A change of members pins its group, but nodes that join later should get their share.
        master.pin(group, self.replicas < GROWN_REPLICAS).await
    }

    /// Checks that a node routes by this layout, and has dropped the replicas that it doesn't need.
    async fn check_node(&self, master: &Shardmaster, endpoint: &str) -> Result<(), Error> {
        let access = master.shared.with(|engine| engine.options.access.clone());
        let mut admin = AdminClient::new(access.authorize(access.channel(endpoint, TRY_TIMEOUT).await?));
        let failed = |status: tonic::Status| pending(format!("{endpoint}: {}", status.message()));
        let routing = admin.get_routing(RoutingRequest {}).await.map_err(failed)?.into_inner();
        let status = admin.status(StatusRequest {}).await.map_err(failed)?.into_inner();
        let is_known =
            |group: &wire::v1::Group| group.members.iter().map(|it| it.node).eq(self.members(group.id));
        let is_needed =
            |replica: &wire::v1::ReplicaStatus| self.members(replica.group).contains(&status.node);
        if routing.groups.is_empty()
            || !routing.groups.iter().all(is_known)
            || !status.replicas.iter().all(is_needed)
        {
            return Err(pending(format!("n{} doesn't know the new members of the groups yet", status.node)));
        }
        Ok(())
    }
}

async fn check_settled(master: &Shardmaster) -> Result<(), Error> {
    match master.members().await?.groups.into_iter().find(|group| !group.settled) {
        Some(group) => Err(pending(format!("group {} {}", group.group, group.progress))),
        None => Ok(()),
    }
}

fn pending(message: String) -> Error {
    Error::not_executed(ErrorKind::Timeout, message)
}

async fn retry<Attempt>(end: tokio::time::Instant, attempt: impl Fn() -> Attempt) -> Result<(), Error>
where
    Attempt: Future<Output = Result<(), Error>>,
{
    loop {
        let result = attempt().await;
        if result.is_ok() || tokio::time::Instant::now() >= end {
            return result;
        }
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_take_the_nodes_in_turn() {
        let members =
            |nodes| [0, 1, 2, 3].map(|group| FirstLayout { nodes, groups: 3, replicas: 3 }.members(group));
        assert_eq!(members(9), [[1, 2, 3], [1, 2, 3], [4, 5, 6], [7, 8, 9]]);
        assert_eq!(members(5), [[1, 2, 3], [1, 2, 3], [1, 4, 5], [2, 3, 4]]);
    }
}
