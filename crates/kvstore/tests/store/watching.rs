//! Changelogs of watched shards (P11): a client that has seen all changes through a version finds the next
//! ones, each once and in order, on any replica and in any group that serves the shard, or learns that they
//! are gone.

use std::collections::BTreeMap;

use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::{CopyPhase, HandoffCommand};
use kvstore::key::shard_of;
use kvstore::limits::{CHANGELOG_BYTES_MAX, CHANGELOG_KEEP_MS, Limits, VALUE_BYTES_MAX};
use kvstore::query::{Answer, Change, ChangeKind, KeyFilter, Query, ShardChanges, WatchedKeys};
use kvstore::store::Store;
use kvstore::txn::{Txn, TxnOp};
use paxos::ids::{Generation, GroupId};
use paxos::rsm::concerns::{Memory, Time};
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;

use crate::common::{
    SHARDS, append, apply_bytes, batch_of, between_groups, cas, first_store, incr, key, store,
};
use crate::expiry::{Group, put_for};

fn watch(group: &mut Group, previous: bool) {
    let shards = (0..SHARDS).map(ShardId).collect();
    let replies = group.log(0, &[between_groups(GroupCommand::Watch { shards, previous })]);
    assert_eq!(replies, [Reply::Acked]);
}

fn everything() -> WatchedKeys {
    WatchedKeys::Prefix(Vec::new())
}

fn read_changes(
    store: &Store,
    shard: ShardId,
    after: u64,
    keys: WatchedKeys,
    previous: bool,
) -> ShardChanges {
    let query = Query::Changes { shards: vec![(shard, Some(after))], keys, previous, keys_only: None };
    match store.query(&query) {
        Answer::Changes(mut shards) => shards.pop().unwrap().1,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn changes(store: &Store, shard: ShardId, after: u64) -> Vec<Change> {
    match read_changes(store, shard, after, everything(), false) {
        ShardChanges::Changes { changes, .. } => changes,
        other => panic!("{other:?}"),
    }
}

fn caught_up(through: u64) -> ShardChanges {
    ShardChanges::Changes { through, changes: Vec::new(), more: false }
}

/// A key of shard 0, and that shard.
fn one() -> (String, ShardId) {
    (String::from_utf8(key(0, 0)).unwrap(), ShardId(0))
}

#[test]
fn each_change_of_a_key_is_recorded_once_with_its_version() {
    let (mut group, (key, shard)) = (Group::whole(), one());
    group.ask(0, append(&key, "before"));
    watch(&mut group, true);
    let txn = |op| Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() }));
    let bytes = || key.as_bytes().to_vec();
    for op in [
        append(&key, "2"),
        cas(&key, Some("before2"), "3"),
        incr(&key, 1),
        Op::Delete { key: bytes() },
        put_for(key.clone(), 100),
        txn(TxnOp::Append { key: bytes(), value: b"7".to_vec() }),
    ] {
        group.ask(0, op);
    }
    // None of these changes a value.
    group.ask(0, cas(&key, Some("no"), "3"));
    group.ask(0, Op::Expire { key: bytes(), ttl_ms: Some(50) });
    group.pass(50);
    group.ask(0, Op::Delete { key: bytes() });

    let put = |value: &str| ChangeKind::Put(value.as_bytes().into());
    let kinds =
        [put("before2"), put("3"), put("4"), ChangeKind::Deleted, put("1"), put("17"), ChangeKind::Expired];
    let ShardChanges::Changes { through, changes, .. } =
        read_changes(&group.store, shard, 1, everything(), true)
    else {
        panic!()
    };
    assert_eq!(through, 8);
    assert_eq!(changes.iter().map(|change| change.version).collect::<Vec<_>>(), (2..=8).collect::<Vec<_>>());
    assert_eq!(changes.iter().map(|change| change.kind.clone()).collect::<Vec<_>>(), kinds);
    let previous =
        |change: &Change| change.previous.as_ref().map(|(version, value)| (*version, value.to_vec()));
    assert_eq!(previous(&changes[0]), Some((1, b"before".to_vec())));
    assert_eq!(previous(&changes[4]), None);
    assert_eq!(previous(&changes[6]), Some((7, b"17".to_vec())));
}

#[test]
fn a_response_has_only_watched_keys_and_its_covered_version() {
    let mut group = Group::whole();
    watch(&mut group, false);
    let mine = key(0, 0);
    let other = key(0, 1);
    for _ in 0..3 {
        group.ask(0, Op::Put { key: mine.clone(), value: b"1".to_vec() });
        group.ask(0, Op::Put { key: other.clone(), value: b"1".to_vec() });
    }
    let versions = |keys| match read_changes(&group.store, ShardId(0), 2, keys, false) {
        ShardChanges::Changes { through, changes, .. } => {
            (through, changes.iter().map(|c| c.version).collect::<Vec<_>>())
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(versions(WatchedKeys::Key(mine.clone())), (6, vec![3, 5]));
    assert_eq!(versions(WatchedKeys::Prefix(mine[..1].to_vec())), (6, vec![3, 4, 5, 6]));
    assert_eq!(versions(WatchedKeys::Key(b"absent".to_vec())), (6, vec![]));
}

#[test]
fn a_reader_learns_why_there_are_no_changes() {
    let (mut group, (key, shard)) = (Group::whole(), one());
    let ask =
        |group: &Group, after, previous| read_changes(&group.store, shard, after, everything(), previous);
    group.ask(0, append(&key, "1"));
    assert_eq!(ask(&group, 1, false), ShardChanges::Unwatched);
    watch(&mut group, false);
    assert_eq!(ask(&group, 0, false), ShardChanges::Gap);
    assert_eq!(ask(&group, 1, false), caught_up(1));
    assert_eq!(
        [ask(&group, 2, false), ask(&group, 1, true)],
        [ShardChanges::Behind, ShardChanges::Unwatched]
    );
    group.ask(0, append(&key, "2"));
    watch(&mut group, true);
    assert_eq!(ask(&group, 1, true), ShardChanges::Gap);
    assert_eq!(ask(&group, 2, true), caught_up(2));
    assert_eq!(changes(&group.store, shard, 1).len(), 1, "without previous values, all are there");
    let elsewhere = Group::of(&[1, 2, 3]);
    assert_eq!(ask(&elsewhere, 1, false), ShardChanges::Elsewhere(None));
}

#[test]
fn a_changelog_ends_when_nobody_watches_any_more() {
    let (mut group, (key, shard)) = (Group::whole(), one());
    assert!(!group.store.counts_time());
    watch(&mut group, false);
    assert!(group.store.counts_time(), "an idle group rests");
    assert!(group.store.wakes_in_ms().is_none(), "an idle group rests");
    let seconds = |group: &mut Group, count| (0..count).for_each(|_| group.pass(1_000));
    seconds(&mut group, CHANGELOG_KEEP_MS / 1_000 - 1);
    watch(&mut group, false);
    seconds(&mut group, CHANGELOG_KEEP_MS / 1_000 - 1);
    group.ask(0, append(&key, "1"));
    assert_eq!(changes(&group.store, shard, 0).len(), 1);
    seconds(&mut group, 2);
    assert_eq!(read_changes(&group.store, shard, 1, everything(), false), ShardChanges::Unwatched);
    assert!(!group.store.counts_time());
}

#[test]
fn the_longest_changelog_is_trimmed_at_the_limit() {
    let mut group = Group::whole();
    watch(&mut group, false);
    let put = |shard, bytes| Op::Put { key: key(shard, 0), value: vec![b'x'; bytes] };
    for _ in 0..10 {
        group.ask(0, put(1, 100));
    }
    let before = group.store.state_bytes();
    let count = 2 * CHANGELOG_BYTES_MAX / (1 << 20);
    for _ in 0..count {
        group.ask(0, put(2, 1 << 20));
    }
    assert!(group.store.state_bytes() <= before + CHANGELOG_BYTES_MAX + (1 << 20), "values and changelogs");
    assert_eq!(read_changes(&group.store, ShardId(2), 0, everything(), false), ShardChanges::Gap);
    assert_eq!(changes(&group.store, ShardId(2), count - 1).len(), 1);
    assert_eq!(changes(&group.store, ShardId(1), 0).len(), 10);
}

#[test]
fn a_group_without_bundles_limits_its_changelogs_too() {
    let mut group = Group::new(first_store());
    watch(&mut group, false);
    let put = Op::Put { key: key(0, 0), value: vec![b'x'; VALUE_BYTES_MAX] };
    let count = CHANGELOG_BYTES_MAX / VALUE_BYTES_MAX as u64;
    let entries: Vec<_> = (0..count).map(|_| group.entry(put.clone())).collect();
    group.log(0, &entries);
    assert!(group.store.reclaimable_bytes() <= CHANGELOG_BYTES_MAX);
}

#[test]
fn previous_values_of_expired_keys_stay_within_the_limit_of_changelogs() {
    let mut group = Group::whole();
    watch(&mut group, true);
    let put = |shard| Op::PutFor { key: key(shard, 0), value: vec![b'x'; VALUE_BYTES_MAX], ttl_ms: 100 };
    // The values take half of the limit, and their expiry records each of them again.
    let entries: Vec<_> = (0..SHARDS).map(|shard| group.entry(put(shard))).collect();
    group.log(0, &entries);
    group.pass(100);
    assert_eq!(group.store.keys(), 0);
    assert!(group.store.reclaimable_bytes() <= CHANGELOG_BYTES_MAX);
}

#[test]
fn an_answer_has_a_bound_and_the_next_one_goes_on() {
    let (mut group, (_, shard)) = (Group::whole(), one());
    watch(&mut group, false);
    for _ in 0..5 {
        group.ask(0, Op::Put { key: key(0, 0), value: vec![0; 600_000] });
    }
    let mut after = 0;
    let mut answers = Vec::new();
    while after < 5 {
        let ShardChanges::Changes { through, changes, .. } =
            read_changes(&group.store, shard, after, everything(), false)
        else {
            panic!("all are there")
        };
        answers.push(changes.len());
        after = through;
    }
    assert_eq!(answers, [1; 5]);
}

#[test]
fn a_filtered_answer_covers_the_other_keys_also_if_it_is_cut_off() {
    let mut group = Group::whole();
    watch(&mut group, false);
    let [watched, other] = ["w", "o"].map(|name| format!("{{tag}}{}", name.repeat(16_000)).into_bytes());
    for key in [&watched, &other].repeat(100) {
        group.ask(0, Op::Put { key: key.clone(), value: Vec::new() });
    }
    let shard = shard_of(&watched, SHARDS);
    let filter = KeyFilter::of([&watched[..]]);
    let read = |after| {
        let shards = vec![(shard, Some(after))];
        let keys_only = Some(filter.clone());
        let answer =
            group.store.query(&Query::Changes { shards, keys: everything(), previous: false, keys_only });
        let Answer::Changes(shards) = answer else { panic!("{answer:?}") };
        let [(_, ShardChanges::Changes { through, changes, more })] = &shards[..] else {
            panic!("{shards:?}")
        };
        (changes.iter().map(|change| change.version).collect::<Vec<_>>(), *through, *more)
    };
    assert_eq!(read(0), ((1..130).step_by(2).collect(), 130, true));
    assert_eq!(read(130), ((131..200).step_by(2).collect(), 200, false));
}

#[test]
fn releases_without_changelogs_read_everything_until_a_shard_is_watched() {
    let mut old = first_store();
    let watch = between_groups(GroupCommand::Watch { shards: vec![ShardId(0)], previous: false });
    let refused = apply_bytes(&mut old, &batch_of(0, std::slice::from_ref(&watch)));
    assert_eq!(refused[0].1, Reply::Refused(Refusal::Invalid));
    let version = |store: &Store| store.pages().next().map(|page| page.body[0]);
    assert_eq!(version(&old), Some(3));
    let mut new = Group::new(first_store());
    new.log(0, &[watch]);
    assert_eq!(version(&new.store), Some(5));
}

/// Two groups between which shard 0 moves back and forth while clients write.
struct Moving {
    groups: [Group; 2],
    owner: usize,
    epoch: Epoch,
}

impl Moving {
    fn new() -> Moving {
        let mut groups = [Group::of(&[0, 1]), Group::of(&[2, 3])];
        for group in &mut groups {
            group.pass(0);
        }
        Moving { groups, owner: 0, epoch: Epoch(1) }
    }

    fn here(&mut self) -> &mut Group {
        &mut self.groups[self.owner]
    }

    fn group_ref(at: usize) -> GroupRef {
        GroupRef { group: GroupId(at as u32 + 1), generation: Generation(1) }
    }

    fn begin(&mut self) {
        let shard = ShardId(0);
        let from = Moving::group_ref(self.owner);
        self.epoch.0 += 1;
        let stage = Order::Stage { shard, epoch: self.epoch, from };
        self.groups[1 - self.owner].log(0, &[between_groups(HandoffCommand::Order(stage))]);
    }

    /// Copies the next chunk. Returns whether the shard has arrived.
    fn copy(&mut self) -> bool {
        let owner = self.owner;
        let shard = ShardId(0);
        let epoch = self.epoch;
        let Some(duty) = self.groups[1 - owner].store.duties().pop() else { return false };
        for command in duty.messages(Moving::group_ref(1 - owner)) {
            self.groups[owner].log(0, &[between_groups(command)]);
        }
        if let Some(chunk) = duty.take(self.groups[owner].store.query(&duty.pull())) {
            self.groups[1 - owner].log(0, &[between_groups(chunk)]);
        }
        let has_arrived = self.groups[1 - owner].store.shards().any(|served| served == shard);
        if has_arrived {
            let release = HandoffCommand::Order(Order::Release { shard, epoch });
            self.groups[owner].log(0, &[between_groups(release)]);
            self.owner = 1 - owner;
        }
        has_arrived
    }
}

#[test]
fn a_changelog_moves_with_its_shard_however_long_it_is() {
    let mut moving = Moving::new();
    watch(moving.here(), true);
    let put = |bytes| Op::Put { key: key(0, 0), value: vec![b'x'; bytes] };
    for _ in 0..40 {
        moving.here().ask(0, put(10_000));
    }
    for _ in 0..2 {
        moving.begin();
        let mut chunks = 0;
        while !moving.copy() {
            chunks += 1;
            assert!(chunks < 100, "the move goes on");
            if !moving.here().store.copies().iter().any(|copy| copy.phase == CopyPhase::Frozen) {
                moving.here().ask(0, put(100));
            }
        }
        assert!(chunks > 6, "{chunks}");
    }
    let found = changes(&moving.here().store, ShardId(0), 0);
    let versions: Vec<u64> = found.iter().map(|change| change.version).collect();
    assert!(versions.len() > 50, "{versions:?}");
    assert!(versions.iter().copied().eq(1..=versions.len() as u64), "{versions:?}");
    let ShardChanges::Changes { changes, .. } =
        read_changes(&moving.here().store, ShardId(0), 1, everything(), true)
    else {
        panic!("previous values move, too")
    };
    assert!(
        changes.iter().all(|change| change.previous.as_ref().is_some_and(|(v, _)| v + 1 == change.version))
    );
}

/// Writes values of which a chunk holds six. If the changelog `is_full`, each one displaces the oldest
/// change.
fn put_large(moving: &mut Moving, count: usize, is_full: bool) {
    for _ in 0..count {
        moving.here().ask(0, Op::Put { key: key(0, 0), value: vec![b'x'; 10_000] });
        moving.here().store.forget_changes(ShardId(0), is_full.into());
    }
}

#[test]
fn a_changelog_that_drops_changes_during_a_move_keeps_the_others() {
    let mut moving = Moving::new();
    watch(moving.here(), false);
    put_large(&mut moving, 60, false);
    moving.begin();
    assert!(!moving.copy());
    put_large(&mut moving, 10, true);
    assert!((0..100).any(|_| moving.copy()));
    let found = changes(&moving.here().store, ShardId(0), 10);
    assert!(found.iter().map(|change| change.version).eq(11..=70));
}

#[test]
fn a_move_ends_even_if_changes_are_dropped_faster_than_they_are_copied() {
    let mut moving = Moving::new();
    watch(moving.here(), false);
    put_large(&mut moving, 60, false);
    moving.begin();
    assert!((0..300).any(|_| {
        put_large(&mut moving, 20, true);
        moving.copy()
    }));
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u16),
    Append(u8),
    PutFor(u8),
    Delete(u8),
    /// Another replica starts from a snapshot, and answers from then on.
    Restart,
    Begin,
    Copy,
    Read,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0_u8..6;
    prop_oneof![
        6 => (key(), 0_u16..30_000).prop_map(|(key, bytes)| Step::Put(key, bytes)),
        2 => key().prop_map(Step::Append),
        2 => key().prop_map(Step::PutFor),
        2 => key().prop_map(Step::Delete),
        1 => Just(Step::Restart),
        1 => Just(Step::Begin),
        6 => Just(Step::Copy),
        2 => Just(Step::Read),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// A reader that applies all changes after its version has the same map as the shard, whatever happens to
    /// replicas and groups in between, and sees each version once.
    #[test]
    fn p11_a_reader_sees_each_change_once_in_order(steps in prop::collection::vec(step(), 1..150)) {
        let mut moving = Moving::new();
        watch(moving.here(), false);
        let mut after = 0;
        let mut map = BTreeMap::new();
        let mut is_moving = false;
        let name = |n: u8| key(0, usize::from(n));
        for step in steps.into_iter().chain([Step::Read]) {
            let write = |moving: &mut Moving, op| drop(moving.here().ask(7, op));
            match step {
                Step::Put(n, bytes) => {
                    write(&mut moving, Op::Put { key: name(n), value: vec![n; usize::from(bytes)] });
                }
                Step::Append(n) => write(&mut moving, Op::Append { key: name(n), value: vec![n] }),
                Step::PutFor(n) => write(&mut moving, put_for(name(n), 20)),
                Step::Delete(n) => write(&mut moving, Op::Delete { key: name(n) }),
                Step::Restart => {
                    let group = moving.here();
                    let again = store(Limits::default()).restore(&mut group.store.pages()).unwrap();
                    prop_assert!(again == group.store);
                    group.other = Some(std::mem::replace(&mut group.store, again));
                }
                Step::Begin if !is_moving => {
                    moving.begin();
                    is_moving = true;
                }
                Step::Copy if is_moving => is_moving = !moving.copy(),
                Step::Begin | Step::Copy => {}
                Step::Read => match read_changes(&moving.here().store, ShardId(0), after, everything(), false) {
                    ShardChanges::Changes { through, changes, .. } => {
                        for Change { key, version, kind, .. } in changes {
                            prop_assert_eq!(version, after + 1);
                            after = version;
                            match kind {
                                ChangeKind::Put(value) => {
                                    map.insert(key, value.to_vec());
                                }
                                ChangeKind::Deleted | ChangeKind::Expired => {
                                    prop_assert!(map.remove(&key).is_some());
                                }
                            }
                        }
                        prop_assert_eq!(through, after);
                    }
                    // The copy is frozen, and the other one doesn't serve yet.
                    ShardChanges::Elsewhere(Some(_)) => {}
                    other => prop_assert!(false, "{:?}", other),
                },
            }
        }
        let query = Query::State { shard: ShardId(0), keys: everything(), after: None };
        if let Answer::State { revision, pairs, end: true } = moving.here().store.query(&query)
            && revision == after
        {
            let pairs: BTreeMap<_, _> = pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
            prop_assert!(pairs.keys().all(|key| shard_of(key, SHARDS) == ShardId(0)));
            prop_assert!(pairs == map);
        }
    }
}

#[test]
fn a_trim_drops_the_changes_through_its_version_and_no_others() {
    let (mut group, (key, shard)) = (Group::whole(), one());
    group.other = Some(group.store.clone());
    watch(&mut group, false);
    for _ in 0..5 {
        group.ask(0, append(&key, "x"));
    }
    let mut trim = |through| {
        let command = GroupCommand::TrimChangelogs(vec![(shard, through), (ShardId(SHARDS), 1)]);
        assert_eq!(group.log(0, &[between_groups(command)]), [Reply::Acked]);
        let is_gap =
            |after: &u64| read_changes(&group.store, shard, *after, everything(), false) == ShardChanges::Gap;
        (0..=5).filter(is_gap).count()
    };
    assert_eq!([3, 3, 1, u64::MAX].map(&mut trim), [3, 3, 3, 5]);
    assert_eq!(group.store.reclaimable_bytes(), 0);
    group.ask(0, append(&key, "x"));
    assert_eq!(changes(&group.store, shard, 5).len(), 1, "the changelog goes on");
}
