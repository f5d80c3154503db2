//! Watches: each change once and in order, whatever fails (P11). On a simulated cluster, the changes that clients
//! received are compared with those that follow from the logs. With real processes, `kvctl watch` is used as scripts
//! use it.

mod faults;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::{Client, ClientOptions, WatchEvent, WatchFrom, WatchKind, WatchOptions, WatchedKeys};
use kvstore::genesis::Genesis;
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::query::{Answer, Query};
use kvstore::routing;
use kvstore::store::Store;
use parking_lot::Mutex;
use paxos::ids::{GroupId, MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::replica::Replica;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::state_machine::StateMachine;
use runtime::observe::{GroupInstance, Observer};
use serde_json::Value;
use shardmaster::ids::ShardId;
use testcluster::{Mode, TestCluster};
use tests::nodes::{TIMEOUT, until};
use tests::{Demo, Process};
use tokio::task::JoinSet;
use tonic::transport::Endpoint;
use wire::v1;
use wire::v1::kv_client::KvClient;

const SHARDS: u16 = 8;

/// A key with its new value. `None` if the key was removed.
type Change = (Vec<u8>, Option<Vec<u8>>);
/// Changes by shard and revision.
type Changes<C = Change> = BTreeMap<(ShardId, u64), C>;

/// Keys with versions and values.
type Pairs = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

/// Keeps the chosen entries of all groups.
#[derive(Default)]
struct Logs(Mutex<BTreeMap<GroupInstance, BTreeMap<Slot, Entry<Payload>>>>);

impl Observer for Logs {
    fn recovered(&self, _: NodeId, _: GroupInstance, _: &Replica<Payload>, _: bool) {}

    fn stepped(
        &self,
        _: NodeId,
        _: GroupInstance,
        _: MonotonicTime,
        _: &Input<Payload>,
        _: &Replica<Payload>,
        _: &Output<Payload>,
    ) {
    }

    fn durable(&self, _: NodeId, _: GroupInstance, _: &[Write<Payload>]) {}

    fn released(&self, _: NodeId, _: GroupInstance, _: &[Envelope<Payload>]) {}

    fn applied(&self, _: NodeId, group: GroupInstance, _: Slot, entries: &[(Slot, Entry<Payload>)], _: u128) {
        self.0.lock().entry(group).or_default().extend(entries.iter().cloned());
    }
}

/// Revision and pairs of each served shard.
fn contents(store: &Store) -> BTreeMap<ShardId, (u64, Pairs)> {
    let read = |shard| {
        let keys = WatchedKeys::Prefix(Vec::new());
        match store.query(&Query::State { shard, keys, after: None }) {
            Answer::State { revision, pairs, end: true } => {
                let pairs = pairs.into_iter().map(|pair| (pair.key, (pair.version, pair.value)));
                (shard, (revision, pairs.collect()))
            }
            other => panic!("{other:?}"),
        }
    };
    store.shards().map(read).collect()
}

impl Logs {
    /// Applies all batches again, and compares the pairs before and after each of them. Some changes are `None`, because
    /// they were overwritten in the same batch, or because their shard froze in it.
    fn changes(&self) -> Changes<Option<Change>> {
        let groups: Vec<GroupId> = routing::groups(2).collect();
        let genesis = Genesis::spread(Limits::default(), SHARDS, &groups).unwrap();
        let mut changes = Changes::<Option<Change>>::new();
        for ((group, generation), entries) in &*self.0.lock() {
            let Machine::Store(store) = genesis.machine(*group, *generation, &[]) else { continue };
            let mut state = BatchedStateMachine::new(*store);
            let mut before = contents(state.machine());
            for (slot, entry) in entries {
                let Entry::Batch(Payload(batch)) = entry else { continue };
                let batch = state.whole(batch);
                state.machine_mut().apply(*slot, &batch, &mut Vec::new());
                let after = contents(state.machine());
                for (shard, (revision, pairs)) in &after {
                    let Some((last, old)) = before.get(shard) else { continue };
                    let new = pairs.iter().filter(|(_, (version, _))| version > last);
                    let new =
                        new.map(|(key, (version, value))| (version, (key.clone(), Some(value.clone()))));
                    let mut step: BTreeMap<u64, Option<Change>> =
                        (last + 1..=*revision).map(|version| (version, None)).collect();
                    step.extend(new.map(|(version, change)| (*version, Some(change))));
                    let removed: Vec<_> = old.keys().filter(|key| !pairs.contains_key(*key)).collect();
                    let mut unknown: Vec<_> = step.values_mut().filter(|change| change.is_none()).collect();
                    if let ([removed], [unknown]) = (&removed[..], &mut unknown[..]) {
                        **unknown = Some(((*removed).clone(), None));
                    }
                    changes.extend(step.into_iter().map(|(version, change)| ((*shard, version), change)));
                }
                before = after;
            }
        }
        for shard in (0..SHARDS).map(ShardId) {
            let of_shard = changes.range((shard, 0)..=(shard, u64::MAX));
            let newest = of_shard.last().map_or(0, |((_, version), _)| *version);
            for version in 1..=newest {
                changes.entry((shard, version)).or_default();
            }
        }
        changes
    }
}

/// The changes that a watcher has received.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<(Changes, BTreeMap<ShardId, u64>)>>);

impl Seen {
    fn take(&self, event: WatchEvent) {
        let WatchEvent { kind, key, value, version, .. } = event;
        let value = match kind {
            WatchKind::Put => Some(value),
            WatchKind::Deleted => None,
            other => panic!("{other:?}, although all changes are kept"),
        };
        let (shard, (changes, last)) = (shard_of(&key, SHARDS), &mut *self.0.lock());
        let before = last.insert(shard, version).unwrap_or(0);
        assert!(before < version, "P11: {version} of {shard:?} after {before}");
        changes.insert((shard, version), (key, value));
    }
}

/// Watches, and goes on from its cursor with another client after some events.
async fn follow(
    cluster: Arc<TestCluster>,
    keys: WatchedKeys,
    events: usize,
    seen: Seen,
    begun: Arc<AtomicBool>,
) {
    let mut from = WatchFrom::Now;
    loop {
        let client: Client = cluster.client().await.unwrap();
        let options = WatchOptions { from: from.clone(), previous: false };
        let Ok(mut watch) = client.watch(keys.clone(), options).await else { continue };
        begun.store(true, Ordering::Relaxed);
        for _ in 0..events {
            // Without an answer, it goes on by itself.
            if let Ok(event) = watch.next().await {
                seen.take(event);
            }
        }
        from = WatchFrom::Cursor(watch.cursor().unwrap());
    }
}

async fn watchers_under_faults(seed: u64) {
    let logs = Arc::new(Logs::default());
    let builder = TestCluster::builder().mode(Mode::Sim).groups(2).replicas(3).shards(SHARDS).seed(seed);
    let cluster = Arc::new(builder.observer(logs.clone()).start().await.unwrap());
    let everything = || WatchedKeys::Prefix(Vec::new());
    let one = WatchedKeys::Key(b"key-0".to_vec());
    let mut watchers = Vec::new();
    for (keys, events) in [(everything(), usize::MAX), (everything(), 40), (one, 7)] {
        let seen = Seen::default();
        let begun = Arc::new(AtomicBool::new(false));
        let task = follow(cluster.clone(), keys.clone(), events, seen.clone(), begun.clone());
        let task = tokio::spawn(task);
        while !begun.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        watchers.push((keys, seen, task));
    }
    let meanwhile = async {
        let mut rng = cluster.rng("faults");
        cluster.join(3).await?;
        for round in 0..8 {
            let fault = cluster.any_fault(&mut rng).await?;
            println!("{fault}");
            tokio::time::sleep(Duration::from_millis(rng.between(200, 3_000))).await;
            fault.heal().await?;
            if round == 4 {
                cluster.leave(1).await?;
            }
        }
        cluster.wait().settled().await
    };
    let work = cluster.workload().clients(4).keys(12).operations(3_000).pause(Duration::from_millis(15));
    let ((), summary) = work.during(meanwhile).await.unwrap();
    assert!(summary.done > 500, "{summary:?}");
    cluster.wait().quiescent().await.unwrap();
    let expected = logs.changes();
    let known = expected.values().flatten().count();
    assert!(known > 300, "{known} of {}", expected.len());
    assert!(known > expected.len() * 3 / 4, "{known} of {}", expected.len());
    for (keys, seen, task) in watchers {
        let is_mine = |change: &Option<Change>| match change {
            Some((key, _)) => keys.contains(key),
            None => keys == everything(),
        };
        let mine = || expected.iter().filter(|(_, change)| is_mine(change));
        let missing = || mine().filter(|(at, _)| !seen.0.lock().0.contains_key(at)).count();
        for _ in 0..600 {
            if missing() == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        task.abort();
        assert_eq!(missing(), 0, "P11, seed {seed}: {keys:?} has {} changes", mine().count());
        for (at, change) in &seen.0.lock().0 {
            let is_in_log =
                expected.get(at).is_some_and(|of_log| of_log.as_ref().is_none_or(|it| it == change));
            let of_log = expected.get(at);
            assert!(is_in_log, "P11, seed {seed}, {keys:?}: {change:?} at {at:?}, in the log {of_log:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: simulates four clusters under faults"]
async fn p11_watchers_match_the_logs_under_faults_and_moves() {
    for seed in 1..=4 {
        watchers_under_faults(seed).await;
    }
}

/// In virtual time. A waiter that polled would take up to 1.5 s.
#[tokio::test]
async fn a_waiter_gets_a_released_lock_without_polling() {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let lock = async || client.lock(b"lock", client::ClaimOptions::default()).await.unwrap();
    let mut claim = lock().await;
    for _ in 0..5 {
        let release = async move {
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert_eq!(claim.release().await, Ok(true));
            tokio::time::Instant::now()
        };
        let (released, next) = tokio::join!(release, lock());
        assert!(released.elapsed() < Duration::from_millis(300), "{:?}", released.elapsed());
        claim = next;
    }
}

#[test]
fn watches_that_begin_together_share_a_connection() {
    let demo = Demo::start(&["--no-console"]);
    let sockets = || -> usize {
        let of_node = |node: &Value| {
            let files = std::fs::read_dir(format!("/proc/{}/fd", node["pid"])).unwrap();
            let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
            targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
        };
        demo.json()["nodes"].as_array().unwrap().iter().map(of_node).sum()
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let options = ClientOptions { endpoints: demo.endpoints(), ..ClientOptions::default() };
        let client = Client::connect(options).await.unwrap();
        let before = sockets();
        let watch = |number: u8| {
            let client = client.clone();
            async move { client.watch(WatchedKeys::Key(vec![number]), WatchOptions::default()).await.unwrap() }
        };
        let watches = (0..150).map(watch).collect::<JoinSet<_>>().join_all().await;
        // The nodes may also connect to each other meanwhile.
        assert!(sockets() < before + 40, "{before} sockets before {} watches, then {}", watches.len(), sockets());
    });
}

/// Node 1 has no replica of group 2, and asks its leader.
#[tokio::test]
async fn a_node_reports_changes_of_groups_that_it_has_no_part_in() {
    let cluster = TestCluster::builder()
        .mode(Mode::Live)
        .seed(1)
        .groups(1)
        .replicas(3)
        .shards(SHARDS)
        .start()
        .await
        .unwrap();
    let client = cluster.client().await.unwrap();
    client.shardmaster().join(2, &[2, 3], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    let node =
        Endpoint::from_shared(format!("http://{}", cluster.endpoints()[0])).unwrap().connect().await.unwrap();
    let mut responses = KvClient::new(node).watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().events.is_empty());
    for n in 0..50 {
        client.put(format!("key {n}").as_bytes(), b"1").await.unwrap();
    }
    let owners = client.routing().await.owners;
    assert!(owners.contains(&GroupId(1)));
    assert!(owners.contains(&GroupId(2)));
    let mut keys = std::collections::BTreeSet::new();
    while keys.len() < 50 {
        let response = tokio::time::timeout(TIMEOUT, responses.message()).await.unwrap();
        for event in response.unwrap().unwrap().events {
            assert!(keys.insert(event.key), "once");
        }
    }
    cluster.stop().await;
}

/// A running `kvctl watch` with JSON as output.
struct Watching {
    process: Process,
    lines: std::io::Lines<BufReader<ChildStdout>>,
    cursor: String,
}

impl Watching {
    fn start(mut command: Command) -> Watching {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Watching { process: Process(child), lines, cursor: String::new() }
    }

    /// Waits until the watch has begun. It then prints where it stands.
    fn begun(mut self) -> Watching {
        assert_eq!(self.object().unwrap()["kind"], "cursor");
        self
    }

    fn object(&mut self) -> Option<Value> {
        let object: Value = serde_json::from_str(&self.lines.next()?.unwrap()).unwrap();
        if let Some(cursor) = object["cursor"].as_str() {
            self.cursor = cursor.to_string();
        }
        Some(object)
    }

    /// The next event.
    fn next(&mut self) -> Value {
        loop {
            let object = self.object().unwrap();
            if object["kind"] != "cursor" {
                return object;
            }
        }
    }

    /// Ends it with Ctrl-C. Returns its exit code.
    fn end(&mut self) -> Option<i32> {
        self.process.signal(rustix::process::Signal::INT);
        while self.object().is_some() {}
        crate::exit_code(self.process.0.wait().unwrap())
    }
}

#[test]
fn a_watch_goes_on_with_another_node_and_later_from_its_cursor() {
    let demo = Demo::start(&["--groups", "2"]);
    let watch = |from: &str| {
        Watching::start(demo.command(&["-o", "json", "watch", "users/", "--previous", "--from", from]))
    };
    let mut first = watch("now").begun();
    demo.ok(&["put", "users/1", "ann"]);
    demo.ok(&["put", "others/1", "ben"]);
    demo.ok(&["put", "users/1", "anna", "--ttl", "1s"]);
    let put = first.next();
    assert_eq!((&put["kind"], &put["key"], &put["value"]), (&"put".into(), &"users/1".into(), &"ann".into()));
    assert_eq!(first.next()["previous"]["value"], "ann");
    assert_eq!(first.next()["kind"], "expired");
    // One of them is the node that sends the changes.
    for node in 1..=3 {
        let node = node.to_string();
        demo.ok(&["fault", "kill", "--node", &node]);
        demo.ok(&["--timeout", "20s", "put", "users/2", &node]);
        assert_eq!(first.next()["value"], node);
        demo.ok(&["fault", "start", "--node", &node]);
    }
    assert_eq!(first.end(), Some(130));
    demo.ok(&["del", "users/2"]);
    let mut second = watch(&first.cursor).begun();
    demo.ok(&["put", "users/3", "eve"]);
    let deleted = second.next();
    let put = second.next();
    let mut kinds = [deleted["kind"].clone(), put["kind"].clone()];
    kinds.sort_by_key(Value::to_string);
    assert_eq!(kinds, ["deleted", "put"], "keys of other shards have no order");

    let mut third = watch("start");
    let mut events: Vec<Value> = Vec::new();
    while events.last().is_none_or(|event| event["kind"] != "synced") {
        events.push(third.next());
    }
    let kinds: Vec<_> = events.iter().map(|event| event["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["resync", "exists", "synced"]);
    assert_eq!(events[1]["key"], "users/3");
}

#[test]
fn a_command_handles_each_change_and_a_file_keeps_the_place() {
    let demo = Demo::start(&["--groups", "1", "--nodes", "1"]);
    let place = demo.dir().join("place");
    let log = demo.dir().join("handled");
    let from = format!("@{}", place.display());
    // It fails at the value `bad` until there is a file `fixed`.
    let script = format!(
        "value=$(cat); [ \"$value\" != bad ] || [ -e '{0}/fixed' ] || exit 7; \
        echo \"$SYNOD_KIND $SYNOD_KEY $value\" >> '{0}/handled'",
        demo.dir().display()
    );
    let watch = || {
        let mut command = demo.command(&["watch", "jobs/", "--from", &from, "--", "sh", "-c", &script]);
        command.spawn().unwrap()
    };
    let mut first = watch();
    until("a cursor", TIMEOUT, || place.exists().then_some(()));
    demo.ok(&["put", "jobs/{a}1", "good"]);
    demo.ok(&["put", "jobs/{a}2", "bad"]);
    demo.ok(&["put", "jobs/{a}3", "late"]);
    assert_eq!(first.wait().unwrap().code(), Some(7));
    std::fs::write(demo.dir().join("fixed"), "").unwrap();
    let mut second = watch();
    let handled = || std::fs::read_to_string(&log).unwrap_or_default();
    until("three changes", TIMEOUT, || (handled().lines().count() >= 3).then_some(()));
    assert_eq!(handled(), "put jobs/{a}1 good\nput jobs/{a}2 bad\nput jobs/{a}3 late\n");
    second.kill().unwrap();
    second.wait().unwrap();
    let (wrong, stderr) = {
        let output = demo.kvctl(&["watch", "--from", "w1.yesterday"]);
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(wrong, Some(2), "{stderr}");
    assert!(stderr.contains("isn't the cursor of a watch"), "{stderr}");
}

#[test]
fn a_command_runs_without_a_reader_from_an_empty_file_and_from_a_resync() {
    let demo = Demo::start(&["--groups", "1", "--nodes", "1"]);
    let place = demo.dir().join("place");
    let log = demo.dir().join("handled");
    let from = format!("@{}", place.display());
    let script = format!("echo $SYNOD_KIND >> '{}'", log.display());
    let watch = |prefix| {
        let mut command =
            demo.command(&["watch", prefix, "--count", "1", "--from", &from, "--", "sh", "-c", &script]);
        command.stdout(std::io::pipe().unwrap().1).stderr(Stdio::piped()).spawn().unwrap()
    };
    let end = |watch: Child| {
        let output = watch.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    std::fs::write(&place, "").unwrap();
    let first = watch("a");
    until("a cursor", TIMEOUT, || std::fs::read(&place).ok().filter(|cursor| !cursor.is_empty()));
    demo.ok(&["put", "ab", "1"]);
    let (code, stderr) = end(first);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.contains("has no position yet"), "{stderr}");
    let (code, stderr) = end(watch("ab"));
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("write the word start"), "{stderr}");
    std::fs::write(&place, "start\n").unwrap();
    assert_eq!(end(watch("ab")).0, Some(0));
    assert_eq!(std::fs::read_to_string(&log).unwrap(), "put\nresync\nexists\n");
}
