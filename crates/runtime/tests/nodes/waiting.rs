//! Tests of delayed replies, reads of locked data, pending replies of a group, and nodes without load. In virtual time.

use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use runtime::api::{CallResult, ReadConsistency, RefusedReason, TraceReader};
use runtime::options::Bounds;

use crate::cluster::{Cluster, GROUP, TIMEOUT, ask, begin};
use crate::journal::{HOLD, Journal, RELEASE, WITHHOLD, read, write};

fn replied(result: CallResult<Journal>) -> usize {
    match result {
        CallResult::Reply(reply) => reply,
        CallResult::Found(_) | CallResult::Refused(_) => panic!("not a reply"),
    }
}

fn found(result: CallResult<Journal>) -> Vec<u64> {
    match result {
        CallResult::Found(entries) => entries,
        CallResult::Reply(_) | CallResult::Refused(_) => panic!("not found"),
    }
}

fn refused(result: CallResult<Journal>) -> RefusedReason {
    match result {
        CallResult::Refused(refused) => refused.reason,
        CallResult::Found(_) | CallResult::Reply(_) => panic!("not refused"),
    }
}

#[tokio::test]
async fn retries_of_a_waiting_request_share_its_entry_and_are_limited() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let leader = cluster.handle(cluster.leader().await);
    let mut attempts = vec![begin(leader, GROUP, write(5, &[HOLD]))];
    leader.due().await;
    attempts.extend((0..65).map(|_| begin(leader, GROUP, write(5, &[HOLD]))));
    assert_eq!(replied(ask(leader, GROUP, write(6, &[RELEASE])).await), 3);
    assert_eq!(leader.take_due(), [(GROUP, 5)], "it was applied once");
    let (_, displaced) = attempts.remove(1).recv().await.unwrap();
    assert!(matches!(displaced, CallResult::Refused(refused) if refused.outcome_unknown));
    for mut attempt in attempts {
        assert_eq!(replied(attempt.recv().await.unwrap().1), 3);
    }
    cluster.finish().await;
}

#[tokio::test]
async fn different_requests_under_one_id_get_the_replies_of_their_own_entries() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let leader = cluster.handle(cluster.leader().await);
    let mut first = begin(leader, GROUP, write(5, &[HOLD]));
    let mut second = begin(leader, GROUP, write(5, &[HOLD, 0]));
    assert_eq!(replied(ask(leader, GROUP, write(6, &[RELEASE])).await), 3);
    assert_eq!(replied(first.recv().await.unwrap().1), 3);
    assert!(second.try_recv().is_err(), "its entry isn't answered yet");
    assert_eq!(replied(ask(leader, GROUP, write(7, &[RELEASE])).await), 4);
    assert_eq!(replied(second.recv().await.unwrap().1), 4);
    cluster.finish().await;
}

#[tokio::test]
async fn reads_of_locked_data_wait_for_the_unlock() {
    let cluster = Cluster::simulated(Bounds { queue_requests: 3, ..Bounds::default() }).await;
    cluster.write(1, 0).await;
    let leader = cluster.handle(cluster.leader().await);
    let mut held = begin(leader, GROUP, write(2, &[HOLD]));
    leader.due().await;
    let mut by_round = begin(leader, GROUP, read(ReadConsistency::Quorum));
    let mut by_lease = begin(leader, GROUP, read(ReadConsistency::Lease));
    assert_eq!(found(ask(leader, GROUP, read(ReadConsistency::Stale)).await), [1, 2], "never waits");
    // This request is applied, but doesn't unlock anything.
    assert_eq!(replied(ask(leader, GROUP, write(3, &[])).await), 3);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(by_round.try_recv().is_err(), "it is locked");
    assert!(by_lease.try_recv().is_err(), "it is locked");
    let mut third = begin(leader, GROUP, read(ReadConsistency::Quorum));
    tokio::time::sleep(Duration::from_millis(200)).await;
    let over = ask(leader, GROUP, read(ReadConsistency::Quorum)).await;
    assert_eq!(refused(over), RefusedReason::Busy, "as many wait as may");
    assert_eq!(replied(ask(leader, GROUP, write(4, &[RELEASE])).await), 4);
    for answer in [&mut by_round, &mut by_lease, &mut third] {
        assert_eq!(found(answer.recv().await.unwrap().1), [1, 2, 3, 4]);
    }
    assert_eq!(replied(held.recv().await.unwrap().1), 4);
    cluster.finish().await;
}

#[tokio::test]
async fn a_blocked_read_is_refused_when_another_node_leads_or_this_one_stops() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let id = cluster.leader().await;
    let leader = cluster.handle(id);
    let mut held = begin(leader, GROUP, write(2, &[HOLD]));
    leader.due().await;
    let mut blocked = begin(leader, GROUP, read(ReadConsistency::Quorum));
    assert_eq!(replied(ask(leader, GROUP, write(3, &[])).await), 3);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(blocked.try_recv().is_err());
    leader.transfer(GROUP, Some(NodeId(id % 3 + 1))).await.unwrap();
    assert_eq!(refused(blocked.recv().await.unwrap().1), RefusedReason::NotLeader);
    match held.recv().await.unwrap().1 {
        CallResult::Refused(refused) => assert!(refused.outcome_unknown),
        CallResult::Found(_) | CallResult::Reply(_) => panic!("nobody released it"),
    }
    cluster.write(4, 0).await;
    let id = cluster.leader().await;
    let mut blocked = begin(cluster.handle(id), GROUP, read(ReadConsistency::Quorum));
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(blocked.try_recv().is_err());
    cluster.stop_node(id).await;
    refused(blocked.recv().await.unwrap().1);
    cluster.finish().await;
}

#[tokio::test]
async fn a_read_is_never_confirmed_by_a_round_that_began_before_it() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let id = cluster.leader().await;
    let leader = cluster.handle(id);
    let followers = [id % 3 + 1, (id + 1) % 3 + 1];
    let clog_requests = |is_clogged| followers.map(|to| cluster.world().clog(id, to, is_clogged));
    let clog_answers = |is_clogged| followers.map(|from| cluster.world().clog(from, id, is_clogged));
    // Longer than a round trip, and far shorter than the leader's quorum check.
    let pause = || tokio::time::sleep(Duration::from_millis(15));
    for earlier_reads in 1..=5 {
        // Each read begins a round if it may. The followers answer, but their answers are delayed.
        clog_answers(true);
        let mut earlier = Vec::new();
        for _ in 0..earlier_reads {
            earlier.push(begin(leader, GROUP, read(ReadConsistency::Quorum)));
            pause().await;
        }
        // No follower hears from the leader after the last read has begun.
        clog_requests(true);
        let mut last = begin(leader, GROUP, read(ReadConsistency::Quorum));
        pause().await;
        assert!(earlier[0].is_empty(), "the first round is still in progress");
        clog_answers(false);
        pause().await;
        assert!(!earlier[0].is_empty(), "the delayed answers have arrived");
        assert!(last.is_empty(), "confirmed by the round of one of {earlier_reads} earlier reads");
        clog_requests(false);
        assert_eq!(found(last.recv().await.unwrap().1), [1]);
        pause().await;
    }
    cluster.finish().await;
}

#[tokio::test]
async fn an_applied_write_whose_reply_is_withheld_is_never_refused_as_not_executed() {
    for ending in ["transfer", "lost quorum", "stop"] {
        let mut cluster = Cluster::simulated(Bounds::default()).await;
        cluster.write(1, 0).await;
        let id = cluster.leader().await;
        let followers = [id % 3 + 1, (id + 1) % 3 + 1];
        let attempts = [(); 2].map(|()| begin(cluster.handle(id), GROUP, write(WITHHOLD, &[])));
        let is_applied = async || cluster.read(ReadConsistency::Quorum).await == [1, WITHHOLD];
        cluster.until("the write isn't applied", is_applied).await;
        assert!(attempts.iter().all(|attempt| attempt.is_empty()), "the reply is withheld");
        match ending {
            "transfer" => {
                cluster.handle(id).transfer(GROUP, Some(NodeId(followers[0]))).await.unwrap();
            }
            "lost quorum" => followers.into_iter().for_each(|follower| cluster.crash_node(follower)),
            _ => cluster.stop_node(id).await,
        }
        for mut attempt in attempts {
            let answer = tokio::time::timeout(TIMEOUT, attempt.recv()).await.expect("the write hangs");
            let Some((_, CallResult::Refused(refused))) = answer else { panic!("{ending}: not refused") };
            assert!(refused.outcome_unknown, "{ending}: the write was executed");
        }
        cluster.finish().await;
    }
}

#[tokio::test]
async fn due_work_is_reported_once_and_only_by_the_leader() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    let leader = cluster.leader().await;
    let handle = cluster.handle(leader);
    for number in 2..5 {
        let _answered_later = begin(handle, GROUP, write(number, &[HOLD]));
    }
    let mut due = Vec::new();
    while due.len() < 3 {
        handle.due().await;
        due.extend(handle.take_due());
    }
    assert_eq!(due, [(GROUP, 2), (GROUP, 3), (GROUP, 4)]);
    cluster.settle().await;
    for id in 1..=3 {
        assert!(cluster.handle(id).take_due().is_empty(), "reported once, by the leader");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_burst_of_reads_is_answered_even_during_shutdown() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    cluster.settle().await;
    // The node has no other work to finish when it stops.
    let follower = cluster.leader().await % 3 + 1;
    let handle = cluster.handle(follower).clone();
    let reads = || (0..1000).map(|_| begin(&handle, GROUP, read(ReadConsistency::Stale))).collect::<Vec<_>>();
    for mut answer in reads() {
        assert_eq!(found(answer.recv().await.unwrap().1), [1]);
    }
    let last = reads();
    cluster.stop_node(follower).await;
    for mut answer in last {
        let answered = tokio::time::timeout(Duration::from_secs(10), answer.recv()).await;
        let (_, result) = answered.expect("each is answered").unwrap();
        assert!(matches!(result, CallResult::Found(_) | CallResult::Refused(_)));
    }
    let late = ask(&handle, GROUP, read(ReadConsistency::Stale)).await;
    assert_eq!(refused(late), RefusedReason::Stopping);
    cluster.finish().await;
}

#[tokio::test]
async fn a_notification_comes_when_something_is_applied_and_not_without_a_cause() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    cluster.settle().await;
    let follower = cluster.handle(cluster.leader().await % 3 + 1);
    let is_compared = async || follower.may_supply(GroupId(0)) && follower.may_supply(GROUP);
    cluster.until("no first comparison", is_compared).await;
    let mut updates = follower.updates();
    let idle = tokio::time::timeout(Duration::from_secs(1), updates.changed()).await;
    assert!(idle.is_err(), "heartbeats cause no notification");
    cluster.write(2, 0).await;
    let notified = tokio::time::timeout(Duration::from_secs(10), updates.changed()).await;
    notified.expect("a follower has applied it").unwrap();
    cluster.finish().await;
}

/// Otherwise a node would wake up all others once for each group that it leads.
#[tokio::test]
async fn heartbeats_of_all_groups_go_out_together() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    let leads = async |group, node| {
        let at = cluster.leader_of(group).await;
        let _refused_if_deposed = cluster.handle(at).transfer(group, Some(NodeId(node))).await;
        cluster.leader_of(group).await == node
    };
    // Groups that were elected together may send heartbeats at the same time by chance.
    cluster.until("n2 doesn't lead", async || leads(GroupId(0), 2).await).await;
    let both = async || leads(GROUP, 1).await && leads(GroupId(0), 1).await;
    cluster.until("n1 doesn't lead both", both).await;
    let pairs = ten_pairs_of_heartbeats(cluster.handle(1).trace(false));
    tokio::time::timeout(Duration::from_secs(1), pairs).await.expect("they go together");
    cluster.finish().await;
}

/// Returns after ten consecutive pairs of heartbeats, each with no message received between the two.
async fn ten_pairs_of_heartbeats(mut trace: TraceReader) {
    let mut beats = 0;
    let mut in_a_row = 0;
    while in_a_row < 10 {
        let line = trace.next().await.unwrap().to_string();
        if line.contains("expired Heartbeat") {
            beats += 1;
        } else if line.contains("<-") && beats > 0 {
            in_a_row = if beats == 2 { in_a_row + 1 } else { 0 };
            beats = 0;
        }
    }
}
