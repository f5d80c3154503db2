//! Tests transactions at one store: the formats of batches, commands from other groups, and all limits. The
//! steps between groups are tested by the scripts `27` to `57` and `66` to `70` in `tests/golden/shard`.

use crate::common::{self, AGENT, SHARDS, apply_bytes, batch_of, between_groups, key};
use kvstore::command::{BusyReason, Op, Refusal, Reply, Request, ShardId};
use kvstore::limits::{BUNDLE_WAIT_MS, Limits};
use kvstore::store::Store;
use kvstore::txn::{
    Access, Age, Attempt, Compare, Condition, Conflict, Decision, PreparedVote, Relation, Txn, TxnAnswer,
    TxnCommand, TxnError, TxnOp, TxnReply, TxnResult,
};
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Duties, Growth};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

const WRITES: Access = Access::READ_WRITE;

/// A store that serves the first two shards of four.
fn half(limits: &Limits) -> Store {
    Store::new(limits.clone(), SHARDS, &[ShardId(0), ShardId(1)])
}

/// A request. Transactions of clients with lower numbers are older.
fn request(client: u64, sequence: u64, op: Op) -> Request {
    common::request(u128::from(client), sequence, 0, client, op)
}

/// Applies one entry. Returns all replies, by client.
fn apply(store: &mut Store, entry: &[u8], formats: Formats) -> Vec<(u128, Reply)> {
    let mut batch = BatchBuilder::default();
    batch.need(formats);
    batch.push(entry);
    let replies = apply_bytes(store, &batch.finish(LogTime(100)));
    replies.into_iter().map(|(id, reply)| (id.client.0, reply)).collect()
}

fn ask(store: &mut Store, request: &Request) -> Vec<(u128, Reply)> {
    apply(store, &codec::encode(request), Formats::default())
}

/// Like [`ask`], in a batch with the newest kinds of entries.
fn ask_newest(store: &mut Store, request: &Request) -> Vec<(u128, Reply)> {
    apply(store, &codec::encode(request), Formats::NEWEST)
}

/// Applies a command of another group.
fn between(store: &mut Store, command: TxnCommand) -> TxnAnswer {
    let replies = apply(store, &between_groups(command), Formats::default());
    match replies.into_iter().find(|(client, _)| *client == AGENT.0) {
        Some((_, Reply::CrossGroup(answer))) => *answer,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn put(key: &[u8], value: &[u8]) -> TxnOp {
    TxnOp::Put { key: key.to_vec(), value: value.to_vec() }
}

pub(crate) fn get(key: &[u8]) -> TxnOp {
    TxnOp::Get { key: key.to_vec() }
}

pub(crate) fn incr(key: &[u8], by: i64) -> TxnOp {
    TxnOp::Incr { key: key.to_vec(), by }
}

pub(crate) fn txn(then: Vec<TxnOp>) -> Op {
    Op::Txn(Box::new(Txn { then, ..Txn::default() }))
}

fn ran(held: bool, results: Vec<TxnResult>) -> [(u128, Reply); 1] {
    [(1, Reply::Txn(Box::new(TxnReply { held, results })))]
}

pub(crate) fn stranger(age: u64, number: u64) -> Attempt {
    let age = Age { sent_at: LogTime(age), client: ClientId(77), sequence: Sequence(1) };
    Attempt { home: ShardId(3), number, age }
}

pub(crate) fn prepare(attempt: Attempt, shard: u16, count: usize) -> TxnCommand {
    let mut keys: Vec<_> = (0..count).map(|n| (key(shard, n), WRITES)).collect();
    keys.sort_by(|a, b| a.0.cmp(&b.0));
    TxnCommand::Prepare { attempt, shard: ShardId(shard), keys }
}

#[test]
fn numbers_are_compared_only_in_batches_that_say_so() {
    let mut store = common::store(Limits::default());
    let spend = |sequence| {
        let compares = vec![Compare { key: key(1, 0), condition: Condition::Number(Relation::Greater, 29) }];
        let op = Txn { compares, then: vec![incr(&key(1, 0), -30)], ..Txn::default() };
        request(1, sequence, Op::Txn(Box::new(op)))
    };
    let invalid = [(1, Reply::Refused(Refusal::Invalid))];
    assert_eq!(ask(&mut store, &spend(1)), invalid, "older releases say so, too");
    ask(&mut store, &request(2, 1, Op::Incr { key: key(1, 0), by: 100 }));
    for (sequence, value) in [(1, 70), (2, 40), (3, 10)] {
        assert_eq!(ask_newest(&mut store, &spend(sequence)), ran(true, vec![TxnResult::Number { value }]));
    }
    assert_eq!(ask_newest(&mut store, &spend(4)), ran(false, Vec::new()));
}

#[test]
fn a_date_says_how_old_a_transaction_is_but_not_which_one_it_is() {
    let mut store = common::store(Limits::default());
    let dated = |since, then: Vec<TxnOp>| {
        request(1, 1, Op::TxnSince(LogTime(since), Box::new(Txn { then, ..Txn::default() })))
    };
    let add = || vec![incr(&key(0, 0), 1)];
    assert_eq!(ask(&mut store, &dated(50, add())), [(1, Reply::Refused(Refusal::Invalid))]);
    let once = ran(true, vec![TxnResult::Number { value: 1 }]);
    assert_eq!(ask_newest(&mut store, &dated(50, add())), once);
    assert_eq!(ask_newest(&mut store, &dated(60, add())), once, "the same request, sent again");
    assert_eq!(ask(&mut store, &request(1, 1, txn(add()))), once, "also by a node that gives no date");
    let reused = [(1, Reply::Refused(Refusal::SequenceReused))];
    assert_eq!(ask_newest(&mut store, &dated(50, vec![incr(&key(0, 0), 2)])), reused);

    let mut home = half(&Limits::default());
    assert_eq!(ask_newest(&mut home, &dated(50, vec![incr(&key(0, 0), 1), incr(&key(2, 0), 1)])), []);
    assert_eq!(home.due()[0].command.attempt().age.sent_at, LogTime(50));
}

/// A continued import takes `SequenceReused` for proof that its batch was written.
#[test]
fn the_sequence_of_an_undecided_transaction_is_not_used_yet() {
    let mut home = half(&Limits::default());
    let transfer = |by| request(1, 1, txn(vec![incr(&key(0, 0), by), incr(&key(2, 0), -by)]));
    assert_eq!(ask(&mut home, &transfer(1)), []);
    assert_eq!(
        ask(&mut home, &transfer(2)),
        [(1, Reply::Refused(Refusal::Busy(kvstore::command::BusyReason::Locked)))]
    );
}

#[test]
fn a_group_answers_only_for_the_shards_that_it_serves() {
    let mut store = half(&Limits::default());
    let attempt = stranger(1, 1);
    let decide = TxnCommand::Decide { attempt, shard: ShardId(2), decision: Decision::Abort };
    for command in [prepare(attempt, 2, 1), decide] {
        assert_eq!(between(&mut store, command), TxnAnswer::WrongGroup(None));
    }
    let grant = PreparedVote { lock: 1, found: Vec::new() };
    let vote = |attempt| TxnCommand::Vote { attempt, shard: ShardId(2), grant: grant.clone() };
    assert_eq!(between(&mut store, vote(attempt)), TxnAnswer::WrongGroup(None), "its home isn't here");
    let own = Attempt { home: ShardId(0), ..attempt };
    assert_eq!(between(&mut store, vote(own)), TxnAnswer::Later, "an attempt that was never begun");
    let foreign_key = vec![(key(1, 0), WRITES)];
    let stray = TxnCommand::Prepare { attempt, shard: ShardId(0), keys: foreign_key };
    let replies = apply(&mut store, &between_groups(stray), Formats::default());
    assert_eq!(replies, [(AGENT.0, Reply::Refused(Refusal::Invalid))]);
}

#[test]
fn a_leader_doesnt_foresee_the_growth_of_a_locked_key() {
    let mut store = half(&Limits::default());
    let overwrite = codec::encode(&request(1, 1, Op::Put { key: key(0, 0), value: vec![7; 100] }));
    let full = paxos::rsm::room::Room::default();
    assert!(store.exceeds_room(&overwrite, &full));
    between(&mut store, prepare(stranger(1, 1), 0, 1));
    assert!(!store.exceeds_room(&overwrite, &full));
}

#[test]
fn every_bound_is_kept() {
    let limits = Limits {
        txn_keys: 2,
        txn_bytes: 100,
        txns_per_shard: 2,
        parked_per_shard: 1,
        value_bytes_max: 90,
        ..Limits::default()
    };
    let mut store = half(&limits);
    let invalid = [(1, Reply::Refused(Refusal::Invalid))];
    let three = txn(vec![get(&key(0, 0)), get(&key(1, 0)), get(&key(2, 0))]);
    for op in [three, txn(vec![put(&key(0, 0), &[7; 100])]), txn(Vec::new())] {
        assert_eq!(ask(&mut store, &request(1, 1, op)), invalid);
    }
    let elsewhere = Request { shard: ShardId(1), ..request(1, 1, txn(vec![get(&key(0, 0))])) };
    assert_eq!(ask(&mut store, &elsewhere), invalid, "not its home");

    let fill = |store: &mut Store, sequence, key| {
        ask(store, &request(2, sequence, Op::Put { key, value: vec![7; 60] }))
    };
    fill(&mut store, 1, key(0, 0));
    fill(&mut store, 2, key(1, 0));
    let large = request(1, 1, txn(vec![get(&key(0, 0)), get(&key(1, 0))]));
    let too_large = Reply::TxnFailed { op: 0, error: TxnError::TooLarge };
    assert_eq!(ask(&mut store, &large), [(1, too_large)], "what it reads");

    let younger = stranger(9, 1);
    let older = stranger(5, 2);
    let shard = ShardId(0);
    between(&mut store, prepare(younger, 0, 1));
    fill(&mut store, 3, key(0, 1));
    let both = prepare(older, 0, 2);
    let older_first = TxnAnswer::Refused(Conflict::Older);
    assert_eq!(between(&mut store, both.clone()), older_first, "it may be about to get smaller");
    between(&mut store, TxnCommand::Decide { attempt: younger, shard, decision: Decision::Abort });
    assert_eq!(between(&mut store, both), TxnAnswer::Refused(Conflict::TooLarge));

    let own = |client, n| request(client, 1, txn(vec![put(&key(0, n), b"x"), put(&key(2, 0), b"y")]));
    let incr = |client| request(client, 1, Op::Incr { key: key(0, 0), by: 1 });
    let busy = |client, reason| vec![(client, Reply::Refused(Refusal::Busy(reason)))];
    assert_eq!(ask(&mut store, &own(10, 0)), []);
    assert_eq!(ask(&mut store, &incr(30)), [], "it waits");
    assert_eq!(ask(&mut store, &incr(31)), busy(31, BusyReason::Locked));
    assert_eq!(ask(&mut store, &own(8, 1)), [], "it is queued");
    assert_eq!(ask(&mut store, &own(11, 0)), busy(11, BusyReason::Locked), "the queue has the same limit");
    let end_delay =
        |store: &mut Store| apply_bytes(store, &batch_of(store.log_time().0 + BUNDLE_WAIT_MS, &[]));
    assert_eq!(end_delay(&mut store), []);
    assert_eq!(ask(&mut store, &own(7, 2)), []);
    assert_eq!(end_delay(&mut store)[0].1, Reply::Refused(Refusal::Busy(BusyReason::Transactions)));
    assert_eq!(between(&mut store, prepare(stranger(1, 1), 0, 1)), TxnAnswer::Refused(Conflict::Full));
}
