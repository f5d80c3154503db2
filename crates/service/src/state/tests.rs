//! Tests of the sessions and the stored formats.

use std::collections::BTreeMap;

use paxos::ids::{ClientId, Sequence};
use paxos::rsm::batch::BatchBuilder;
use serde::de::DeserializeOwned;

use super::sessions::GENERATION_MS;
use super::*;
use crate::{App, Outcome};

/// A state of any type. A command replaces it, and returns the previous one.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Cell<T>(T);

impl<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static> App for Cell<T> {
    const NAME: &str = "cell";
    type Command = T;
    type Reply = T;
    type Query = ();
    type Answer = T;

    fn apply(&mut self, value: T) -> T {
        std::mem::replace(&mut self.0, value)
    }

    fn query(&self, (): ()) -> T {
        self.0.clone()
    }
}

fn empty<A: App>() -> Machine {
    Machine::new(Definition::of::<A>(), &[(NodeId(1), Incarnation(7))])
}

fn started<A: App>() -> Machine {
    let mut machine = empty::<A>();
    let register = r#"{"Register":{"id":1,"incarnation":7,"version":1,"client":"a:1","peer":"a:2"}}"#;
    apply(&mut machine, &Entry { kind: Kind::Control, version: 0, ..entry(0, 1, register) }).unwrap();
    machine
}

fn entry(session: u128, sequence: u64, json: &str) -> Entry<'_> {
    let id = RequestId { client: ClientId(session), sequence: Sequence(sequence) };
    Entry { kind: Kind::Command, version: 1, id, sent_at_ms: 0, json: json.as_bytes() }
}

fn apply(machine: &mut Machine, entry: &Entry<'_>) -> JsonResult {
    let mut batch = BatchBuilder::default();
    let mut replies = Vec::new();
    batch.push(&entry.encode());
    machine.apply(Slot(1), &batch.finish(LogTime(0)), &mut replies);
    replies.remove(0).1
}

fn value(machine: &Machine) -> Bytes {
    machine.query(&Query::App("null".into())).unwrap()
}

#[test]
fn a_retry_gets_the_stored_reply_and_later_a_refusal_but_never_runs_again() {
    let mut machine = started::<Cell<u8>>();
    for time_ms in [GENERATION_MS - 1, GENERATION_MS, 2 * GENERATION_MS - 1] {
        machine.time.ms = time_ms;
        assert_eq!(apply(&mut machine, &entry(1, 2, "5")).unwrap(), "0");
        assert_eq!(apply(&mut machine, &entry(1, 1, "4")).unwrap_err().outcome, Outcome::Unknown);
        machine = empty::<Cell<u8>>().restore(&mut machine.clone().pages()).unwrap();
    }
    machine.time.ms += 1;
    assert_eq!(apply(&mut machine, &entry(1, 2, "5")).unwrap_err().kind, ErrorKind::SessionExpired);
    assert_eq!((machine.books.sessions.len(), machine.books.sessions.bytes()), (0, 0));
    assert_eq!(apply(&mut machine, &Entry { sent_at_ms: GENERATION_MS, ..entry(1, 3, "6") }).unwrap(), "5");
}

#[test]
#[should_panic = "unknown field `jobs`; no data is lost"]
fn a_state_with_a_renamed_field_is_refused_instead_of_emptied() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Renamed {
        tasks: Option<u8>,
    }
    let mut machine = started::<Cell<BTreeMap<String, u8>>>();
    apply(&mut machine, &entry(1, 1, r#"{"jobs":3}"#)).unwrap();
    drop(empty::<Cell<Renamed>>().restore(&mut machine.pages()));
}

#[test]
fn long_and_unusual_values_survive_a_snapshot_and_a_truncated_one_is_refused() {
    type Values =
        (String, u128, f64, std::time::Duration, Option<std::net::IpAddr>, BTreeMap<u64, Result<(), char>>);
    let values: Values = (
        "é".repeat(PAGE_BYTES),
        u128::MAX,
        0.1 + 0.2,
        Duration::MAX,
        Some([1; 4].into()),
        [(1, Err('x'))].into(),
    );
    let mut machine = started::<Cell<Values>>();
    apply(&mut machine, &entry(1, 1, &own_json(&values))).unwrap();
    let restore = |pages| empty::<Cell<Values>>().restore(&mut machine.pages().take(pages));
    let pages = machine.pages().count();
    assert_eq!(value(&restore(pages).unwrap()), own_json(&values));
    assert!((0..pages).all(|fewer| restore(fewer).is_err()));
    machine.into_pages(&mut |_| ControlFlow::Break(()));
}

/// Later releases must read these bytes.
#[test]
fn format_1_of_entries_and_snapshots_is_read() {
    let stored = b"\x01\x01\x01\0\0\0\x09\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x005";
    let mut written = started::<Cell<u8>>();
    apply(&mut written, &Entry::decode(stored).unwrap()).unwrap();
    let page = Page { key: vec![0; 8], body: include_bytes!("../../tests/snapshot-1.bin").to_vec() };
    let mut read = empty::<Cell<u8>>().restore(&mut [page].into_iter()).unwrap();
    assert_eq!(
        (read.state_hash(), read.roster(), value(&read)),
        (written.state_hash(), written.roster(), "5".into())
    );
    assert_eq!(apply(&mut read, &entry(9, 2, "5")).unwrap(), "0");
}

/// Makes a state with this value, which no command could carry.
fn holding<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static>(value: T) -> Machine {
    Machine { app: OwnedApp::new(Cell(value)), ..started::<Cell<T>>() }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Link {
    next: Option<Box<Link>>,
}

/// rmp-serde doesn't count the levels of this type.
#[derive(Clone, Default, Serialize, Deserialize)]
enum Chain {
    #[default]
    End,
    Next(Box<Chain>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Trie(BTreeMap<char, Trie>);

fn links(levels: usize) -> Machine {
    holding((0..levels).fold(Link::default(), |next, _| Link { next: Some(next.into()) }))
}

fn chain(levels: usize) -> Machine {
    holding((0..levels).fold(Chain::End, |next, _| Chain::Next(next.into())))
}

#[test]
fn a_state_of_10_000_levels_is_restored() {
    let trie = holding((0..10_000).fold(Trie::default(), |next, _| Trie([('a', next)].into())));
    for machine in [links(10_000), chain(10_000), trie] {
        assert_eq!(machine.check_pages(), Ok(()));
        let restored = Machine::new(machine.definition, &[]).restore(&mut machine.pages()).unwrap();
        assert!(restored.pages().eq(machine.pages()));
    }
}

#[test]
fn a_state_that_nests_too_deeply_is_reported_without_a_crash() {
    for machine in [links(200_000), chain(200_000)] {
        machine.clone().measure();
        let problem = machine.unreadable().unwrap();
        assert!(
            problem.ends_with("it nests too deeply") || problem.ends_with("depth limit exceeded"),
            "{problem}"
        );
    }
}

#[test]
fn each_kind_of_state_that_serde_writes_but_cant_read_is_reported() {
    macro_rules! types {
        ($($item:item)*) => { $(#[derive(Clone, Default, Serialize, Deserialize)] $item)* };
    }
    fn refuse<S: serde::Serializer>((): &(), _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("poisoned"))
    }
    fn panic<'de, D: serde::Deserializer<'de>>(_: D) -> Result<(), D::Error> {
        panic!("this panic is part of the test")
    }
    types! {
        struct Wide { id: u128 }
        struct Flat { #[serde(flatten)] wide: Wide }
        #[serde(tag = "type")] enum Tagged { #[default] Empty, Wide(Wide) }
        #[serde(untagged)] enum Untagged { #[default] Empty, Wide(i128) }
        struct Omitted { #[serde(skip_serializing_if = "Vec::is_empty")] jobs: Vec<u8> }
        struct Ignored { #[serde(skip_deserializing)] cache: u8 }
        struct Refused { #[serde(serialize_with = "refuse")] field: () }
        struct Panicking { #[serde(deserialize_with = "panic")] field: () }
    }
    for (machine, reason) in [
        (holding(Flat::default()), "u128 is not supported"),
        (holding(Tagged::Wide(Wide::default())), "u128 is not supported"),
        (holding(Untagged::Wide(1)), "did not match any variant"),
        (holding(Omitted::default()), "missing field `jobs`"),
        (holding(Ignored::default()), "unknown field `cache`"),
        (holding(Refused::default()), "can't be serialized: poisoned"),
        (holding(Panicking::default()), "deserialize panicked"),
    ] {
        machine.clone().measure();
        let problem = machine.unreadable().unwrap_or_default();
        assert!(problem.contains(reason), "{reason:?} isn't in {problem:?}");
        assert_eq!(machine.check_pages(), Err(problem));
    }
}

#[test]
fn each_kind_of_state_that_would_be_read_as_another_is_reported_with_its_place() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Number {
        #[default]
        Unknown,
        Float(f64),
        Integer(u64),
    }
    let large = "x".repeat(2 * SMALL_STATE_BYTES as usize);
    for (machine, reason) in [
        (holding(Some(None::<u8>)), "is `Some` of a null"),
        (holding(vec![None, Some(())]), "[1]` is `Some` of a null"),
        (holding(BTreeMap::from([('a', Some(serde_json::Value::Null))])), "[…]` is `Some` of a null"),
        (holding(BTreeMap::from([(None, 1), (Some(None::<u8>), 2)])), "[…]` would be read back"),
        (holding(BTreeMap::from([(Some(()), 2)])), "(a key)` is `Some` of a null"),
        (holding((large, Some(()))), "1` is `Some` of a null"),
        (holding(vec![Number::Integer(u64::MAX)]), "[0]` would be read back as another value"),
    ] {
        machine.clone().measure();
        let problem = machine.unreadable().unwrap_or_default();
        assert!(problem.contains(reason), "{reason:?} isn't in {problem:?}");
        assert_eq!(machine.check_pages(), Err(problem));
    }
    assert_eq!(holding((Some(f64::NAN), f32::INFINITY)).check_pages(), Ok(()));
}
