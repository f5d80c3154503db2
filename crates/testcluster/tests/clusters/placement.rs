//! Simulated clusters replace lost nodes and spread their replicas by themselves.

use std::time::Duration;

use client::{ErrorKind, Shardmaster};
use kvserver::config::Config;
use testcluster::{Error, Mode, TestCluster};
use tokio::time::{Instant, sleep};

/// The time after which these clusters act, and a time in which they would certainly have done so.
const AFTER_US: u64 = 8_000_000;
const LONG: Duration = Duration::from_secs(16);

async fn start(replicas: u32, spares: u32, configure: fn(&mut Config)) -> (TestCluster, Shardmaster) {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(26).replicas(replicas).spares(spares);
    let cluster = builder.configure(configure).start().await.unwrap();
    let master = cluster.client().await.unwrap().shardmaster();
    // Lets all nodes connect to each other.
    sleep(Duration::from_secs(1)).await;
    (cluster, master)
}

/// The voters of each group, such as `123 124`. A group that is changing has a `*`.
pub(crate) async fn members(master: &Shardmaster) -> String {
    let groups = master.members().await.unwrap().groups.into_iter().map(|group| {
        group.voters.iter().map(u32::to_string).collect::<String>() + if group.settled { "" } else { "*" }
    });
    groups.collect::<Vec<_>>().join(" ")
}

pub(crate) async fn await_members(master: &Shardmaster, expected: &str) {
    let began = Instant::now();
    while members(master).await != expected {
        assert!(began.elapsed() < 4 * LONG, "not {expected}: {:#?}", master.members().await);
        sleep(Duration::from_millis(500)).await;
    }
}

/// Like `await_members`, while clients work. They must not notice anything.
pub(crate) async fn work_until(cluster: &TestCluster, master: &Shardmaster, expected: &str) {
    let workload = cluster.workload().clients(2).operations(u64::MAX).pause(Duration::from_millis(200));
    let changed = async {
        await_members(master, expected).await;
        Ok::<(), Error>(())
    };
    let ((), summary) = workload.during(changed).await.unwrap();
    assert!(summary.done > 0, "{summary:?}");
    assert!(summary.failed.is_empty(), "{summary:?}");
    cluster.check().history().await.unwrap();
}

#[tokio::test]
#[ignore = "slow: waits for two replacements"]
async fn a_lost_node_is_replaced_after_the_stated_time_and_returns_as_a_spare() {
    let (cluster, master) = start(3, 1, |config| config.replace_after_us = AFTER_US).await;
    let lost = cluster.crash(1).await.unwrap();
    sleep(Duration::from_secs(7)).await;
    assert_eq!(members(&master).await, "123 123 123");
    let waiting = master.members().await.unwrap().waiting;
    assert!(waiting[0].starts_with("n1 is silent: its replacement is due in"), "{waiting:?}");
    work_until(&cluster, &master, "234 234 234").await;

    lost.heal().await.unwrap();
    let _lost = cluster.crash(2).await.unwrap();
    work_until(&cluster, &master, "134 134 134").await;
}

#[tokio::test]
#[ignore = "slow: simulates half a minute"]
async fn a_drained_or_reachable_node_is_not_replaced() {
    let (cluster, master) = start(3, 1, |config| config.replace_after_us = AFTER_US).await;
    let planner = cluster.wait().leader(0).await.unwrap();
    let other = planner % 3 + 1;
    master.join(3, &[other, 4], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let before = members(&master).await;
    let cut =
        cluster.sever(planner, if cluster.wait().leader(3).await.unwrap() == 4 { other } else { 4 }).await;
    sleep(LONG).await;
    cut.unwrap().heal().await.unwrap();
    assert_eq!(members(&master).await, before);

    master.drain(other, true, false).await.unwrap();
    let _down = cluster.crash(other).await.unwrap();
    sleep(LONG).await;
    assert_eq!(members(&master).await, before);
    let waiting = master.members().await.unwrap().waiting;
    assert_eq!(waiting, [format!("n{other} is silent, but isn't replaced: it is drained")]);
}

#[tokio::test]
async fn one_node_grows_to_three_zones() {
    let (cluster, master) = start(1, 3, |config| {
        config.spread_after_us = AFTER_US;
        config.zone = ["a", "b", "c", "c"][config.node as usize - 1].to_string();
    })
    .await;
    work_until(&cluster, &master, "123 124 123").await;
    let _lost = cluster.crash(1).await.unwrap();
    cluster.client().await.unwrap().put(b"k", b"v").await.unwrap();
}

#[tokio::test]
#[ignore = "slow: waits until replicas are spread"]
async fn a_new_node_gets_work_but_not_from_groups_whose_members_were_chosen() {
    let (cluster, master) = start(3, 1, |config| config.spread_after_us = AFTER_US).await;
    master.pin(0, true).await.unwrap();
    master.change_members(1, &[], &[3], false).await.unwrap();
    work_until(&cluster, &master, "123 12 234").await;
    sleep(LONG).await;
    assert_eq!(members(&master).await, "123 12 234");
    master.pin(1, false).await.unwrap();
    work_until(&cluster, &master, "123 124 234").await;
}

#[tokio::test]
async fn a_node_is_removed_only_if_others_can_take_its_replicas() {
    let (cluster, master) = start(3, 1, |_| ()).await;
    let planned = master.remove_node(1, true).await.unwrap().groups;
    assert_eq!(planned.len(), 3, "{planned:?}");
    assert!(planned.iter().all(|group| group.desired == [2, 3, 4]), "{planned:?}");
    assert_eq!(members(&master).await, "123 123 123");
    for _ in 0..2 {
        assert_eq!(master.remove_node(1, false).await.unwrap().groups.len(), 3);
    }
    work_until(&cluster, &master, "234 234 234").await;
    assert_eq!(master.nodes().await.unwrap().nodes.len(), 3);
    assert!(master.remove_node(1, false).await.unwrap().groups.is_empty());
    for (node, reason) in [(2, "no node can take the place of n2 in the shardmaster's"), (9, "node 9 hasn't")]
    {
        let refused = master.remove_node(node, false).await.unwrap_err();
        assert_eq!(refused.kind, ErrorKind::Precondition, "{refused}");
        assert!(refused.message.contains(reason), "{refused}");
    }
}

#[tokio::test]
async fn a_leaving_group_without_a_majority_does_not_prevent_a_replacement() {
    let (cluster, master) = start(3, 1, |_| ()).await;
    master.join(3, &[2, 3], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let _lost = cluster.crash(3).await.unwrap();
    master.leave(3, false).await.unwrap();
    let refused = master.remove_node(2, true).await.unwrap_err();
    assert!(refused.message.contains("group 3 is leaving, and needs n2"), "{refused}");
    let refused = master.remove_node(3, true).await.unwrap_err();
    assert!(refused.message.contains("needs n3"), "its data may be the only copy: {refused}");
    assert_eq!(master.replace_node(3, 4, false).await.unwrap().groups.len(), 3);
    await_members(&master, "124 124 124 23").await;
}

#[tokio::test]
async fn no_replacement_is_due_once_an_operator_has_replaced_the_node() {
    let (cluster, master) = start(3, 1, |_| {}).await;
    let _lost = cluster.crash(1).await.unwrap();
    sleep(Duration::from_secs(7)).await;
    let is_announced =
        async || master.members().await.unwrap().waiting.iter().any(|note| note.starts_with("n1 "));
    assert!(is_announced().await);
    master.replace_node(1, 4, false).await.unwrap();
    assert!(!is_announced().await);
}
