//! Compares collections with plain vectors. All changes pass through the stored form, and no page is cached.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis_layout::assembly::Assembly;
use redis_layout::head::Head;
use redis_layout::keys::PageKey;

use super::*;
use crate::budget::Budget;
use crate::cache::Cache;

const KEY: &[u8] = b"r/0/k";

#[derive(Clone)]
struct Store {
    head: Bytes,
    pages: BTreeMap<Vec<u8>, Bytes>,
    round_trips: usize,
    pages_read: BTreeSet<Vec<u8>>,
    pages_written: usize,
    stages: bool,
    is_frugal: bool,
}

fn pager() -> Arc<Mutex<Pager>> {
    let cache = Cache::new(0, Budget::new(usize::MAX).reserve());
    Arc::new(Mutex::new(Pager::new(Arc::new(Mutex::new(cache)))))
}

impl Store {
    fn new(kind: Kind) -> Store {
        let head = Collection::new(KEY.to_vec(), kind, pager()).encode().head;
        Store {
            head,
            pages: BTreeMap::new(),
            round_trips: 0,
            pages_read: BTreeSet::new(),
            pages_written: 0,
            stages: false,
            is_frugal: false,
        }
    }

    /// Runs a command as a round does. Returns `None` if the data is damaged.
    fn run<T>(&mut self, command: impl Fn(&mut Collection) -> T) -> Option<T> {
        let pager = pager();
        pager.lock().is_frugal = self.is_frugal;
        let original = Collection::decode(KEY.to_vec(), self.head.clone(), pager.clone()).ok()?;
        self.round_trips = 0;
        loop {
            let mut collection = original.clone();
            let result = command(&mut collection);
            if collection.is_complete() {
                self.pages_read = pager.lock().used.drain(..).collect();
                self.commit(collection);
                return Some(result);
            }
            self.round_trips += 1;
            let mut pager = pager.lock();
            for (key, wanted) in pager.take_missing() {
                pager.supply(&key, &wanted, self.pages.get(&key)?.clone()).then_some(())?;
            }
        }
    }

    /// The tools' own reader of the format must need exactly the stored pages.
    fn check_assembly(&self) {
        let Some(head) = Head::parse(&self.head) else { return assert!(self.pages.is_empty()) };
        let mut assembly = Assembly::new(&head);
        for (key, page) in &self.pages {
            assert!(!assembly.is_whole());
            assert!(assembly.add(PageKey::parse(key).unwrap().number, page));
        }
        assert!(assembly.is_whole());
    }

    fn commit(&mut self, mut collection: Collection) {
        // About every second change is staged.
        let (id, encoded) = match collection.place_for_stage() {
            (id, first_page) if self.stages && collection.len().is_multiple_of(2) => {
                (id, collection.encode_staged(id, first_page))
            }
            _ => (collection.id(), collection.encode()),
        };
        self.head = encoded.head;
        self.pages_written = encoded.pages.len();
        self.pages.extend(encoded.pages);
        for number in collection.take_freed().into_iter().chain(encoded.replaced) {
            self.pages.remove(&page_key(KEY, id, number));
        }
        self.pages.retain(|key, _| PageKey::parse(key).unwrap().id == id);
    }
}

enum Step {
    Add(usize, Item),
    Remove(Bytes),
    RemoveRanges([Range<usize>; 2]),
    Copy,
}

impl Step {
    /// Draws a step, and applies it to the reference.
    fn draw(rng: &mut StdRng, kind: Kind, grows: bool, reference: &mut Vec<Item>) -> Step {
        let len = reference.len();
        let padding = "x".repeat(if rng.random_bool(0.03) { 300 } else { 0 });
        let key = Bytes::from(format!("{padding}{}", rng.random_range(0..900)));
        match rng.random_range(0..400) {
            0 => Step::Copy,
            1..8 if !grows => {
                let mut cuts = [0, rng.random_range(0..=len), rng.random_range(0..=len), len];
                cuts[rng.random_range(0..4)] = rng.random_range(0..=len);
                cuts.sort_unstable();
                reference.drain(cuts[2]..cuts[3]);
                reference.drain(cuts[0]..cuts[1]);
                Step::RemoveRanges([cuts[0]..cuts[1], cuts[2]..cuts[3]])
            }
            choice if len > 0 && choice < if grows { 60 } else { 350 } => {
                let rank = rng.random_range(0..len);
                let item = reference.remove(rank);
                if kind == Kind::List {
                    Step::RemoveRanges([0..0, rank..rank + 1])
                } else {
                    Step::Remove(item.key)
                }
            }
            _ if kind == Kind::List => {
                let rank = [0, len, rng.random_range(0..=len)][rng.random_range(0..3)];
                reference.insert(rank, Item { key: Bytes::new(), value: key });
                Step::Add(rank, reference[rank].clone())
            }
            _ => {
                let item = Item { key, value: score::encode(rng.random_range(-9..9).into()).to_vec().into() };
                let order = |item: &Item| {
                    ((kind == Kind::SortedSet).then(|| score::decode(&item.value)), item.key.clone())
                };
                reference.retain(|other| other.key != item.key);
                reference
                    .insert(reference.partition_point(|other| order(other) < order(&item)), item.clone());
                Step::Add(0, item)
            }
        }
    }

    fn apply(&self, collection: &mut Collection) {
        match self {
            Step::Add(rank, item) if collection.kind == Kind::List => {
                collection.items.insert(*rank, item.value.clone())
            }
            Step::Add(_, item) => _ = collection.put(item.key.clone(), item.value.clone()),
            Step::Remove(key) => _ = collection.remove(key),
            Step::RemoveRanges(ranges) => {
                collection.remove_ranges(ranges.clone());
                collection.take_discarded();
            }
            Step::Copy => {
                let copy = collection.copy_to(KEY.to_vec());
                if copy.is_complete() {
                    *collection = copy;
                }
            }
        }
    }
}

#[test]
fn random_changes_match_a_vector_and_leak_no_page() {
    let seeds = std::env::var("SEEDS").map_or(9, |count| count.parse().unwrap());
    for (seed, kind) in (0..seeds).zip([Kind::List, Kind::Hash, Kind::SortedSet].into_iter().cycle()) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut store = Store { stages: seed % 2 == 1, ..Store::new(kind) };
        let mut reference = Vec::new();
        let mut height = 0;
        for round in 0..200 {
            store.is_frugal = seed >= 3 && round % 20 >= 12;
            let count = rng.random_range(1..20);
            let steps: Vec<_> =
                (0..count).map(|_| Step::draw(&mut rng, kind, round % 100 < 70, &mut reference)).collect();
            store.run(|collection| steps.iter().for_each(|step| step.apply(collection))).unwrap();
            let found = store.run(|collection| (collection.all().len(), collection.range(0..usize::MAX)));
            assert_eq!(found, Some((reference.len(), reference.clone())), "seed {seed}");
            assert!(store.pages.keys().eq(&store.pages_read), "seed {seed}");
            store.check_assembly();
            height = height.max(store.round_trips);
            let rank = rng.random_range(0..=reference.len());
            let Some(item) = reference.get(rank) else { continue };
            let found = store.run(|collection| match kind {
                Kind::Hash => collection.items.get(&item.key).map(|_| collection.items.rank(&item.key)),
                Kind::SortedSet => collection.rank(&item.key).map(|(rank, _)| rank),
                _ => (collection.range(rank..rank + 1) == [item.clone()]).then_some(rank),
            });
            assert_eq!(found, Some(Some(rank)), "seed {seed}");
        }
        assert!(height >= 2, "seed {seed}");
    }
}

fn member(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn filled(kind: Kind, count: u32) -> Store {
    let mut store = Store::new(kind);
    store
        .run(|set| (0..count).filter_map(|n| set.put(member(n), score::encode(0.0).to_vec().into())).count());
    store
}

#[test]
fn costs_follow_the_height_and_pages_merge() {
    let mut store = filled(Kind::Hash, 20_000);
    store.run(|hash| hash.put(member(777), Bytes::new()));
    assert_eq!((store.round_trips, store.pages_read.len(), store.pages_written), (4, 4, 4));
    assert_eq!(store.run(|hash| (0..500).filter_map(|n| hash.items.get(&member(n * 40))).count()), Some(500));
    assert_eq!(store.round_trips, 4);
    store.run(|hash| (0..20_000).filter(|n| n % 100 != 0 && hash.remove(&member(*n))).count());
    assert!(store.pages.len() < 100, "{} pages for 200 items", store.pages.len());
}

#[test]
fn fuzz_damaged_pages_cause_no_panic() {
    let whole = filled(Kind::SortedSet, 100);
    let mut rng = StdRng::seed_from_u64(0);
    let mut noticed = 0;
    for _ in 0..1000 {
        let mut store = whole.clone();
        let page = store
            .pages
            .values_mut()
            .nth(rng.random_range(0..2 * whole.pages.len()))
            .unwrap_or(&mut store.head);
        let mut bytes = page.to_vec();
        bytes[rng.random_range(0..page.len())] = rng.random();
        *page = bytes.into();
        noticed += usize::from(store.run(|set| set.remove_range(10..90)).is_none());
    }
    assert!(noticed > 300, "{noticed}");
}

#[test]
fn version_1_of_consumer_groups_stays_readable() {
    let id = |number: u128| number.to_be_bytes();
    let int = |number: i64| number.to_be_bytes();
    let mut head = [&b"\xffsynod\0\xfe\x06\x01IIIIIIII\0\0"[..], &id(9)].concat();
    let version_at = head.len();
    head.extend([&[1][..], &int(3), &id(8), b"\0\0\0\x04"].concat());
    let records = [
        [b"\x01\0g".to_vec(), [&id(7)[..], &int(2)].concat()],
        [b"\x02\0\x01g\0c".to_vec(), [int(20), int(10)].concat()],
        [[&b"\x03\0\x01g\0"[..], &id(7)].concat(), [&int(10)[..], &int(4), b"c"].concat()],
        [[&b"\x04\0\x01g\0\x01c\0"[..], &id(7)].concat(), Vec::new()],
    ];
    for field in records.as_flattened() {
        head.push(field.len() as u8);
        head.extend(field);
    }
    let stream = Collection::decode(KEY.to_vec(), head.clone().into(), pager()).unwrap();
    let group = groups::Group::find(&stream, &"g".into()).unwrap();
    assert_eq!((group.last_delivered, group.entries_read), (7, 2));
    let consumer = group.consumer(&stream, &"c".into()).unwrap();
    assert_eq!((consumer.seen_ms, consumer.active_ms), (20, 10));
    let pending = group.pending(&stream, 7).unwrap();
    assert_eq!((pending.consumer, pending.delivered_ms, pending.deliveries), ("c".into(), 10, 4));
    assert_eq!(group.pending_count(&stream, Some(b"c")), 1);

    head[version_at] = 2;
    assert!(Collection::decode(KEY.to_vec(), head.into(), pager()).is_err());
}

#[test]
fn format_1_stays_readable() {
    let mut store = Store::new(Kind::List);
    store.head = Bytes::from_static(b"\xffsynod\0\xfe\x02\x01IIIIIIII\x02\x08\x01\x01\x00\x02\x07SSSSSSSS");
    let page = Bytes::from_static(b"SSSSSSSS\x00\x02\x00\x01a\x00\x02bc");
    store.pages.insert(b"r/0/k\xffsynod\0\xfe{r/0/k}IIIIIIII\0\0\0\0\0\0\0\x07".to_vec(), page);
    let item = |key: &'static str, value: &[u8]| Item { key: key.into(), value: value.to_vec().into() };
    assert_eq!(store.run(|list| list.all()).unwrap(), [item("", b"a"), item("", b"bc")]);

    store.head = Bytes::from_static(
        b"\xffsynod\0\xfe\x04\x01IIIIIIII\x01\0\0\x01\x01m\x08\xc0\0\0\0\0\0\0\0\0\x01\x09\xc0\0\0\0\0\0\0\0m\0",
    );
    assert_eq!(store.run(|set| set.range(0..1)).unwrap(), [item("m", &score::encode(2.0))]);

    store.head =
        Bytes::from_static(b"\xffsynod\0\xfe\x05\x01IIIIIIII\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0");
    assert_eq!(store.run(|stream| (stream.kind, stream.last_id)), Some((Kind::Stream, 1 << 64 | 2)));

    let mut later = Bytes::from_static(b"\xffsynod\0\xfe\x02\x03");
    assert_eq!(Header::take(&mut later).err(), Some(layout::UNKNOWN_FORMAT));
}
