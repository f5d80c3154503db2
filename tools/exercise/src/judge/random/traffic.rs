//! The network of a random run: decides which messages flow now, and which are held back for later.

use crate::action::{Action, Command};
use crate::judge::dice::Dice;
use crate::run::Run;
use crate::setting::Name;
use crate::violation::Violation;
use crate::world::network::Packet;

/// Maximum number of deliveries in an episode.
const DELIVERIES_MAX: usize = 40;
/// Maximum number of held messages that are released together.
const RELEASED_MAX: usize = 4;

/// The probabilities of the network's faults, in percent.
#[derive(Clone, Copy, Default)]
struct Faults {
    /// For each episode: it ends before all its messages have arrived.
    cut: u8,
    /// For each episode, and less often within it: held messages are released.
    late: u8,
    /// For each broadcast: from now on, broadcasts miss another node.
    shift: u8,
    /// For each broadcast: it gets no majority.
    stall: u8,
    /// For each message: it is held back.
    delay: u8,
    /// For each message between nodes: the network copies it.
    duplicate: u8,
    /// The same for each message from or to a client.
    duplicate_call: u8,
    /// For each message: it overtakes others.
    reorder: u8,
}

pub(super) struct Traffic {
    dice: Dice,
    faults: Faults,
    /// The nodes that can reach only clients and each other.
    pub(super) isolated: Vec<Name>,
    /// The node that misses its own messages.
    skipped: Option<Name>,
    /// The node that misses all answers of this episode.
    unanswered: Option<Name>,
    /// The ids of the packets that flow in this episode.
    flowing: Vec<usize>,
}

impl Traffic {
    /// Creates a network that holds back only what was sent before.
    pub(super) fn calm(isolated: Vec<Name>) -> Traffic {
        Traffic {
            dice: Dice::new(0),
            faults: Faults::default(),
            isolated,
            skipped: None,
            unanswered: None,
            flowing: Vec::new(),
        }
    }

    /// Draws a mix of all faults.
    pub(super) fn mixed(mut dice: Dice) -> Traffic {
        let duplicate = dice.pick(&[0, 0, 15, 50]);
        let faults = Faults {
            cut: dice.pick(&[10, 40, 70]),
            late: dice.pick(&[0, 15, 30, 60]),
            shift: dice.pick(&[0, 0, 0, 50]),
            stall: dice.pick(&[0, 0, 15]),
            delay: dice.pick(&[0, 0, 10, 30]),
            duplicate,
            duplicate_call: duplicate,
            reorder: dice.pick(&[0, 0, 30, 100]),
        };
        Traffic { dice, faults, ..Traffic::calm(Vec::new()) }
    }

    /// Draws faults that mostly hit whole broadcasts, so that bare majorities form.
    pub(super) fn for_quorums(mut dice: Dice) -> Traffic {
        let faults = Faults {
            cut: dice.pick(&[0, 0, 20]),
            late: dice.pick(&[0, 30, 50, 70]),
            shift: dice.pick(&[0, 20, 50, 100]),
            stall: dice.pick(&[0, 15, 35]),
            delay: dice.pick(&[0, 0, 0, 15]),
            duplicate: dice.pick(&[0, 0, 20, 70]),
            duplicate_call: 0,
            reorder: dice.pick(&[0, 0, 0, 50]),
        };
        Traffic { dice, faults, ..Traffic::calm(Vec::new()) }
    }

    /// Runs an action if it is possible, and decides which of its messages flow.
    pub(super) fn act(&mut self, run: &mut Run<'_>, action: Action) -> Result<(), Violation> {
        let sent = run.world.network.sent;
        run.attempt(Command::Single(action))?;
        let clients = run.world.exercise.clients();
        let packets = &run.world.network.packets;
        let (old, new) = packets.split_at(packets.partition_point(|packet| packet.id < sent));
        let nodes = run.world.names();
        let is_between_nodes =
            |packet: &&Packet| nodes.contains(&packet.message.from) && nodes.contains(&packet.message.to);
        let receivers: Vec<_> = new.iter().filter(is_between_nodes).map(|packet| packet.message.to).collect();
        let mut missed = Vec::new();
        let has_quorums = run.world.exercise.has_quorums();
        if receivers.iter().any(|to| !has_quorums || *to != receivers[0]) {
            let sender = new[0].message.from;
            if has_quorums {
                missed = self.disturb_broadcast(sender, &receivers, receivers.len() < new.len());
            }
            if self.dice.chance(self.faults.late) {
                let old: Vec<_> = old
                    .iter()
                    .filter(is_between_nodes)
                    .filter(|packet| packet.message.to == sender)
                    .collect();
                missed.extend(self.replay(&old, sender, &receivers));
            }
        }
        for packet in new {
            let [from, to] = [packet.message.from, packet.message.to];
            let is_cut = if from == to {
                self.skipped == Some(to)
            } else {
                self.unanswered == Some(to) || self.isolated.contains(&from) != self.isolated.contains(&to)
            };
            let is_held =
                (is_cut || missed.contains(&to)) && !clients.contains(&from) && !clients.contains(&to);
            if !is_held && !self.dice.chance(self.faults.delay) {
                self.flowing.push(packet.id);
            }
        }
        Ok(())
    }

    /// Releases old answers, which are most dangerous just after a new question. Returns the nodes that miss it.
    fn replay(&mut self, old: &[&Packet], sender: Name, receivers: &[Name]) -> Vec<Name> {
        let kind = old.get(self.dice.below(old.len())).map(|packet| &packet.message.kind);
        let is_any = self.dice.chance(50);
        let replayed = old.iter().filter(|packet| is_any || Some(&packet.message.kind) == kind);
        self.flowing.extend(replayed.take(2 * RELEASED_MAX).map(|packet| packet.id));
        if old.is_empty() || !self.dice.chance(35) {
            return Vec::new();
        }
        // Enough real answers would hide that an old one was counted.
        let reached = Some(self.dice.pick(receivers)).filter(|_| receivers.contains(&sender));
        self.isolated.retain(|node| Some(*node) != reached);
        receivers.iter().copied().filter(|to| Some(*to) != reached).collect()
    }

    /// Returns the nodes that miss only this broadcast.
    fn disturb_broadcast(&mut self, sender: Name, receivers: &[Name], has_result: bool) -> Vec<Name> {
        // An announcement that goes with a client's result would repair what the run has broken.
        if has_result && self.faults.shift > 0 && self.dice.chance(70) {
            return receivers.to_vec();
        } else if self.dice.chance(self.faults.shift) {
            let node = Some(self.dice.pick(receivers));
            self.isolated = node.into_iter().collect();
            // A bare majority of five nodes lacks two.
            if receivers.len() > 3 {
                self.isolated.push(self.dice.pick(receivers));
            }
            self.isolated.retain(|node| *node != sender);
            self.skipped = node.filter(|node| *node == sender);
        }
        if !self.dice.chance(self.faults.stall) {
            return Vec::new();
        }
        // A node that doesn't write to itself counts itself, and one answer would be a majority.
        self.unanswered = (!receivers.contains(&sender) || self.dice.chance(30)).then_some(sender);
        let reached = Some(self.dice.pick(receivers)).filter(|_| self.dice.chance(70));
        receivers.iter().copied().filter(|to| Some(*to) != reached).collect()
    }

    /// Sometimes releases held messages. Returns whether it did.
    pub(super) fn maybe_release(&mut self, run: &Run<'_>) -> bool {
        let packets = &run.world.network.packets;
        if packets.is_empty() || !self.dice.chance(self.faults.late) {
            return false;
        }
        let oldest = if self.dice.chance(40) { packets.len().saturating_sub(6) } else { 0 };
        let first = self.dice.pick(&packets[oldest..]);
        let company = self.dice.below(3);
        let released = packets.iter().filter(|packet| match company {
            0 => packet.id == first.id,
            1 => packet.step == first.step,
            _ => packet.message.to == first.message.to && packet.message.kind == first.message.kind,
        });
        self.flowing.extend(released.map(|packet| packet.id).take(RELEASED_MAX));
        if self.dice.chance(70) {
            self.isolated.clear();
        }
        true
    }

    /// Delivers the messages of an episode.
    pub(super) fn flow(&mut self, run: &mut Run<'_>) -> Result<(), Violation> {
        let scale = self.dice.pick(&[3, 6, 12]);
        let deliveries =
            if self.dice.chance(self.faults.cut) { 1 + self.dice.below(scale) } else { DELIVERIES_MAX };
        for _ in 0..deliveries {
            if self.flowing.is_empty() {
                break;
            } else if self.dice.chance(self.faults.cut / 3) {
                self.maybe_release(run);
            }
            let place =
                if self.dice.chance(self.faults.reorder) { self.dice.below(self.flowing.len()) } else { 0 };
            let id = self.flowing.remove(place);
            let Ok(index) = run.world.network.packets.binary_search_by_key(&id, |packet| packet.id) else {
                continue;
            };
            let selector = run.world.network.selector(index);
            let is_call = run
                .world
                .exercise
                .clients()
                .iter()
                .any(|client| [selector.from, selector.to].contains(client));
            if self.dice.chance(if is_call { self.faults.duplicate_call } else { self.faults.duplicate }) {
                self.flowing.extend(self.dice.chance(15).then_some(run.world.network.sent));
                run.attempt(Command::Single(Action::Duplicate(selector.clone())))?;
            }
            self.act(run, Action::Deliver(selector))?;
        }
        self.unanswered = None;
        self.skipped = None;
        // The messages of two episodes race if those of the first go on.
        if !self.dice.chance(self.faults.reorder / 2) {
            self.flowing.clear();
        }
        Ok(())
    }
}
