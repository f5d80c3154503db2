//! Reads of several keys: their states, their limits, and the locks of transactions (P10, P17).

use kvstore::command::{Op, ShardId};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, KeyState, KeysAnswer, LARGE_BYTES, Query, Values};
use kvstore::txn::{Attempt, Decision, TxnCommand};
use paxos::codec;
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::StateMachine;

use crate::common::{SHARDS, between_groups, key, store};
use crate::expiry::{Group, put_for};
use crate::transactions::{prepare, stranger};

fn query(keys: &[Vec<u8>]) -> Query {
    Query::Keys(keys.iter().map(|key| (shard_of(key, SHARDS), key.clone())).collect())
}

pub(crate) fn deadline(group: &Group, key: &[u8]) -> Option<u64> {
    match group.store.query(&query(&[key.to_vec()])) {
        Answer::Keys(KeysAnswer::Found { mut states, .. }) => states.remove(0)?.deadline,
        other => panic!("{other:?}"),
    }
}

fn is_atomic(answer: &Answer) -> bool {
    let Answer::Keys(KeysAnswer::Found { is_atomic, .. }) = answer else { panic!("{answer:?}") };
    *is_atomic
}

fn commit(attempt: Attempt, shard: u16) -> TxnCommand {
    let decision = Decision::Commit { lock: 1, writes: vec![(key(shard, 0), Some(b"new".to_vec()))] };
    TxnCommand::Decide { attempt, shard: ShardId(shard), decision }
}

#[test]
fn the_revision_shows_that_an_absent_key_has_existed() {
    let mut group = Group::of(&[0, 1]);
    let query =
        Query::KeysAndRevisions(vec![(ShardId(1), key(1, 0)), (ShardId(0), key(0, 0))], Values::Included);
    let absent = |revisions| {
        Answer::Keys(KeysAnswer::WithRevisions { states: vec![None; 2], is_atomic: true, revisions })
    };
    assert_eq!(group.store.query(&query), absent(vec![0, 0]));
    group.ask(0, Op::Put { key: key(1, 0), value: b"1".to_vec() });
    group.ask(0, Op::Delete { key: key(1, 0) });
    assert_eq!(group.store.query(&query), absent(vec![2, 0]));
    assert_eq!(Query::peek_key_count(&codec::encode(&query)), Some(2));
}

#[test]
fn states_come_in_the_order_of_the_keys_and_only_from_their_group() {
    let mut group = Group::of(&[0, 1]);
    group.ask(0, put_for(key(1, 0), 100));
    group.ask(30, Op::Put { key: key(0, 0), value: b"1".to_vec() });
    let state = |deadline, ttl_ms| Some(KeyState { value: b"1".to_vec(), version: 1, deadline, ttl_ms });
    let states = vec![state(Some(100), Some(70)), None, state(None, None), state(None, None)];
    let four = query(&[key(1, 0), key(1, 1), key(0, 0), key(0, 0)]);
    assert_eq!(group.store.query(&four), Answer::Keys(KeysAnswer::Found { states, is_atomic: true }));
    assert_eq!(Query::peek_key_count(&codec::encode(&four)), Some(4));
    assert_eq!(
        group.store.query(&query(&[key(0, 0), key(2, 0)])),
        Answer::WrongGroup { shard: ShardId(2), owner: None }
    );
}

#[test]
fn large_values_are_measured_before_they_are_copied() {
    let mut group = Group::new(store(Limits { txn_bytes: 2 * LARGE_BYTES as u64, ..Limits::default() }));
    group.ask(0, Op::Put { key: key(0, 0), value: vec![7; LARGE_BYTES] });
    let machine = Machine::Store(group.store.into());
    let read = |count| machine.query(&machine::Query::SizeLimited(query(&vec![key(0, 0); count])));
    assert!(matches!(read(1), machine::Answer::Store(answer) if is_atomic(&answer)));
    assert!(matches!(read(2), machine::Answer::Large { bytes, .. } if bytes == 2 * LARGE_BYTES));
    assert_eq!(read(3), machine::Answer::Store(Answer::Keys(KeysAnswer::TooLarge)));
}

#[test]
fn half_of_a_transaction_is_waited_for_or_is_not_called_atomic() {
    let mut group = Group::of(&[0, 1]);
    let both = query(&[key(0, 0), key(1, 0)]);
    let attempt = stranger(1, 1);
    group.log(0, &[0, 1].map(|shard| between_groups(prepare(attempt, shard, 1))));
    assert!(group.store.is_blocked(&both, false));
    group.command(commit(attempt, 0));
    assert!(group.store.is_blocked(&both, true));
    assert!(!is_atomic(&group.store.query(&both)), "a stale read");
    assert!(!is_atomic(&group.store.clone().query(&both)), "the second step of a large read");
    // The next transaction can't be decided yet.
    group.log(0, &[commit(attempt, 1), prepare(stranger(2, 2), 0, 1)].map(between_groups));
    assert!(!group.store.is_blocked(&both, true));
    assert!(is_atomic(&group.store.query(&both)));
}

#[test]
fn a_read_gives_up_if_transactions_take_turns_on_its_keys() {
    let mut group = Group::of(&[0, 1]);
    let both = query(&[key(0, 0), key(1, 0)]);
    group.command(prepare(stranger(1, 1), 0, 1));
    group.pass(0);
    assert!(group.store.is_blocked(&both, true));
    group.command(prepare(stranger(2, 2), 1, 1));
    assert!(!group.store.is_blocked(&both, true));
    assert_eq!(group.store.query(&both), Answer::Keys(KeysAnswer::Contended));
    assert!(group.store.is_blocked(&query(&[key(0, 0)]), true));
}
