//! The end of a run, after the last fault. The clients finish, the cluster comes to rest, and every key is
//! read once more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use history::Outcome;
use shardmaster::ids::SHARDMASTER;
use tokio::time::{sleep, timeout};

use super::clients::Clients;
use super::cluster::Cluster;
use crate::observation::{Ending, Observation};
use crate::observer::RunObserver;

/// Maximum time until the clients have finished.
pub(super) const WORK: Duration = Duration::from_secs(300);
/// If no entry was chosen for this time, all nodes know of the last one.
const QUIET: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Ends the run and returns its results.
pub(super) async fn reach(cluster: &Arc<Cluster>, mut clients: Clients, healed_us: u64) -> Ending {
    clients.finish(WORK).await;
    cluster.ordered().await;
    let idle_us = cluster.now_us();
    let rest = rest(cluster, idle_us).await;
    let contents = match &rest {
        Ok(_) => contents(cluster, &clients).await,
        // The reads may reveal a worse violation, but a cluster that is stuck would never answer them.
        Err(what) => timeout(cluster.bound(), contents(cluster, &clients)).await.unwrap_or_else(|_| {
            cluster.violated("P10", format!("no rest: {what}"));
            BTreeMap::new()
        }),
    };
    let rest = match rest {
        Ok(rest_us) => caught_up(cluster).await.map(|()| rest_us),
        Err(pending_work) => Err(pending_work),
    };
    let mut history = clients.recorder.history();
    history.operations.append(&mut clients.scanned.lock());
    history.operations.sort_by_key(|operation| operation.invoked);
    let calls = clients.calls.taken();
    let groups = cluster.observer.groups();
    let snapshots = clients.snapshots.reads();
    Ending {
        history,
        snapshots,
        contents,
        calls,
        groups,
        healed_us,
        idle_us,
        rest,
        bound_us: us(cluster.bound()),
    }
}

/// Waits until nothing is in progress and returns the time, or what is still in progress.
async fn rest(cluster: &Cluster, idle_us: u64) -> Result<u64, String> {
    let mut quiet_since = (cluster.observer.chosen(), cluster.now_us());
    loop {
        note_removed_groups(cluster).await;
        let now_us = cluster.now_us();
        let chosen = cluster.observer.chosen();
        if chosen != quiet_since.0 {
            quiet_since = (chosen, now_us);
        }
        let pending_work = match cluster.observer.pending_work() {
            Some(pending_work) => pending_work,
            None if now_us - quiet_since.1 < us(QUIET) => "entries are being chosen".to_string(),
            None => match (moves(cluster).await, members(cluster).await) {
                (None, None) => return Ok(cluster.now_us()),
                (Some(pending_work), _) | (None, Some(pending_work)) => pending_work,
            },
        };
        if now_us > idle_us + 2 * us(cluster.bound()) || cluster.observer.violation().is_some() {
            return Err(pending_work);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Tells the checkers of groups that the shardmaster has removed while they were silent. Their logs don't show that.
async fn note_removed_groups(cluster: &Cluster) -> Option<()> {
    let mut idle = cluster.observer.layout().groups;
    idle.retain(|at, group| {
        at.group != SHARDMASTER && !group.copies.keys().any(|shard| group.serves(*shard))
    });
    if idle.is_empty() {
        return None;
    }
    let present = cluster.client().await.ok()?.shardmaster().query(0).await.ok()?.groups;
    for group in idle.into_keys() {
        if !present.iter().any(|it| (it.id, it.generation) == (group.group.0, group.generation.0)) {
            cluster.observer.observe(&Observation::Lost { group });
        }
    }
    Some(())
}

/// Waits until a replica that was created while the keys were read has caught up, and so have the watchers.
/// The checker of P11 reports those that don't.
async fn caught_up(cluster: &Cluster) -> Result<(), String> {
    let began_us = cluster.now_us();
    while cluster.observer.pending_work().is_some() || cluster.observer.watchers_lag() {
        if cluster.now_us() > began_us + us(cluster.bound()) {
            return cluster.observer.pending_work().map_or(Ok(()), Err);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Describes a move that is still in progress.
async fn moves(cluster: &Cluster) -> Option<String> {
    let asked = async { cluster.client().await?.shardmaster().migrations().await };
    match asked.await {
        Ok(response) => response.migrations.first().map(|it| {
            format!("shard {} from {} to {}: {} {}", it.shard, it.from, it.to, it.state, it.reason)
        }),
        Err(error) => Some(format!("the shardmaster doesn't tell: {error}")),
    }
}

/// Describes a change of members that is still in progress.
async fn members(cluster: &Cluster) -> Option<String> {
    if !cluster.changes_members {
        return None;
    }
    let asked = async { cluster.client().await?.shardmaster().members().await };
    match asked.await {
        Ok(response) => response.groups.iter().find(|group| !group.settled).map(|group| {
            let id = group.group;
            let voters = &group.voters;
            let desired = &group.desired;
            format!("group {id} has members {voters:?} and should have {desired:?}: {}", group.progress)
        }),
        Err(error) => Some(format!("the shardmaster doesn't tell: {error}")),
    }
}

pub(super) async fn contents(cluster: &Arc<Cluster>, clients: &Clients) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut contents = BTreeMap::new();
    // A read that timed out under a rate would look like a missing key.
    let connecting =
        clients.calls.call(cluster, None, "auditor: connect".to_string(), cluster.client_within(WORK));
    let Some(auditor) = connecting.await else { return contents };
    let auditor = clients.recorder.wrap(auditor);
    for key in &clients.keys {
        let reading = auditor.get(key.as_bytes());
        let found =
            clients.calls.call(cluster, Some(auditor.client()), format!("auditor: get {key}"), reading).await;
        if let Some(Some(found)) = found {
            contents.insert(key.clone().into_bytes(), found.value);
        }
    }
    contents
}

/// Counts the operations.
pub(super) fn count(ending: &Ending, observer: &RunObserver) {
    let operations = &ending.history.operations;
    observer.count(|figures| {
        figures.operations += operations.len() as u64;
        let keys = |it: &history::Operation| it.txn.accesses().len();
        figures.transactions += operations.iter().filter(|it| keys(it) > 1).count() as u64;
        figures.unknown += operations.iter().filter(|it| it.outcome == Outcome::Unknown).count() as u64;
    });
}
