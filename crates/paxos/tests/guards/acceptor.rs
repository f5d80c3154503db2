//! The limits of promises and votes, and the grants of leases.

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Input, Timer, Write};
use paxos::limits::Limits;
use paxos::message::Envelope;
use paxos::replica::{Recovered, RoleKind};

use crate::probe::{
    OWN, Probe, THEIRS, X, accept, ballot, empty_disk, heartbeat, no_memory, prepare, promise, two_slots,
};

#[test]
fn misaddressed_messages_and_impossible_ballots_are_ignored() {
    let mut n1 = Probe::new();
    let misaddressed = Envelope { from: NodeId(2), to: NodeId(3), message: heartbeat(THEIRS, 1) };
    n1.step(Input::Receive(misaddressed));
    n1.receive(3, heartbeat(THEIRS, 1));
    n1.receive(3, accept(THEIRS, 1, 1));
    n1.receive(2, heartbeat(ballot(u64::MAX, 2), 1));
    assert_eq!(n1.replica.promised(), Ballot::ZERO);
}

#[test]
fn a_replica_without_state_promises_only_if_it_can_report_all_slots() {
    let mut n1 = Probe::without_state(Limits::default());
    assert!(!n1.receive(2, prepare(THEIRS, 2)).sends("Promise"));
    assert!(n1.receive(2, prepare(THEIRS, 3)).sends("Promise"));
}

#[test]
fn chunks_of_a_promise_are_full_and_never_empty() {
    for (chunk_bytes, chunks) in [(0, 4), (2, 2)] {
        let mut n1 = Probe::with(Limits { chunk_bytes, ..Limits::default() });
        for slot in 1..=4 {
            n1.receive(2, accept(THEIRS, slot, 1));
        }
        assert_eq!(n1.receive(2, prepare(ballot(6, 2), 1)).receivers("Promise").len(), chunks);
    }
}

#[test]
fn after_a_restart_only_a_promise_of_one_chunk_is_repeated() {
    let restarted = |chunk_bytes| {
        let mut disk = empty_disk();
        for slot in [1, 2].map(Slot) {
            disk.durable.replay(Write::Accepted { slot, ballot: ballot(4, 3), entry: X });
        }
        disk.durable.replay(Write::Promised(THEIRS));
        Probe::start(Limits { chunk_bytes, ..Limits::default() }, disk)
    };
    assert!(restarted(2).receive(2, prepare(THEIRS, 1)).sends("Promise"));
    assert!(!restarted(1).receive(2, prepare(THEIRS, 1)).sends("Promise"));
    assert!(restarted(1).receive(2, prepare(ballot(6, 2), 1)).sends("Promise"));
}

#[test]
fn a_repeated_prepare_does_not_end_a_pre_vote() {
    let mut n1 = Probe::new();
    n1.receive(2, prepare(THEIRS, 1));
    n1.ask_for_pre_votes();
    n1.receive(2, prepare(THEIRS, 1));
    assert_eq!(n1.replica.role_kind(), RoleKind::PreCandidate);
}

#[test]
fn a_prepare_does_not_delay_the_election_of_a_follower() {
    let mut n1 = Probe::new();
    assert!(!n1.receive(2, prepare(THEIRS, 1)).sets(Timer::Election));
}

#[test]
fn the_commit_notice_of_an_accept_advances_the_window() {
    let mut n1 = Probe::with(two_slots());
    n1.receive(2, accept(THEIRS, 1, 1));
    assert!(!n1.receive(2, accept(THEIRS, 3, 1)).sends("Accepted"));
    assert!(n1.receive(2, accept(THEIRS, 3, 2)).sends("Accepted"));
}

#[test]
fn a_full_log_still_votes_in_the_slots_that_it_holds() {
    let mut n1 = Probe::with(no_memory());
    n1.receive(2, accept(THEIRS, 3, 1));
    assert!(!n1.receive(2, accept(THEIRS, 2, 1)).sends("Accepted"));
    assert!(n1.receive(2, accept(ballot(6, 2), 3, 1)).sends("Accepted"));
}

#[test]
fn a_full_log_votes_as_far_as_the_window_of_the_leader() {
    let mut n1 = Probe::with(Limits { window_bytes: 1, ..no_memory() });
    n1.receive(2, accept(THEIRS, 1, 1));
    assert!(n1.receive(2, accept(THEIRS, 2, 1)).sends("Accepted"));
    assert!(!n1.receive(2, accept(THEIRS, 3, 1)).sends("Accepted"));
    assert!(n1.receive(2, accept(THEIRS, 3, 2)).sends("Accepted"));
}

#[test]
fn without_pre_votes_leaders_are_not_sticky() {
    let mut n1 = Probe::with(Limits { pre_vote: false, leases: false, ..Limits::default() });
    n1.expire(Timer::Election);
    n1.receive(1, promise(OWN, 1, &[]));
    n1.receive(2, promise(OWN, 1, &[]));
    assert!(n1.receive(2, prepare(THEIRS, 1)).sends("Promise"));
    assert!(!n1.receive(2, heartbeat(THEIRS, 1)).sets(Timer::LeaderSilent));
}

#[test]
fn a_new_leader_causes_a_wait_only_with_leases_and_until_it_is_silent() {
    for leases in [false, true] {
        let mut n1 = Probe::with(Limits { leases, ..Limits::default() });
        n1.receive(2, heartbeat(THEIRS, 1));
        assert_eq!(n1.receive(3, heartbeat(ballot(6, 3), 1)).sets(Timer::GrantWait), leases);
        n1.expire(Timer::LeaderSilent);
        assert!(n1.receive(2, prepare(ballot(7, 2), 1)).sends("Promise"));
    }
}

#[test]
fn a_refused_candidate_does_not_free_a_follower() {
    let mut n1 = Probe::with(Limits { leases: false, ..Limits::default() });
    n1.receive(2, heartbeat(THEIRS, 1));
    n1.receive(3, prepare(ballot(6, 3), 1));
    assert_eq!(n1.replica.leader_hint(), Some(NodeId(2)));
}

#[test]
fn a_restarted_replica_campaigns_after_one_lease() {
    let mut n1 = Probe::start(Limits::default(), Recovered { restarted: true, ..empty_disk() });
    assert!(n1.replica.waits_after_restart());
    assert!(!n1.expire(Timer::Election).sends("PreVote"));
    n1.expire(Timer::RestartWait);
    assert!(!n1.replica.waits_after_restart());
    assert!(n1.expire(Timer::Election).sends("PreVote"));
}

#[test]
fn a_recovered_log_begins_after_the_state_and_after_genesis() {
    for (state_end, first) in [(Slot(0), Slot(1)), (Slot(4), Slot(4))] {
        let n1 = Probe::start(Limits::default(), Recovered { state_end, ..empty_disk() });
        assert_eq!(n1.replica.chosen_end(), first);
        assert_eq!(n1.replica.applied_end(), first);
    }
}
