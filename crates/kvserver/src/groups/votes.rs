//! Limits the size of the values that transactions read from other groups. The size is checked before values
//! are sent, and before they are logged. A transaction that reads too much is aborted as soon as this is
//! known.

use std::collections::BTreeMap;

use kvstore::command::{Reply, ShardId};
use kvstore::limits::TXN_BYTES_MAX;
use kvstore::machine::{self, Machine};
use kvstore::query::LARGE_BYTES;
use kvstore::txn::{Attempt, Conflict, TxnAnswer, TxnCommand};
use paxos::ids::GroupId;
use runtime::api::CallResult;

use crate::node::context::NodeContext;

/// Maximum size of the values in the answers to one call, in bytes. Further votes are left out, and
/// requested again. The limit is well below the maximum size of a message.
const CALL_BYTES_MAX: u64 = 32 << 20;

/// Home shard and number of an attempt.
type Name = (ShardId, u64);

fn name_of(attempt: &Attempt) -> Name {
    (attempt.home, attempt.number)
}

/// Sizes of the votes in the answers to one call.
#[derive(Default)]
pub(crate) struct Granted {
    by_attempt: BTreeMap<Name, u64>,
    bytes: u64,
}

impl Granted {
    /// Checks the answers to Prepares of this attempt. Replaces those whose values are too large.
    pub(crate) fn weigh(
        &mut self,
        attempt: Option<Attempt>,
        mut result: CallResult<Machine>,
    ) -> CallResult<Machine> {
        let Some(attempt) = attempt else { return result };
        let answers = match &mut result {
            CallResult::Reply(machine::Reply::Store(Reply::Between(answer))) => {
                std::slice::from_mut(&mut **answer)
            }
            CallResult::Reply(machine::Reply::Store(Reply::BetweenEach(answers))) => answers,
            _ => return result,
        };
        let of_attempt = self.by_attempt.entry(name_of(&attempt)).or_default();
        for answer in answers {
            let TxnAnswer::Granted(grant) = answer else { continue };
            let bytes = grant.bytes();
            *of_attempt += bytes;
            if *of_attempt > TXN_BYTES_MAX {
                *answer = TxnAnswer::Refused(Conflict::TooLarge);
            } else if self.bytes > 0 && self.bytes + bytes > CALL_BYTES_MAX {
                *answer = TxnAnswer::Later;
            } else {
                self.bytes += bytes;
            }
        }
        result
    }
}

/// The votes of an attempt that reads large values.
pub(crate) struct LargeVotes {
    by: GroupId,
    attempt: Attempt,
    bytes: u64,
    votes: Vec<TxnCommand>,
}

/// Removes the votes of attempts that read large values from `commands`, and returns them.
pub(crate) fn take_large(commands: &mut Vec<(GroupId, TxnCommand)>) -> Vec<LargeVotes> {
    let vote = |command: &TxnCommand| match command {
        TxnCommand::Vote { attempt, grant, .. } => Some((*attempt, grant.bytes())),
        _ => None,
    };
    let mut read: BTreeMap<(GroupId, Name), LargeVotes> = BTreeMap::new();
    for (by, command) in commands.iter() {
        let Some((attempt, bytes)) = vote(command) else { continue };
        let new = LargeVotes { by: *by, attempt, bytes: 0, votes: Vec::new() };
        read.entry((*by, name_of(&attempt))).or_insert(new).bytes += bytes;
    }
    read.retain(|_, votes| votes.bytes > LARGE_BYTES as u64);
    if !read.is_empty() {
        for (by, command) in std::mem::take(commands) {
            let large = vote(&command).and_then(|(attempt, _)| read.get_mut(&(by, name_of(&attempt))));
            match large {
                Some(large) => large.votes.push(command),
                None => commands.push((by, command)),
            }
        }
    }
    read.into_values().collect()
}

impl LargeVotes {
    /// Returns the commands for the log of the attempt's group: the votes, or refusals if the attempt reads
    /// too much.
    pub(crate) async fn checked(self, context: &NodeContext) -> Vec<(GroupId, TxnCommand)> {
        let LargeVotes { by, attempt, bytes, mut votes } = self;
        let before = match context.read(by, machine::Query::ReadSoFar(attempt)).await {
            Some(machine::Answer::ReadSoFar(bytes)) => bytes,
            _ => 0,
        };
        if before + bytes > TXN_BYTES_MAX {
            for vote in &mut votes {
                if let TxnCommand::Vote { shard, .. } = *vote {
                    *vote = TxnCommand::Refuse { attempt, shard, conflict: Conflict::TooLarge };
                }
            }
        }
        votes.into_iter().map(|vote| (by, vote)).collect()
    }
}

#[cfg(test)]
mod tests {
    use kvstore::txn::{Age, PreparedVote};
    use paxos::ids::{ClientId, LogTime, Sequence};

    use super::*;

    fn attempt(number: u64) -> Attempt {
        let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
        Attempt { home: ShardId(3), number, age }
    }

    fn grant(bytes: usize) -> PreparedVote {
        PreparedVote { lock: 1, found: vec![Some((vec![7; bytes], 1)), None] }
    }

    /// Returns `Some(true)` if the values may be sent, `Some(false)` if they must be requested again, and
    /// `None` if the attempt is refused permanently.
    fn weighed(granted: &mut Granted, number: u64, bytes: usize) -> Option<bool> {
        let answer = TxnAnswer::Granted(grant(bytes));
        let result = CallResult::Reply(machine::Reply::Store(Reply::Between(Box::new(answer))));
        match granted.weigh(Some(attempt(number)), result) {
            CallResult::Reply(machine::Reply::Store(Reply::Between(answer))) => {
                (*answer != TxnAnswer::Refused(Conflict::TooLarge)).then_some(*answer != TxnAnswer::Later)
            }
            _ => panic!("another answer"),
        }
    }

    #[test]
    fn an_attempt_that_reads_too_much_is_refused_and_many_attempts_come_in_turn() {
        let mut granted = Granted::default();
        assert_eq!(weighed(&mut granted, 1, 5 << 20), Some(true));
        assert_eq!(weighed(&mut granted, 1, 5 << 20), None);
        let others: Vec<_> = (2..7).map(|number| weighed(&mut granted, number, 8 << 20)).collect();
        assert_eq!(others, [Some(true), Some(true), Some(true), Some(false), Some(false)]);
        assert_eq!(weighed(&mut granted, 9, 100), Some(true));
    }

    #[test]
    fn large_votes_are_taken_out_by_attempt() {
        let vote = |number, bytes| {
            let (attempt, shard) = (attempt(number), ShardId(200));
            (GroupId(1), TxnCommand::Vote { attempt, shard, grant: grant(bytes) })
        };
        let expire = (GroupId(1), TxnCommand::Expire { attempt: attempt(1) });
        let mut commands = vec![vote(1, 40_000), vote(2, 40_000), expire.clone(), vote(1, 40_000)];
        let large = take_large(&mut commands);
        assert_eq!(commands, [vote(2, 40_000), expire]);
        assert_eq!((large.len(), large[0].bytes, large[0].votes.len()), (1, 80_000, 2));
    }
}
