//! The window and the timers of a leader, and its reactions to news from other nodes.

use paxos::ids::Slot;
use paxos::io::Timer;
use paxos::limits::Limits;
use paxos::message::Message;

use crate::probe::{
    OWN, Probe, THEIRS, X, ack, ballot, caught_up, heartbeat, no_memory, preempted, two_slots,
};

#[test]
fn a_slot_leaves_the_window_when_it_is_chosen_and_durable() {
    let mut n1 = Probe::with(Limits { window_bytes: 1, ..Limits::default() }).leader();
    n1.propose();
    n1.votes(1, &[2, 3]);
    assert!(!n1.replica.can_propose());
    n1.votes(1, &[1]);
    assert!(n1.replica.can_propose());
}

#[test]
fn chosen_entries_free_their_bytes_of_the_window() {
    let mut n1 = Probe::with(Limits { window_bytes: 2, ..Limits::default() }).leader();
    n1.propose();
    n1.propose();
    n1.votes(1, &[1, 2]);
    assert!(n1.replica.can_propose());
}

#[test]
fn an_empty_window_always_takes_one_entry() {
    assert!(Probe::with(Limits { window_bytes: 0, ..Limits::default() }).leader().replica.can_propose());
}

#[test]
fn a_leader_with_a_full_log_proposes_nothing() {
    let mut n1 = Probe::with(no_memory()).leader();
    n1.propose();
    assert!(!n1.replica.can_propose());
}

#[test]
fn a_leader_far_behind_proposes_nothing() {
    assert!(!Probe::with(two_slots()).elected(3, &[]).replica.can_propose());
}

#[test]
fn a_leader_proposes_nothing_for_slots_that_it_has_fetched() {
    let mut n1 = Probe::with(two_slots()).elected(2, &[X, X, X]);
    n1.votes(2, &[1]);
    assert!(!n1.receive(2, caught_up(1, &[X; 5], 6)).sends("Accept"));
    assert_eq!(n1.replica.in_flight(), 0);
    assert_eq!(n1.replica.next_slot(), Some(Slot(6)));
}

#[test]
fn timers_watch_the_oldest_open_proposal_and_the_oldest_unsynced_vote() {
    let mut n1 = Probe::new().leader();
    n1.propose();
    let busy = [Timer::Heartbeat, Timer::CheckQuorum, Timer::Resend, Timer::DiskStall];
    assert_eq!(n1.running_timers(), busy);
    assert_eq!(n1.propose().out.timers, []);
    assert_eq!(n1.votes(1, &[2]).out.timers, []);
    assert!(n1.votes(1, &[1]).sets(Timer::DiskStall));
    assert_eq!(n1.votes(2, &[1, 2]).running_timers(), [Timer::Heartbeat, Timer::CheckQuorum]);
}

#[test]
fn an_accept_is_resent_only_to_members_without_a_vote() {
    let mut n1 = Probe::new().leader();
    n1.propose();
    n1.votes(1, &[2]);
    n1.expire(Timer::Resend);
    assert_eq!(n1.expire(Timer::Resend).receivers("Accept"), [3]);
}

#[test]
fn a_vote_shows_that_a_voter_still_answers() {
    let mut n1 = Probe::new().leader();
    n1.propose();
    n1.votes(1, &[2]);
    n1.expire(Timer::CheckQuorum);
    assert_eq!(n1.replica.leading(), Some(OWN));
}

#[test]
fn a_leader_keeps_its_ballot_while_it_can_get_or_has_the_missing_slots() {
    let mut n1 = Probe::new().elected(2, &[]);
    n1.receive(2, ack(OWN, 0, 2));
    n1.receive(3, ack(OWN, 0, 1));
    n1.expire(Timer::CheckQuorum);
    n1.receive(2, caught_up(1, &[X], 2));
    n1.receive(3, ack(OWN, 0, 1));
    n1.expire(Timer::CheckQuorum);
    assert_eq!(n1.replica.leading(), Some(OWN));
}

#[test]
fn a_rejected_new_leader_prepares_above_the_rejection_at_its_next_heartbeat() {
    let mut n1 = Probe::new().leader();
    n1.receive(2, Message::Preempted { ballot: OWN, promised: THEIRS, leader: Some(OWN) });
    n1.expire(Timer::Heartbeat);
    assert_eq!(n1.replica.promised(), ballot(6, 1));
    assert_eq!(n1.running_timers(), [Timer::Election, Timer::Resend]);
}

#[test]
fn a_rejection_without_a_higher_promise_is_ignored() {
    let mut n1 = Probe::new().leader();
    n1.receive(2, preempted(OWN));
    n1.expire(Timer::Heartbeat);
    assert_eq!(n1.replica.leading(), Some(OWN));
}

#[test]
fn a_new_leader_forgets_the_commit_notices_of_others() {
    let mut n1 = Probe::new();
    n1.receive(2, heartbeat(THEIRS, 9));
    assert!(!n1.leader().expire(Timer::CatchUp).sends("CatchUp"));
}

#[test]
fn the_end_that_all_members_have_applied_never_falls() {
    let mut n1 = Probe::new();
    for keep_end in [Slot(1), Slot(0)] {
        let beat =
            Message::Heartbeat { ballot: THEIRS, chosen_end: Slot(1), keep_end, round: 0, sent_at: None };
        n1.receive(2, beat);
    }
    let mut n1 = n1.leader();
    n1.expire(Timer::Heartbeat);
    assert!(matches!(n1.out.sends[0].message, Message::Heartbeat { keep_end: Slot(1), .. }));
}
