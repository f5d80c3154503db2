//! A breadth-first search through every order of events, within bounds that grow until the budget is spent.
//!
//! A message that is never delivered is a lost one, so losses need no events of their own.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use super::{Counterexample, Progress};
use crate::action::{Action, Command};
use crate::operation::Operation;
use crate::setting::Exercise;
use crate::violation::was_possible;
use crate::world::{Context, Node, World};

/// Maximum number of transitions in all searches together.
const TRANSITIONS_MAX: u64 = 400_000;
/// Maximum number of calls of the program in all searches together.
const CALLS_MAX: u64 = 10_000;
/// Maximum length of a path. A solution may send messages back and forth without end.
const DEPTH_MAX: usize = 200;
/// The numbers of requests and of disturbances in each search.
const BOUNDS: [(usize, u8); 7] = [(1, 0), (2, 0), (2, 1), (2, 2), (2, 3), (3, 3), (3, 4)];

/// The actions that lead to a state, linked backwards.
struct Path {
    before: Option<Rc<Path>>,
    actions: Vec<Action>,
}

struct State {
    world: World,
    /// Number of timers, retries, duplicates, crashes and decisions of the service that may still happen.
    disturbances: u8,
    path: Option<Rc<Path>>,
    depth: usize,
}

/// Returns a description of what was covered.
pub(super) fn search(
    start: &World,
    context: &mut Context,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<String, Counterexample> {
    context.solution.forget();
    let calls_end = context.solution.calls + CALLS_MAX;
    let mut transitions = 0;
    let mut complete = None;
    for (requests, disturbances) in BOUNDS {
        let bounds =
            format!("{} and {}", plural(requests, "request"), plural(disturbances.into(), "disturbance"));
        let mut seen = HashSet::new();
        let mut queue = VecDeque::from([State { world: start.clone(), disturbances, path: None, depth: 0 }]);
        while let Some(state) = queue.pop_front() {
            let is_spent = transitions >= TRANSITIONS_MAX
                || context.solution.calls >= calls_end
                || context.solution.is_full();
            if is_spent || state.depth == DEPTH_MAX {
                let stopped =
                    format!("incomplete for {bounds} ({} states, depth {})", seen.len(), state.depth);
                return Ok(complete.map_or(stopped.clone(), |complete| format!("{complete}; {stopped}")));
            }
            for (actions, cost) in state.choices(requests) {
                transitions += 1;
                if transitions % 4096 == 1 {
                    on_progress(Progress { stage: "search", done: transitions, total: TRANSITIONS_MAX });
                }
                let next = state.next(actions, cost, context)?;
                if !next.is_only_loss(&state) && seen.insert(next.fingerprint()) {
                    queue.push_back(next);
                }
            }
        }
        complete = Some(format!("complete for {bounds} ({} states)", seen.len()));
    }
    Ok(complete.unwrap_or_default())
}

impl State {
    /// Returns the transitions, each with its number of disturbances.
    fn choices(&self, requests: usize) -> Vec<(Vec<Action>, u8)> {
        let world = &self.world;
        let clients = world.exercise.clients();
        let selectors = || (0..world.network.packets.len()).map(|index| world.network.selector(index));
        let mut choices: Vec<_> = selectors().map(|selector| (vec![Action::Deliver(selector)], 0)).collect();
        let idle = clients.iter().find(|client| world.history.pending(client).is_none());
        if let Some(client) = idle.filter(|_| world.history.calls.len() < requests) {
            let keys = match world.exercise {
                _ if world.history.calls.is_empty() => 0,
                Exercise::Paxos => 0,
                Exercise::Commit => 2,
                Exercise::Once | Exercise::Backup | Exercise::Store | Exercise::Move => 1,
            };
            for operation in (0..keys).map(Operation::Read).chain([world.next_write(0)]) {
                let mut nodes = world.receivers(client, &operation);
                if world.exercise == Exercise::Paxos {
                    nodes = vec![nodes[world.history.calls.len()]];
                }
                choices.extend(
                    nodes.into_iter().map(|node| (vec![Action::Call(client, node, operation.clone())], 0)),
                );
            }
        }
        if self.disturbances > 0 {
            let timers = world.timers.iter().map(|timer| vec![Action::Timer(timer.node, timer.name.clone())]);
            let copies = selectors()
                .map(|selector| vec![Action::Duplicate(selector.clone()), Action::Deliver(selector)]);
            let pending = clients
                .iter()
                .filter_map(|client| world.history.pending(client))
                .filter(|_| world.exercise != Exercise::Once);
            let retries = pending.flat_map(|call| {
                world
                    .receivers(call.client, &call.operation)
                    .into_iter()
                    .map(|node| vec![Action::Retry(call.client, node)])
            });
            let faults = world.faults().into_iter().map(|fault| match fault {
                Action::Crash(node) if world.exercise != Exercise::Backup => {
                    vec![fault, Action::Restart(node)]
                }
                _ => vec![fault],
            });
            choices.extend(timers.chain(copies).chain(retries).chain(faults).map(|actions| (actions, 1)));
        }
        choices
    }

    fn next(
        &self,
        mut actions: Vec<Action>,
        cost: u8,
        context: &mut Context,
    ) -> Result<State, Counterexample> {
        let mut world = self.world.clone();
        let mut outcome = actions.iter().try_for_each(|action| world.apply(action, context));
        // An early reply leaves the fewest valid orders. The client's retries can still be in transit.
        let clients = world.exercise.clients();
        while outcome.is_ok()
            && let Some(index) =
                world.network.packets.iter().position(|packet| clients.contains(&packet.message.to))
        {
            let delivery = Action::Deliver(world.network.selector(index));
            outcome = world.apply(&delivery, context);
            actions.push(delivery);
        }
        let path = Rc::new(Path { before: self.path.clone(), actions });
        if let Err(violation) = was_possible(outcome) {
            let links: Vec<_> = std::iter::successors(Some(&path), |path| path.before.as_ref()).collect();
            let commands =
                links.iter().rev().flat_map(|path| &path.actions).cloned().map(Command::Single).collect();
            return Err(Counterexample { commands, violation });
        }
        Ok(State { world, disturbances: self.disturbances - cost, path: Some(path), depth: self.depth + 1 })
    }

    /// Whether the last event only used up a message. The earlier state can do all that this one can.
    fn is_only_loss(&self, before: &State) -> bool {
        let [new, old] = [&self.world, &before.world];
        let digests = |node: &Node| (node.status, node.state.digest, node.disk.digest);
        new.network.sent == old.network.sent
            && new.nodes.iter().map(digests).eq(old.nodes.iter().map(digests))
            && new.timers.iter().all(|timer| old.timers.iter().any(|other| other.digest == timer.digest))
            && Rc::ptr_eq(&new.history, &old.history)
            && Rc::ptr_eq(&new.service, &old.service)
    }

    /// Returns a hash that doesn't depend on the order of messages and timers.
    fn fingerprint(&self) -> u64 {
        let World { nodes, timers, network, history, service, .. } = &self.world;
        let digests = network
            .packets
            .iter()
            .map(|packet| packet.message.digest)
            .chain(timers.iter().map(|timer| timer.digest));
        let mut hasher = DefaultHasher::new();
        (nodes, history, service, digests.fold(0, u64::wrapping_add), self.disturbances).hash(&mut hasher);
        hasher.finish()
    }
}

fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
