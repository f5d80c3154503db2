//! Executes unary calls on the replicas of this node. They come from its own clients, or another node has
//! forwarded them.

use std::sync::Arc;

use kvstore::machine::Machine;
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult, Refused, RefusedReason};

use crate::clients::cluster_time::ClusterTime;
use crate::clients::ticket::Gate;
use crate::extensions;
use crate::stats::cost::Cost;

/// Executes unary calls.
pub(crate) struct Executor {
    gate: Gate,
    time: Arc<ClusterTime>,
}

impl Executor {
    pub(crate) fn new(gate: Gate) -> Executor {
        Executor { time: ClusterTime::new(gate.groups.clone()), gate }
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
        if let Some(silent) = self.gate.groups.unreachable(&call) {
            let reason = RefusedReason::Unreachable(silent);
            return Some(CallResult::Refused(Refused { reason, leader: None, outcome_unknown: false }));
        }
        self.time.prepare(&mut call).await;
        extensions::limit_stamp(&self.gate.stamps, &mut call);
        // The tenant pays here, at the node that executes the call, and not at one that forwards it.
        let ticket = match self.gate.issue(group, &mut call, cost) {
            Ok(ticket) => ticket,
            Err(refusal) => return Some(extensions::throttled(refusal)),
        };
        let mut result = self.gate.groups.context.ask(group, call).await?;
        ticket.settle(&mut result, &self.gate.stats.usage);
        Some(result)
    }
}
