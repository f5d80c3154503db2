//! `kvctl watch` is killed again and again, and resumes from its cursor at a random node, while clients write, shards
//! move, a group joins and leaves, and leaders die (P11).
//!
//! Nodes trim their logs, so the test rebuilds them from the replies to the writers. It checks that these account for
//! every version of every shard.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use client::Client;
use kvstore::key::shard_of;
use kvstore::limits::CHANGELOG_BYTES_MAX;
use serde_json::Value;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{connect, env_or, runtime};

use super::{Process, SHARDS, await_moves, kill_leader, kvctl, move_shard};

const PREFIX: &str = "watched/";
const WRITERS: u32 = 200;
/// Time between two writes of a writer. Together they write 2,000 times a second.
const WRITE_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq)]
struct Event {
    kind: String,
    key: String,
    value: String,
    /// The reply to a delete has no version.
    version: Option<u64>,
}

/// A consumer of `kvctl watch`. It keeps events together with the cursor that follows them.
struct Consumer {
    cursor: String,
    events: Vec<Event>,
    kills: u64,
}

impl Consumer {
    /// Runs a watcher from the last cursor, and kills it after this time.
    fn watch_for(&mut self, kvctl: &Command, time: Duration) {
        let mut command = Command::new(kvctl.get_program());
        command.args(kvctl.get_args()).args([
            "-o",
            "json",
            "--timeout",
            "60s",
            "watch",
            PREFIX,
            "--from",
            &self.cursor,
        ]);
        let mut watcher = Process(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
        let output = BufReader::new(watcher.0.stdout.take().unwrap());
        let killer = thread::spawn(move || {
            sleep(time);
            assert_eq!(watcher.0.try_wait().unwrap(), None, "the watcher ended by itself");
            drop(watcher);
        });
        let mut pending = Vec::new();
        // The kill may cut off the last line.
        for line in output.lines().map_while(|line| serde_json::from_str::<Value>(&line.unwrap()).ok()) {
            let text = |field: &str| line[field].as_str().unwrap_or_default().to_string();
            if line["kind"] == "cursor" {
                self.cursor = text("cursor");
                self.events.append(&mut pending);
            } else {
                let version = line["version"].as_u64();
                pending.push(Event { kind: text("kind"), key: text("key"), value: text("value"), version });
            }
        }
        killer.join().unwrap();
        self.kills += 1;
    }

    fn watch_until(&mut self, kvctl: &Command, what: &str, is_done: impl Fn(&Consumer) -> bool) {
        until(what, 2 * TIMEOUT, || {
            self.watch_for(kvctl, Duration::from_secs(4));
            is_done(self).then_some(())
        });
    }
}

/// Writes keys of its own at a steady rate, and catches up after an outage. Every tenth writer isn't watched.
async fn write(client: Client, writer: u32, end: Instant) -> Vec<Event> {
    let prefix = if writer.is_multiple_of(10) { "other/" } else { PREFIX };
    tokio::time::sleep(WRITE_EVERY * writer / WRITERS).await;
    let mut pace = tokio::time::interval(WRITE_EVERY);
    let mut written = Vec::new();
    while Instant::now() < end {
        pace.tick().await;
        let key = format!("{prefix}{writer}/{}", written.len() % 10);
        if prefix == PREFIX && written.len() % 7 == 0 && client.delete(key.as_bytes()).await.unwrap() {
            written.push(Event { kind: "deleted".into(), key, value: String::new(), version: None });
        } else {
            let value = written.len().to_string();
            let version = client.put(key.as_bytes(), value.as_bytes()).await.unwrap().version;
            written.push(Event { kind: "put".into(), key, value, version: Some(version) });
        }
    }
    written
}

/// Checks that the events are the watched writes, in the order of each shard's log.
fn compare(events: &[Event], watched: &[Event], others: &[Event]) {
    fn by_key(events: &[Event]) -> Vec<&Event> {
        let mut sorted: Vec<&Event> = events.iter().collect();
        sorted.sort_by_key(|event| &event.key);
        sorted
    }
    for (got, written) in by_key(events).into_iter().zip(by_key(watched)) {
        assert_eq!(*got, Event { version: written.version.or(got.version), ..written.clone() }, "P11");
    }
    assert_eq!(events.len(), watched.len(), "P11");
    for shard in 0..SHARDS {
        let versions = |events: &[Event]| -> Vec<u64> {
            let of_shard = events.iter().filter(|event| shard_of(event.key.as_bytes(), SHARDS).0 == shard);
            of_shard.map(|event| event.version.unwrap()).collect()
        };
        let mut all = versions(events);
        assert!(all.is_sorted(), "P11: the changes of shard {shard} are out of order");
        all.extend(versions(others));
        all.sort_unstable();
        assert_eq!(all.windows(2).find(|pair| pair[0] + 1 != pair[1]), None, "the versions of shard {shard}");
    }
}

/// Checks that the events are a resync with the pairs that these writes left.
fn compare_resync(events: &[Event], watched: &[Event]) {
    let [first, listed @ .., last] = events else { panic!("P11: no resync: {events:?}") };
    assert_eq!([&first.kind, &last.kind], ["resync", "synced"]);
    let pairs = |events: &[Event]| -> BTreeMap<_, _> {
        events.iter().map(|event| (event.key.clone(), (event.value.clone(), event.version))).collect()
    };
    let mut expected = pairs(watched);
    expected.retain(|_, (_, version)| version.is_some());
    assert_eq!((listed.len(), pairs(listed)), (expected.len(), expected), "P11");
}

#[test]
#[ignore = "endurance: takes about eleven minutes"]
fn a_watcher_that_is_killed_and_moved_gets_each_change_once() {
    let mut nodes = Nodes::start(Plan::new(3));
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let kvctl = kvctl(&nodes);
    let mut consumer = Consumer { cursor: "now".into(), events: Vec::new(), kills: 0 };
    consumer.watch_until(&kvctl, "the first cursor", |it| it.cursor != "now");

    let seconds = env_or("WATCH_SECONDS", 600);
    let end = Instant::now() + Duration::from_secs(seconds);
    let writers: Vec<_> =
        (0..WRITERS).map(|writer| runtime.spawn(write(client.clone(), writer, end))).collect();
    let mut rounds = 0;
    thread::scope(|scope| {
        scope.spawn(|| {
            while Instant::now() < end {
                consumer.watch_for(&kvctl, Duration::from_millis(rand::random_range(200..10_000)));
                if consumer.kills.is_multiple_of(10) {
                    let left = end.saturating_duration_since(Instant::now()).as_secs();
                    println!("{} events, {left} s to go", consumer.events.len());
                }
                sleep(Duration::from_millis(rand::random_range(0..1_000)));
            }
        });
        while Instant::now() < end {
            let master = client.shardmaster();
            let extra_group = 3 + rounds / 4;
            match rounds % 4 {
                0 => drop(runtime.block_on(master.join(extra_group, &nodes.ids(), false)).unwrap()),
                2 => drop(runtime.block_on(master.leave(extra_group, false)).unwrap()),
                _ => move_shard(&runtime, &client, rounds % u32::from(SHARDS)),
            }
            kill_leader(&mut nodes, rounds % 3);
            await_moves(&runtime, &client);
            sleep(Duration::from_secs(5));
            rounds += 1;
        }
    });
    let written = writers.into_iter().flat_map(|writer| runtime.block_on(writer).unwrap());
    let (watched, others): (Vec<_>, Vec<_>) = written.partition(|event| event.key.starts_with(PREFIX));
    let resync = consumer.events.iter().position(|event| event.kind == "resync");
    assert_eq!(resync, None, "P11: a resync among {} changes", watched.len());
    consumer.watch_until(&kvctl, "all changes", |it| it.events.len() >= watched.len());
    compare(&std::mem::take(&mut consumer.events), &watched, &others);
    let events = watched.len();
    let rate = (watched.len() + others.len()) as u64 / seconds;
    println!("{events} events at {rate} writes a second; the watcher was killed {} times", consumer.kills);
    println!("{rounds} leaders were killed, each during a join, a leave or a move");

    // Now the watcher stays away for more changes than a history holds.
    let large = vec![0; 1 << 20];
    for _ in 0..CHANGELOG_BYTES_MAX / large.len() as u64 + 2 {
        runtime.block_on(client.put(b"large", &large)).unwrap();
    }
    nodes.await_agreement(&nodes.ids());
    consumer.watch_until(&kvctl, "a resync", |it| !it.events.is_empty());
    compare_resync(&consumer.events, &watched);
}
