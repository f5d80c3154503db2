//! Transactions within one group that compare deadlines and keep them (P12). `bundles` tests two-phase commit.

use kvstore::command::{Op, Reply, ShardId};
use kvstore::query::Ttl;
use kvstore::txn::{Compare, Condition, Txn, TxnOp};
use shardmaster::ids::Epoch;

use crate::common::key;
use crate::expiry::{Group, expire, move_shard, put_for};
use crate::read_keys::deadline;
use crate::transactions::put;

pub(crate) const KEEP: Condition = Condition::ThenKeepsDeadline { held: true };

/// A transaction whose conditions are all on one key.
pub(crate) fn when(key: &[u8], conditions: &[Condition], then: Vec<TxnOp>) -> Txn {
    let compares =
        conditions.iter().map(|condition| Compare { key: key.to_vec(), condition: condition.clone() });
    Txn { compares: compares.collect(), then, otherwise: Vec::new() }
}

fn holds(group: &mut Group, key: &[u8], deadline: Option<u64>) -> bool {
    let txn = when(key, &[Condition::Deadline(deadline)], Vec::new());
    assert!(txn.is_read_only());
    let Reply::Txn(reply) = group.ask(0, Op::Txn(txn.into())) else { panic!("it runs") };
    reply.held
}

#[test]
fn a_deadline_changes_with_the_ttl_but_not_with_time_or_moves() {
    let mut source = Group::of(&[0, 1]);
    let mut group = Group::of(&[2, 3]);
    let key = key(0, 0);
    assert!(holds(&mut source, &key, None), "absent");
    source.ask(500, put_for(key.clone(), 100));
    let first = deadline(&source, &key);
    source.pass(30);
    move_shard(&mut source, &mut group, ShardId(0), Epoch(2));
    // The session has moved with the shard.
    group.sequence = source.sequence;
    assert!(holds(&mut group, &key, first));
    assert!(!holds(&mut group, &key, None));
    group.ask(0, expire(key.clone(), 100));
    assert!(!holds(&mut group, &key, first));
    group.ask(0, expire(key.clone(), None));
    assert!(holds(&mut group, &key, None), "permanent");
    assert!(!holds(&mut group, &key, first), "permanent");
}

#[test]
fn a_kept_deadline_outlasts_every_write_and_the_last_change_counts() {
    let write = || put(b"a", b"2");
    let delete = || TxnOp::Delete { key: b"a".to_vec() };
    let set = |ttl_ms| Condition::ThenExpires { held: true, ttl_ms };
    for (conditions, ops, expected) in [
        (vec![KEEP], vec![write()], Ttl::In(90)),
        (vec![KEEP], vec![delete(), write()], Ttl::In(90)),
        (vec![KEEP], vec![delete()], Ttl::Absent),
        (vec![set(None), KEEP], Vec::new(), Ttl::In(90)),
        (vec![set(Some(5)), KEEP], vec![write()], Ttl::In(90)),
        (vec![KEEP, set(Some(5))], vec![write()], Ttl::In(5)),
        (vec![KEEP, set(None)], vec![write()], Ttl::Never),
        (vec![Condition::ThenKeepsDeadline { held: false }], vec![write()], Ttl::Never),
    ] {
        let mut group = Group::whole();
        group.ask(0, put_for("a", 100));
        let txn = when(b"a", &conditions, ops);
        group.ask(10, Op::Txn(txn.clone().into()));
        assert_eq!(group.ttl(b"a"), expected, "{txn:?}");
    }
    let mut group = Group::whole();
    group.ask(0, Op::Txn(when(b"a", &[KEEP], vec![write()]).into()));
    assert_eq!(group.ttl(b"a"), Ttl::Never, "a new key");
}
