//! Waits for a condition of the cluster. After a timeout, the error shows the state of every node.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::TestCluster;
use crate::error::{Error, TimedOut};
use crate::supervisor::NodeState;
use crate::view::View;

/// Interval between checks of the condition.
pub(super) const POLL: Duration = Duration::from_millis(25);

/// Selects the condition to wait for, see [`TestCluster::wait`].
///
/// After a timeout, each method returns [`Error::TimedOut`]. It contains the missing part of the condition,
/// the replicas of every node, the moves and transactions in progress, the faults in force, and the seed.
#[derive(Clone, Copy)]
#[must_use = "nothing is waited for before one of its methods is called"]
pub struct Wait<'a> {
    cluster: &'a TestCluster,
    timeout: Duration,
}

impl<'a> Wait<'a> {
    pub(crate) fn new(cluster: &'a TestCluster, timeout: Duration) -> Wait<'a> {
        Wait { cluster, timeout }
    }

    /// Maximum duration of the wait. The default is [`crate::Builder::timeout`].
    pub fn timeout(mut self, timeout: Duration) -> Wait<'a> {
        self.timeout = timeout;
        self
    }

    /// Waits until a group has a leader that a majority follows, and returns its node. The shardmaster is
    /// group 0.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn leader(self, group: u32) -> Result<u32, Error> {
        let missing = || format!("group {group} has none that a majority follows");
        self.until(&format!("leader of group {group}"), |view| view.leader(group).ok_or_else(missing)).await
    }

    /// Waits until all groups have leaders, and returns the leader of each group.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn leaders(self) -> Result<BTreeMap<u32, u32>, Error> {
        let condition = |view: &View| match view.without_leader() {
            Some(missing) => Err(missing),
            None => {
                let led = view.groups().into_keys().filter_map(|group| Some((group, view.leader(group)?)));
                Ok(led.collect())
            }
        };
        self.until("leaders of all groups", condition).await
    }

    /// Waits until all shards are in their desired groups.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn settled(self) -> Result<(), Error> {
        self.until("end of all moves", |view| view.unmoved().map_or(Ok(()), Err)).await
    }

    /// Waits until no transaction and no move is in progress, and the replicas of all running nodes have
    /// applied all chosen entries. [`crate::Check::replicas`] also compares their states.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn quiescent(self) -> Result<View, Error> {
        let condition = |view: &View| match view.activity() {
            Some(missing) => Err(missing),
            None => Ok(view.clone()),
        };
        self.until("rest", condition).await
    }

    /// Waits until a node is down, for faults that end a node later.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn down(self, node: u32) -> Result<(), Error> {
        let is_down = |view: &View| match view.nodes.get(&node).map(|node| &node.state) {
            Some(NodeState::Down | NodeState::Ended(_)) => Ok(()),
            _ => Err(format!("node {node} runs")),
        };
        self.until(&format!("end of node {node}"), is_down).await
    }

    /// Waits until `condition` returns `Ok`. Its error describes what is missing.
    ///
    /// # Errors
    /// [`Error::TimedOut`].
    pub async fn until<T>(
        self,
        what: &str,
        mut condition: impl FnMut(&View) -> Result<T, String>,
    ) -> Result<T, Error> {
        self.cluster.driver.check_runtime()?;
        let began = Instant::now();
        loop {
            let view = self.cluster.view().await;
            let missing = match condition(&view) {
                Ok(found) => return Ok(found),
                Err(missing) => missing,
            };
            let after = began.elapsed();
            if after >= self.timeout {
                let what = what.to_string();
                let replay = self.cluster.replay().clone();
                return Err(Error::TimedOut(Box::new(TimedOut { what, after, missing, view, replay })));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
