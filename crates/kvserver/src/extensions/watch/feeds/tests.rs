//! Tests how marks, followers and watchers interact.

use kvstore::query::ChangeKind;
use paxos::ids::Generation;
use runtime::api::CallResult;
use shardmaster::ids::Epoch;
use tonic::Code;

use super::*;
use crate::fake::FakeNode;

fn nothing(through: u64) -> ShardChanges {
    ShardChanges::Changes { through, changes: Vec::new(), more: false }
}

fn begin_read(feeds: &Feeds, shard: ShardId) -> KeysRead {
    let owner = feeds.context.directory.table().owner(shard).unwrap().group;
    let state = &mut *feeds.state.lock();
    state.groups.entry(owner).or_default().shards = vec![shard];
    state.begin_read(owner, true)
}

#[tokio::test]
async fn an_overtaken_read_moves_no_watcher_past_its_changes() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let watch = |key: &str| feeds.subscribe(WatchedKeys::Key(key.into()), false, &BTreeMap::new()).unwrap();
    let mut early = watch("{a}early");
    let shard = early.shards().next().unwrap();
    early.take(shard, nothing(5)).unwrap();

    let overtaken = begin_read(&feeds, shard);
    let mut late = watch("{a}late");
    late.take(shard, nothing(6)).unwrap();
    begin_read(&feeds, shard);
    feeds.mark(&overtaken, vec![(shard, nothing(9))]);

    late.take_marks();
    late.skip_other_changes();
    assert_eq!(late.seen_of(shard), Some(6));
}

#[test]
fn a_changelog_outlasts_one_ignored_renewal() {
    assert!((RENEW + STUCK) * 2 < Duration::from_millis(kvstore::limits::CHANGELOG_KEEP_MS));
}

#[tokio::test]
async fn a_watcher_that_comes_during_a_filtered_read_reads_those_changes_itself() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let watch = |key: &str| feeds.subscribe(WatchedKeys::Key(key.into()), false, &BTreeMap::new()).unwrap();
    let mut early = watch("{a}early");
    let shard = early.shards().next().unwrap();
    early.take(shard, nothing(5)).unwrap();

    let read = begin_read(&feeds, shard);
    let mut late = watch("{a}late");
    late.take(shard, nothing(6)).unwrap();
    feeds.mark(&read, vec![(shard, nothing(9))]);

    let place = |watcher: &mut Subscription| {
        watcher.take_marks();
        watcher.skip_other_changes();
        (watcher.places[&shard].seen, watcher.places[&shard].is_behind)
    };
    assert_eq!([place(&mut early), place(&mut late)], [(Some(9), false), (Some(6), true)]);
    assert_ne!(begin_read(&feeds, shard).filter, read.filter, "the next read includes the new key");
}

#[tokio::test]
async fn a_replica_that_lags_behind_an_earlier_read_makes_the_watcher_wait() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let watch = || feeds.subscribe(WatchedKeys::Key("a".into()), false, &BTreeMap::new()).unwrap();
    let mut early = watch();
    let shard = early.shards().next().unwrap();
    early.take(shard, nothing(9)).unwrap();
    let mut late = watch();
    assert_eq!(late.take(shard, nothing(5)), Err(ShardChanges::Behind));
    assert_eq!(late.take(shard, nothing(9)), Ok(None));
}

#[tokio::test]
async fn long_waits_end_together_and_never_late() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let end_ms = |now_ms, wait_ms| {
        let [now, wait] = [now_ms, wait_ms].map(Duration::from_millis);
        (feeds.deadline(feeds.created + now, wait) - feeds.created).as_millis()
    };
    assert_eq!([0, 1, 499, 500].map(|now_ms| end_ms(now_ms, 5_000)), [5_000, 5_000, 5_000, 5_500]);
    assert_eq!([0, 20].map(|wait_ms| end_ms(499, wait_ms)), [499, 519]);
}

#[tokio::test(start_paused = true)]
async fn a_busy_watcher_leaves_a_node_that_lags_in_another_group() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let unread = BTreeMap::from([(ShardId(0), 0)]);
    let mut watcher = feeds.subscribe(WatchedKeys::Prefix(Vec::new()), false, &unread).unwrap();
    feeds.state.lock().lagging.insert(GroupId(2));
    sleep(STUCK).await;
    let status = timeout(TICK, watcher.next(STUCK)).await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_replica_lags_if_it_still_serves_a_shard_that_has_left_its_leader() {
    let arriving = ShardChanges::Elsewhere(None);
    let group = GroupRef { group: GroupId(9), generation: Generation(1) };
    let moved = ShardChanges::Elsewhere(Some(Owner { group, epoch: Epoch(2) }));
    let cases =
        [(nothing(5), moved.clone(), true), (moved.clone(), moved, false), (nothing(5), arriving, false)];
    for (here, at_leader, lags) in cases {
        let node = Arc::new(FakeNode::default());
        let feeds = FakeNode::parts(&node, |_| {}).feeds;
        let mut watcher = feeds.subscribe(WatchedKeys::Key("a".into()), false, &BTreeMap::new()).unwrap();
        let shard = watcher.shards().next().unwrap();
        watcher.take(shard, nothing(5)).unwrap();
        let read = begin_read(&feeds, shard);
        feeds.mark(&read, vec![(shard, here)]);

        let answer = Answer::Changes(vec![(shard, at_leader)]);
        *node.respond.lock() =
            Some(Box::new(move |_| CallResult::Found(machine::Answer::Store(answer.clone()))));
        timeout(2 * LAG_MAX + TICK, feeds.find_lagging()).await.unwrap_err();
        assert_eq!(feeds.state.lock().lagging.contains(&read.group), lags);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_leaves_a_node_to_which_no_group_serves_its_shard() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let mut watcher = feeds.subscribe(WatchedKeys::Key("a".into()), false, &BTreeMap::new()).unwrap();
    let shard = watcher.shards().next().unwrap();
    watcher.take(shard, nothing(5)).unwrap();
    let mut stays = async |answer| {
        feeds.mark(&begin_read(&feeds, shard), vec![(shard, answer)]);
        sleep(LEADERLESS).await;
        feeds.check_leaders();
        watcher.next(TICK).await.is_ok()
    };
    assert!(!stays(ShardChanges::Elsewhere(None)).await);
    assert!(stays(nothing(5)).await);
}

/// A watcher of the prefix `{a}` that has seen version 5.
fn current(feeds: &Arc<Feeds>, previous: bool) -> (Subscription, ShardId) {
    let mut watcher = feeds.subscribe("{a}".into(), previous, &BTreeMap::new()).unwrap();
    let shard = watcher.shards().next().unwrap();
    watcher.take(shard, nothing(5)).unwrap();
    (watcher, shard)
}

fn put(version: u64, bytes: usize) -> Change {
    Change { key: "{a}k".into(), version, kind: ChangeKind::Put(vec![7; bytes].into()), previous: None }
}

fn only(change: &Change) -> ShardChanges {
    ShardChanges::Changes { through: change.version, changes: vec![change.clone()], more: false }
}

/// The shared changes that a watcher takes, and the version after which it must read others itself.
fn taken(watcher: &mut Subscription, shard: ShardId) -> (Vec<(ShardId, Found)>, Option<u64>) {
    let shared = watcher.take_marks();
    let place = watcher.places[&shard];
    (shared, place.seen.filter(|_| place.is_behind))
}

#[tokio::test]
async fn p11_only_a_watcher_that_the_read_has_covered_takes_shared_changes() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let [(mut plain, shard), (mut ahead, _), (mut with_previous, _)] =
        [false, false, true].map(|it| current(&feeds, it));
    let read = begin_read(&feeds, shard);
    let (mut newcomer, _) = current(&feeds, false);
    ahead.take(shard, only(&put(6, 1))).unwrap();
    feeds.mark(&read, vec![(shard, only(&put(6, 1)))]);
    assert_eq!(taken(&mut plain, shard), (vec![(shard, Found::Changes(vec![put(6, 1)]))], None));
    assert_eq!(taken(&mut ahead, shard), (vec![], None));
    assert_eq!(taken(&mut with_previous, shard), (vec![], Some(5)));
    assert_eq!(taken(&mut newcomer, shard), (vec![], Some(5)));

    let keys_only = KeysRead { has_values: false, ..begin_read(&feeds, shard) };
    feeds.mark(&keys_only, vec![(shard, only(&put(7, 0)))]);
    feeds.mark(&begin_read(&feeds, shard), vec![(shard, only(&put(8, 1)))]);
    assert_eq!(taken(&mut plain, shard), (vec![], Some(6)));
}

#[tokio::test]
async fn p11_a_slow_watcher_reads_the_changes_that_the_node_has_dropped() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let [(mut quick, shard), (mut slow, _)] = [false; 2].map(|it| current(&feeds, it));
    for version in 6..16 {
        let change = put(version, SHARED_BYTES_MAX / 3);
        feeds.mark(&begin_read(&feeds, shard), vec![(shard, only(&change))]);
        assert!(taken(&mut quick, shard) == (vec![(shard, Found::Changes(vec![change]))], None));
        assert!(feeds.state.lock().shards[&shard].shared.len() <= 3);
    }
    assert!(taken(&mut slow, shard) == (vec![], Some(5)));
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_between_the_watchers_of_a_change_and_of_a_long_wait() {
    let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
    let woken = Arc::new(Mutex::new(0));
    for (mut watcher, _) in Vec::from_iter((0..WATCHERS_MAX).map(|_| current(&feeds, false))) {
        let woken = woken.clone();
        tokio::spawn(async move {
            while watcher.next(STUCK).await.is_ok() {
                *woken.lock() += 1;
            }
        });
    }
    let waking = feeds.clone();
    tokio::spawn(async move { waking.wake_watchers().await });
    sleep(TICK).await;
    let shard = *feeds.state.lock().shards.keys().next().unwrap();
    feeds.mark(&begin_read(&feeds, shard), vec![(shard, only(&put(6, 1)))]);
    let other_task = async move {
        for pause in [Duration::ZERO, STUCK - TICK] {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let mut all = 0;
            while all < WATCHERS_MAX {
                tokio::task::yield_now().await;
                let since = std::mem::take(&mut *woken.lock());
                assert!(since <= 512, "{since} watchers ran in a row");
                all += since;
            }
        }
    };
    tokio::spawn(other_task).await.unwrap();
}
