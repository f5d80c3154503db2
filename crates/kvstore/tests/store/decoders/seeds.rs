//! Valid inputs of the decoders: requests, entries between groups, and groups in the middle of a move and a
//! transaction.

use kvstore::backup::{Part, RestoreCommand};
use kvstore::cluster_snapshot::{ClusterSnapshotCommand, ClusterSnapshotId, Entry};
use kvstore::command::{Op, Request, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::{Chunk, CopyPosition, HandoffCommand, Item, Position};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::mirror::{self, Action, Era, MirrorCommand, Pair, RoleChange, Side};
use kvstore::pins::{Pin, PinCommand, PinId};
use kvstore::query::{Change, ChangeKind};
use kvstore::quota::{Grant, GrantNumber, PerResource, QuotaCommand, StorageGrant};
use kvstore::range::KeyRange;
use kvstore::store::Store;
use kvstore::txn::{Changes, Compare, Condition, Decision, Relation, Txn, TxnCommand, TxnOp};
use paxos::codec;
use paxos::ids::{ClientId, Generation, GroupId, LogTime};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;
use shardmaster::tenants::{Tenant, TenantTable};

use crate::common::{SHARDS, apply_bytes, batch_of, between_groups, key, request, store};

pub(crate) const SNAPSHOT: ClusterSnapshotId = ClusterSnapshotId(5);
pub(crate) const PIN: Pin = Pin { id: PinId(6), user: Some(7), lapse_ms: 300 };
const CLOSE: ClusterSnapshotCommand =
    ClusterSnapshotCommand::Close { id: SNAPSHOT, after: 0, hold_ms: 300, watch: false };

pub(crate) fn limits() -> Limits {
    Limits {
        session_ttl_ms: 1000,
        ahead_max_ms: 100,
        sessions_per_shard: 5,
        session_window: 8,
        handoff_chunk_bytes: 80,
        handoff_freeze_lag: 2,
        handoff_rounds: 2,
        txn_keys: 8,
        txns_per_shard: 4,
        parked_per_shard: 3,
        parked_bytes_per_shard: 500,
        ..Limits::default()
    }
}

fn group(at: usize) -> GroupRef {
    GroupRef { group: GroupId(at as u32 + 1), generation: Generation(1) }
}

/// The `ack_through` of a client with three requests in flight.
fn ack(sequence: u64) -> u64 {
    sequence.saturating_sub(3)
}

fn transfer(from: Vec<u8>, to: Vec<u8>) -> Op {
    let condition = Condition::Version(Relation::Less, 900);
    Op::Txn(Box::new(Txn {
        compares: vec![Compare { key: from.clone(), condition }],
        then: vec![
            TxnOp::Incr { key: from.clone(), by: -1 },
            TxnOp::Copy { key: to.clone(), from: from.clone() },
            TxnOp::Cas { key: to.clone(), expected: None, value: b"1".to_vec() },
        ],
        otherwise: vec![TxnOp::Get { key: to }, TxnOp::Delete { key: from }],
    }))
}

/// The range of all keys in the seeds.
pub(crate) fn range() -> KeyRange {
    KeyRange::of_prefix(b"k")
}

fn pin() -> Op {
    Op::Txn(Box::new(Txn::pin(range(), PIN)))
}

fn put_if_count(key: Vec<u8>) -> Op {
    let mut txn = Txn { then: vec![TxnOp::Put { key, value: b"7".to_vec() }], ..Txn::default() };
    txn.add_count(range(), 1);
    Op::Txn(Box::new(txn))
}

/// One request of each kind. All go to one shard, except for transactions.
pub(crate) fn requests() -> Vec<Request> {
    let here = || key(0, 0);
    let ops = vec![
        Op::Put { key: here(), value: b"7".to_vec() },
        Op::Append { key: here(), value: b"8".to_vec() },
        Op::Delete { key: here() },
        Op::Cas { key: here(), expected: Some(b"7".to_vec()), value: vec![b'x'; 40] },
        Op::Incr { key: here(), by: -300 },
        Op::PutFor { key: here(), value: b"7".to_vec(), ttl_ms: 300 },
        Op::Expire { key: here(), ttl_ms: Some(300) },
        Op::Claim { key: here(), value: b"7".to_vec(), ttl_ms: 300 },
        Op::Ack,
        transfer(key(0, 1), key(0, 2)),
        transfer(key(0, 1), key(3, 0)),
        put_if_count(here()),
        pin(),
    ];
    (1..).zip(ops).map(|(sequence, op)| request(1 << 90, sequence, ack(sequence), 60, op)).collect()
}

/// One entry of each kind of command between groups.
pub(crate) fn entries() -> Vec<Vec<u8>> {
    let shard = ShardId(0);
    let epoch = Epoch(2);
    let orders = [
        Order::Greet,
        Order::Stage { shard, epoch, from: group(1) },
        Order::Release { shard, epoch },
        Order::Cancel { shard, epoch },
        Order::Abandon { shard, epoch },
        Order::Thaw { shard, epoch },
        Order::Retire,
    ];
    let mut entries: Vec<Vec<u8>> =
        orders.into_iter().map(|order| between_groups(HandoffCommand::Order(order))).collect();
    entries.push(between_groups(HandoffCommand::Start { shard, epoch, to: group(1) }));
    entries.push(between_groups(HandoffCommand::Freeze { shard, epoch, staged: 3 }));
    let from = Position::default();
    let to = Position { base: CopyPosition::Keys(Some(key(0, 1))), staged: 2 };
    let items = vec![
        Item::Key { key: key(0, 1), value: Some((3, b"v".to_vec())) },
        Item::Row { client: ClientId(7), row: None },
        Item::Record { number: 3, record: None },
        Item::Key { key: key(0, 2), value: Some((1 << 63 | 3, vec![1; 20])) },
        Item::Change(Change {
            key: key(0, 1),
            version: 3,
            kind: ChangeKind::Put(b"v".as_slice().into()),
            previous: Some((2, b"u".as_slice().into())),
        }),
        Item::Changelog { floor: 1, previous_after: Some(2) },
        Item::ShardTime(500),
    ];
    let era = Era { timeline: 1, term: 2 };
    let part = mirror::Part { round: 1, index: 1, items: items.clone(), end: None };
    let changes = [RoleChange::Pause(300), RoleChange::Promote(era, 900), RoleChange::Unpair(3)];
    entries.extend([Action::Stage(part.into()), Action::Install(1), Action::Depose(era)].map(of_mirror));
    entries.extend(changes.map(|change| of_mirror(Action::Change(1, change))));
    let tenants =
        vec![Tenant { name: "t".into(), prefix: "k".into(), storage: [Some(9); 2], rates: [None; 2] }].into();
    let quotas = [
        QuotaCommand::Install(GrantNumber { term: 1, step: 1 }, TenantTable { version: 1, tenants }),
        QuotaCommand::Grant(GrantNumber { term: 1, step: 2 }, grants_up_to(5)),
        QuotaCommand::GrantInRound(GrantNumber { term: 1, step: 3 }, grants_up_to(6), 0),
    ];
    entries.extend(quotas.map(|command| between_groups(GroupCommand::Quota(command))));
    let chunk = Chunk { shard, epoch, from, to, items, left: 2, changes_end: 9, seal: None };
    entries.push(between_groups(HandoffCommand::Chunk(chunk.into())));
    entries.push(between_groups(watch()));
    let cluster_snapshots = [
        CLOSE,
        ClusterSnapshotCommand::Open(SNAPSHOT),
        ClusterSnapshotCommand::Keep(SNAPSHOT),
        ClusterSnapshotCommand::Release(SNAPSHOT),
    ];
    entries.extend(cluster_snapshots.map(|command| between_groups(GroupCommand::ClusterSnapshot(command))));
    let entry = Entry { key: key(0, 1), value: b"v".to_vec(), version: 3, ttl_ms: Some(300) };
    let part = Part { entries: vec![entry], last: true, ..Part::default() };
    entries.push(begin_restore());
    entries.push(between_groups(GroupCommand::Restore(RestoreCommand::Load {
        backup: SNAPSHOT,
        part: part.into(),
    })));
    let mut commands: Vec<_> = groups().iter().flat_map(Store::txn_duties).map(|duty| duty.command).collect();
    let steps = vec![Changes { writes: vec![(key(0, 0), Some(b"v".to_vec()))], expiries: Vec::new() }; 2];
    commands.push(TxnCommand::Decide {
        attempt: commands[0].attempt(),
        shard,
        decision: Decision::Series { lock: 1, steps },
    });
    commands.extend(locking_ranges().txn_duties().into_iter().map(|duty| duty.command));
    let pins = [PinCommand::Keep(PIN.id), PinCommand::Release(PIN.id)];
    entries.extend(pins.map(|command| between_groups(GroupCommand::Pin(command))));
    entries.extend(commands.iter().cloned().map(between_groups));
    entries.extend([GroupCommand::StartBundles, GroupCommand::Txns(commands)].map(between_groups));
    entries
}

pub(crate) fn begin_restore() -> Vec<u8> {
    between_groups(GroupCommand::Restore(RestoreCommand::Begin {
        backup: SNAPSHOT,
        revision: 9,
        log_time: LogTime(5),
    }))
}

fn of_mirror(action: Action) -> Vec<u8> {
    let actions = vec![(ShardId(0), action)];
    between_groups(GroupCommand::Mirror(MirrorCommand { peer: 7, ballot: 1, log_time: LogTime(5), actions }))
}

/// A store whose first shard is staging a round of a mirror.
pub(crate) fn secondary() -> Store {
    let pair = RoleChange::Pair(Pair { id: 7, peer: 7, side: Side::Target }, Era::default().next());
    let items = vec![Item::Key { key: key(0, 0), value: Some((1, b"v".to_vec())) }];
    let mut store = store(limits());
    let mut batch = BatchBuilder::default();
    for action in
        [Action::Change(0, pair), Action::Stage(mirror::Part { round: 1, index: 0, items, end: None }.into())]
    {
        batch.push(&of_mirror(action));
    }
    batch.need(Formats::NEWEST);
    apply_bytes(&mut store, &batch.finish(LogTime(2)));
    store
}

fn watch() -> GroupCommand {
    GroupCommand::Watch { shards: vec![ShardId(0), ShardId(1)], previous: true }
}

/// Three groups in the middle of a move and a transaction. The first one serves the first three shards, the
/// second one the last. Only the second one has bundles, so the snapshots have several versions.
pub(crate) fn groups() -> Vec<Store> {
    let owned = [&[ShardId(0), ShardId(1), ShardId(2)][..], &[ShardId(3)], &[]];
    let mut stores = owned.map(|owned| Store::without_bundles(limits(), SHARDS, owned)).to_vec();
    let log = |store: &mut Store, entry: Vec<u8>| drop(apply_bytes(store, &batch_of(2, &[entry])));
    let mut batch = BatchBuilder::default();
    batch.push(&between_groups(watch()));
    batch.need(Formats::NEWEST);
    apply_bytes(&mut stores[0], &batch.finish(LogTime(1)));
    for (sequence, shard) in (1..).zip(0..4) {
        let put = Op::Put { key: key(shard, 0), value: vec![b'1'; 30] };
        log(
            &mut stores[usize::from(shard == 3)],
            codec::encode(&request(9, sequence, ack(sequence), 1, put)),
        );
    }
    let shard = ShardId(0);
    let epoch = Epoch(2);
    let stage = HandoffCommand::Order(Order::Stage { shard, epoch, from: group(0) });
    log(&mut stores[1], between_groups(stage));
    for duty in stores[1].duties() {
        for command in duty.messages(group(1)) {
            log(&mut stores[0], between_groups(command));
        }
        let chunk = duty.take(stores[0].query(&duty.pull()));
        if let Some(chunk) = chunk {
            log(&mut stores[1], between_groups(chunk));
        }
    }
    log(&mut stores[0], codec::encode(&request(8, 1, 0, 1, transfer(key(1, 0), key(3, 0)))));
    log(&mut stores[0], codec::encode(&request(8, 2, 0, 1, Op::Incr { key: key(1, 0), by: 1 })));
    let duties = stores[0].txn_duties();
    for duty in duties {
        log(&mut stores[1], between_groups(duty.command));
    }
    // Two transactions form a bundle, and the third stays in the queue.
    let mut batch = BatchBuilder::default();
    batch.push(&between_groups(GroupCommand::StartBundles));
    for (client, n) in [(10, 1), (11, 1), (12, 0)] {
        batch.push(&codec::encode(&request(client, 1, 0, 2, transfer(key(3, n), key(2, 0)))));
    }
    batch.need(Formats::NEWEST);
    apply_bytes(&mut stores[1], &batch.finish(LogTime(2)));
    let mut batch = BatchBuilder::default();
    for command in [CLOSE, ClusterSnapshotCommand::Open(SNAPSHOT)] {
        batch.push(&between_groups(GroupCommand::ClusterSnapshot(command)));
    }
    batch.need(Formats::NEWEST);
    apply_bytes(&mut stores[0], &batch.finish(LogTime(2)));
    stores
}

/// A group that coordinates a pin and a transaction with a count. It serves only their home shard.
pub(crate) fn locking_ranges() -> Store {
    let mut store = Store::new(limits(), SHARDS, &[shard_of(range().prefix(), SHARDS)]);
    log_newest(&mut store, [pin(), put_if_count(b"other".to_vec())]);
    store
}

/// A group that has a pin with a key.
pub(crate) fn pinned() -> Store {
    let (mut store, ..) = served();
    log_newest(&mut store, [pin()]);
    store
}

fn log_newest(store: &mut Store, ops: impl IntoIterator<Item = Op>) {
    let mut batch = BatchBuilder::default();
    for (client, op) in (20..).zip(ops) {
        batch.push(&codec::encode(&request(client, 1, 0, 2, op)));
    }
    batch.need(Formats::NEWEST);
    apply_bytes(store, &batch.finish(LogTime(2)));
}

/// A store with a key, and where the key is.
pub(crate) fn served() -> (Store, ShardId, Vec<u8>) {
    let mut store = store(limits());
    let put = Op::Put { key: key(0, 0), value: b"7".to_vec() };
    apply_bytes(&mut store, &batch_of(2, &[codec::encode(&request(9, 1, 0, 1, put))]));
    (store, ShardId(0), key(0, 0))
}

fn grants_up_to(ceiling: u64) -> Vec<Grant> {
    let grant = StorageGrant { ceiling, is_full: ceiling == 0 };
    vec![Grant { storage: PerResource { keys: grant, bytes: grant }, rates: [0; 2] }]
}
