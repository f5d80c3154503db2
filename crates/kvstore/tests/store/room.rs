//! The growth that a group charges against the room of a batch (P19, P20).

use kvstore::command::{Op, Refusal, Reply};
use kvstore::limits::Limits;
use kvstore::store::Store;
use kvstore::txn::TxnOp;
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Duties, Growth};
use paxos::rsm::formats::Formats;
use paxos::rsm::room::{Room, Shortage};
use paxos::rsm::state_machine::StateMachine;

use crate::common::{append, apply, apply_bytes, between_groups, cas, incr, key, put, request, store};
use crate::expiry::Group;
use crate::transactions::{self, get, txn};

const FULL: Reply = Reply::Refused(Refusal::NoRoom(Shortage::Memory));

fn room(bytes: u64) -> Room {
    let mut room = Room::default();
    room.bytes = bytes;
    room.share_bytes = bytes;
    room
}

/// A store with a value of 5,000 bytes and a counter.
fn filled() -> Store {
    let mut store = store(Limits::default());
    apply(&mut store, 0, &request(9, 1, 0, 0, put("large", &"x".repeat(5_000))));
    apply(&mut store, 0, &request(9, 2, 0, 0, put("count", "8")));
    store
}

/// Applies the operations in one batch. The leader must foresee the refusal of the first one.
fn replies(store: &mut Store, room: Room, ops: &[Op]) -> Vec<Reply> {
    let requests: Vec<_> =
        (1..).zip(ops).map(|(number, op)| codec::encode(&request(1, number, 0, 0, op.clone()))).collect();
    let is_foreseen = store.exceeds_room(&requests[0], &room);
    let mut batch = BatchBuilder::default();
    for request in &requests {
        batch.push(request);
    }
    batch.limit(room);
    let replies: Vec<_> =
        apply_bytes(store, &batch.finish(LogTime(0))).into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(is_foreseen, replies[0] == FULL, "{:?}", ops[0]);
    replies
}

fn delete(key: &str) -> TxnOp {
    TxnOp::Delete { key: key.into() }
}

fn copy(key: &str) -> TxnOp {
    TxnOp::Copy { key: key.into(), from: "large".into() }
}

#[test]
fn a_full_store_runs_every_write_that_adds_nothing() {
    let ops = [
        put("large", "gone"),
        put("large", &"y".repeat(5_000)),
        cas("large", None, &"y".repeat(9_000)),
        incr("count", 1),
        Op::Claim { key: "count".into(), value: vec![0; 100], ttl_ms: 1_000 },
        txn(vec![delete("large"), transactions::incr(b"removed", 1)]),
        txn(vec![get(b"large"), delete("large"), transactions::put(b"offset", b"17")]),
        txn(vec![copy("other"), delete("large")]),
        txn(vec![get(b"large")]),
    ];
    for op in ops {
        let reply = replies(&mut filled(), room(0), std::slice::from_ref(&op)).remove(0);
        assert!(!matches!(reply, Reply::Refused(_)), "{op:?}: {reply:?}");
    }
}

#[test]
fn a_write_over_the_space_budget_changes_nothing() {
    let ops = [
        put("new", &"y".repeat(1_000)),
        append("large", &"y".repeat(1_001)),
        txn(vec![copy("other")]),
        txn(vec![copy("one"), copy("two"), delete("large")]),
        txn(vec![get(b"large"), delete("count")]),
    ];
    for op in ops {
        let mut store = filled();
        assert_eq!(replies(&mut store, room(1_000), std::slice::from_ref(&op)), [FULL], "{op:?}");
        assert_eq!(store.state_hash(), filled().state_hash());
    }
}

#[test]
fn writes_of_a_batch_share_one_space_budget() {
    let copies = ["a", "b", "c"].map(|key| txn(vec![copy(key)]));
    let replies = replies(&mut filled(), room(11_000), &copies);
    assert!(matches!(replies[1], Reply::Txn(_)));
    assert_eq!(replies[2], Reply::Refused(Refusal::NoRoom(Shortage::Share)));
}

#[test]
fn a_batch_without_a_share_adds_nothing_but_small_changes_in_a_full_store() {
    let is_refused = |formats, reserve_bytes, op| {
        let mut room = room(10_000);
        room.share_bytes = 0;
        room.reserve_bytes = reserve_bytes;
        let mut batch = BatchBuilder::default();
        batch.push(&codec::encode(&request(1, 1, 0, 0, op)));
        batch.limit(room);
        batch.need(formats);
        apply_bytes(&mut filled(), &batch.finish(LogTime(0)))[0].1
            == Reply::Refused(Refusal::NoRoom(Shortage::Share))
    };
    assert!(!is_refused(Formats::ROOM, 0, put("new", "1")), "as in formats 11 (P5)");
    assert!(is_refused(Formats::BACKLOG, 0, put("new", "1")));
    assert!(is_refused(Formats::BACKLOG, 0, txn(vec![copy("new")])));
    assert!(is_refused(Formats::BACKLOG, 0, incr("count", 1_000)));
    assert!(!is_refused(Formats::BACKLOG, 0, put("large", "shorter")));
    assert!(!is_refused(Formats::BACKLOG, 10_000, incr("count", 1_000)));
}

#[test]
fn the_reserve_is_for_small_changes_without_new_keys() {
    let mut reserve = room(4_000);
    reserve.reserve_bytes = 4_000;
    let reply = |op| replies(&mut filled(), reserve, &[op]).remove(0);
    assert!(matches!(reply(incr("count", 1_000)), Reply::Number { .. }));
    assert!(matches!(
        reply(txn(vec![delete("count"), transactions::put(b"progress/consumer", b"1")])),
        Reply::Txn(_)
    ));
    assert_eq!(reply(put("new", "")), FULL);
    assert_eq!(reply(append("count", &"y".repeat(2_000))), FULL);
}

#[test]
fn the_retry_of_the_write_that_filled_the_store_gets_its_reply() {
    for op in [append("large", &"y".repeat(100)), txn(vec![copy("other"), get(b"large")])] {
        let mut store = filled();
        let ops = [op];
        let first = replies(&mut store, room(20_000), &ops);
        assert_eq!(replies(&mut store, room(0), &ops), first);
    }
}

/// Overwrites a value of 5,000 bytes in a full group, from a coordinator that has no limit of its own.
fn overwrite_in_a_full_group(value_bytes: usize) -> Vec<Reply> {
    let mut participant = Group::of(&[2]);
    participant.ask(0, Op::Put { key: key(2, 0), value: vec![7; 5_000] });
    let mut coordinator = Group::of(&[0]);
    let write = transactions::put(&key(2, 0), &vec![8; value_bytes]);
    let entry = coordinator.entry(txn(vec![get(&key(0, 0)), write]));
    coordinator.log(0, &[entry]);

    let prepare = coordinator.store.due().remove(0);
    let mut batch = BatchBuilder::default();
    batch.push(&between_groups(prepare.command.clone()));
    batch.limit(room(0));
    let (_, reply) = apply_bytes(&mut participant.store, &batch.finish(LogTime(0))).remove(0);
    let Reply::CrossGroup(answer) = reply else { panic!("{reply:?}") };

    let vote = prepare.take(*answer).unwrap();
    let mut replies = coordinator.log(0, &[between_groups(vote)]);
    replies.retain(|reply| !matches!(reply, Reply::CrossGroup(_)));
    replies
}

#[test]
fn a_transaction_is_charged_to_a_participants_space_budget() {
    assert_eq!(overwrite_in_a_full_group(5_001), [FULL]);
}

#[test]
fn a_transaction_may_replace_a_value_in_another_group_that_is_full() {
    let replies = overwrite_in_a_full_group(5_000);
    assert!(matches!(replies[..], [Reply::Txn(_)]), "{replies:?}");
}
