//! The work of a batch is bounded, also if small requests use large values.

use kvstore::command::{BusyReason, Op, Refusal, Reply, ShardId};
use kvstore::limits::Limits;
use kvstore::txn::{Access, Decision, TxnCommand, TxnOp};
use paxos::codec;
use paxos::rsm::concerns::{Time, Work};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use paxos::rsm::work::{BATCH_WORK_BYTES, Effect, LARGE_VALUE_BYTES};

use crate::common::{between_groups, key, request, store};
use crate::expiry::{Group, expire};
use crate::transactions::{get, incr, stranger, txn};

/// Four uses of a value of this size fill a batch.
const LARGE: u64 = BATCH_WORK_BYTES / 4;

fn put(number: usize, bytes: u64) -> Op {
    Op::Put { key: key(0, number), value: vec![0; bytes as usize] }
}

fn append() -> Op {
    Op::Append { key: key(0, 0), value: b"line".to_vec() }
}

fn lock() -> TxnCommand {
    TxnCommand::Prepare { attempt: stranger(1, 1), shard: ShardId(0), keys: vec![(key(0, 0), Access::WRITE)] }
}

#[test]
fn a_store_knows_whether_it_has_large_values() {
    let mut group = Group::whole();
    group.ask(0, put(0, LARGE_VALUE_BYTES / 2));
    assert!(!group.store.has_large_values());
    group.ask(0, Op::Append { key: key(0, 0), value: vec![0; LARGE_VALUE_BYTES as usize / 2] });
    assert!(group.store.has_large_values());
    let restored = store(Limits::default()).restore(&mut group.store.pages()).unwrap();
    assert!(restored.has_large_values());
    group.ask(0, Op::Delete { key: key(0, 0) });
    assert!(!group.store.has_large_values());
}

#[test]
fn each_kind_of_entry_names_the_values_that_it_uses() {
    let mut group = Group::whole();
    group.ask(0, put(0, 500));
    let uses = |entry: Vec<u8>| -> Vec<_> {
        group.store.value_uses(&entry).iter().map(|used| (used.stored_bytes, used.effect)).collect()
    };
    let of = |op| uses(codec::encode(&request(1, 1, 0, 0, op)));
    assert_eq!(of(append()), [(500, Effect::Appends(4))]);
    assert_eq!(of(put(0, 7)), [(500, Effect::Replaces(7))]);
    assert_eq!(of(expire(key(0, 0), 100)), [(500, Effect::Keeps)]);
    assert_eq!(of(txn(vec![get(&key(0, 0))])), [(500, Effect::Keeps)]);
    let copy = TxnOp::Copy { key: key(1, 0), from: key(0, 0) };
    assert_eq!(of(txn(vec![copy])), [(500, Effect::Keeps), (0, Effect::Replaces(500))]);
    assert_eq!(uses(between_groups(lock())), [(500, Effect::Keeps)]);
    assert_eq!(uses(b"no entry".to_vec()), []);
}

/// Six clients send this operation while a large value is locked. Returns their replies in the batch that unlocks it.
fn after_a_lock(formats: Formats, op: &Op) -> (Group, Vec<Reply>) {
    let mut group = Group::of(&[0, 1]);
    group.formats = formats;
    group.log(0, &[between_groups(kvstore::entry::GroupCommand::StartBundles)]);
    group.ask(0, put(0, LARGE));
    group.command(lock());
    let entries: Vec<_> =
        (1..=6).map(|client| codec::encode(&request(client, 1, 0, 0, op.clone()))).collect();
    assert_eq!(group.log(0, &entries), []);
    let unlock = TxnCommand::Decide { attempt: stranger(1, 1), shard: ShardId(0), decision: Decision::Abort };
    let mut replies = group.log(0, &[between_groups(unlock)]);
    replies.retain(|reply| !matches!(reply, Reply::CrossGroup(_)));
    (group, replies)
}

#[test]
fn an_unlock_runs_only_as_many_parked_requests_as_fit_a_batch() {
    let busy = Reply::Refused(Refusal::Busy(BusyReason::Locked));
    let in_a_txn = txn(vec![TxnOp::Append { key: key(0, 0), value: b"line".to_vec() }]);
    for op in [append(), in_a_txn] {
        let refusals = |formats| after_a_lock(formats, &op).1.iter().filter(|reply| **reply == busy).count();
        assert_eq!(refusals(Formats::ROOM), 0, "as in formats 11 (P5)");
        assert_eq!(refusals(Formats::BACKLOG), 2);
    }
}

#[test]
fn queued_transactions_on_a_large_value_run_in_several_batches() {
    let op = txn(vec![TxnOp::Append { key: key(0, 0), value: b"line".to_vec() }, incr(&key(1, 0), 1)]);
    assert_eq!(after_a_lock(Formats::ROOM, &op).1.len(), 6, "as in formats 11 (P5)");
    let (mut group, replies) = after_a_lock(Formats::BACKLOG, &op);
    // The oldest one has waited in an attempt of its own.
    assert_eq!(replies.len(), 5);
    assert!(group.store.wakes_in_ms().is_some());
    assert!(matches!(group.log(1, &[])[..], [Reply::Txn(_)]));
}

#[test]
fn large_values_expire_in_several_batches() {
    let keys_left = |formats| {
        let mut group = Group::whole();
        group.formats = formats;
        for number in 0..10 {
            group.ask(0, put(number, LARGE));
            group.ask(0, expire(key(0, number), 100));
        }
        [100, 0].map(|ms| {
            group.pass(ms);
            group.store.keys()
        })
    };
    assert_eq!(keys_left(Formats::ROOM), [0, 0], "as in formats 11 (P5)");
    assert_eq!(keys_left(Formats::BACKLOG), [2, 0]);
}
