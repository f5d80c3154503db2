//! The acknowledgements that confirm reads and leases.

use paxos::ids::{Incarnation, NodeId, Slot};
use paxos::io::{Input, ReadId, Reply};
use paxos::limits::Limits;
use paxos::quorum::DesiredMembers;

use crate::probe::{OWN, Probe, ack, ballot, caught_up, change, promise};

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
