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
    let (mut batch, mut replies) = (BatchBuilder::default(), Vec::new());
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
