//! The rules of log time that let a retry get its stored reply (P10, ADR 66). A retry fails only if a broken rule meets a
//! lost reply and a sweep, so the rules fail much sooner than a call.
//!
//! - The cluster time gains at most two minutes on real time.
//! - A group logs the time while it is idle.

use std::collections::BTreeMap;
use std::time::Duration;

use paxos::invariants::Violation;
use paxos::message::{Entry, Payload};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::BatchView;
use shardmaster::ids::GroupRef;
use tokio::time::Instant;

use super::{Checker, violation};
use crate::observation::Observation;

/// Maximum gain of the cluster time on real time, in ms.
const GAIN_MS_MAX: u64 = 120_000;
/// A skip of this length makes an empty batch due.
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
    /// For each group with shards, the number of skips since its last entry or the last fault.
    idle_skips: BTreeMap<GroupRef, u32>,
    disturbed_until: Instant,
}

impl Default for LogTimeRules {
    fn default() -> LogTimeRules {
        let now = Instant::now();
        LogTimeRules {
            cluster_time: 0,
            limit: Duration::from_millis(GAIN_MS_MAX),
            limited_at: now,
            idle_skips: BTreeMap::new(),
            disturbed_until: now,
        }
    }
}

impl Checker for LogTimeRules {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Chosen { group, entry, .. } => {
                return self.on_chosen(group, time_of(entry).unwrap_or(0));
            }
            Observation::Stored { group, store } => {
                self.idle_skips.remove(&group);
                self.idle_skips.extend(store.shards().next().map(|_| (group, 0)));
            }
            Observation::Skipped { by } => return self.on_skipped(by),
            Observation::Jumped { by } => self.limit += by,
            Observation::Disturbed | Observation::Crashed { .. } => {
                self.disturbed_until = Instant::now() + RECOVERY
            }
            _ => {}
        }
        Ok(())
    }
}

impl LogTimeRules {
    fn on_chosen(&mut self, group: GroupRef, time: u64) -> Result<(), Violation> {
        // A clock may be fast by one percent, and times are rounded to ms.
        self.limit += self.limited_at.elapsed() * 101 / 100;
        self.limited_at = Instant::now();
        self.limit = self.limit.min(Duration::from_millis(self.cluster_time + GAIN_MS_MAX));
        if Duration::from_millis(time) > self.limit + Duration::from_secs(1) {
            let LogTimeRules { cluster_time, limit, .. } = self;
            return violation(
                "P10",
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
        for (group, skips) in &mut self.idle_skips {
            *skips = if Instant::now() < self.disturbed_until { 0 } else { *skips + 1 };
            if *skips > IDLE_SKIPS_MAX {
                return violation("P10", format!("{group} has logged no time for {skips} minutes or more"));
            }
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
    use super::*;
    use crate::checkers::fixture::{at, property};

    #[tokio::test(start_paused = true)]
    async fn log_time_may_not_make_up_for_an_outage() {
        let mut rules = LogTimeRules::default();
        rules.on_skipped(60 * MINUTE).unwrap();
        assert_eq!(property(&rules.on_chosen(at(1).group, GAIN_MS_MAX)), None);
        assert_eq!(property(&rules.on_chosen(at(1).group, 2 * GAIN_MS_MAX)), Some("P10"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_logs_no_time_is_noticed() {
        let mut rules = LogTimeRules::default();
        rules.idle_skips.insert(at(1).group, IDLE_SKIPS_MAX - 1);
        assert_eq!(property(&rules.on_skipped(MINUTE)), None);
        assert_eq!(property(&rules.on_skipped(MINUTE)), Some("P10"));
    }
}
