//! Compares whole answers of scans with a reference that filters one sorted map. The states have locked keys, expiring
//! keys and moving shards.

use std::collections::BTreeMap;

use kvstore::command::{Op, Reply, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::query::{
    Answer, Pair, Query, SCAN_BYTES_MAX, SCAN_PAIRS_MAX, SHORT_SCAN_BOUND_BYTES_MAX, SHORT_SCAN_BYTES_MAX,
    SHORT_SCAN_LOCKED_KEYS_MAX, SHORT_SCAN_PAIRS_MAX, SHORT_SCAN_SHARDS_MAX, ShardCursor, ShardPage,
    WatchedKeys,
};
use kvstore::store::Store;
use kvstore::txn::{Access, Age, Attempt, TxnAnswer, TxnCommand};
use paxos::codec;
use paxos::ids::{ClientId, Generation, GroupId, LogTime, Sequence};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::StateMachine;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::subsequence;
use shardmaster::ids::{Epoch, GroupRef};

use crate::common::{SHARDS, apply_bytes, batch_of, between_groups, request, store};

/// The shard that another group serves. It is the home of the transactions that lock keys.
const ELSEWHERE: ShardId = ShardId(SHARDS - 1);
const TTL_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    Moving,
    /// The shard stops serving, unless it has locks.
    Freezing,
}

/// A store, and what the reference knows about it.
struct World {
    store: Store,
    pairs: BTreeMap<Vec<u8>, Pair>,
    expiring: Vec<Vec<u8>>,
    /// The keys that transactions are about to write, in order.
    written: Vec<Vec<u8>>,
    /// In ascending order.
    unserved: Vec<ShardId>,
}

#[derive(Clone, Debug)]
struct Scan {
    cursors: Vec<ShardCursor>,
    prefix: Vec<u8>,
    limit: u32,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pairs,
    Keys,
    Ttls,
}

impl World {
    /// `values` has the size of each value, and whether it expires.
    fn new(
        values: BTreeMap<Vec<u8>, (usize, bool)>,
        locks: BTreeMap<Vec<u8>, Access>,
        phases: &[Phase],
    ) -> World {
        let served: Vec<ShardId> = (0..ELSEWHERE.0).map(ShardId).collect();
        let mut world = World {
            store: Store::new(Limits::default(), SHARDS, &served),
            pairs: BTreeMap::new(),
            expiring: Vec::new(),
            written: Vec::new(),
            unserved: Vec::new(),
        };
        for (key, (bytes, expires)) in values.into_iter().filter(|(key, _)| shard(key) != ELSEWHERE) {
            world.put(key, vec![7; bytes], expires.then_some(TTL_MS));
        }
        for (number, (key, access)) in (1..).zip(&locks).filter(|(_, (key, _))| shard(key) != ELSEWHERE) {
            world.lock(number, key, *access);
        }
        for (id, phase) in served.into_iter().zip(phases) {
            world.begin_move(id, *phase);
            if *phase == Phase::Freezing && locks.keys().all(|key| shard(key) != id) {
                world.unserved.push(id);
            }
        }
        world.unserved.push(ELSEWHERE);
        world
    }

    fn put(&mut self, key: Vec<u8>, value: Vec<u8>, ttl_ms: Option<u64>) {
        let op = match ttl_ms {
            Some(ttl_ms) => Op::PutFor { key: key.clone(), value: value.clone(), ttl_ms },
            None => Op::Put { key: key.clone(), value: value.clone() },
        };
        let number = self.pairs.len() as u64;
        let mut batch = BatchBuilder::default();
        batch.need(op.formats());
        batch.push(&codec::encode(&request(1, number + 1, number, 0, op)));
        let replies = apply_bytes(&mut self.store, &batch.finish(LogTime(0)));
        let Reply::Written { version, .. } = replies[0].1 else { panic!("{replies:?}") };
        self.expiring.extend(ttl_ms.map(|_| key.clone()));
        self.pairs.insert(key.clone(), Pair { key, value, version });
    }

    fn lock(&mut self, number: u64, key: &[u8], access: Access) {
        let age = Age { sent_at: LogTime(0), client: ClientId(7), sequence: Sequence(number) };
        let attempt = Attempt { home: ELSEWHERE, number, age };
        let prepare = TxnCommand::Prepare { attempt, shard: shard(key), keys: vec![(key.to_vec(), access)] };
        let replies = apply_bytes(&mut self.store, &batch_of(0, &[between_groups(prepare)]));
        assert!(
            matches!(&replies[0].1, Reply::CrossGroup(answer) if matches!(**answer, TxnAnswer::Granted(_)))
        );
        if access == Access::WRITE {
            self.written.push(key.to_vec());
        }
    }

    fn begin_move(&mut self, shard: ShardId, phase: Phase) {
        let epoch = Epoch(2);
        let to = GroupRef { group: GroupId(2), generation: Generation(1) };
        let start = between_groups(HandoffCommand::Start { shard, epoch, to });
        let freeze = between_groups(HandoffCommand::Freeze { shard, epoch, staged: 0 });
        let entries = match phase {
            Phase::Serving => vec![],
            Phase::Moving => vec![start],
            Phase::Freezing => vec![start, freeze],
        };
        apply_bytes(&mut self.store, &batch_of(0, &entries));
    }

    /// The reference.
    fn answer(&self, scan: &Scan) -> Answer {
        let is_named = |id: &&ShardId| scan.cursors.iter().any(|cursor| cursor.shard == **id);
        if let Some(shard) = self.unserved.iter().find(is_named) {
            let refusal = self.store.query(&Query::Get { shard: *shard, key: Vec::new() });
            assert!(matches!(refusal, Answer::WrongGroup { .. } | Answer::Awaiting { .. }));
            return refusal;
        }
        let wanted: Vec<&Pair> = self.pairs.values().filter(|pair| scan.wants(&pair.key)).collect();
        let locked = self.written.iter().find(|key| scan.wants(key));
        let mut page: Vec<Pair> = Vec::new();
        for mut pair in wanted.iter().copied().take(scan.limit.min(SCAN_PAIRS_MAX) as usize).cloned() {
            if scan.kind == Kind::Keys {
                pair.value.clear();
            }
            let is_too_large = bytes_of(page.iter().chain([&pair])) > SCAN_BYTES_MAX;
            if !page.is_empty() && (is_too_large || locked.is_some_and(|locked| pair.key >= *locked)) {
                break;
            }
            page.push(pair);
        }
        let left_out = wanted[page.len()..].iter().map(|pair| &pair.key);
        let may_come = |key: &&Vec<u8>| {
            key.starts_with(&scan.prefix) && page.last().is_some_and(|last| **key > last.key)
        };
        let unfinished: Vec<ShardId> =
            left_out.chain(self.written.iter().filter(may_come)).map(|key| shard(key)).collect();
        let page_of = |cursor: &ShardCursor| ShardPage {
            shard: cursor.shard,
            pairs: page.iter().filter(|pair| shard(&pair.key) == cursor.shard).cloned().collect(),
            end: !unfinished.contains(&cursor.shard),
        };
        let pages = scan.cursors.iter().map(page_of).collect();
        if scan.kind != Kind::Ttls {
            return Answer::Page(pages);
        }
        let expiring = page.iter().filter(|pair| self.expiring.contains(&pair.key));
        Answer::PageWithTtls { pages, ttls: expiring.map(|pair| (pair.key.clone(), TTL_MS)).collect() }
    }
}

impl Scan {
    fn wants(&self, key: &[u8]) -> bool {
        let cursor = self.cursors.iter().find(|cursor| cursor.shard == shard(key));
        key.starts_with(&self.prefix) && cursor.is_some_and(|cursor| cursor.after.as_deref() < Some(key))
    }

    fn query(&self) -> Query {
        let Scan { cursors: shards, prefix, limit, kind } = self.clone();
        match kind {
            Kind::Pairs | Kind::Keys => Query::Scan { shards, prefix, limit, keys_only: kind == Kind::Keys },
            Kind::Ttls => Query::ScanTtls { shards, prefix, limit },
        }
    }
}

fn shard(key: &[u8]) -> ShardId {
    shard_of(key, SHARDS)
}

fn bytes_of<'a>(pairs: impl IntoIterator<Item = &'a Pair>) -> usize {
    pairs.into_iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

fn is_short(answer: &Answer) -> bool {
    let (Answer::Page(pages) | Answer::PageWithTtls { pages, .. }) = answer else { return true };
    let pairs: Vec<&Pair> = pages.iter().flat_map(|page| &page.pairs).collect();
    pairs.len() <= SHORT_SCAN_PAIRS_MAX as usize && bytes_of(pairs) <= SHORT_SCAN_BYTES_MAX
}

fn key(length_max: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![Just(0), Just(b'a'), Just(b'b'), Just(255)], 0..=length_max)
}

fn scan() -> impl Strategy<Value = Scan> {
    let served: Vec<u16> = (0..ELSEWHERE.0).collect();
    let shards = prop_oneof![
        5 => Just(served.clone()),
        4 => subsequence(served, 0..=3).prop_shuffle(),
        1 => Just(Vec::from_iter(0..SHARDS)).prop_shuffle(),
    ];
    let afters = vec(proptest::option::weighted(0.3, key(5)), usize::from(SHARDS));
    let limit = prop_oneof![0..12_u32, SHORT_SCAN_PAIRS_MAX - 1..SHORT_SCAN_PAIRS_MAX + 3, Just(u32::MAX)];
    let kind = prop_oneof![Just(Kind::Pairs), Just(Kind::Keys), Just(Kind::Ttls)];
    (shards, afters, key(2), limit, kind).prop_map(|(shards, afters, prefix, limit, kind)| {
        let cursors =
            shards.into_iter().zip(afters).map(|(id, after)| ShardCursor { shard: ShardId(id), after });
        Scan { cursors: cursors.collect(), prefix, limit, kind }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn both_ways_to_scan_give_the_answer_of_the_reference(
        values in btree_map(key(6), (prop_oneof![200 => 0..200_usize, 4 => Just(30_000), 1 => Just(600_000)], any::<bool>()), 0..300),
        locks in btree_map(key(5), prop_oneof![Just(Access::READ), Just(Access::WRITE)], 0..4),
        phases in vec(prop_oneof![6 => Just(Phase::Serving), 2 => Just(Phase::Moving), 1 => Just(Phase::Freezing)], 3),
        scans in vec(scan(), 30),
    ) {
        let world = World::new(values, locks, &phases);
        for scan in &scans {
            let expected = world.answer(scan);
            let query = scan.query();
            prop_assert!(world.store.query(&query) == expected, "{scan:?}");
            let short = (query.may_be_short_scan() && is_short(&expected)).then_some(expected);
            prop_assert!(world.store.query_if_short(&query) == short, "{scan:?}");
        }
    }
}

#[test]
fn a_scan_of_many_shards_or_after_a_full_page_isnt_tried_as_a_short_one() {
    let is_tried = |shards: usize, after: Option<&[u8]>, limit| {
        let cursor = |id| ShardCursor { shard: ShardId(id), after: after.map(<[u8]>::to_vec) };
        let cursors = (0..).take(shards).map(cursor).collect();
        let query = Scan { cursors, prefix: Vec::new(), limit, kind: Kind::Pairs }.query();
        store(Limits::default()).query_if_short(&query).is_some()
    };
    assert!(is_tried(SHORT_SCAN_SHARDS_MAX, None, SCAN_PAIRS_MAX));
    assert!(!is_tried(SHORT_SCAN_SHARDS_MAX + 1, None, 1));
    assert!(is_tried(1, Some(b"a"), SHORT_SCAN_PAIRS_MAX));
    assert!(!is_tried(1, Some(b"a"), SHORT_SCAN_PAIRS_MAX + 1));
    assert!(is_tried(1, Some(&[0; SHORT_SCAN_BOUND_BYTES_MAX]), 1));
    assert!(!is_tried(1, Some(&[0; SHORT_SCAN_BOUND_BYTES_MAX + 1]), 1));
}

#[test]
fn a_scan_of_many_locked_keys_isnt_tried_as_a_short_one() {
    let mut world = World::new(BTreeMap::new(), BTreeMap::new(), &[]);
    let cursors = (0..ELSEWHERE.0).map(|id| ShardCursor { shard: ShardId(id), after: None }).collect();
    let query = Scan { cursors, prefix: Vec::new(), limit: 1, kind: Kind::Pairs }.query();
    let keys = (0..u32::MAX).map(u32::to_be_bytes).filter(|key| shard(key) != ELSEWHERE);
    for (number, key) in (1..).zip(keys.take(SHORT_SCAN_LOCKED_KEYS_MAX + 1)) {
        assert!(world.store.query_if_short(&query).is_some());
        world.lock(number, &key, Access::READ);
    }
    assert_eq!(world.store.query_if_short(&query), None);
}

#[test]
fn the_state_of_a_watch_is_short_only_if_all_of_it_fits() {
    let is_short = |count: u32, bytes: usize| {
        let keys = (0..u32::MAX).map(|key| key.to_be_bytes().to_vec()).filter(|key| shard(key) != ELSEWHERE);
        let values = keys.take(count as usize).map(|key| (key, (bytes, false))).collect();
        let store = World::new(values, BTreeMap::new(), &[]).store;
        let shards = (0..ELSEWHERE.0).map(ShardId).collect();
        let query = Query::States { shards, keys: WatchedKeys::Prefix(Vec::new()), after: None };
        store.query_if_short(&query).inspect(|short| assert_eq!(*short, store.query(&query))).is_some()
    };
    assert!(is_short(0, 0) && is_short(SHORT_SCAN_PAIRS_MAX, 1) && is_short(1, SHORT_SCAN_BYTES_MAX - 4));
    assert!(!is_short(SHORT_SCAN_PAIRS_MAX + 1, 1) && !is_short(1, SHORT_SCAN_BYTES_MAX - 3));
}
