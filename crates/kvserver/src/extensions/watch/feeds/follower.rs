//! Follows the changes of one group, from its replica on this node or else from its leader.

use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::query::{Answer, Query, WatchedKeys};
use shardmaster::ids::GroupRef;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Feeds, KeysRead, REMOTE_TIMEOUT, TICK};
use crate::extensions::watch::long_poll::has_progress;
use crate::groups::client::LONG_POLL_WAIT;

/// Minimum time between two reads of the changed keys, on average. More changes are then read at once.
pub(super) const PAUSE: Duration = Duration::from_millis(1);
/// Each change of a watched shard, in any group, makes the next pause longer, up to a maximum. A read visits every watched shard,
/// which takes time from the writers of a busy node.
const PAUSE_PER_CHANGE: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The task that marks the shards of one group for their watchers.
pub(super) struct Follower {
    feeds: Arc<Feeds>,
    owner: GroupRef,
    /// Notified when the group has other shards to read, or none.
    changed: Arc<Notify>,
    /// Whether the last poll was abandoned. The next read then doesn't wait and isn't abandoned, so that watchers who
    /// come and go can't keep all answers away.
    was_interrupted: bool,
    /// After each answer without room for all changes, the next shard comes first. So a busy one doesn't fill all answers.
    full_answers: usize,
}

/// What must happen before the next read.
enum Next {
    /// Nothing: the last answer had no room for all changes.
    Now,
    Pause,
    /// A change of a local replica, or else a tick.
    Update,
    /// A tick. The leader didn't answer, or answered a poll at once without news.
    Tick,
}

/// Limits the rate of reads. The time since the previous read counts towards a pause, so only a busy node delays events.
struct Pacer {
    /// Number of changes in the watched shards at the previous read.
    changes: u64,
    read_at: Instant,
    /// The end of all pauses so far.
    due_at: Instant,
}

impl Pacer {
    fn new(changes: u64) -> Pacer {
        let now = Instant::now();
        Pacer { changes, read_at: now, due_at: now }
    }

    /// Waits until the next read may begin. `changes` is the number of changes so far.
    async fn pause(&mut self, changes: u64) {
        let new_changes = u32::try_from(changes.wrapping_sub(self.changes)).unwrap_or(u32::MAX);
        let pause = (PAUSE_PER_CHANGE * new_changes).clamp(PAUSE, PAUSE_MAX);
        self.due_at = self.due_at.max(self.read_at) + pause;
        self.changes = changes;
        self.read_at = Instant::now();
        // Even a timer that has expired would wait for the next millisecond.
        if self.due_at > self.read_at {
            sleep_until(self.due_at).await;
        }
    }
}

impl Follower {
    pub(super) fn new(feeds: Arc<Feeds>, owner: GroupRef, changed: Arc<Notify>) -> Follower {
        Follower { feeds, owner, changed, was_interrupted: false, full_answers: 0 }
    }

    /// Runs until the group has no watched shards, or the node stops.
    pub(super) async fn run(mut self) {
        let context = self.feeds.context.clone();
        let mut updates = context.node.updates();
        let mut renewed_at = Instant::now();
        let mut pacer = Pacer::new(self.count_changes());
        while self.is_needed() && context.lifecycle.phase() <= Phase::Serving {
            if renewed_at.elapsed() >= TICK {
                renewed_at = Instant::now();
                self.feeds.renew(self.owner).await;
            }
            let tick = Instant::now() + TICK;
            updates.mark_unchanged();
            let next = self.read_changed_keys().await;
            if matches!(next, Next::Now) {
                tokio::task::yield_now().await;
                continue;
            }
            pacer.pause(self.count_changes()).await;
            let woken = async {
                tokio::select! {
                    biased;
                    () = self.changed.notified() => {}
                    Ok(()) = updates.changed(), if matches!(next, Next::Update) => {}
                }
            };
            if !matches!(next, Next::Pause) {
                let _early = timeout_at(tick, woken).await;
            }
        }
    }

    /// Whether this task still follows the group. One that lost all its shards for a moment has a new follower.
    fn is_needed(&self) -> bool {
        let state = self.feeds.state.lock();
        state.groups.get(&self.owner).is_some_and(|group| Arc::ptr_eq(&group.changed, &self.changed))
    }

    fn count_changes(&self) -> u64 {
        self.feeds.state.lock().changes
    }

    /// Reads the changes since the last call, and marks their shards.
    async fn read_changed_keys(&mut self) -> Next {
        let is_here = self.feeds.is_here(self.owner);
        let has_values = self.feeds.context.node.knows_group_reads();
        let mut read = self.feeds.state.lock().begin_read(self.owner, has_values);
        if read.shards.is_empty() {
            return Next::Tick;
        }
        let first = self.full_answers % read.shards.len();
        read.shards.rotate_left(first);
        let may_wait = !std::mem::take(&mut self.was_interrupted);
        let answer = if is_here || !may_wait {
            self.feeds.read(self.owner, query_of(&read), false).await
        } else {
            let poll = self.feeds.groups.poll_store(self.owner, query_of(&read));
            tokio::select! {
                biased;
                answer = self.feeds.await_answer(self.owner, LONG_POLL_WAIT + REMOTE_TIMEOUT, poll) => answer,
                () = self.changed.notified() => {
                    self.was_interrupted = true;
                    return Next::Pause;
                }
            }
        };
        self.feeds.note_answer(self.owner, answer.is_some());
        let Some(Answer::Changes(by_shard)) = answer else { return Next::Tick };
        let polls_again = !may_wait || has_progress(&read.shards, &by_shard);
        if !self.feeds.mark(&read, by_shard) {
            self.full_answers += 1;
            Next::Now
        } else if is_here {
            Next::Update
        } else if polls_again {
            Next::Pause
        } else {
            Next::Tick
        }
    }
}

fn query_of(read: &KeysRead) -> Query {
    let shards = read.shards.clone();
    if read.has_values {
        return Query::SharedChanges { shards, filter: read.filter.clone() };
    }
    Query::Changes {
        shards,
        keys: WatchedKeys::Prefix(Vec::new()),
        previous: false,
        keys_only: Some(read.filter.of_fingerprints().cloned().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// The time for 100 reads in a row, each of which finds this number of changes.
    async fn time_of_reads(changes: u64) -> Duration {
        let mut pacer = Pacer::new(0);
        let began = Instant::now();
        for read in 1..=100 {
            pacer.pause(read * changes).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn more_changes_make_reads_rarer() {
        assert_eq!(time_of_reads(0).await, 100 * PAUSE);
        assert_eq!(time_of_reads(100).await, 100 * 100 * PAUSE_PER_CHANGE);
        assert_eq!(time_of_reads(100_000).await, 100 * PAUSE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_time_saves_only_one_pause() {
        let mut pacer = Pacer::new(0);
        sleep(100 * PAUSE_MAX).await;
        let began = Instant::now();
        pacer.pause(100_000).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        pacer.pause(100_001).await;
        assert_eq!(began.elapsed(), PAUSE);
    }
}
