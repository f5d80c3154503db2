//! Tests of the live trace, in virtual time.

use std::time::Duration;

use paxos::ids::NodeId;
use paxos::rsm::concerns::RequestSummary;
use paxos::trace::Event;
use runtime::api::{TraceLine, TraceReader};
use runtime::options::Bounds;

use crate::cluster::{Cluster, GROUP};
use crate::journal::id_of;

/// Returns the lines of the group until one fits, which is the last of them.
async fn until(trace: &mut TraceReader, fits: impl Fn(&Event) -> bool) -> Vec<TraceLine> {
    let mut lines: Vec<TraceLine> = Vec::new();
    while !lines.last().is_some_and(|line| fits(&line.event)) {
        let next = tokio::time::timeout(Duration::from_secs(10), trace.next()).await;
        let line = next.unwrap_or_else(|_| panic!("it isn't there: {lines:#?}")).unwrap();
        lines.extend((line.group == GROUP).then_some(line));
    }
    lines
}

#[tokio::test]
async fn a_write_is_traced_from_the_proposal_to_the_end() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    cluster.settle().await;
    let leader = cluster.leader().await;
    let mut trace = cluster.handle(leader).trace(true);
    cluster.write(2, 0).await;
    // The leader may learn that the entry is chosen before its own vote is durable.
    let vote = format!("<- n{leader} Accepted ");
    let lines = until(&mut trace, |event| event.to_string().starts_with(&vote)).await;
    let at = |part: &str| {
        let found = lines.iter().position(|line| line.to_string().contains(part));
        found.unwrap_or_else(|| panic!("no {part}: {lines:#?}"))
    };
    let own_vote = format!("g1 n{leader} after sync -> n{leader} Accepted ");
    let order = [at(" propose "), at(" -> "), at(" write Accepted "), at(&own_vote), at(&vote)];
    assert!(order.is_sorted(), "{lines:#?}");
    match &*lines[order[0]].event {
        Event::Proposed { requests, more_requests: 0, .. } => {
            let text = "store 2".to_string();
            assert_eq!(requests[..], [RequestSummary { id: Some(id_of(2)), text }]);
        }
        other => panic!("{other:?}"),
    }
    assert!(!lines.iter().any(|line| line.to_string().contains("Heartbeat")), "{lines:#?}");
    cluster.finish().await;
}

#[tokio::test]
async fn a_new_role_is_traced() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let next = cluster.leader().await % 3 + 1;
    let mut trace = cluster.handle(next).trace(false);
    cluster.handle(cluster.leader().await).transfer(GROUP, Some(NodeId(next))).await.unwrap();
    let lines = until(&mut trace, |event| matches!(event, Event::Role { name: "leader", .. })).await;
    let Event::Role { ballot, .. } = *lines.last().unwrap().event else { unreachable!() };
    assert_eq!(ballot.node, NodeId(next));
    let candidate = lines.iter().any(|line| line.to_string().contains(" role candidate b"));
    assert!(candidate, "{lines:#?}");
    cluster.finish().await;
}

#[tokio::test]
async fn the_last_election_outlasts_writes_and_heartbeats() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let old = cluster.leader().await;
    cluster.stop_node(old).await;
    for number in 2..50 {
        cluster.write(number, 0).await;
    }
    let leader = cluster.handle(cluster.leader().await);
    let past = leader.past_trace(Some(GROUP), 20, false).await.unwrap();
    let last = |part: &str| past.iter().rposition(|line| line.text.contains(part));
    let order = [" PreVote ", " role candidate ", " write Promised ", " Promise ", " role leader "].map(last);
    assert!(order[0].is_some() && order.is_sorted(), "{past:#?}");
    assert!(last(" Prepare ").is_some(), "{past:#?}");
    assert_eq!(last("Heartbeat").or(last("Accept")), None, "{past:#?}");

    let with_slots = leader.past_trace(None, 3, true).await.unwrap();
    assert_eq!(with_slots.len(), 3);
    assert!(with_slots.iter().any(|line| line.text.ends_with(" applied")), "{with_slots:#?}");
    cluster.finish().await;
}
