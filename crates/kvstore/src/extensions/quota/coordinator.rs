//! The coordinator of quotas, without I/O. Each round has four steps, and each step waits for all groups:
//!
//! 1. It installs the table in groups where an earlier grant may still arrive, its own or another coordinator's.
//! 2. It reads the counters.
//! 3. It reads the usage. In the other order, a write between the two reads would be counted nowhere.
//! 4. If no shard moved meanwhile, it grants the free room.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use paxos::mutants::{self, Mutant};
use shardmaster::group::Group;
use shardmaster::ids::GroupRef;
use shardmaster::tenants::{Tenancy, TenantTable};

use super::shares;
use crate::extensions::cluster_snapshot;
use crate::query::{Answer, Query};
use crate::usage::Usage;
use types::quota::{Account, Allowance, Grant, GrantNumber, MILLI, QuotaCommand, Resource, StorageGrant};
use types::quota::{Counters, Demand, GroupUsage, Rounds};

/// Grants allowances in rounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Coordinator {
    id: u64,
    shards: u16,
    number: GrantNumber,
    table: TenantTable,
    groups: BTreeSet<GroupRef>,
    /// The groups that have this table, and have confirmed the last command to them in this term.
    confirmed: BTreeSet<GroupRef>,
    counters: BTreeMap<GroupRef, Counters>,
    rounds: BTreeMap<GroupRef, Rounds>,
    usage: BTreeMap<GroupRef, GroupUsage>,
}

/// A message to the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// For its log. [`Coordinator::on_applied`] takes the reply.
    Command(QuotaCommand),
    /// A linearizable read. [`Coordinator::on_answer`] takes the answer.
    Read(Query),
}

/// The result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The commands for the groups whose accounts change.
    pub grants: Vec<(GroupRef, QuotaCommand)>,
    /// Whether writes may be waiting for the next round.
    pub is_urgent: bool,
}

impl Coordinator {
    /// A coordinator with a unique id, in a cluster with this number of shards.
    pub fn new(id: u64, shards: u16) -> Coordinator {
        Coordinator { id, shards, ..Coordinator::default() }
    }

    /// Begins a round with a linearizable read of the shardmaster. Returns `false` if the term is another coordinator's:
    /// this one might then grant room to a new group that the other one doesn't know of.
    pub fn begin(&mut self, tenancy: &Tenancy, groups: &[Group]) -> bool {
        if tenancy.coordinator != Some(self.id) {
            return false;
        }
        if (tenancy.term, &tenancy.table) != (self.number.term, &self.table) {
            self.confirmed.clear();
        }
        self.number = GrantNumber { term: tenancy.term, step: self.number.step + 1 };
        self.table = tenancy.table.clone();
        self.groups = cluster_snapshot::Coordinator::participants(groups);
        self.confirmed.retain(|group| self.groups.contains(group));
        self.counters.clear();
        self.rounds.clear();
        self.usage.clear();
        true
    }

    /// The command that gives a group the table. Joining groups need it, too, but no round waits for them.
    pub fn install(&self) -> QuotaCommand {
        QuotaCommand::Install(self.number, self.table.clone())
    }

    /// The message of the present step, and the groups that haven't answered it. `None` when the reads are complete.
    pub fn pending(&self) -> Option<(Message, Vec<GroupRef>)> {
        let except = |done: &dyn Fn(&GroupRef) -> bool| {
            self.groups.iter().copied().filter(|group| !done(group)).collect()
        };
        let writes = self.counters.values().flat_map(|group| group.pending.iter().cloned()).collect();
        let mut steps: [(Message, Vec<GroupRef>); 3] = [
            (Message::Command(self.install()), except(&|group| self.confirmed.contains(group))),
            (
                Message::Read(Query::QuotaCountersAndRounds),
                except(&|group| self.counters.contains_key(group)),
            ),
            (Message::Read(Query::Usage(writes)), except(&|group| self.usage.contains_key(group))),
        ];
        if mutants::is_on(Mutant::UsageReadFirst) {
            steps.swap(1, 2);
        }
        steps.into_iter().find(|(_, groups)| !groups.is_empty())
    }

    /// Notes that a group has applied the last command to it.
    pub fn on_applied(&mut self, group: GroupRef) {
        self.confirmed.insert(group);
    }

    /// The groups that are known to have the table of this round, or a newer one.
    pub fn confirmed(&self) -> &BTreeSet<GroupRef> {
        &self.confirmed
    }

    /// Takes the answer to a read. Returns `false` if the round must be abandoned, because the group has another table.
    pub fn on_answer(&mut self, group: GroupRef, answer: Answer) -> bool {
        match answer {
            Answer::QuotaCountersAndRounds(counters, rounds) if counters.accounts.table == self.table => {
                self.counters.insert(group, *counters);
                self.rounds.insert(group, rounds);
            }
            Answer::Usage(usage) if usage.table == self.table => {
                self.usage.insert(group, *usage);
            }
            _ => return false,
        }
        true
    }

    /// Ends a round whose reads are complete.
    pub fn finish(&mut self) -> Outcome {
        assert!(self.pending().is_none(), "P16: room is granted only after all groups were read");
        let counters = mem::take(&mut self.counters);
        let usage = mem::take(&mut self.usage);
        let rounds = mem::take(&mut self.rounds);
        let is_stable = counters.values().zip(usage.values()).all(|(first, second)| {
            first.shards.iter().copied().eq(second.shards.iter().map(|(shard, epoch, _)| (*shard, *epoch)))
        });
        let measured: Vec<GroupUsage> = usage.into_values().collect();
        let total = total_usage(&self.table, self.shards, &measured);
        let Some(total) = total.filter(|_| is_stable || mutants::is_on(Mutant::MovingShardMissed)) else {
            return Outcome { grants: Vec::new(), is_urgent: true };
        };
        let groups: Vec<&Counters> = counters.values().collect();
        let present =
            |group: &Counters| group.accounts.accounts.iter().map(Account::grant).collect::<Vec<_>>();
        let mut grants: Vec<Vec<Grant>> = counters.values().map(present).collect();
        let mut outcome = Outcome::default();
        for (index, (tenant, usage)) in self.table.tenants.iter().zip(total).enumerate() {
            let mut grants: Vec<&mut Grant> = grants.iter_mut().map(|group| &mut group[index]).collect();
            let uninstalled = groups
                .iter()
                .zip(&measured)
                .map(|(first, second)| first.unlisted[index] + second.uninstalled[index]);
            let taken = usage + uninstalled.filter(|_| !mutants::is_on(Mutant::UninstalledNotCounted)).sum();
            outcome.is_urgent |= grant_storage(tenant.storage, usage, taken, index, &groups, &mut grants);
            grant_rates(tenant.rates, index, &groups, &mut grants);
        }
        self.number.step += 1;
        // The usage was read later, so it includes at least this round.
        let round = rounds.values().filter_map(|group| group.installed).min();
        for ((group, counters), grants) in counters.iter().zip(grants) {
            if grants == present(counters) && rounds.get(group).is_none_or(|group| group.granted == round) {
                continue;
            }
            let command = match round {
                Some(round) => QuotaCommand::GrantInRound(self.number, grants, round),
                None => QuotaCommand::Grant(self.number, grants),
            };
            self.confirmed.remove(group);
            outcome.grants.push((*group, command));
        }
        outcome
    }
}

/// The usage of each tenant in all groups, and finally that of all other keys. `None` unless the answers have this table,
/// and each shard once.
pub fn total_usage(table: &TenantTable, shards: u16, groups: &[GroupUsage]) -> Option<Vec<Usage>> {
    let mut seen: Vec<u16> =
        groups.iter().flat_map(|group| &group.shards).map(|(shard, ..)| shard.0).collect();
    seen.sort_unstable();
    let is_whole = seen.into_iter().eq(0..shards) || mutants::is_on(Mutant::MovingShardMissed);
    let sum = |index: usize| groups.iter().map(|group| group.tenants[index]).sum();
    (is_whole && groups.iter().all(|group| group.table == *table))
        .then(|| (0..=table.tenants.len()).map(sum).collect())
}

/// Sets the ceilings of the tenant with this index. `taken` is its usage with the uninstalled writes. Returns whether a
/// group wants more of the room.
fn grant_storage(
    limits: [Option<u64>; 2],
    usage: Usage,
    taken: Usage,
    index: usize,
    groups: &[&Counters],
    grants: &mut [&mut Grant],
) -> bool {
    let mut is_wanted = false;
    for (resource, max) in Resource::ALL.into_iter().zip(limits) {
        let Some(max) = max else { continue };
        let room = max.saturating_sub(resource.amount(taken));
        let is_full = resource.amount(usage) >= max;
        let allowances: Vec<Allowance> =
            groups.iter().map(|group| group.accounts.accounts[index].allowances[resource]).collect();
        is_wanted |= !is_full && shares::wanting(room, &allowances).contains(&true);
        for ((grant, old), left) in grants.iter_mut().zip(&allowances).zip(shares::storage(room, &allowances))
        {
            grant.storage[resource] = StorageGrant { ceiling: old.spent.saturating_add(left), is_full };
        }
    }
    is_wanted
}

fn grant_rates(limits: [Option<u64>; 2], index: usize, groups: &[&Counters], grants: &mut [&mut Grant]) {
    for (limit, max) in limits.into_iter().enumerate() {
        let Some(max) = max else { continue };
        let demand =
            |group: &&Counters| group.demand.get(index).map_or(Demand::default(), |demand| demand[limit]);
        let shares = shares::rate(max.saturating_mul(MILLI), &groups.iter().map(demand).collect::<Vec<_>>());
        for (grant, share) in grants.iter_mut().zip(shares) {
            grant.rates[limit] = share;
        }
    }
}
