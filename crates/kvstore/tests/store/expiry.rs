//! Keys that expire (P12): a key is removed when its time is over, and not before. The time is that of the
//! group's leaders, and goes on when the shard moves.

use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::query::{Answer, Query, Ttl};
use kvstore::salvage::Salvage;
use kvstore::store::Store;
use kvstore::txn::{
    Access, Age, Attempt, Compare, Condition, Decision, Expiry, Txn, TxnAnswer, TxnCommand, TxnOp,
};
use paxos::codec;
use paxos::ids::{Ballot, ClientId, Generation, GroupId, LogTime, MonotonicTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::Time;
use paxos::rsm::formats::Formats;
use paxos::rsm::led_time::LeaderClock;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use proptest::prelude::*;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;

use crate::common::{
    SHARDS, append, apply, between_groups, cas, delete, first_store, incr, key, put, request, store,
};

/// A group with its leader.
pub(crate) struct Group {
    pub(crate) store: Store,
    /// Another replica, which must have the same state.
    pub(crate) other: Option<Store>,
    pub(crate) log_time: LogTime,
    /// The formats of its batches.
    pub(crate) formats: Formats,
    clock: LeaderClock,
    ballot: Ballot,
    now_ms: u64,
    pub(crate) sequence: u64,
}

impl Group {
    pub(crate) fn new(store: Store) -> Group {
        let ballot = Ballot { round: 1, node: NodeId(1) };
        Group {
            store,
            other: None,
            log_time: LogTime(0),
            formats: Formats::NEWEST,
            clock: LeaderClock::default(),
            ballot,
            now_ms: 1_000,
            sequence: 0,
        }
    }

    /// A group that serves all shards.
    pub(crate) fn whole() -> Group {
        Group::new(store(Limits::default()))
    }

    /// A group that serves these shards.
    pub(crate) fn of(shards: &[u16]) -> Group {
        let owned: Vec<ShardId> = shards.iter().copied().map(ShardId).collect();
        Group::new(Store::new(Limits::default(), SHARDS, &owned))
    }

    /// Applies a batch of entries `after_ms` after the last one.
    pub(crate) fn log(&mut self, after_ms: u64, entries: &[Vec<u8>]) -> Vec<Reply> {
        self.log_with_ids(after_ms, entries).into_iter().map(|(_, reply)| reply).collect()
    }

    pub(crate) fn log_with_ids(&mut self, after_ms: u64, entries: &[Vec<u8>]) -> Vec<(RequestId, Reply)> {
        self.now_ms += after_ms;
        let mut batch = BatchBuilder::default();
        for entry in entries.iter() {
            batch.push(entry);
        }
        batch.need(self.formats);
        batch.tick(self.clock.read(self.ballot, MonotonicTime(self.now_ms * 1000)));
        let batch = batch.finish(self.log_time);
        let mut replies = Vec::new();
        self.store.apply(Slot(0), &batch, &mut replies);
        assert_eq!(self.store.state_hash(), self.store.recomputed_hash(), "P5");
        if let Some(other) = &mut self.other {
            other.apply(Slot(0), &batch, &mut Vec::new());
            assert_eq!(*other, self.store, "P5");
            assert_eq!(other.state_hash(), self.store.state_hash(), "P5");
        }
        replies
    }

    /// An empty batch.
    pub(crate) fn pass(&mut self, after_ms: u64) {
        self.log(after_ms, &[]);
    }

    pub(crate) fn entry(&mut self, op: Op) -> Vec<u8> {
        self.sequence += 1;
        codec::encode(&request(7, self.sequence, self.sequence - 1, 0, op))
    }

    pub(crate) fn ask(&mut self, after_ms: u64, op: Op) -> Reply {
        let entry = self.entry(op);
        self.log(after_ms, &[entry]).pop().unwrap()
    }

    pub(crate) fn command(&mut self, command: TxnCommand) -> TxnAnswer {
        match self.log(0, &[between_groups(command)]).pop() {
            Some(Reply::CrossGroup(answer)) => *answer,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn ttl(&self, key: &[u8]) -> Ttl {
        let shard = kvstore::key::shard_of(key, SHARDS);
        match self.store.query(&Query::Ttl { shard, key: key.to_vec() }) {
            Answer::Ttl(ttl) => ttl,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn put_for(key: impl Into<Vec<u8>>, ttl_ms: u64) -> Op {
    Op::PutFor { key: key.into(), value: b"1".to_vec(), ttl_ms }
}

pub(crate) fn expire(key: impl Into<Vec<u8>>, ttl_ms: impl Into<Option<u64>>) -> Op {
    Op::Expire { key: key.into(), ttl_ms: ttl_ms.into() }
}

#[test]
fn a_key_goes_when_its_time_is_over_and_not_before() {
    let mut group = Group::whole();
    assert_eq!(group.store.wakes_in_ms(), None);
    assert_eq!(group.ask(0, put_for("a", 100)), Reply::Written { length: 1, version: 1 });
    assert_eq!((group.ttl(b"a"), group.store.wakes_in_ms()), (Ttl::In(100), Some(100)));
    group.pass(99);
    assert_eq!((group.ttl(b"a"), group.store.wakes_in_ms()), (Ttl::In(1), Some(1)));
    group.pass(1);
    assert_eq!((group.ttl(b"a"), group.store.wakes_in_ms()), (Ttl::Absent, None));
    // Its removal had a version, so versions go on growing.
    assert_eq!(group.ask(0, put("a", "2")), Reply::Written { length: 1, version: 3 });
}

#[test]
fn a_renewal_in_the_batch_that_would_remove_the_key_comes_in_time() {
    let mut group = Group::whole();
    group.ask(0, put_for("a", 100));
    assert_eq!(group.ask(100, expire("a", 100)), Reply::Expires { exists: true });
    assert_eq!(group.ttl(b"a"), Ttl::In(100));
    // The value keeps its version.
    let compare =
        Compare { key: b"a".to_vec(), condition: Condition::Version(kvstore::txn::Relation::Equal, 1) };
    let get = vec![TxnOp::Get { key: b"a".to_vec() }];
    let txn = Txn { compares: vec![compare], then: get, ..Txn::default() };
    let Reply::Txn(reply) = group.ask(0, Op::Txn(Box::new(txn))) else { panic!("it runs") };
    assert!(reply.held);
    group.pass(100);
    assert_eq!(group.ask(0, expire("a", 100)), Reply::Expires { exists: false });
}

#[test]
fn only_an_absent_key_can_be_claimed() {
    let mut group = Group::whole();
    let claim = |ttl_ms| Op::Claim { key: b"a".to_vec(), value: b"1".to_vec(), ttl_ms };
    assert_eq!(group.ask(0, claim(100)), Reply::Written { length: 1, version: 1 });
    assert_eq!(group.ask(99, claim(100)), Reply::Mismatch { version: 1 });
    assert_eq!(group.ttl(b"a"), Ttl::In(1), "who is refused prolongs nothing");
    group.pass(1);
    assert_eq!(group.ask(0, claim(100)), Reply::Written { length: 1, version: 3 });
    assert_eq!(group.ask(0, claim(0)), Reply::Refused(Refusal::Invalid));
}

#[test]
fn a_new_value_is_permanent_and_a_changed_one_keeps_its_time() {
    let mut group = Group::whole();
    let mut after = |op| {
        group.ask(0, put_for("a", 100));
        group.ask(10, op);
        group.ttl(b"a")
    };
    assert_eq!([after(append("a", "2")), after(incr("a", 4))], [Ttl::In(90); 2]);
    assert_eq!([after(put("a", "2")), after(cas("a", Some("1"), "2"))], [Ttl::Never; 2]);
    assert_eq!([after(expire("a", None)), after(delete("a"))], [Ttl::Never, Ttl::Absent]);

    let key = || b"a".to_vec();
    let mut txn = |op| after(Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() })));
    assert_eq!(txn(TxnOp::Append { key: key(), value: key() }), Ttl::In(90));
    assert_eq!(txn(TxnOp::Incr { key: key(), by: 1 }), Ttl::In(90));
    assert_eq!(txn(TxnOp::Put { key: key(), value: key() }), Ttl::Never);
    assert_eq!(txn(TxnOp::Copy { key: key(), from: key() }), Ttl::Never);
}

#[test]
fn a_transaction_sets_times_after_the_branch_that_ran() {
    let mut group = Group::whole();
    group.ask(0, put_for("a", 100));
    let then = |key: &str, held, ttl_ms| Compare {
        key: key.as_bytes().to_vec(),
        condition: Condition::ThenExpires { held, ttl_ms },
    };
    let compares = vec![
        then("a", true, None),
        then("b", true, Some(50)),
        then("absent", true, Some(50)),
        then("b", false, Some(9)),
    ];
    let ops = vec![TxnOp::Put { key: b"b".to_vec(), value: b"1".to_vec() }];
    group.ask(0, Op::Txn(Box::new(Txn { compares, then: ops, otherwise: Vec::new() })));
    let ttls = [&b"a"[..], b"b", b"absent"].map(|key| group.ttl(key));
    assert_eq!(ttls, [Ttl::Never, Ttl::In(50), Ttl::Absent]);
}

/// The transaction may have read the key. If it went, the transaction would be decided on a state that never
/// was.
#[test]
fn a_locked_key_stays_until_its_transaction_has_ended() {
    let mut group = Group::whole();
    let shard = ShardId(2);
    let locked = key(2, 0);
    group.ask(0, put_for(locked.clone(), 100));
    let age = Age { sent_at: LogTime(0), client: ClientId(5), sequence: Sequence(1) };
    // The home shard isn't served here.
    let attempt = Attempt { home: ShardId(SHARDS), number: 1, age };
    let keys = vec![(locked.clone(), Access::READ)];
    let granted = group.command(TxnCommand::Prepare { attempt, shard, keys });
    assert!(matches!(granted, TxnAnswer::Granted(_)), "{granted:?}");
    group.pass(500);
    assert_eq!((group.ttl(&locked), group.store.wakes_in_ms()), (Ttl::In(0), Some(100)), "the leader rests");
    group.command(TxnCommand::Decide { attempt, shard, decision: Decision::Abort });
    assert_eq!(group.ttl(&locked), Ttl::Absent);
}

#[test]
fn a_decision_names_a_duration_and_each_group_adds_its_own_time() {
    let mut group = Group::whole();
    group.ask(0, put_for("other", 1_000_000));
    for _ in 0..9 {
        group.pass(1_000);
    }
    let shard = ShardId(2);
    let written = key(2, 0);
    let age = Age { sent_at: LogTime(0), client: ClientId(5), sequence: Sequence(1) };
    let attempt = Attempt { home: ShardId(SHARDS), number: 1, age };
    let keys = vec![(written.clone(), Access::WRITE)];
    let TxnAnswer::Granted(vote) = group.command(TxnCommand::Prepare { attempt, shard, keys }) else {
        panic!("nobody else has locked it")
    };
    let writes = vec![(written.clone(), Some(b"1".to_vec()))];
    let expiries = vec![(written.clone(), Expiry::In(70))];
    let decision = Decision::Install { lock: vote.lock, writes, expiries };
    group.command(TxnCommand::Decide { attempt, shard, decision: decision.clone() });
    group.pass(20);
    assert_eq!(group.ttl(&written), Ttl::In(50));
    group.command(TxnCommand::Decide { attempt, shard, decision });
    assert_eq!(group.ttl(&written), Ttl::In(50), "a repeated decision prolongs nothing");
}

/// Moves a shard between groups whose led times differ by far.
pub(crate) fn move_shard(source: &mut Group, destination: &mut Group, shard: ShardId, epoch: Epoch) {
    let [from, to] = [1, 2].map(|id| GroupRef { group: GroupId(id), generation: Generation(1) });
    destination.log(0, &[between_groups(HandoffCommand::Order(Order::Stage { shard, epoch, from }))]);
    for _ in 0..20 {
        let Some(duty) = destination.store.duties().pop() else { break };
        for command in duty.messages(to) {
            source.log(0, &[between_groups(command)]);
        }
        if let Some(chunk) = duty.take(source.store.query(&duty.pull())) {
            destination.log(0, &[between_groups(chunk)]);
        }
    }
    assert!(destination.store.shards().any(|served| served == shard), "the digests agree");
    source.log(0, &[between_groups(HandoffCommand::Order(Order::Release { shard, epoch }))]);
}

#[test]
fn the_time_of_a_shard_goes_on_when_it_moves_there_and_back() {
    for (here, there) in [(0, 9_000), (9_000, 0)] {
        let mut one = Group::of(&[0, 1]);
        let mut other = Group::of(&[2, 3]);
        // Led time runs from the first batch with a tick on.
        for (group, led_ms) in [(&mut one, here), (&mut other, there)] {
            group.pass(0);
            for _ in 0..led_ms / 1_000 {
                group.pass(1_000);
            }
        }
        let moved = key(0, 0);
        one.ask(0, put_for(moved.clone(), 100));
        one.pass(30);
        move_shard(&mut one, &mut other, ShardId(0), Epoch(2));
        assert_eq!(other.ttl(&moved), Ttl::In(70));
        other.pass(30);
        assert_eq!(other.ttl(&moved), Ttl::In(40));
        move_shard(&mut other, &mut one, ShardId(0), Epoch(3));
        assert_eq!(one.ttl(&moved), Ttl::In(40));
        one.pass(40);
        assert_eq!(one.ttl(&moved), Ttl::Absent);
    }
}

#[test]
fn mass_expiry_takes_several_batches() {
    let mut group = Group::whole();
    let entries: Vec<Vec<u8>> = (0..2_500).map(|n| group.entry(put_for(format!("key{n}"), 100))).collect();
    group.log(0, &entries);
    let mut left = Vec::new();
    while group.store.wakes_in_ms().is_some() {
        group.pass(if left.is_empty() { 100 } else { 0 });
        left.push(group.store.keys());
    }
    assert_eq!(left, [2_500 - 1_024, 2_500 - 2 * 1_024, 0]);
}

#[test]
fn no_release_that_cannot_read_it_sees_anything_new() {
    let mut old = first_store();
    let refused = Reply::Refused(Refusal::Invalid);
    // In a batch of version 1, the new operation is as invalid as it was for the release that wrote it.
    assert_eq!(apply(&mut old, 0, &request(7, 1, 0, 0, put_for("a", 100))), refused);
    apply(&mut old, 0, &request(7, 2, 0, 0, put("a", "1")));
    let version = |store: &Store| store.pages().next().map(|page| page.body[0]);
    assert_eq!(version(&old), Some(3));
    let mut new = Group::new(first_store());
    new.ask(0, put_for("a", 100));
    assert_eq!(version(&new.store), Some(4));
    for ttl_ms in [0, u64::MAX] {
        assert_eq!(new.ask(0, put_for("a", ttl_ms)), refused);
    }
}

#[derive(Clone, Debug)]
enum Step {
    PutFor(u8, u64),
    Put(u8),
    Append(u8),
    Expire(u8, Option<u64>),
    Delete(u8),
    /// Another replica starts from a snapshot.
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0_u8..40;
    prop_oneof![
        6 => (key(), 1_u64..60).prop_map(|(key, ttl_ms)| Step::PutFor(key, ttl_ms)),
        1 => key().prop_map(Step::Put),
        1 => key().prop_map(Step::Append),
        2 => (key(), prop::option::of(1_u64..60)).prop_map(|(key, ttl_ms)| Step::Expire(key, ttl_ms)),
        1 => key().prop_map(Step::Delete),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// A map with the deadline of each key says which keys are there. A replica that restarts from snapshots
    /// has the same state.
    #[test]
    fn exactly_the_keys_whose_time_is_over_are_gone(steps in prop::collection::vec((step(), 0_u64..9), 1..120)) {
        let mut group = Group::whole();
        let mut expected = std::collections::BTreeMap::<u8, Option<u64>>::new();
        group.pass(0);
        let mut now = 0;
        for (step, pause) in steps {
            now += pause;
            let deadline = |ttl_ms: Option<u64>| ttl_ms.map(|ttl_ms| now + ttl_ms);
            let op = match step {
                Step::PutFor(key, ttl_ms) => {
                    expected.insert(key, deadline(Some(ttl_ms)));
                    put_for([key], ttl_ms)
                }
                Step::Put(key) => {
                    expected.insert(key, None);
                    Op::Put { key: vec![key], value: Vec::new() }
                }
                Step::Append(key) => {
                    expected.entry(key).or_default();
                    Op::Append { key: vec![key], value: vec![key] }
                }
                Step::Expire(key, ttl_ms) => {
                    if let Some(at) = expected.get_mut(&key) {
                        *at = deadline(ttl_ms);
                    }
                    expire([key], ttl_ms)
                }
                Step::Delete(key) => {
                    expected.remove(&key);
                    Op::Delete { key: vec![key] }
                }
                Step::Restart => {
                    group.other = Some(store(Limits::default()).restore(&mut group.store.pages()).unwrap());
                    Op::Ack
                }
            };
            group.ask(pause, op);
            expected.retain(|_, at| at.is_none_or(|at| at > now));
            for key in 0..40 {
                let ttl = match expected.get(&key) {
                    None => Ttl::Absent,
                    Some(None) => Ttl::Never,
                    Some(Some(at)) => Ttl::In(at - now),
                };
                prop_assert_eq!(group.ttl(&[key]), ttl, "{}", key);
            }
        }
    }
}

#[test]
fn salvaged_records_keep_the_time_that_is_left() {
    let mut group = Group::whole();
    let key = key(0, 0);
    group.pass(0);
    group.ask(0, Op::PutFor { key: key.clone(), value: b"v".to_vec(), ttl_ms: 5_000 });
    group.pass(1_000);
    let mut salvage = Salvage::new(SHARDS);
    let owner = GroupRef { group: GroupId(1), generation: Generation(1) };
    salvage.add(owner, Machine::Store(Box::new(group.store)));
    assert_eq!(salvage.records().collect::<Vec<_>>(), [(&key[..], &b"v"[..], Some(4_000))]);
}
