//! A shard that is about to move waits for its transactions to end. Repeated freeze commands change nothing.

use crate::common::{apply_bytes, batch_of};
use kvstore::command::{Op, Refusal, Reply, Request, ShardId};
use kvstore::entry::GroupRequest;
use kvstore::handoff::HandoffCommand;
use kvstore::key::shard_of;
use kvstore::limits::{DRAIN_MS_MAX, Limits};
use kvstore::store::Store;
use kvstore::txn::{Access, Age, Attempt, Decision, Txn, TxnCommand, TxnOp};
use paxos::codec;
use paxos::ids::{ClientId, Generation, GroupId, LogTime, Sequence};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};

const HERE: ShardId = ShardId(0);
const EPOCH: Epoch = Epoch(2);

fn enter(store: &mut Store, bytes: &[u8]) -> usize {
    let mut batch = BatchBuilder::default();
    batch.push(bytes);
    let mut replies = 0;
    store.apply_each(&batch.finish(LogTime(0)), |_, _| replies += 1);
    replies
}

fn command(store: &mut Store, command: impl Into<kvstore::entry::GroupCommand>) {
    let request = GroupRequest { client: ClientId(1), sequence: Sequence(1), command: command.into() };
    enter(store, &request.encode());
}

#[test]
fn a_second_freeze_of_a_draining_shard_changes_nothing() {
    let key = (0..).map(|n| format!("k{n}").into_bytes()).find(|key| shard_of(key, 2) == HERE).unwrap();
    let mut store = Store::new(Limits::default(), 2, &[HERE]);
    let age = Age { sent_at: LogTime(0), client: ClientId(7), sequence: Sequence(1) };
    let attempt = Attempt { home: ShardId(1), number: 1, age };
    let keys = vec![(key.clone(), Access::READ_WRITE)];
    command(&mut store, TxnCommand::Prepare { attempt, shard: HERE, keys });
    let write = codec::encode(&Request {
        client: ClientId(8),
        sequence: Sequence(1),
        ack_through: Sequence(0),
        sent_at: LogTime(0),
        shard: HERE,
        op: Op::Put { key, value: b"v".to_vec() },
    });
    assert_eq!(enter(&mut store, &write), 0, "it waits for the lock");
    let to = GroupRef { group: GroupId(2), generation: Generation(1) };
    command(&mut store, HandoffCommand::Start { shard: HERE, epoch: EPOCH, to });
    command(&mut store, HandoffCommand::Freeze { shard: HERE, epoch: EPOCH, staged: 0 });
    let hash = store.state_hash();
    command(&mut store, HandoffCommand::Freeze { shard: HERE, epoch: EPOCH, staged: 0 });
    assert_eq!(store.state_hash(), hash);
    command(&mut store, TxnCommand::Decide { attempt, shard: HERE, decision: Decision::Abort });
    assert_eq!(store.keys(), 0, "it was frozen in the step that unlocked it");
    assert!(store.shards().next().is_none());
    assert!(!store.is_empty());
}

#[test]
fn a_transaction_that_could_not_lock_all_its_keys_turns_nobody_away() {
    let key = |shard| {
        let keys = (0..).map(|n| format!("k{n}").into_bytes());
        keys.into_iter().find(|key| shard_of(key, 3) == ShardId(shard)).unwrap()
    };
    let mut store = Store::new(Limits::default(), 3, &[HERE, ShardId(1)]);
    let age = Age { sent_at: LogTime(9), client: ClientId(7), sequence: Sequence(1) };
    let attempt = Attempt { home: ShardId(2), number: 1, age };
    let shard = ShardId(1);
    let access = Access::READ_WRITE;
    command(&mut store, TxnCommand::Prepare { attempt, shard, keys: vec![(key(1), access)] });
    let to = GroupRef { group: GroupId(2), generation: Generation(1) };
    command(&mut store, HandoffCommand::Start { shard, epoch: EPOCH, to });
    command(&mut store, HandoffCommand::Freeze { shard, epoch: EPOCH, staged: 0 });
    assert!(store.is_draining(shard));
    let hash = store.state_hash();
    let older = codec::encode(&Request {
        client: ClientId(8),
        sequence: Sequence(1),
        ack_through: Sequence(0),
        sent_at: LogTime(0),
        shard: HERE,
        op: Op::<Vec<u8>>::Txn(Box::new(Txn {
            then: (0..3).map(|shard| TxnOp::Get { key: key(shard) }).collect(),
            ..Txn::default()
        })),
    });
    assert_eq!(enter(&mut store, &older), 1, "it is refused");
    assert_eq!(store.state_hash(), hash, "and leaves no trace");
}

/// A transaction of one shard waits for a lock while that shard drains. Returns its reply when the lock is released.
fn wait_in_a_draining_shard(mut store: Store) -> Reply {
    let keys: Vec<_> =
        (0..).map(|n| format!("k{n}").into_bytes()).filter(|key| shard_of(key, 2) == HERE).take(2).collect();
    let age = Age { sent_at: LogTime(9), client: ClientId(7), sequence: Sequence(1) };
    let attempt = Attempt { home: ShardId(1), number: 1, age };
    let locked = vec![(keys[0].clone(), Access::READ_WRITE)];
    command(&mut store, TxnCommand::Prepare { attempt, shard: HERE, keys: locked });
    let to = GroupRef { group: GroupId(2), generation: Generation(1) };
    command(&mut store, HandoffCommand::Start { shard: HERE, epoch: EPOCH, to });
    command(&mut store, HandoffCommand::Freeze { shard: HERE, epoch: EPOCH, staged: 0 });
    let reads = keys.into_iter().map(|key| TxnOp::Get { key }).collect();
    let older = codec::encode(&Request {
        client: ClientId(8),
        sequence: Sequence(1),
        ack_through: Sequence(0),
        sent_at: LogTime(0),
        shard: HERE,
        op: Op::<Vec<u8>>::Txn(Box::new(Txn { then: reads, ..Txn::default() })),
    });
    assert_eq!(enter(&mut store, &older), 0, "it waits for the lock, and locks nothing");
    assert_eq!(store.txns().len(), 1);
    let decide = TxnCommand::Decide { attempt, shard: HERE, decision: Decision::Abort };
    let request = GroupRequest { client: ClientId(1), sequence: Sequence(1), command: decide.into() };
    let mut replies = apply_bytes(&mut store, &batch_of(0, &[request.encode()]));
    assert_eq!(replies.len(), 2, "both are answered");
    assert!(store.shards().next().is_none(), "the shard is frozen in the same step");
    replies.remove(1).1
}

#[test]
fn a_queued_transaction_is_sent_on_when_its_shard_has_drained() {
    let reply = wait_in_a_draining_shard(Store::new(Limits::default(), 2, &[HERE]));
    assert!(matches!(reply, Reply::Refused(Refusal::WrongGroup { owner: Some(_) })), "{reply:?}");
}

#[test]
fn without_bundles_it_runs_before_the_shard_freezes() {
    let reply = wait_in_a_draining_shard(Store::without_bundles(Limits::default(), 2, &[HERE]));
    assert!(matches!(reply, Reply::Txn(_)), "{reply:?}");
}

/// Whether a draining shard grants a second lock when its first one has this age.
fn grants_lock_after(age_ms: u64, formats: Formats) -> bool {
    let mut keys = (0..).map(|n| format!("k{n}").into_bytes()).filter(|key| shard_of(key, 2) == HERE);
    let mut prepare = |number| {
        let age = Age { sent_at: LogTime(0), client: ClientId(7), sequence: Sequence(number) };
        let keys = vec![(keys.next().unwrap(), Access::READ_WRITE)];
        TxnCommand::Prepare { attempt: Attempt { home: ShardId(1), number, age }, shard: HERE, keys }
    };
    let mut store = Store::new(Limits::default(), 2, &[HERE]);
    command(&mut store, prepare(1));
    let to = GroupRef { group: GroupId(2), generation: Generation(1) };
    command(&mut store, HandoffCommand::Start { shard: HERE, epoch: EPOCH, to });
    command(&mut store, HandoffCommand::Freeze { shard: HERE, epoch: EPOCH, staged: 0 });
    let mut batch = BatchBuilder::default();
    batch.push(
        &GroupRequest { client: ClientId(1), sequence: Sequence(1), command: prepare(2).into() }.encode(),
    );
    batch.need(formats);
    apply_bytes(&mut store, &batch.finish(LogTime(age_ms)));
    assert!(store.is_draining(HERE));
    store.txns().len() == 2
}

#[test]
fn a_stuck_lock_stops_no_other_transaction_of_a_draining_shard() {
    assert!(!grants_lock_after(DRAIN_MS_MAX, Formats::NEWEST));
    assert!(grants_lock_after(DRAIN_MS_MAX + 1, Formats::NEWEST));
    assert!(!grants_lock_after(DRAIN_MS_MAX + 1, Formats::BACKLOG), "the previous release refuses it");
}
