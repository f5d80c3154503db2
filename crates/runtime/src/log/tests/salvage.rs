//! Tests the reports of [`Survivors`] for logs that are written by hand into real directories. The cluster was
//! founded by the nodes 1, 2 and 3.

use paxos::codec;
use paxos::ids::{Ballot, Incarnation, NodeId};
use paxos::io::Write;
use paxos::message::{Entry, Payload};
use paxos::quorum::{Members, MembershipChange, Voters};
use paxos::replica::FIRST_SLOT;
use paxos::rsm::assembled::BatchedStateMachine;
use tempfile::TempDir;

use super::*;
use crate::checkpoint::GroupState;
use crate::checkpoint::tests::{Machine, save};
use crate::fs::RealFs;
use crate::genesis::Genesis;
use crate::identity::Identity;
use crate::record::{LogRecord, NODE};
use crate::salvage::{SalvageError, SalvagedGroup, Survivors};

const BALLOT: Ballot = Ballot { round: 1, node: NodeId(1) };

fn genesis(incarnation: u64) -> Genesis {
    let voters = (1..=3).map(|node| (NodeId(node), Incarnation(incarnation))).collect();
    Genesis::new(voters, vec![GROUP], Vec::new())
}

/// The data directory of a founder whose log has these records of [`GROUP`].
fn directory_in(genesis: &Genesis, node: u32, records: &[LogRecord]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let incarnation = genesis.incarnation_of(NodeId(node)).unwrap();
    let mut identity = Identity::open_on(Arc::new(RealFs), dir.path(), NodeId(node), incarnation).unwrap();
    identity.set_cluster(genesis.cluster).unwrap();
    let options = LogOptions { owner: incarnation.0, ..options() };
    let hooks = hooks(&Arc::default());
    let (mut log, _) =
        Log::open(Arc::new(RealFs), &dir.path().join("log"), options, hooks, &mut |_, _| {}).unwrap();
    let mut append = |(group, generation), record: &LogRecord| {
        log.append(Record { group, generation, slot: None, bytes: &codec::encode(record) }, false);
    };
    append(NODE, &LogRecord::Genesis(genesis.clone()));
    for record in records {
        append((GROUP, LIFE), record);
    }
    assert!(matches!(log.commit_inline(Vec::new), Committed::Durable(_)));
    dir
}

fn directory(node: u32, records: &[LogRecord]) -> TempDir {
    directory_in(&genesis(OWNER), node, records)
}

fn chosen(slot: u64, entry: Entry<Payload>) -> LogRecord {
    LogRecord::Write(Write::Chosen { slot: Slot(slot), entry })
}

fn accepted(slot: u64, entry: Entry<Payload>) -> LogRecord {
    LogRecord::Write(Write::Accepted { slot: Slot(slot), ballot: BALLOT, entry })
}

fn trimmed(end: u64) -> LogRecord {
    LogRecord::State { promised: BALLOT, chosen_end: Slot(0), trimmed_end: Slot(end) }
}

/// The change that follows the one in slot `after`.
fn change(after: u64, voters: &[u32]) -> Entry<Payload> {
    let members = Members { voters: Voters::new(voters.iter().copied().map(NodeId)), ..Members::default() };
    Entry::Membership(Arc::new(MembershipChange { after: Slot(after), members }))
}

fn paths(dirs: &[TempDir]) -> Vec<PathBuf> {
    dirs.iter().map(|dir| dir.path().to_owned()).collect()
}

fn salvage(dirs: &[TempDir]) -> SalvagedGroup<Machine> {
    let mut survivors = Survivors::open(&paths(dirs), |_| {}).unwrap();
    survivors.take_group((GROUP, LIFE), |_| Machine::default()).unwrap()
}

#[test]
fn each_directory_is_reported_as_progress() {
    let dirs = [directory(1, &[]), directory(2, &[])];
    let mut reported = Vec::new();
    Survivors::open(&paths(&dirs), |dir| reported.push(dir.to_owned())).unwrap();
    assert_eq!(reported, paths(&dirs));
}

#[test]
fn directories_of_different_clusters_are_refused() {
    let dirs = [directory(1, &[]), directory_in(&genesis(OWNER + 1), 2, &[])];
    let opened = Survivors::open(&paths(&dirs), |_| {});
    assert!(matches!(opened, Err(SalvageError::OtherCluster(..))));
}

#[test]
fn only_a_majority_is_complete() {
    let dirs = [directory(1, &[chosen(1, Entry::Noop)]), directory(2, &[accepted(2, Entry::Noop)])];
    assert!(salvage(&dirs).is_complete);
    assert!(!salvage(&dirs[..1]).is_complete);
}

#[test]
fn a_change_that_may_be_chosen_needs_a_majority_of_its_voters_too() {
    let with_vote = |voters| salvage(&[directory(1, &[accepted(1, change(0, voters))]), directory(2, &[])]);
    assert!(with_vote(&[1, 2]).is_complete);
    assert!(!with_vote(&[1, 3]).is_complete);
}

#[test]
fn a_superseded_change_needs_no_majority() {
    let dir = directory(1, &[chosen(1, change(0, &[1, 2])), chosen(2, change(1, &[1]))]);
    assert!(salvage(&[dir]).is_complete);
}

#[test]
fn an_empty_replica_doesnt_replace_a_lost_state() {
    let group = salvage(&[directory(1, &[trimmed(10)]), directory(2, &[])]);
    assert_eq!(group.state, None);
}

#[test]
fn the_slots_of_a_lost_checkpoint_are_reported_as_missing() {
    let group = salvage(&[directory(1, &[trimmed(10)])]);
    assert_eq!(group.heard_end, Slot(10));
    assert_eq!(group.missing, [FIRST_SLOT..Slot(10)]);
}

#[test]
fn a_checkpoint_that_ends_before_the_log_is_still_a_state() {
    let dir = directory(1, &[trimmed(10)]);
    let state = BatchedStateMachine::new(Machine::default());
    let saved = GroupState { group: GROUP, generation: LIFE, applied_end: Slot(4), state };
    save(dir.path(), vec![saved]).unwrap();
    let group = salvage(&[dir]);
    assert_eq!(group.state, Some(Machine::default()));
    assert_eq!(group.missing, [Slot(4)..Slot(10)]);
}
