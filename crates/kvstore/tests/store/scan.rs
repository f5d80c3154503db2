//! Compares scans with plain sorted maps. A page over several shards leaves out only pairs above all those
//! that it returns, so a client that merges pages by key sees each key once, in order.

use std::collections::BTreeMap;

use crate::common::{SHARDS, apply, apply_bytes, batch_of, between_groups, put, request, store};
use kvstore::command::{Reply, ShardId};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::query::{Answer, Query, SCAN_BYTES_MAX, SCAN_PAIRS_MAX, ShardCursor, ShardPage};
use kvstore::store::Store;
use kvstore::txn::{Access, Age, Attempt, Decision, TxnAnswer, TxnCommand};
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use proptest::prelude::*;

fn filled(keys: &[String]) -> (Store, BTreeMap<Vec<u8>, Vec<u8>>) {
    let mut store = store(Limits::default());
    let mut reference = BTreeMap::new();
    for (n, key) in (1..).zip(keys) {
        apply(&mut store, 0, &request(1, n, n - 1, 0, put(key, &format!("value of {key}"))));
        reference.insert(key.clone().into_bytes(), format!("value of {key}").into_bytes());
    }
    (store, reference)
}

fn scan(store: &Store, shards: Vec<ShardCursor>, prefix: &[u8], limit: u32) -> Vec<ShardPage> {
    match store.query(&Query::Scan { shards, prefix: prefix.to_vec(), limit, keys_only: false }) {
        Answer::Page(pages) => pages,
        other => panic!("{other:?}"),
    }
}

/// Home shard of the transactions that lock keys.
const ELSEWHERE: ShardId = ShardId(SHARDS - 1);

fn attempt(number: u64) -> Attempt {
    let age = Age { sent_at: LogTime(0), client: ClientId(7), sequence: Sequence(number) };
    Attempt { home: ELSEWHERE, number, age }
}

/// A Prepare of a transaction that writes one key.
fn prepare(number: u64, key: &str) -> TxnCommand {
    let keys = vec![(key.into(), Access::WRITE)];
    TxnCommand::Prepare { attempt: attempt(number), shard: shard_of(key.as_bytes(), SHARDS), keys }
}

fn apply_between(store: &mut Store, commands: Vec<TxnCommand>) -> Vec<(RequestId, Reply)> {
    apply_bytes(store, &batch_of(7, &commands.into_iter().map(between_groups).collect::<Vec<_>>()))
}

fn all_shards() -> Vec<ShardCursor> {
    (0..SHARDS).rev().map(|shard| ShardCursor { shard: ShardId(shard), after: None }).collect()
}

proptest! {
    #[test]
    fn a_page_is_the_lowest_pairs_after_the_cursors(
        keys in proptest::collection::btree_set("[ab]{0,4}", 0..40),
        cursors in proptest::collection::btree_map(0..SHARDS, proptest::option::of("[ab]{0,4}"), 0..=4),
        prefix in "[ab]{0,2}",
        limit in 0_u32..12,
    ) {
        let keys: Vec<String> = keys.into_iter().collect();
        let (store, reference) = filled(&keys);
        let shards: Vec<ShardCursor> = cursors.iter().map(|(shard, after)| ShardCursor {
            shard: ShardId(*shard),
            after: after.as_ref().map(|key| key.clone().into_bytes()),
        }).collect();
        let wanted: Vec<(&Vec<u8>, &Vec<u8>)> = reference.iter().filter(|(key, _)| {
            let cursor = shards.iter().find(|c| c.shard == shard_of(key, SHARDS));
            cursor.is_some_and(|c| c.after.as_ref().is_none_or(|after| *key > after)) && key.starts_with(prefix.as_bytes())
        }).collect();
        let pages = scan(&store, shards.clone(), prefix.as_bytes(), limit);
        prop_assert_eq!(pages.iter().map(|p| p.shard).collect::<Vec<_>>(), shards.iter().map(|c| c.shard).collect::<Vec<_>>());
        let taken = wanted.len().min(limit as usize);
        let mut found: Vec<_> = pages.iter().flat_map(|p| &p.pairs).map(|p| (&p.key, &p.value)).collect();
        found.sort();
        prop_assert_eq!(&found[..], &wanted[..taken]);
        for page in &pages {
            prop_assert!(page.pairs.is_sorted_by(|a, b| a.key < b.key));
            prop_assert!(page.pairs.iter().all(|p| shard_of(&p.key, SHARDS) == page.shard));
            let more = wanted[taken..].iter().any(|(key, _)| shard_of(key, SHARDS) == page.shard);
            prop_assert_eq!(page.end, !more);
        }
    }

    #[test]
    fn pages_one_after_the_other_give_every_key_once(
        keys in proptest::collection::btree_set("[a-d]{0,6}", 0..60),
        limit in 1_u32..9,
    ) {
        let keys: Vec<String> = keys.into_iter().collect();
        let (store, reference) = filled(&keys);
        let mut cursors = all_shards();
        let mut found = Vec::new();
        while !cursors.is_empty() {
            let pages = scan(&store, cursors.clone(), b"", limit);
            let mut pairs: Vec<_> = pages.iter().flat_map(|p| p.pairs.clone()).collect();
            pairs.sort_by(|a, b| a.key.cmp(&b.key));
            found.extend(pairs.into_iter().map(|p| (p.key, p.value)));
            for (cursor, page) in cursors.iter_mut().zip(&pages) {
                cursor.after = page.pairs.last().map(|p| p.key.clone()).or(cursor.after.take());
            }
            let mut pages = pages.into_iter();
            cursors.retain(|_| pages.next().is_some_and(|page| !page.end));
        }
        prop_assert_eq!(found, reference.into_iter().collect::<Vec<_>>(), "in key order, none missing, none twice");
    }

    #[test]
    fn a_page_ends_before_a_lock_and_waits_only_for_its_first_pair(
        keys in proptest::collection::btree_set("[a-d]{0,3}", 0..20),
        locked in proptest::collection::btree_set("[a-d]{0,3}", 0..4),
    ) {
        let served = |key: &&String| shard_of(key.as_bytes(), SHARDS) != ELSEWHERE;
        let keys: Vec<String> = keys.iter().filter(served).cloned().collect();
        let locked: Vec<String> = locked.iter().filter(served).cloned().collect();
        let shards: Vec<ShardId> = (0..SHARDS).map(ShardId).filter(|shard| *shard != ELSEWHERE).collect();
        let mut store = Store::new(Limits::default(), SHARDS, &shards);
        for (n, key) in (1..).zip(&keys) {
            apply(&mut store, 0, &request(1, n, n - 1, 0, put(key, "value")));
        }
        for (n, key) in (1..).zip(&locked) {
            let replies = apply_between(&mut store, vec![prepare(n, key)]);
            let Reply::CrossGroup(answer) = &replies[0].1 else { panic!("{replies:?}") };
            prop_assert!(matches!(**answer, TxnAnswer::Granted(_)));
        }
        let cursors: Vec<_> = shards.into_iter().map(|shard| ShardCursor { shard, after: None }).collect();
        let ask = Query::Scan { shards: cursors.clone(), prefix: vec![], limit: 100, keys_only: false };
        let waits = match (locked.first(), keys.first()) {
            (Some(locked), Some(first)) => locked <= first,
            (locked, _) => locked.is_some(),
        };
        prop_assert_eq!(store.is_blocked(&ask, false), waits);

        // The page is read although the scan is blocked. It ends before the first locked key, but always has
        // one pair.
        let mut left = cursors;
        let mut rest = &keys[..];
        while !left.is_empty() {
            let pages = scan(&store, left.clone(), b"", 100);
            let mut pairs: Vec<_> = pages.iter().flat_map(|page| &page.pairs).map(|pair| pair.key.clone()).collect();
            pairs.sort();
            let from = left[0].after.clone();
            let next = locked.iter().find(|key| from.as_ref().is_none_or(|from| key.as_bytes() > &from[..]));
            let free = rest.iter().take_while(|key| next.is_none_or(|next| *key < next)).count();
            let (due, later) = rest.split_at(free.max(1).min(rest.len()));
            prop_assert_eq!(&pairs, &due.iter().map(|key| key.clone().into_bytes()).collect::<Vec<_>>());
            rest = later;
            let last = pairs.last().cloned();
            let mut pages = pages.into_iter();
            left.retain(|_| pages.next().is_some_and(|page| !page.end));
            for cursor in &mut left {
                cursor.after.clone_from(&last);
            }
        }
        prop_assert!(rest.is_empty(), "{rest:?} are left out");
    }
}

#[test]
fn a_read_that_waits_sees_the_state_between_two_transactions_of_one_batch() {
    let mut keys = (0..).map(|n| format!("key{n}"));
    let key = &keys.find(|key| shard_of(key.as_bytes(), SHARDS) != ELSEWHERE).unwrap();
    let shard = shard_of(key.as_bytes(), SHARDS);
    let mut store = Store::new(Limits::default(), SHARDS, &[shard]);
    let ask = Query::Get { shard, key: key.clone().into_bytes() };
    apply_between(&mut store, vec![prepare(1, key)]);
    assert!(store.is_blocked(&ask, false));
    apply_between(&mut store, vec![]);
    assert!(store.is_blocked(&ask, true), "nothing was unlocked");
    let mut restored = store.clone();
    apply_between(&mut restored, vec![]);
    let other = Query::Get { shard, key: b"free".to_vec() };
    assert!(!restored.is_blocked(&other, true), "a state that came another way is looked at anew");
    let decide = TxnCommand::Decide {
        attempt: attempt(1),
        shard,
        decision: Decision::Commit {
            lock: 1,
            writes: vec![(key.clone().into_bytes(), Some(b"first".to_vec()))],
        },
    };
    apply_between(&mut store, vec![decide, prepare(2, key)]);
    assert!(store.is_blocked(&ask, false), "the second may be decided by now");
    assert!(!store.is_blocked(&ask, true));
    assert!(matches!(store.query(&ask), Answer::Value(Some((value, _))) if value == b"first"));
    apply_between(&mut store, vec![]);
    assert!(store.is_blocked(&ask, true), "that was the batch before");
}

#[test]
fn a_page_is_bounded_in_pairs_and_bytes_but_holds_one_pair() {
    let keys: Vec<String> = (0..SCAN_PAIRS_MAX + 10).map(|n| format!("{n:06}")).collect();
    let (mut store, _) = filled(&keys);
    let pairs = |store: &Store, prefix: &[u8]| -> Vec<usize> {
        let pages = scan(store, all_shards(), prefix, u32::MAX);
        pages.iter().flat_map(|p| &p.pairs).map(|p| p.key.len() + p.value.len()).collect()
    };
    assert_eq!(pairs(&store, b"").len(), SCAN_PAIRS_MAX as usize);

    let large = "x".repeat(SCAN_BYTES_MAX * 2 / 5);
    for n in 1..=4 {
        apply(&mut store, 0, &request(2, n, n - 1, 0, put(&format!("large{n}"), &large)));
    }
    assert_eq!(pairs(&store, b"large").len(), 2, "a third would pass the bound");
    let larger = "x".repeat(SCAN_BYTES_MAX + 1);
    apply(&mut store, 0, &request(2, 5, 4, 0, put("larger", &larger)));
    assert_eq!(pairs(&store, b"larger").len(), 1, "one pair is always allowed");
}

#[test]
fn keys_only_scans_omit_values_and_ignore_their_size() {
    let (mut store, _) = filled(&[]);
    let large = "x".repeat(SCAN_BYTES_MAX);
    for n in 1..=3 {
        apply(&mut store, 0, &request(2, n, n - 1, 0, put(&format!("large{n}"), &large)));
    }
    let query = Query::Scan { shards: all_shards(), prefix: vec![], limit: 10, keys_only: true };
    let Answer::Page(pages) = store.query(&query) else { panic!("a page was asked for") };
    let pairs: Vec<_> = pages.iter().flat_map(|p| &p.pairs).collect();
    assert_eq!(pairs.len(), 3);
    assert!(pairs.iter().all(|pair| pair.value.is_empty() && pair.version > 0));
}

#[test]
fn a_shard_asked_for_twice_or_not_served_is_named() {
    let (store, _) = filled(&[]);
    let ask = |shards: Vec<u16>| {
        let shards =
            shards.into_iter().map(|shard| ShardCursor { shard: ShardId(shard), after: None }).collect();
        store.query(&Query::Scan { shards, prefix: vec![], limit: 1, keys_only: false })
    };
    assert_eq!(ask(vec![1, 1]), Answer::Invalid);
    assert_eq!(ask(vec![0, SHARDS]), Answer::WrongGroup { shard: ShardId(SHARDS), owner: None });
    assert_eq!(ask(vec![]), Answer::Page(vec![]));
}
