//! Compares the pairs of a shard with an ordered map, and checks the invariants of the tree.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::btree::leaf::{LEAF_BYTES, LEAF_PAIRS};
use crate::btree::siblings::BRANCH_CHILDREN;
use crate::genesis::SHARDS_DEFAULT;
use crate::key::shard_of;

type Model = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

#[derive(Clone, Debug)]
enum Step {
    Set(Vec<u8>, Vec<u8>),
    /// Sets a value that expires at this deadline.
    SetUntil(Vec<u8>, u64),
    Append(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
    /// Removes this many keys from a key on.
    Clear(Vec<u8>, usize),
    /// Adds this many ascending keys after a key.
    Fill(Vec<u8>, usize),
    /// Appends a pair above all others.
    Push(Vec<u8>),
    /// Keeps a clone, which must never change.
    Clone,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => proptest::collection::vec(0_u8..4, 0..6),
        1 => proptest::collection::vec(0_u8..2, 20..30),
        1 => proptest::collection::vec(any::<u8>(), 300),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    let lengths = prop_oneof![20 => 0_usize..200, 2 => 1000..5000_usize, 1 => 8000..40_000_usize];
    (any::<u8>(), lengths).prop_map(|(byte, length)| vec![byte; length])
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (key(), value()).prop_map(|(key, value)| Step::Set(key, value)),
        5 => (key(), 0_u64..9).prop_map(|(key, deadline)| Step::SetUntil(key, deadline)),
        3 => (key(), value()).prop_map(|(key, value)| Step::Append(key, value)),
        6 => key().prop_map(Step::Remove),
        1 => (key(), 0_usize..500).prop_map(|(key, count)| Step::Clear(key, count)),
        1 => (key(), 0_usize..500).prop_map(|(key, count)| Step::Fill(key, count)),
        2 => value().prop_map(Step::Push),
        1 => Just(Step::Clone),
    ]
}

/// Applies a step to the pairs and to the model.
fn run(pairs: &mut Pairs, model: &mut Model, version: u64, step: &Step) {
    let set = |pairs: &mut Pairs, model: &mut Model, key: &[u8], value: &[u8]| {
        pairs.edit(key, |entry| entry.set(version, value));
        model.insert(key.to_vec(), (version, value.to_vec()));
    };
    match step {
        Step::Set(key, value) => set(pairs, model, key, value),
        Step::SetUntil(key, deadline) => {
            pairs.edit(key, |entry| entry.set_until(version, Some(*deadline), b"expires"));
            assert_eq!(pairs.get(key).and_then(Value::deadline), Some(*deadline));
            model.insert(key.clone(), (version, b"expires".to_vec()));
        }
        Step::Append(key, tail) => {
            pairs.edit(key, |entry| entry.append(version, tail));
            let (newest, value) = model.entry(key.clone()).or_default();
            *newest = version;
            value.extend(tail);
        }
        Step::Remove(key) => {
            pairs.edit(key, |entry| entry.remove());
            model.remove(key);
        }
        Step::Clear(from, count) => {
            let keys: Vec<_> = model.range(from.clone()..).take(*count).map(|(key, _)| key.clone()).collect();
            for key in keys {
                pairs.edit(&key, |entry| entry.remove());
                model.remove(&key);
            }
        }
        Step::Fill(after, count) => {
            for number in 0..*count {
                let key = [&after[..], &(number as u16).to_be_bytes()].concat();
                set(pairs, model, &key, &key);
            }
        }
        Step::Push(value) => {
            let last = model.keys().next_back().cloned().unwrap_or_default();
            let key = [&last[..], &[0]].concat();
            pairs.push(&key, version, value);
            model.insert(key, (version, value.clone()));
        }
        Step::Clone => {}
    }
}

fn assert_same(pairs: &Pairs, model: &Model) {
    assert_eq!(pairs.len(), model.len());
    assert_eq!(pairs.last_key(), model.keys().next_back().map(Vec::as_slice));
    let found = pairs.iter().map(|(key, value)| (key, value.version(), value.as_bytes()));
    assert!(found.eq(model.iter().map(|(key, (version, value))| (&key[..], *version, &value[..]))));
}

/// Checks all size limits of the tree, and that each node contains only keys of its range.
fn assert_sound(pairs: &Pairs) {
    let middle = pairs.iter().nth(pairs.len() / 2).map_or(&[][..], |(key, _)| key);
    for prefix in (0..=middle.len().min(8)).map(|length| &middle[..length]).chain([&[0][..], &[255]]) {
        let found = pairs.iter_from(Bound::Included(prefix)).take_while(|(key, _)| key.starts_with(prefix));
        assert_eq!(pairs.usage(prefix), found.map(|(key, value)| value.usage(key)).sum(), "{prefix:?}");
    }
    let mut leaves = 0;
    let mut allocated = 0;
    for (at, (branch, low)) in pairs.branches.children.iter().zip(&pairs.branches.lows).enumerate() {
        let branch = &branch.node;
        assert_eq!(pairs.branches.deadlines.get(at), branch.deadlines.first());
        assert!((1..=BRANCH_CHILDREN).contains(&branch.children.len()));
        assert_eq!(branch.children.len(), branch.lows.len());
        assert!(low <= &branch.lows[0]);
        assert!(branch.lows.is_sorted_by(|a, b| a < b));
        for (at, (leaf, low)) in branch.children.iter().zip(&branch.lows).enumerate() {
            let leaf = &leaf.node;
            assert_eq!(branch.deadlines.get(at), leaf.deadline());
            assert!(leaf.len() > 0);
            assert!(leaf.len() < LEAF_PAIRS);
            assert!(leaf.len() == 1 || leaf.used() <= LEAF_BYTES);
            assert!(low.as_bytes() <= leaf.key(0));
            let room = leaf.0.len();
            assert!(leaf.used() <= room);
            assert!(room <= LEAF_BYTES || leaf.used() > LEAF_BYTES);
            assert!(!leaf.0.is_too_large_for(leaf.used()));
            allocated += leaf.0.allocated_bytes();
            leaves += 1;
        }
    }
    assert_eq!(pairs.branches.children.len(), pairs.branches.lows.len());
    assert!(pairs.branches.lows.is_sorted_by(|a, b| a < b));
    for (key, value) in pairs.iter() {
        assert_eq!(pairs.get(key), Some(value));
    }
    assert_eq!(pairs.deadline(), pairs.iter().filter_map(|(_, value)| value.deadline()).min());
    for now in [0, 4, 9] {
        let expired = pairs.iter().filter(|(_, value)| value.deadline().is_some_and(|at| at <= now));
        let expired: Vec<Vec<u8>> = expired.map(|(key, _)| key.to_vec()).collect();
        assert_eq!(pairs.expired(now, usize::MAX, |_| true), expired);
    }
    assert!(leaves <= pairs.len());
    assert_eq!(pairs.allocated, allocated);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn as_an_ordered_map_and_clones_never_change(steps in proptest::collection::vec(step(), 1..120), probe in key()) {
        let mut pairs = Pairs::default();
        let mut model = Model::new();
        let mut clones = Vec::new();
        for (version, step) in (1..).zip(&steps) {
            run(&mut pairs, &mut model, version, step);
            if let Step::Clone = step {
                clones.push((pairs.clone(), model.clone()));
            }
        }
        clones.push((pairs.clone(), model));
        for (old, _) in &clones {
            for from in [Bound::Excluded(&probe[..]), Bound::Unbounded] {
                assert_changes(old, &pairs, from);
            }
        }
        assert_first_keys(&clones, &probe);
        for (pairs, model) in &clones {
            assert_same(pairs, model);
            assert_sound(pairs);
            // Prefetching must accept any key and change nothing.
            Pairs::prefetch(pairs.iter().map(|(key, _)| (pairs, key)).chain([(pairs, &probe[..])]));
            let found = pairs.get(&probe).map(|value| (value.version(), value.as_bytes().to_vec()));
            prop_assert_eq!(found, model.get(&probe).cloned());
            for from in [Bound::Included(&probe[..]), Bound::Excluded(&probe[..]), Bound::Unbounded] {
                let after = (from.map(<[u8]>::to_vec), Bound::Unbounded);
                let found = pairs.iter_from(from).map(|(key, _)| key);
                prop_assert!(found.eq(model.range(after).map(|(key, _)| &key[..])));
            }
        }
    }
}

/// Searches all maps together, from the probe and from each of their keys.
fn assert_first_keys(maps: &[(Pairs, Model)], probe: &[u8]) {
    let mut searches = Vec::new();
    let mut expected = Vec::new();
    for (pairs, model) in maps {
        let keys = model.keys().map(Vec::as_slice).chain([probe]);
        let bounds = keys.flat_map(|key| [Bound::Included(key), Bound::Excluded(key)]);
        for from in bounds.chain([Bound::Unbounded]) {
            searches.push((pairs, from));
            expected.push(model.range::<[u8], _>((from, Bound::Unbounded)).next().map(|(key, _)| &key[..]));
        }
    }
    assert!(first_keys(&searches) == expected);
}

#[test]
fn first_keys_are_found_across_branches_and_beside_an_empty_map() {
    let mut pairs = Pairs::default();
    let mut model = Model::new();
    run(&mut pairs, &mut model, 1, &Step::Fill(vec![1], 20_000));
    assert!(pairs.branches.children.len() > 1);
    assert_first_keys(&[(Pairs::default(), Model::new()), (pairs, model)], &[0]);
}

fn assert_changes(old: &Pairs, new: &Pairs, from: Bound<&[u8]>) {
    let keys: BTreeSet<&[u8]> = old.iter_from(from).chain(new.iter_from(from)).map(|(key, _)| key).collect();
    let expected =
        keys.into_iter().map(|key| (key, new.get(key))).filter(|(key, value)| old.get(key) != *value);
    assert!(new.changed_since(old, from).eq(expected));
}

#[test]
fn changes_are_found_without_reading_shared_leaves_while_branches_split_and_join() {
    let mut pairs = Pairs::default();
    let mut model = Model::new();
    run(&mut pairs, &mut model, 1, &Step::Fill(vec![1], 20_000));
    let steps = [
        (Step::Set(vec![1, 40, 0], vec![]), 1),
        (Step::Fill(vec![1, 30, 7], 6_000), 6_000),
        (Step::Clear(vec![1, 3], 12_000), 0),
        (Step::Set(vec![0], vec![]), 1),
    ];
    for (step, written) in steps {
        let old = pairs.clone();
        run(&mut pairs, &mut model, 2, &step);
        assert_changes(&old, &pairs, Bound::Unbounded);
        assert_changes(&pairs, &old, Bound::Excluded(&[1, 30, 7, 9]));
        assert!(pairs.unshared(&old, Bound::Unbounded).count() <= written + 4 * LEAF_PAIRS, "{step:?}");
    }
}

/// The keys of a shard have a part of their hash in common. If the tags in a leaf came from that part, every
/// search would compare all keys one by one.
#[test]
fn keys_of_one_shard_have_varied_tags() {
    let shard = shard_of(b"", SHARDS_DEFAULT);
    let keys = (0_u32..).map(u32::to_be_bytes).filter(|key| shard_of(key, SHARDS_DEFAULT) == shard);
    let mut pairs = Pairs::default();
    for key in keys.take(LEAF_PAIRS - 1) {
        pairs.edit(&key, |entry| entry.set(1, b""));
    }
    let leaf = &pairs.branches.children[0].node.children[0].node;
    let tags: BTreeSet<u8> = leaf.tags().iter().copied().collect();
    assert!(tags.len() > LEAF_PAIRS / 2, "{} tags for {} keys", tags.len(), leaf.len());
}

/// Adds enough keys for many branches in one order and removes them in another. No key may get lost.
#[test]
fn branches_split_and_join() {
    const KEYS: u32 = 40_000;
    let key = |number: u32| number.wrapping_mul(2_654_435_761).to_be_bytes();
    let mut pairs = Pairs::default();
    let mut model = Model::new();
    for number in 0..KEYS {
        pairs.edit(&key(number), |entry| entry.set(1, b"value"));
        model.insert(key(number).to_vec(), (1, b"value".to_vec()));
    }
    assert_same(&pairs, &model);
    assert_sound(&pairs);
    assert!(pairs.branches.children.len() > 4, "{} branches", pairs.branches.children.len());
    let full = pairs.clone();
    for number in (0..KEYS).filter(|number| number % 50 != 0) {
        pairs.edit(&key(number), |entry| entry.remove());
        model.remove(&key(number)[..]);
    }
    assert_same(&pairs, &model);
    assert_sound(&pairs);
    let leaves: usize = pairs.branches.children.iter().map(|branch| branch.node.children.len()).sum();
    assert!(leaves < 180, "{} pairs stand in {leaves} leaves", pairs.len());
    for number in 0..KEYS {
        pairs.edit(&key(number), |entry| entry.remove());
    }
    assert!(pairs.branches.children.is_empty());
    assert_eq!(pairs.len(), 0);
    assert_eq!(full.len(), KEYS as usize);
}

/// Ascending inserts leave full blocks behind, and so do pushed pairs. So a restored state takes no more
/// memory than it needs.
#[test]
fn ascending_keys_fill_their_leaves() {
    let mut pairs = Pairs::default();
    let mut pushed = Pairs::default();
    for number in 0_u64..10_000 {
        pairs.edit(&number.to_be_bytes(), |entry| entry.set(number, &[0; 100]));
        pushed.push(&number.to_be_bytes(), number, &[0; 100]);
    }
    assert_eq!(pairs, pushed);
    let first_leaves = &pushed.branches.children[0].node.children[..4];
    assert!(first_leaves.iter().map(|leaf| leaf.node.allocated_bytes()).eq([4096, 3584, 3072, 2560]));
    for pairs in [pairs, pushed] {
        assert_sound(&pairs);
        let leaves = || pairs.branches.children.iter().flat_map(|branch| &branch.node.children);
        let bytes: usize = leaves().map(|leaf| leaf.node.0.len() + 16).sum();
        assert!(bytes < 10_000 * 118 * 12 / 10, "{bytes} bytes in {} leaves", leaves().count());
    }
}

#[test]
fn random_inserts_and_deletes_leave_little_memory_unused() {
    let key = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()).to_be_bytes();
    for value in [vec![0; 100], vec![0; 1000], vec![0; 2100]] {
        let percent = |pairs: &Pairs| 100 * pairs.allocated / (pairs.len() * pair_bytes(&key(0), &value));
        let mut pairs = Pairs::default();
        for number in 0..5_000 {
            pairs.edit(&key(number), |entry| entry.set(1, &value));
        }
        assert!(percent(&pairs) <= 125, "{} % for values of {} bytes", percent(&pairs), value.len());
        for number in 0..2_500 {
            pairs.edit(&key(number), |entry| entry.remove());
        }
        assert!(percent(&pairs) <= 150, "{} % for values of {} bytes", percent(&pairs), value.len());
    }
}

#[test]
fn a_value_beyond_a_leaf_stands_alone() {
    let mut pairs = Pairs::default();
    for number in 0_u8..40 {
        pairs.edit(&[number], |entry| entry.set(1, b"small"));
    }
    let large = vec![7; 1 << 20];
    pairs.edit(&[20], |entry| entry.set(2, &large));
    assert_sound(&pairs);
    assert_eq!(pairs.get(&[20]).map(Value::as_bytes), Some(&large[..]));
    pairs.edit(&[20], |entry| entry.set(3, b"small"));
    assert_sound(&pairs);
    assert_eq!((pairs.len(), pairs.get(&[20]).map(Value::version)), (40, Some(3)));
}

/// A copy of megabytes for a small write would delay the heartbeats of all groups on the node.
#[test]
fn writes_beside_a_large_value_dont_copy_it() {
    let mut pairs = Pairs::default();
    let mut model = Model::new();
    run(&mut pairs, &mut model, 1, &Step::Set(vec![5], vec![7; 2 * LEAF_BYTES]));
    // The clone keeps the block alive, so a copy can't get its address.
    let old = pairs.clone();
    let address = |pairs: &Pairs| pairs.get(&[5]).unwrap().as_bytes().as_ptr();
    // Each of these keys is the nearest one above the value, and together they split its branch.
    let above = (0..=BRANCH_CHILDREN as u8).rev().map(|number| vec![6, number]);
    for key in [vec![4]].into_iter().chain(above) {
        let steps = [
            Step::Remove(key.clone()),
            Step::SetUntil(key.clone(), 3),
            Step::Remove(key.clone()),
            Step::Append(key, vec![1]),
        ];
        for step in steps {
            run(&mut pairs, &mut model, 2, &step);
            assert_eq!(address(&pairs), address(&old), "{step:?}");
            assert_same(&pairs, &model);
            assert_sound(&pairs);
        }
    }
    assert_eq!(pairs.branches.children.len(), 2);
}
