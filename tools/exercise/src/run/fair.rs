//! A time without faults, in which every request must be answered.
//!
//! The judge doesn't know what a timer means, and any fixed order of events starves some correct protocol. So a
//! timer fires only after the messages have arrived, mostly the oldest one and sometimes any, and clients retry after
//! ever longer pauses. Scripts record only `settle`, so a change of this order makes their recordings useless.

use std::rc::Rc;

use super::Run;
use crate::action::Action;
use crate::json::digest;
use crate::operation::{Operation, Outcome};
use crate::recording::Record;
use crate::setting::{Exercise, Name};
use crate::violation::{Property, Stop, Violation};
use crate::world::history::Call;
use crate::world::{Status, World};

/// Maximum number of deliveries before the next timer or retry.
const DELIVERIES_MAX: usize = 300;
/// Number of deliveries after which their order becomes random, which ends a duel of two proposers.
const ORDERED_DELIVERIES: usize = 40;
/// Maximum number of timers between two retries.
const PAUSE_MAX: usize = 60;
/// Maximum number of transfers that clients repeat.
const ABORTS_MAX: usize = 60;
/// Number of timers that fire before `keep only` switches nodes off.
const IDLE_TIMERS: usize = 30;
/// Number of events without progress that a trace shows.
const SHOWN_EVENTS: usize = 20;

pub(super) struct Scheduler<'a, 'b> {
    run: &'a mut Run<'b>,
    random: u64,
    /// Number of events so far.
    events: usize,
    /// Number of events up to the last result that a client got.
    progress: usize,
    /// Number of events after which a run is cut off that is known to stall.
    end: usize,
}

/// Runs until all requests are answered. The trace of a run that stalls has only its beginning.
pub(super) fn settle(run: &mut Run<'_>) -> Result<(), Stop> {
    let stall = if run.context.trace.is_some() { find_stall(run) } else { None };
    Scheduler {
        end: stall.map_or(usize::MAX, |events| events.saturating_add(SHOWN_EVENTS)),
        ..Scheduler::new(run)
    }
    .settle()
}

/// Returns the number of events after which `settle` would make no more progress, and records it.
fn find_stall(run: &mut Run<'_>) -> Option<usize> {
    let key = recording_key(&run.world);
    if let Some(Record::Stall(events)) = run.context.solution.record(key) {
        return Some(*events);
    }
    let trace = run.context.trace.take();
    let mut recording = run.context.solution.recording.take();
    let mut trial = Run::new(run.world.clone(), run.context);
    let mut scheduler = Scheduler::new(&mut trial);
    let stalls =
        matches!(scheduler.settle(), Err(Stop::Broken(Violation { property: Property::Progress, .. })));
    let stall = stalls.then_some(scheduler.progress);
    if let Some((recording, events)) = recording.as_mut().zip(stall) {
        recording.0.insert(key, Record::Stall(events));
    }
    run.context.trace = trace;
    run.context.solution.recording = recording;
    stall
}

/// Returns a digest of a world that is the same on every platform.
fn recording_key(world: &World) -> u64 {
    let nodes = world.nodes.iter().flat_map(|node| [node.status as u64, node.state.digest, node.disk.digest]);
    let timers = world.timers.iter().map(|timer| timer.digest);
    let messages = world.network.packets.iter().map(|packet| packet.message.digest);
    let calls = world
        .history
        .calls
        .iter()
        .map(|call| digest(call.reply.is_some().into(), format!("{} {}", call.client, call.operation)));
    let service = digest(0, world.service.facts().concat());
    nodes
        .chain(timers)
        .chain(messages)
        .chain(calls)
        .fold(service, |key, part| digest(key, part.to_le_bytes()))
}

/// Shows whether a group really has its data, or only forwards requests.
pub(super) fn keep_only(run: &mut Run<'_>, group: Name) -> Result<(), Stop> {
    let world = &run.world;
    let is_quiet = world.nodes.iter().all(|node| node.status == Status::Up)
        && world.history.calls.iter().all(|call| call.reply.is_some());
    if !matches!(world.exercise, Exercise::Move | Exercise::Commit) || !is_quiet {
        return Err("this needs an exercise with groups, with all nodes up and all requests answered".into());
    }
    let mut scheduler = Scheduler::new(run);
    scheduler.deliver_all(None)?;
    for _ in 0..IDLE_TIMERS {
        scheduler.fire_timer(true)?;
    }
    for name in run.world.exercise.nodes().into_iter().filter(|name| *name != group) {
        run.world.stop(name, Status::Gone, run.context);
    }
    Ok(())
}

impl<'a, 'b> Scheduler<'a, 'b> {
    pub(super) fn new(run: &'a mut Run<'b>) -> Self {
        Scheduler { run, random: 0, events: 0, progress: 0, end: usize::MAX }
    }

    fn settle(&mut self) -> Result<(), Stop> {
        let world = &self.run.world;
        let crashed: Vec<_> =
            world.nodes.iter().filter(|node| node.status == Status::Crashed).map(|node| node.name).collect();
        let mut waiting: Vec<_> =
            world.history.calls.iter().filter(|call| call.reply.is_none()).cloned().collect();
        for name in crashed.into_iter().skip(world.tolerated_failures()) {
            self.apply(Action::Restart(name))?;
        }
        self.deliver_all(None)?;
        let calls_max = self.run.world.history.calls.len() + ABORTS_MAX;
        let mut retries = 0;
        let mut pause = 0;
        loop {
            if waiting.extract_if(.., |call| self.is_finished(call)).count() > 0 {
                self.progress = self.events;
            }
            if waiting.is_empty() && self.run.world.service.unacknowledged_view().is_none() {
                return Ok(());
            } else if self.events >= self.end.min(self.progress + self.run.patience)
                || self.run.world.history.calls.len() > calls_max
            {
                return Err(self.stall(&waiting));
            }
            let can_retry = !waiting.is_empty() && self.run.world.exercise != Exercise::Once;
            if pause > 0 && !self.run.world.timers.is_empty() {
                pause -= 1;
                self.fire_timer(retries % 3 != 2)?;
                continue;
            } else if can_retry {
                let index = self.below(waiting.len());
                self.retry(&waiting[index])?;
            } else {
                self.events += 1;
            }
            self.deliver_all(None)?;
            retries += 1;
            pause = self.below((retries + 2).min(PAUSE_MAX));
        }
    }

    /// A client repeats an aborted transfer, or a solution could abort them all.
    fn is_finished(&self, first: &Call) -> bool {
        let history = &self.run.world.history;
        match history.newest(first.client).and_then(|call| call.reply.as_ref()) {
            Some((Outcome::Aborted, _)) => {
                first.operation.execute(&mut history.values().clone()) == Outcome::Aborted
            }
            reply => reply.is_some(),
        }
    }

    fn retry(&mut self, Call { client, operation, .. }: &Call) -> Result<(), Stop> {
        let world = &self.run.world;
        let mut nodes = world.receivers(client, operation);
        nodes.retain(|node| world.status(node) == Status::Up);
        if world.exercise.service().is_some() {
            nodes = vec![world.service.owner(operation.key())];
        }
        let is_pending = world.history.pending(client).is_some();
        let node = nodes[self.below(nodes.len())];
        self.apply(if is_pending {
            Action::Retry(client, node)
        } else {
            Action::Call(client, node, operation.clone())
        })
    }

    fn fire_timer(&mut self, oldest: bool) -> Result<(), Stop> {
        let index = if oldest { 0 } else { self.below(self.run.world.timers.len()) };
        if let Some(timer) = self.run.world.timers.get(index) {
            self.apply(Action::Timer(timer.node, timer.name.clone()))?;
        }
        self.deliver_all(None)
    }

    pub(super) fn deliver_all(&mut self, except: Option<Name>) -> Result<(), Stop> {
        for count in 0..DELIVERIES_MAX.min(self.end.saturating_sub(self.events)) {
            let length = self.run.world.network.packets.len();
            let first = if count < ORDERED_DELIVERIES { 0 } else { self.below(length) };
            let network = &self.run.world.network;
            let is_open = |index: &usize| {
                let message = &network.packets[*index].message;
                except.is_none_or(|node| message.from != node && message.to != node)
            };
            let Some(index) = (first..length).chain(0..first).find(is_open) else { break };
            self.apply(Action::Deliver(network.selector(index)))?;
        }
        Ok(())
    }

    fn apply(&mut self, action: Action) -> Result<(), Stop> {
        self.events += 1;
        self.run.apply(action)
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = digest(self.random, "next");
        (self.random % end.max(1) as u64) as usize
    }

    fn stall(&self, waiting: &[Rc<Call>]) -> Stop {
        let world = &self.run.world;
        let mut evidence = Vec::new();
        let mut text = match (waiting.first(), world.service.unacknowledged_view()) {
            (Some(call), _) => {
                let Call { client, operation, id, step, .. } = &**call;
                evidence.push((*step, format!("{client} sent `{operation}`.")));
                let was_aborted = world.history.pending(client).is_none_or(|newest| newest.id > *id);
                match operation {
                    Operation::Transfer(..) if was_aborted => format!(
                        "The balance is sufficient, and {client} tries again after each abort, but never succeeds."
                    ),
                    _ if world.exercise == Exercise::Once => format!("{client} never gets a result."),
                    _ => format!("{client} never gets a result, although it retries."),
                }
            }
            (None, view) => {
                let view = view.unwrap_or_default();
                format!(
                    "{} never acknowledges view {} in a `ping`, so no backup could take over.",
                    view.primary, view.number
                )
            }
        };
        if world.timers.is_empty() {
            text += " No timer is set.";
        }
        text += " The faults have ended, and the trace shows the beginning of a long wait.";
        let down: Vec<_> =
            world.nodes.iter().filter(|node| node.status != Status::Up).map(|node| node.name).collect();
        if !down.is_empty() {
            text += &format!(" A solution must get by without {}.", down.join(" and "));
        }
        evidence.push((world.step, text));
        Stop::Broken(Violation { property: Property::Progress, evidence })
    }
}
