//! Limits the size of the values that transactions read from other groups. The size is checked before values
//! are sent, and before they are logged. A transaction that reads too much is aborted as soon as this is
//! known.

use std::collections::BTreeMap;

use kvstore::command::{Reply, ShardId};
use kvstore::limits::{LARGE_TXN_KEYS_FACTOR, TXN_BYTES_MAX, TXN_KEYS_MAX};
use kvstore::machine::{self, Machine};
use kvstore::query::LARGE_BYTES;
use kvstore::txn::{Attempt, Conflict, TxnAnswer, TxnCommand};
use paxos::ids::GroupId;
use runtime::api::CallResult;

use crate::node::context::NodeContext;

/// Maximum size of the values in the answers to one call, in bytes. Further votes are left out, and
/// requested again. The limit is well below the maximum size of a message.
const CALL_BYTES_MAX: u64 = 32 << 20;
/// Maximum size of the votes of an attempt, in bytes. Four bytes stand for each value that a large transaction skips. The
/// coordinator checks the exact limit.
const VOTE_BYTES_MAX: u64 = TXN_BYTES_MAX + 4 * TXN_KEYS_MAX * LARGE_TXN_KEYS_FACTOR;

/// Home shard and number of an attempt.
type Name = (ShardId, u64);

fn name_of(attempt: &Attempt) -> Name {
    (attempt.home, attempt.number)
}

/// The sizes of an attempt's votes, in bytes. A Prepare is repeated on a slow link, but its vote counts once.
type Sizes = BTreeMap<ShardId, u64>;

/// Sizes of the votes in the answers to one call.
#[derive(Default)]
pub(crate) struct Granted {
    /// The sizes of each attempt, and their sum.
    by_attempt: BTreeMap<Name, (Sizes, u64)>,
    bytes: u64,
}

impl Granted {
    /// Checks the answers to the commands of one request, and replaces those whose values are too large. `prepares` has the
    /// attempt and the shard of each command that is a Prepare.
    pub(crate) fn weigh(
        &mut self,
        prepares: &[Option<(Attempt, ShardId)>],
        mut result: CallResult<Machine>,
    ) -> CallResult<Machine> {
        let answers = match &mut result {
            CallResult::Reply(machine::Reply::Store(Reply::CrossGroup(answer))) => {
                std::slice::from_mut(&mut **answer)
            }
            CallResult::Reply(machine::Reply::Store(Reply::CrossGroupEach(answers))) => answers,
            _ => return result,
        };
        for (prepare, answer) in prepares.iter().zip(answers) {
            let (Some((attempt, shard)), TxnAnswer::Granted(grant)) = (prepare, &answer) else { continue };
            let bytes = grant.bytes();
            let (sizes, sum) = self.by_attempt.entry(name_of(attempt)).or_default();
            *sum = *sum + bytes - sizes.insert(*shard, bytes).unwrap_or_default();
            if *sum > VOTE_BYTES_MAX {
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
        let received = match context.read(self.by, machine::Query::ReadSoFar(self.attempt)).await {
            Some(machine::Answer::ReadSoFar(sizes)) => sizes,
            _ => Sizes::new(),
        };
        self.checked_with(received)
    }

    /// Like [`LargeVotes::checked`]. `sizes` are those of the votes that the coordinator has received before.
    fn checked_with(self, mut sizes: Sizes) -> Vec<(GroupId, TxnCommand)> {
        let LargeVotes { by, attempt, mut votes, .. } = self;
        for vote in &votes {
            if let TxnCommand::Vote { shard, grant, .. } = vote {
                sizes.entry(*shard).or_insert(grant.bytes());
            }
        }
        if sizes.values().sum::<u64>() > VOTE_BYTES_MAX {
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
    fn weighed(granted: &mut Granted, number: u64, shard: u16, bytes: usize) -> Option<bool> {
        let answer = TxnAnswer::Granted(grant(bytes));
        let result = CallResult::Reply(machine::Reply::Store(Reply::CrossGroup(Box::new(answer))));
        match granted.weigh(&[Some((attempt(number), ShardId(shard)))], result) {
            CallResult::Reply(machine::Reply::Store(Reply::CrossGroup(answer))) => {
                (*answer != TxnAnswer::Refused(Conflict::TooLarge)).then_some(*answer != TxnAnswer::Later)
            }
            _ => panic!("another answer"),
        }
    }

    #[test]
    fn an_attempt_that_reads_too_much_is_refused_and_many_attempts_come_in_turn() {
        let mut granted = Granted::default();
        assert_eq!(weighed(&mut granted, 1, 0, 5 << 20), Some(true));
        assert_eq!(weighed(&mut granted, 1, 1, 5 << 20), None);
        let others: Vec<_> = (2..7).map(|number| weighed(&mut granted, number, 0, 8 << 20)).collect();
        assert_eq!(others, [Some(true), Some(true), Some(true), Some(false), Some(false)]);
        assert_eq!(weighed(&mut granted, 9, 0, 100), Some(true));
    }

    #[test]
    fn a_repeated_vote_counts_once() {
        let mut granted = Granted::default();
        assert_eq!(weighed(&mut granted, 1, 0, 5 << 20), Some(true));
        assert_eq!(weighed(&mut granted, 1, 0, 5 << 20), Some(true));

        let is_refused = |shards: &[u16], received: u16| {
            let vote = |shard: &u16| TxnCommand::Vote {
                attempt: attempt(1),
                shard: ShardId(*shard),
                grant: grant(5 << 20),
            };
            let mut commands = shards.iter().map(|shard| (GroupId(1), vote(shard))).collect();
            let checked =
                take_large(&mut commands).remove(0).checked_with([(ShardId(received), 5 << 20)].into());
            checked.iter().any(|(_, command)| matches!(command, TxnCommand::Refuse { .. }))
        };
        assert!(!is_refused(&[7, 7], 7));
        assert!(is_refused(&[7], 8));
    }

    #[test]
    fn large_votes_are_taken_out_by_attempt() {
        let vote = |number, bytes| {
            let attempt = attempt(number);
            let shard = ShardId(200);
            (GroupId(1), TxnCommand::Vote { attempt, shard, grant: grant(bytes) })
        };
        let expire = (GroupId(1), TxnCommand::Expire { attempt: attempt(1) });
        let mut commands = vec![vote(1, 40_000), vote(2, 40_000), expire.clone(), vote(1, 40_000)];
        let large = take_large(&mut commands);
        assert_eq!(commands, [vote(2, 40_000), expire]);
        assert_eq!((large.len(), large[0].bytes, large[0].votes.len()), (1, 80_000, 2));
    }
}
