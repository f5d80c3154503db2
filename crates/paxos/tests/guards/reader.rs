//! The acknowledgements that confirm reads and leases.

use paxos::ids::{Ballot, Incarnation, NodeId, Slot};
use paxos::io::{Input, ReadId, Reply};
use paxos::limits::Limits;
use paxos::message::Message;
use paxos::quorum::DesiredMembers;

use crate::probe::{OWN, Probe, THEIRS, X, ack, ballot, caught_up, change, heartbeat, promise};

const READ: ReadId = ReadId(1);

#[test]
fn an_acknowledgement_of_an_earlier_ballot_confirms_no_read_and_no_lease() {
    let mut n1 = Probe::new().candidate().leader();
    n1.step(Input::Read(READ));
    assert_eq!(n1.receive(2, ack(OWN, 1, 1)).out.replies, []);
    assert_eq!(n1.replica.lease_until(), None);
}

#[test]
fn a_late_acknowledgement_does_not_shorten_the_lease() {
    let mut n1 = Probe::new().leader();
    let until = n1.receive(2, ack(OWN, 2, 1)).replica.lease_until();
    assert_eq!(n1.receive(2, ack(OWN, 1, 1)).replica.lease_until(), until);
}

#[test]
fn a_follower_refuses_reads() {
    let mut n1 = Probe::new();
    assert_eq!(n1.step(Input::Read(READ)).out.replies, [Reply::ReadRefused { id: READ, leader: None }]);
}

#[test]
fn a_read_waits_for_the_ballot_of_the_next_members_even_if_the_leader_is_then_alone() {
    let mut n1 = Probe::with(Limits { leases: false, ..Limits::default() }).leader();
    n1.receive(2, caught_up(1, &[change(0, &[1, 2]), change(1, &[1])], 3));
    assert_eq!(n1.step(Input::Read(READ)).out.replies, []);
    n1.receive(1, promise(ballot(2, 1), 3, &[]));
    assert_eq!(n1.out.replies, [Reply::ReadAt { id: READ, needs: Slot(3) }]);
    assert_eq!(n1.replica.lease_until(), None);
}

#[test]
fn a_change_that_the_leader_has_proposed_itself_blocks_no_read() {
    let mut n1 = Probe::new().leader();
    n1.step(Input::ChangeMembers(DesiredMembers::new(1, [(NodeId(1), Incarnation(1))]).unwrap()));
    n1.step(Input::Read(READ));
    assert_eq!(n1.receive(2, ack(OWN, 1, 1)).out.replies, [Reply::ReadAt { id: READ, needs: Slot(1) }]);
}

#[test]
fn a_late_acknowledgement_does_not_undo_a_confirmation() {
    let mut n1 = Probe::leader_of_four();
    n1.step(Input::Read(READ));
    n1.receive(2, ack(OWN, 1, 2));
    n1.receive(2, ack(OWN, 0, 2));
    assert_eq!(n1.receive(3, ack(OWN, 1, 2)).out.replies, [Reply::ReadAt { id: READ, needs: Slot(2) }]);
}

/// The leader's answer to a question of node 2, which knows the slots below `known_end`.
fn answer(leader: &mut Probe, ballot: Ballot, known_end: u64) -> Option<Slot> {
    leader.receive(2, Message::ReadIndex { ballot, id: READ, chosen_end: Slot(known_end) });
    match leader.out.sends[leader.out.sends.len() - 1].message {
        Message::ReadIndexResponse { id: READ, needs } => needs,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn a_follower_asks_only_a_leader_that_it_follows() {
    let mut n1 = Probe::new();
    let refused = Reply::ReadRefused { id: READ, leader: None };
    assert_eq!(n1.step(Input::FollowerRead(READ)).out.replies, [refused]);
    n1.receive(2, heartbeat(THEIRS, 1));
    assert_eq!(n1.step(Input::FollowerRead(READ)).receivers("ReadIndex"), [2]);
}

#[test]
fn a_leader_names_its_chosen_slots_and_tells_a_follower_that_lacks_them() {
    let mut n1 = Probe::new().leader();
    n1.propose();
    n1.votes(1, &[1, 3]);
    assert_eq!((answer(&mut n1, OWN, 1), n1.receivers("Heartbeat")), (Some(Slot(2)), vec![2]));
    assert_eq!((answer(&mut n1, OWN, 2), n1.receivers("Heartbeat")), (Some(Slot(2)), vec![]));
}

#[test]
fn a_question_confirms_no_other_ballot_no_larger_group_and_no_leader_before_its_barrier() {
    assert_eq!(answer(&mut Probe::new().leader(), THEIRS, 1), None);
    assert_eq!(answer(&mut Probe::new().candidate(), OWN, 1), None);
    assert_eq!(answer(&mut Probe::leader_of_four(), OWN, 1), None);
    assert_eq!(answer(&mut Probe::new().elected(1, &[X]), OWN, 1), None);
}
