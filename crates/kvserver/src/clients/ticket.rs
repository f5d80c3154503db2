//! Decides whether a valid call may be queued, and gives it a ticket that counts its result.

use std::sync::Arc;

use daemon::refusal::Rejected;
use kvstore::command::{Refusal, Reply};
use kvstore::machine::{self, Machine};
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult};
use security::caller::Caller;

use crate::clients::admission::{Admitted, is_probe};
use crate::clients::cluster_time::batch_time;
use crate::extensions::{self, Limiter, LockQueues, Payment, QuotaRefusal, StampLimit};
use crate::groups::client::GroupClient;
use crate::stats::Stats;
use crate::stats::calls::ResultCode;
use crate::stats::cost::{self, Cost};
use crate::stats::counters::count;
use crate::stats::lock_call::{self, LockCall};
use crate::stats::usage::{SampledKey, UsageStats};

/// Issues tickets.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) groups: Arc<GroupClient>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) stamps: Arc<StampLimit>,
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) locks: Arc<LockQueues>,
}

/// The reason why a call on a stream isn't queued.
pub(super) enum Denial {
    Rejected(Rejected),
    Throttled(Box<QuotaRefusal>),
}

/// The permission to queue a call.
pub(super) struct Ticket {
    cost: Cost,
    sampled: Option<Box<SampledKey>>,
    /// `None` in a cluster without tenants.
    payment: Option<Payment>,
}

impl Gate {
    /// Checks the call with this id on a stream. `restricted` is its user, unless that may do everything.
    pub(super) fn check(
        &self,
        restricted: Option<&Caller>,
        id: u64,
        group: GroupId,
        admitted: &mut Admitted,
    ) -> Result<Ticket, Denial> {
        let call = &mut admitted.call;
        let is_probe = is_probe(id, call);
        let cost = if is_probe { Cost::FREE } else { admitted.cost };
        if let Some(caller) = restricted
            && let Err(denied) = extensions::check_call(caller, is_probe, call)
        {
            return Err(Denial::Rejected(Rejected::NotAllowed(denied.to_string())));
        }
        extensions::limit_stamp(&self.stamps, call);
        if let Call::Write { sent_at, .. } = call {
            *sent_at = batch_time(*sent_at, self.groups.context.log_time());
        }
        if let Some(group) = self.groups.unreachable(call) {
            return Err(Denial::Rejected(Rejected::Unreachable(group)));
        }
        self.issue(group, call, cost).map_err(Denial::Throttled)
    }

    /// Returns a ticket, unless a tenant has exceeded its rate.
    pub(super) fn issue(
        &self,
        group: GroupId,
        call: &mut Call<Machine>,
        cost: Cost,
    ) -> Result<Ticket, Box<QuotaRefusal>> {
        let mut sampled = None;
        if let Some(shard) = cost.shard
            && self.stats.usage.keys.takes_next()
        {
            cost::visit_keys(call, |key, _| {
                sampled.get_or_insert_with(|| Box::new(SampledKey::new(key, shard)));
            });
        }
        if cost.lock.is_none() {
            self.locks.note_call(call);
        }
        let payment = extensions::charge_rates(&self.limiter, group, call, cost)?;
        Ok(Ticket { cost, sampled, payment })
    }
}

impl Ticket {
    /// Counts the call if it was executed, and refunds it if the cluster wasn't ready for it. Returns the kind of its result.
    pub(super) fn settle(&self, result: &mut CallResult<Machine>, stats: &UsageStats) -> ResultCode {
        if let Some(LockCall::Check { token }) = self.cost.lock
            && lock_call::reduce_check(result, token)
        {
            return ResultCode::of_result(result);
        }
        let further = cost::further_units(result);
        if further > 0
            && let Some(payment) = &self.payment
        {
            payment.limit_large_read(result);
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
            (ResultCode::Redirected | ResultCode::NoLeader | ResultCode::Busy, _) => {
                if let Some(payment) = &self.payment {
                    payment.refund();
                }
            }
            _ => {}
        }
        code
    }

    /// Counts an executed call, unless it is free. `further` are the units of the data that it has read.
    fn count(&self, mut further: u32, stats: &UsageStats) {
        if self.cost.units == 0 {
            return;
        }
        let rest = self.cost.units - self.payment.as_ref().map_or(0, |payment| payment.count(&mut further));
        if rest > 0 {
            stats.default.add_call(self.cost.writes, rest + further);
        }
        if let Some(shard) = self.cost.shard {
            stats.shards.count(shard, self.cost.writes);
        }
        if let Some(key) = &self.sampled {
            stats.keys.add(SampledKey::clone(key));
        }
    }
}
