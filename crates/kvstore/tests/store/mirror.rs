//! Finds the differences between cluster snapshots, with a common base and without one, and salvages a secondary.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotQuery,
};
use kvstore::command::{Op, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::Item;
use kvstore::machine::Machine;
use kvstore::mirror::{
    Action, Era, MirrorAnswer, MirrorCommand, MirrorQuery, Pair, Part, RecordKey, RoleChange, Round, Side,
    pending_write,
};
use kvstore::query::{Answer, Query};
use kvstore::salvage::Salvage;
use kvstore::txn::{Decision, Txn, TxnOp};
use paxos::codec;
use paxos::ids::{Generation, GroupId, LogTime};
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use shardmaster::ids::GroupRef;

use crate::backups::{close, command};
use crate::common::{SHARDS, apply_bytes, batch, between_groups, delete, incr, key, put, request};
use crate::expiry::Group;

const BASE: ClusterSnapshotId = ClusterSnapshotId(0);
const NEXT: ClusterSnapshotId = ClusterSnapshotId(1);

type Records = BTreeMap<(ShardId, RecordKey), Item>;

fn take(group: &mut Group, id: ClusterSnapshotId) {
    for step in [close(id.0, id.0 as u64), ClusterSnapshotCommand::Open(id), ClusterSnapshotCommand::Keep(id)]
    {
        command(group, step);
    }
}

fn ask(group: &Group, id: ClusterSnapshotId, query: MirrorQuery) -> Answer {
    group.store.query(&Query::InClusterSnapshot(id, ClusterSnapshotQuery::Mirror(query).into()))
}

fn read(group: &Group, id: ClusterSnapshotId, query: MirrorQuery) -> MirrorAnswer {
    let Answer::InClusterSnapshot(ClusterSnapshotAnswer::Mirror(answer)) = ask(group, id, query) else {
        panic!()
    };
    answer
}

/// Reads all pages.
fn delta(group: &Group, id: ClusterSnapshotId, base: Option<ClusterSnapshotId>) -> Records {
    let mut all = Records::new();
    loop {
        let query = MirrorQuery::Delta {
            base,
            shards: (0..SHARDS).map(ShardId).collect(),
            after: all.keys().next_back().cloned(),
        };
        let MirrorAnswer::Records(page, is_last) = read(group, id, query) else { panic!() };
        assert!(page.len() == 1 || codec::encode(&page).len() <= 1 << 20);
        for (shard, item) in page {
            let key = (shard, RecordKey::of(&item).unwrap());
            assert!(all.keys().next_back() < Some(&key));
            all.insert(key, item);
        }
        if is_last {
            return all;
        }
    }
}

/// Returns the records in which `NEXT` differs from `BASE`, without using the nodes that they share.
fn compare(group: &Group) -> Records {
    let mut all = Records::new();
    for shard in
        (0..SHARDS).map(ShardId).filter(|shard| hash(group, BASE, *shard) != hash(group, NEXT, *shard))
    {
        let [before, after] = [BASE, NEXT].map(|id| hashes(group, id, shard));
        for (key, _) in before.symmetric_difference(&after) {
            let query = MirrorQuery::Records { shard, keys: vec![key.clone()] };
            let MirrorAnswer::Records(mut page, true) = read(group, NEXT, query) else { panic!() };
            all.insert((shard, key.clone()), page.remove(0).1);
        }
    }
    all
}

fn hash(group: &Group, id: ClusterSnapshotId, shard: ShardId) -> u128 {
    let MirrorAnswer::Reports(reports, _) = read(group, id, MirrorQuery::Reports) else { panic!() };
    reports[usize::from(shard.0)].contents.hash
}

fn hashes(group: &Group, id: ClusterSnapshotId, shard: ShardId) -> BTreeSet<(RecordKey, u128)> {
    let mut all: BTreeSet<(RecordKey, u128)> = BTreeSet::new();
    loop {
        let query = MirrorQuery::Hashes { shard, after: all.last().map(|(key, _)| key.clone()) };
        let MirrorAnswer::Hashes(page, is_last) = read(group, id, query) else { panic!() };
        all.extend(page);
        if is_last {
            return all;
        }
    }
}

/// Takes `NEXT`, and checks both ways to find its changes. Returns them.
fn check(group: &mut Group) -> Records {
    take(group, NEXT);
    let mut copy = delta(group, BASE, None);
    let whole = delta(group, NEXT, None);
    assert_eq!(whole.len() as u64, group.store.keys() + group.store.sessions());
    let changes = delta(group, NEXT, Some(BASE));
    assert!(compare(group) == changes);
    for (key, item) in changes.clone() {
        match item {
            Item::Key { value: None, .. } | Item::Row { row: None, .. } => {
                assert!(copy.remove(&key).is_some())
            }
            item => assert!(copy.insert(key, item.clone()) != Some(item), "the record is unchanged"),
        }
    }
    assert!(copy == whole);
    changes
}

fn any_op() -> impl Strategy<Value = Op> {
    (0..40, 0..60_u64, 1..50_u64).prop_map(|(kind, number, ttl_ms)| {
        let name = number.to_string();
        match kind {
            0 => put(&name, &"x".repeat(600_000)),
            1..10 => delete(&name),
            10..15 => Op::PutFor { key: name.into(), value: b"1".into(), ttl_ms },
            15..20 => Op::Expire { key: name.into(), ttl_ms: Some(ttl_ms).filter(|ms| *ms > 10) },
            20..30 => incr(&name, 1),
            _ => put(&name, &"y".repeat(900)),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_base_plus_the_delta_is_the_next_snapshot(
        requests in proptest::collection::vec((1..200_u128, any_op()), 1..200),
        base_at: proptest::sample::Index,
    ) {
        let mut group = Group::whole();
        let base_at = base_at.index(requests.len());
        for (at, (client, op)) in requests.into_iter().enumerate() {
            if at == base_at {
                take(&mut group, BASE);
            }
            group.log(1, &[codec::encode(&request(client, at as u64 + 1, at as u64 / 2, 0, op))]);
        }
        check(&mut group);
    }
}

#[test]
fn session_rows_that_fill_several_pages_are_added_changed_and_removed() {
    let mut group = Group::whole();
    let first: Vec<_> = (1..=14_000).map(|client| request(2 * client, 1, 0, 0, incr("a", 1))).collect();
    apply_bytes(&mut group.store, &batch(0, &first));
    take(&mut group, BASE);
    let later = group.store.limits().session_ttl_ms + 1;
    let second: Vec<_> = (1..=1000).map(|client| request(27 * client, 2, 1, later, incr("a", 1))).collect();
    apply_bytes(&mut group.store, &batch(later, &second));
    assert!(check(&mut group).values().any(|item| matches!(item, Item::Row { row: None, .. })));
}

#[test]
fn a_digest_leaves_out_transactions_in_progress() {
    let then = [0, 1].map(|shard| TxnOp::Delete { key: key(shard, 0) }).into();
    let mut digests = BTreeSet::new();
    // Both leave the same session row, but the transaction holds a lock while it waits for another group.
    for (op, is_idle) in [(Op::Ack, true), (Op::Txn(Box::new(Txn { then, ..Txn::default() })), false)] {
        let mut group = Group::of(&[0]);
        group
            .log(0, &[codec::encode(&request(1, 1, 0, 0, Op::Ack)), codec::encode(&request(1, 2, 0, 0, op))]);
        assert_eq!(group.store.is_idle(), is_idle);
        take(&mut group, BASE);
        digests.insert(hash(&group, BASE, ShardId(0)));
    }
    assert_eq!(digests.len(), 1);
}

#[test]
fn a_missing_base_or_shard_is_never_taken_for_an_empty_one() {
    let mut group = Group::of(&[0, 1]);
    take(&mut group, BASE);
    let delta = |base, shards: [u16; 2]| {
        ask(&group, BASE, MirrorQuery::Delta { base, shards: shards.map(ShardId).into(), after: None })
    };
    assert_eq!(delta(Some(NEXT), [0, 1]), Answer::InClusterSnapshot(ClusterSnapshotAnswer::Gone));
    assert_eq!([delta(None, [0, 2]), delta(None, [1, 0])], [Answer::Invalid, Answer::Invalid]);
}

#[test]
fn a_salvaged_secondary_has_the_time_and_the_pending_writes_of_its_primary() {
    let shard = ShardId(0);
    let expiring = key(0, 0);
    let pending = key(0, 1);
    let mut primary = Group::whole();
    primary.pass(0);
    primary.ask(0, Op::PutFor { key: expiring.clone(), value: b"v".to_vec(), ttl_ms: 5_000 });
    primary.pass(1_000);
    take(&mut primary, BASE);
    let MirrorAnswer::Reports(reports, _) = read(&primary, BASE, MirrorQuery::Reports) else { panic!() };
    let era = Era::default();
    let contents = reports[0].contents;
    let end = Some(Round { cluster_snapshot: BASE, taken_ms: 0, era, primary_version: 0, contents });
    let mut items: Vec<Item> = delta(&primary, BASE, None).into_values().collect();
    // The lock has a number that the secondary's counter has reached, as after a switchover.
    let decision = Decision::Commit { lock: 0, writes: vec![(pending.clone(), Some(b"w".to_vec()))] };
    items.push(pending_write(shard, 1, decision));

    let mut secondary = Group::whole();
    for action in [
        Action::Change(0, RoleChange::Pair(Pair { id: 1, peer: 1, side: Side::Target }, era)),
        Action::Stage(Box::new(Part { round: 1, index: 0, items, end })),
        Action::Install(1),
    ] {
        let step = MirrorCommand { peer: 1, ballot: 1, log_time: LogTime(0), actions: vec![(shard, action)] };
        secondary.log(0, &[between_groups(GroupCommand::Mirror(step))]);
    }
    let mut salvage = Salvage::new(SHARDS);
    let owner = GroupRef { group: GroupId(1), generation: Generation(1) };
    salvage.add(owner, Machine::Store(Box::new(secondary.store)));
    assert!(salvage.finish_transactions().is_empty());
    let expected = [(&expiring[..], &b"v"[..], Some(4_000)), (&pending[..], &b"w"[..], None)];
    assert_eq!(salvage.records().collect::<BTreeSet<_>>(), BTreeSet::from(expected));
}
