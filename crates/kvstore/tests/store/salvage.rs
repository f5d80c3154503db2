//! Finds the records in the states of two groups that stopped at different moments.

use kvstore::command::{Op, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::salvage::{LostShard, Salvage};
use kvstore::store::Store;
use kvstore::txn::{Txn, TxnOp};
use paxos::codec;
use paxos::ids::{Generation, GroupId, LogTime};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;

use crate::common::{SHARDS, apply, apply_bytes, between_groups, key, request};

const HOME: GroupRef = GroupRef { group: GroupId(1), generation: Generation(1) };
const OTHER: GroupRef = GroupRef { group: GroupId(2), generation: Generation(1) };

/// The two groups. The first serves shards 0 and 1, the second one 2 and 3. The first key of shard `n` has
/// the value `n`.
fn groups() -> (Store, Store) {
    let mut groups = [[0, 1], [2, 3]].map(|owned| Store::new(Limits::default(), SHARDS, &owned.map(ShardId)));
    for shard in 0..SHARDS {
        put(&mut groups[usize::from(shard / 2)], shard, 0, &shard.to_string());
    }
    groups.into()
}

fn put(store: &mut Store, shard: u16, n: usize, value: &str) {
    let op = Op::Put { key: key(shard, n), value: value.into() };
    let sequence = store.keys() * 100 + value.len() as u64;
    apply(store, 1, &request(u128::from(shard) + 50, sequence + 1, 0, 1, op));
}

fn salvage(home: &Store, other: &Store) -> Salvage {
    let mut salvage = Salvage::new(SHARDS);
    salvage.add(HOME, Machine::Store(Box::new(home.clone())));
    salvage.add(OTHER, Machine::Store(Box::new(other.clone())));
    salvage
}

/// The values of the first keys of all shards.
fn values(salvage: &Salvage) -> Vec<String> {
    let text = |shard| {
        let found = salvage.records().find(|(found, ..)| *found == key(shard, 0));
        found.map_or("-".to_string(), |(_, value, _)| String::from_utf8(value.to_vec()).unwrap())
    };
    (0..SHARDS).map(text).collect()
}

fn between(
    store: &mut Store,
    command: impl Into<kvstore::entry::GroupCommand>,
) -> Vec<kvstore::command::Reply> {
    let mut batch = BatchBuilder::default();
    batch.push(&between_groups(command));
    apply_bytes(store, &batch.finish(LogTime(5))).into_iter().map(|(_, reply)| reply).collect()
}

/// Sends what the first group has to send, and gives it the answers.
fn exchange(home: &mut Store, other: &mut Store) {
    for duty in home.txn_duties().into_iter().filter(|duty| duty.urgent) {
        for reply in between(other, duty.command.clone()) {
            let kvstore::command::Reply::CrossGroup(answer) = reply else { continue };
            if let Some(next) = duty.take(*answer) {
                between(home, next);
            }
        }
    }
}

#[test]
fn a_committed_transaction_is_in_wherever_its_participant_stopped() {
    let (mut home, mut other) = groups();
    let ops = [0, 2].map(|shard| TxnOp::Append { key: key(shard, 0), value: b"+".to_vec() });
    let txn = Op::Txn(Box::new(Txn { then: ops.to_vec(), ..Txn::default() }));
    let before = other.clone();
    apply_bytes(&mut home, &{
        let mut batch = BatchBuilder::default();
        batch.push(&codec::encode(&request(9, 1, 0, 1, txn)));
        batch.finish(LogTime(2))
    });
    let undecided = home.clone();
    exchange(&mut home, &mut other);
    let decided = home.clone();
    let prepared = other.clone();
    exchange(&mut home, &mut other);
    put(&mut other, 2, 0, "later");

    let both = ["0+", "1", "2+", "3"];
    for (participant, expected) in [(&before, both), (&prepared, both), (&other, ["0+", "1", "later", "3"])] {
        let mut salvage = salvage(&decided, participant);
        assert_eq!(salvage.finish_transactions(), Vec::<Vec<u8>>::new());
        assert_eq!(values(&salvage), expected);
    }
    let mut open = salvage(&undecided, &prepared);
    let mut locked = vec![key(0, 0), key(2, 0)];
    locked.sort();
    assert_eq!(open.finish_transactions(), locked, "nobody knows how it ended");
    assert_eq!(values(&open), ["0", "1", "2", "3"]);
}

#[test]
fn of_several_copies_the_newest_that_served_counts() {
    let (mut home, mut other) = groups();
    let shard = ShardId(1);
    let epoch = Epoch(2);
    let before = home.clone();
    between(&mut other, HandoffCommand::Order(Order::Stage { shard, epoch, from: HOME }));
    let staging = other.clone();
    while let Some(duty) = other.duties().pop() {
        for message in duty.messages(OTHER) {
            between(&mut home, message);
        }
        let answer = home.query(&duty.pull());
        if let Some(chunk) = duty.take(answer) {
            between(&mut other, chunk);
        }
    }
    put(&mut other, 1, 0, "moved");

    assert_eq!(values(&salvage(&before, &other)), ["0", "moved", "2", "3"]);
    assert_eq!(salvage(&home, &other).lost_shards(), []);
    assert_eq!(values(&salvage(&home, &other)), ["0", "moved", "2", "3"]);

    let frozen = salvage(&home, &staging);
    assert_eq!(values(&frozen), ["0", "1", "2", "3"]);
    let older = LostShard { shard, used: Some(HOME), owner: Some(OTHER), nodes: Vec::new() };
    assert_eq!(frozen.lost_shards(), [older], "the destination may have served it");

    between(&mut home, HandoffCommand::Order(Order::Release { shard, epoch }));
    let gone = salvage(&home, &staging);
    assert_eq!(values(&gone), ["0", "-", "2", "3"]);
    assert_eq!(gone.lost_shards(), [LostShard { shard, used: None, owner: Some(OTHER), nodes: Vec::new() }]);
}

#[test]
fn records_come_in_the_order_of_their_keys() {
    let mut store = Store::new(Limits::default(), SHARDS, &(0..SHARDS).map(ShardId).collect::<Vec<_>>());
    for n in 0..300 {
        put(&mut store, n % SHARDS, usize::from(n / SHARDS), "v");
    }
    let mut salvage = Salvage::new(SHARDS);
    salvage.add(HOME, Machine::Store(Box::new(store)));
    let keys: Vec<&[u8]> = salvage.records().map(|(key, ..)| key).collect();
    assert!(keys.is_sorted());
    assert_eq!(keys.len(), 300);
    assert_eq!(salvage.len(), 300);
}
