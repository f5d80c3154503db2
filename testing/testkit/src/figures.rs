//! Statistics of runs, as text and as JSON.

use std::fmt;

use serde::Serialize;

use crate::features::{Feature, Pairs};

/// Totals of all runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Figures {
    /// Number of runs.
    pub runs: u64,
    /// Simulated time, in ms.
    pub simulated_ms: u64,
    /// Number of steps of replicas.
    pub steps: u64,
    /// Number of crashed nodes.
    pub crashes: u64,
    /// Number of cuts, including cuts of one direction and links that were held back.
    pub partitions: u64,
    /// Number of disks that stalled, were full or failed.
    pub disk_faults: u64,
    /// Number of nodes that were started from an older copy of their disk.
    pub copies: u64,
    /// Number of those that noticed it.
    pub noticed: u64,
    /// Number of messages between replicas that arrived.
    pub delivered: u64,
    /// Number of messages between replicas that were lost.
    pub lost: u64,
    /// Number of messages between replicas that arrived twice.
    pub doubled: u64,
    /// Number of ballots with a leader.
    pub elections: u64,
    /// Number of chosen slots.
    pub chosen: u64,
    /// Number of installed snapshots.
    pub snapshots: u64,
    /// Number of shards that moved to another group.
    pub moves: u64,
    /// Number of checked operations of clients.
    pub operations: u64,
    /// Number of those with an unknown outcome.
    pub unknown: u64,
    /// Number of those that are transactions.
    pub transactions: u64,
    /// The bundles with several members.
    pub bundles: BundleFigures,
    /// Number of chosen entries that changed the members of a group.
    pub member_changes: u64,
    /// Number of jumps of clocks.
    pub jumps: u64,
    /// Number of keys that expired, including locks.
    pub expired: u64,
    /// Number of times that a client got a lock.
    pub locks: u64,
    /// Number of writes of paused holders that their token stopped.
    pub fenced: u64,
    /// Number of waiters for a lock whose order was checked.
    pub ordered_waiters: u64,
    /// Number of watches that were opened.
    pub watches: u64,
    /// Number of those that resumed from a cursor.
    pub resumed: u64,
    /// Number of checked events of watches.
    pub watch_events: u64,
    /// Number of snapshots of the whole cluster that were read.
    #[serde(rename = "cuts")]
    pub cluster_snapshots: u64,
    /// Number of those with a transaction that was committed, but not yet installed everywhere.
    pub completed: u64,
    /// Number of backups that were restored and compared.
    pub restores: u64,
    /// Number of writes that a full tenant was refused.
    pub quota_refusals: u64,
    /// Number of writes that a full store has refused.
    pub state_refusals: u64,
    /// Number of large transactions that have run.
    pub large_transactions: u64,
    /// Number of scans of one moment.
    pub range_reads: u64,
    /// Number of those with several pages.
    pub long_range_reads: u64,
    /// Number of functions that have committed.
    pub functions: u64,
    /// Number of attempts that were refused because of a tenant's rate.
    pub throttled: u64,
    /// Number of calls that a rate delayed for 10 s or until their timeout.
    pub throttled_calls: u64,
    /// Number of batches of keys that were written or deleted.
    pub batches: u64,
    /// Number of large values that the clients of plans have written.
    pub large_values: u64,
    /// Number of operations that succeeded in calls of `Kv.Batch`.
    pub batched_operations: u64,
    /// Number of unary calls that succeeded.
    pub unary_calls: u64,
    /// Number of those that repeated an answered write.
    pub repeated_calls: u64,
    /// Number of checked scans.
    pub scans: u64,
    /// Number of those with a page that was read from a clone.
    pub long_scans: u64,
    /// Time that all clocks have skipped, in ms.
    pub skipped_ms: u64,
    /// Number of probes that had to succeed while a node or a link was out of order.
    pub probes: u64,
    /// Number of nodes that got another address.
    pub relocations: u64,
    /// Number of clusters that an operator has repaired after the loss of nodes.
    pub repairs: u64,
    /// Number of groups that were lost for good.
    pub lost_groups: u64,
    /// Number of loads whose cost was checked.
    pub loads: u64,
    /// Number of rounds of a mirror.
    pub rounds: u64,
    /// Number of switchovers that one process has begun and finished.
    pub switchovers: u64,
    /// Number of killed processes of a mirror.
    pub mirror_kills: u64,
    /// Number of failovers, each with a rejoin.
    pub failovers: u64,
    /// Number of keys that these have saved.
    pub lost_keys: u64,
    /// Number of runs in which two features have both occurred.
    pub pairs: Pairs,
    /// Number of runs with a violation.
    pub violations: u64,
}

/// Totals of decided bundles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BundleFigures {
    /// Number of bundles in which several members ran.
    pub shared: u64,
    /// Number of members that were refused while another member ran.
    pub losers: u64,
    /// Number of members that returned to the queue.
    pub deferred: u64,
}

impl BundleFigures {
    pub(crate) fn add(&mut self, other: &BundleFigures) {
        self.shared += other.shared;
        self.losers += other.losers;
        self.deferred += other.deferred;
    }
}

impl Figures {
    /// Whether a feature has had an effect. It isn't enough that a plan has it.
    pub fn has(&self, feature: Feature) -> bool {
        let count = match feature {
            Feature::Mirror => self.switchovers,
            Feature::StorageLimits => self.quota_refusals,
            Feature::Rates => self.throttled,
            Feature::Expiry => self.expired,
            Feature::Locks => self.locks,
            Feature::Watches => self.watch_events,
            Feature::Transactions => self.transactions,
            Feature::Bundles => self.bundles.shared.min(self.bundles.losers).min(self.bundles.deferred),
            Feature::BulkRequests => self.batches,
            Feature::Moves => self.moves,
            Feature::MemberChanges => self.member_changes,
            Feature::Restores => self.restores,
            Feature::LargeValues => self.large_values,
            Feature::BatchCalls => self.batched_operations,
            Feature::FullStore => self.state_refusals,
            Feature::LargeTransactions => self.large_transactions,
            Feature::Ranges => self.range_reads.min(self.functions),
        };
        count > 0
    }

    /// Adds the figures of other runs.
    pub fn add(&mut self, other: &Figures) {
        self.runs += other.runs;
        self.simulated_ms += other.simulated_ms;
        self.steps += other.steps;
        self.crashes += other.crashes;
        self.partitions += other.partitions;
        self.disk_faults += other.disk_faults;
        self.copies += other.copies;
        self.noticed += other.noticed;
        self.delivered += other.delivered;
        self.lost += other.lost;
        self.doubled += other.doubled;
        self.elections += other.elections;
        self.chosen += other.chosen;
        self.snapshots += other.snapshots;
        self.moves += other.moves;
        self.operations += other.operations;
        self.unknown += other.unknown;
        self.transactions += other.transactions;
        self.bundles.add(&other.bundles);
        self.member_changes += other.member_changes;
        self.jumps += other.jumps;
        self.expired += other.expired;
        self.locks += other.locks;
        self.fenced += other.fenced;
        self.ordered_waiters += other.ordered_waiters;
        self.watches += other.watches;
        self.resumed += other.resumed;
        self.watch_events += other.watch_events;
        self.cluster_snapshots += other.cluster_snapshots;
        self.completed += other.completed;
        self.restores += other.restores;
        self.rounds += other.rounds;
        self.switchovers += other.switchovers;
        self.quota_refusals += other.quota_refusals;
        self.state_refusals += other.state_refusals;
        self.large_transactions += other.large_transactions;
        self.range_reads += other.range_reads;
        self.long_range_reads += other.long_range_reads;
        self.functions += other.functions;
        self.throttled += other.throttled;
        self.throttled_calls += other.throttled_calls;
        self.batches += other.batches;
        self.large_values += other.large_values;
        self.batched_operations += other.batched_operations;
        self.unary_calls += other.unary_calls;
        self.repeated_calls += other.repeated_calls;
        self.scans += other.scans;
        self.long_scans += other.long_scans;
        self.skipped_ms += other.skipped_ms;
        self.probes += other.probes;
        self.relocations += other.relocations;
        self.repairs += other.repairs;
        self.lost_groups += other.lost_groups;
        self.loads += other.loads;
        self.pairs.add(&other.pairs);
        self.mirror_kills += other.mirror_kills;
        self.failovers += other.failovers;
        self.lost_keys += other.lost_keys;
        self.violations += other.violations;
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated_ms as f64 / 3_600_000.0;
        writeln!(f, "{} runs, {hours:.3} simulated hours, {} steps of replicas", self.runs, self.steps)?;
        let Figures { crashes, partitions, disk_faults, copies, noticed, .. } = self;
        writeln!(f, "{crashes} crashes, {partitions} partitions, {disk_faults} disk faults")?;
        writeln!(f, "{copies} older copies of a disk started, {noticed} of them noticed")?;
        let Figures { delivered, lost, doubled, .. } = self;
        writeln!(f, "messages: {delivered} delivered, {lost} lost, {doubled} doubled")?;
        let Figures { elections, chosen, snapshots, moves, .. } = self;
        writeln!(f, "{elections} elections, {chosen} slots chosen, {snapshots} snapshots, {moves} moves")?;
        let Figures { operations, unknown, transactions, .. } = self;
        writeln!(
            f,
            "{operations} operations checked, {transactions} of them transactions, {unknown} of unknown outcome"
        )?;
        let BundleFigures { shared, losers, deferred } = self.bundles;
        writeln!(
            f,
            "{shared} bundles ran several members, {losers} members lost beside a winner, {deferred} were deferred"
        )?;
        let Figures { member_changes, jumps, expired, locks, fenced, ordered_waiters, .. } = self;
        writeln!(f, "{member_changes} changes of members, {jumps} clock jumps, {expired} keys expired")?;
        writeln!(
            f,
            "{locks} locks taken, {ordered_waiters} waiters in order, {fenced} writes of late holders refused"
        )?;
        let Figures { watches, resumed, watch_events, .. } = self;
        writeln!(
            f,
            "{watches} watches, {resumed} of them resumed from a cursor, {watch_events} events checked"
        )?;
        let Figures { cluster_snapshots, completed, restores, .. } = self;
        writeln!(
            f,
            "{cluster_snapshots} snapshots of the cluster, {completed} of them in the middle of a commit, {restores} restores"
        )?;
        let Figures { quota_refusals, throttled, throttled_calls, batches, .. } = self;
        writeln!(
            f,
            "{quota_refusals} writes of full tenants refused, {throttled} attempts throttled, {batches} batches"
        )?;
        let Figures { unary_calls, repeated_calls, scans, long_scans, .. } = self;
        if *unary_calls > 0 {
            writeln!(f, "{unary_calls} unary calls, {repeated_calls} of them repeated writes")?;
            writeln!(f, "{scans} scans, {long_scans} of them with a long page")?;
            writeln!(f, "{} quiet hours", self.skipped_ms / 3_600_000)?;
        }
        let Figures { probes, relocations, repairs, lost_groups, .. } = self;
        if probes + relocations + repairs > 0 {
            writeln!(f, "{probes} probes during outages, {relocations} new addresses")?;
            writeln!(f, "{repairs} clusters repaired, {lost_groups} lost groups removed")?;
        }
        let Figures { range_reads, long_range_reads, functions, .. } = self;
        if *range_reads > 0 {
            writeln!(
                f,
                "{range_reads} scans of one moment, {long_range_reads} of them long; {functions} functions"
            )?;
        }
        if self.large_transactions > 0 {
            writeln!(f, "{} large transactions", self.large_transactions)?;
        }
        if self.state_refusals > 0 {
            writeln!(f, "{} writes refused by full stores", self.state_refusals)?;
        }
        let Figures { large_values, loads, .. } = self;
        if large_values + loads > 0 {
            writeln!(f, "{large_values} large values written, {loads} loads checked for waste")?;
        }
        let Figures { rounds, switchovers, mirror_kills, failovers, lost_keys, .. } = self;
        if *rounds > 0 {
            writeln!(f, "mirror: {rounds} rounds, {switchovers} switchovers, {mirror_kills} kills")?;
            writeln!(f, "{failovers} failovers, {lost_keys} lost keys saved")?;
        }
        if self.runs > 1 {
            write!(f, "{}", self.pairs)?;
        }
        if *failovers > 0 {
            writeln!(
                f,
                "paused: P7 and P10 to P14 during {failovers} failovers; P15 judges what these lose"
            )?;
        }
        if *rounds > 0 && *quota_refusals > 0 {
            writeln!(f, "paused: the limits of P16 in a secondary, whose shards install a round one by one")?;
        }
        if *throttled_calls > 0 {
            writeln!(
                f,
                "paused: P10 for {throttled_calls} calls that a rate delayed for 10 s or until their timeout"
            )?;
        }
        write!(f, "{} violations", self.violations)
    }
}
