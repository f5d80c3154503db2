//! Side effects of applying one batch: replies to requests that were waiting, and shards in which
//! something was unlocked, so that others can continue in the same step.

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::LogTime;
use paxos::rsm::state_machine::RequestId;

use crate::command::Reply;
use crate::txn::bundled::Bundled;
use crate::txn::{Attempt, Conflict, PreparedVote};
use shardmaster::ids::ShardId;

/// A response of a participant to its coordinator.
pub(crate) enum Response {
    Granted(PreparedVote),
    Refused(Conflict),
    /// The participant knows the decision.
    Acked,
}

/// Collects the side effects of one log entry.
pub(crate) struct Step<'a> {
    reply: &'a mut dyn FnMut(RequestId, Reply),
    /// The shards whose waiters may be able to continue.
    unlocked: BTreeSet<ShardId>,
    /// Log time since which the current request has been waiting, if it has waited before.
    pub(crate) waited_since: Option<LogTime>,
    /// Led time of the previous batch, in ms.
    pub(crate) led_ms_before: u64,
    /// Whether responses are counted only at the end of the entry. A record is then rewritten once for all shards.
    pub(crate) joins_responses: bool,
    /// The responses that aren't counted yet.
    pub(crate) responses: BTreeMap<Attempt, Vec<(ShardId, Response)>>,
}

impl<'a> Step<'a> {
    pub(crate) fn new(reply: &'a mut dyn FnMut(RequestId, Reply), led_ms_before: u64) -> Step<'a> {
        Step {
            reply,
            unlocked: BTreeSet::new(),
            waited_since: None,
            led_ms_before,
            joins_responses: false,
            responses: BTreeMap::new(),
        }
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: Reply) {
        (self.reply)(id, reply);
    }

    /// Replies to all log entries with the request of a transaction.
    pub(crate) fn reply_to(&mut self, bundled: &Bundled, reply: Reply) {
        for reply in std::iter::repeat_n(reply, bundled.attached as usize) {
            self.reply(bundled.head.id(), reply);
        }
    }

    /// Marks a shard in which a lock or an attempt has ended. Its waiters continue before the entry ends.
    pub(crate) fn mark_unlocked(&mut self, shard: ShardId) {
        self.unlocked.insert(shard);
    }

    /// Removes and returns the lowest marked shard.
    pub(crate) fn take_unlocked(&mut self) -> Option<ShardId> {
        self.unlocked.pop_first()
    }
}
