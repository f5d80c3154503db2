//! The model of [replicas](crate::replicas), with the same nodes, bounds and properties in far fewer states.
//!
//! A state consists of one *local state* per node: the node, the messages that were sent to it, and the history of what
//! it has sent. A search with millions of states has only thousands of local ones. So a state holds just their numbers,
//! and the transitions of each local state are computed once.
//!
//! There are two reductions, and each module has its argument:
//!
//! - `partial_order` delivers a message only when that leads to something visible. A leader then counts a whole quorum
//!   in one transition.
//! - `obsolete` drops the messages that can have no effect any more. `history` keeps what the properties need of them.
//!
//! Neither trusts the protocol, because people run this model on protocols that they have just changed. A counterexample
//! is replayed without reductions, so it shows every message. ADR 59 says why there is no reduction by symmetry.

mod history;
mod machine;
mod obsolete;
mod partial_order;

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use paxos::message::Envelope;
use stateright::{Model, Property};

use crate::check::{self, Options, Outcome, Violation};
use crate::hashed::{Shared, hash_of};
use crate::memo::{Interner, Memo};
use crate::network::{Network, Networks};
use crate::replicas::Replicas;
use crate::replicas::bounds::{Bounds, REPLICAS_MAX, node_id};
use crate::replicas::facts::Facts;
use crate::replicas::node::{Event, Node};
use crate::replicas::properties::{self, Observe, View};
use crate::search::{Run, Search, World};
use crate::steps::Checked;
use history::History;
use machine::{Effect, Machine};
use obsolete::Dropped;
use partial_order::Sequence;

type Sent = Shared<Envelope<u8>>;
type Messages = Arc<Network<Envelope<u8>>>;

/// The reductions that a search uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reductions {
    /// Whether invisible steps wait for the next visible step of their node.
    pub partial_order: bool,
    /// Whether obsolete messages are dropped.
    pub drops_obsolete: bool,
}

impl Reductions {
    /// All reductions.
    pub const ALL: Reductions = Reductions { partial_order: true, drops_obsolete: true };
}

/// Searches all states. If a dropped message turns out to have an effect, searches again and keeps all messages. If the
/// plain model doesn't confirm a counterexample, searches that model instead.
pub fn search(
    bounds: &Bounds,
    reductions: Reductions,
    options: Options,
) -> (Outcome, Option<Violation<Replicas>>) {
    let began = Instant::now();
    let world = Arc::new(Reduced::new((bounds.clone(), reductions)));
    let (outcome, violation) = check::search_in(world.clone(), options);
    let rest = || Options { budget: options.budget.saturating_sub(began.elapsed()), ..options };
    if let Some((property, run)) = violation {
        if let Some((lines, run)) = world.replay(property, &run) {
            return (Outcome { counterexample: Some(lines), ..outcome }, Some((property, run)));
        }
        drop(world);
        let restart = Some(format!("a run violates \"{property}\" only with reductions"));
        let (outcome, violation) = check::search::<Replicas>(bounds, rest());
        return (Outcome { time: began.elapsed(), restart, ..outcome }, violation);
    }
    let restart = if outcome.stop.is_none() { world.dropped.audit(&world.machine).err() } else { None };
    if restart.is_none() {
        return (Outcome { time: began.elapsed(), ..outcome }, None);
    }
    drop(world);
    let (outcome, violation) = search(bounds, Reductions { drops_obsolete: false, ..reductions }, rest());
    (Outcome { time: began.elapsed(), restart, ..outcome }, violation)
}

/// A state.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct State {
    /// The number of each node's local state.
    locals: [u32; REPLICAS_MAX],
    crashes: u8,
}

/// A local state by its number, and one of its transitions by its index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Action {
    local: u32,
    transition: usize,
}

/// The part of a state that belongs to one node.
struct Local {
    node: Shared<Node>,
    inbox: Messages,
    history: Shared<History>,
    transitions: OnceLock<Vec<Transition>>,
}

/// Events at one node that the search takes together.
struct Transition {
    events: Vec<Event>,
    is_crash: bool,
    result: Checked<Successor>,
}

struct Successor {
    /// The node's next local state, without the messages that it has just sent to itself.
    local: u32,
    /// The index of each node that gets messages, and these messages.
    sent: Vec<(usize, Messages)>,
}

/// The model. Use [`search`] to check it, because a search is complete only with its audit.
pub struct Reduced {
    /// The model without reductions. It provides the first state, and replays counterexamples.
    plain: Arc<Replicas>,
    reductions: Reductions,
    machine: Machine,
    dropped: Dropped,
    networks: Networks<Envelope<u8>>,
    locals: Interner<Local>,
    /// The local state that results if messages are added to the inbox of another one.
    arrivals: Memo<u32>,
    facts: Interner<Facts>,
    /// The facts of each combination of histories. Many combinations have the same facts.
    facts_of_histories: Memo<u32>,
}

impl Reduced {
    fn bounds(&self) -> &Bounds {
        &self.plain.bounds
    }

    fn intern(&self, node: &Shared<Node>, inbox: &Messages, history: &Shared<History>) -> u32 {
        let kept = inbox.iter().filter(|sent| {
            !(self.reductions.drops_obsolete && self.dropped.try_drop(&self.machine, node, sent))
        });
        let inbox = self.networks.send(&Arc::default(), kept);
        let hash = hash_of(&(node, &inbox, history));
        let local =
            Local { node: node.clone(), inbox, history: history.clone(), transitions: OnceLock::new() };
        self.locals.intern(hash, local)
    }

    fn transitions(&self, local: u32) -> &[Transition] {
        let local = &self.locals[local];
        local.transitions.get_or_init(|| {
            let sequences = if self.reductions.partial_order {
                partial_order::sequences(&self.machine, &local.node, &local.inbox)
            } else {
                partial_order::single_steps(&self.machine, &local.node, &local.inbox).collect()
            };
            let transition = |Sequence { events, last }| Transition {
                is_crash: events.contains(&Event::Crash),
                result: last.map(|effect| self.successor(local, &effect)),
                events,
            };
            sequences.into_iter().map(transition).collect()
        })
    }

    fn successor(&self, before: &Local, effect: &Effect) -> Successor {
        let history = before.history.after(&effect.sent, &before.inbox, &self.networks);
        let receivers = (0..self.bounds().changes.nodes()).map(|at| (at, self.sent_to(at, &effect.sent)));
        Successor {
            local: self.intern(&effect.node, &before.inbox, &history),
            sent: receivers.filter(|(_, messages)| !messages.is_empty()).collect(),
        }
    }

    fn sent_to(&self, at: usize, messages: &[Sent]) -> Messages {
        self.networks.send(&Arc::default(), messages.iter().filter(|sent| sent.to == node_id(at)))
    }

    fn add_to_inbox(&self, local: u32, messages: &Messages) -> u32 {
        self.arrivals.get_or(hash_of(&(local, messages)), || {
            let Local { node, inbox, history, .. } = &self.locals[local];
            self.intern(node, &self.networks.send(inbox, messages.iter()), history)
        })
    }

    /// The actions of the plain model that an action stands for.
    fn expand(&self, action: &Action) -> impl Iterator<Item = (usize, Event)> {
        let at = self.locals[action.local].node.index();
        self.transitions(action.local)[action.transition].events.iter().map(move |event| (at, event.clone()))
    }

    /// Repeats a run in the plain model. Returns it with its trace, or `None` if it doesn't violate the property there.
    fn replay(&self, property: &str, run: &Run<Reduced>) -> Option<(Vec<String>, Run<Replicas>)> {
        let plain = Search::new(self.plain.clone(), true);
        let actions = run.steps.iter().flat_map(|(_, action)| self.expand(action));
        let (lines, run, state) = plain.replay(actions.collect());
        let holds = plain.properties().iter().find(|it| it.name == property)?.condition;
        (!holds(&plain, &state)).then_some((lines, run))
    }
}

impl World for Reduced {
    type Bounds = (Bounds, Reductions);
    type State = State;
    type Action = Action;

    fn new((bounds, reductions): Self::Bounds) -> Reduced {
        let reads_other_nodes = bounds.prompt
            || !bounds.fetching.is_empty()
            || bounds.checkpoints > 0
            || bounds.changes.moves > 0;
        assert!(!reads_other_nodes, "a reduced model has no `prompt`, `fetching`, `checkpoints` or `moves`");
        assert!(bounds.changes.nodes() <= REPLICAS_MAX, "raise REPLICAS_MAX for more replicas");
        Reduced {
            machine: Machine::new(bounds.clone()),
            plain: Arc::new(Replicas::new(bounds)),
            reductions,
            dropped: Dropped::default(),
            networks: Networks::default(),
            locals: Interner::default(),
            arrivals: Memo::default(),
            facts: Interner::default(),
            facts_of_histories: Memo::default(),
        }
    }

    fn start(&self) -> State {
        let plain = self.plain.start();
        let mut state = State { locals: [0; REPLICAS_MAX], crashes: plain.crashes };
        for (at, node) in plain.nodes.iter().enumerate() {
            let inbox = self.sent_to(at, &plain.network);
            let sent: Vec<Sent> =
                plain.network.iter().filter(|sent| sent.from == node_id(at)).cloned().collect();
            let history = History::default().after(&sent, &inbox, &self.networks);
            state.locals[at] = self.intern(node, &inbox, &history);
        }
        state
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let may_crash = state.crashes < self.bounds().crashes;
        for &local in &state.locals[..self.bounds().changes.nodes()] {
            let all = self.transitions(local).iter().enumerate();
            let possible = all.filter(|(_, transition)| may_crash || !transition.is_crash);
            actions.extend(possible.map(|(transition, _)| Action { local, transition }));
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let transition = &self.transitions(action.local)[action.transition];
        let successor = transition.result.as_ref().map_err(Arc::clone)?;
        let mut next = *state;
        next.crashes += u8::from(transition.is_crash);
        next.locals[self.locals[action.local].node.index()] = successor.local;
        for (at, messages) in &successor.sent {
            next.locals[*at] = self.add_to_inbox(next.locals[*at], messages);
        }
        Ok(Some(next))
    }

    fn describe(&self, action: &Action) -> String {
        self.expand(action).map(|action| self.plain.describe(&action)).collect::<Vec<_>>().join("; ")
    }

    fn properties(&self) -> Vec<Property<Search<Reduced>>> {
        properties::all(self.bounds())
    }

    fn steps_taken(&self) -> usize {
        self.machine.steps_taken()
    }
}

impl Observe for Reduced {
    fn view<'a>(&'a self, state: &'a State) -> View<'a> {
        let bounds = self.bounds();
        let locals = state.locals[..bounds.changes.nodes()].iter().map(|local| &self.locals[*local]);
        // The rotation makes the result depend on the order of the nodes.
        let histories =
            locals.clone().fold(0_u64, |hash, local| hash.rotate_left(7).wrapping_add(local.history.hash));
        let facts = self.facts_of_histories.get_or(histories, || {
            let facts = history::facts(locals.clone().map(|local| &local.history.value), &self.plain);
            self.facts.intern(hash_of(&facts), facts)
        });
        View {
            bounds,
            nodes: locals.clone().map(|local| &local.node.value).collect(),
            networks: locals.map(|local| &*local.inbox).collect(),
            facts: &self.facts[facts],
            crashes: state.crashes,
        }
    }
}
