//! Feeds hostile bytes to the decoders of log entries, queries, answers, replies, snapshots and the genesis.

mod seeds;

use bincode::{Decode, Encode};
use fuzz::run::{Target, Verdict};
use kvstore::cluster_snapshot::ClusterSnapshotQuery;
use kvstore::command::{Refusal, Reply, Request, ShardId, is_group_request};
use kvstore::entry::GroupRequest;
use kvstore::genesis::Genesis;
use kvstore::limits::Limits;
use kvstore::mirror::{MirrorQuery, RecordKey};
use kvstore::query::{
    Answer, ChangeQuery, PageOptions, Query, RangeQuery, ShardCursor, Source, Subject, Values, WatchedKeys,
};
use kvstore::range::Order;
use kvstore::store::Store;
use paxos::codec;
use paxos::ids::{GroupId, LogTime};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Description, Integrity, Queries};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, StateMachine};
use seeds::{
    PIN, SNAPSHOT, begin_restore, entries, groups, limits, locking_ranges, pinned, range, requests, served,
};

use crate::common::{SHARDS, apply_bytes, batch_of, small_limits, store};

/// Checks that a decoded value survives encoding and decoding.
fn again<T: Encode + Decode<()> + PartialEq + std::fmt::Debug>(bytes: &[u8]) -> Verdict {
    let decoded = codec::decode::<T>(bytes);
    if let Ok(value) = &decoded {
        assert_eq!(codec::decode::<T>(&codec::encode(value)).as_ref(), Ok(value));
    }
    Verdict::of(&decoded)
}

/// Applies an entry in a batch that may contain all kinds of entries.
fn log(store: &mut Store, entry: &[u8]) -> Vec<(RequestId, Reply)> {
    let mut batch = BatchBuilder::default();
    batch.need(Formats::NEWEST);
    batch.push(entry);
    apply_bytes(store, &batch.finish(LogTime(100)))
}

/// `apply` must accept exactly the requests that the owned type decodes.
#[test]
fn fuzz_requests() {
    let fresh = store(small_limits());
    Target::new("store_request", requests().iter().map(codec::encode).collect()).run(|bytes| {
        let mut store = fresh.clone();
        let replies = log(&mut store, bytes);
        let decoded = codec::decode::<Request>(bytes);
        if let Ok(request) = &decoded
            && !is_group_request(bytes)
        {
            assert!(
                replies.iter().all(|(id, _)| (id.client, id.sequence) == (request.client, request.sequence))
            );
        } else if !is_group_request(bytes) {
            assert!(matches!(&replies[..], [(_, Reply::Refused(Refusal::Invalid))]), "{replies:?}");
        }
        again::<Request>(bytes)
    });
}

#[test]
fn fuzz_group_requests() {
    let fresh = store(small_limits());
    let mut restoring = Store::awaiting_backup(small_limits(), SHARDS, &[ShardId(0)]);
    log(&mut restoring, &begin_restore());
    let secondary = seeds::secondary();
    Target::new("store_group_request", entries()).run(|bytes| {
        let mut mirrored = secondary.clone();
        log(&mut mirrored, bytes);
        assert_eq!(store(seeds::limits()).restore(&mut mirrored.pages()).as_ref(), Ok(&mirrored));
        log(&mut restoring.clone(), bytes);
        let mut store = fresh.clone();
        let replies = log(&mut store, bytes);
        let decoded = GroupRequest::decode(bytes);
        match &decoded {
            Ok(request) => {
                assert_eq!(GroupRequest::decode(&request.encode()).as_ref(), Ok(request));
                assert!(replies.iter().all(|(id, _)| *id == request.id()));
            }
            Err(_) if is_group_request(bytes) => {
                assert!(matches!(&replies[..], [(_, Reply::Refused(Refusal::Invalid))]), "{replies:?}");
            }
            Err(_) => {}
        }
        Verdict::of(&decoded)
    });
}

#[test]
fn fuzz_batches() {
    let fresh = store(small_limits());
    let requests: Vec<Vec<u8>> = requests().iter().map(codec::encode).collect();
    let seeds = requests.chunks(3).map(|requests| batch_of(70, requests)).collect();
    Target::new("store_batch", seeds).run(|bytes| {
        let mut store = fresh.clone();
        apply_bytes(&mut store, bytes);
        match store.trouble() {
            None => Verdict::Accepted,
            Some(why) => Verdict::Refused(why),
        }
    });
}

/// The queries of both rounds of a read, and those of a pin.
fn range_queries(shard: ShardId, key: &[u8]) -> Vec<Query> {
    let page = |order| Some(PageOptions { limit: 10, order, keys_only: false, with_ttls: true });
    let mut queries = vec![Query::KeysAndRevisions(vec![(shard, key.to_vec()); 2], Values::First(1))];
    for source in [
        Source::Shards(vec![shard]),
        Source::ShardsWithRevisions(vec![shard, ShardId(1)]),
        Source::Pin { id: PIN.id, user: PIN.user },
    ] {
        for page in [None, page(Order::Ascending), page(Order::Descending)] {
            queries.push(Query::Range(Box::new(RangeQuery { source: source.clone(), range: range(), page })));
        }
    }
    for subject in [Subject::Keys(vec![key.to_vec()]), Subject::Pairs(range()), Subject::Count(range(), 1)] {
        queries.push(Query::Changed(Box::new(ChangeQuery { revisions: vec![(shard, 1)], subject })));
    }
    queries
}

#[test]
fn fuzz_queries() {
    let (served, shard, key) = served();
    let cursor = |after: Option<&[u8]>| ShardCursor { shard, after: after.map(<[u8]>::to_vec) };
    let mut queries = vec![
        Query::Get { shard, key: key.clone() },
        Query::Scan { shards: vec![cursor(None)], prefix: b"k".to_vec(), limit: 10, keys_only: false },
        Query::Scan { shards: vec![cursor(Some(&key)); 2], prefix: vec![], limit: 1, keys_only: true },
        Query::Duties,
        Query::Copies,
        Query::TxnDuties,
        Query::Txns,
        Query::Changes {
            shards: vec![(shard, Some(0)), (ShardId(1), None)],
            keys: WatchedKeys::Prefix(b"k".to_vec()),
            previous: true,
            keys_only: None,
        },
        Query::States { shards: vec![shard], keys: WatchedKeys::Key(key.clone()), after: None },
        Query::SharedChanges {
            shards: vec![(shard, Some(0))],
            filter: kvstore::query::WatchFilter::of([&key[..]].into_iter(), [&key[..]].into_iter()),
        },
        Query::State { shard, keys: WatchedKeys::Key(key.clone()), after: None },
    ];
    let entries = ClusterSnapshotQuery::Entries {
        shards: vec![shard, ShardId(1)],
        prefix: b"k".to_vec(),
        after: None,
        keys_only: false,
    };
    let in_snapshot = [
        ClusterSnapshotQuery::Summary,
        ClusterSnapshotQuery::Commits { after: None },
        entries,
        ClusterSnapshotQuery::Sessions { shard, after: None },
        ClusterSnapshotQuery::Mirror(MirrorQuery::Delta {
            base: Some(SNAPSHOT),
            shards: vec![shard],
            after: None,
        }),
        ClusterSnapshotQuery::Mirror(MirrorQuery::Reports),
        ClusterSnapshotQuery::Mirror(MirrorQuery::Changes(vec![(shard, 0)])),
        ClusterSnapshotQuery::Mirror(MirrorQuery::Hashes { shard, after: Some(RecordKey::Pair(Vec::new())) }),
        ClusterSnapshotQuery::Mirror(MirrorQuery::Records {
            shard,
            keys: vec![RecordKey::Pair(key.clone())],
        }),
    ];
    queries.extend(in_snapshot.map(|query| Query::InClusterSnapshot(SNAPSHOT, query.into())));
    queries.extend([Query::ClusterSnapshotCount, Query::Mirror(MirrorQuery::Newest.into())]);
    queries.extend([
        Query::QuotaCounters,
        Query::QuotaCountersAndRounds,
        Query::Usage(vec![(b"k0".to_vec(), 3)]),
        Query::Accounts,
        Query::Keys(vec![(shard, key.clone()), (shard, b"absent".to_vec())]),
    ]);
    queries.extend(groups().iter().flat_map(Store::duties).map(|duty| duty.pull()));
    queries.extend(range_queries(shard, &key));
    let stores = [groups(), vec![served, pinned(), locking_ranges()]].concat();
    Target::new("store_query", queries.iter().map(codec::encode).collect()).run(|bytes| {
        if let Ok(query) = codec::decode::<Query>(bytes) {
            for store in &stores {
                let _ = store.is_blocked(&query, false);
                let answer = store.query(&query);
                assert_eq!(codec::decode::<Answer>(&codec::encode(&answer)), Ok(answer));
            }
        }
        again::<Query>(bytes)
    });
    let answers: Vec<Vec<u8>> = queries
        .iter()
        .flat_map(|query| stores.iter().map(|store| codec::encode(&store.query(query))))
        .collect();
    let different: std::collections::BTreeSet<Vec<u8>> = answers.into_iter().collect();
    Target::new("store_answer", different.into_iter().collect()).run(again::<Answer>);
}

#[test]
fn fuzz_replies() {
    let mut stores = groups();
    let (mut served, ..) = served();
    let mut replies = std::collections::BTreeSet::new();
    for entry in entries().iter().chain(&requests().iter().map(codec::encode).collect::<Vec<_>>()) {
        for store in stores.iter_mut().chain([&mut served]) {
            let found = log(store, entry);
            replies.extend(found.iter().map(|(_, reply)| codec::encode(reply)));
        }
    }
    Target::new("store_reply", replies.into_iter().collect()).run(again::<Reply>);
}

#[test]
fn fuzz_genesis() {
    let seeds = [4_u16, 16].map(|shards| {
        Genesis::spread(Limits::default(), shards, &[GroupId(1), GroupId(2)]).unwrap().encode()
    });
    Target::new("store_genesis", seeds.to_vec()).run(|bytes| {
        let genesis = Genesis::decode(bytes);
        if let Ok(genesis) = &genesis {
            assert_eq!(Genesis::decode(&genesis.encode()).as_ref(), Ok(genesis));
            assert!(genesis.limits().validate().is_ok());
            assert!(genesis.shards() > 0);
        }
        Verdict::of(&genesis)
    });
}

/// Encodes a snapshot as one input.
fn snapshot(store: &Store) -> Vec<u8> {
    let pages: Vec<_> = store.pages().map(|page| (page.key, page.body)).collect();
    codec::encode(&pages)
}

fn pages(bytes: &[u8]) -> Option<Vec<Page>> {
    let pages: Vec<(Vec<u8>, Vec<u8>)> = codec::decode(bytes).ok()?;
    Some(pages.into_iter().map(|(key, body)| Page { key, body }).collect())
}

#[test]
fn fuzz_snapshots() {
    let stores = [groups(), vec![locking_ranges()]].concat();
    let seeds: Vec<Vec<u8>> = stores.iter().map(snapshot).collect();
    let empty = Store::new(limits(), SHARDS, &[]);
    let known = seeds.clone();
    Target::new("store_snapshot", seeds).run(|bytes| {
        let Some(pages) = pages(bytes) else { return Verdict::Refused("no pages".into()) };
        let restored = empty.clone().restore(&mut pages.into_iter());
        if let Ok(store) = &restored {
            assert!(known.contains(&snapshot(store)), "another state than any that was written");
        }
        Verdict::of(&restored)
    });
}

/// Restores pages after writing their actual state hash into the header. `None` if they are refused for
/// another reason.
fn forged(mut pages: Vec<Page>) -> Option<Store> {
    let empty = || Store::new(limits(), SHARDS, &[]);
    let why = match empty().restore(&mut pages.clone().into_iter()) {
        Ok(store) => return Some(store),
        Err(error) => error.to_string(),
    };
    let hash = why.split("state hash ").nth(1)?.get(..32)?;
    let hash = u128::from_str_radix(hash, 16).ok()?;
    // A 128-bit number is encoded as a marker and 16 bytes.
    let (_, written) = pages.first_mut()?.body.split_last_chunk_mut::<16>()?;
    *written = hash.to_le_bytes();
    empty().restore(&mut pages.into_iter()).ok()
}

/// A forged snapshot isn't damaged, but contains a state that no log leads to. It may be useless, but it must
/// not crash a replica.
#[test]
fn fuzz_forged_snapshots() {
    let stores = [groups(), vec![locking_ranges()]].concat();
    let whole: Vec<Vec<Page>> = stores.iter().map(|store| store.pages().collect()).collect();
    let seeds = (0..).zip(&whole).flat_map(|(at, pages)| {
        (0..).zip(pages).map(move |(page, Page { body, .. })| [&[at, page], &body[..]].concat())
    });
    let entries = [entries(), requests().iter().map(codec::encode).collect()].concat();
    // An input consists of the index of a store, the index of a page, and the new content of that page.
    let replaced = |bytes: &[u8]| {
        let ([at, page], body) = bytes.split_first_chunk()?;
        let mut pages = whole.get(usize::from(*at))?.clone();
        pages.get_mut(usize::from(*page))?.body = body.to_vec();
        Some(pages)
    };
    Target::new("store_forged", seeds.collect()).few(1000).run(|bytes| {
        let store = replaced(bytes).and_then(forged);
        let verdict = Verdict::of_option(&store);
        let Some(mut store) = store else { return verdict };
        for (time, entry) in (0..).zip(&entries) {
            apply_bytes(&mut store, &batch_of(time, std::slice::from_ref(entry)));
        }
        let duties = store.duties();
        let copies = store.copies();
        for shard in copies.iter().map(|copy| copy.shard) {
            let query = Query::Scan {
                shards: vec![ShardCursor { shard, after: None }],
                prefix: Vec::new(),
                limit: 10,
                keys_only: false,
            };
            let _ = (store.is_blocked(&query, false), store.query(&query));
        }
        let _ = (duties, store.txn_duties(), store.txns(), store.state_bytes(), store.counts());
        assert!(store.pages().count() > 0);
        verdict
    });
}
