//! Large transactions: the values that they don't read, and their limits.

use kvstore::command::{Op, Refusal, Reply};
use kvstore::limits::{LARGE_TXN_ITEM_BYTES, Limits, TXN_BYTES_MAX};
use kvstore::txn::{Compare, Condition, Relation, Txn, TxnError, TxnOp, TxnResult};
use paxos::rsm::concerns::Duties;
use paxos::rsm::state_machine::StateMachine;

use super::{Cluster, entry};
use crate::common::{between_groups, key};
use crate::transactions::{get, put};

const KEYS_MAX: usize = 1 << 17;
const BYTES_MAX: usize = 16 << 20;
/// The size of a request that nodes accept.
const ENTRY_BYTES_MAX: usize = 17 << 20;

fn large(mut txn: Txn) -> Op {
    txn.compares.push(Compare { key: txn.first_key().unwrap().to_vec(), condition: Condition::Large });
    Op::Txn(txn.into())
}

/// Runs a transaction whose first key is in the first group.
fn run(cluster: &mut Cluster, op: Op) -> Reply {
    cluster.log(0, &[entry(cluster.replies.len() as u128 + 1, op)]);
    cluster.settle();
    cluster.replies.last().unwrap().1.clone()
}

#[test]
fn deleted_and_counted_values_are_not_read() {
    for other_shard in [1, 2] {
        let mut cluster = Cluster::new(&Limits { txn_bytes: 1000, ..Limits::default() });
        let keys = [key(0, 0), key(other_shard, 0), key(other_shard, 1)];
        for key in &keys {
            let then = vec![get(&self::key(0, 1)), put(key, &[7; 900])];
            run(&mut cluster, Op::Txn(Txn { then, ..Txn::default() }.into()));
        }
        let exists =
            |key: &Vec<u8>| Compare { key: key.clone(), condition: Condition::Version(Relation::Greater, 0) };
        let deletes = Txn {
            compares: keys.iter().map(exists).collect(),
            then: keys.iter().map(|key| TxnOp::Delete { key: key.clone() }).collect(),
            otherwise: Vec::new(),
        };
        let too_large = Reply::TxnFailed { op: 0, error: TxnError::TooLarge };
        assert_eq!(run(&mut cluster, Op::Txn(deletes.clone().into())), too_large);
        let reads_two = Txn { otherwise: vec![get(&keys[0]), get(&keys[1])], ..deletes.clone() };
        assert_eq!(run(&mut cluster, large(reads_two)), too_large);

        let Reply::Txn(reply) = run(&mut cluster, large(deletes)) else { panic!("it has failed") };
        assert_eq!(reply.results, vec![TxnResult::Deleted { existed: true }; 3]);
        assert_eq!((cluster.value(0), cluster.value(other_shard)), (None, None));
    }
}

/// Each key but the first is in one shard of the other group, and has three compares and two operations.
fn widest(keys: usize, key_bytes: usize) -> Txn {
    let tag = String::from_utf8(key(2, 0)).unwrap();
    let names =
        Vec::from_iter((1..keys).map(|number| format!("{{{tag}}}{number:0>key_bytes$x}").into_bytes()));
    let conditions = [
        Condition::Version(Relation::NotEqual, u64::MAX),
        Condition::Deadline(None),
        Condition::ThenExpires { held: true, ttl_ms: Some(1 << 33) },
    ];
    let compare = |key: &Vec<u8>| conditions.clone().map(|condition| Compare { key: key.clone(), condition });
    let home = Compare { key: key(0, 0), condition: Condition::Present(false) };
    Txn {
        compares: [home].into_iter().chain(names.iter().flat_map(compare)).collect(),
        then: names.iter().map(|key| put(key, b"")).collect(),
        otherwise: names.into_iter().map(|key| TxnOp::Delete { key }).collect(),
    }
}

#[test]
#[ignore = "slow: encodes 131,072 keys many times"]
fn the_largest_transaction_fits_into_entries_and_snapshots() {
    let mut cluster = Cluster::new(&Limits::default());
    let invalid = Reply::Refused(Refusal::Invalid);
    let gets = (0..KEYS_MAX as u32).map(|number| get(&number.to_be_bytes()));
    let too_wide = Txn { then: vec![get(&key(0, 0))], otherwise: gets.collect(), compares: Vec::new() };
    assert_eq!(run(&mut cluster, large(too_wide)), invalid);

    let mut txn = widest(KEYS_MAX, 5);
    let used = txn.bytes() + (txn.items() + 1) * LARGE_TXN_ITEM_BYTES + key(0, 0).len() as u64;
    let filled = |txn: &mut Txn, bytes| txn.then[0] = put(txn.then[0].key(), &vec![7; bytes]);
    let left = BYTES_MAX - used as usize;
    assert!(left < TXN_BYTES_MAX as usize);
    filled(&mut txn, left + 1);
    assert_eq!(run(&mut cluster, large(txn.clone())), invalid);

    filled(&mut txn, left);
    let request = entry(9, large(txn));
    assert!(request.len() <= BYTES_MAX);
    cluster.log(0, &[request]);
    // The Prepare, the vote, the decision and its acknowledgement.
    let mut commands = Vec::new();
    for _ in 0..4 {
        commands.extend(cluster.groups[0].store.due().into_iter().map(|duty| duty.command));
        assert!(commands.iter().all(|it| between_groups(it.clone()).len() <= ENTRY_BYTES_MAX));
        commands = cluster.deliver(commands);
        for group in &cluster.groups {
            assert!(group.store.clone().restore(&mut group.store.pages()).unwrap() == group.store);
        }
    }
    assert_eq!(cluster.winners(), [9]);
    assert!(cluster.groups.iter().all(|group| group.store.is_idle()));
}
