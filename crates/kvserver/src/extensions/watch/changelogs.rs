//! Keeps the changelogs of watched shards within the memory and the disk space that the data leaves on this node.
//!
//! Changelogs are replicated state, and nodes may have different limits. So no node drops changes by itself. It
//! asks the groups to log a command, which all replicas apply (P5). The node with the least room asks first.
//!
//! Changes carry no time. To drop the oldest ones first, over all shards and groups, the node notes now and then where
//! each changelog ends, and later trims the changelogs to such a [`Mark`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::entry::GroupCommand;
use kvstore::machine::{Answer, Query};
use runtime::api::NodeStatus;
use shardmaster::ids::{GroupRef, ShardId};
use tokio::time::{Instant, sleep, timeout};

use crate::extensions::watch::feeds;
use crate::groups::client::GroupClient;

/// Changelogs get this fraction (1/n) of the free space. The rest is for new data, and for the changes that arrive
/// before a trim takes effect.
const ROOM_PART: u64 = 2;
/// Minimum space for changelogs, in bytes. Watchers of a full store still see the deletes that make room.
const BUDGET_BYTES_MIN: u64 = 256 << 10;
/// A mark is set whenever the changelogs have grown by this fraction (1/n).
const MARK_PART: u64 = 8;
/// Maximum number of marks. Without the oldest one, the next trim drops more at once.
const MARKS_MAX: usize = 64;
/// Minimum age of the changes that are dropped, so that watchers that keep up miss none. The second one applies
/// when the changelogs exceed their budget by half. A node without a replica needs time to fetch the changes.
const AGE_MIN: Duration = feeds::TICK.saturating_mul(5);
const URGENT_AGE_MIN: Duration = feeds::TICK.saturating_mul(3);
/// Time after which a trim without effect is sent again.
const RESEND: Duration = Duration::from_secs(1);
/// Time between two checks while the states change: with changelogs, and without.
const PAUSE: Duration = Duration::from_millis(25);
const UNWATCHED_PAUSE: Duration = Duration::from_millis(100);
/// Time between two checks while no state changes. Other programs may fill the disk.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// For each changelog: the version before its first change, and that of its last.
type Spans = Vec<(ShardId, Range<u64>)>;

/// Trims the changelogs of the replicas on this node.
pub(crate) struct ChangelogTrimmer {
    groups: Arc<GroupClient>,
    marks: Marks,
}

impl ChangelogTrimmer {
    pub(crate) fn new(groups: Arc<GroupClient>) -> ChangelogTrimmer {
        ChangelogTrimmer { groups, marks: Marks::default() }
    }

    /// Trims changelogs until the process stops.
    pub(crate) async fn run(mut self) {
        let context = self.groups.context.clone();
        let mut updates = context.node.updates();
        while context.lifecycle.phase() == Phase::Serving {
            updates.mark_unchanged();
            let Some(status) = context.node.status().await else { return };
            let usage = Usage::of(&status);
            if self.marks.needs_spans(usage) {
                self.check(&status, usage).await;
            }
            sleep(if usage.bytes == 0 { UNWATCHED_PAUSE } else { PAUSE }).await;
            if !usage.is_over_budget() {
                let _changed = timeout(IDLE_PAUSE, updates.changed()).await;
            }
        }
    }

    /// Sets a mark, and trims the changelogs if that is due.
    async fn check(&mut self, status: &NodeStatus, usage: Usage) {
        let mut groups = Vec::new();
        for replica in status.replicas.iter().filter(|replica| replica.reclaimable_bytes > 0) {
            if let Some(Answer::Changelogs(spans)) =
                self.groups.context.read(replica.group, Query::Changelogs).await
            {
                groups.push((GroupRef { group: replica.group, generation: replica.generation }, spans));
            }
        }
        let all: Spans = groups.iter().flat_map(|(_, spans)| spans.iter().cloned()).collect();
        let now = Instant::now();
        self.marks.set(&all, now);
        let Some(mark) = self.marks.due(usage, now) else { return };
        for (at, spans) in groups {
            let through: Vec<(ShardId, u64)> = mark.trims(&spans).collect();
            if !through.is_empty() {
                send(&self.groups, at, through);
            }
        }
    }
}

/// Logs a trim in the background, so that a group without a leader doesn't delay the others.
fn send(groups: &Arc<GroupClient>, to: GroupRef, through: Vec<(ShardId, u64)>) {
    let client = groups.clone();
    groups.context.env.spawn(async move {
        if let Err(error) = client.command(to, GroupCommand::TrimChangelogs(through)).await {
            tracing::debug!(
                target: "kvserver::clients::changelogs",
                group = %to, %error, "failed to trim the changelogs"
            );
        }
    });
}

/// The size of all changelogs on a node, and the size that they may have, in bytes.
#[derive(Clone, Copy)]
struct Usage {
    bytes: u64,
    budget: u64,
}

impl Usage {
    fn of(status: &NodeStatus) -> Usage {
        let bytes = status.replicas.iter().map(|replica| replica.reclaimable_bytes).sum();
        Usage { bytes, budget: (status.reclaimable_room_bytes / ROOM_PART).max(BUDGET_BYTES_MIN) }
    }

    fn is_over_budget(self) -> bool {
        self.bytes > self.budget
    }

    fn is_urgent(self) -> bool {
        self.bytes.saturating_sub(self.budget) > self.budget / 2
    }
}

/// The versions at which the changelogs ended at one time.
struct Mark {
    at: Instant,
    ends: BTreeMap<ShardId, u64>,
    /// When the groups were last asked to trim to this mark.
    sent: Option<Instant>,
}

impl Mark {
    /// The shards among `spans` that still have changes from before the mark, each with the last such version.
    fn trims<'a>(&'a self, spans: &'a Spans) -> impl Iterator<Item = (ShardId, u64)> + 'a {
        spans.iter().filter_map(|(shard, span)| {
            self.ends.get(shard).filter(|end| **end > span.start).map(|end| (*shard, *end))
        })
    }
}

/// The marks to which the changelogs weren't trimmed yet, oldest first.
#[derive(Default)]
struct Marks {
    marks: VecDeque<Mark>,
    /// The size of the changelogs at the last check, and their growth since the last mark, in bytes.
    last_bytes: u64,
    grown_bytes: u64,
}

impl Marks {
    /// Notes the size of the changelogs. Returns whether a mark or a trim may be due.
    fn needs_spans(&mut self, usage: Usage) -> bool {
        self.grown_bytes += usage.bytes.saturating_sub(self.last_bytes);
        self.last_bytes = usage.bytes;
        usage.is_over_budget() || self.grown_bytes > usage.bytes.max(BUDGET_BYTES_MIN) / MARK_PART
    }

    /// Drops the marks that the changelogs have passed, and sets a new one if they have new changes.
    fn set(&mut self, spans: &Spans, now: Instant) {
        while self.marks.pop_front_if(|mark| mark.trims(spans).next().is_none()).is_some() {}
        // A moving shard may have two copies on this node.
        let mut ends = BTreeMap::new();
        for (shard, span) in spans {
            let end = ends.entry(*shard).or_insert(span.end);
            *end = span.end.max(*end);
        }
        let is_new = |last: &Mark| ends.iter().any(|(shard, end)| last.ends.get(shard) < Some(end));
        if self.marks.back().is_none_or(is_new) {
            if self.marks.len() == MARKS_MAX {
                self.marks.pop_front();
            }
            self.marks.push_back(Mark { at: now, ends, sent: None });
        }
        self.grown_bytes = 0;
    }

    /// The mark to trim to now: the oldest one, or the newest that is old enough if space is running out.
    fn due(&mut self, usage: Usage, now: Instant) -> Option<&Mark> {
        let mark = if usage.is_urgent() {
            self.marks.iter_mut().rfind(|mark| now - mark.at >= URGENT_AGE_MIN)
        } else {
            self.marks.front_mut().filter(|mark| usage.is_over_budget() && now - mark.at >= AGE_MIN)
        };
        let mark = mark.filter(|mark| mark.sent.is_none_or(|sent| now - sent >= RESEND))?;
        mark.sent = Some(now);
        Some(mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(7);
    const MIB: u64 = 1 << 20;

    /// Checks a changelog in which each change has 1 MiB, with a budget of 8 MiB. Returns the version to trim to.
    fn check(marks: &mut Marks, span: Range<u64>, now: Instant) -> Option<u64> {
        let usage = Usage { bytes: (span.end - span.start) * MIB, budget: 8 * MIB };
        let spans = vec![(SHARD, span)];
        if !marks.needs_spans(usage) {
            return None;
        }
        marks.set(&spans, now);
        marks.due(usage, now)?.trims(&spans).next().map(|(_, through)| through)
    }

    #[test]
    fn only_the_oldest_changes_go_and_only_above_the_budget() {
        let mut marks = Marks::default();
        let began = Instant::now();
        let mut floor = 0;
        for end in 1..200 {
            floor = check(&mut marks, floor..end, began + Duration::from_secs(end)).unwrap_or(floor);
            assert!((end.min(7)..=8).contains(&(end - floor)), "{floor}..{end}");
        }
    }

    #[test]
    fn a_change_outlasts_two_polls_of_a_node_without_a_replica() {
        let mut marks = Marks::default();
        let began = Instant::now();
        for polls in 0..=2 {
            assert_eq!(check(&mut marks, 0..64, began + feeds::TICK * polls), None);
        }
    }

    #[test]
    fn watchers_get_time_to_read_a_change_that_exceeds_the_budget() {
        for (end, age) in [(9, AGE_MIN), (64, URGENT_AGE_MIN)] {
            let mut marks = Marks::default();
            let began = Instant::now();
            let mut after = |time| check(&mut marks, 0..end, began + time);
            assert_eq!([Duration::ZERO, age / 2, age].map(&mut after), [None, None, Some(end)]);
            assert_eq!([age + RESEND / 2, age + RESEND].map(after), [None, Some(end)], "the trim was lost");
        }
    }
}
