//! Describes a run as data: the cluster, its network, the faults with their times, shard moves, and the
//! operations of each client. A plan has a text form with one event per line (`text`), or is generated from a
//! seed ([`draw`]).

mod call;
mod draw;
mod resources;
mod text;

use std::collections::BTreeMap;
use std::ops::Range;

use kvstore::query::WatchedKeys;

pub use call::{Call, CallOp, Caller};
pub use draw::draw;
pub(crate) use draw::draw_target;
pub use resources::{Load, Resources, STATE_LIMIT, Speeds, StateLimit};
pub use text::PlanError;

/// Time between two skips of [`Action::Skip`], in ms. An idle leader notices a skip and logs it in this time.
pub const SKIP_INTERVAL_MS: u64 = 150;
/// Maximum time for which a call may fail while the same faults last, in ms (P24).
pub const PROBE_BOUND_MS: u64 = 6_000;
/// Maximum time for which [`Action::Lose`] and [`Action::InMove`] wait for their moment, in ms.
pub const DEFERRAL_MS_MAX: u64 = 2_000;
/// Maximum time after a fault until its nodes and groups serve again, in ms.
const RECOVERY_MS: u64 = 2_000;

/// A run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Decides everything that the plan leaves open, such as delays, which messages are lost, and what a
    /// crash leaves on a disk.
    pub seed: u64,
    /// The initial cluster.
    pub shape: Shape,
    /// The members that groups get before the first event, or with which they join. Other groups keep their members, or
    /// join on all nodes.
    pub places: BTreeMap<u32, Vec<u32>>,
    /// The network until the calm.
    pub network: Network,
    /// When nodes trim their logs.
    pub log: Log,
    /// Timeout of a client's operation, over all attempts, in ms. The text form calls it `patience`.
    pub timeout_ms: u64,
    /// When all faults end, in ms. P10 applies from then on.
    pub calm_ms: u64,
    /// Whether the cluster is mirrored to a second one. The seed decides the switchovers.
    pub is_mirrored: bool,
    /// The second cluster and its faults. If a mirrored plan has none, they are generated from the seed.
    pub target: Option<Box<Plan>>,
    /// Whether the cluster keeps the formats of the previous release.
    pub is_held: bool,
    /// Whether further clients run transactions with more than 4,096 keys.
    pub has_large_transactions: bool,
    /// Whether further clients scan, count and run functions on one range.
    pub has_ranges: bool,
    /// Whether further clients stand for an election, and cache the keys that its winner writes.
    pub has_caches: bool,
    /// If set, further clients write into tenants with small storage limits, one of them with this number of keys. The
    /// keys of all other clients get limits that they don't reach.
    pub keys_max: Option<u64>,
    /// If set, the keys of all clients belong to tenants with this rate of reads and of writes, per second.
    pub rate: Option<u64>,
    /// The speeds and limits of the cluster.
    pub resources: Resources,
    /// Writes that follow when the cluster has come to rest. A plan with a mirror ignores them.
    pub load: Option<Load>,
    /// Whether hours pass after all clients have left, until only data remains (P22). A plan with a mirror ignores it.
    pub ends_with_night: bool,
    /// The time in which probes begin, in ms. They must succeed while faults last (P24).
    pub probes_ms: Option<Range<u64>>,
    /// The events, by time.
    pub events: Vec<Event>,
    /// The steps of each client, in order.
    pub clients: BTreeMap<u32, Vec<Step>>,
    /// The calls of programs without the Rust client.
    pub calls: Vec<Call>,
}

/// The initial cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Number of nodes. Each begins with a replica of every group.
    pub nodes: u32,
    /// Number of groups of shards.
    pub groups: u16,
    /// Number of shards.
    pub shards: u16,
    /// Number of further nodes. They join the cluster and have no replica at first.
    pub spares: u32,
}

/// The network between nodes. Shares of messages are in percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Network {
    /// Minimum and maximum delay of a message, in µs.
    pub delay_us: (u64, u64),
    /// Share of messages that are lost.
    pub lost: u64,
    /// Share of messages that arrive twice.
    pub doubled: u64,
    /// Share of messages that later ones overtake.
    pub reordered: u64,
}

/// When a node trims its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// Size of the entries kept in memory for lagging replicas, in bytes. A replica that lags further needs a
    /// snapshot.
    pub keep_bytes: u64,
    /// Size of the log on disk at which a checkpoint is due, in bytes.
    pub checkpoint_bytes: u64,
}

/// An event of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// Its time, in ms since the cluster was ready.
    pub at_ms: u64,
    /// The action.
    pub action: Action,
    /// Duration of a fault, in ms. Without it, the fault lasts until the calm.
    pub lasts_ms: Option<u64>,
}

/// A node, either fixed or determined when the event happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The node with this id.
    Node(u32),
    /// The current leader of this group, or node 1 if there is none.
    Leader(u32),
    /// The current members of this group, or the nodes on which it will join. Only actions with a list of nodes take it.
    Group(u32),
    /// The machine of all clients. Only [`Action::Drop`] takes it.
    Clients,
}

/// The action of an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Nodes crash. Unsynced data may be lost or torn. They restart when the fault ends.
    Crash(Vec<Target>),
    /// A node is paused while its clock keeps running.
    Pause(Target),
    /// The nodes of the two sides can't communicate.
    Cut(Vec<u32>, Vec<u32>),
    /// Nothing passes between the two sides, but no connection breaks, as behind a packet filter.
    Drop(Vec<Target>, Vec<Target>),
    /// Messages in one direction are lost.
    OneWay {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// Messages in one direction are held back, and arrive when the fault ends.
    Clog {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// Messages between two nodes take longer.
    Slow {
        /// One of the nodes.
        a: u32,
        /// The other node.
        b: u32,
        /// The additional delay, in ms.
        delay_ms: u64,
    },
    /// A node ends each time it reaches this step of a transaction, and restarts.
    CrashAt(Target, String),
    /// A node's disk accepts operations but completes none.
    Stall(Target),
    /// The next sync of a node fails, if there is one before the fault ends. This ends the node, and it
    /// restarts.
    FailSync(Target),
    /// A node's disk is full.
    Fill(Target),
    /// A node's clock is fast by this number of parts per million, or slow if it is negative.
    Drift(Target, i64),
    /// A node's clock jumps forward by this time, in ms. Reads by lease may then be stale.
    Jump(Target, u64),
    /// The clocks of all nodes skip this time, in ms. With a duration, they do so every [`SKIP_INTERVAL_MS`].
    Skip(u64),
    /// A shard moves to a group.
    Move {
        /// The shard.
        shard: u16,
        /// The group.
        to: u32,
    },
    /// A group joins and gets its share of the shards.
    Join(u32),
    /// A group leaves.
    Leave(u32),
    /// A group gets these members.
    Members(u32, Vec<u32>),
    /// A node is replaced in all groups.
    Replace {
        /// The node that is removed for good.
        old: u32,
        /// The node that takes its place.
        new: u32,
    },
    /// A node is removed for good, and the cluster chooses other nodes for its replicas.
    Remove(u32),
    /// Nodes crash as soon as the shardmaster and all shards have a majority without them. They stay down after the calm,
    /// and an operator repairs the cluster (P25). They return instead if that condition doesn't hold then.
    Lose(Vec<Target>),
    /// The action waits until a shard moves.
    InMove(Box<Action>),
    /// Nodes crash, and restart at other addresses when the fault ends. The configurations of all nodes are rewritten.
    Relocate {
        /// The nodes.
        nodes: Vec<u32>,
        /// Whether each node gets the address of the next one, instead of a new one.
        rotates: bool,
    },
    /// Until the calm, each checkpoint takes between half of this time and all of it, in ms.
    SlowCheckpoints(u64),
    /// All current faults end.
    Heal,
    /// A node's disk is copied now. After the last fault, the node is started from this copy.
    Restore(Target),
}

impl Action {
    /// Whether the action is a request to the shardmaster.
    fn is_order(&self) -> bool {
        matches!(
            self,
            Action::Move { .. }
                | Action::Join(_)
                | Action::Leave(_)
                | Action::Members(..)
                | Action::Replace { .. }
                | Action::Remove(_)
        )
    }

    /// The node that the action asks the shardmaster to remove.
    pub(crate) fn removed_node(&self) -> Option<u32> {
        match self {
            Action::Replace { old: node, .. } | Action::Remove(node) => Some(*node),
            _ => None,
        }
    }

    /// Whether the effect of the action on nodes outlasts the calm.
    fn is_permanent(&self) -> bool {
        matches!(self.inner(), Action::Lose(_) | Action::Relocate { .. })
    }

    /// The action without [`Action::InMove`].
    pub(crate) fn inner(&self) -> &Action {
        match self {
            Action::InMove(action) => action,
            action => action,
        }
    }

    /// Whether the action is a fault that stays in force.
    fn lasts(&self) -> bool {
        !(self.is_order()
            || matches!(
                self,
                Action::Jump(..)
                    | Action::Skip(_)
                    | Action::Restore(_)
                    | Action::Heal
                    | Action::SlowCheckpoints(_)
            ))
    }
}

/// A step of a client. Each written value is unique, so that the history shows which operation wrote it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Waits, in ms.
    Wait(u64),
    /// Reads a key. The leader asks a quorum.
    Get(String),
    /// Reads a key. The leader relies on its lease.
    GetLeased(String),
    /// Sets a key.
    Put(String),
    /// Sets a key to a value of this size, in bytes.
    PutLarge(String, u64),
    /// Appends to a key.
    Append(String),
    /// Deletes a key.
    Delete(String),
    /// Sets a key if it doesn't exist.
    Create(String),
    /// Increments a counter.
    Incr(String, i64),
    /// Moves an amount from one counter to another in a transaction.
    Transfer(String, String, i64),
    /// Runs this number of transactions at once, on a few keys that all bursts share. The second number is the seed
    /// that chooses them.
    Burst(u8, u64),
    /// Like `Burst`, and meanwhile reads several of its keys at a time, without transactions.
    ReadBurst(u8, u64),
    /// Swaps the values of two keys in a transaction.
    Swap(String, String),
    /// Reads several keys in a transaction.
    Look(Vec<String>),
    /// Sends independent steps in one call of `Kv.Batch`.
    Together(Vec<Step>),
    /// Sets this number of keys with a prefix in one request, as an import does.
    PutBatch(String, u64),
    /// Deletes these keys in one request.
    DeleteBatch(String, u64),
    /// Sets a key that expires after this time, in ms, and reads it until it is gone. No other step may use the
    /// key.
    Lend(String, u64),
    /// Like `Lend`, but renews the key once, shortly before it expires.
    Renew(String, u64),
    /// Like `Lend`, but overwrites the key in a transaction that compares and keeps its deadline. The last number is
    /// that of the other keys in the transaction.
    Keep(String, u64, u64),
    /// Takes a lock, and holds it for this time, in ms, unless it is lost before. No other kind of step may use the key.
    Hold(String, u64),
    /// Takes a lock, is paused for this time, in ms, and then writes with the token of the lock.
    Nap(String, u64),
    /// Watches keys in the background. If the client's last watch was the same, it resumes from its cursor.
    Watch(Watching),
    /// Kills the client's watch.
    Unwatch,
    /// Takes a snapshot of the cluster, and reads it after this time, in ms.
    Snapshot(u64),
    /// Takes a backup. After the run, the last backup is restored into a cluster with one more group, which suffers
    /// the same faults.
    Backup,
}

impl Step {
    /// Whether the step may be a part of [`Step::Together`].
    fn fits_into_batch(&self) -> bool {
        matches!(
            self,
            Step::Get(_)
                | Step::Put(_)
                | Step::Append(_)
                | Step::Delete(_)
                | Step::Incr(..)
                | Step::Transfer(..)
        )
    }
}

/// The options of a client's watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watching {
    /// The keys.
    pub keys: WatchedKeys,
    /// Whether the watch begins with all keys that exist, instead of the next change.
    pub from_start: bool,
    /// Whether it reports previous values.
    pub previous: bool,
}

impl Plan {
    /// Whether all groups run on the same nodes at all times. In the other cluster of a mirror, members may change.
    pub fn shares_nodes(&self) -> bool {
        let has_group_on_spares =
            self.shape.spares > 0 && self.events.iter().any(|event| matches!(event.action, Action::Join(_)));
        !(self.changes_members() || self.is_mirrored || has_group_on_spares)
    }

    /// Whether the members of a group may change.
    pub fn changes_members(&self) -> bool {
        !self.places.is_empty()
            || self.events.iter().any(|Event { action, .. }| {
                matches!(action.inner(), Action::Members(..) | Action::Lose(_))
                    || action.removed_node().is_some()
            })
    }

    /// Whether nodes get other addresses.
    pub fn changes_addresses(&self) -> bool {
        self.events.iter().any(|event| matches!(event.action, Action::Relocate { .. }))
    }

    /// Whether the plan has slow checkpoints, new addresses, lost nodes, or probes of lasting faults.
    pub fn needs_healing(&self) -> bool {
        let is_such = |Event { action, .. }: &Event| {
            action.is_permanent() || matches!(action, Action::SlowCheckpoints(_))
        };
        self.probes_ms.is_some() || self.events.iter().any(is_such)
    }

    /// Whether the plan has none of the features that make a run slow.
    pub fn is_light(&self) -> bool {
        let has_tenants = self.keys_max.or(self.rate).is_some();
        let has_bursts = self.has_step(|step| matches!(step, Step::Burst(..) | Step::ReadBurst(..)));
        let is_constrained = self.resources != Resources::default();
        let is_extended = !self.calls.is_empty() || !self.places.is_empty() || self.needs_healing();
        !(self.is_mirrored
            || self.has_large_transactions
            || self.has_ranges
            || self.has_caches
            || is_extended
            || has_tenants
            || has_bursts
            || is_constrained)
    }

    /// Adds a mirror, and tenants with small limits, if they are wanted.
    #[must_use]
    pub fn with(mut self, mirror: bool, tenants: bool) -> Plan {
        if mirror {
            self.remove_extensions();
            self.is_mirrored = true;
            self.target.get_or_insert_with(|| Box::new(draw_target(self.seed)));
        }
        if tenants {
            self.keys_max.get_or_insert(1 + self.seed % 7);
            self.rate.get_or_insert(100);
        }
        self
    }

    /// Removes calls, probes, losses and changes of addresses, and lets the calm begin in place of the first skip.
    pub(crate) fn remove_extensions(&mut self) {
        self.calls.clear();
        if let Some(probes_ms) = self.probes_ms.take() {
            self.calm_ms = self.calm_ms.min(probes_ms.end);
        }
        self.events.retain(|event| !event.action.is_permanent());
        if let Some((first_ms, _)) = self.skips().first() {
            self.calm_ms = *first_ms;
            self.events.retain(|event| event.at_ms < *first_ms);
        }
    }

    /// The time and the length of each skip, in ms and in order.
    pub(crate) fn skips(&self) -> Vec<(u64, u64)> {
        let mut skips = Vec::new();
        for Event { at_ms, action, lasts_ms } in &self.events {
            if let Action::Skip(by_ms) = action {
                let times = (*at_ms..at_ms + lasts_ms.unwrap_or(1)).step_by(SKIP_INTERVAL_MS as usize);
                skips.extend(times.map(|at_ms| (at_ms, *by_ms)));
            }
        }
        skips.sort_unstable();
        skips
    }

    /// The time that clocks skip in a period, including its end, in ms.
    pub(crate) fn skipped_ms(&self, period: &Range<u64>) -> u64 {
        let skips = self.skips().into_iter().filter(|(at_ms, _)| (period.start..=period.end).contains(at_ms));
        skips.map(|(_, by_ms)| by_ms).sum()
    }

    /// Whether all nodes run and can reach each other throughout a period.
    pub(crate) fn is_connected(&self, period: &Range<u64>) -> bool {
        let disturbs = |Event { at_ms, action, lasts_ms }: &Event| match action {
            Action::Restore(_) => self.calm_ms <= period.end,
            _ if action.removed_node().is_some() || action.is_permanent() => *at_ms <= period.end,
            _ => {
                let end_ms = lasts_ms.map_or(self.calm_ms, |ms| at_ms + ms) + RECOVERY_MS;
                action.lasts() && *at_ms <= period.end && period.start <= end_ms
            }
        };
        self.network.lost == 0 && !self.events.iter().any(disturbs)
    }

    /// Whether a node must serve all keys in a period, even before the calm. It must if the only faults are outages of
    /// other nodes that leave each data group a majority. The shardmaster needs none while the layout stays the same.
    pub(crate) fn must_serve(&self, node: u32, period: &Range<u64>) -> bool {
        let mut absent = Vec::new();
        for Event { at_ms, action, lasts_ms } in self.events.iter().filter(|event| event.at_ms <= period.end)
        {
            match action {
                _ if action.is_order() || action.is_permanent() || matches!(action, Action::Restore(_)) => {
                    return false;
                }
                _ if lasts_ms.map_or(self.calm_ms, |ms| at_ms + ms) + RECOVERY_MS < period.start => {}
                Action::Crash(targets) => absent.extend(targets.iter().copied()),
                Action::Cut(side, _) => absent.extend(side.iter().copied().map(Target::Node)),
                _ => return false,
            }
        }
        let is_present =
            |node: &u32| absent.iter().all(|it| matches!(it, Target::Node(other) if other != node));
        let founders = (1..=self.shape.nodes).collect();
        let has_majority = |group| {
            let members = self.places.get(&group).unwrap_or(&founders);
            2 * members.iter().filter(|node| is_present(node)).count() > members.len()
        };
        self.network.lost == 0 && is_present(&node) && (1..=self.shape.groups.into()).all(has_majority)
    }

    /// Whether any client has such a step.
    pub fn has_step(&self, is_wanted: impl Fn(&Step) -> bool) -> bool {
        self.clients.values().flatten().any(is_wanted)
    }

    /// Number of events, calls and steps. Each of them can be removed.
    pub fn parts(&self) -> usize {
        self.events.len() + self.calls.len() + self.clients.values().map(Vec::len).sum::<usize>()
    }

    /// Returns a plan with only some of the parts. The events come first, then the calls, then the steps of each client.
    #[must_use]
    pub fn with_parts(&self, mut stays: impl FnMut(usize) -> bool) -> Plan {
        let mut plan = self.clone();
        let mut number = 0;
        let mut next = || {
            number += 1;
            stays(number - 1)
        };
        plan.events.retain(|_| next());
        plan.calls.retain(|_| next());
        for steps in plan.clients.values_mut() {
            steps.retain(|_| next());
        }
        plan.clients.retain(|_, steps| !steps.is_empty());
        plan
    }
}
