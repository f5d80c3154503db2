//! Lets hours pass after all clients have left. Then the groups must hold nothing but their data (P22).

use std::time::Duration;

use simulated::World;
use tokio::time::sleep;

use super::cluster::Cluster;
use crate::plan::SKIP_INTERVAL_MS;

/// The longest skip that counts in full as log time.
const SKIP: Duration = Duration::from_secs(120);
/// Maximum number of skips. Sessions need about 35. A changelog lasts ten minutes of led time, which a skip advances by
/// two seconds, or not at all if it causes an election.
const SKIPS_MAX: u32 = 1_000;

pub(super) async fn pass(world: &World, cluster: &Cluster) {
    cluster.observer.trace_line(|| "---- all clients have left".to_owned());
    let mut skips = 0;
    while let Some(leftovers) = cluster.observer.leftovers() {
        if cluster.observer.violation().is_some() {
            return;
        }
        if skips == SKIPS_MAX {
            return cluster.violated("P22", format!("long after the last client has left, {leftovers}"));
        }
        cluster.skip(world, SKIP);
        skips += 1;
        sleep(Duration::from_millis(SKIP_INTERVAL_MS)).await;
    }
}
