//! The models of bundles. The first key of a transaction names its home shard.

use kvstore::command::Op;
use kvstore::limits::TXN_BYTES_MAX;
use kvstore::txn::{Compare, Condition, Relation, Txn, TxnOp};

use super::Named;
use crate::bundle::bounds::Situation::{self, Deferred, Loser, Shared};
use crate::bundle::bounds::{Bounds, Faults, key};
use crate::kind::Kind;

const NONE: Faults = Faults { retries: 0, delays: 0, timeouts: 0, overlaps: 0 };

pub(super) fn all() -> Vec<Named> {
    [small(), large()].concat()
}

/// Small models that together reach every rule.
pub fn small() -> Vec<Named> {
    [of_faults(), of_dependencies()].concat()
}

/// Transactions that depend on each other.
fn of_dependencies() -> Vec<Named> {
    let if_absent = |name| when(name, 'c', Condition::Version(Relation::Equal, 0), vec![append('c', name)]);
    let expires = |name, ttl_ms, then| when(name, 'c', Condition::ThenExpires { held: true, ttl_ms }, then);
    let fails = TxnOp::Cas { key: key('a'), expected: Some(b"never".to_vec()), value: Vec::new() };
    let delete = TxnOp::Delete { key: key('c') };
    vec![
        named(
            "bundle-versions",
            "a read, two writes that compare the same version, and another read",
            plain(
                Deferred,
                vec![txn([get('a'), get('c')]), if_absent('a'), if_absent('b'), txn([get('b'), get('c')])],
            ),
        ),
        named(
            "bundle-failure",
            "a transaction fails after a write, between two that succeed; a plain write waits for the key",
            plain(
                Shared,
                vec![
                    appends("ac", '0'),
                    txn([get('a'), append('c', '1'), fails]),
                    appends("ac", '2'),
                    Op::Append { key: key('c'), value: b"3".to_vec() },
                ],
            ),
        ),
        named(
            "bundle-expiry",
            "transactions append to a key that expires, renew it, and overwrite it",
            Bounds {
                before: vec![expires('c', Some(500), vec![put('c', 1)])],
                ..plain(
                    Deferred,
                    vec![
                        appends("ac", '0'),
                        expires('a', Some(900), Vec::new()),
                        appends("ac", '2'),
                        txn([get('a'), put('c', 2)]),
                    ],
                )
            },
        ),
        named(
            "bundle-quota",
            "transactions add, overwrite and delete keys of a tenant with room for one",
            Bounds {
                allowance: 1,
                ..plain(
                    Loser,
                    vec![
                        txn([get('a'), put('c', 1)]),
                        appends("ac", '1'),
                        txn([get('a'), put('c', 3)]),
                        txn([get('a'), delete]),
                    ],
                )
            },
        ),
        named(
            "bundle-size",
            "each transaction is small enough, but together they read or write too much",
            Bounds {
                before: vec![txn([put('d', 40)]), txn([put('e', 40)])],
                txn_bytes: 64,
                ..plain(Deferred, vec![txn([get('a'), put('c', 40)]), appends("ad", '1'), appends("be", '2')])
            },
        ),
    ]
}

/// One fault or rival at a time.
fn of_faults() -> Vec<Named> {
    vec![
        named(
            "bundle-retry",
            "two transactions with different home shards; a retry, and a late message",
            Bounds { faults: Faults { retries: 1, delays: 1, ..NONE }, ..two() },
        ),
        named(
            "bundle-rivals",
            "the other group's transaction is between two others in age; an attempt may take too long",
            Bounds { faults: Faults { timeouts: 1, ..NONE }, ..rivals() },
        ),
        named(
            "bundle-pause",
            "a mirror pauses the home shard of the second transaction",
            Bounds { pauses: Some('b'), reaches: Loser, ..two() },
        ),
        named(
            "bundle-upgrade",
            "each group turns bundles on at any time, while both coordinate",
            Bounds {
                upgrades: true,
                ..plain(Shared, vec![appends("ac", '0'), appends("ca", '1'), appends("ac", '2')])
            },
        ),
    ]
}

fn large() -> Vec<Named> {
    let three = plain(Loser, vec![appends("ac", '0'), appends("bd", '1'), appends("bc", '2')]);
    let shared = Bounds { reaches: Shared, ..three.clone() };
    vec![
        named(
            "bundle",
            "three transactions of one group; bundles overlap, and one may take too long",
            Bounds { faults: Faults { timeouts: 1, overlaps: 1, ..NONE }, ..three },
        ),
        named(
            "bundle-overlap",
            "two transactions; a retry may be in the next bundle before the first is decided, with a timeout and a late message",
            Bounds { faults: Faults { retries: 1, delays: 1, timeouts: 1, overlaps: 1 }, ..two() },
        ),
        named(
            "bundle-alone",
            "a shard refuses two old transactions because of the key of one; each then runs alone",
            Bounds {
                age_ms: 300,
                ..plain(Deferred, vec![appends("db", '0'), appends("ad", '1'), appends("ae", '2')])
            },
        ),
        named(
            "bundle-parked",
            "two transactions, and a third on only one of their keys, which waits like a put",
            plain(Shared, vec![appends("ac", '0'), appends("bc", '1'), appends("b", '2')]),
        ),
        named(
            "bundle-late",
            "the transactions of bundle-rivals, and a late message",
            Bounds { faults: Faults { delays: 1, ..NONE }, reaches: Shared, ..rivals() },
        ),
        named(
            "bundle-move-home",
            "three transactions, while the shard with the record of their bundle moves",
            Bounds { moves: Some('a'), ..shared.clone() },
        ),
        named(
            "bundle-move-other",
            "three transactions, while another of their shards moves to their group",
            Bounds { moves: Some('c'), ..shared },
        ),
    ]
}

fn two() -> Bounds {
    plain(Shared, vec![appends("ac", '0'), appends("bc", '1')])
}

fn rivals() -> Bounds {
    plain(Loser, vec![appends("ac", '0'), appends("cb", '1'), appends("bd", '2')])
}

fn named(name: &'static str, about: &'static str, bounds: Bounds) -> Named {
    Named { name, about, kind: Kind::Bundles(bounds) }
}

/// These operations, without faults.
pub(super) fn plain(reaches: Situation, ops: Vec<Op>) -> Bounds {
    Bounds {
        groups: 2,
        before: Vec::new(),
        ops,
        age_ms: 0,
        faults: NONE,
        moves: None,
        pauses: None,
        upgrades: false,
        txn_bytes: TXN_BYTES_MAX,
        allowance: 100,
        reaches,
    }
}

fn txn(then: impl IntoIterator<Item = TxnOp>) -> Op {
    Op::Txn(Box::new(Txn { then: then.into_iter().collect(), ..Txn::default() }))
}

/// A transaction with a condition on the key `name`. Its first condition always holds, and chooses the home shard.
fn when(home: char, name: char, condition: Condition, then: Vec<TxnOp>) -> Op {
    let first = Compare { key: key(home), condition: Condition::Value(Relation::NotEqual, Vec::new()) };
    Op::Txn(Box::new(Txn {
        compares: vec![first, Compare { key: key(name), condition }],
        then,
        otherwise: Vec::new(),
    }))
}

/// A transaction that appends a mark to the keys with these names.
pub fn appends(names: &str, mark: char) -> Op {
    txn(names.chars().map(|name| append(name, mark)))
}

fn append(name: char, mark: char) -> TxnOp {
    TxnOp::Append { key: key(name), value: mark.to_string().into() }
}

fn put(name: char, bytes: usize) -> TxnOp {
    TxnOp::Put { key: key(name), value: vec![b'x'; bytes] }
}

fn get(name: char) -> TxnOp {
    TxnOp::Get { key: key(name) }
}
