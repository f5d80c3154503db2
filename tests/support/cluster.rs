//! Helpers for tests that use a [`TestCluster`].
//!
//! A scenario with time limits runs twice. The simulated run asserts the limits, because virtual time doesn't depend
//! on the machine. The run on processes asserts everything else.

use std::time::Duration;

use client::{Client, ClientOptions};
use kvserver::config::Config;
use testcluster::{Builder, Mode, TestCluster};
use tokio::time::{Instant, sleep};
use wire::v1::TransferLeaderRequest;

use crate::nodes::TIMEOUT;

/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of a cluster of `kvserver` processes.
pub fn on_processes() -> Builder {
    let builder = TestCluster::builder().mode(Mode::Process).binary(crate::binaries().join("kvserver"));
    builder.seed(1).timeout(TIMEOUT)
}

/// Options of a simulated cluster.
pub fn simulated() -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(1).timeout(TIMEOUT)
}

/// Makes the timeouts of elections so long that a large value doesn't cost a leader its lease on a busy machine.
pub fn long_leases(config: &mut Config) {
    let limits = &mut config.limits;
    limits.check_quorum_us = 2_000_000;
    limits.lease_us = 2_000_000;
    limits.election_min_us = 2_000_000;
    limits.election_max_us = 3_000_000;
    limits.transfer_us = 2_000_000;
}

/// Connects a client with this timeout for each operation.
///
/// # Panics
/// If no node answers.
pub async fn connect(cluster: &TestCluster, timeout: Duration) -> Client {
    let options = ClientOptions { timeout, ..ClientOptions::default() };
    cluster.client_with(options).await.expect("the cluster serves")
}

/// Prints a duration. If the cluster is simulated, asserts that it is below a limit.
///
/// # Panics
/// If it isn't.
#[track_caller]
pub fn assert_virtual_time(cluster: &TestCluster, what: &str, took: Duration, limit: Duration) {
    println!("{what}: {took:?}");
    assert!(cluster.mode() != Mode::Sim || took < limit, "P10: {what}: {took:?}, not below {limit:?}");
}

/// Waits until a condition holds.
///
/// # Panics
/// If it doesn't in time.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Transfers the leadership of a group to this node.
///
/// # Panics
/// If the node doesn't lead in time.
pub async fn lead(cluster: &TestCluster, group: u32, node: u32) {
    let began = Instant::now();
    loop {
        let leader = cluster.wait().leader(group).await.expect("the group has a leader");
        if leader == node {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "node {node} doesn't become the leader of group {group}");
        let address = &cluster.endpoints()[leader as usize - 1];
        let mut admin = client::admin(address, TIMEOUT, cluster.access()).await.expect("the leader runs");
        let _refused_if_deposed = admin.transfer_leader(TransferLeaderRequest { group, to: node }).await;
        sleep(POLL_INTERVAL).await;
    }
}
