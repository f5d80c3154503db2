//! The faults of a world: misdirected and damaged messages, lost majorities, and leaders that die or pause.

use kvstore::handoff::{HandoffCommand, Item};
use kvstore::store::Store;
use paxos::ids::GroupId;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;
use shardmaster::master::Master;

use super::{World, founders};
use crate::shard::message::{Body, Message, Party};
use crate::shard::text;
use crate::shard::trace::Fact;
use crate::violation::Violation;

impl World {
    /// Sends messages about transactions to another party. Returns how many.
    pub(in crate::shard) fn redirect(
        &mut self,
        to: Party,
        mut selector: impl FnMut(&Message) -> bool,
    ) -> usize {
        let mut count = 0;
        for message in &mut self.net.messages {
            if matches!(message.body, Body::Txn(_)) && selector(message) {
                message.to = to;
                count += 1;
            }
        }
        count
    }

    /// Changes a byte in the first value of each selected message. Returns how many.
    pub(in crate::shard) fn damage(&mut self, mut selector: impl FnMut(&Message) -> bool) -> usize {
        self.checker.damaged = true;
        let mut count = 0;
        for message in self.net.messages.iter_mut().filter(|message| selector(message)) {
            let Body::Command(HandoffCommand::Chunk(chunk)) = &mut message.body else { continue };
            let value = chunk.items.iter_mut().find_map(|item| match item {
                Item::Key { value: Some((_, value)), .. } => value.first_mut(),
                Item::Key { value: None, .. } | Item::Row { .. } | Item::Record { .. } => None,
                Item::ShardTime(_) | Item::Change(_) | Item::Changelog { .. } | Item::Mirror(_) => None,
            });
            if let Some(byte) = value {
                *byte = byte.wrapping_add(1);
                count += 1;
            }
        }
        count
    }

    /// A party loses its majority, or has one again.
    pub(in crate::shard) fn set_up(&mut self, party: Party, up: bool) {
        match party {
            Party::Master => self.master_up = up,
            Party::Group(at) => {
                if let Some(group) = self.groups.get_mut(&at) {
                    group.up = up;
                }
            }
        }
    }

    /// The leader of a party dies. The messages from and to it are lost. The next leader starts from a
    /// snapshot.
    pub(in crate::shard) fn leader_dies(&mut self, party: Party) {
        for message in self.net.take(|message| message.from == party || message.to == party) {
            let text = format!("  lost {} {message}", message.link());
            self.note(Fact::Lost(Box::new(message)).line(text));
        }
        let shards = self.master.shard_count();
        let verdict = match party {
            Party::Master => {
                self.given.clear();
                let limits = self.master.limits().clone();
                let group = GroupId(1);
                let owners = vec![group; usize::from(shards)];
                let empty = Master::with_limits(limits, shards, &[group], &founders(), owners);
                let derived = |master: &Master| (master.duties(), master.state_bytes());
                let restored = restored(empty, &self.master, derived).map(|master| self.master = master);
                restored
                    .ok_or_else(|| Violation::new("P5", "The shardmaster's new leader has another state."))
            }
            Party::Group(at) => {
                self.leave(at);
                let Some(group) = self.groups.get_mut(&at) else { return };
                group.change_leader();
                let empty = Store::new(self.limits.clone(), shards, &[]);
                let derived =
                    |s: &Store| (s.duties(), s.txn_duties(), s.copies(), s.state_hash(), s.state_bytes());
                let restored = restored(empty, &group.store, derived).map(|store| group.store = store);
                restored.ok_or_else(|| self.checker.incomplete_snapshot(at, &group.store))
            }
        };
        self.record_verdict(verdict);
        self.check();
    }

    /// Clients that waited at the leader of a group get no answer.
    fn leave(&mut self, at: GroupRef) {
        for (client, sequence) in self.clients.lose_leader(at) {
            self.note(format!("  {} {sequence} hears nothing", text::client(client)));
        }
        self.reads.retain(|(there, _)| *there != at);
    }

    /// The leader of a group is paused, and another one takes over.
    pub(in crate::shard) fn pause(&mut self, at: GroupRef) {
        let under_way = self.net.take(|message| message.from == Party::Group(at));
        if let Some(group) = self.groups.get_mut(&at) {
            group.paused = Some((group.store.clone(), under_way));
            group.change_leader();
        }
        self.leave(at);
    }

    /// The paused leader continues. It sends the messages that it had in transit, and those for the pending
    /// duties of its old state.
    pub(in crate::shard) fn resume(&mut self, at: GroupRef) {
        let paused = self.groups.get_mut(&at).and_then(|group| group.paused.take());
        if let Some((old, under_way)) = paused {
            self.put(under_way);
            self.put(self.duties_of(at, &old));
        }
    }
}

/// Restores a state from its snapshot. The result, and what is derived from it, must be the same.
fn restored<S: StateMachine + PartialEq, D: PartialEq>(
    empty: S,
    state: &S,
    derived: impl Fn(&S) -> D,
) -> Option<S> {
    empty.restore(&mut state.pages()).ok().filter(|it| it == state && derived(it) == derived(state))
}
