//! Side effects of applying one log entry: replies to requests that were waiting, and shards in which
//! something was unlocked, so that others can continue in the same step.

use std::collections::BTreeSet;

use paxos::ids::LogTime;
use paxos::rsm::state_machine::RequestId;

use crate::command::Reply;
use shardmaster::ids::ShardId;

/// Collects the side effects of one log entry.
pub(crate) struct Step<'a> {
    reply: &'a mut dyn FnMut(RequestId, Reply),
    agenda: BTreeSet<ShardId>,
    /// Log time since which the current request has been waiting, if it has waited before.
    pub(crate) waited_since: Option<LogTime>,
}

impl<'a> Step<'a> {
    pub(crate) fn new(reply: &'a mut dyn FnMut(RequestId, Reply)) -> Step<'a> {
        Step { reply, agenda: BTreeSet::new(), waited_since: None }
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: Reply) {
        (self.reply)(id, reply);
    }

    /// Marks a shard in which something ended that others may have waited for.
    pub(crate) fn mark_unlocked(&mut self, shard: ShardId) {
        self.agenda.insert(shard);
    }

    /// Takes the next marked shard.
    pub(crate) fn next(&mut self) -> Option<ShardId> {
        self.agenda.pop_first()
    }
}
