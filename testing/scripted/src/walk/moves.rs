//! Draws the commands of one run. Each run has its own weights, and omits some kinds of moves, so that the others
//! happen often (A. Groce et al., "Swarm Testing", 2012).
//!
//! Moves keep the assumptions of the protocol: no message is forged, no synced vote is lost, and no timer of a lease
//! fires early.

use paxos::ids::NodeId;
use paxos::io::Timer;
use paxos::message::Envelope;
use paxos::trace;

use super::position::Position;
use crate::command::Text;
use crate::group::Group;
use crate::prng::Prng;
use crate::script::selecting_words;

/// Maximum number of messages in transit. Above it, random ones are lost.
const MESSAGES_MAX: usize = 40;
/// The timers that leases rely on. All others may fire early.
const LEASE_TIMERS: [Timer; 3] = [Timer::LeaderSilent, Timer::RestartWait, Timer::GrantWait];

/// A kind of move.
#[derive(Clone, Copy)]
enum Move {
    Network,
    Partition,
    Timer,
    Heartbeat,
    Elect,
    Propose,
    Read,
    Transfer,
    Members,
    JoinOrLeave,
    CatchUp,
    Crash,
    RepairDisk,
    Disk,
    Storage,
}

/// The average weights of the moves other than an ordinary delivery.
const WEIGHTS: [(Move, usize); 15] = [
    (Move::Network, 3),
    (Move::Partition, 1),
    (Move::Timer, 3),
    (Move::Heartbeat, 3),
    (Move::Elect, 2),
    (Move::Propose, 3),
    (Move::Read, 1),
    (Move::Transfer, 1),
    (Move::Members, 3),
    (Move::JoinOrLeave, 2),
    (Move::CatchUp, 4),
    (Move::Crash, 1),
    (Move::RepairDisk, 2),
    (Move::Disk, 1),
    (Move::Storage, 2),
];

/// The moves of all runs with one group, and their average weights.
#[derive(Default)]
pub(super) struct Repertoire(Vec<(Move, usize)>);

impl Repertoire {
    /// Omits some of the moves that progress doesn't need. Their effects last, so a single run can't omit them.
    pub(super) fn draw(prng: &mut Prng) -> Repertoire {
        let is_optional =
            |kind| matches!(kind, Move::Read | Move::Transfer | Move::Members | Move::Crash | Move::Disk);
        Repertoire(WEIGHTS.into_iter().filter(|(kind, _)| !is_optional(*kind) || prng.chance(650)).collect())
    }
}

/// The source of a run's commands.
pub(super) struct Moves {
    prng: Prng,
    /// The node that gets more moves than the others.
    focus: NodeId,
    /// The end of a `deliver` command: similar messages, such as chunks, arrive together or one by one.
    batching: &'static str,
    /// Each kind of move, as often as its weight says.
    kinds: Vec<Move>,
    /// Share of the moves that deliver a message if there is one, per mille.
    deliveries: u64,
    /// One bit for each node: its side of a partition. Messages between the sides stay in transit.
    sides: u64,
    /// A kind of message that stays in transit on all links.
    delayed: Option<&'static str>,
    /// The commands of the present move, each with the node that it affects.
    commands: Vec<(NodeId, String)>,
}

impl Moves {
    pub(super) fn new(seed: u64, focus: NodeId, repertoire: &Repertoire) -> Moves {
        let mut prng = Prng::new(seed);
        let mut kinds = vec![Move::Timer];
        for &(kind, weight) in &repertoire.0 {
            kinds.extend(std::iter::repeat_n(kind, weight * prng.pick(&[0, 1, 1, 4])));
        }
        let deliveries = *prng.pick(&[500, 800, 950]);
        let sides = if prng.chance(700) { prng.draw() } else { 0 };
        let batching = *prng.pick(&["", " first=1"]);
        // Otherwise old messages would end most situations at once.
        let commands = if prng.chance(300) { vec![(focus, "drop".to_string())] } else { Vec::new() };
        Moves { prng, focus, batching, kinds, deliveries, sides, delayed: None, commands }
    }

    /// Returns the commands of the next move, each with the node that it affects. Some may be impossible.
    pub(super) fn draw(&mut self, position: &Position) -> Vec<(NodeId, String)> {
        let messages = &position.net().queue.messages;
        if messages.len() > MESSAGES_MAX {
            let Envelope { from, to, message } = self.prng.pick(messages);
            self.push(*to, format!("drop {from}->{to} {}", trace::kind(message)));
        }
        match self.choose(messages.iter().filter(self.passes())) {
            Some(next) if self.prng.chance(self.deliveries) => {
                self.push(next.to, format!("deliver {}{}", selecting_words(next), self.batching));
            }
            Some(_) | None => self.disturb(position),
        }
        std::mem::take(&mut self.commands)
    }

    fn passes(&self) -> impl Fn(&&Envelope<Text>) -> bool + use<> {
        let Moves { sides, delayed, .. } = *self;
        move |sent| are_connected(sides, sent.from, sent.to) && delayed != Some(trace::kind(&sent.message))
    }

    fn disturb(&mut self, position: &Position) {
        let group = &position.net().group;
        let messages = &position.net().queue.messages;
        let Some(node) = self.choose(group.nodes.keys().copied().chain([self.focus; 2])) else { return };
        let leads = |id: &NodeId| group.replica(*id).is_some_and(|replica| replica.leading().is_some());
        let leader = self.choose(group.nodes.keys().copied().filter(leads));
        // Some requests reach the wrong node.
        let leader = if self.prng.chance(80) { Some(node) } else { leader };
        match (*self.prng.pick(&self.kinds), leader) {
            (Move::Network, _) => self.disturb_message(messages),
            (Move::Partition, _) => {
                self.sides = self.prng.draw() & self.prng.draw();
                self.delayed = self.choose(messages.iter()).map(|sent| trace::kind(&sent.message));
                self.delayed.take_if(|_| self.prng.chance(500));
            }
            (Move::Timer, _) => self.fire_timer(group, node),
            (Move::CatchUp, _) => self.catch_up(position, node),
            (Move::Crash, _) => self.crash(group, node),
            (Move::RepairDisk, _) => self.repair_disk(position),
            (Move::Disk, _) if position.net().has_slow_disk(node) => {
                self.push(node, format!("sync {node} 1"))
            }
            (Move::Disk, _) => self.push(node, format!("disk {node} slow")),
            (Move::Storage, _) => self.change_storage(node),
            (Move::Elect, _) | (_, None) => self.elect(group, node),
            (Move::Heartbeat, Some(leader)) => self.push(leader, format!("expire {leader} Heartbeat")),
            (Move::Propose, Some(leader)) => self.propose(position, leader),
            (Move::Read, Some(leader)) => {
                self.push(leader, format!("read {leader} lease"));
                self.push(leader, format!("read {leader}"));
            }
            (Move::Transfer, Some(leader)) => self.push(leader, format!("transfer {leader} {node}")),
            (Move::Members, Some(leader)) => self.change_members(position, leader),
            (Move::JoinOrLeave, Some(leader)) => self.join_or_leave(position, leader),
        }
    }

    /// Loses, repeats or delivers one message, even across the partition.
    fn disturb_message(&mut self, messages: &[Envelope<Text>]) {
        let Some(sent) = self.choose(messages.iter()) else { return };
        if self.prng.chance(200) {
            self.push(sent.to, "reverse".to_string());
        }
        let verb = self.prng.pick(&["drop", "duplicate", "deliver"]);
        self.push(sent.to, format!("{verb} {} first=1", selecting_words(sent)));
    }

    fn fire_timer(&mut self, group: &Group, node: NodeId) {
        let timers = group.node(node).life.iter().flat_map(|life| life.timers().keys());
        let Some(timer) = self.choose(timers) else { return };
        let verb = if LEASE_TIMERS.contains(timer) || self.prng.chance(300) { "timeout" } else { "expire" };
        self.push(node, format!("{verb} {node} {timer:?}"));
    }

    /// Waits out the grants on the side of a node, and lets it campaign.
    fn elect(&mut self, group: &Group, candidate: NodeId) {
        for node in group.live() {
            for timer in LEASE_TIMERS {
                if are_connected(self.sides, node, candidate) && group.due(node, timer).is_some() {
                    self.push(node, format!("timeout {node} {timer:?}"));
                }
            }
        }
        self.push(candidate, format!("expire {candidate} Election"));
    }

    fn propose(&mut self, position: &Position, leader: NodeId) {
        for index in 0..*self.prng.pick(&[1, 1, 1, 2, 3]) {
            let size = self.prng.pick(&["", "", "", " bytes=3"]);
            self.push(leader, format!("propose {leader} v{}{size}", position.depth() + index));
        }
    }

    /// Makes the next step of a catch-up.
    fn catch_up(&mut self, position: &Position, node: NodeId) {
        let command = if position.script.snapshots().iter().any(|(fetch, _)| fetch.node == node) {
            format!("install {node}")
        } else if position.net().group.fetches.iter().any(|fetch| fetch.node == node) {
            format!("take {node}")
        } else {
            format!("expire {node} CatchUp")
        };
        self.push(node, command);
    }

    fn crash(&mut self, group: &Group, node: NodeId) {
        let survive = self.prng.between(0, group.node(node).disk.unsynced_writes() as u64);
        self.push(node, format!("crash {node} survive={survive}"));
        if self.prng.chance(250) {
            self.push(node, format!("lose-checkpoint {node}"));
        }
        // To the others, a node that stays down looks like one behind a partition.
        self.push(node, format!("restart {node}"));
    }

    fn repair_disk(&mut self, position: &Position) {
        let net = position.net();
        if let Some(node) = self.choose(net.group.live().into_iter().filter(|node| net.has_slow_disk(*node)))
        {
            self.push(node, format!("disk {node} fast"));
        }
    }

    fn change_storage(&mut self, node: NodeId) {
        let command = match *self.prng.pick(&["checkpoint", "trim", "copy-log", "room"]) {
            "room" => format!("room {node} {}", self.prng.pick(&[0, 1, 100])),
            verb => format!("{verb} {node}"),
        };
        self.push(node, command);
    }

    /// Repeats the last request for members, or makes a new one.
    fn change_members(&mut self, position: &Position, leader: NodeId) {
        let group = &position.net().group;
        let (mut members, mut request) = position.script.desired().clone();
        let is_done = group.replica(leader).is_some_and(|it| it.voters().iter().eq(members.iter().copied()));
        if members.is_empty() || is_done || self.prng.chance(100) {
            members = group.nodes.keys().copied().filter(|_| self.prng.chance(650)).collect();
            request += 1;
        }
        let names: Vec<String> = members.iter().map(NodeId::to_string).collect();
        self.push(leader, format!("members {leader} {} request={request}", names.join(",")));
    }

    fn join_or_leave(&mut self, position: &Position, leader: NodeId) {
        let group = &position.net().group;
        let Some(membership) = group.replica(leader).map(|replica| replica.membership()) else { return };
        let misplaced =
            group.nodes.keys().copied().filter(|id| group.node(*id).hosts != membership.contains(*id));
        let Some(node) = self.choose(misplaced.chain(position.script.dismissed())) else { return };
        if !group.node(node).hosts {
            self.push(node, format!("join {node} {leader}"));
        } else if position.script.dismissed().any(|other| other == node) && self.prng.chance(700) {
            self.push(node, format!("leave {node}"));
        } else {
            for voter in group.unsafe_voters(membership).unwrap_or_default().iter() {
                self.push(voter, format!("checkpoint {voter}"));
            }
            self.push(node, format!("dismiss {node}"));
        }
    }

    fn choose<T>(&mut self, items: impl Iterator<Item = T>) -> Option<T> {
        items.max_by_key(|_| self.prng.draw())
    }

    fn push(&mut self, node: NodeId, command: String) {
        self.commands.push((node, command));
    }
}

fn are_connected(sides: u64, a: NodeId, b: NodeId) -> bool {
    (sides >> a.0) & 1 == (sides >> b.0) & 1
}
