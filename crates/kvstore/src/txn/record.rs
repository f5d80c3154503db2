//! The coordinator's record of an attempt. The home shard keeps it from the beginning of the attempt until
//! all participants know the decision.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::ids::{LogTime, Sequence};

use crate::session::Head;
use crate::txn::{Attempt, Decision, PreparedVote, Txn, TxnCommand, TxnDuty};
use shardmaster::ids::ShardId;

/// The coordinator's record of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) attempt: Attempt,
    /// Log time at which the attempt began.
    pub(crate) since: LogTime,
    pub(crate) state: RecordState,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RecordState {
    /// Waits for votes. Such a record doesn't move with the shard, but prevents the shard from freezing.
    Undecided(Box<Undecided>),
    /// Decided. `pending` contains the participants that don't know the decision yet. The record moves with
    /// the shard.
    Decided { pending: BTreeMap<ShardId, Decision> },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Undecided {
    /// Fields of the request for the session table.
    pub(crate) ack_through: Sequence,
    pub(crate) request_hash: u64,
    /// Number of log entries with this request that wait for the decision. Each gets a reply.
    pub(crate) attached: u32,
    pub(crate) txn: Arc<Txn>,
    /// The votes, by participant.
    pub(crate) votes: BTreeMap<ShardId, ParticipantVote>,
}

/// The vote of one participant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ParticipantVote {
    /// Number of keys that the participant must lock.
    pub(crate) keys: u32,
    /// `None` until the vote arrives.
    pub(crate) grant: Option<Arc<PreparedVote>>,
}

impl Record {
    pub(crate) fn head(&self, undecided: &Undecided) -> Head {
        let age = self.attempt.age;
        Head {
            client: age.client,
            sequence: age.sequence,
            ack_through: undecided.ack_through,
            sent_at: age.sent_at,
            request_hash: undecided.request_hash,
        }
    }

    pub(crate) fn is_undecided(&self) -> bool {
        matches!(self.state, RecordState::Undecided(_))
    }

    /// The participants that haven't voted, or don't know the decision.
    pub(crate) fn waits_for(&self) -> Vec<ShardId> {
        match &self.state {
            RecordState::Undecided(undecided) => undecided.missing().collect(),
            RecordState::Decided { pending } => pending.keys().copied().collect(),
        }
    }

    /// The messages to send because of this record.
    pub(crate) fn duties(&self, shards: u16) -> Vec<TxnDuty> {
        let attempt = self.attempt;
        match &self.state {
            RecordState::Undecided(undecided) => {
                let mut parts = undecided.txn.parts(shards);
                let prepare = |shard: ShardId| {
                    let keys = parts.remove(&shard).unwrap_or_default();
                    TxnDuty { to: shard, urgent: true, command: TxnCommand::Prepare { attempt, shard, keys } }
                };
                undecided.missing().map(prepare).collect()
            }
            RecordState::Decided { pending } => {
                let decide = |(shard, decision): (&ShardId, &Decision)| {
                    let command = TxnCommand::Decide { attempt, shard: *shard, decision: decision.clone() };
                    TxnDuty { to: *shard, urgent: true, command }
                };
                pending.iter().map(decide).collect()
            }
        }
    }
}

impl ParticipantVote {
    pub(crate) fn new(keys: usize) -> ParticipantVote {
        ParticipantVote { keys: u32::try_from(keys).unwrap_or(u32::MAX), grant: None }
    }

    /// Whether this is the missing vote of the participant.
    pub(crate) fn is_answered_by(&self, grant: &PreparedVote) -> bool {
        self.grant.is_none() && usize::try_from(self.keys) == Ok(grant.found.len())
    }
}

impl Undecided {
    /// The participants whose vote is missing.
    pub(crate) fn missing(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.votes.iter().filter(|(_, asked)| asked.grant.is_none()).map(|(shard, _)| *shard)
    }
}
