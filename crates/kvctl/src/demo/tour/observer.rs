//! Asks the cluster what the commands of the tour have done. It has its own connections, and prints nothing.

use std::time::Duration;

use client::{Client, Location};
use connections::context::{Connected, Context};
use connections::launcher::cluster::{ClientFaults, DemoDirectory};
use connections::nodes;
use wire::v1::StatusResponse;

use crate::failure::{Exit, Failure};
use crate::settings::{Flags, Settings};

/// Interval between two checks of a condition.
const POLL: Duration = Duration::from_millis(50);

type Statuses = [Result<StatusResponse, Failure>];

/// A second client of the demo cluster.
pub(super) struct Observer {
    context: Context,
    home: DemoDirectory,
}

/// The leader of a group.
#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub(super) node: u32,
    /// The end of the slots that it has applied.
    pub(super) applied_end: u64,
}

impl Observer {
    pub(super) fn new(flags: &Flags, home: &DemoDirectory) -> Result<Observer, Failure> {
        let settings = Settings::load(flags, Some(home.path()))?;
        let context = Context::new(settings, Connected::default(), None, false);
        Ok(Observer { context, home: home.clone() })
    }

    pub(super) async fn client(&self) -> Result<Client, Failure> {
        self.context.client().await
    }

    /// Returns the value of a key, or an empty text if it is absent.
    pub(super) async fn value(&self, key: &str) -> Result<String, Failure> {
        let found = self.client().await?.get(key.as_bytes()).await?;
        Ok(String::from_utf8_lossy(&found.map(|found| found.value).unwrap_or_default()).into_owned())
    }

    /// Returns the shard of a key, and the group that serves it now.
    pub(super) async fn locate(&self, key: &str) -> Result<Location, Failure> {
        // A read corrects an outdated route.
        self.value(key).await?;
        let location = self.client().await?.routing().await.locate(key.as_bytes());
        location.ok_or_else(|| Failure::new(Exit::Unavailable, "NO_GROUP", format!("no group serves {key}")))
    }

    /// Returns the number of replies that the nodes have yet to drop.
    pub(super) fn replies_to_drop(&self) -> Result<u64, Failure> {
        let path = self.home.client_faults_path();
        let count = ClientFaults::open(&path).and_then(|faults| faults.replies_to_drop());
        count.map_err(|error| Failure::local(path.display(), &error))
    }

    /// Waits until a group has a leader.
    pub(super) async fn leader(&self, group: u32) -> Result<Leader, Failure> {
        let find = |statuses: &Statuses| {
            let node = nodes::leader_of(group, statuses)?;
            Some(Leader { node, applied_end: applied_end(node, group, statuses)? })
        };
        self.wait_for(&format!("group {group} has no leader"), find).await
    }

    /// Returns the end of the slots that a running node has applied in a group.
    pub(super) async fn applied_end(&self, node: u32, group: u32) -> Result<u64, Failure> {
        let find = |statuses: &Statuses| applied_end(node, group, statuses);
        self.wait_for(&format!("n{node} doesn't answer"), find).await
    }

    /// Waits until a node has applied all slots that the leader has applied now.
    pub(super) async fn wait_until_caught_up(&self, node: u32, group: u32) -> Result<(), Failure> {
        let goal = self.leader(group).await?.applied_end;
        let find = |statuses: &Statuses| (applied_end(node, group, statuses)? >= goal).then_some(());
        self.wait_for(&format!("n{node} doesn't catch up in group {group}"), find).await
    }

    /// Asks the nodes until `find` returns something. After the timeout, it fails with `problem`.
    async fn wait_for<T>(&self, problem: &str, find: impl Fn(&Statuses) -> Option<T>) -> Result<T, Failure> {
        let end = tokio::time::Instant::now() + self.context.settings.timeout;
        let all = nodes::discover(&self.context).await?;
        loop {
            if let Some(found) = find(&nodes::statuses(&all, &nodes::reach(&self.context)).await) {
                return Ok(found);
            }
            if tokio::time::Instant::now() >= end {
                return Err(Failure::new(Exit::Unavailable, "TIMEOUT", problem));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn applied_end(node: u32, group: u32, statuses: &Statuses) -> Option<u64> {
    let status = statuses.iter().flatten().find(|status| status.node == node)?;
    let replica = status.replicas.iter().find(|replica| replica.group == group)?;
    Some(replica.applied_end)
}
