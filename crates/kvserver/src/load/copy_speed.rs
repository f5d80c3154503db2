//! Regulates and measures the speed at which the groups led by this node copy shards. Each group has its own pacer, so a
//! slow group doesn't hold up the others.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore::pacer::Pacer;
use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use tokio::time::Instant;
use wire::v1;

/// Maximum number of chunks in flight that the pacer allows for. With this window it delays nothing.
const WINDOW_MAX: f64 = 8.0;
/// Size of a chunk that counts as a full batch, in bytes.
const BATCH_BYTES: f64 = 65_536.0;
/// Interval between two polls of the nodes that take part in a move.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of slots by which a healthy follower lags.
const LAG_SLOTS_MAX: u64 = 256;
/// Number of client calls assumed until they can be counted. So a move begins slowly.
const ASSUMED_CALLS: u64 = 24;
/// Time after which a reason to wait no longer counts, and the weight of a chunk in the rate has halved.
const RECENT: Duration = Duration::from_secs(1);
/// Time without a step after which the next move begins anew.
const FORGET_AFTER: Duration = Duration::from_secs(5);

/// The speeds of all groups that copy shards.
#[derive(Default)]
pub(crate) struct CopySpeeds(Mutex<BTreeMap<GroupId, CopySpeed>>);

impl CopySpeeds {
    /// Runs a function on the speed of a group.
    pub(crate) fn of<T>(&self, group: GroupId, change: impl FnOnce(&mut CopySpeed) -> T) -> T {
        let mut all = self.0.lock();
        all.retain(|_, speed| speed.is_current());
        let speed = all.entry(group).or_insert_with(CopySpeed::new);
        speed.used = Instant::now();
        change(speed)
    }

    /// The rates of these groups, if they have copied recently or wait for memory.
    pub(crate) fn rates(&self, groups: &[GroupId]) -> Vec<v1::CopyRate> {
        let mut all = self.0.lock();
        all.retain(|group, speed| groups.contains(group) && speed.is_current());
        all.iter_mut().map(|(group, speed)| speed.rate(*group)).collect()
    }
}

/// The speed of one group.
pub(crate) struct CopySpeed {
    began: Instant,
    used: Instant,
    pacer: Pacer,
    /// Time of the last poll, by source group.
    polled: BTreeMap<GroupId, Instant>,
    /// The counters of client calls at the last poll.
    calls: BTreeMap<NodeId, u64>,
    /// The end of the applied slots of each group at the last poll.
    ends: BTreeMap<GroupId, u64>,
    /// Until when a follower counts as lagging, `limits.copy_rate` as reached, and the pacer as delaying chunks.
    lags_until: Instant,
    capped_until: Instant,
    paced_until: Instant,
    /// Until when a shard counts as waiting for memory, and the group as copying other shards.
    lacks_memory_until: Instant,
    copies_until: Instant,
    /// Bytes and items copied, with exponentially decaying weights, and the time of these sums.
    copied: [f64; 2],
    summed: Instant,
}

impl CopySpeed {
    fn new() -> CopySpeed {
        let now = Instant::now();
        let mut pacer = Pacer::new(WINDOW_MAX);
        pacer.on_other_calls(ASSUMED_CALLS, Duration::ZERO);
        CopySpeed {
            began: now,
            used: now,
            pacer,
            polled: BTreeMap::new(),
            calls: BTreeMap::new(),
            ends: BTreeMap::new(),
            lags_until: now,
            capped_until: now,
            paced_until: now,
            lacks_memory_until: now,
            copies_until: now,
            copied: [0.0; 2],
            summed: now,
        }
    }

    fn is_current(&self) -> bool {
        self.used.elapsed() < FORGET_AFTER || self.lacks_memory_until > Instant::now()
    }

    /// Records that a shard doesn't fit into the memory of a node, and is tried again after `retry`.
    pub(crate) fn on_no_room(&mut self, retry: Duration) {
        self.lacks_memory_until = Instant::now() + retry + RECENT;
    }

    /// Whether the members of this group and of a source should be polled now.
    pub(crate) fn begin_poll(&mut self, source: GroupId) -> bool {
        let is_due = self.polled.get(&source).is_none_or(|last| last.elapsed() >= POLL_INTERVAL);
        if is_due {
            self.polled.insert(source, Instant::now());
        }
        is_due
    }

    /// Takes the loads of the members of `groups`. A node that doesn't answer can't be helped by waiting, and has no effect.
    pub(crate) fn on_loads(
        &mut self,
        groups: [GroupId; 2],
        loads: &[(NodeId, v1::LoadResponse)],
        jitter: f64,
    ) {
        let calls = loads.iter().filter_map(|(node, load)| {
            let total = load.client_calls?;
            Some(total.saturating_sub(self.calls.insert(*node, total).unwrap_or(total)))
        });
        self.pacer.on_other_calls(calls.fold(0, u64::saturating_add), self.began.elapsed());
        let lag = |group: &GroupId| {
            let replicas = loads.iter().flat_map(|(_, load)| &load.groups);
            let ends = replicas.filter(|replica| replica.group == group.0).map(|replica| replica.applied_end);
            // The nodes answer at different times, so a follower is compared with the previous poll.
            let before = self.ends.insert(*group, ends.clone().max()?)?;
            before.checked_sub(ends.min()?)
        };
        if groups.iter().filter_map(lag).max() > Some(LAG_SLOTS_MAX) {
            self.lags_until = Instant::now() + RECENT;
            self.pacer.back_off(self.began.elapsed(), jitter);
        }
    }

    /// Whether no client and no limit slows the copy down.
    pub(crate) fn is_unlimited(&self) -> bool {
        !self.pacer.is_shared() && self.pacer.window() >= WINDOW_MAX && self.capped_until <= Instant::now()
    }

    /// Returns the pause before a chunk. `capped` is the pause that `limits.copy_rate` requires, and `paced_bytes` the size of
    /// the chunk, unless the pacer mustn't delay it.
    pub(crate) fn pause(&mut self, capped: Duration, paced_bytes: Option<u64>) -> Duration {
        let now = self.began.elapsed();
        let mut paced = Duration::ZERO;
        if let Some(bytes) = paced_bytes {
            paced = self.pacer.next_start().saturating_sub(now);
            self.pacer.on_send(bytes as f64 / BATCH_BYTES, now);
        }
        if capped > paced {
            self.capped_until = Instant::now() + capped + RECENT;
        } else if !paced.is_zero() {
            self.paced_until = Instant::now() + paced + RECENT;
        }
        capped.max(paced)
    }

    /// Records a chunk that was submitted at `sent`, and is now applied.
    pub(crate) fn on_applied(&mut self, bytes: u64, items: usize, sent: Instant, jitter: f64) {
        self.decay();
        self.copies_until = Instant::now() + RECENT;
        self.copied[0] += bytes as f64;
        self.copied[1] += items as f64;
        // While a follower lags, no reply lets the window grow.
        let size = if self.lags_until > Instant::now() { 0.0 } else { bytes as f64 / BATCH_BYTES };
        self.pacer.on_reply(size, sent - self.began, self.began.elapsed(), jitter);
    }

    fn decay(&mut self) {
        let weight = weight_after(std::mem::replace(&mut self.summed, Instant::now()).elapsed());
        self.copied = self.copied.map(|sum| sum * weight);
    }

    fn rate(&mut self, group: GroupId) -> v1::CopyRate {
        self.decay();
        // The integral of the weights.
        let seconds =
            (1.0 - weight_after(self.began.elapsed())) * RECENT.as_secs_f64() / std::f64::consts::LN_2;
        let [bytes_per_s, items_per_s] = self.copied.map(|sum| (sum / seconds.max(0.01)).round() as u64);
        let now = Instant::now();
        if self.lacks_memory_until > now && self.copies_until.max(self.capped_until) <= now {
            return v1::CopyRate { group: group.0, limited_by: "memory".into(), ..v1::CopyRate::default() };
        }
        let limited_by = if self.capped_until > now.max(self.paced_until) {
            "copy_rate"
        } else if self.lags_until > now {
            "follower_lag"
        } else if self.paced_until > now && self.pacer.window() < WINDOW_MAX {
            "commit_latency"
        } else {
            "round_trips"
        };
        v1::CopyRate {
            group: group.0,
            bytes_per_s,
            items_per_s,
            limited_by: limited_by.into(),
            seconds_left: None,
        }
    }
}

fn weight_after(time: Duration) -> f64 {
    (-time.div_duration_f64(RECENT)).exp2()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

    /// Copies for 20 s, one chunk at a time. A commit takes 10 ms.
    async fn copy(speed: &mut CopySpeed, lag_at_source: u64, capped_ms: u64) -> (u64, String) {
        let load = |node, applied_end| {
            let groups = vec![v1::GroupHealth { group: 2, applied_end, ..Default::default() }];
            (NodeId(node), v1::LoadResponse { groups, client_calls: Some(1000), ..Default::default() })
        };
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(20) {
            if speed.begin_poll(GROUPS[1]) {
                speed.on_loads(GROUPS, &[load(1, lag_at_source), load(2, 0)], 0.5);
            }
            sleep(speed.pause(Duration::from_millis(capped_ms), Some(65_536))).await;
            let sent = Instant::now();
            sleep(Duration::from_millis(10)).await;
            speed.on_applied(65_536, 1, sent, 0.5);
        }
        let rate = speed.rate(GROUPS[0]);
        (rate.items_per_s, rate.limited_by)
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_slows_down_while_a_follower_lags_and_names_its_limit() {
        let speed = &mut CopySpeed::new();
        assert_eq!(copy(speed, LAG_SLOTS_MAX, 0).await, (100, "round_trips".into()));
        assert_eq!(copy(speed, LAG_SLOTS_MAX + 1, 0).await, (13, "follower_lag".into()));
        assert_eq!(copy(speed, 0, 0).await, (100, "round_trips".into()));
        assert_eq!(copy(speed, 0, 40).await, (20, "copy_rate".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_the_reported_limit_until_copying_resumes() {
        let speeds = CopySpeeds::default();
        let limits = || Vec::from_iter(speeds.rates(&GROUPS).into_iter().map(|rate| rate.limited_by));
        speeds.of(GROUPS[0], |speed| speed.on_no_room(FORGET_AFTER));
        sleep(FORGET_AFTER).await;
        assert_eq!(limits(), ["memory"]);
        speeds.of(GROUPS[0], |speed| speed.on_applied(1, 1, Instant::now(), 0.5));
        assert_eq!(limits(), ["round_trips"]);
    }
}
