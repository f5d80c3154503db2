//! The payment for one call: before it is queued, and once it has its result.

use std::sync::Arc;

use kvstore::command::{Refusal, Reply};
use kvstore::machine::{self, Machine};
use kvstore::quota::{QuotaRefusal, RefusalReason};
use parking_lot::Mutex;
use runtime::api::CallResult;
use shardmaster::tenants::Tenant;
use tokio::time::Instant;

use crate::stats::calls::ResultCode;
use crate::stats::counters::count;
use crate::stats::usage::{SampledKey, TenantCounters, UsageStats};
use crate::tenants::bucket::Bucket;
use crate::tenants::cost::{self, Cost};
use crate::tenants::lock_call::{self, LockCall};

/// An admitted call.
pub(crate) struct Ticket {
    cost: Cost,
    is_paid: bool,
    /// The tenants of its keys, each with its units.
    pub(super) tenants: Vec<(Arc<Meter>, u32)>,
    pub(super) sampled: Option<Box<SampledKey>>,
}

/// A tenant in one group.
pub(super) struct Meter {
    pub(super) tenant: Tenant,
    pub(super) counters: Arc<TenantCounters>,
    /// For reads and for writes, if they are limited.
    pub(super) buckets: [Option<Mutex<Bucket>>; 2],
}

/// The result of a call that a limit refuses.
pub(crate) fn refused(refusal: Box<QuotaRefusal>) -> CallResult<Machine> {
    CallResult::Reply(machine::Reply::Store(Reply::Refused(Refusal::Quota(refusal))))
}

impl Ticket {
    pub(super) fn new(cost: Cost) -> Ticket {
        Ticket { cost, is_paid: false, tenants: Vec::new(), sampled: None }
    }

    /// Takes the units from the buckets of all tenants, or of none.
    pub(super) fn pay(&mut self) -> Result<(), Box<QuotaRefusal>> {
        match self.cost.lock {
            None => self.check()?,
            Some(LockCall::Write { .. }) => {}
            Some(LockCall::Check { .. }) => return Ok(()),
        }
        for (_, bucket, units) in self.buckets() {
            bucket.lock().take(units);
        }
        self.is_paid = true;
        Ok(())
    }

    /// Counts the call if it was executed, and refunds it if the cluster wasn't ready for it. Returns the kind of its result.
    pub(crate) fn settle(&self, result: &mut CallResult<Machine>, stats: &UsageStats) -> ResultCode {
        if let Some(LockCall::Check { token }) = self.cost.lock
            && lock_call::reduce_check(result, token)
        {
            return ResultCode::of_result(result);
        }
        let further = cost::further_units(result);
        // Many reads may have passed before the first one showed its size.
        if further > 0
            && !self.cost.writes
            && self.buckets().any(|(_, bucket, units)| bucket.lock().is_overdrawn(units))
            && let Err(refusal) = self.check()
        {
            *result = refused(refusal);
        }
        let code = ResultCode::of_result(result);
        match (code, &*result) {
            (ResultCode::Ok | ResultCode::Failed, _) => self.count(further, stats),
            (
                ResultCode::QuotaExceeded,
                CallResult::Reply(machine::Reply::Store(Reply::Refused(Refusal::Quota(full)))),
            ) => {
                count(&stats.of_tenant(&full.tenant).quota_exceeded, 1);
            }
            (ResultCode::Redirected | ResultCode::NoLeader | ResultCode::Busy, _) if self.is_paid => {
                for (_, bucket, units) in self.buckets() {
                    bucket.lock().refund(units);
                }
            }
            _ => {}
        }
        code
    }

    /// The buckets that the call pays into, each with its units.
    fn buckets(&self) -> impl Iterator<Item = (&Meter, &Mutex<Bucket>, u64)> {
        let paying = self.tenants.iter().filter(|(_, units)| *units > 0);
        paying.filter_map(|(meter, units)| {
            Some((&**meter, meter.buckets[usize::from(self.cost.writes)].as_ref()?, u64::from(*units)))
        })
    }

    fn check(&self) -> Result<(), Box<QuotaRefusal>> {
        let writes = self.cost.writes;
        for (meter, bucket, units) in self.buckets() {
            if let Err(pause) = bucket.lock().check(units, Instant::now()) {
                count(&meter.counters.throttled, 1);
                let rate = meter.tenant.rates[usize::from(writes)].unwrap_or(0);
                let reason =
                    RefusalReason::Throttled { writes, rate, retry_after_ms: pause.as_millis() as u32 + 1 };
                return Err(Box::new(QuotaRefusal { tenant: meter.tenant.name.clone(), reason }));
            }
        }
        Ok(())
    }

    /// Counts an executed call, unless it is free. Its first tenant pays the further units of the data that it has read.
    fn count(&self, mut further: u32, stats: &UsageStats) {
        if self.cost.units == 0 {
            return;
        }
        let limit = usize::from(self.cost.writes);
        let add = |counters: &TenantCounters, units: u32| {
            count(&counters.calls[limit], 1);
            count(&counters.units[limit], units.into());
        };
        let mut rest = self.cost.units;
        for (meter, units) in self.tenants.iter().filter(|(_, units)| *units > 0) {
            if let Some(bucket) = meter.buckets[limit].as_ref().filter(|_| further > 0) {
                bucket.lock().take(further.into());
            }
            add(&meter.counters, units + std::mem::take(&mut further));
            rest -= units;
        }
        if rest > 0 {
            add(&stats.default, rest + further);
        }
        if let Some(shard) = self.cost.shard {
            stats.shards.count(shard, self.cost.writes);
        }
        if let Some(key) = &self.sampled {
            stats.keys.add(SampledKey::clone(key));
        }
    }
}
