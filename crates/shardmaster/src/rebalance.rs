//! Automatic rebalancing: proposes changes when the numbers of shards or the loads of the groups are uneven.
//! The plan is a pure function of measurements and runs outside of `apply`. Its result is an ordinary command
//! (the [rule](crate#rules) "latest map").
//!
//! Nothing is proposed while the cluster is unhealthy, and only one small change is made at a time. When
//! balancing by load, the busiest group makes the exchange with another group that brings the two loads
//! closest together: two shards are swapped, or one moves to a group with fewer shards. Shard counts that
//! differ by at most one therefore stay that way. Each step lowers the sum of squares of the loads, so the
//! process terminates.

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use paxos::ids::GroupId;

use crate::balance::{self, ShardPlacement};
use crate::command::{Command, Measure, Policy, ShardChange};
use crate::group::{Group, GroupState};
use crate::ids::ShardId;
use crate::master::Master;

/// Maximum number of shards in one proposal.
pub const SHARDS_PER_PLAN_MAX: usize = 4;

/// The measured load of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardLoad {
    /// The shard. Without a measurement its load counts as zero.
    pub shard: ShardId,
    /// Operations per second.
    pub ops_per_s: u64,
    /// Size in bytes. Among equally good choices the smaller shard moves.
    pub bytes: u64,
}

/// The health of the cluster, as measured by the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Groups without a leader.
    pub leaderless: Vec<GroupId>,
    /// Number of replicas that lag behind their leader or don't answer.
    pub lagging_replicas: u64,
    /// The 99th percentile of the clients' latency, in microseconds.
    pub p99_us: u64,
    /// The current time in ms, on any clock.
    pub now_ms: u64,
    /// The time of the last proposed change, on the same clock; `None` if there was none.
    pub last_change_ms: Option<u64>,
}

/// The part of the shardmaster's state that rebalancing needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct View {
    /// The desired and the actual group of each shard, indexed by shard.
    pub places: Vec<ShardPlacement>,
    /// The groups that may get shards, in ascending order.
    pub active: Vec<GroupId>,
    /// A group that is joining or leaving, if there is one.
    pub changing: Option<GroupId>,
    /// Number of shards that are moving or aren't at their desired group.
    pub moving: u64,
    /// Whether moves are paused.
    pub paused: bool,
}

/// Why no change is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoMoveReason {
    /// Automatic rebalancing is off.
    Off,
    /// Moves are paused.
    Paused,
    /// Fewer than two groups are active.
    FewGroups,
    /// A group is joining or leaving.
    GroupChanging(GroupId),
    /// This number of shards is still moving.
    Moving(u64),
    /// A group has no leader.
    Leaderless(GroupId),
    /// This number of replicas lags.
    Lagging(u64),
    /// The clients' latency is too high.
    Slow {
        /// The measured 99th percentile, in microseconds.
        p99_us: u64,
        /// The limit, in microseconds.
        max_us: u64,
    },
    /// The last change was too recent.
    Cooldown {
        /// The remaining time, in ms.
        left_ms: u64,
    },
    /// The shard counts differ by at most one.
    CountsEven,
    /// The load of every group is within the tolerance above the mean.
    LoadEven {
        /// The load of the busiest group above the mean, in percent.
        above_percent: u64,
    },
    /// The load is uneven, but no move or swap improves it noticeably.
    NoBetter {
        /// The busiest group.
        busiest: GroupId,
    },
}

/// The result of [`plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Swap two shards.
    Swap(ShardId, ShardId),
    /// Move shards to a group; at most [`SHARDS_PER_PLAN_MAX`].
    Move {
        /// The shards.
        shards: Vec<ShardId>,
        /// The group.
        to: GroupId,
    },
    /// No change, with the reason.
    Nothing(NoMoveReason),
}

impl Plan {
    /// The command to propose, if there is one.
    pub fn command(&self) -> Option<Command> {
        match self {
            Plan::Swap(a, b) => Some(Command::Swap { a: *a, b: *b }),
            Plan::Move { shards, to } => Some(Command::Move { shards: shards.clone(), to: *to }),
            Plan::Nothing(_) => None,
        }
    }
}

impl fmt::Display for NoMoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoMoveReason::Off => write!(f, "rebalancing is off"),
            NoMoveReason::Paused => write!(f, "moves are paused"),
            NoMoveReason::FewGroups => write!(f, "fewer than two groups are active"),
            NoMoveReason::GroupChanging(group) => write!(f, "group {} is joining or leaving", group.0),
            NoMoveReason::Moving(shards) => write!(f, "{shards} shards are moving"),
            NoMoveReason::Leaderless(group) => write!(f, "group {} has no leader", group.0),
            NoMoveReason::Lagging(replicas) => write!(f, "{replicas} replicas lag"),
            NoMoveReason::Slow { p99_us, max_us } => write!(f, "p99 is {p99_us} us, above {max_us} us"),
            NoMoveReason::Cooldown { left_ms } => {
                write!(f, "the cooldown after the last change ends in {left_ms} ms")
            }
            NoMoveReason::CountsEven => write!(f, "the groups' shard counts differ by at most one"),
            NoMoveReason::LoadEven { above_percent } => {
                write!(f, "the busiest group is {above_percent}% above the mean, within tolerance")
            }
            NoMoveReason::NoBetter { busiest } => {
                write!(f, "group {} is the busiest, and no swap would improve that noticeably", busiest.0)
            }
        }
    }
}

impl Master {
    /// The input for [`plan`] from this state, and the policy.
    pub fn rebalance_view(&self) -> (View, Policy) {
        let is_active = |group: &&Group| group.state == GroupState::Active;
        let view = View {
            places: self.placements(),
            active: self.groups.values().filter(is_active).map(|group| group.group_ref.group).collect(),
            changing: self.groups.values().find(|group| !is_active(group)).map(|group| group.group_ref.group),
            moving: (self.moves.len() + self.misplaced_shards().len()) as u64,
            paused: self.paused,
        };
        (view, self.policy)
    }
}

/// The change to propose now, or the reason why there is none.
pub fn plan(view: &View, loads: &[ShardLoad], health: &Health, policy: &Policy) -> Plan {
    if let Some(idle) = reason_not_to_move(view, health, policy) {
        return Plan::Nothing(idle);
    }
    match policy.measure {
        Measure::Off => Plan::Nothing(NoMoveReason::Off),
        Measure::Count => by_count(view),
        Measure::Load => by_load(view, loads, policy),
    }
}

fn reason_not_to_move(view: &View, health: &Health, policy: &Policy) -> Option<NoMoveReason> {
    if policy.measure == Measure::Off {
        return Some(NoMoveReason::Off);
    }
    if view.paused {
        return Some(NoMoveReason::Paused);
    }
    if let Some(group) = view.changing {
        return Some(NoMoveReason::GroupChanging(group));
    }
    if view.active.len() < 2 {
        return Some(NoMoveReason::FewGroups);
    }
    if view.moving > 0 {
        return Some(NoMoveReason::Moving(view.moving));
    }
    if let Some(group) = health.leaderless.iter().min() {
        return Some(NoMoveReason::Leaderless(*group));
    }
    if health.lagging_replicas > 0 {
        return Some(NoMoveReason::Lagging(health.lagging_replicas));
    }
    if health.p99_us > policy.p99_max_us {
        return Some(NoMoveReason::Slow { p99_us: health.p99_us, max_us: policy.p99_max_us });
    }
    let left_ms = health
        .last_change_ms
        .map_or(0, |last| last.saturating_add(policy.cooldown_ms).saturating_sub(health.now_ms));
    (left_ms > 0).then_some(NoMoveReason::Cooldown { left_ms })
}

fn by_count(view: &View) -> Plan {
    let changes = balance::even(&view.places, &view.active);
    let Some(ShardChange { to, .. }) = changes.first().copied() else {
        return Plan::Nothing(NoMoveReason::CountsEven);
    };
    let there = changes.iter().filter(|change| change.to == to).map(|change| change.shard);
    Plan::Move { shards: there.take(SHARDS_PER_PLAN_MAX).collect(), to }
}

/// A group with the measured loads of its shards.
#[derive(Debug)]
struct Loaded {
    group: GroupId,
    total: u64,
    shards: Vec<ShardLoad>,
}

fn loaded(view: &View, loads: &[ShardLoad]) -> Vec<Loaded> {
    let measured: BTreeMap<ShardId, ShardLoad> = loads.iter().map(|load| (load.shard, *load)).collect();
    let mut groups: BTreeMap<GroupId, Vec<ShardLoad>> =
        view.active.iter().map(|group| (*group, Vec::new())).collect();
    for (place, shard) in view.places.iter().zip((0..).map(ShardId)) {
        let load = measured.get(&shard).copied().unwrap_or(ShardLoad { shard, ops_per_s: 0, bytes: 0 });
        if let Some(shards) = groups.get_mut(&place.desired) {
            shards.push(load);
        }
    }
    let group = |(group, mut shards): (GroupId, Vec<ShardLoad>)| {
        shards.sort_by_key(|load| (load.ops_per_s, load.bytes, load.shard));
        let total = shards.iter().fold(0_u64, |sum, load| sum.saturating_add(load.ops_per_s));
        Loaded { group, total, shards }
    };
    groups.into_iter().map(group).collect()
}

fn by_load(view: &View, loads: &[ShardLoad], policy: &Policy) -> Plan {
    let mut groups = loaded(view, loads);
    groups.sort_by_key(|loaded| (loaded.total, std::cmp::Reverse(loaded.group)));
    let sum: u128 = groups.iter().map(|loaded| u128::from(loaded.total)).sum();
    let mean = u64::try_from(sum / groups.len().max(1) as u128).unwrap_or(u64::MAX);
    let Some(busiest) = groups.pop() else { return Plan::Nothing(NoMoveReason::FewGroups) };
    let above = u128::from(busiest.total.saturating_sub(mean)) * 100 / u128::from(mean.max(1));
    let above_percent = u64::try_from(above).unwrap_or(u64::MAX);
    if above_percent <= u64::from(policy.tolerance_percent) {
        return Plan::Nothing(NoMoveReason::LoadEven { above_percent });
    }
    let found = groups.iter().find_map(|idler| plan_load_move(&busiest, idler, mean));
    found.unwrap_or(Plan::Nothing(NoMoveReason::NoBetter { busiest: busiest.group }))
}

/// The change that brings the loads of two groups closest together, if it improves them by at least 1 % of
/// the mean.
fn plan_load_move(busiest: &Loaded, idler: &Loaded, mean: u64) -> Option<Plan> {
    let gap = busiest.total.checked_sub(idler.total)?;
    let noticeable = (mean / 100).max(1);
    // `over` is the load that changes sides. The closer it is to half the gap, the more even the two groups
    // become.
    let candidate = |over: u64, bytes: u64, plan: Plan| {
        let gain = over.min(gap.checked_sub(over)?);
        (gain >= noticeable).then_some((std::cmp::Reverse(gain), bytes, plan))
    };
    let swaps = busiest.shards.iter().flat_map(|given| {
        let least = given.ops_per_s.saturating_sub(gap / 2);
        let at = idler.shards.partition_point(|taken| taken.ops_per_s < least);
        let near = at.saturating_sub(1)..(at + 2).min(idler.shards.len());
        idler.shards[near].iter().filter_map(move |taken| {
            let over = given.ops_per_s.checked_sub(taken.ops_per_s)?;
            candidate(over, given.bytes.saturating_add(taken.bytes), Plan::Swap(given.shard, taken.shard))
        })
    });
    let may_give = busiest.shards.len() > idler.shards.len();
    let moves = busiest.shards.iter().filter(|_| may_give).filter_map(|given| {
        let plan = Plan::Move { shards: vec![given.shard], to: idler.group };
        candidate(given.ops_per_s, given.bytes, plan)
    });
    moves.chain(swaps).min_by_key(|(gain, bytes, _)| (*gain, *bytes)).map(|(_, _, plan)| plan)
}
