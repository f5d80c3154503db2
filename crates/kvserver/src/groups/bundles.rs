//! Joins the commands of transactions: one log entry for each attempt and phase, instead of one for each shard.

use std::mem::discriminant;

use kvstore::entry::GroupCommand;
use kvstore::txn::TxnCommand;

/// Minimum number of commands that are joined. Fewer gain little, and the log shows each step of a small transaction.
const JOINED_MIN: usize = 4;
/// Maximum size of the keys and values in joined commands, in bytes.
const JOINED_BYTES_MAX: u64 = 1 << 20;

/// Divides commands for a group into log entries. Their order stays, because a Prepare that overtakes the Decide of
/// the last bundle would be refused.
pub(super) fn join<T>(items: Vec<T>, command: impl Fn(&T) -> &TxnCommand) -> Vec<Vec<T>> {
    let mut items = items.into_iter().peekable();
    let mut entries = Vec::new();
    while let Some(first) = items.next() {
        let mut bytes = command(&first).bytes();
        let mut run = vec![first];
        while let Some(next) = items.next_if(|next| {
            bytes += command(next).bytes();
            bytes <= JOINED_BYTES_MAX && is_same_phase(command(&run[0]), command(next))
        }) {
            run.push(next);
        }
        if run.len() >= JOINED_MIN {
            entries.push(run);
        } else {
            entries.extend(run.into_iter().map(|item| vec![item]));
        }
    }
    entries
}

/// The log entry with these commands.
pub(super) fn entry_of(commands: Vec<TxnCommand>) -> GroupCommand {
    match <[TxnCommand; 1]>::try_from(commands) {
        Ok([single]) => GroupCommand::Txn(single),
        Err(commands) => GroupCommand::Txns(commands),
    }
}

fn is_same_phase(a: &TxnCommand, b: &TxnCommand) -> bool {
    let is_answer =
        |command: &TxnCommand| matches!(command, TxnCommand::Vote { .. } | TxnCommand::Refuse { .. });
    a.attempt() == b.attempt() && (discriminant(a) == discriminant(b) || (is_answer(a) && is_answer(b)))
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::txn::{Age, Attempt, Decision};
    use paxos::ids::{ClientId, LogTime, Sequence};

    use super::*;

    #[test]
    fn commands_are_joined_by_attempt_phase_and_size() {
        let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
        let attempt = |number| Attempt { home: ShardId(3), number, age };
        let shard = ShardId(9);
        let prepare = |number| TxnCommand::Prepare { attempt: attempt(number), shard, keys: Vec::new() };
        let decision = Decision::Commit { lock: 1, writes: vec![(Vec::new(), Some(vec![0; 1 << 18]))] };
        let decide = TxnCommand::Decide { attempt: attempt(1), shard, decision };
        let commands = [vec![decide; 5], vec![prepare(1); 6], vec![prepare(2); 3]].concat();
        let entries = join(commands.clone(), |it| it);
        assert_eq!(entries.iter().map(Vec::len).collect::<Vec<_>>(), [4, 1, 6, 1, 1, 1]);
        assert!(entries.concat() == commands);
    }
}
