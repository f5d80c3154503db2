//! Shortens a counterexample: removes commands for as long as the same property is still violated.

use super::Counterexample;
use crate::action::{Action, Command, Selector};
use crate::run::Run;
use crate::violation::Property;
use crate::world::{Context, World};

/// Maximum number of calls of the program for each round.
const CALLS_MAX: u64 = 6000;
/// Maximum number of events for each round.
const EVENTS_MAX: usize = 300_000;
/// Number of events after which a candidate counts as stalled. The result is checked with the full limit.
const PATIENCE: usize = 250;
/// Maximum number of commands after `settle` was replaced by its events. The laboratory opens 1,000.
const COMMANDS_MAX: usize = 900;
/// Maximum number of timers that are tried instead of crashes. Each attempt is a whole run.
const TIMERS_MAX: usize = 20;

/// The message that a command selected. Its place in the network changes when earlier commands are removed.
#[derive(Clone, Copy)]
struct Origin {
    step: usize,
    digest: u64,
}

/// A counterexample with the details of its run.
struct Trial {
    example: Counterexample,
    origins: Vec<Option<Origin>>,
    actions: Vec<Action>,
    /// For each command, whether it sent nothing.
    silent: Vec<bool>,
    /// The timers that each crash removed, with the index of the crash.
    lost_timers: Vec<(usize, Action)>,
}

struct Shrinker<'a> {
    start: &'a World,
    context: &'a mut Context,
    property: Property,
    events: usize,
    calls_end: u64,
    /// Whether candidates get the full limit, because the solution is slow even where it works.
    is_patient: bool,
}

pub(super) fn shrink(start: &World, context: &mut Context, found: Counterexample) -> Counterexample {
    // Without the commands before it, `keep only` would ask too much of a correct solution.
    if found.commands.iter().any(|command| matches!(command, Command::KeepOnly(_))) {
        return found;
    }
    let property = found.violation.property;
    let mut shrinker = Shrinker { start, context, property, events: 0, calls_end: 0, is_patient: false };
    let quick = shrinker.shrink(&found.commands);
    shrinker.is_patient = true;
    quick.or_else(|| shrinker.shrink(&found.commands)).unwrap_or(found)
}

impl Shrinker<'_> {
    fn shrink(&mut self, commands: &[Command]) -> Option<Counterexample> {
        let mut best = self.minimize(commands)?;
        if self.property != Property::Progress && best.actions.len() <= COMMANDS_MAX {
            let events: Vec<_> = best.actions.iter().cloned().map(Command::Single).collect();
            best = self.minimize(&events).unwrap_or(best);
        }
        while let Some(trial) = self.replace_crash(&best) {
            best = self.minimize(&trial.example.commands).unwrap_or(trial);
        }
        self.simplify_timeouts(&mut best);
        Some(self.replay(&best.example.commands, &[], |_| false, false)?.example)
    }

    fn minimize(&mut self, commands: &[Command]) -> Option<Trial> {
        let mut best = self.replay(commands, &[], |_| false, false)?;
        self.events = 0;
        self.calls_end = self.context.solution.calls + CALLS_MAX;
        self.join_ticks(&mut best);
        self.remove_groups(&mut best);
        let length = |trial: &Trial| trial.example.commands.len();
        let mut size = length(&best) / 2;
        loop {
            let before = length(&best);
            size = size.max(1);
            for first in (0..before).step_by(size).rev() {
                self.remove(&mut best, |index| (first..first + size).contains(&index));
            }
            if size == 1 {
                self.remove_groups(&mut best);
            }
            // Some commands can go only together, such as a copy and its delivery.
            if size == 1 && length(&best) == before {
                for (first, second) in (1..before).flat_map(|gap| (0..before - gap).zip(gap..)) {
                    self.remove(&mut best, |index| index == first || index == second);
                }
                if length(&best) == before {
                    return Some(best);
                }
            }
            size /= 2;
        }
    }

    /// Replaces each series of ticks by one timeout, which still works when the commands before it change.
    fn join_ticks(&mut self, best: &mut Trial) {
        let mut commands = best.example.commands.clone();
        let mut ticks = Vec::new();
        for (index, command) in commands.iter_mut().enumerate() {
            if let Command::Single(Action::Timer(node, name)) = command {
                ticks.extend(best.silent[index].then_some(index));
                *command = Command::Single(Action::Timeout(node, name.clone()));
            }
        }
        if !ticks.is_empty()
            && let Some(trial) = self.replay(&commands, &best.origins, |index| ticks.contains(&index), true)
        {
            *best = trial;
        }
    }

    /// Replaces a crash by a timeout. Some crashes only make a node begin again, which its timer does as well.
    fn replace_crash(&mut self, best: &Trial) -> Option<Trial> {
        best.lost_timers.iter().take(TIMERS_MAX).find_map(|(crash, timeout)| {
            let mut commands = best.example.commands.clone();
            let restart = find_restart(&commands, *crash)?;
            commands[restart] = Command::Single(timeout.clone());
            self.replay(&commands, &best.origins, |index| index == *crash, true)
        })
    }

    /// Replaces a timeout by a single timer wherever that is enough.
    fn simplify_timeouts(&mut self, best: &mut Trial) {
        for index in 0..best.example.commands.len() {
            if let Some(Command::Single(Action::Timeout(node, name))) = best.example.commands.get(index) {
                let mut commands = best.example.commands.clone();
                commands[index] = Command::Single(Action::Timer(node, name.clone()));
                if let Some(trial) = self.replay(&commands, &best.origins, |_| false, false) {
                    *best = trial;
                }
            }
        }
    }

    /// Removes all copies at once, and each crash together with its restart, however far apart they are.
    fn remove_groups(&mut self, best: &mut Trial) {
        let commands = best.example.commands.clone();
        self.remove(best, |index| matches!(commands[index], Command::Single(Action::Duplicate(_))));
        for crash in (0..best.example.commands.len()).rev() {
            if let Some(restart) = find_restart(&best.example.commands, crash) {
                self.remove(best, |index| index == crash || index == restart);
            }
        }
    }

    fn remove(&mut self, best: &mut Trial, is_removed: impl Fn(usize) -> bool + Copy) {
        for substitutes in [false, true] {
            if self.events < EVENTS_MAX
                && self.context.solution.calls < self.calls_end
                && let Some(trial) =
                    self.replay(&best.example.commands, &best.origins, is_removed, substitutes)
            {
                *best = trial;
                return;
            }
        }
    }

    /// Runs the commands that aren't removed. With `substitutes`, a message that is no longer sent is replaced by
    /// the newest one of its link and type. Without origins, the commands run exactly as they are.
    fn replay(
        &mut self,
        commands: &[Command],
        origins: &[Option<Origin>],
        is_removed: impl Fn(usize) -> bool,
        substitutes: bool,
    ) -> Option<Trial> {
        let mut run = Run::new(self.start.clone(), self.context);
        if !origins.is_empty() && !self.is_patient {
            run.patience = PATIENCE;
        }
        // The old number of each step of this run, and the origin of its message.
        let mut old_steps = vec![0];
        let mut new_origins = Vec::new();
        let mut silent = Vec::new();
        let mut lost_timers = Vec::new();
        let mut violation = None;
        for (index, command) in commands.iter().enumerate().filter(|(index, _)| !is_removed(*index)) {
            let mut command = command.clone();
            let mut origin = None;
            if let Some(selector) = selector(&mut command) {
                let network = &run.world.network;
                let alike: Vec<_> = network.alike(selector).map(|index| &network.packets[index]).collect();
                if let Some(Some(old)) = origins.get(index) {
                    let likeness = |place: &usize| {
                        (
                            old_steps[alike[*place].step] == old.step,
                            alike[*place].message.digest == old.digest,
                        )
                    };
                    let best = (0..alike.len()).max_by_key(likeness);
                    selector.older = best
                        .filter(|place| substitutes || likeness(place) != (false, false))
                        .unwrap_or(alike.len());
                }
                let Some(packet) = alike.get(selector.older) else { continue };
                origin = Some(Origin { step: packet.step, digest: packet.message.digest });
            }
            if let Command::Single(Action::Crash(node)) = command {
                let timers = run.world.timers.iter().filter(|timer| timer.node == node);
                lost_timers.extend(
                    timers.map(|timer| (run.commands.len(), Action::Timeout(node, timer.name.clone()))),
                );
            }
            let unrecorded = run.context.solution.misses;
            let sent = run.world.network.sent;
            let outcome = run.attempt(command);
            if run.context.solution.misses > unrecorded {
                break;
            } else if !matches!(outcome, Ok(false)) {
                old_steps.push(index + 1);
                new_origins.push(origin);
                silent.push(run.world.network.sent == sent);
            }
            violation = outcome.err();
            if violation.is_some() {
                break;
            }
        }
        self.events += run.actions.len() + 1;
        let violation = violation.filter(|violation| violation.property == self.property)?;
        Some(Trial {
            example: Counterexample { commands: run.commands, violation },
            origins: new_origins,
            actions: run.actions,
            silent,
            lost_timers,
        })
    }
}

/// If a command is a crash, returns the index of its restart.
fn find_restart(commands: &[Command], crash: usize) -> Option<usize> {
    let Command::Single(Action::Crash(node)) = commands.get(crash)? else { return None };
    (crash..commands.len())
        .find(|index| matches!(&commands[*index], Command::Single(Action::Restart(other)) if other == node))
}

fn selector(command: &mut Command) -> Option<&mut Selector> {
    match command {
        Command::Single(Action::Deliver(selector) | Action::Drop(selector) | Action::Duplicate(selector)) => {
            Some(selector)
        }
        _ => None,
    }
}
