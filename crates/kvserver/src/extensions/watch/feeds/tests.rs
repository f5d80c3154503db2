//! Tests how marks, followers and watchers interact.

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
    state.begin_read(owner)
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
