//! Pre-votes, and the promises that count in an election.

use paxos::ids::Slot;
use paxos::io::Timer;
use paxos::message::{Entry, Message};

use crate::probe::{
    OWN, Probe, THEIRS, X, accept, ballot, caught_up, change, heartbeat, pre_vote_granted, prepare, promise,
};

fn chunk(chosen_end: u64, chunk: u32, chunks: u32) -> Message<u8> {
    Message::Promise {
        ballot: OWN,
        chosen_end: Slot(chosen_end),
        compacted_end: Slot(1),
        known: Vec::new(),
        chunk,
        chunks,
    }
}

#[test]
fn chunks_of_different_promises_are_not_mixed() {
    for earlier in [chunk(2, 0, 2), chunk(1, 0, 3)] {
        let mut n1 = Probe::new().candidate();
        n1.receive(2, earlier);
        n1.receive(2, chunk(1, 1, 2));
        assert!(n1.replica.is_candidate());
        n1.receive(2, chunk(1, 0, 2));
        assert_eq!(n1.replica.leading(), Some(OWN));
    }
}

#[test]
fn a_chunk_beyond_the_last_does_not_count() {
    let mut n1 = Probe::new().candidate();
    n1.receive(2, chunk(1, 1, 1));
    assert!(n1.replica.is_candidate());
}

#[test]
fn an_incomplete_promise_has_no_effect_on_the_leader() {
    let mut n1 = Probe::new().candidate();
    n1.receive(3, chunk(9, 0, 2));
    n1.receive(2, chunk(1, 0, 1));
    assert_eq!(n1.replica.next_slot(), Some(Slot(1)));
}

#[test]
fn answers_for_an_earlier_ballot_do_not_count() {
    let mut n1 = Probe::new().candidate();
    let next = n1.ask_for_pre_votes();
    assert_eq!(n1.running_timers(), [Timer::Election]);
    n1.receive(2, pre_vote_granted(OWN, 1));
    assert!(!n1.replica.is_candidate());
    n1.receive(2, pre_vote_granted(next, 1));
    n1.receive(1, promise(next, 1, &[]));
    n1.receive(2, promise(OWN, 1, &[]));
    assert!(n1.replica.is_candidate());
}

#[test]
fn a_later_report_of_a_lower_ballot_is_not_adopted() {
    let mut n1 = Probe::new();
    n1.receive(2, accept(THEIRS, 1, 1));
    let n1 = n1.elected(1, &[Entry::Noop]);
    assert_eq!(n1.replica.log().vote(Slot(1)), Some(&(ballot(6, 1), X)));
}

#[test]
fn a_promise_counts_however_far_its_sender_is_ahead() {
    let n1 = Probe::new().elected(50_000_000, &[X]);
    assert_eq!(n1.replica.next_slot(), Some(Slot(50_000_001)));
}

#[test]
fn a_pre_vote_needs_a_ballot_above_the_promise() {
    let mut n1 = Probe::new();
    n1.receive(2, prepare(THEIRS, 1));
    n1.receive(2, Message::PreVote { ballot: THEIRS, chosen_end: Slot(1) });
    assert!(matches!(n1.out.sends[0].message, Message::PreVoteResponse { granted: false, .. }));
}

#[test]
fn a_pre_vote_is_repeated_sooner_than_an_election() {
    let mut n1 = Probe::new();
    n1.ask_for_pre_votes();
    let pre_vote = n1.timers[&Timer::Election];
    n1.receive(2, pre_vote_granted(OWN, 1));
    assert!(pre_vote < n1.timers[&Timer::Election]);
}

#[test]
fn the_next_ballot_is_above_all_plausible_rejections() {
    let mut n1 = Probe::new();
    n1.ask_for_pre_votes();
    for promised in [THEIRS, ballot(3, 2), ballot(u64::MAX, 2)] {
        let end = Slot(1);
        let refusal = Message::PreVoteResponse {
            ballot: OWN,
            granted: false,
            promised,
            leader: None,
            chosen_end: end,
            compacted_end: end,
        };
        n1.receive(2, refusal);
    }
    assert_eq!(n1.ask_for_pre_votes(), ballot(6, 1));
}

#[test]
fn a_laggard_stands_back_again_after_each_leader() {
    let assert_stands_back = |n1: &mut Probe| {
        let ballot = n1.ask_for_pre_votes();
        assert!(!n1.receive(2, pre_vote_granted(ballot, 9)).sends("Prepare"));
    };
    let mut n1 = Probe::new();
    assert_stands_back(&mut n1);
    n1.receive(2, heartbeat(THEIRS, 1));
    assert_stands_back(&mut n1);
    let mut n1 = n1.leader();
    n1.expire(Timer::CheckQuorum);
    assert_stands_back(&mut n1);
}

#[test]
fn a_prepare_is_resent_only_to_voters_without_a_promise() {
    let mut n1 = Probe::new();
    n1.receive(2, caught_up(1, &[change(0, &[1, 2, 3, 4])], 2));
    n1.ask_for_pre_votes();
    for node in [2, 3] {
        n1.receive(node, pre_vote_granted(OWN, 1));
    }
    for node in [1, 2] {
        n1.receive(node, promise(OWN, 2, &[]));
    }
    assert_eq!(n1.expire(Timer::Resend).receivers("Prepare"), [3, 4]);
}
