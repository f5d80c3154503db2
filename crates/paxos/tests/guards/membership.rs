//! Changes of the members: when a leader makes them, and how replicas treat other nodes afterwards.

use paxos::ids::{Incarnation, NodeId, Slot};
use paxos::io::{Input, Timer};
use paxos::limits::Limits;
use paxos::message::Message;
use paxos::quorum::DesiredMembers;
use paxos::replica::{Recovered, RoleKind};

use crate::probe::{
    OWN, Probe, THEIRS, X, ack, ballot, caught_up, change, heartbeat, preempted, prepare, two_slots,
};

fn request(members: &[u32]) -> Input<u8> {
    let directories = members.iter().map(|node| (NodeId(*node), Incarnation(1)));
    Input::ChangeMembers(DesiredMembers::new(1, directories).expect("valid members"))
}

#[test]
fn a_leader_changes_and_dismisses_nobody_before_it_has_applied_the_adopted_slots() {
    let mut n1 = Probe::new().elected(1, &[X]);
    assert!(!n1.step(request(&[1, 2])).sends("Accept"));
    assert_eq!(n1.replica.dismisses_at(), None);
    n1.votes(1, &[1, 2]);
    assert_eq!(n1.replica.dismisses_at(), Some(OWN));
    assert!(n1.step(request(&[1, 2])).sends("Accept"));
}

#[test]
fn only_one_change_is_in_flight() {
    let mut n1 = Probe::new().leader();
    n1.step(request(&[1, 2]));
    assert!(!n1.step(request(&[1, 2])).sends("Accept"));
}

#[test]
fn a_fetched_change_ends_the_ballot_of_a_leader_or_candidate() {
    let mut n1 = Probe::new().leader();
    assert!(n1.receive(2, caught_up(1, &[change(0, &[1, 2])], 2)).sends("Prepare"));
    n1.receive(2, caught_up(2, &[change(1, &[1, 2, 4])], 3));
    assert_eq!(n1.replica.role_kind(), RoleKind::Follower);
}

#[test]
fn a_removed_leader_resigns_and_takes_no_transfer() {
    let mut n1 = Probe::new().elected(1, &[change(0, &[2, 3])]);
    assert!(n1.votes(1, &[1, 2]).sends("Transfer"));
    assert!(!n1.receive(2, Message::Transfer { ballot: THEIRS }).sends("Prepare"));
}

#[test]
fn an_able_member_has_the_last_change_and_nearly_all_entries() {
    for entries in [[X, change(0, &[1, 2, 3])].as_slice(), &[X, X, X]] {
        let mut n1 = Probe::with(two_slots());
        n1.receive(2, caught_up(1, entries, 1 + entries.len() as u64));
        let mut n1 = n1.leader();
        n1.receive(2, ack(OWN, 0, 3));
        n1.receive(2, ack(OWN, 0, 1));
        n1.receive(3, ack(OWN, 0, 2));
        assert_eq!(n1.replica.able_members().to_string(), "{n1,n2}");
    }
}

#[test]
fn a_member_stays_able_for_one_silent_quorum_check() {
    let mut n1 = Probe::new().leader();
    n1.receive(3, ack(OWN, 0, 1));
    for able in ["{n1,n2,n3}", "{n1,n2}"] {
        n1.receive(2, ack(OWN, 0, 1));
        n1.expire(Timer::CheckQuorum);
        assert_eq!(n1.replica.able_members().to_string(), able);
    }
}

#[test]
fn a_node_leaves_at_the_ballot_that_it_has_promised() {
    let mut n1 = Probe::new();
    n1.receive(2, heartbeat(THEIRS, 1));
    assert_eq!(n1.replica.leave(THEIRS), Ok(THEIRS));
}

#[test]
fn the_rejection_of_an_outsider_counts_but_not_its_acknowledgement() {
    let mut n1 = Probe::new().leader();
    n1.receive(9, ack(OWN, 0, 1));
    assert!(n1.replica.reachable_members().is_empty());
    n1.receive(9, preempted(THEIRS));
    assert!(n1.expire(Timer::Heartbeat).sends("Prepare"));
}

#[test]
fn a_replica_without_state_follows_an_unknown_leader_and_asks_it_for_a_snapshot() {
    let mut n1 = Probe::without_state(Limits::default());
    n1.receive(9, heartbeat(ballot(5, 9), 3));
    assert_eq!(n1.expire(Timer::CatchUp).receivers("CatchUp"), [2, 3, 9]);
}

#[test]
fn a_replica_without_state_guesses_only_valid_members_after_an_unknown_change() {
    let mut n1 = Probe::without_state(Limits::default());
    n1.receive(2, caught_up(3, &[change(2, &[1, 4]), change(3, &[5, 6]), change(4, &[])], 6));
    assert_eq!(n1.replica.membership().since, Slot(3));
}

#[test]
fn a_replica_with_state_ignores_a_change_without_effect() {
    let mut n1 = Probe::new();
    n1.receive(2, caught_up(1, &[X, change(1, &[1, 2])], 3));
    assert!(n1.receive(2, prepare(THEIRS, 1)).sends("Promise"));
}

#[test]
fn ordinary_entries_hide_no_change() {
    let mut n1 = Probe::without_state(Limits::default());
    n1.receive(2, caught_up(3, &[X], 4));
    assert!(n1.receive(2, prepare(THEIRS, 3)).sends("Promise"));
}

#[test]
fn a_joining_replica_waits_for_no_lease() {
    let joining = Recovered::joining(Probe::new().replica.membership().clone(), THEIRS);
    assert!(!Probe::start(Limits::default(), joining).replica.waits_after_restart());
}

#[test]
fn a_leaving_leader_does_not_hand_over_to_a_silent_voter() {
    let mut n1 = Probe::leader_of_four();
    n1.receive(2, ack(OWN, 0, 2));
    for _ in 0..2 {
        n1.receive(3, ack(OWN, 0, 2));
        n1.receive(4, ack(OWN, 0, 2));
        n1.expire(Timer::CheckQuorum);
    }
    assert_eq!(n1.step(request(&[2, 3, 4])).receivers("Transfer"), [3]);
}
