//! Transactions above the limits of earlier releases: the formats that they need (P5), and the bounds on their work.

use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::limits::{KEY_BYTES_MAX, Limits};
use kvstore::txn::{Condition, TxnCommand, TxnError, TxnOp};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;

use crate::common::{SHARDS, apply_bytes, between_groups, first_store, key, request, store};
use crate::deadlines::{KEEP, when};
use crate::expiry::Group;
use crate::transactions::{get, prepare, put, stranger, txn};

#[test]
fn batches_of_earlier_releases_keep_their_limits_and_conditions() {
    let entry = |op| codec::encode(&request(1, 1, 0, 0, op));
    let puts = |count: u32| entry(txn((0..count).map(|n| put(&n.to_be_bytes(), b"v")).collect()));
    let gets = |count| entry(txn(vec![get(b"a"); count]));
    let compares = |conditions: &[Condition]| entry(Op::Txn(when(b"a", conditions, Vec::new()).into()));
    let present = |count| compares(&vec![Condition::Present(true); count]);
    let locks = |count| between_groups(prepare(stranger(1, 1), 0, count));
    let keys =
        when(&key(0, 0), &[Condition::Deadline(None)], Vec::new()).parts(SHARDS).remove(&ShardId(0)).unwrap();
    let locks_deadline =
        between_groups(TxnCommand::Prepare { attempt: stranger(1, 1), shard: ShardId(0), keys });
    // Whether the entry is valid, and whether it has turned bundles on.
    let apply = |entry: &[u8], formats| {
        let mut store = first_store();
        let mut batch = BatchBuilder::default();
        batch.need(formats);
        batch.push(entry);
        let (_, reply) = apply_bytes(&mut store, &batch.finish(LogTime(0))).remove(0);
        (reply != Reply::Refused(Refusal::Invalid), store.has_bundles())
    };
    for entry in [puts(128), gets(256), present(256), locks(128)] {
        assert_eq!(apply(&entry, Formats::BASE), (true, false));
    }
    let deadlines = [compares(&[KEEP]), compares(&[Condition::Deadline(None)]), locks_deadline];
    for entry in [puts(129), puts(4096), gets(257), present(257), locks(129)].into_iter().chain(deadlines) {
        assert_eq!(apply(&entry, Formats::ROUND_GRANTS), (false, false));
        assert_eq!(apply(&entry, Formats::NEWEST), (true, true));
    }
    assert_eq!(apply(&puts(4097), Formats::NEWEST), (false, false));
}

#[test]
fn a_large_value_is_copied_only_as_often_as_earlier_releases_allow() {
    let mut group = Group::new(store(Limits { txn_bytes: 1000, ..Limits::default() }));
    group.ask(0, Op::Put { key: b"a".to_vec(), value: vec![7; 1000] });
    let copies = txn(vec![TxnOp::Copy { key: b"b".to_vec(), from: b"a".to_vec() }; 300]);
    assert_eq!(group.ask(0, copies), Reply::TxnFailed { op: 256, error: TxnError::TooLarge });
}

#[test]
fn changes_are_limited_together_with_their_keys() {
    let mut group = Group::whole();
    group.ask(0, Op::Put { key: b"a".to_vec(), value: vec![7; KEY_BYTES_MAX] });
    let copy = |n: u16| TxnOp::Copy { key: n.to_be_bytes().repeat(KEY_BYTES_MAX / 2), from: b"a".to_vec() };
    assert_eq!(
        group.ask(0, txn((0..385).map(copy).collect())),
        Reply::TxnFailed { op: 0, error: TxnError::TooLarge }
    );
    assert!(matches!(group.ask(0, txn((0..384).map(copy).collect())), Reply::Txn(_)));
}
