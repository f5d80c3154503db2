//! Messages between groups about a transaction, as they are sent and written to the logs.
//!
//! Each message is addressed to a *shard*. Only the group that serves the shard votes, acknowledges or
//! answers. Any other group names the shard's new owner, or replies that the shard is being moved to it.
//! The example in `commit` shows the order of the messages.

use base::formats::Formats;
use base::ids::{ClientId, LogTime, Sequence};
use base::room::Room;
use bincode::{Decode, Encode};

use crate::ids::Owner;
use crate::ids::ShardId;
use crate::limits::{BASE_TXN_KEYS_MAX, TXN_KEYS_MAX};
use crate::txn::language::{Access, Expiry};

/// An attempt of a transaction. Its number comes from a counter of the home shard that only grows and moves
/// with the shard. So no two attempts have the same name, whichever group coordinates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Attempt {
    /// The shard with the coordinator's record.
    pub home: ShardId,
    /// Number of the attempt in the home shard.
    pub number: u64,
    /// Age of the transaction, the same in all its attempts. A bundle has the age of its oldest transaction.
    pub age: Age,
}

/// Order of transactions by age. The greater one is younger, and gives way if two conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Age {
    /// The latest log time that the client knew when it stamped the transaction. Retries keep it.
    pub sent_at: LogTime,
    /// The client.
    pub client: ClientId,
    /// Sequence of the client's request.
    pub sequence: Sequence,
}

/// A log entry of a shard group about a transaction. It has an effect in only one state of one attempt, so it
/// may arrive late, twice, or at the wrong group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TxnCommand {
    /// From coordinator to participant: lock either all of these keys or none, and return their values.
    Prepare {
        /// The attempt.
        attempt: Attempt,
        /// Shard of the participant.
        shard: ShardId,
        /// The participant's keys in ascending order, and then its encoded ranges in the same way.
        keys: Vec<(Vec<u8>, Access)>,
    },
    /// From participant to coordinator: the shard has locked its keys. It also asks for the decision. The
    /// coordinator's leader proposes it to its own group when a Prepare was granted.
    Vote {
        /// The attempt.
        attempt: Attempt,
        /// Shard of the participant.
        shard: ShardId,
        /// The participant's promise.
        grant: PreparedVote,
    },
    /// Proposed by the coordinator's leader to its own group when a Prepare was refused: abort the
    /// transactions that need this shard.
    Refuse {
        /// The attempt.
        attempt: Attempt,
        /// Shard of the participant.
        shard: ShardId,
        /// The reason.
        conflict: Conflict,
    },
    /// Proposed by the coordinator's leader to its own group when an attempt takes too long: abort the
    /// transactions that still lack a vote.
    Expire {
        /// The attempt.
        attempt: Attempt,
    },
    /// From coordinator to participant: the decision about the attempt.
    Decide {
        /// The attempt.
        attempt: Attempt,
        /// Shard of the participant.
        shard: ShardId,
        /// The decision.
        decision: Decision,
    },
    /// Proposed by the coordinator's leader to its own group when a Decide was acknowledged: this participant
    /// knows the decision.
    Acked {
        /// The attempt.
        attempt: Attempt,
        /// Shard of the participant.
        shard: ShardId,
    },
}

/// The promise of a participant that no other transaction changes these keys before the decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreparedVote {
    /// Number of the lock, from a counter of the participant's shard. It is never reused. A commit names it,
    /// so that it can't be installed twice, or under a lock that a late Prepare made.
    pub lock: u64,
    /// Value and version of each key in the order of the Prepare. `None` for absent keys and for keys that
    /// are only written. The list is empty if the vote only asks for the decision. If the key expires, the
    /// version has its highest bit set.
    ///
    /// A key that is only overwritten has no value here, and its length instead of its version, if its tenant has a storage
    /// limit or the vote has a room. A key with [`Access::skips_value`] has its length instead of its value, as a
    /// little-endian u32. A range has no value, and the number of its keys instead of a version.
    ///
    /// One more entry follows for each key with [`Access::reads_deadline`]: no value and the deadline, if it has one. The
    /// encoded [`Room`] of the group may come last, with the number `u64::MAX`.
    pub found: Vec<Option<(Vec<u8>, u64)>>,
}

/// The decision about an attempt, for one participant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Decision {
    /// Install these writes under this lock, and unlock.
    Commit {
        /// Number of the lock that the participant granted.
        lock: u64,
        /// Each key with its new value, or `None` to remove it. In ascending order, without duplicates.
        writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    },
    /// Unlock, whatever the number of the lock.
    Abort,
    /// Like `Commit`, for keys that expire.
    Install {
        /// Number of the lock that the participant granted.
        lock: u64,
        /// Each written key with its new value, or `None` to remove it. In ascending order, without
        /// duplicates.
        writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        /// When keys expire, written ones and others. In ascending order, without duplicates. Written keys that
        /// aren't in the list never expire.
        expiries: Vec<(Vec<u8>, Expiry)>,
    },
    /// Install the changes of several transactions of a bundle in one step, and unlock.
    Series {
        /// Number of the lock that the participant granted.
        lock: u64,
        /// The changes of each transaction, in the order in which they ran. Watchers see all of them (P11).
        steps: Vec<Changes>,
    },
}

/// The changes of one transaction in one shard. Both lists are in ascending order, without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Changes {
    /// Each written key with its new value, or `None` to remove it.
    pub writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// When keys expire, written ones and others. Written keys that aren't in the list never expire.
    pub expiries: Vec<(Vec<u8>, Expiry)>,
}

/// Borrowed [`Changes`].
#[derive(Clone, Copy)]
pub struct ChangesView<'a> {
    /// As in [`Changes::writes`].
    pub writes: &'a [(Vec<u8>, Option<Vec<u8>>)],
    /// As in [`Changes::expiries`].
    pub expiries: &'a [(Vec<u8>, Expiry)],
}

/// The value of a key in a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VotedValue<'a> {
    /// The key is absent, or it is only written and no limit needs its length.
    None,
    /// The key is read. The version has its highest bit set if the key expires.
    Read {
        /// The value.
        value: &'a [u8],
        /// Its version.
        version: u64,
    },
    /// The key is read without its value.
    Skipped {
        /// Length of the value, in bytes.
        length: u32,
        /// Its version.
        version: u64,
    },
    /// The key is only written, and its tenant has a storage limit or the vote has a room.
    Length(u64),
}

/// The value and the deadline of a key in a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotedKey<'a> {
    /// Its value.
    pub value: VotedValue<'a>,
    /// Its deadline, if it has one and the attempt compares it.
    pub deadline: Option<u64>,
}

/// The number of the entry with the room of a vote. No version, length or deadline is that high.
const ROOM_MARK: u64 = u64::MAX;

impl PreparedVote {
    /// The bytes that stand for the value of a key that is read.
    pub fn value_of(value: &[u8], access: Access) -> Vec<u8> {
        let length = u32::try_from(value.len()).unwrap_or(u32::MAX);
        if access.skips_value { length.to_le_bytes().to_vec() } else { value.to_vec() }
    }

    /// Adds the room of the participant's group, as the last entry of [`PreparedVote::found`].
    pub fn with_room(mut self, room: Option<Room>) -> PreparedVote {
        if room.is_some() {
            self.found.push(Some((Room::encode(room), ROOM_MARK)));
        }
        self
    }

    /// The room of the participant's group, if the vote has one.
    pub fn room(&self) -> Option<Room> {
        let (room, ROOM_MARK) = self.found.last()?.as_ref()? else { return None };
        Room::decode(room)
    }

    /// The entries of [`PreparedVote::found`] that belong to keys.
    pub fn entries(&self) -> &[Option<(Vec<u8>, u64)>] {
        if self.room().is_some() { &self.found[..self.found.len() - 1] } else { &self.found }
    }

    /// Decodes [`PreparedVote::found`] for the keys of the Prepare, which have these accesses.
    pub fn keys(
        &self,
        accesses: impl ExactSizeIterator<Item = Access>,
    ) -> impl Iterator<Item = VotedKey<'_>> {
        let mut deadlines = self.found.iter().skip(accesses.len()).map(|found| Some(found.as_ref()?.1));
        accesses.zip(&self.found).map(move |(access, found)| {
            let value = match found {
                None => VotedValue::None,
                Some((length, version)) if access.skips_value => {
                    let length = length.first_chunk().copied().map_or(0, u32::from_le_bytes);
                    VotedValue::Skipped { length, version: *version }
                }
                Some((value, version)) if access.reads => VotedValue::Read { value, version: *version },
                Some((_, length)) => VotedValue::Length(*length),
            };
            let deadline = if access.reads_deadline { deadlines.next().flatten() } else { None };
            VotedKey { value, deadline }
        })
    }

    /// Size of the values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.entries().iter().flatten().map(|(value, _)| value.len() as u64).sum()
    }
}

impl Decision {
    /// The commit of these changes, in the oldest format that can hold them.
    pub fn commit(lock: u64, mut steps: Vec<Changes>) -> Decision {
        if steps.len() > 1 {
            return Decision::Series { lock, steps };
        }
        let Changes { writes, expiries } = steps.pop().unwrap_or_default();
        if expiries.is_empty() {
            Decision::Commit { lock, writes }
        } else {
            Decision::Install { lock, writes, expiries }
        }
    }

    /// Number of the lock that a commit names. `None` for an abort.
    pub fn lock(&self) -> Option<u64> {
        match self {
            Decision::Commit { lock, .. }
            | Decision::Install { lock, .. }
            | Decision::Series { lock, .. } => Some(*lock),
            Decision::Abort => None,
        }
    }

    /// One decision for each step of a series, in order. Any other decision stays as it is.
    pub fn expand(&self) -> Vec<Decision> {
        let Decision::Series { lock, steps } = self else { return vec![self.clone()] };
        steps.iter().map(|changes| Decision::commit(*lock, vec![changes.clone()])).collect()
    }

    /// The changes of each transaction, in order.
    pub fn changes(&self) -> impl Iterator<Item = ChangesView<'_>> {
        // A decision has either one set of changes or a list of them. Chaining both gives one type of iterator.
        let (single, steps) = match self {
            Decision::Commit { writes, .. } => (Some(ChangesView { writes, expiries: &[] }), &[][..]),
            Decision::Install { writes, expiries, .. } => (Some(ChangesView { writes, expiries }), &[][..]),
            Decision::Series { steps, .. } => (None, &steps[..]),
            Decision::Abort => (None, &[][..]),
        };
        single.into_iter().chain(steps.iter().map(Changes::view))
    }

    /// All written keys with their new values and expiries, in order. A series may write a key several times.
    pub fn writes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>, Expiry)> {
        self.changes().flat_map(ChangesView::writes)
    }

    /// The formats that a release must support to read the decision.
    pub fn formats(&self) -> Formats {
        match self {
            Decision::Commit { .. } | Decision::Abort => Formats::BASE,
            Decision::Install { .. } => Formats::EXPIRY,
            Decision::Series { .. } => Formats::BUNDLES,
        }
    }
}

impl Changes {
    /// Borrows the changes.
    pub fn view(&self) -> ChangesView<'_> {
        ChangesView { writes: &self.writes, expiries: &self.expiries }
    }
}

impl<'a> ChangesView<'a> {
    /// The written keys with their new values, and when they expire.
    pub fn writes(self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>, Expiry)> {
        self.writes.iter().map(move |(key, value)| {
            let at = self.expiries.binary_search_by(|(other, _)| other.cmp(key));
            let expiry = at.ok().and_then(|at| self.expiries.get(at));
            (&key[..], value.as_deref(), expiry.map_or(Expiry::Never, |(_, expiry)| *expiry))
        })
    }

    /// When keys expire that aren't written.
    pub fn other_expiries(self) -> impl Iterator<Item = (&'a [u8], Expiry)> {
        let is_written =
            move |key: &Vec<u8>| self.writes.binary_search_by(|(written, _)| written.cmp(key)).is_ok();
        let others = self.expiries.iter().filter(move |(key, _)| !is_written(key));
        others.map(|(key, expiry)| (&key[..], *expiry))
    }
}

/// The reason why an attempt was aborted. The transaction had no effect, and may be retried with the same
/// age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum Conflict {
    /// The attempt met an older transaction.
    #[error("an older transaction has locked a key")]
    Older,
    /// A shard of the transaction is about to move.
    #[error("a shard of the transaction is about to move")]
    Moving,
    /// A shard of the transaction couldn't be locked in time, because its group has no majority or can't be
    /// reached.
    #[error("a shard of the transaction didn't vote in time")]
    TimedOut,
    /// A shard of the transaction holds the maximum number of locks.
    #[error("a shard of the transaction has too many transactions")]
    Full,
    /// The client has given up the transaction.
    #[error("given up")]
    GivenUp,
    /// The values to read in one shard are larger than a transaction may read. The coordinator then fails the
    /// transaction instead of retrying it.
    #[error("too large")]
    TooLarge,
}

/// The reply of a [`TxnCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TxnAnswer {
    /// To Prepare: the keys are locked.
    Granted(PreparedVote),
    /// To Prepare: the attempt waits for younger transactions that hold the keys. A Vote will follow.
    Waiting,
    /// To Prepare: the keys can't be locked now.
    Refused(Conflict),
    /// To Vote: the attempt isn't decided yet.
    Undecided,
    /// To Vote: the decision. Also to a Prepare that arrives after the attempt has ended.
    Decided(Decision),
    /// To Decide, and to commands that the coordinator's leader proposes to its own group: done, now or
    /// before.
    Done,
    /// The shard isn't served here. Names the owner that it went to, if it was ever here.
    WrongGroup(Option<Owner>),
    /// The shard is being moved, or the state isn't ready for an answer. Retry later.
    Later,
}

/// A message that this group must send to the group of another shard because of a transaction. Computed from
/// applied state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TxnDuty {
    /// The shard to whose group the message is sent.
    pub to: ShardId,
    /// Whether to send the message at once. Otherwise it is sent only after it has been due for a while, as
    /// for a participant that waits for a decision.
    pub urgent: bool,
    /// The message, which the other group writes to its log.
    pub command: TxnCommand,
}

impl TxnCommand {
    /// The formats that a release must support to read the command.
    pub fn formats(&self) -> Formats {
        match self {
            TxnCommand::Decide { decision, .. } => decision.formats(),
            TxnCommand::Prepare { keys, .. } if keys.last().is_some_and(|(_, access)| access.is_range) => {
                Formats::RANGES
            }
            TxnCommand::Vote { grant, .. } if grant.room().is_some() => Formats::ROOM,
            TxnCommand::Prepare { keys, .. }
                if keys.len() as u64 > TXN_KEYS_MAX || keys.iter().any(|(_, access)| access.skips_value) =>
            {
                Formats::SLOW_BATCHES
            }
            TxnCommand::Prepare { keys, .. } if keys.len() as u64 > BASE_TXN_KEYS_MAX => Formats::LARGE_TXNS,
            TxnCommand::Prepare { keys, .. } if keys.iter().any(|(_, access)| access.reads_deadline) => {
                Formats::DEADLINES
            }
            TxnCommand::Prepare { .. }
            | TxnCommand::Vote { .. }
            | TxnCommand::Refuse { .. }
            | TxnCommand::Expire { .. }
            | TxnCommand::Acked { .. } => Formats::BASE,
        }
    }

    /// Number of keys that a participant locks or writes for the command.
    pub fn keys(&self) -> u64 {
        match self {
            TxnCommand::Prepare { keys, .. } => keys.len() as u64,
            TxnCommand::Decide { decision, .. } => decision.changes().map(|it| it.writes.len() as u64).sum(),
            _ => 0,
        }
    }

    /// Size of the keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        match self {
            TxnCommand::Prepare { keys, .. } => keys.iter().map(|(key, _)| key.len() as u64).sum(),
            TxnCommand::Vote { grant, .. } => grant.bytes(),
            TxnCommand::Decide { decision, .. } => {
                let writes =
                    decision.writes().map(|(key, value, _)| key.len() + value.map_or(0, <[u8]>::len));
                let expiries = decision.changes().flat_map(|changes| changes.expiries);
                writes.chain(expiries.map(|(key, _)| key.len())).sum::<usize>() as u64
            }
            TxnCommand::Refuse { .. } | TxnCommand::Expire { .. } | TxnCommand::Acked { .. } => 0,
        }
    }

    /// The attempt that the command is about.
    pub fn attempt(&self) -> Attempt {
        match self {
            TxnCommand::Prepare { attempt, .. }
            | TxnCommand::Vote { attempt, .. }
            | TxnCommand::Refuse { attempt, .. }
            | TxnCommand::Expire { attempt }
            | TxnCommand::Decide { attempt, .. }
            | TxnCommand::Acked { attempt, .. } => *attempt,
        }
    }

    /// The shard whose group must apply the command.
    pub fn to(&self) -> ShardId {
        match self {
            TxnCommand::Prepare { shard, .. } | TxnCommand::Decide { shard, .. } => *shard,
            TxnCommand::Vote { attempt, .. }
            | TxnCommand::Refuse { attempt, .. }
            | TxnCommand::Expire { attempt }
            | TxnCommand::Acked { attempt, .. } => attempt.home,
        }
    }
}

impl TxnDuty {
    /// The command that the leader proposes to its own group after this answer. `None` if there is nothing to
    /// propose, and the message must be sent again later.
    pub fn take(&self, answer: TxnAnswer) -> Option<TxnCommand> {
        match (&self.command, answer) {
            (TxnCommand::Prepare { attempt, shard, .. }, TxnAnswer::Granted(grant)) => {
                Some(TxnCommand::Vote { attempt: *attempt, shard: *shard, grant })
            }
            (TxnCommand::Prepare { attempt, shard, .. }, TxnAnswer::Refused(conflict)) => {
                Some(TxnCommand::Refuse { attempt: *attempt, shard: *shard, conflict })
            }
            (TxnCommand::Decide { attempt, shard, .. }, TxnAnswer::Done) => {
                Some(TxnCommand::Acked { attempt: *attempt, shard: *shard })
            }
            (TxnCommand::Vote { attempt, shard, .. }, TxnAnswer::Decided(decision)) => {
                Some(TxnCommand::Decide { attempt: *attempt, shard: *shard, decision })
            }
            _ => None,
        }
    }

    /// The command that the leader proposes to its own group if the message has been due for too long. `None`
    /// if the message must be repeated until it succeeds.
    pub fn expire(&self) -> Option<TxnCommand> {
        match &self.command {
            TxnCommand::Prepare { attempt, .. } => Some(TxnCommand::Expire { attempt: *attempt }),
            _ => None,
        }
    }

    /// The command that the leader proposes to its own group instead of sending an abort to an unreachable
    /// participant. `None` for any other message. The participant loses nothing: if it has locked keys for
    /// the attempt, it asks the home shard, and an attempt that is unknown there counts as aborted (*presumed
    /// abort*, C. Mohan et al., TODS 1986). So no shard has to keep a record for a group without a majority,
    /// however long that lasts.
    pub fn forget(&self) -> Option<TxnCommand> {
        match &self.command {
            TxnCommand::Decide { attempt, shard, decision: Decision::Abort } => {
                Some(TxnCommand::Acked { attempt: *attempt, shard: *shard })
            }
            _ => None,
        }
    }
}

/// The status of a transaction, as shown by `txn list`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TxnStatus {
    /// The attempt.
    pub attempt: Attempt,
    /// The shard that reports the status: the home shard for a coordinator, otherwise the participant's
    /// shard.
    pub shard: ShardId,
    /// The state of the transaction there.
    pub state: TxnState,
    /// Time since the shard learnt of the attempt, in ms of log time.
    pub since_ms: u64,
    /// For a coordinator: the participants that haven't voted, or haven't acknowledged the decision.
    pub waits_for: Vec<ShardId>,
    /// For a participant: its keys.
    pub keys: Vec<Vec<u8>>,
}

/// The state of a transaction at one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TxnState {
    /// Coordinator: waits for votes.
    Undecided,
    /// Coordinator: has committed, and is informing the participants.
    Committed,
    /// Coordinator: has aborted, and is informing the participants.
    Aborted,
    /// Participant: has locked its keys.
    Prepared,
    /// Participant: waits until younger transactions release its keys.
    Waiting,
}

impl TxnState {
    /// The name of the state.
    pub fn word(self) -> &'static str {
        match self {
            TxnState::Undecided => "undecided",
            TxnState::Committed => "committed",
            TxnState::Aborted => "aborted",
            TxnState::Prepared => "prepared",
            TxnState::Waiting => "waiting",
        }
    }
}
