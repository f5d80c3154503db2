//! Tests watches on a fake node whose replicas are real stores.

use kvstore::command::{Op, Request};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::genesis::Genesis;
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::machine::{self, Machine};
use kvstore::mirror::{self, Action, Era, MirrorCommand, RoleChange, Side};
use kvstore::query::{Answer, Query, TXNS_MAX};
use kvstore::store::Store;
use kvstore::txn::{Age, Attempt, TxnState, TxnStatus};
use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::{ClientId, GroupId, Incarnation, LogTime, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use runtime::api::{Call, CallResult, ReadConsistency, Refused, RefusedReason};
use tokio_stream::StreamExt;

use super::*;
use crate::fake::{CLUSTER, FakeNode};
use crate::node::directory::{GroupEntry, NodeEntry, Table};
use crate::parts::Parts;

const SHARDS: u16 = 256;

/// A node with two groups, and the client that writes to them.
struct World {
    node: Arc<FakeNode>,
    stores: Arc<Mutex<BTreeMap<GroupId, Store>>>,
    feeds: Arc<Feeds>,
    backlog: Arc<Backlog>,
    sequence: u64,
}

fn apply(store: &mut Store, entry: &[u8]) -> kvstore::command::Reply {
    let mut batch = BatchBuilder::default();
    let mut replies = Vec::new();
    batch.push(entry);
    batch.need(Formats::NEWEST);
    store.apply(Slot(0), &batch.finish(LogTime(1)), &mut replies);
    replies.pop().unwrap().1
}

impl World {
    fn new() -> World {
        let groups = [GroupId(1), GroupId(2)];
        let genesis = Genesis::spread(Limits::default(), SHARDS, &groups).unwrap();
        let stores = groups.map(|group| (group, genesis.store(group)));
        let stores = Arc::new(Mutex::new(BTreeMap::from(stores)));
        let node = Arc::new(FakeNode::default());
        let answering = stores.clone();
        *node.respond.lock() = Some(Box::new(move |(group, call, _)| {
            let mut stores = answering.lock();
            let store = stores.get_mut(group).unwrap();
            match call {
                Call::Read { query: machine::Query::Store(query) | machine::Query::Large(query), .. } => {
                    CallResult::<Machine>::Found(machine::Answer::Store(store.query(query)))
                }
                Call::Read { .. } => panic!("another query"),
                Call::Write { request, .. } => {
                    CallResult::Reply(machine::Reply::Store(apply(store, request)))
                }
            }
        }));
        let Parts { context, feeds, large, .. } = FakeNode::parts(&node, |config| config.nodes.truncate(2));
        *node.leader.lock() = Some(context.directory.node);

        tokio::spawn(feeds.clone().run());
        World { node, stores, feeds, backlog: large.backlog.clone(), sequence: 0 }
    }

    fn write(&mut self, op: Op) {
        self.sequence += 1;
        let shard = shard_of(op.key().unwrap(), SHARDS);
        let sequence = Sequence(self.sequence);
        let ack_through = Sequence(self.sequence - 1);
        let request = Request { client: ClientId(7), sequence, ack_through, sent_at: LogTime(1), shard, op };
        let group = self.feeds.context.directory.table().owner(shard).unwrap().group.group;
        apply(self.stores.lock().get_mut(&group).unwrap(), &codec::encode(&request));
        self.node.updates.send_replace(());
    }

    fn put(&mut self, key: &str, value: &str) {
        self.write(Op::Put { key: key.into(), value: value.into() });
    }

    async fn watch(&self, request: v1::WatchRequest) -> Responses {
        begin(&self.feeds, &self.backlog, tonic::Request::new(request)).unwrap()
    }
}

fn prefix(prefix: &'static str) -> v1::WatchRequest {
    let keys = Some(v1::watch_request::Keys::Prefix(prefix.into()));
    v1::WatchRequest { keys, ..v1::WatchRequest::default() }
}

async fn next(responses: &mut Responses) -> v1::WatchResponse {
    responses.next().await.unwrap().unwrap()
}

/// The keys that a client knows, with their versions and values.
#[derive(Default)]
struct Known {
    keys: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// Newest version of each key, also of removed ones.
    versions: BTreeMap<Vec<u8>, u64>,
    resyncs: u32,
    is_synced: bool,
}

impl Known {
    fn take(&mut self, response: v1::WatchResponse) {
        for event in response.events {
            let key = event.key.to_vec();
            let kind = event.kind();
            match kind {
                v1::WatchKind::Resync => {
                    *self = Known { resyncs: self.resyncs + 1, ..Known::default() };
                    continue;
                }
                v1::WatchKind::Synced => {
                    self.is_synced = true;
                    continue;
                }
                v1::WatchKind::Put | v1::WatchKind::Exists => {
                    self.keys.insert(key.clone(), (event.version, event.value.to_vec()));
                }
                v1::WatchKind::Large => panic!("these values are small"),
                v1::WatchKind::Deleted | v1::WatchKind::Expired => {
                    self.keys.remove(&key);
                }
            }
            let before = self.versions.insert(key, event.version);
            assert!(before < Some(event.version), "P11: {before:?} before {}", event.version);
        }
        assert_eq!(
            Cursor::decode(&response.cursor).unwrap().is_resync(),
            self.resyncs > 0 && !self.is_synced
        );
    }
}

#[tokio::test(start_paused = true)]
async fn p15_a_cursor_names_the_mirror_although_the_node_has_not_seen_the_pairing() {
    let world = World::new();
    let pair = mirror::Pair { id: CLUSTER + 1, peer: CLUSTER + 1, side: Side::Source };
    let action = Action::Change(0, RoleChange::Pair(pair, Era::default().next()));
    let actions = (0..SHARDS).map(|shard| (ShardId(shard), action.clone())).collect();
    let command = MirrorCommand { peer: pair.peer, ballot: 1, log_time: LogTime(1), actions };
    let entry =
        GroupRequest { client: ClientId(1), sequence: Sequence(1), command: GroupCommand::Mirror(command) }
            .encode();
    for store in world.stores.lock().values_mut() {
        apply(store, &entry);
    }
    assert_eq!(world.feeds.context.mirror_role.pair(), None);
    let first = next(&mut world.watch(prefix("a/")).await).await;
    assert_eq!(Cursor::decode(&first.cursor).unwrap().cluster, pair.id);
}

#[tokio::test(start_paused = true)]
async fn p15_a_node_learns_its_role_without_the_group_of_the_first_shard() {
    let world = World::new();
    // Like a group that is down, one without shards names no role.
    world.stores.lock().insert(GroupId(1), Store::new(Limits::default(), SHARDS, &[]));
    assert!(read_role_at_leader(&world.feeds).await);
    assert!(world.feeds.context.mirror_role.get().is_some());
}

#[tokio::test]
async fn a_client_that_reads_late_misses_nothing() {
    let mut world = World::new();
    let mut responses = world.watch(prefix("a/")).await;
    let first = next(&mut responses).await;
    assert!(first.events.is_empty(), "the watch has begun");
    assert!(!first.cursor.is_empty(), "the watch has begun");
    for n in 0..500 {
        world.put(&format!("a/{}", n % 50), &n.to_string());
        world.put(&format!("b/{}", n % 50), "other");
        if n % 100 == 0 {
            // The node finds some of the changes before the others are made.
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
    }
    let mut known = Known::default();
    let mut count = 0;
    while count < 500 {
        let response = next(&mut responses).await;
        count += response.events.len();
        known.take(response);
    }
    assert_eq!((count, known.keys.len()), (500, 50));
    assert_eq!(known.keys[&b"a/49"[..]].1, b"499");
}

#[tokio::test(start_paused = true)]
async fn a_watch_returns_to_the_source_of_a_cancelled_move() {
    // The destination either knows no owner, or has left the cluster.
    for has_left in [false, true] {
        let mut world = World::new();
        let mut responses = world.watch(prefix("k")).await;
        next(&mut responses).await;
        world.put("k", "before");
        assert_eq!(next(&mut responses).await.events[0].value, "before");

        let shard = shard_of(b"k", SHARDS);
        let mut destination = world.feeds.context.directory.table().owner(shard).unwrap();
        let source = destination.group.group;
        destination.epoch.0 += 1;
        destination.group.group = GroupId(if has_left { 9 } else { 3 - destination.group.group.0 });
        world.feeds.note_owner(shard, source, Some(destination));
        world.put("k", "after");
        let response = next(&mut responses).await;
        assert_eq!(Vec::from_iter(response.events.iter().map(|event| &event.value)), ["after"], "{has_left}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_begins_with_the_route_to_a_removed_group_needs_no_resync() {
    let world = World::new();
    let directory = &world.feeds.context.directory;
    let present = Table { version: 9, ..(*directory.table()).clone() };
    // A node has such a table after a restart.
    let mut outdated = Table { version: 8, ..present.clone() };
    outdated.groups.insert(GroupId(9), GroupEntry { members: Vec::new(), ..present.groups[&GroupId(1)] });
    outdated.owners[0].group.group = GroupId(9);
    directory.replace(outdated);
    let mut responses = world.watch(prefix("")).await;
    sleep(Duration::from_millis(300)).await;
    directory.replace(present);
    let cursor = Cursor::decode(&next(&mut responses).await.cursor).unwrap();
    assert_eq!(cursor.versions.len(), usize::from(SHARDS));
    assert!(next(&mut responses).await.events.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_watch_begins_only_after_a_complete_list_of_locks() {
    let world = World::new();
    let shard = ShardId(0);
    let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
    let unrelated = TxnStatus {
        attempt: Attempt { home: shard, number: 1, age },
        shard,
        state: TxnState::Undecided,
        since_ms: 0,
        waits_for: Vec::new(),
        keys: Vec::new(),
    };
    let complete_at = Instant::now() + Duration::from_millis(700);
    let respond = world.node.respond.lock().take().unwrap();
    *world.node.respond.lock() = Some(Box::new(move |numbered| match &numbered.1 {
        Call::Read { query: machine::Query::Store(Query::Txns), .. } if Instant::now() < complete_at => {
            CallResult::Found(machine::Answer::Store(Answer::Txns(vec![unrelated.clone(); TXNS_MAX])))
        }
        _ => respond(numbered),
    }));
    let mut responses = world.watch(prefix("")).await;
    let cursor = Cursor::decode(&next(&mut responses).await.cursor).unwrap();
    assert_eq!(cursor.versions.len(), usize::from(SHARDS));
    assert!(Instant::now() >= complete_at);
}

#[tokio::test]
async fn a_watch_goes_on_from_its_cursor() {
    let mut world = World::new();
    let key = || Some(v1::watch_request::Keys::Key("k".into()));
    let mut responses = world.watch(v1::WatchRequest { keys: key(), ..prefix("") }).await;
    next(&mut responses).await;
    world.put("k", "1");
    let cursor = next(&mut responses).await.cursor;
    drop(responses);
    world.put("k", "2");
    world.put("k", "3");
    let mut responses =
        world.watch(v1::WatchRequest { keys: key(), cursor: cursor.clone(), ..prefix("") }).await;
    let values: Vec<_> = next(&mut responses).await.events.into_iter().map(|event| event.value).collect();
    assert_eq!(values, ["2", "3"]);

    let Cursor { versions, .. } = Cursor::decode(&cursor).unwrap();
    for elsewhere in [Cursor::new(CLUSTER + 1, versions), Cursor::new(CLUSTER, BTreeMap::new())] {
        let cursor = elsewhere.encode().into();
        let mut responses = world.watch(v1::WatchRequest { keys: key(), cursor, ..prefix("") }).await;
        assert_eq!(next(&mut responses).await.events[0].kind(), v1::WatchKind::Resync);
    }
    let wrong = v1::WatchRequest { cursor: "w1".into(), ..prefix("") };
    assert_eq!(
        begin(&world.feeds, &world.backlog, tonic::Request::new(wrong)).err().unwrap().code(),
        Code::InvalidArgument
    );
}

/// The keys change between all pages.
#[tokio::test]
async fn a_resync_restores_the_current_state() {
    let mut world = World::new();
    let key = |n: u64| format!("{{t}}{:04}", n * 7919 % 3000);
    for n in 0..3000 {
        world.put(&key(n), "old");
    }
    for n in 0..50 {
        world.put(&format!("other {n}"), "old");
    }
    let mut responses = world.watch(v1::WatchRequest { with_state: true, ..prefix("") }).await;
    let mut known = Known::default();
    let mut n = 0;
    while !known.is_synced {
        for _ in 0..20 {
            n += 1;
            match n % 3 {
                0 => world.write(Op::Delete { key: key(n).into() }),
                _ => world.put(&key(n * 31), &n.to_string()),
            }
        }
        known.take(next(&mut responses).await);
    }
    assert_eq!(known.resyncs, 1);
    world.put("last", "1");
    while !known.keys.contains_key(&b"last"[..]) {
        known.take(next(&mut responses).await);
    }
    let mut exists = BTreeMap::new();
    for shard in (0..SHARDS).map(ShardId) {
        let group = world.feeds.context.directory.group_of(shard).unwrap();
        let mut after = None;
        loop {
            let keys = WatchedKeys::Prefix(Vec::new());
            let query = kvstore::query::Query::State { shard, keys, after };
            let Answer::State { pairs, end, .. } = world.stores.lock()[&group].query(&query) else {
                panic!()
            };
            after = pairs.last().map(|pair| pair.key.clone());
            exists.extend(pairs.into_iter().map(|pair| (pair.key, (pair.version, pair.value))));
            if end {
                break;
            }
        }
    }
    assert!(known.keys == exists, "{} keys, {} exist", known.keys.len(), exists.len());
}

#[tokio::test]
async fn changes_that_are_gone_lead_to_a_resync() {
    let mut world = World::new();
    // Nobody watched when these were made.
    for n in 0..10 {
        world.put("k", &n.to_string());
    }
    let versions = BTreeMap::from([(shard_of(b"k", SHARDS), 4)]);
    let keys = Some(v1::watch_request::Keys::Key("k".into()));
    let cursor = Cursor::new(CLUSTER, versions).encode().into();
    let mut responses = world.watch(v1::WatchRequest { keys, cursor, ..prefix("") }).await;
    let mut known = Known::default();
    while !known.is_synced {
        known.take(next(&mut responses).await);
    }
    assert_eq!((known.resyncs, known.keys[&b"k"[..]].clone()), (1, (10, b"9".to_vec())));
}

#[tokio::test]
async fn a_resync_takes_no_page_from_before_the_watch_began() {
    let mut world = World::new();
    let empty = world.stores.lock().clone();
    world.put("a", "old");
    // A replica that has just joined, and has no state yet, answers the first read of a page.
    let respond = world.node.respond.lock().take().unwrap();
    let empty = Mutex::new(Some(empty));
    *world.node.respond.lock() = Some(Box::new(move |numbered| match &numbered.1 {
        Call::Read { query: machine::Query::Store(query @ Query::States { .. }), .. }
            if let Some(empty) = empty.lock().take() =>
        {
            CallResult::Found(machine::Answer::Store(empty[&numbered.0].query(query)))
        }
        _ => respond(numbered),
    }));
    let keys = Some(v1::watch_request::Keys::Key("a".into()));
    let mut responses = world.watch(v1::WatchRequest { keys, with_state: true, ..Default::default() }).await;
    let mut known = Known::default();
    while !known.is_synced {
        known.take(next(&mut responses).await);
    }
    assert_eq!((known.resyncs, known.keys), (1, BTreeMap::from([(b"a".to_vec(), (1, b"old".to_vec()))])));
}

#[tokio::test]
async fn the_cursor_of_other_keys_is_refused() {
    let world = World::new();
    let cursor = next(&mut world.watch(prefix("orders/")).await).await.cursor;
    let other = tonic::Request::new(v1::WatchRequest { cursor, ..prefix("mails/") });
    assert_eq!(begin(&world.feeds, &world.backlog, other).err().unwrap().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_resync_that_breaks_begins_again_from_the_last_cursor() {
    let mut world = World::new();
    for n in 0..20 {
        world.put(&format!("k{n}"), "v");
    }
    let mut known = Known::default();
    let mut cursor = Bytes::new();
    let mut responses = world.watch(v1::WatchRequest { with_state: true, ..prefix("") }).await;
    while known.keys.is_empty() {
        let response = next(&mut responses).await;
        cursor = response.cursor.clone();
        known.take(response);
    }
    let mut responses = world.watch(v1::WatchRequest { cursor, ..prefix("") }).await;
    while !known.is_synced {
        known.take(next(&mut responses).await);
    }
    assert_eq!((known.resyncs, known.keys.len()), (2, 20));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cant_read_its_role_takes_no_cursor_for_a_foreign_one() {
    let world = World::new();
    let check = async |cluster| {
        let cursor = Cursor::new(cluster, [(ShardId(0), 1)].into()).encode();
        check_cluster_of(&cursor, &world.feeds).await.map_err(|status| status.code())
    };
    assert_eq!(check(CLUSTER + 1).await, Ok(()));
    let refused = Refused { reason: RefusedReason::NotLeader, leader: None, outcome_unknown: false };
    *world.node.respond.lock() = Some(Box::new(move |_| CallResult::Refused(refused)));
    assert_eq!(check(CLUSTER + 1).await, Err(Code::Unavailable));
    assert_eq!(check(CLUSTER).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_cursor_beyond_the_last_change_leads_to_a_resync() {
    let mut world = World::new();
    world.put("k", "v");
    let cursor = Cursor::new(CLUSTER, [(shard_of(b"k", SHARDS), 1_000)].into()).encode().into();
    let keys = Some(v1::watch_request::Keys::Key("k".into()));
    let mut responses = world.watch(v1::WatchRequest { keys, cursor, ..prefix("") }).await;
    assert_eq!(next(&mut responses).await.events[0].kind(), v1::WatchKind::Resync);
}

#[tokio::test]
async fn the_first_response_names_the_nodes_and_confirms_the_options() {
    let world = World::new();
    let first =
        next(&mut world.watch(v1::WatchRequest { max_response_bytes: 5 << 20, ..prefix("") }).await).await;
    assert_eq!(first.nodes, ["127.0.0.1:7101", "127.0.0.1:7102"]);
    assert_eq!((first.cluster, first.max_response_bytes), (cluster_bytes(Some(CLUSTER)), 5 << 20));
}

#[tokio::test]
async fn one_watch_too_many_is_refused_with_the_limit() {
    let world = World::new();
    let subscribe =
        |n: usize| world.feeds.subscribe(WatchedKeys::Key(n.to_string().into()), false, &BTreeMap::new());
    let _all: Vec<Subscription> = (0..WATCHERS_MAX).map(|n| subscribe(n).unwrap()).collect();
    let refused = begin(&world.feeds, &world.backlog, tonic::Request::new(prefix(""))).err().unwrap();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("16384 watches"), "{refused}");
}

/// Lets the replicas on the node answer from a state that stays behind, as those of followers may.
fn lag(world: &World) {
    let respond = world.node.respond.lock().take().unwrap();
    let old = world.stores.lock().clone();
    *world.node.respond.lock() = Some(Box::new(move |numbered| match &numbered.1 {
        Call::Read {
            query: machine::Query::Store(query) | machine::Query::Large(query),
            consistency: ReadConsistency::Stale,
        } => CallResult::Found(machine::Answer::Store(old[&numbered.0].query(query))),
        _ => respond(numbered),
    }));
}

/// Returns the events of a watch until it ends, and its status.
async fn until_end(mut responses: Responses) -> (Vec<v1::WatchKind>, Status) {
    let began = Instant::now();
    let mut kinds = Vec::new();
    loop {
        assert!(began.elapsed() < Duration::from_secs(20), "the watch goes on after {kinds:?}");
        match responses.next().await.unwrap() {
            Ok(response) => kinds.extend(response.events.iter().map(v1::WatchEvent::kind)),
            Err(status) => return (kinds, status),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_applies_nothing_ends_its_watches_and_syncs_none() {
    let mut world = World::new();
    let mut running = world.watch(prefix("")).await;
    next(&mut running).await;
    lag(&world);
    world.put("k", "v");
    let (kinds, status) = until_end(running).await;
    assert_eq!((kinds, status.code()), (Vec::new(), Code::Unavailable));
    let (kinds, status) =
        until_end(world.watch(v1::WatchRequest { with_state: true, ..prefix("") }).await).await;
    assert_eq!((kinds, status.code()), (vec![v1::WatchKind::Resync], Code::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_names_the_other_nodes_and_ends_its_watches() {
    let world = World::new();
    let mut responses = world.watch(prefix("")).await;
    next(&mut responses).await;
    let directory = &world.feeds.context.directory;
    let mut table = Table { version: 9, ..(*directory.table()).clone() };
    table.nodes.insert(directory.node, NodeEntry { incarnation: Incarnation(3), ..NodeEntry::default() });
    directory.replace(table);
    assert_eq!(next(&mut responses).await.nodes, ["127.0.0.1:7102"]);
    assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    assert_eq!(
        begin(&world.feeds, &world.backlog, tonic::Request::new(prefix(""))).err().unwrap().code(),
        Code::Unavailable
    );
}

#[tokio::test(start_paused = true)]
async fn a_small_state_takes_one_page_for_each_group_and_no_pause() {
    let mut world = World::new();
    (0..10).for_each(|n| world.put(&format!("k{n}"), "v"));
    let began = Instant::now();
    let mut responses = world.watch(v1::WatchRequest { with_state: true, ..prefix("k") }).await;
    let mut known = Known::default();
    for _ in ["RESYNC", "group 1", "its changes", "group 2"] {
        known.take(next(&mut responses).await);
    }
    assert_eq!((known.is_synced, known.keys.len(), began.elapsed()), (true, 10, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_tracks_its_cursor_gets_it_only_now_and_then() {
    let mut world = World::new();
    let mut responses = world.watch(v1::WatchRequest { tracks_cursor: true, ..prefix("k") }).await;
    assert!(!next(&mut responses).await.cursor.is_empty());
    let mut cursors = Vec::new();
    for round in 1..=7 {
        sleep(Duration::from_millis(80)).await;
        world.put("other", "");
        world.put("k", "");
        let response = next(&mut responses).await;
        assert_eq!(response.events.len(), 1);
        let position = Cursor::decode(&response.cursor).map(|it| it.versions[&shard_of(b"other", SHARDS)]);
        cursors.extend(position.map(|version| (round, version)));
    }
    assert_eq!(cursors, [(3, 3), (6, 6)]);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_fills_every_answer_does_not_starve_the_others() {
    let mut world = World::new();
    let [busy, quiet] = [0, 1].map(|shard| {
        (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), SHARDS) == ShardId(shard)).unwrap()
    });
    let of_key = |key: &str| v1::WatchRequest {
        keys: Some(v1::watch_request::Keys::Key(key.to_string().into())),
        ..Default::default()
    };
    let mut watches = [world.watch(of_key(&busy)).await, world.watch(of_key(&quiet)).await];
    for responses in &mut watches {
        next(responses).await;
    }
    sleep(Duration::from_secs(1)).await;
    let reads = Arc::new(Mutex::new(0));
    let (respond, counter) = (world.node.respond.lock().take().unwrap(), reads.clone());
    *world.node.respond.lock() = Some(Box::new(move |numbered| {
        let is_shared = matches!(
            numbered.1,
            Call::Read { query: machine::Query::Store(Query::SharedChanges { .. }), .. }
        );
        *counter.lock() += u32::from(is_shared);
        respond(numbered)
    }));
    (0..20).for_each(|_| world.put(&busy, &"x".repeat(600_000)));
    world.put(&quiet, "v");
    assert_eq!(next(&mut watches[1]).await.events.len(), 1);
    assert!(*reads.lock() < 10, "{}", reads.lock());
}
