//! Describes catch-ups, and the links and queues that hold up writes.

use serde_json::{Value as Json, json};
use wire::v1::{CatchUp, CatchUpPhase, ReplicaStatus, StatusResponse};
use wire::v2::Overload;

use crate::admin::names::group_name;
use crate::output::{human_bytes, plural};

/// A queue is long if its oldest write has waited this long, in ms.
const LONG_QUEUE_MS: u64 = 250;

/// Returns the warnings about one node.
pub(super) fn warnings(status: &StatusResponse) -> impl Iterator<Item = String> {
    let links = status.saturated_links.iter().map(|link| {
        let queued = human_bytes(link.queued_bytes);
        format!("the link from n{} to n{} is saturated: {queued} wait to be sent", status.node, link.peer)
    });
    status.replicas.iter().flat_map(|replica| replica_warnings(status.node, replica)).chain(links)
}

pub(super) fn overload_warning(node: &str, overload: &Overload) -> String {
    let writes = plural(overload.refused_writes, "write");
    format!("{} is overloaded: {node} has refused {writes} as BUSY", group_name(overload.group))
}

fn replica_warnings(node: u32, replica: &ReplicaStatus) -> Vec<String> {
    let group = group_name(replica.group);
    let mut warnings = Vec::new();
    if let Some(catch_up) = &replica.catch_up {
        warnings.push(format!("n{node} is catching up in {group}: {}", progress(catch_up)));
    }
    if replica.not_gaining {
        warnings.push(format!(
            "n{node} isn't gaining on the leader of {group}: check its disk, its network and its source"
        ));
    }
    if let Some(slowdown) = replica.slowdown.filter(|slowdown| slowdown.bytes_per_s == 0) {
        let node = slowdown.node;
        warnings.push(format!(
            "writes to {group} wait for a backup or snapshot to end: n{node} is out of memory"
        ));
    } else if let Some(slowdown) = replica.slowdown {
        let rate = human_bytes(slowdown.bytes_per_s);
        let end = if slowdown.for_memory { "has freed memory" } else { "has caught up" };
        warnings.push(format!("writes to {group} are limited to {rate}/s until n{} {end}", slowdown.node));
    }
    if replica.queue_wait_ms >= LONG_QUEUE_MS {
        let writes = plural(replica.queued_requests, "write");
        let ms = replica.queue_wait_ms;
        warnings.push(format!("{group} has a long queue on n{node}: {writes}, waiting for up to {ms} ms"));
    }
    warnings
}

fn progress(catch_up: &CatchUp) -> String {
    let done = human_bytes(catch_up.done_bytes);
    let total = human_bytes(catch_up.total_bytes.max(catch_up.done_bytes));
    match catch_up.phase() {
        CatchUpPhase::Waiting => "waiting for its turn to fetch a snapshot".to_owned(),
        CatchUpPhase::Receiving => {
            format!("receiving a snapshot from n{}, {done} of about {total}", catch_up.source)
        }
        CatchUpPhase::Loading => format!("loading the snapshot, {done} of {total}"),
        CatchUpPhase::Replaying | CatchUpPhase::Done => format!("replaying the log, {done} so far"),
    }
}

pub(super) fn catch_up_json(catch_up: &CatchUp) -> Json {
    let phase = match catch_up.phase() {
        CatchUpPhase::Waiting => "waiting",
        CatchUpPhase::Receiving => "receiving",
        CatchUpPhase::Loading => "loading",
        CatchUpPhase::Replaying | CatchUpPhase::Done => "replaying",
    };
    let total_bytes = (catch_up.total_bytes > 0).then_some(catch_up.total_bytes);
    json!({ "phase": phase, "done_bytes": catch_up.done_bytes, "total_bytes": total_bytes })
}

#[cfg(test)]
mod tests {
    use wire::v1::{SaturatedLink, Slowdown};

    use super::*;

    #[test]
    fn each_bottleneck_is_named_with_its_node() {
        let phase = CatchUpPhase::Receiving.into();
        let catch_up = CatchUp { phase, source: 2, done_bytes: 100, total_bytes: 400, ..CatchUp::default() };
        let follower =
            ReplicaStatus { group: 1, catch_up: Some(catch_up), not_gaining: true, ..Default::default() };
        let slowdown = Some(Slowdown { node: 3, bytes_per_s: 500, for_memory: false });
        let leader = ReplicaStatus {
            group: 2,
            slowdown,
            queued_requests: 9,
            queue_wait_ms: 300,
            ..Default::default()
        };
        let status = StatusResponse {
            node: 1,
            replicas: vec![ReplicaStatus::default(), follower, leader],
            saturated_links: vec![SaturatedLink { peer: 3, queued_bytes: 700 }],
            ..StatusResponse::default()
        };
        let expected = [
            "n1 is catching up in group 1: receiving a snapshot from n2, 100 B of about 400 B",
            "n1 isn't gaining on the leader of group 1: check its disk, its network and its source",
            "writes to group 2 are limited to 500 B/s until n3 has caught up",
            "group 2 has a long queue on n1: 9 writes, waiting for up to 300 ms",
            "the link from n1 to n3 is saturated: 700 B wait to be sent",
        ];
        assert_eq!(warnings(&status).collect::<Vec<_>>(), expected);
    }
}
