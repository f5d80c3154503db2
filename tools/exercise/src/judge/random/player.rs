//! The clients, timers and crashes of a random run.

use super::situation::{is_fragile, rivals};
use super::traffic::Traffic;
use crate::action::Action;
use crate::judge::dice::Dice;
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::{Exercise, Name};
use crate::violation::Violation;

/// Maximum number of times that a timer fires in a row. Some solutions count ticks before they act.
const TICKS_MAX: usize = 30;
/// Maximum number of old messages that are tried on a node that waits during a read.
const OLD_MESSAGES_MAX: usize = 4;

type Outcome = Result<(), Violation>;

/// The probabilities of a run, in percent.
pub(super) struct Mix {
    /// For each episode: another node becomes the active one.
    switch: u8,
    /// For each switch: a node is cut off.
    pub(super) partition: u8,
    /// For each episode: a node crashes.
    pub(super) crash: u8,
    /// For each episode: the service suspects a server or moves a key.
    decision: u8,
    /// For each episode: a timer begins it.
    timer: u8,
    /// For each call: it is a read.
    read: u8,
    /// For each call or move: it concerns the second key.
    second_key: u8,
}

pub(super) struct Player<'a, 'b> {
    pub(super) run: &'a mut Run<'b>,
    pub(super) dice: Dice,
    pub(super) mix: Mix,
    pub(super) traffic: Traffic,
    /// The node that gets most requests and timers.
    pub(super) active: Name,
    /// The node that served before the last decision of the service.
    former_owner: Name,
    exercise: Exercise,
}

impl<'a, 'b> Player<'a, 'b> {
    pub(super) fn new(run: &'a mut Run<'b>, seed: u64, traffic: fn(Dice) -> Traffic) -> Self {
        let mut dice = Dice::new(seed);
        let exercise = run.world.exercise;
        let mix = Mix {
            switch: dice.pick(&[8, 25, 40, 60, 90]),
            // Without a majority to carry on, most partitions would only stop everything.
            partition: dice.pick(&[0, 70, 100, 100]) / if exercise.has_quorums() { 1 } else { 3 },
            // Servers that never restart would soon be used up.
            crash: dice.pick(&[0, 0, 10, 40]) / if exercise == Exercise::Backup { 8 } else { 1 },
            decision: dice.pick(&[10, 20, 40]),
            timer: dice.pick(&[20, 40, 60]),
            read: dice.pick(&[0, 25, 50]),
            second_key: if exercise == Exercise::Commit { 40 } else { dice.pick(&[0, 0, 0, 40]) },
        };
        let active = dice.pick(run.world.names());
        Player { run, dice, mix, traffic: traffic(Dice::new(!seed)), active, former_owner: active, exercise }
    }

    /// Sets a node to work in any way, and lets its messages flow.
    pub(super) fn play_episode(&mut self) -> Outcome {
        let is_switch = self.dice.chance(self.mix.switch);
        if is_switch {
            self.switch();
        }
        self.inject_faults()?;
        let mut is_busy = self.traffic.maybe_release(self.run) && self.dice.chance(60);
        if !is_busy && (self.dice.chance(self.mix.timer) || (is_switch && self.dice.chance(60))) {
            let node = if self.exercise.has_quorums() { self.active } else { self.any_node() };
            is_busy = self.fire_timers(node)?;
        }
        if !is_busy {
            let operation = self.operation();
            self.call(operation)?;
        }
        self.flow()
    }

    /// Lets a node campaign if it has a timer for that, and sends it a write or two.
    pub(super) fn take_turn(&mut self) -> Outcome {
        self.switch();
        let is_store = self.exercise == Exercise::Store;
        if self.dice.chance(if is_store { 85 } else { 70 }) && self.fire_timers(self.active)? {
            self.flow()?;
            if !is_store && self.dice.chance(80) {
                return Ok(());
            }
        }
        for _ in 0..if is_store { self.dice.pick(&[0, 1, 1, 1, 2]) } else { 1 } {
            let sent = self.run.world.network.sent;
            let call = self
                .idle_client()
                .map(|client| Action::Call(client, self.active, self.run.world.next_write(0)));
            let retry = Action::Retry(self.dice.pick(self.exercise.clients()), self.active);
            self.act(call.unwrap_or(retry))?;
            self.flow()?;
            // Some solutions work only when a timer fires.
            if self.run.world.network.sent == sent + 1 && self.fire_timers(self.active)? {
                self.flow()?;
            }
        }
        Ok(())
    }

    pub(super) fn inject_faults(&mut self) -> Outcome {
        while self.dice.chance(self.mix.crash) {
            let node = self.any_node();
            self.reboot(node)?;
        }
        if self.exercise.service().is_some() && self.dice.chance(self.mix.decision) {
            let key = self.key();
            let node = self.any_node();
            self.former_owner = self.run.world.service.owner(key);
            let suspect = Action::Suspect(self.dice.pick(&[self.former_owner, node]));
            self.act(if self.exercise == Exercise::Move { Action::Move(key, node) } else { suspect })?;
            // Nodes need several timers to follow a decision. One of them may stay behind.
            let behind = self.dice.pick(&[None, Some(self.former_owner)]);
            for node in self.exercise.nodes().repeat(self.dice.pick(&[0, 0, 1, 2, 3])) {
                if Some(node) != behind && self.fire_timers(node)? {
                    self.traffic.flow(self.run)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn reboot(&mut self, node: Name) -> Outcome {
        if !self.run.world.rules.has_restarts() {
            return Ok(());
        }
        self.act(Action::Crash(node))?;
        self.act(Action::Restart(node))
    }

    /// Lets a client begin this operation, or retry its present one.
    pub(super) fn call(&mut self, operation: Operation) -> Outcome {
        let any = self.dice.pick(self.exercise.clients());
        let client = self.idle_client().filter(|_| self.dice.chance(60)).unwrap_or(any);
        let world = &self.run.world;
        let pending = world.history.pending(client);
        let operation = pending.map_or(operation, |call| call.operation.clone());
        let nodes = world.receivers(client, &operation);
        let owner =
            if self.dice.chance(30) { self.former_owner } else { world.service.owner(operation.key()) };
        let likely = if self.exercise.service().is_some() { owner } else { self.active };
        let node =
            if nodes.contains(&likely) && self.dice.chance(80) { likely } else { self.dice.pick(&nodes) };
        self.act(if pending.is_some() {
            Action::Retry(client, node)
        } else {
            Action::Call(client, node, operation)
        })
    }

    pub(super) fn act(&mut self, action: Action) -> Outcome {
        self.traffic.act(self.run, action)
    }

    pub(super) fn flow(&mut self) -> Outcome {
        let before = self.run.world.history.values().clone();
        self.traffic.flow(self.run)?;
        let has_changed = *self.run.world.history.values() != before;
        if self.exercise == Exercise::Paxos {
            return if has_changed { self.challenge_decision() } else { Ok(()) };
        }
        if self.dice.chance(if has_changed { 40 } else { 10 }) { self.probe() } else { Ok(()) }
    }

    /// Reads at each node, and takes the reads back. A stale read is often possible only for a moment.
    fn probe(&mut self) -> Outcome {
        let Some(client) = self.idle_client() else { return Ok(()) };
        let read = Operation::Read(self.key());
        for node in self.run.world.receivers(client, &read) {
            let isolated =
                self.dice.chance(if self.exercise == Exercise::Store { 70 } else { 30 }).then_some(node);
            self.aside(isolated.as_slice(), |player| {
                let sent = player.run.world.network.sent;
                player.act(Action::Call(client, node, read.clone()))?;
                player.traffic.flow(player.run)?;
                let world = &player.run.world;
                if world.history.pending(client).is_none() || world.network.sent == sent + 1 {
                    return Ok(());
                }
                // The node waits for others, and may take an old message for their answer.
                let packets = world
                    .network
                    .packets
                    .iter()
                    .enumerate()
                    .filter(|(_, packet)| packet.id < sent && packet.message.to == node);
                let mut old: Vec<_> = packets.map(|(index, _)| world.network.selector(index)).collect();
                for _ in 0..old.len().min(OLD_MESSAGES_MAX) {
                    let message = old.swap_remove(player.dice.below(old.len()));
                    player.aside(&[node], |player| {
                        player.act(Action::Deliver(message))?;
                        player.traffic.flow(player.run)
                    })?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Plays something on a calm network, and takes it back unless it violates a property.
    fn aside(&mut self, isolated: &[Name], play: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let world = self.run.world.clone();
        let length = self.run.commands.len();
        let traffic = std::mem::replace(&mut self.traffic, Traffic::calm(isolated.to_vec()));
        play(self)?;
        self.traffic = traffic;
        self.run.world = world;
        self.run.commands.truncate(length);
        Ok(())
    }

    /// Tries to overturn the decision that a client has just been told, also with late messages for other values.
    fn challenge_decision(&mut self) -> Outcome {
        if is_fragile(&self.run.world) {
            self.ask_majorities()?;
        }
        let disks =
            |player: &Self| player.run.world.nodes.iter().map(|node| node.disk.digest).collect::<Vec<_>>();
        let before = disks(self);
        for message in rivals(&self.run.world).into_iter().take(2 * OLD_MESSAGES_MAX) {
            self.aside(&[], |player| {
                player.act(Action::Deliver(message))?;
                if disks(player) != before && is_fragile(&player.run.world) {
                    player.ask_majorities()
                } else {
                    Ok(())
                }
            })?;
        }
        Ok(())
    }

    /// Restarts each majority of neighbors in turn, and asks it for the decision.
    fn ask_majorities(&mut self) -> Outcome {
        let Some(client) = self.idle_client() else { return Ok(()) };
        let mut ring = self.run.world.names().to_vec();
        for _ in 0..ring.len() {
            ring.rotate_right(1);
            let (isolated, majority) = ring.split_at(self.run.world.tolerated_failures());
            let node = *majority.iter().max().expect("a majority isn't empty");
            self.aside(isolated, |player| {
                for member in majority {
                    player.reboot(member)?;
                }
                player.act(Action::Call(client, node, Operation::Propose("z".to_string())))?;
                // The first ballots may be too low.
                for _ in 0..3 {
                    player.traffic.flow(player.run)?;
                    if player.run.world.history.pending(client).is_some() && !player.fire_timers(node)? {
                        player.act(Action::Retry(client, node))?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn switch(&mut self) {
        let before = self.active;
        self.active = self
            .traffic
            .isolated
            .first()
            .copied()
            .filter(|_| self.dice.chance(50))
            .unwrap_or_else(|| self.any_node());
        let mut others: Vec<Name> = self.run.world.names().iter().copied().chain([before; 2]).collect();
        others.retain(|node| *node != self.active);
        self.traffic.isolated.clear();
        if self.dice.chance(self.mix.partition) {
            for _ in 0..self.run.world.nodes.len() / 2 {
                let node = self.dice.pick(&others);
                others.retain(|other| *other != node);
                self.traffic.isolated.push(node);
            }
        }
    }

    /// Fires the timers of a node until it sends something. Returns whether it did.
    fn fire_timers(&mut self, node: Name) -> Result<bool, Violation> {
        let sent = self.run.world.network.sent;
        let states = |run: &Run<'_>| run.world.nodes.iter().map(|node| node.state.digest).collect::<Vec<_>>();
        let mut ignored = Vec::new();
        for _ in 0..TICKS_MAX {
            let timers = self.run.world.timers.iter().filter(|timer| timer.node == node);
            let names: Vec<_> =
                timers.map(|timer| &timer.name).filter(|name| !ignored.contains(*name)).collect();
            if names.is_empty() || self.run.world.network.sent > sent {
                break;
            }
            let name = self.dice.pick(&names).clone();
            // An idle node of a store campaigns at some point. Elsewhere it may count its ticks forever.
            if self.exercise == Exercise::Store {
                self.act(Action::Timeout(node, name.clone()))?;
                ignored.push(name);
                continue;
            }
            let before = states(self.run);
            self.act(Action::Timer(node, name.clone()))?;
            ignored.extend((states(self.run) == before).then_some(name));
        }
        Ok(self.run.world.network.sent > sent)
    }

    fn operation(&mut self) -> Operation {
        let key = self.key();
        let world = &self.run.world;
        if self.exercise != Exercise::Paxos && self.dice.chance(self.mix.read) {
            return Operation::Read(key);
        }
        // Appends show the most, because their results contain the whole history of a key.
        match (self.exercise, self.dice.below(20), world.history.values()[key].as_str()) {
            (Exercise::Store, 0, _) => Operation::Write(key, world.next_value()),
            (Exercise::Store, 1 | 2, Some(old)) => {
                Operation::Cas(key, old.to_string(), format!("{old}{}", world.next_value()))
            }
            _ => world.next_write(key),
        }
    }

    /// Takes the clients in turn, so that runs share more answers.
    fn idle_client(&self) -> Option<Name> {
        let history = &self.run.world.history;
        let clients = self.exercise.clients();
        let mut in_turn = clients.iter().copied().cycle().skip(history.calls.len()).take(clients.len());
        in_turn.find(|client| history.pending(client).is_none())
    }

    fn key(&mut self) -> usize {
        self.dice.chance(self.mix.second_key).into()
    }

    pub(super) fn any_node(&mut self) -> Name {
        self.dice.pick(self.run.world.names())
    }
}
