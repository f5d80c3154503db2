//! The rules of log time on which P9 rests for writes that nodes stamp (ADR 66). A retry runs twice only if a broken
//! rule meets a lost reply and a sweep, so the rules fail much sooner than P9 itself.
//!
//! - The cluster time gains at most two minutes on real time.
//! - A group logs the time while it is idle.
//! - A timestamp is less than seven minutes behind the cluster time at which its node confirmed it. Under faults, the
//!   node may reach only the group that lags most.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore::command::{Reply, ShardId};
use kvstore::store::Store;
use paxos::invariants::Violation;
use paxos::message::{Entry, Payload};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::BatchView;
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::GroupRef;
use tokio::time::Instant;

use super::{Checker, violation};
use crate::observation::{At, Observation};

/// Maximum gain of the cluster time on real time, in ms.
const GAIN_MS_MAX: u64 = 120_000;
/// Maximum amount by which a timestamp is rounded down, in ms.
const ROUNDING_MS_MAX: u64 = 420_000;
/// A skip of this length ends all confirmations, and makes an empty batch due.
const MINUTE: Duration = Duration::from_secs(60);
/// Maximum number of skips without a fault in which a group logs nothing. Each skip may cause an election.
const IDLE_SKIPS_MAX: u32 = 20;
/// Time after a fault in which nodes restart and connect again.
const RECOVERY: Duration = Duration::from_secs(1);

/// The checker of log time. All times without a type are in ms.
pub struct LogTimeRules {
    cluster_time: u64,
    /// The highest cluster time that the first rule allowed at `limited_at`.
    limit: Duration,
    limited_at: Instant,
    /// The log time that each replica has applied.
    applied: BTreeMap<At, u64>,
    /// For each group with shards, the number of skips since its last entry or the last fault.
    idle_skips: BTreeMap<GroupRef, u32>,
    disturbed_until: Instant,
    floor: Floor,
    /// The writes that haven't run yet, each with the floor at its first try.
    sent: BTreeMap<RequestId, Floor>,
    /// The writes that the last entry has executed.
    executed: Vec<(RequestId, ShardId, Floor)>,
    shortfalls: BTreeMap<RequestId, u64>,
}

/// The log times that every confirmation after a skip finds.
#[derive(Clone, Copy)]
struct Floor {
    at: Instant,
    /// A quorum read finds this time in any group with shards.
    lowest: u64,
    /// A poll finds this time, because all replicas of some group have applied it.
    highest: u64,
}

impl Default for LogTimeRules {
    fn default() -> LogTimeRules {
        let now = Instant::now();
        LogTimeRules {
            cluster_time: 0,
            limit: Duration::from_millis(GAIN_MS_MAX),
            limited_at: now,
            applied: BTreeMap::new(),
            idle_skips: BTreeMap::new(),
            disturbed_until: now,
            floor: Floor { at: now, lowest: 0, highest: 0 },
            sent: BTreeMap::new(),
            executed: Vec::new(),
            shortfalls: BTreeMap::new(),
        }
    }
}

impl Checker for LogTimeRules {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Chosen { group, entry, .. } => {
                return self.on_chosen(group, time_of(entry).unwrap_or(0));
            }
            Observation::Stored { group, store } => return self.on_stored(group, store),
            Observation::Skipped { by } => return self.on_skipped(by),
            Observation::Jumped { by } => self.limit += by,
            Observation::Disturbed | Observation::Crashed { .. } => {
                self.disturbed_until = Instant::now() + RECOVERY
            }
            Observation::Applied { at, entries, .. } => {
                self.applied.extend(
                    entries.iter().filter_map(|(_, entry)| time_of(entry)).max().map(|time| (at, time)),
                );
            }
            Observation::Left { at, .. } => {
                self.applied.remove(&at);
            }
            Observation::SentUnstamped { id } => {
                self.sent.insert(id, self.floor);
            }
            Observation::Answered { id, shard, reply, .. } if !matches!(reply, Reply::Refused(_)) => {
                self.executed.extend(self.sent.remove(&id).map(|floor| (id, shard, floor)));
            }
            _ => {}
        }
        Ok(())
    }
}

impl LogTimeRules {
    /// The part of its time for retries that a write has lost, because faults hid the cluster time from its node.
    pub(super) fn shortfall(&self, id: RequestId) -> Duration {
        Duration::from_millis(self.shortfalls.get(&id).copied().unwrap_or(0))
    }

    fn on_chosen(&mut self, group: GroupRef, time: u64) -> Result<(), Violation> {
        // A clock may be fast by one percent, and times are rounded to ms.
        self.limit += self.limited_at.elapsed() * 101 / 100;
        self.limited_at = Instant::now();
        self.limit = self.limit.min(Duration::from_millis(self.cluster_time + GAIN_MS_MAX));
        if Duration::from_millis(time) > self.limit + Duration::from_secs(1) {
            let LogTimeRules { cluster_time, limit, .. } = self;
            return violation(
                "P9",
                format!("{group} raises the cluster time from {cluster_time} to {time} ms, beyond {limit:?}"),
            );
        }
        self.cluster_time = self.cluster_time.max(time);
        Ok(())
    }

    fn on_skipped(&mut self, by: Duration) -> Result<(), Violation> {
        self.limit += by;
        if by < MINUTE {
            return Ok(());
        }
        let times =
            |group| self.applied.iter().filter(move |(at, _)| at.group == group).map(|(_, time)| *time);
        let lowest = self.idle_skips.keys().map(|group| times(*group).max().unwrap_or(0)).min().unwrap_or(0);
        let highest = self.applied.keys().filter_map(|at| times(at.group).min()).fold(lowest, u64::max);
        self.floor = Floor { at: Instant::now(), lowest, highest };
        for (group, skips) in &mut self.idle_skips {
            *skips = if Instant::now() < self.disturbed_until { 0 } else { *skips + 1 };
            if *skips > IDLE_SKIPS_MAX {
                return violation("P9", format!("{group} has logged no time for {skips} minutes or more"));
            }
        }
        Ok(())
    }

    fn on_stored(&mut self, group: GroupRef, store: &Store) -> Result<(), Violation> {
        self.idle_skips.remove(&group);
        self.idle_skips.extend(store.shards().next().map(|_| (group, 0)));
        for (id, shard, floor) in std::mem::take(&mut self.executed) {
            if let Some((_, row)) = store.copy_sessions(shard).find(|(client, _)| *client == id.client) {
                self.check_stamp(id, row.newest_sent_at.0, floor)?;
            }
        }
        Ok(())
    }

    fn check_stamp(&mut self, id: RequestId, stamp: u64, floor: Floor) -> Result<(), Violation> {
        let is_disturbed = floor.at < self.disturbed_until;
        let known = if is_disturbed { floor.lowest } else { floor.highest };
        if stamp + ROUNDING_MS_MAX < known {
            return violation(
                "P9",
                format!("{id:?} was first sent after log time {known}, but has the timestamp {stamp}"),
            );
        }
        if is_disturbed {
            self.shortfalls.insert(id, self.cluster_time.saturating_sub(stamp + ROUNDING_MS_MAX));
        }
        Ok(())
    }
}

fn time_of(entry: &Entry<Payload>) -> Option<u64> {
    let Entry::Batch(Payload(batch)) = entry else { return None };
    // A batch with a piece of a long request has a time, too.
    BatchView::new(&BatchedStateMachine::new(()).whole(batch)).ok().map(|view| view.time.0)
}

#[cfg(test)]
mod tests {
    use paxos::ids::{ClientId, Sequence};

    use super::*;
    use crate::checkers::fixture::{at, property};

    #[tokio::test(start_paused = true)]
    async fn log_time_may_not_make_up_for_an_outage() {
        let mut rules = LogTimeRules::default();
        rules.on_skipped(60 * MINUTE).unwrap();
        assert_eq!(property(&rules.on_chosen(at(1).group, GAIN_MS_MAX)), None);
        assert_eq!(property(&rules.on_chosen(at(1).group, 2 * GAIN_MS_MAX)), Some("P9"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_logs_no_time_is_noticed() {
        let mut rules = LogTimeRules::default();
        rules.idle_skips.insert(at(1).group, IDLE_SKIPS_MAX - 1);
        assert_eq!(property(&rules.on_skipped(MINUTE)), None);
        assert_eq!(property(&rules.on_skipped(MINUTE)), Some("P9"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_faults_excuse_the_timestamp_of_a_lagging_group() {
        let mut rules = LogTimeRules { cluster_time: 1_080_000, ..LogTimeRules::default() };
        let id = RequestId { client: ClientId(1), sequence: Sequence(1) };
        let floor = Floor { at: Instant::now(), lowest: 600_000, highest: 1_080_000 };
        assert_eq!(property(&rules.check_stamp(id, 600_000, floor)), Some("P9"));
        rules.observe(&Observation::Disturbed).unwrap();
        assert_eq!(property(&rules.check_stamp(id, 600_000, floor)), None);
        assert_eq!(rules.shortfall(id), MINUTE);
        assert_eq!(property(&rules.check_stamp(id, 0, floor)), Some("P9"));
    }
}
