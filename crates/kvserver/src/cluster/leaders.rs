//! Transfers leadership between nodes: away from drained nodes, and so that all nodes lead about the same
//! number of groups. The node that leads the shardmaster does this for the whole cluster. The plan is a pure
//! function, see [`shardmaster::leaders`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::machine;
use paxos::ids::{GroupId, NodeId};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use shardmaster::leaders::{GroupLeadership, LeaderTransfer, plan};
use shardmaster::query::{Answer, Query};
use tokio::time::{Instant, sleep, timeout};
use wire::v1;

use crate::cluster::balance::{Balancer, LAG_SLOTS};
use crate::groups::client::GroupClient;
use crate::node::context::NodeContext;
use crate::node::directory::{MASTER, Table};

/// How often the node that leads the shardmaster checks the leaders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two transfers.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the cluster must be healthy, without any change of leaders, before leaders are spread.
const CALM: Duration = Duration::from_secs(10);
/// How long a fault must last before leaders are spread in spite of it. A node may be gone permanently.
const PERMANENT: Duration = Duration::from_secs(600);
/// How long to wait until the new leader has taken over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks whether it has.
const TRANSFER_POLL: Duration = Duration::from_millis(20);
/// How long a node gets no leadership of a group after a failed transfer.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Number of failed transfers after which the time until the next one no longer doubles.
const DOUBLINGS_MAX: u32 = 6;

/// Spreads leaders, and drains nodes.
pub(crate) struct LeaderBalancer {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    balancer: Arc<Balancer>,
    /// Whether leaders are spread. Drained nodes always hand over.
    spreads: bool,
}

/// The members of each group, including the shardmaster's.
type Members = BTreeMap<GroupId, Vec<NodeId>>;

impl LeaderBalancer {
    pub(crate) fn new(groups: Arc<GroupClient>, balancer: Arc<Balancer>, spreads: bool) -> LeaderBalancer {
        LeaderBalancer { context: groups.context.clone(), groups, balancer, spreads }
    }

    /// Transfers leadership until the process stops.
    pub(crate) async fn run(self) {
        let mut observations = Observations::default();
        while self.context.lifecycle.phase() == Phase::Serving {
            let transferred = self.round(&mut observations).await;
            sleep(if transferred { PAUSE } else { POLL_INTERVAL }).await;
        }
    }

    /// Makes one transfer if one is due. Returns whether it succeeded.
    async fn round(&self, observations: &mut Observations) -> bool {
        let table = self.context.directory.table();
        let leads = self.context.leader_of(SHARDMASTER) == Some(self.context.directory.node);
        // A table of the configuration may contain groups that don't exist any more.
        let drained = if leads && table.version > 0 { self.drained().await } else { None };
        let Some(drained) = drained else {
            *observations = Observations::default();
            return false;
        };
        let members = self.members(&table);
        if self.is_even(&members, &drained) {
            observations.last = None;
            return false;
        }
        let mut found = Leaderships::of(&members, &self.balancer.gather().await.loads);
        let now = Instant::now();
        let is_calm = observations.is_calm(&found, now);
        observations.exclude_failed(&mut found.groups, now);
        let Some(transfer) = plan(&found.groups, &drained, self.spreads && is_calm) else { return false };
        let LeaderTransfer { group, from, to } = transfer;
        match self.transfer(&table, transfer).await {
            Ok(()) => {
                tracing::info!(%group, %from, %to, drained = drained.contains(&from), "leadership transferred");
                observations.transferred(transfer);
                true
            }
            Err(error) => {
                tracing::warn!(%group, %from, %to, %error, "leadership couldn't be transferred");
                observations.failed(transfer, now);
                false
            }
        }
    }

    /// The drained nodes, from the local replica of the shardmaster.
    async fn drained(&self) -> Option<BTreeSet<NodeId>> {
        match self.context.read(SHARDMASTER, machine::Query::Master(Query::Drained)).await {
            Some(machine::Answer::Master(Answer::Drained(drained))) => Some(drained.into_iter().collect()),
            _ => None,
        }
    }

    fn members(&self, table: &Table) -> Members {
        let groups = table.groups.iter();
        let groups = groups.map(|(id, group)| (*id, group.members.iter().map(|(node, _)| *node).collect()));
        groups.chain([(SHARDMASTER, self.context.directory.masters())]).collect()
    }

    /// Whether this node knows from its own replicas that no transfer is due. This is the normal case, and
    /// saves calls to all nodes.
    fn is_even(&self, members: &Members, drained: &BTreeSet<NodeId>) -> bool {
        let leaders: BTreeMap<GroupId, Option<NodeId>> = self.context.node.leaders().into_iter().collect();
        let known = members.iter().map(|(group, members)| {
            let leader = leaders.get(group).copied().flatten()?;
            let successors = members.iter().copied().filter(|node| *node != leader).collect();
            Some(GroupLeadership { group: *group, leader, successors, stays: false })
        });
        let known: Option<Vec<GroupLeadership>> = known.collect();
        known.is_some_and(|groups| plan(&groups, drained, self.spreads).is_none())
    }

    /// Transfers the leadership, and waits until the new leader has taken over.
    async fn transfer(&self, table: &Table, transfer: LeaderTransfer) -> Result<(), String> {
        let LeaderTransfer { group, from, to } = transfer;
        let generation = table.groups.get(&group).map_or(MASTER.generation, |entry| entry.generation);
        let took_over = async {
            self.groups.transfer_leader(GroupRef { group, generation }, from, to).await?;
            loop {
                sleep(TRANSFER_POLL).await;
                let load = self.groups.load_of(to).await.unwrap_or_default();
                if load.groups.iter().any(|health| (health.group, health.leader) == (group.0, to.0)) {
                    return Ok(());
                }
            }
        };
        let timed_out = |_| Err(format!("{to} didn't take over in time"));
        timeout(TRANSFER_TIMEOUT, took_over).await.unwrap_or_else(timed_out)
    }
}

/// A reason not to spread leaders now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// No node leads the group, or two nodes report that they do.
    NoLeader(GroupId),
    /// The node doesn't answer, doesn't follow the leader, lags, or has a problem.
    Replica(GroupId, NodeId),
}

/// The leaders and faults that the nodes report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Leaderships {
    groups: Vec<GroupLeadership>,
    faults: BTreeSet<Fault>,
}

impl Leaderships {
    fn of(members: &Members, loads: &[(NodeId, v1::LoadResponse)]) -> Leaderships {
        let mut found = Leaderships::default();
        for (group, members) in members {
            found.add(*group, members, loads);
        }
        found
    }

    fn add(&mut self, group: GroupId, members: &[NodeId], loads: &[(NodeId, v1::LoadResponse)]) {
        let health = |load: &v1::LoadResponse| load.groups.iter().find(|it| it.group == group.0).copied();
        let replicas: BTreeMap<NodeId, v1::GroupHealth> = loads
            .iter()
            .filter(|(node, _)| members.contains(node))
            .filter_map(|(node, load)| Some((*node, health(load)?)))
            .collect();
        let mut leaders = replicas.iter().filter(|(node, replica)| replica.leader == node.0);
        let (Some((leader, leading)), None) = (leaders.next(), leaders.next()) else {
            self.faults.insert(Fault::NoLeader(group));
            return;
        };
        let is_able = |node: &&NodeId| {
            replicas.get(*node).is_some_and(|replica| {
                let lag = leading.applied_end.saturating_sub(replica.applied_end);
                replica.leader == leader.0 && !replica.impaired && lag <= LAG_SLOTS
            })
        };
        let (able, unable): (Vec<&NodeId>, Vec<&NodeId>) = members.iter().partition(is_able);
        self.faults.extend(unable.into_iter().map(|node| Fault::Replica(group, *node)));
        self.groups.push(GroupLeadership {
            group,
            leader: *leader,
            successors: able.into_iter().copied().filter(|node| node != leader).collect(),
            stays: replicas.values().any(|replica| replica.placed),
        });
    }

    fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        self.groups.iter().map(|group| (group.group, group.leader)).collect()
    }
}

/// The observations of this node since it leads the shardmaster.
#[derive(Default)]
struct Observations {
    last: Option<Seen>,
    failed: BTreeMap<GroupId, Failed>,
}

/// The last failed transfer of a group.
struct Failed {
    to: NodeId,
    at: Instant,
    /// Number of failed transfers since the last one that succeeded.
    times: u32,
}

/// The leaders and faults at the last poll, and since when they are the same.
struct Seen {
    leaders: BTreeMap<GroupId, NodeId>,
    faults: BTreeSet<Fault>,
    since: Instant,
}

impl Observations {
    /// Records what the nodes report. Returns whether it has been the same for long enough.
    fn is_calm(&mut self, found: &Leaderships, now: Instant) -> bool {
        let leaders = found.leaders();
        let last = self.last.take().filter(|last| last.leaders == leaders && last.faults == found.faults);
        let since = last.map_or(now, |last| last.since);
        self.last = Some(Seen { leaders, faults: found.faults.clone(), since });
        now - since >= if found.faults.is_empty() { CALM } else { PERMANENT }
    }

    /// Records a transfer, which doesn't count as a change.
    fn transferred(&mut self, transfer: LeaderTransfer) {
        self.failed.remove(&transfer.group);
        if let Some(last) = &mut self.last {
            last.leaders.insert(transfer.group, transfer.to);
        }
    }

    fn failed(&mut self, transfer: LeaderTransfer, at: Instant) {
        let times = self.failed.get(&transfer.group).map_or(0, |failed| failed.times) + 1;
        self.failed.insert(transfer.group, Failed { to: transfer.to, at, times });
    }

    /// Removes the successors that didn't take over recently. A failed transfer delays writes, so a group is
    /// left alone for longer after each one, unless its leader is drained.
    fn exclude_failed(&self, groups: &mut [GroupLeadership], now: Instant) {
        for group in groups {
            let Some(failed) = self.failed.get(&group.group) else { continue };
            let age = now - failed.at;
            if age < RETRY_AFTER {
                group.successors.remove(&failed.to);
            }
            group.stays |= age < RETRY_AFTER * 2_u32.pow(failed.times.min(DOUBLINGS_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn node(id: u32) -> NodeId {
        NodeId(id)
    }

    /// The reports of three members of group 1: the leader and `applied_end`.
    fn loads(replicas: &[(u32, u64)]) -> Vec<(NodeId, v1::LoadResponse)> {
        let load = |(id, (leader, applied_end)): (u32, &(u32, u64))| {
            let health = v1::GroupHealth {
                group: 1,
                leader: *leader,
                applied_end: *applied_end,
                ..v1::GroupHealth::default()
            };
            (node(id), v1::LoadResponse { groups: vec![health], ..v1::LoadResponse::default() })
        };
        (1..).zip(replicas).map(load).collect()
    }

    fn found(loads: &[(NodeId, v1::LoadResponse)]) -> Leaderships {
        Leaderships::of(&BTreeMap::from([(GROUP, vec![node(1), node(2), node(3)])]), loads)
    }

    #[test]
    fn only_followers_that_are_up_to_date_and_well_can_take_over() {
        let mut all = loads(&[(1, 5_000), (1, 4_000), (1, 5_001)]);
        let successors = |loads: &[_]| found(loads).groups[0].successors.clone();
        assert_eq!(successors(&all), BTreeSet::from([node(2), node(3)]));
        assert!(found(&all).faults.is_empty());
        all[2].1.groups[0].impaired = true;
        assert_eq!(successors(&all), BTreeSet::from([node(2)]));
        assert_eq!(found(&all).faults, BTreeSet::from([Fault::Replica(GROUP, node(3))]));
        for other in [(1, 2_000), (0, 5_000), (3, 5_000)] {
            assert!(!successors(&loads(&[(1, 5_000), other, (1, 5_000)])).contains(&node(2)), "{other:?}");
        }
        assert_eq!(successors(&loads(&[(1, 5_000)])), BTreeSet::new(), "the others don't answer");
        for leaders in [[(1, 5), (2, 5)], [(0, 5), (0, 5)]] {
            assert_eq!(found(&loads(&leaders)).faults, BTreeSet::from([Fault::NoLeader(GROUP)]));
        }
    }

    #[test]
    fn the_cluster_is_calm_once_nothing_has_changed_for_a_while() {
        let mut observations = Observations::default();
        let began = Instant::now();
        let well = found(&loads(&[(1, 5), (1, 5), (1, 5)]));
        let mut is_calm = |found: &Leaderships, after: Duration| observations.is_calm(found, began + after);
        assert!(!is_calm(&well, Duration::ZERO));
        assert!(!is_calm(&well, CALM / 2));
        assert!(is_calm(&well, CALM));
        // Node 3 restarts, and node 2 leads afterwards.
        let without_3 = found(&loads(&[(1, 5), (1, 5)]));
        assert!(!is_calm(&without_3, CALM));
        let other = found(&loads(&[(2, 5), (2, 5), (2, 5)]));
        assert!(!is_calm(&other, CALM * 3 / 2));
        assert!(!is_calm(&other, CALM * 2));
        assert!(is_calm(&other, CALM * 5 / 2));
        // Node 3 doesn't come back.
        assert!(!is_calm(&without_3, CALM * 3));
        assert!(!is_calm(&without_3, CALM * 5));
        assert!(is_calm(&without_3, CALM * 3 + PERMANENT));
    }

    #[test]
    fn a_transfer_of_its_own_is_no_change_and_a_failed_one_is_not_repeated_soon() {
        let mut observations = Observations::default();
        let began = Instant::now();
        let before = found(&loads(&[(1, 5), (1, 5), (1, 5)]));
        observations.is_calm(&before, began);
        observations.transferred(LeaderTransfer { group: GROUP, from: node(1), to: node(2) });
        let after = found(&loads(&[(2, 5), (2, 5), (2, 5)]));
        assert!(observations.is_calm(&after, began + CALM));

        let successors =
            |found: &GroupLeadership| found.successors.iter().map(|node| node.0).collect::<Vec<_>>();
        let look = |observations: &Observations, at: Instant| {
            let mut groups = after.groups.clone();
            observations.exclude_failed(&mut groups, at);
            (successors(&groups[0]), groups[0].stays)
        };
        assert_eq!(look(&observations, began), (vec![1, 3], false));
        let failed = LeaderTransfer { group: GROUP, from: node(2), to: node(3) };
        observations.failed(failed, began);
        assert_eq!(look(&observations, began), (vec![1], true));
        assert_eq!(
            look(&observations, began + RETRY_AFTER),
            (vec![1, 3], true),
            "a drained node may try again"
        );
        assert_eq!(look(&observations, began + 2 * RETRY_AFTER), (vec![1, 3], false));
        observations.failed(failed, began);
        assert_eq!(
            look(&observations, began + 2 * RETRY_AFTER),
            (vec![1, 3], true),
            "the second time it takes longer"
        );
        observations.transferred(failed);
        assert_eq!(look(&observations, began), (vec![1, 3], false));
    }
}
