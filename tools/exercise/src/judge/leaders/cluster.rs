//! Moves the messages and fires the timers of a run in a fixed order, so that runs share most of their answers.

use std::rc::Rc;

use crate::action::{Action, Command, Selector};
use crate::message::Message;
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::Name;
use crate::violation::Violation;
use crate::world::network::Packet;
use crate::world::{Node, World};

/// Maximum number of deliveries in a row. A solution may send messages back and forth without end.
pub(super) const DELIVERIES_MAX: usize = 80;
/// Maximum number of a node's timers that are tried. A program that numbers its timers needs only the newest ones.
const TIMERS_MAX: usize = 4;

pub(super) type Outcome<T = ()> = Result<T, Violation>;

/// What the network does with each message between nodes, besides delivering it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    None,
    /// It keeps a copy, which may arrive much later.
    Late,
    /// It delivers each answer to the leader twice.
    Immediate,
}

/// The nodes that can reach each other.
#[derive(Clone)]
pub(super) struct Group {
    pub(super) leader: Name,
    pub(super) followers: Vec<Name>,
    /// The id of the first packet that flows. Older ones are held back.
    pub(super) since: usize,
}

impl Group {
    fn contains(&self, node: Name) -> bool {
        node == self.leader || self.followers.contains(&node)
    }
}

/// A moment to which a run can return.
pub(super) struct Checkpoint {
    world: World,
    commands: usize,
}

pub(super) struct Cluster<'a, 'b> {
    pub(super) run: &'a mut Run<'b>,
    copies: Copies,
    /// The ids of the late copies, in ascending order. They never flow on their own.
    late: Vec<usize>,
}

impl<'a, 'b> Cluster<'a, 'b> {
    pub(super) fn new(run: &'a mut Run<'b>, copies: Copies) -> Self {
        Cluster { run, copies, late: Vec::new() }
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { world: self.run.world.clone(), commands: self.run.commands.len() }
    }

    pub(super) fn restore(&mut self, checkpoint: Checkpoint) {
        self.late.retain(|id| *id < checkpoint.world.network.sent);
        self.run.world = checkpoint.world;
        self.run.commands.truncate(checkpoint.commands);
    }

    pub(super) fn node(&self, name: Name) -> &Node {
        self.run.world.nodes.iter().find(|node| node.name == name).expect("the name is from this world")
    }

    /// Returns the id of the next packet.
    pub(super) fn now(&self) -> usize {
        self.run.world.network.sent
    }

    /// Returns the packets in transit from this id on, without late copies.
    pub(super) fn packets(&self, since: usize) -> impl DoubleEndedIterator<Item = &Packet> {
        let packets = &self.run.world.network.packets;
        let first = packets.partition_point(|packet| packet.id < since);
        packets[first..].iter().filter(|packet| self.late.binary_search(&packet.id).is_err())
    }

    /// Returns the ids of the packets for a node that are older than `end`, with late copies.
    pub(super) fn held(&self, node: Name, end: usize) -> Vec<usize> {
        let old = self.run.world.network.packets.iter().take_while(|packet| packet.id < end);
        old.filter(|packet| packet.message.to == node).map(|packet| packet.id).collect()
    }

    pub(super) fn reboot(&mut self, nodes: &[Name]) -> Outcome {
        if self.run.world.rules.has_restarts() {
            for node in nodes {
                self.act(Action::Crash(node))?;
                self.act(Action::Restart(node))?;
            }
        }
        Ok(())
    }

    /// Gives a node a new request. If all clients are waiting, the one with the newest request retries.
    pub(super) fn request(&mut self, node: Name, operation: Operation) -> Outcome {
        let World { exercise, history, .. } = &self.run.world;
        let Some(client) = exercise.clients().iter().find(|client| history.pending(client).is_none()) else {
            return self.retry(history.calls.len() - 1, node);
        };
        let id = self.now();
        self.act(Action::Call(client, node, operation))?;
        self.deliver(id)
    }

    pub(super) fn write(&mut self, node: Name) -> Outcome {
        self.request(node, self.run.world.next_write(0))
    }

    /// Lets the client of a call retry, if it is waiting.
    pub(super) fn retry(&mut self, call: usize, node: Name) -> Outcome {
        let id = self.now();
        self.act(Action::Retry(self.run.world.history.calls[call].client, node))?;
        self.deliver(id)
    }

    /// Delivers the replies to clients. Returns whether a client got its result.
    pub(super) fn deliver_replies(&mut self, since: usize) -> Outcome<bool> {
        let clients = self.run.world.exercise.clients();
        let replies = self.packets(since).filter(|packet| clients.contains(&packet.message.to));
        let before = self.results();
        for id in replies.map(|packet| packet.id).collect::<Vec<_>>() {
            self.deliver(id)?;
        }
        Ok(self.results() > before)
    }

    /// Returns the number of calls that have their result.
    pub(super) fn results(&self) -> usize {
        self.run.world.history.calls.iter().filter(|call| call.reply.is_some()).count()
    }

    /// Lets a node time out so that it sends a wanted message. Returns whether it did, and changes nothing otherwise.
    pub(super) fn time_out(&mut self, node: Name, is_wanted: impl Fn(&Message) -> bool) -> Outcome<bool> {
        let timers = self.run.world.timers.iter().rev().filter(|timer| timer.node == node);
        let names: Vec<_> = timers.take(TIMERS_MAX).map(|timer| timer.name.clone()).collect();
        // One timer may advance a clock that another one reads, so the last attempt fires them all.
        let all = [names.as_slice(); 2].concat();
        let since = self.now();
        for series in names.chunks(1).chain((names.len() > 1).then_some(all.as_slice())) {
            let checkpoint = self.checkpoint();
            for name in series {
                self.act(Action::Timeout(node, name.clone()))?;
                if self.packets(since).any(|packet| is_wanted(&packet.message)) {
                    return Ok(true);
                }
            }
            self.restore(checkpoint);
        }
        Ok(false)
    }

    /// Delivers the wanted messages within a group, and returns them.
    pub(super) fn flow(
        &mut self,
        group: &Group,
        is_wanted: impl Fn(&Message) -> bool,
    ) -> Outcome<Vec<Rc<Message>>> {
        let mut delivered = Vec::new();
        while delivered.len() < DELIVERIES_MAX
            && let Some(packet) = self.next(group, &is_wanted)
        {
            self.transmit(&packet, group)?;
            delivered.push(packet.message);
        }
        Ok(delivered)
    }

    /// Returns the next wanted packet within a group. Those for the leader go first, so that it decides while the
    /// followers have as little as possible.
    pub(super) fn next(&self, group: &Group, is_wanted: impl Fn(&Message) -> bool) -> Option<Packet> {
        let can_flow = |Packet { message, .. }: &&Packet| {
            group.contains(message.to) && group.contains(message.from) && is_wanted(message)
        };
        self.packets(group.since)
            .filter(can_flow)
            .min_by_key(|packet| packet.message.to != group.leader)
            .cloned()
    }

    /// Delivers a packet, and copies it if this run's network does so.
    pub(super) fn transmit(&mut self, packet: &Packet, group: &Group) -> Outcome {
        let copy = self.now();
        match self.copies {
            Copies::Late => {
                self.act_on(packet.id, Action::Duplicate)?;
                self.late.push(copy);
            }
            Copies::Immediate if packet.message.to == group.leader => {
                self.act_on(packet.id, Action::Duplicate)?;
                self.deliver(copy)?;
            }
            Copies::Immediate | Copies::None => {}
        }
        self.deliver(packet.id)
    }

    /// Delivers a packet if it is in transit.
    pub(super) fn deliver(&mut self, id: usize) -> Outcome {
        self.act_on(id, Action::Deliver)
    }

    fn act_on(&mut self, id: usize, action: fn(Selector) -> Action) -> Outcome {
        let network = &self.run.world.network;
        let Ok(index) = network.packets.binary_search_by_key(&id, |packet| packet.id) else { return Ok(()) };
        self.act(action(network.selector(index)))
    }

    fn act(&mut self, action: Action) -> Outcome {
        self.run.attempt(Command::Single(action)).map(drop)
    }
}
