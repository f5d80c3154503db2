//! Remembers which groups have turned bundles on, and joins the commands for them: one log entry for each attempt and
//! phase, instead of one for each shard.

use std::collections::BTreeMap;
use std::mem::discriminant;

use kvstore::entry::GroupCommand;
use kvstore::txn::TxnCommand;
use parking_lot::Mutex;
use shardmaster::ids::GroupRef;

/// Minimum number of commands that are joined. Fewer gain little, and the log shows each step of a small transaction.
const JOINED_MIN: usize = 4;
/// Maximum size of the keys and values in joined commands, in bytes.
const JOINED_BYTES_MAX: u64 = 1 << 20;

/// The groups to which this process has sent [`GroupCommand::StartBundles`].
#[derive(Default)]
pub(super) struct BundleSwitch(Mutex<BTreeMap<GroupRef, State>>);

#[derive(PartialEq)]
enum State {
    Sent,
    On,
}

impl BundleSwitch {
    /// Returns whether the caller must send the command to this group. `is_allowed` is called only if it is needed.
    pub(super) fn begin(&self, group: GroupRef, is_allowed: impl FnOnce() -> bool) -> bool {
        let mut states = self.0.lock();
        let is_due = !states.contains_key(&group) && is_allowed();
        if is_due {
            states.insert(group, State::Sent);
        }
        is_due
    }

    /// Records whether the group has applied the command.
    pub(super) fn end(&self, group: GroupRef, is_on: bool) {
        if is_on {
            self.0.lock().insert(group, State::On);
        } else {
            self.0.lock().remove(&group);
        }
    }

    pub(super) fn is_on(&self, group: GroupRef) -> bool {
        self.0.lock().get(&group) == Some(&State::On)
    }

    /// Divides commands for a group into log entries. Their order stays, because a Prepare that overtakes the Decide of
    /// the last bundle would be refused.
    pub(super) fn join<T>(
        &self,
        to: GroupRef,
        items: Vec<T>,
        command: impl Fn(&T) -> &TxnCommand,
    ) -> Vec<Vec<T>> {
        let is_on = self.is_on(to);
        let mut items = items.into_iter().peekable();
        let mut entries = Vec::new();
        while let Some(first) = items.next() {
            let mut bytes = command(&first).bytes();
            let mut run = vec![first];
            while let Some(next) = items.next_if(|next| {
                bytes += command(next).bytes();
                is_on && bytes <= JOINED_BYTES_MAX && is_same_phase(command(&run[0]), command(next))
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
    use paxos::ids::{ClientId, Generation, GroupId, LogTime, Sequence};

    use super::*;

    const GROUP: GroupRef = GroupRef { group: GroupId(1), generation: Generation(1) };

    #[test]
    fn the_switch_is_sent_once_it_is_allowed_and_until_it_succeeds() {
        let switch = BundleSwitch::default();
        assert!(!switch.begin(GROUP, || false));
        for is_on in [false, true] {
            assert!(switch.begin(GROUP, || true));
            assert!(!switch.begin(GROUP, || true));
            switch.end(GROUP, is_on);
        }
        assert!(!switch.begin(GROUP, || true));
    }

    #[test]
    fn commands_are_joined_by_attempt_phase_and_size_after_the_switch() {
        let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
        let attempt = |number| Attempt { home: ShardId(3), number, age };
        let shard = ShardId(9);
        let prepare = |number| TxnCommand::Prepare { attempt: attempt(number), shard, keys: Vec::new() };
        let decision = Decision::Commit { lock: 1, writes: vec![(Vec::new(), Some(vec![0; 1 << 18]))] };
        let decide = TxnCommand::Decide { attempt: attempt(1), shard, decision };
        let commands = [vec![decide; 5], vec![prepare(1); 6], vec![prepare(2); 3]].concat();
        let switch = BundleSwitch::default();
        assert_eq!(switch.join(GROUP, commands.clone(), |it| it).len(), commands.len());
        switch.end(GROUP, true);
        let entries = switch.join(GROUP, commands.clone(), |it| it);
        assert_eq!(entries.iter().map(Vec::len).collect::<Vec<_>>(), [4, 1, 6, 1, 1, 1]);
        assert!(entries.concat() == commands);
    }
}
