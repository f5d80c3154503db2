//! Leadership transfers that are refused, late or unsuccessful.

use paxos::ids::NodeId;
use paxos::io::{Input, Reply, Timer};
use paxos::message::Message;

use crate::probe::{OWN, Probe, THEIRS, X, ack, ballot, heartbeat, preempted, prepare, promise, two_slots};

#[test]
fn only_a_leader_transfers_and_only_to_another_voter() {
    for (mut n1, to) in [(Probe::new(), 2), (Probe::new().leader(), 1), (Probe::new().leader(), 9)] {
        n1.step(Input::Transfer(Some(NodeId(to))));
        assert!(matches!(n1.out.replies[..], [Reply::TransferRefused { .. }]));
    }
}

#[test]
fn a_leader_proposes_again_after_a_failed_transfer() {
    let mut n1 = Probe::new().leader();
    n1.step(Input::Transfer(None));
    n1.expire(Timer::Transfer);
    assert!(n1.replica.can_propose());
}

#[test]
fn a_transfer_waits_for_adopted_entries_outside_the_window() {
    let mut n1 = Probe::with(two_slots()).elected(1, &[X, X, X]);
    n1.votes(1, &[2, 3]);
    n1.votes(2, &[2, 3]);
    n1.step(Input::Transfer(None));
    assert!(!n1.receive(2, ack(OWN, 0, 3)).sends("Transfer"));
}

#[test]
fn a_leader_yields_only_to_a_successor_that_it_has_notified() {
    for (chosen_end, rival) in [(0, THEIRS), (1, ballot(5, 3))] {
        let mut n1 = Probe::new().leader();
        n1.expire(Timer::Heartbeat);
        n1.step(Input::Transfer(Some(NodeId(2))));
        n1.receive(2, ack(OWN, 0, chosen_end));
        assert!(n1.receive(3, preempted(rival)).sends("Prepare"));
    }
}

#[test]
fn a_transfer_below_the_promise_is_ignored() {
    let mut n1 = Probe::new();
    n1.receive(3, prepare(ballot(6, 3), 1));
    assert!(!n1.receive(2, Message::Transfer { ballot: THEIRS }).sends("Prepare"));
}

#[test]
fn a_candidate_ignores_a_transfer() {
    let mut n1 = Probe::new().candidate();
    assert!(!n1.receive(2, Message::Transfer { ballot: THEIRS }).sends("Prepare"));
}

#[test]
fn a_successor_outbids_known_rejections_and_forgets_its_leader() {
    let mut n1 = Probe::new();
    n1.receive(3, preempted(ballot(8, 3)));
    n1.receive(2, heartbeat(THEIRS, 1));
    n1.receive(2, Message::Transfer { ballot: THEIRS });
    for node in [1, 2] {
        n1.receive(node, promise(ballot(9, 1), 1, &[]));
    }
    assert_eq!(n1.running_timers(), [Timer::Heartbeat, Timer::CheckQuorum]);
    assert_eq!(n1.expire(Timer::CheckQuorum).replica.leader_hint(), None);
}

#[test]
fn a_leader_with_a_stalled_disk_takes_no_transfer_until_its_vote_is_durable() {
    let mut n1 = Probe::new().leader();
    n1.propose();
    assert_eq!(n1.expire(Timer::DiskStall).receivers("Transfer"), [2]);
    n1.votes(1, &[2]);
    n1.votes(9, &[1]);
    assert!(!n1.receive(2, Message::Transfer { ballot: THEIRS }).sends("Prepare"));
    n1.votes(1, &[1]);
    assert!(n1.receive(2, Message::Transfer { ballot: THEIRS }).sends("Prepare"));
}

#[test]
fn a_successor_gets_a_whole_election_timeout() {
    assert!(Probe::new().receive(2, Message::Transfer { ballot: THEIRS }).sets(Timer::Election));
}
