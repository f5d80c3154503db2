//! Tests of replicas whose states differ, mostly on simulated machines.

use std::cell::OnceCell;
use std::time::Duration;

use paxos::ids::{Generation, GroupId, NodeId, Slot};
use paxos::limits::Limits;
use paxos::replica::FIRST_SLOT;
use paxos::rsm::formats::Formats;
use runtime::api::{CallResult, Divergence, Health, LinkFaults, ReadConsistency, Refused, RefusedReason};
use runtime::hosting::TransferError;
use runtime::options::Bounds;
use runtime::salvage::{SalvagedGroup, Survivors};
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUP, ask};
use crate::journal::{DAMAGE, HOLD, Journal, read, write};

/// Long enough for a comparison, and for a dispute to be shown.
const COMPARED: Duration = Duration::from_secs(6);
const OTHER_GROUP: GroupId = GroupId(0);

/// Starts three nodes whose states are confirmed.
async fn start() -> Cluster {
    let cluster = Cluster::simulated(Bounds { checkpoint_log_bytes: 256 << 10, ..Bounds::default() }).await;
    cluster.write(1, 10).await;
    sleep(Duration::from_secs(2)).await;
    cluster
}

fn is_dispute(result: &CallResult<Journal>) -> bool {
    let reason = RefusedReason::Disputed(GROUP);
    matches!(result, CallResult::Refused(it) if *it == Refused { reason, outcome_unknown: false, ..*it })
}

impl Cluster {
    /// Writes the number 2. Each of these nodes also stores its wrong number.
    async fn damage(&self, wrong: &[(u32, u8)]) {
        let pairs = wrong.iter().flat_map(|(node, number)| [*node as u8, *number]);
        let request: Vec<u8> = [DAMAGE].into_iter().chain(pairs).collect();
        let result = ask(self.handle(self.leader().await), GROUP, write(2, &request)).await;
        assert!(matches!(result, CallResult::Reply(_)));
    }

    /// The leader and the two followers.
    async fn roles(&self) -> [u32; 3] {
        let leader = self.leader().await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    async fn is_outvoted(&self, node: u32) -> bool {
        self.replica(node, GROUP).await.is_some_and(|replica| replica.is_outvoted())
    }

    /// Checks that exactly these nodes are outvoted, and that all others are healthy.
    async fn expect_outvoted(&self, nodes: &[u32]) {
        sleep(COMPARED).await;
        for status in self.statuses().await {
            let is_named = nodes.contains(&status.node.0);
            assert_eq!(self.is_outvoted(status.node.0).await, is_named, "{status:#?}");
            assert_eq!(status.health, if is_named { Health::Diverged } else { Health::Ok });
            assert!(is_named || self.handle(status.node.0).may_supply(GROUP));
        }
    }

    async fn expect_dispute(&self, nodes: &[u32]) {
        sleep(COMPARED).await;
        for node in nodes {
            let divergence = self.replica(*node, GROUP).await.unwrap().divergence;
            assert!(matches!(divergence, Some(Divergence::Disputed { .. })), "n{node}: {divergence:?}");
            assert!(!self.handle(*node).may_supply(GROUP));
        }
    }

    /// Checks that the leader refuses every kind of call because of a dispute, and each of these nodes a stale read.
    async fn expect_refusals(&self, nodes: &[u32]) {
        let leader = self.leader().await;
        let calls = [read(ReadConsistency::Quorum), read(ReadConsistency::Lease), write(7, &[0; 10])];
        let stale_reads = nodes.iter().map(|node| (*node, read(ReadConsistency::Stale)));
        for (node, call) in calls.map(|call| (leader, call)).into_iter().chain(stale_reads) {
            assert!(is_dispute(&ask(self.handle(node), GROUP, call).await), "n{node} doesn't refuse");
        }
    }

    async fn refuses_stale_read(&self, node: u32) -> bool {
        matches!(ask(self.handle(node), GROUP, read(ReadConsistency::Stale)).await, CallResult::Refused(_))
    }

    /// Cuts the power of all nodes, and starts only this one.
    async fn restart_alone(&mut self, node: u32) {
        for id in 1..=3 {
            self.crash_node(id);
        }
        self.start_node(node).await;
    }

    /// Tries to change the members, which must not succeed.
    async fn fail_to_change_members(&self, number: u64, nodes: &[u32]) {
        assert!(tokio::time::timeout(COMPARED, self.change_members(number, nodes)).await.is_err());
    }
}

#[tokio::test]
async fn an_outvoted_leader_stops_only_in_its_group() {
    let mut cluster = start().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.damage(&[(leader, 99)]).await;
    cluster.expect_outvoted(&[leader]).await;
    assert!(cluster.refuses_stale_read(leader).await);
    assert_eq!(cluster.read(ReadConsistency::Lease).await, [1, 2]);

    cluster.stop_node(follower).await;
    cluster.write_to(OTHER_GROUP, 3, 10).await;
    assert!(tokio::time::timeout(COMPARED, cluster.write(3, 10)).await.is_err(), "it doesn't vote");
    cluster.finish().await;
}

#[tokio::test]
async fn the_checkpoint_of_an_outvoted_voter_lets_no_former_member_leave() {
    let mut cluster = start().await;
    let guest = cluster.add_guest().await;
    let report = cluster.move_group(1, &[1, 2, guest]).await;
    cluster.damage(&[(1, 99)]).await;
    cluster.until("n1 isn't outvoted", async || cluster.is_outvoted(1).await).await;
    cluster.machine(2).unwrap().limit_disk(Some(0));
    for _ in 0..2 {
        assert!(!cluster.dismiss_others(&report).await, "only one checkpoint has the right state");
        sleep(COMPARED).await;
    }
    assert!(cluster.replica(guest, GROUP).await.unwrap().checkpoint_end > report.membership.since);
    assert!(cluster.replica(3, GROUP).await.is_some());
    cluster.finish().await;
}

#[tokio::test]
async fn a_verdict_survives_a_crash_and_the_log_is_still_trimmed() {
    let mut cluster = start().await;
    cluster.damage(&[(1, 99)]).await;
    cluster.expect_outvoted(&[1]).await;
    cluster.restart_alone(1).await;
    assert!(cluster.is_outvoted(1).await);
    assert!(cluster.refuses_stale_read(1).await);

    cluster.start_node(2).await;
    cluster.start_node(3).await;
    for number in 0..200 {
        cluster.write_to(OTHER_GROUP, number, 20_000).await;
    }
    assert!(cluster.handle(1).status().await.unwrap().log_disk_bytes < 2 << 20);
    cluster.restart_all().await;
    cluster.expect_outvoted(&[1]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_verdict_on_a_full_disk_is_saved_later() {
    let mut cluster = start().await;
    let [_, follower, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(follower, 99)]).await;
    cluster.expect_dispute(&[follower]).await;
    cluster.machine(follower).unwrap().limit_disk(Some(0));
    cluster.start_node(absent).await;
    sleep(COMPARED).await;
    assert!(cluster.is_outvoted(follower).await);
    assert!(cluster.handle(follower).status().await.unwrap().condition.contains("P5"));

    cluster.machine(follower).unwrap().limit_disk(None);
    sleep(COMPARED).await;
    cluster.restart_alone(follower).await;
    assert!(cluster.is_outvoted(follower).await);
    cluster.finish().await;
}

#[tokio::test]
async fn an_old_verdict_doesnt_stop_a_replica_that_was_added_again() {
    let mut cluster = start().await;
    cluster.damage(&[(1, 99)]).await;
    cluster.expect_outvoted(&[1]).await;
    let path = cluster.dir(1).join("diverged");
    let verdict = cluster.machine(1).unwrap().disk().contents(&path);
    cluster.change_members(1, &[2, 3]).await;
    cluster.change_members(2, &[1, 2, 3]).await;
    cluster.expect_outvoted(&[]).await;

    cluster.crash_node(1);
    cluster.machine(1).unwrap().disk().put(&path, Some(verdict));
    cluster.start_node(1).await;
    cluster.expect_outvoted(&[]).await;
    cluster.settle().await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_restarted_replica_is_compared_before_a_stale_read() {
    let mut cluster = start().await;
    let [_, follower, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(follower, 99)]).await;
    cluster.write(3, 10).await;
    cluster.stop_node(follower).await;
    cluster.start_node(absent).await;
    sleep(COMPARED).await;
    cluster.start_node(follower).await;
    assert!(cluster.refuses_stale_read(follower).await);
    cluster.finish().await;
}

#[tokio::test]
async fn stale_reads_work_after_a_restart_without_peers() {
    let mut cluster = start().await;
    cluster.restart_alone(1).await;
    assert!(!cluster.refuses_stale_read(1).await);
    cluster.finish().await;
}

#[tokio::test]
async fn three_of_five_voters_outvote_two_that_agree() {
    let mut cluster = start().await;
    cluster.add_guest().await;
    cluster.add_guest().await;
    cluster.greet(4);
    cluster.change_members(1, &[1, 2, 3, 4, 5]).await;
    let leader = cluster.leader().await;
    cluster.damage(&[(leader, 99), (5, 99)]).await;
    cluster.expect_outvoted(&[leader, 5]).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2]);
    cluster.finish().await;
}

#[tokio::test]
async fn a_disputed_group_refuses_calls_until_the_third_voter_returns() {
    for is_leader_damaged in [true, false] {
        let mut cluster = start().await;
        let [leader, follower, absent] = cluster.roles().await;
        let damaged = if is_leader_damaged { leader } else { follower };
        cluster.stop_node(absent).await;
        cluster.damage(&[(damaged, 99)]).await;
        cluster.expect_dispute(&[leader, follower]).await;
        cluster.expect_refusals(&[leader, follower]).await;
        cluster.write_to(OTHER_GROUP, 3, 10).await;

        cluster.start_node(absent).await;
        cluster.expect_outvoted(&[damaged]).await;
        cluster.write(3, 10).await;
        assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2, 3]);
        cluster.finish().await;
    }
}

#[tokio::test]
async fn a_dispute_survives_crashes_until_a_majority_decides() {
    let mut cluster = start().await;
    let [right, damaged, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(damaged, 99)]).await;
    cluster.expect_dispute(&[right, damaged]).await;
    for node in [damaged, right, damaged] {
        cluster.restart_alone(node).await;
        assert!(is_dispute(&ask(cluster.handle(node), GROUP, read(ReadConsistency::Stale)).await));
        cluster.expect_dispute(&[node]).await;
    }
    cluster.start_node(right).await;
    cluster.expect_refusals(&[right, damaged]).await;

    cluster.crash_node(damaged);
    cluster.start_node(absent).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2]);
    sleep(COMPARED).await;
    cluster.restart_alone(right).await;
    assert!(!cluster.refuses_stale_read(right).await, "the dispute has ended for good");
    cluster.finish().await;
}

#[tokio::test]
async fn the_operator_ends_a_dispute_by_removing_its_file() {
    let mut cluster = start().await;
    let [right, lost, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    sleep(Duration::from_secs(60)).await;
    for number in 3..=12 {
        cluster.write(number, 20_000).await;
    }
    cluster.damage(&[(lost, 99)]).await;
    cluster.expect_dispute(&[right, lost]).await;
    cluster.restart_alone(right).await;
    cluster.start_node(absent).await;
    cluster.expect_dispute(&[right]).await;

    cluster.stop_node(right).await;
    cluster.machine(right).unwrap().disk().put(&cluster.dir(right).join("disputed"), None);
    cluster.start_node(right).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await.last(), Some(&2));
    cluster.finish().await;
}

#[tokio::test]
async fn a_read_that_waits_when_a_dispute_begins_gets_no_answer() {
    let mut cluster = start().await;
    let [leader, _, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(leader, 99)]).await;
    let handle = cluster.handle(leader);
    let (held, blocked) = tokio::join!(ask(handle, GROUP, write(3, &[HOLD])), async {
        sleep(Duration::from_millis(20)).await;
        ask(handle, GROUP, read(ReadConsistency::Quorum)).await
    });
    assert!(matches!(held, CallResult::Refused(refused) if refused.outcome_unknown));
    assert!(matches!(blocked, CallResult::Refused(refused) if !refused.outcome_unknown));
    cluster.finish().await;
}

#[tokio::test]
async fn a_damaged_follower_hardly_delays_the_calls_of_a_healthy_majority() {
    let cluster = start().await;
    let [leader, damaged, slow] = cluster.roles().await;
    // The damaged replica's hash arrives first.
    cluster
        .handle(slow)
        .set_faults(LinkFaults { slow: vec![(NodeId(leader), 150)], ..LinkFaults::default() });
    cluster.damage(&[(damaged, 99)]).await;
    let end = tokio::time::Instant::now() + COMPARED;
    while tokio::time::Instant::now() < end {
        let read = ask(cluster.handle(leader), GROUP, read(ReadConsistency::Lease));
        let result = tokio::time::timeout(Duration::from_millis(500), read).await.unwrap();
        assert!(!is_dispute(&result));
        sleep(Duration::from_millis(10)).await;
    }
    cluster.expect_outvoted(&[damaged]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn leadership_isnt_transferred_to_a_replica_that_differs() {
    let mut cluster = start().await;
    let [leader, follower, absent] = cluster.roles().await;
    let refusal = Err(TransferError::Diverged { group: GROUP, to: NodeId(follower) });
    cluster.stop_node(absent).await;
    cluster.damage(&[(follower, 99)]).await;
    cluster.expect_dispute(&[leader, follower]).await;
    assert_eq!(cluster.handle(leader).transfer(GROUP, Some(NodeId(follower))).await, refusal);
    assert_eq!(cluster.handle(leader).transfer(GROUP, None).await, refusal);

    cluster.start_node(absent).await;
    cluster.expect_outvoted(&[follower]).await;
    assert_eq!(cluster.handle(leader).transfer(GROUP, Some(NodeId(follower))).await, refusal);
    cluster.handle(leader).transfer(GROUP, None).await.unwrap();
    cluster.until("no handover", async || cluster.replica(absent, GROUP).await.unwrap().leads).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_stopping_leader_doesnt_hand_over_to_a_replica_that_differs() {
    let mut cluster = start().await;
    let [leader, follower, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(follower, 99)]).await;
    cluster.expect_dispute(&[leader, follower]).await;
    let before = cluster.replica(follower, GROUP).await.unwrap().promised;
    cluster.stop_node(leader).await;
    assert_eq!(cluster.replica(follower, GROUP).await.unwrap().promised, before);
    cluster.finish().await;
}

#[tokio::test]
async fn disputed_replicas_run_for_leader_late() {
    let mut cluster = start().await;
    let [leader, follower, absent] = cluster.roles().await;
    cluster.stop_node(absent).await;
    cluster.damage(&[(follower, 99)]).await;
    cluster.expect_dispute(&[leader, follower]).await;
    cluster.crash_node(leader);
    cluster.start_node(leader).await;
    let began = tokio::time::Instant::now();
    cluster.leader().await;
    assert!(began.elapsed() > 3 * Duration::from_micros(Limits::default().election_max_us));
    cluster.finish().await;
}

#[tokio::test]
async fn three_different_states_are_repaired_from_one() {
    let cluster = start().await;
    cluster.damage(&[(1, 98), (2, 99)]).await;
    cluster.expect_dispute(&[1, 2, 3]).await;
    cluster.change_members(1, &[3]).await;
    cluster.change_members(2, &[1, 2, 3]).await;
    cluster.expect_outvoted(&[]).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2]);
    cluster.finish().await;
}

#[tokio::test]
async fn a_disputed_state_isnt_copied() {
    let cluster = start().await;
    cluster.change_members(1, &[1, 2]).await;
    cluster.damage(&[(1, 99)]).await;
    cluster.expect_dispute(&[1, 2]).await;
    cluster.fail_to_change_members(2, &[1, 2, 3]).await;
    assert_eq!(cluster.replica(3, GROUP).await.unwrap().state_bytes, 0);
    cluster.expect_dispute(&[1, 2]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_copy_from_before_the_comparison_gets_no_vote() {
    let cluster = start().await;
    cluster.change_members(1, &[1, 2]).await;
    cluster.damage(&[(1, 99)]).await;
    cluster.fail_to_change_members(2, &[1, 2, 3]).await;
    assert!(cluster.replica(3, GROUP).await.unwrap().state_bytes > 0, "the test missed its moment");
    assert_eq!(cluster.replica(1, GROUP).await.unwrap().voters.len(), 2);
    cluster.expect_dispute(&[1, 2]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_standby_that_was_confirmed_before_a_dispute_gets_no_vote() {
    let cluster = start().await;
    cluster.change_members(1, &[1, 2]).await;
    let leader = cluster.leader().await;
    cluster.step_members(Some(cluster.desired(2, &[1, 2, 3]))).await.unwrap();
    sleep(COMPARED).await;
    cluster.join(NodeId(3), &cluster.step_members(None).await.unwrap()).await;
    sleep(COMPARED).await;
    cluster.damage(&[(leader, 99), (3, 99)]).await;
    cluster.expect_dispute(&[1, 2]).await;
    cluster.fail_to_change_members(2, &[1, 2, 3]).await;
    cluster.expect_dispute(&[1, 2]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_follower_that_always_lags_is_outvoted() {
    let cluster = start().await;
    let [leader, follower, _] = cluster.roles().await;
    let slow = vec![(NodeId(follower), 100)];
    cluster.handle(leader).set_faults(LinkFaults { slow, ..LinkFaults::default() });
    cluster.damage(&[(follower, 99)]).await;
    let mut writes = 0;
    while !cluster.is_outvoted(follower).await {
        cluster.write(3, 10).await;
        writes += 1;
        assert!(writes < 4000);
    }
    cluster.expect_outvoted(&[follower]).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_that_gets_no_snapshot_in_a_dispute_hands_over() {
    let mut cluster = start().await;
    let [leader, follower, laggard] = cluster.roles().await;
    cluster.stop_node(laggard).await;
    sleep(Duration::from_secs(60)).await;
    for number in 3..=12 {
        cluster.write(number, 20_000).await;
    }
    cluster.damage(&[(follower, 99)]).await;
    cluster.expect_dispute(&[leader, follower]).await;
    cluster.crash_node(leader);
    sleep(Duration::from_secs(1)).await;
    // The follower's clock nearly stops, so only the laggard runs for leader.
    cluster.machine(follower).unwrap().drift_clock(-999_000);
    cluster.start_node(laggard).await;
    cluster.until("no handover", async || cluster.replica(follower, GROUP).await.unwrap().leads).await;
    cluster.machine(follower).unwrap().drift_clock(0);
    cluster.finish().await;
}

/// Starts three nodes with real directories. Node 1 has a checkpoint up to `saved_end` at least, and is outvoted.
async fn start_with_outvoted_replica(saved_end: Slot) -> Cluster {
    let cluster = Cluster::start(Bounds { checkpoint_log_bytes: 256 << 10, ..Bounds::default() }).await;
    let has_checkpoint = async || {
        cluster.write(1, 20_000).await;
        cluster.replica(1, GROUP).await.is_some_and(|replica| replica.checkpoint_end >= saved_end)
    };
    cluster.until("no checkpoint", has_checkpoint).await;
    // A lagging replica could fetch the damaged state, and so give it a majority.
    cluster.settle().await;
    // With real timers, the leader may change during the write.
    let request = || write(2, &[DAMAGE, 1, 99]);
    cluster.ask_leader(GROUP, request, |result| matches!(result, CallResult::Reply(_)).then_some(())).await;
    cluster.until("no verdict", async || cluster.is_outvoted(1).await).await;
    cluster
}

async fn salvage(cluster: &Cluster, nodes: &[u32]) -> SalvagedGroup<Journal> {
    let dirs: Vec<_> = nodes.iter().map(|node| cluster.dir(*node)).collect();
    cluster.until("a directory is in use", async || Survivors::open(&dirs, |_| {}).is_ok()).await;
    let mut survivors = Survivors::open(&dirs, |_| {}).unwrap();
    survivors.take_group((GROUP, Generation(1)), |_| Journal::reading(Formats::NEWEST)).unwrap()
}

#[tokio::test]
async fn salvage_uses_an_outvoted_replica_only_if_no_other_has_a_state() {
    salvage_beside_an_empty_replica(start_with_outvoted_replica(FIRST_SLOT.next()).await).await;
}

#[tokio::test]
async fn salvage_uses_a_whole_log_although_a_new_member_has_no_state() {
    salvage_beside_an_empty_replica(start_with_outvoted_replica(Slot(0)).await).await;
}

#[tokio::test]
async fn salvage_doesnt_call_a_disputed_state_complete() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.stop_node(3).await;
    let request = || write(2, &[DAMAGE, 1, 99]);
    let has_effect = |result| (is_dispute(&result) || matches!(result, CallResult::Reply(_))).then_some(());
    cluster.ask_leader(GROUP, request, has_effect).await;
    cluster.until("no dispute", async || cluster.handle(1).is_disputed(GROUP)).await;
    for node in [1, 2] {
        cluster.stop_node(node).await;
    }
    let group = salvage(&cluster, &[1, 2]).await;
    assert!(group.is_disputed);
    assert!(!group.is_complete);
    cluster.finish().await;
}

async fn salvage_beside_an_empty_replica(mut cluster: Cluster) {
    let empty = cluster.add_guest().await;
    let desired = cluster.desired(1, &[2, 3, empty]);
    let report = OnceCell::new();
    let is_member = async || match cluster.step_members(Some(desired.clone())).await {
        Ok(step) if step.membership.contains(NodeId(empty)) => report.set(step).is_ok(),
        _ => false,
    };
    cluster.until("no new member", is_member).await;
    for node in 1..=3 {
        cluster.stop_node(node).await;
    }
    cluster.join(NodeId(empty), report.get().unwrap()).await;
    cluster.stop_node(empty).await;

    for (nodes, source) in [(&[1, 2][..], 2), (&[1], 1)] {
        let group = salvage(&cluster, nodes).await;
        assert_eq!(group.nodes, [NodeId(source)]);
        assert!(!group.is_complete);
        assert_eq!(group.is_outvoted, source == 1);
        assert_eq!(group.skipped.contains(&NodeId(1)), source == 2);
    }
    let group = salvage(&cluster, &[1, empty]).await;
    assert_eq!(group.nodes, [NodeId(1), NodeId(empty)]);
    assert!(group.state.is_some());
    cluster.finish().await;
}
