//! The coordinator's record of an attempt. The home shard keeps it from the beginning of the attempt until
//! all participants know the decision.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::session::Head;
use crate::txn::member::{KeyUse, Member, Wait, by_shard, keys_of, owned};
use crate::txn::{Age, Attempt, Conflict, Decision, PreparedVote, TxnCommand, TxnDuty};

/// Tags of an encoded record. All releases read the first two.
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

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Undecided {
    /// The transactions, oldest first. An attempt with several is a bundle.
    pub(crate) members: Arc<[Member]>,
    /// The votes, by participant.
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
                let keys = keys_of(&undecided.members, shards);
                let prepare = |(shard, keys)| {
                    let attempt = attempt_in(shard, attempt, &undecided.members, shards);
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

/// The attempt as a participant gets it. It must have the same age everywhere, or bundles could wait for each other.
pub(crate) fn attempt_in(shard: ShardId, attempt: Attempt, members: &[Member], shards: u16) -> Attempt {
    if mutants::is_on(Mutant::AgePerShard)
        && let Some(oldest) = members.iter().find(|member| member.shards(shards).any(|used| used == shard))
    {
        return Attempt { age: oldest.age(), ..attempt };
    }
    attempt
}

impl ParticipantVote {
    pub(crate) fn new(keys: &[KeyUse<'_>]) -> ParticipantVote {
        let entries = keys.len() + keys.iter().filter(|it| it.access.reads_deadline).count();
        ParticipantVote { entries: u32::try_from(entries).unwrap_or(u32::MAX), grant: None }
    }
}

impl Undecided {
    pub(crate) fn is_bundle(&self) -> bool {
        self.members.len() > 1
    }

    /// The participants whose answer is missing.
    pub(crate) fn missing(&self) -> impl Iterator<Item = ShardId> + '_ {
        let ungranted = self.votes.iter().filter(|(_, asked)| asked.grant.is_none());
        ungranted.map(|(shard, _)| *shard).filter(|shard| !self.refusals.contains_key(shard))
    }

    pub(crate) fn is_missing(&self, shard: ShardId) -> bool {
        self.votes.get(&shard).is_some_and(|asked| asked.grant.is_none())
            && !self.refusals.contains_key(&shard)
    }

    /// Total size of the values in the votes, in bytes.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.votes.values().filter_map(|asked| asked.grant.as_deref()).map(PreparedVote::bytes).sum()
    }

    /// Records a missing vote. `bytes_left` is the size of the values that a bundle may still read.
    pub(crate) fn grant(&mut self, shard: ShardId, grant: PreparedVote, bytes_left: &mut u64) {
        let is_too_large = self.is_bundle() && grant.bytes() > *bytes_left;
        let Some(asked) = self.votes.get_mut(&shard) else { return };
        let has_answered = asked.grant.is_some() || self.refusals.contains_key(&shard);
        // A vote that only asks for the decision contains no values.
        if has_answered || usize::try_from(asked.entries) != Ok(grant.found.len()) {
            return;
        }
        if is_too_large {
            return self.refuse(shard, Conflict::TooLarge);
        }
        *bytes_left = bytes_left.saturating_sub(grant.bytes());
        asked.grant = Some(Arc::new(grant));
    }

    /// Records a refusal. In a bundle, the first answer of a shard stands.
    pub(crate) fn refuse(&mut self, shard: ShardId, conflict: Conflict) {
        if !self.is_bundle() || self.is_missing(shard) {
            self.refusals.insert(shard, conflict);
        }
    }

    /// The reason why a member can't run, if one of its shards has refused.
    pub(crate) fn refusal_of(&self, member: &Member, shards: u16) -> Option<Conflict> {
        let any = *self.refusals.values().next()?;
        if !self.is_bundle() {
            return Some(any);
        }
        member.shards(shards).find_map(|shard| self.refusals.get(&shard).copied())
    }

    /// Whether each member has either all its votes or a refusal.
    pub(crate) fn is_complete(&self, shards: u16) -> bool {
        let waits = |member: &Member| {
            self.refusal_of(member, shards).is_none()
                && member.shards(shards).any(|shard| self.is_missing(shard))
        };
        self.missing().next().is_none() || !self.members.iter().any(waits)
    }
}

impl Encode for Record {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.attempt, self.since).encode(encoder)?;
        match &self.state {
            RecordState::Decided { pending } => (DECIDED, pending).encode(encoder),
            RecordState::Undecided(undecided) => match &*undecided.members {
                // A single transaction ends with its first refusal, and never returns to the queue.
                [Member { head, attached, txn, wait: _ }] => {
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
                let members = Arc::new([Member { head, attached, txn, wait: Wait::default() }]);
                RecordState::Undecided(Box::new(Undecided { members, votes, refusals: BTreeMap::new() }))
            }
            DECIDED => RecordState::Decided { pending: Decode::decode(decoder)? },
            BUNDLE => RecordState::Undecided(Decode::decode(decoder)?),
            _ => return Err(DecodeError::Other("unknown kind of record")),
        };
        Ok(Record { attempt, since, state })
    }
}
