//! Snapshots restore the same state and nothing else, clones are isolated, and the incremental hash matches
//! the state (P5).

use std::ops::{ControlFlow, Range};

use crate::common::{
    SHARDS, append, apply, apply_bytes, batch, cas, delete, incr, key, put, request, small_limits, store,
};
use crate::expiry::Group;
use crate::transactions::{get, txn};
use kvstore::command::{Op, Request};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::limits::VALUE_BYTES_MAX;
use kvstore::store::Store;
use paxos::codec;
use paxos::rsm::concerns::Snapshots;
use paxos::rsm::state_machine::{Page, RestoreError, StateMachine};
use proptest::prelude::*;

fn any_op() -> impl Strategy<Value = Op> {
    let key = || (0_u32..12).prop_map(|n| if n == 0 { "k".repeat(40) } else { format!("key{n}") });
    prop_oneof![
        (key(), "[a-z]{0,300}").prop_map(|(key, value)| put(&key, &value)),
        (key(), "[0-9]{0,3}").prop_map(|(key, value)| append(&key, &value)),
        key().prop_map(|key| delete(&key)),
        (key(), any::<i64>()).prop_map(|(key, by)| incr(&key, by)),
        (key(), "[a-z]{0,3}").prop_map(|(key, value)| cas(&key, None, &value)),
        Just(Op::Ack),
    ]
}

/// Requests of a few clients in order, with the log times at which they are applied.
fn any_requests(length: usize) -> impl Strategy<Value = Vec<(u64, Request)>> {
    let step = (any_op(), 1_u128..6, 0_u64..4, 0_u64..8, any::<bool>());
    proptest::collection::vec(step, 0..length).prop_map(|steps| {
        let mut time = 0;
        let mut history: Vec<(u64, Request)> = Vec::new();
        for (number, (op, client, back, wait, again)) in (1_u64..).zip(steps) {
            time += wait;
            match history.last() {
                Some((_, last)) if again => history.push((time, last.clone())),
                _ => {
                    history.push((time, request(client, number, number - 1 - back.min(number - 1), time, op)))
                }
            }
        }
        history
    })
}

fn play(store: &mut Store, history: &[(u64, Request)]) {
    for (time, request) in history {
        apply(store, *time, request);
    }
}

fn pages(store: &Store) -> Vec<Page> {
    store.pages().collect()
}

fn restore(limits: Limits, pages: Vec<Page>) -> Result<Store, RestoreError> {
    store(limits).restore(&mut pages.into_iter())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_restored_state_is_the_state_and_goes_on_alike(before in any_requests(60), after in any_requests(30)) {
        let mut original = store(small_limits());
        play(&mut original, &before);
        let mut restored = restore(small_limits(), pages(&original)).unwrap();
        prop_assert_eq!(&restored, &original);
        prop_assert_eq!(restored.state_hash(), original.state_hash());
        prop_assert_eq!(restored.state_bytes(), original.state_bytes());
        play(&mut original, &after);
        play(&mut restored, &after);
        prop_assert_eq!(restored, original);
    }

    #[test]
    fn a_clone_is_unaffected_by_later_writes(before in any_requests(60), after in any_requests(30)) {
        let mut original = store(small_limits());
        play(&mut original, &before);
        let clone = original.clone();
        let snapshot = pages(&original);
        play(&mut original, &after);
        prop_assert_eq!(pages(&clone), snapshot);
        prop_assert_eq!(clone.state_hash(), clone.recomputed_hash());
    }

    #[test]
    fn damaged_pages_are_refused(
        history in any_requests(60),
        which in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        bit in 0..8,
        kind in 0..4,
    ) {
        let mut original = store(small_limits());
        play(&mut original, &history);
        let mut pages = pages(&original);
        let which = which.index(pages.len());
        match kind {
            0 => { pages.remove(which); }
            1 => { let twin = pages[which].clone(); pages.insert(which, twin); }
            2 => { let end = at.index(pages[which].body.len()); pages[which].body.truncate(end); }
            _ => { let at = at.index(pages[which].body.len()); pages[which].body[at] ^= 1_u8 << bit; }
        }
        match restore(small_limits(), pages) {
            Err(_) => {}
            Ok(restored) => prop_assert!(false, "restored {restored:?} of {original:?}"),
        }
    }
}

/// Requests that write one key each.
fn puts(sequences: Range<u64>) -> Vec<Request> {
    let put = |n| request(1, n, n - 1, 0, put(&format!("key{n:05}"), &"v".repeat(100)));
    sequences.map(put).collect()
}

#[test]
fn a_state_that_is_handed_on_page_by_page_gives_the_same_pages_until_it_is_stopped() {
    let mut store = store(Limits::default());
    apply_bytes(&mut store, &batch(0, &puts(1..500)));
    let expected = pages(&store);
    for stop in [1, 2, expected.len() - 1, expected.len(), usize::MAX] {
        let mut handed_on = Vec::new();
        store.clone().into_pages(&mut |page| {
            handed_on.push(page);
            if handed_on.len() < stop { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert!(handed_on == expected[..stop.min(expected.len())], "stopped after {stop} pages");
    }
}

#[test]
fn pages_are_small_ascending_and_large_values_stand_alone() {
    let mut store = store(Limits::default());
    let large = Op::Put { key: b"large".to_vec(), value: vec![7; VALUE_BYTES_MAX] };
    apply(&mut store, 0, &request(1, 1, 0, 0, large));
    apply_bytes(&mut store, &batch(0, &puts(2..2000)));
    let pages = pages(&store);
    assert!(pages.is_sorted_by(|a, b| a.key < b.key));
    assert_eq!(pages.iter().filter(|page| page.body.len() > 5000).count(), 1);
    assert!(
        pages.len() < 2000 * 150 / 4096 + 4 * usize::from(SHARDS),
        "{} pages: they are packed",
        pages.len()
    );
    let restored = restore(Limits::default(), pages).unwrap();
    assert_eq!(restored, store);
}

#[test]
fn snapshots_of_other_limits_or_versions_are_refused_by_name() {
    let store = store(small_limits());
    let refused = restore(Limits::default(), pages(&store)).unwrap_err();
    assert_eq!(refused.0, "written with different replicated limits");
    let mut pages = pages(&store);
    pages[0].body[0] = 11;
    assert_eq!(restore(small_limits(), pages).unwrap_err().0, "version 11, this release reads 10");
    assert_eq!(restore(small_limits(), vec![]).unwrap_err().0, "no header");
}

/// No node ever stores such a pair, so a page that contains one is forged.
#[test]
fn pairs_beyond_the_largest_key_or_value_are_refused() {
    let mut store = store(Limits::default());
    apply(&mut store, 0, &request(1, 1, 0, 0, put("key", "value")));
    let pages = pages(&store);
    let at = pages.iter().position(|page| page.body.ends_with(b"value")).expect("the page of the pair");
    let shard = shard_of(b"key", SHARDS);
    let ends = (0..64_u8).map(|end| [&vec![b'k'; 70_000][..], &[end]].concat());
    let long = ends.into_iter().find(|key| shard_of(key, SHARDS) == shard).expect("a key of the shard");
    for (key, value) in [(long, vec![1]), (b"key".to_vec(), vec![7; VALUE_BYTES_MAX + 1])] {
        let mut pages = pages.clone();
        pages[at].body = codec::encode(&vec![(key, 1_u64, value)]);
        let why = format!("a key of shard {} is out of place", shard.0);
        assert_eq!(restore(Limits::default(), pages).unwrap_err().0, why);
    }
}

#[test]
fn a_transaction_record_under_the_number_of_another_attempt_is_refused() {
    let mut group = Group::of(&[0]);
    let entry = group.entry(txn(vec![get(&key(0, 0)), get(&key(2, 0))]));
    group.log(0, &[entry]);
    let mut pages = pages(&group.store);
    // The first record of shard 0 begins with its number.
    let record = pages.iter_mut().find(|page| page.key == [1, 0, 0, 4, 0, 0, 0, 0]).unwrap();
    record.body[0] += 1;
    assert_eq!(
        restore(Limits::default(), pages).unwrap_err().0,
        "page 01 00 00 04 00 00 00 00 is out of place"
    );
}
