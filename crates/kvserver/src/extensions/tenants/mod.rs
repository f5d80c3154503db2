//! Admits the calls of tenants at the node that answers them: enforces their rates, chooses their lanes in the leader's
//! queue, and counts them. Storage limits are replicated, see `kvstore::quota`.

mod bucket;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod payment;
pub(crate) mod quotas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use kvstore::quota::{Accounts, Demand, MILLI, QuotaRefusal};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use runtime::api::{Call, ReadConsistency};
use shardmaster::ids::SHARDMASTER;
use shardmaster::tenants::TenantTable;
use tokio::time::{Instant, sleep};

use crate::extensions::tenants::bucket::Bucket;
use crate::extensions::tenants::payment::{Meter, Payment};
use crate::node::context::NodeContext;
use crate::stats::Stats;
use crate::stats::cost::{self, Cost};

/// Minimum interval between two reads of the replicas' accounts, with and without tenants.
const INTERVAL: Duration = Duration::from_millis(50);
const UNUSED_INTERVAL: Duration = Duration::from_millis(500);
/// The lane of the keys of no tenant. Messages between groups have lane 0, and tenants those after this one.
const DEFAULT_LANE: u16 = 1;
/// Added to a lane for the renewals and releases of locks, so that a tenant's other writes can't crowd them out.
const LOCK_LANES: u16 = 1 << 15;

/// The rate limiter of a node.
pub(crate) struct Limiter {
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    pub(super) has_tenants: AtomicBool,
    groups: Mutex<BTreeMap<GroupId, GroupMeters>>,
}

#[derive(Default)]
struct GroupMeters {
    table: TenantTable,
    /// In the order of the table.
    meters: Vec<Arc<Meter>>,
    leads: bool,
}

impl Limiter {
    pub(crate) fn new(context: Arc<NodeContext>, stats: Arc<Stats>) -> Arc<Limiter> {
        Arc::new(Limiter { context, stats, has_tenants: AtomicBool::new(false), groups: Mutex::default() })
    }

    /// Follows the accounts of the replicas on this node, as long as it runs.
    pub(crate) async fn run(self: Arc<Limiter>) {
        let context = &self.context;
        let mut updates = context.node.updates();
        loop {
            updates.mark_unchanged();
            let leaders = context.node.leaders();
            self.groups.lock().retain(|group, _| leaders.iter().any(|(hosted, _)| hosted == group));
            for (group, leader) in leaders.into_iter().filter(|(group, _)| *group != SHARDMASTER) {
                let answer = context.read(group, machine::Query::Store(Query::Accounts)).await;
                if let Some(machine::Answer::Store(Answer::Accounts(accounts))) = answer {
                    self.update(group, &accounts, leader == Some(context.directory.node));
                }
            }
            self.stats.usage.forget_removed_tenants();
            sleep(if self.has_tenants.load(Ordering::Relaxed) { INTERVAL } else { UNUSED_INTERVAL }).await;
            if updates.changed().await.is_err() {
                return;
            }
        }
    }

    /// Adds the demand of the tenants to an answer with the counters of a group.
    pub(crate) fn add_demand(&self, group: GroupId, answer: &mut Answer) {
        if let Answer::QuotaCounters(counters) | Answer::QuotaCountersAndRounds(counters, _) = answer {
            counters.demand = self.demand(group, &counters.accounts);
        }
    }

    /// Takes the accounts of a group that this node leads, and returns the demand of each tenant.
    fn demand(&self, group: GroupId, accounts: &Accounts) -> Vec<[Demand; 2]> {
        self.update(group, accounts, true);
        let now = Instant::now();
        let demand = |bucket: &Option<Mutex<Bucket>>| {
            bucket.as_ref().map(|bucket| bucket.lock().demand(now)).unwrap_or_default()
        };
        let groups = self.groups.lock();
        groups
            .get(&group)
            .into_iter()
            .flat_map(|group| &group.meters)
            .map(|meter| meter.buckets.each_ref().map(demand))
            .collect()
    }

    fn update(&self, id: GroupId, accounts: &Accounts, leads: bool) {
        let now = Instant::now();
        let mut groups = self.groups.lock();
        let group = groups.entry(id).or_default();
        group.leads = leads;
        // A follower answers only stale reads, whose demand no grant knows.
        let group_count = self.context.directory.table().groups.len().max(1) as u64;
        let share = |max: u64, granted: u64| {
            if leads && granted > 0 { granted } else { granted.max(max.saturating_mul(MILLI) / group_count) }
        };
        if group.table.version != accounts.table.version {
            let meters = accounts.table.tenants.iter().zip(&accounts.accounts).map(|(tenant, account)| {
                let bucket = |limit: usize| {
                    tenant.rates[limit]
                        .map(|max| Mutex::new(Bucket::new(share(max, account.rates[limit]), now)))
                };
                group.meters.iter().find(|meter| meter.tenant == *tenant).cloned().unwrap_or_else(|| {
                    let counters = self.stats.usage.of_tenant(&tenant.name);
                    Arc::new(Meter { tenant: tenant.clone(), counters, buckets: [0, 1].map(bucket) })
                })
            });
            group.meters = meters.collect();
            group.table = accounts.table.clone();
        }
        for (meter, account) in group.meters.iter().zip(&accounts.accounts) {
            for limit in 0..2 {
                if let Some((bucket, max)) = meter.buckets[limit].as_ref().zip(meter.tenant.rates[limit]) {
                    bucket.lock().set_rate(share(max, account.rates[limit]), now);
                }
            }
        }
        self.has_tenants.store(groups.values().any(|group| !group.meters.is_empty()), Ordering::Relaxed);
    }

    /// Admits a call if all its tenants are within their rates, and sets the lane of a write.
    pub(super) fn admit(
        &self,
        group: GroupId,
        call: &mut Call<Machine>,
        cost: Cost,
    ) -> Result<Option<Payment>, Box<QuotaRefusal>> {
        let groups = self.groups.lock();
        let Some(group) = groups.get(&group) else { return Ok(None) };
        let mut payment = Payment { writes: cost.writes, is_paid: false, tenants: group.classify(call) };
        if cost.lock.is_some()
            && let Call::Write { flags, .. } = call
        {
            flags.lane += LOCK_LANES;
            flags.rate_limited = false;
        }
        // A rate holds for the whole group, so only the leader answers the reads that it limits.
        if let Call::Read { consistency: consistency @ ReadConsistency::Follower, .. } = call
            && payment.tenants.iter().any(|(meter, _)| meter.buckets[usize::from(false)].is_some())
        {
            *consistency = ReadConsistency::Quorum;
        }
        // A follower redirects all other calls, so that the leader charges them.
        if group.leads
            || matches!(
                call,
                Call::Read { consistency: ReadConsistency::Stale | ReadConsistency::Follower, .. }
            )
        {
            payment.pay(cost.lock)?;
        }
        Ok(Some(payment))
    }
}

impl GroupMeters {
    /// Returns the tenants of a call with their units. A write gets the lane of the first.
    fn classify(&self, call: &mut Call<Machine>) -> Vec<(Arc<Meter>, u32)> {
        let mut tenants: Vec<(Arc<Meter>, u32)> = Vec::new();
        let mut first = None;
        cost::visit_keys(call, |key, units| {
            let Some(index) = self.table.index_of(key) else { return };
            first.get_or_insert(index);
            match tenants.iter_mut().find(|(meter, _)| Arc::ptr_eq(meter, &self.meters[index])) {
                Some((_, sum)) => *sum += units,
                None => tenants.push((self.meters[index].clone(), units)),
            }
        });
        if let Call::Write { flags, .. } = call {
            flags.lane = first.map_or(DEFAULT_LANE, |index| DEFAULT_LANE + 1 + index as u16);
            flags.rate_limited =
                first.is_some_and(|index| self.meters[index].buckets[usize::from(true)].is_some());
        }
        tenants
    }
}
