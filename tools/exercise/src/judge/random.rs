//! Random runs.
//!
//! A uniform choice among all possible events rarely lets a protocol finish anything. So a run is a series of
//! episodes: something sets a node to work, its messages flow for a while, and the rest of them are held back for
//! later. Each run draws its own mix of faults (Groce et al., "Swarm Testing", 2012).

use std::rc::Rc;

use fastrand::Rng;

use crate::action::{Action, Command};
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::{Exercise, KEYS, Name};
use crate::violation::Violation;
use crate::world::Status;

/// Number of commands after which a run begins no further episode.
const COMMANDS_MAX: usize = 500;
/// Maximum number of deliveries in an episode.
const DELIVERIES_MAX: usize = 40;
/// Maximum number of times that a timer fires in a row. Some solutions count ticks before they act.
const TICKS_MAX: usize = 30;

type Outcome = Result<(), Violation>;

/// Runs episodes with faults, and then reads all keys.
pub(super) fn with_faults(run: &mut Run<'_>, seed: u64) -> Outcome {
    let mut player = Player::new(run, seed);
    let episodes = if player.run.world.exercise == Exercise::Paxos { 10 } else { 30 };
    player.play(episodes)?;
    player.finish()
}

/// Runs a few episodes, loses all messages and restarts some nodes. The solution must recover on its own.
pub(super) fn with_outage(run: &mut Run<'_>, seed: u64) -> Outcome {
    let mut player = Player::new(run, !seed);
    player.play(8)?;
    for node in player.run.world.exercise.nodes() {
        if player.chance(40) {
            player.reboot(node)?;
        }
    }
    player.act(Action::DropAll)?;
    player.finish()?;
    // A lock that was never released may stop only writes.
    let write = player.run.world.next_write(0);
    player.call(write)?;
    player.run.attempt(Command::Settle).map(drop)
}

/// Ends the faults and reads all keys, so that lost writes show. `choice` selects the node that is asked first.
pub(super) fn read_back(run: &mut Run<'_>, choice: usize) -> Outcome {
    run.attempt(Command::Settle)?;
    let exercise = run.world.exercise;
    let client = exercise.clients()[1];
    let is_used = |key: &usize| {
        exercise == Exercise::Commit
            || run.world.history.calls.iter().any(|call| call.operation.key() == *key)
    };
    for key in (0..KEYS.len()).filter(is_used).collect::<Vec<_>>() {
        let read = if exercise == Exercise::Paxos { run.world.next_write(key) } else { Operation::Read(key) };
        let mut nodes = run.world.receivers(client, &read);
        nodes.retain(|node| run.world.status(node) == Status::Up);
        if let Some(node) = nodes.into_iter().cycle().nth(choice) {
            run.attempt(Command::Single(Action::Call(client, node, read)))?;
            run.attempt(Command::Settle)?;
        }
    }
    Ok(())
}

/// The probabilities of a run, in percent.
#[derive(Clone, Copy)]
struct Mix {
    /// For each episode: another node becomes the active one, and the partition changes.
    switch: u8,
    /// For each switch: a node is cut off.
    partition: u8,
    /// For each episode: a node crashes.
    crash: u8,
    /// For each episode: the service suspects a server or moves a key.
    decision: u8,
    /// For each episode: it ends before all its messages have arrived.
    cut: u8,
    /// For each episode: a timer begins it.
    timer: u8,
    /// For each episode, and less often within it: messages arrive that were held back.
    late: u8,
    /// For each message: it is held back.
    delay: u8,
    /// For each message: the network copies it.
    duplicate: u8,
    /// For each message: it overtakes others.
    reorder: u8,
    /// For each call: it is a read.
    read: u8,
    /// For each call or move: it concerns the second key.
    second_key: u8,
}

struct Player<'a, 'b> {
    run: &'a mut Run<'b>,
    rng: Rng,
    mix: Mix,
    /// The node that gets most requests and timers.
    active: Name,
    /// The node that can reach only clients.
    isolated: Option<Name>,
    /// The ids of the packets that flow in this episode.
    flowing: Vec<usize>,
}

impl<'a, 'b> Player<'a, 'b> {
    fn new(run: &'a mut Run<'b>, seed: u64) -> Self {
        let mut rng = Rng::with_seed(crate::json::digest(seed, "run"));
        let mut draw = |choices: &[u8]| choices[rng.u32(..choices.len() as u32) as usize];
        let mix = Mix {
            switch: draw(&[25, 40, 60, 90]),
            partition: draw(&[0, 70, 100, 100]),
            crash: draw(&[0, 0, 10, 40]),
            decision: draw(&[10, 20, 40]),
            cut: draw(&[10, 40, 70]),
            timer: draw(&[20, 40, 60]),
            late: draw(&[0, 15, 30, 60]),
            delay: draw(&[0, 0, 10, 30]),
            duplicate: draw(&[0, 0, 15, 50]),
            reorder: draw(&[0, 0, 30, 100]),
            read: draw(&[0, 25, 50]),
            second_key: if run.world.exercise == Exercise::Commit { 40 } else { draw(&[0, 0, 0, 40]) },
        };
        let active = run.world.nodes[0].name;
        let flowing = (0..run.world.network.sent).collect();
        Player { run, rng, mix, active, isolated: None, flowing }
    }

    fn play(&mut self, episodes_max: usize) -> Outcome {
        if self.chance(70) {
            self.run.attempt(Command::Settle)?;
        }
        for episode in 0..episodes_max - self.below(episodes_max * 3 / 4) {
            if self.run.commands.len() > COMMANDS_MAX {
                break;
            }
            let is_switch = episode == 0 || self.chance(self.mix.switch);
            if is_switch {
                self.switch();
            }
            self.inject_faults()?;
            self.trigger(is_switch)?;
            self.flow()?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Outcome {
        if self.chance(60) {
            self.act(Action::DropAll)?;
        }
        // The node that was active knows most, so the others are more likely to lack something.
        if self.chance(50) {
            self.act(Action::Crash(self.active))?;
        }
        let choice = self.below(3);
        read_back(self.run, choice)
    }

    fn switch(&mut self) {
        let before = self.active;
        let nodes = self.run.world.exercise.nodes();
        self.active = self.isolated.filter(|_| self.chance(50)).unwrap_or_else(|| self.any_node());
        let others: Vec<Name> = nodes.into_iter().filter(|node| *node != self.active).collect();
        let isolated =
            if before != self.active && self.chance(50) { Some(before) } else { self.pick(&others) };
        // Without a majority to carry on, most partitions would only stop everything.
        let share = if self.run.world.exercise.tolerated_failures() > 0 { 1 } else { 3 };
        self.isolated = isolated.filter(|_| self.chance(self.mix.partition / share));
    }

    fn inject_faults(&mut self) -> Outcome {
        // Servers that never restart would soon be used up.
        let share = if self.run.world.exercise == Exercise::Backup { 8 } else { 1 };
        while self.chance(self.mix.crash / share) {
            let node = self.any_node();
            self.reboot(node)?;
        }
        if self.run.world.exercise.service().is_some() && self.chance(self.mix.decision) {
            let key = self.key();
            let node = self.any_node();
            let suspect = if self.chance(50) { self.run.world.service.owner(key) } else { node };
            self.act(Action::Move(key, node))?;
            self.act(Action::Suspect(suspect))?;
        }
        Ok(())
    }

    fn reboot(&mut self, node: Name) -> Outcome {
        self.act(Action::Crash(node))?;
        self.act(Action::Restart(node))
    }

    /// Sets a node to work.
    fn trigger(&mut self, is_switch: bool) -> Outcome {
        if self.chance(self.mix.late) {
            self.release();
            if !self.flowing.is_empty() && self.chance(60) {
                return Ok(());
            }
        }
        if self.chance(self.mix.timer) || (is_switch && self.chance(60)) {
            let sent = self.run.world.network.sent;
            self.fire_timers()?;
            if self.run.world.network.sent > sent {
                return Ok(());
            }
        }
        let operation = self.operation();
        self.call(operation)
    }

    /// Fires timers of the active node until it sends something.
    fn fire_timers(&mut self) -> Outcome {
        let sent = self.run.world.network.sent;
        let node =
            if self.run.world.exercise.tolerated_failures() > 0 { self.active } else { self.any_node() };
        let mut idle = Vec::new();
        for _ in 0..TICKS_MAX {
            let timers = self
                .run
                .world
                .timers
                .iter()
                .filter(|timer| timer.node == node && !idle.contains(&timer.name));
            let names: Vec<Rc<str>> = timers.map(|timer| timer.name.clone()).collect();
            let Some(name) = self.pick(&names).filter(|_| self.run.world.network.sent == sent) else { break };
            let states = |run: &Run<'_>| run.world.nodes.each_ref().map(|node| node.state.digest);
            let before = states(self.run);
            self.act(Action::Timer(node, name.clone()))?;
            idle.extend((states(self.run) == before).then_some(name));
        }
        Ok(())
    }

    fn operation(&mut self) -> Operation {
        let key = self.key();
        let exercise = self.run.world.exercise;
        if exercise != Exercise::Paxos && self.chance(self.mix.read) {
            return Operation::Read(key);
        }
        // Appends show the most, because their results contain the whole history of a key.
        let choice = self.below(30);
        let world = &self.run.world;
        match (exercise, choice, world.history.values()[key].as_str()) {
            (Exercise::Store, 0, _) => Operation::Write(key, world.next_value()),
            (Exercise::Store, 1 | 2, Some(old)) => {
                Operation::Cas(key, old.to_string(), format!("{old}{}", world.next_value()))
            }
            _ => world.next_write(key),
        }
    }

    /// Lets a client begin this operation, or retry its present one.
    fn call(&mut self, operation: Operation) -> Outcome {
        let clients = self.run.world.exercise.clients();
        let mut client = clients[self.below(clients.len())];
        if self.chance(60) {
            client = clients
                .iter()
                .find(|client| self.run.world.history.pending(client).is_none())
                .unwrap_or(&client);
        }
        let world = &self.run.world;
        let pending = world.history.pending(client).cloned();
        let operation = pending.as_ref().map_or(operation, |call| call.operation.clone());
        let nodes = world.receivers(client, &operation);
        let (likely, percent) = match world.exercise.service() {
            Some(_) => (world.service.owner(operation.key()), 50),
            None => (self.active, 80),
        };
        let node = if nodes.contains(&likely) && self.chance(percent) {
            likely
        } else {
            nodes[self.below(nodes.len())]
        };
        self.act(if pending.is_some() {
            Action::Retry(client, node)
        } else {
            Action::Call(client, node, operation)
        })
    }

    /// Lets a packet flow that was held back, often with others of its type that have the same sender or receiver.
    fn release(&mut self) {
        let length = self.run.world.network.packets.len();
        let recent = if self.chance(50) { length.min(6) } else { length };
        let index = length - recent + self.below(recent);
        let company = self.below(3);
        let packets = &self.run.world.network.packets;
        let Some(first) = packets.get(index) else { return };
        let released = packets.iter().filter(|packet| match company {
            0 => packet.id == first.id,
            1 => packet.step == first.step,
            _ => packet.message.to == first.message.to && packet.message.kind == first.message.kind,
        });
        self.flowing.extend(released.map(|packet| packet.id).take(4));
        if self.chance(70) {
            self.isolated = None;
        }
    }

    fn flow(&mut self) -> Outcome {
        let scale = 3 << self.below(3);
        let deliveries = if self.chance(self.mix.cut) { 1 + self.below(scale) } else { DELIVERIES_MAX };
        for _ in 0..deliveries {
            if self.flowing.is_empty() {
                break;
            } else if self.chance(self.mix.late / 6) {
                self.release();
            }
            let place = if self.chance(self.mix.reorder) { self.below(self.flowing.len()) } else { 0 };
            let id = self.flowing.remove(place);
            let network = &self.run.world.network;
            let Ok(index) = network.packets.binary_search_by_key(&id, |packet| packet.id) else { continue };
            let selector = network.selector(index);
            if self.chance(self.mix.duplicate) {
                let flowing = self.flowing.len() + usize::from(self.chance(30));
                self.act(Action::Duplicate(selector.clone()))?;
                self.flowing.truncate(flowing);
            }
            self.act(Action::Deliver(selector))?;
        }
        // The messages of two episodes race if those of the first go on.
        if !self.chance(self.mix.reorder / 2) {
            self.flowing.clear();
        }
        Ok(())
    }

    /// Runs an action if it is possible, and decides which of its messages flow.
    fn act(&mut self, action: Action) -> Outcome {
        let sent = self.run.world.network.sent;
        self.run.attempt(Command::Single(action))?;
        let world = &self.run.world;
        for packet in world.network.packets.iter().filter(|packet| packet.id >= sent) {
            let ends = [packet.message.from, packet.message.to];
            let is_between_nodes =
                ends[0] != ends[1] && !ends.iter().any(|end| world.exercise.clients().contains(end));
            let is_cut = is_between_nodes && self.isolated.is_some_and(|node| ends.contains(&node));
            if !is_cut && self.rng.u8(..100) >= self.mix.delay {
                self.flowing.push(packet.id);
            }
        }
        Ok(())
    }

    fn key(&mut self) -> usize {
        self.chance(self.mix.second_key).into()
    }

    fn any_node(&mut self) -> Name {
        self.run.world.exercise.nodes()[self.below(3)]
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len())).cloned()
    }

    fn chance(&mut self, percent: u8) -> bool {
        self.rng.u8(..100) < percent
    }

    /// Draws 32 bits, so that WebAssembly gets the same numbers.
    fn below(&mut self, end: usize) -> usize {
        self.rng.u32(..end.max(1) as u32) as usize
    }
}
