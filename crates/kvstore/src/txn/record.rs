//! The coordinator's record of an attempt. The home shard keeps it from the beginning of the attempt until
//! all participants know the decision.
//!
//! A record is first `Undecided`, and holds the transactions and the votes so far. It then becomes `Decided`, and holds
//! the decisions that participants haven't acknowledged. The messages to send follow from the record (`duties`), so a
//! new leader needs nothing else to continue.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use paxos::ids::LogTime;
use paxos::rsm::room::Room;
use shardmaster::ids::ShardId;

use crate::session::Head;
use crate::txn::bundled::{Bundled, KeyUse, Wait, by_shard, keys_of, owned};
use crate::txn::{Age, Attempt, Conflict, Decision, PreparedVote, TxnCommand, TxnDuty, seeded};
use crate::usage::Usage;

/// Tags of an encoded record. A release without bundles reads only the first two.
const SINGLE: u32 = 0;
const DECIDED: u32 = 1;
const BUNDLE: u32 = 2;

/// The coordinator's record of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) attempt: Attempt,
    /// Log time at which the attempt began.
    pub(crate) since: LogTime,
    pub(crate) state: RecordState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// Waits for votes. Such a record doesn't move with the shard, but prevents the shard from freezing.
    Undecided(Box<Undecided>),
    /// Decided. `pending` contains the participants that don't know the decision yet. The record moves with
    /// the shard.
    Decided { pending: BTreeMap<ShardId, Decision> },
}

/// The state of an attempt that waits for votes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Undecided {
    /// The transactions, oldest first. An attempt with several is a bundle.
    pub(crate) txns: Arc<[Bundled]>,
    /// One entry for each participant, also before its vote arrives.
    pub(crate) votes: BTreeMap<ShardId, ParticipantVote>,
    /// The participants that have refused, or have timed out.
    pub(crate) refusals: BTreeMap<ShardId, Conflict>,
}

/// The vote of one participant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ParticipantVote {
    /// Number of entries that the vote must have.
    pub(crate) entries: u32,
    /// `None` until the vote arrives.
    pub(crate) grant: Option<Arc<PreparedVote>>,
}

impl Record {
    pub(crate) fn undecided(&self) -> Option<&Undecided> {
        match &self.state {
            RecordState::Undecided(undecided) => Some(undecided),
            RecordState::Decided { .. } => None,
        }
    }

    pub(crate) fn is_undecided(&self) -> bool {
        matches!(self.state, RecordState::Undecided(_))
    }

    /// Size of the values that participants haven't installed yet, in bytes.
    pub(crate) fn decided_bytes(&self) -> u64 {
        let RecordState::Decided { pending } = &self.state else { return 0 };
        let values = pending.values().flat_map(Decision::writes).filter_map(|(_, value, _)| value);
        values.map(|value| value.len() as u64).sum()
    }

    /// The most that the participants will grow by the decision, in bytes.
    pub(crate) fn committed_bytes(&self) -> u64 {
        let RecordState::Decided { pending } = &self.state else { return 0 };
        let writes = pending.values().flat_map(Decision::writes);
        writes.map(|(key, value, _)| Usage::of(key, value.map(|value| value.len())).memory_bytes()).sum()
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
                let keys = keys_of(&undecided.txns, shards);
                let prepare = |(shard, keys)| {
                    let attempt = seeded::age_per_shard(attempt, shard, &undecided.txns, shards);
                    let command = TxnCommand::Prepare { attempt, shard, keys: owned(keys) };
                    TxnDuty { to: shard, urgent: true, command }
                };
                by_shard(&keys).filter(|(shard, _)| undecided.is_missing(*shard)).map(prepare).collect()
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

/// Whether an encoded record contains a decision that only releases with bundles can read.
pub(crate) fn has_series(record: &[u8]) -> bool {
    let Ok(Record { state: RecordState::Decided { pending }, .. }) = paxos::codec::decode(record) else {
        return false;
    };
    pending.values().any(|decision| matches!(decision, Decision::Series { .. }))
}

impl ParticipantVote {
    pub(crate) fn new(keys: &[KeyUse<'_>]) -> ParticipantVote {
        let entries = keys.len() + keys.iter().filter(|used| used.access.reads_deadline).count();
        ParticipantVote { entries: u32::try_from(entries).unwrap_or(u32::MAX), grant: None }
    }
}

impl Undecided {
    /// Whether the attempt has several transactions.
    pub(crate) fn is_bundle(&self) -> bool {
        self.txns.len() > 1
    }

    /// The participants whose answer is missing.
    pub(crate) fn missing(&self) -> impl Iterator<Item = ShardId> + '_ {
        let ungranted = self.votes.iter().filter(|(_, vote)| vote.grant.is_none());
        ungranted.map(|(shard, _)| *shard).filter(|shard| !self.refusals.contains_key(shard))
    }

    /// Whether the shard is a participant that has neither voted nor refused.
    pub(crate) fn is_missing(&self, shard: ShardId) -> bool {
        self.votes.get(&shard).is_some_and(|vote| vote.grant.is_none()) && !self.refusals.contains_key(&shard)
    }

    /// Total size of the values in the votes, in bytes.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.votes.values().filter_map(|vote| vote.grant.as_deref()).map(PreparedVote::bytes).sum()
    }

    /// The room in the vote of a participant.
    pub(crate) fn room_of(&self, shard: ShardId) -> Option<Room> {
        self.votes.get(&shard)?.grant.as_ref()?.room()
    }

    /// Records the vote of a participant, unless it has answered before. `bytes_left` is the size of the values that a
    /// bundle may still read. A vote above that size counts as a refusal.
    pub(crate) fn add_vote(&mut self, shard: ShardId, grant: PreparedVote, bytes_left: &mut u64) {
        let is_too_large = self.is_bundle() && grant.bytes() > *bytes_left;
        let Some(vote) = self.votes.get_mut(&shard) else { return };
        let has_answered = vote.grant.is_some() || self.refusals.contains_key(&shard);
        // A participant that only asks for the decision sends a vote without entries.
        let has_all_entries = usize::try_from(vote.entries) == Ok(grant.entries().len());
        if has_answered || !has_all_entries {
            return;
        }
        if is_too_large {
            return self.add_refusal(shard, Conflict::TooLarge);
        }
        *bytes_left = bytes_left.saturating_sub(grant.bytes());
        vote.grant = Some(Arc::new(grant));
    }

    /// Records a refusal. In a bundle, only the first answer of a shard counts.
    pub(crate) fn add_refusal(&mut self, shard: ShardId, conflict: Conflict) {
        if !self.is_bundle() || self.is_missing(shard) {
            self.refusals.insert(shard, conflict);
        }
    }

    /// The reason why a transaction can't run, if one of its shards has refused.
    pub(crate) fn refusal_of(&self, bundled: &Bundled, shards: u16) -> Option<Conflict> {
        let first = *self.refusals.values().next()?;
        if !self.is_bundle() {
            return Some(first);
        }
        bundled.shards(shards).find_map(|shard| self.refusals.get(&shard).copied())
    }

    /// Whether the attempt can be decided: each transaction has either the votes of all its shards, or a refusal.
    pub(crate) fn is_complete(&self, shards: u16) -> bool {
        let waits = |bundled: &Bundled| {
            self.refusal_of(bundled, shards).is_none()
                && bundled.shards(shards).any(|shard| self.is_missing(shard))
                && !seeded::stops_waiting(bundled, shards, |shard| self.is_missing(shard))
        };
        self.missing().next().is_none() || !self.txns.iter().any(waits)
    }
}

impl Encode for Record {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.attempt, self.since).encode(encoder)?;
        match &self.state {
            RecordState::Decided { pending } => (DECIDED, pending).encode(encoder),
            RecordState::Undecided(undecided) => match &*undecided.txns {
                // A single transaction ends with its first refusal, and never returns to the queue. So neither its
                // refusals nor its wait are stored.
                [Bundled { head, attached, txn, wait: _ }] => {
                    (SINGLE, head.ack_through, head.request_hash, attached, txn, &undecided.votes)
                        .encode(encoder)
                }
                _ => (BUNDLE, undecided).encode(encoder),
            },
        }
    }
}

impl<C> Decode<C> for Record {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Record, DecodeError> {
        let (attempt, since, tag): (Attempt, LogTime, u32) = Decode::decode(decoder)?;
        let state = match tag {
            SINGLE => {
                let (ack_through, request_hash, attached, txn, votes) = Decode::decode(decoder)?;
                let Age { sent_at, client, sequence } = attempt.age;
                let head = Head { client, sequence, ack_through, sent_at, request_hash };
                let txns = Arc::new([Bundled { head, attached, txn, wait: Wait::default() }]);
                RecordState::Undecided(Box::new(Undecided { txns, votes, refusals: BTreeMap::new() }))
            }
            DECIDED => RecordState::Decided { pending: Decode::decode(decoder)? },
            BUNDLE => RecordState::Undecided(Decode::decode(decoder)?),
            _ => return Err(DecodeError::Other("unknown kind of record")),
        };
        Ok(Record { attempt, since, state })
    }
}
