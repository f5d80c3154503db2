//! Executes unary calls on the replicas of this node. They come from its own clients, or another node has
//! forwarded them.

use std::sync::Arc;

use kvstore::command::Reply;
use kvstore::machine::{self, Machine};
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult, Refused, RefusedReason};

use crate::clients::sessions::Dates;
use crate::clients::stamps::StampLimit;
use crate::groups::client::GroupClient;
use crate::stats::Stats;
use crate::tenants::cost::Cost;
use crate::tenants::ticket::refused;

/// Executes unary calls, and dates their transactions.
pub(crate) struct Executor {
    groups: Arc<GroupClient>,
    stats: Arc<Stats>,
    stamps: Arc<StampLimit>,
    pub(super) dates: Dates,
}

impl Executor {
    pub(crate) fn new(groups: Arc<GroupClient>, stats: Arc<Stats>, stamps: Arc<StampLimit>) -> Executor {
        Executor { groups, stats, stamps, dates: Dates::default() }
    }

    /// Executes a client's call on the local replica. Returns `None` if the node stops first.
    ///
    /// A transaction that needs the vote of a group that doesn't answer is refused, so that it locks no keys.
    pub(crate) async fn execute(
        &self,
        group: GroupId,
        mut call: Call<Machine>,
        cost: Cost,
    ) -> Option<CallResult<Machine>> {
        if let Some(silent) = self.groups.unreachable(&call) {
            let reason = RefusedReason::Unreachable(silent);
            return Some(CallResult::Refused(Refused { reason, leader: None, outcome_unknown: false }));
        }
        self.stamps.apply(&mut call);
        let ticket = match self.groups.limiter().admit(group, &mut call, cost) {
            Ok(ticket) => ticket,
            Err(refusal) => return Some(refused(refusal)),
        };
        let mut result = self.ask_dated(group, call).await?;
        ticket.settle(&mut result, &self.stats.usage);
        Some(result)
    }

    async fn ask_dated(&self, group: GroupId, call: Call<Machine>) -> Option<CallResult<Machine>> {
        let context = &self.groups.context;
        let Some(dated) = self.dates.date(&call, context.log_time()) else {
            return context.ask(group, call).await;
        };
        let answer = context.ask(group, dated).await;
        if let Some(CallResult::Refused(Refused { reason: RefusedReason::OldRelease(_), .. })) = answer {
            return context.ask(group, call).await;
        }
        if let (Call::Write { id, .. }, Some(CallResult::Reply(machine::Reply::Store(reply)))) =
            (&call, &answer)
            && !matches!(reply, Reply::Refused(_))
        {
            self.dates.forget(id);
        }
        answer
    }
}
