//! Read-only access to a world, for programs that draw it.

use std::collections::BTreeMap;

use kvstore::store::Store;
use paxos::ids::ClientId;
use shardmaster::ids::GroupRef;
use shardmaster::master::Master;

use super::World;
use crate::queue::Queue;
use crate::shard::clients::Call;
use crate::shard::message::Message;

/// The cluster of a script.
#[derive(Clone, Copy)]
pub struct Inspection<'a>(pub(in crate::shard) &'a World);

/// The state of a group.
#[derive(Clone, Copy, Debug)]
pub struct GroupState<'a> {
    /// Its id and generation.
    pub group: GroupRef,
    /// Its replicated state.
    pub store: &'a Store,
    /// Whether it has a leader and a majority.
    pub is_up: bool,
    /// Number of leaders that it has had.
    pub leaders: u64,
    /// Whether a former leader is paused.
    pub has_paused_leader: bool,
}

impl<'a> Inspection<'a> {
    /// Returns the state of the shardmaster.
    pub fn master(self) -> &'a Master {
        &self.0.master
    }

    /// Whether the shardmaster has a leader and a majority.
    pub fn is_master_up(self) -> bool {
        self.0.master_up
    }

    /// Returns the groups in the order of their ids.
    pub fn groups(self) -> impl Iterator<Item = GroupState<'a>> {
        self.0.groups.iter().map(|(at, group)| GroupState {
            group: *at,
            store: &group.store,
            is_up: group.up,
            leaders: group.ballot.round,
            has_paused_leader: group.paused.is_some(),
        })
    }

    /// Returns the calls of each client, oldest first.
    pub fn calls(self) -> BTreeMap<ClientId, Vec<&'a Call>> {
        self.0.clients.calls()
    }

    /// Whether the next reply to this client will be lost.
    pub fn loses_reply(self, client: ClientId) -> bool {
        self.0.clients.losing.contains(&client)
    }

    /// Returns the messages in transit.
    pub fn queue(self) -> &'a Queue<Message> {
        &self.0.net
    }

    /// Returns the messages that are due and not in transit.
    pub fn unsent(self) -> Vec<Message> {
        let mut messages = self.0.duties();
        messages.retain(|message| !self.0.net.messages.contains(message));
        messages
    }

    /// Whether a leader would send this message only after a timeout, because it has arrived before, its answer
    /// is in transit, or it isn't urgent.
    pub fn needs_timeout(self, message: &Message) -> bool {
        let is_answer = |other: &Message| {
            (other.from, other.to) == (message.to, message.from)
                && (other.shard(), other.client()) == (message.shard(), message.client())
        };
        !message.is_urgent() || self.0.given.contains(message) || self.0.net.messages.iter().any(is_answer)
    }

    /// Returns the time since the start, in ms.
    pub fn clock_ms(self) -> u64 {
        self.0.clock_ms
    }
}
