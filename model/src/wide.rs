//! Four or five [replicas] that may receive every kind of message.
//!
//! The other models of replicas try every order of messages, and can afford that only by losing whole kinds of them.
//! This one keeps all kinds, and limits the orders instead. It has the same nodes and properties.
//!
//! A transition is a *round*: one event at a node, and then all messages that follow from it, in the order in which they
//! are sent. The search tries each event with each combination of two faults:
//!
//! - A **partition** loses the messages between its two sides, for this round.
//! - A **delay** takes any one message out of the round. Its arrival is an event from then on, and may repeat.
//!
//! Each step is checked by its replica's monitor, and the other properties are checked after each round. Every run is
//! also a run of the plain model, which shows a counterexample message by message.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use paxos::ids::NodeId;
use paxos::io::Timer;
use paxos::message::Envelope;
use paxos::trace;
use stateright::Property;

use crate::check::{self, Options, Outcome, Violation};
use crate::coverage::Coverage;
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::{Memo, lock};
use crate::network::{Network, Networks};
use crate::replicas::bounds::{PerNode, bound_of, node_id};
use crate::replicas::facts::Facts;
use crate::replicas::node::{Event, Node};
use crate::replicas::properties::{self, Observe, View};
use crate::replicas::{self, Replicas};
use crate::search::{Run, Search, World};
use crate::steps::{Checked, Steps};

/// Maximum number of messages in a round; any further ones are lost. Only nodes that answer each other forever send so many.
const MESSAGES_MAX: usize = 200;

type Sent = Shared<Envelope<u8>>;
/// The node after an event, and its messages; `None` if the event leaves the bounds.
type Effect = Option<(Shared<Node>, Arc<[Sent]>)>;

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The nodes and their events. Only the nodes that may crash write checkpoints.
    pub replicas: replicas::bounds::Bounds,
    /// One side of each possible partition, by id.
    pub partitions: &'static [&'static [u32]],
    /// Maximum number of rounds that begin with a request for a transfer, or with another timer than Election.
    pub timeouts: u8,
    /// Maximum number of delayed messages.
    pub delays: usize,
}

/// Searches all states, and records which messages each role receives.
pub fn search(bounds: &Bounds, options: Options) -> (Outcome, Option<Violation<Replicas>>) {
    let world = Arc::new(Wide::new(bounds.clone()));
    let (mut outcome, violation) = check::search_in(world.clone(), options);
    outcome.coverage = Some(lock(&world.coverage).clone());
    let Some((property, run)) = violation else { return (outcome, None) };
    let (lines, run) = world.expand(&run);
    outcome.counterexample = Some(lines);
    (outcome, Some((property, run)))
}

/// A state between two rounds.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// Its network has the messages that the properties read. They don't arrive again.
    group: replicas::State,
    delayed: Arc<Network<Envelope<u8>>>,
    timeouts: u8,
}

/// An event with its faults.
#[derive(Clone, Debug, PartialEq)]
pub struct Round {
    /// The index of the event's node.
    at: usize,
    event: Event,
    /// One side of the partition, by id. Empty if there is none.
    side: &'static [u32],
    /// The position of the delayed message among those of this round.
    delayed: Option<usize>,
}

impl Round {
    fn reaches(&self, node: NodeId) -> bool {
        // A leader without other members addresses its proposals to node 0.
        node != NodeId(0) && self.side.contains(&node.0) == self.side.contains(&node_id(self.at).0)
    }
}

/// The result of a round.
struct Played {
    nodes: PerNode<Shared<Node>>,
    sent: Vec<Sent>,
}

/// The model.
pub struct Wide {
    bounds: Bounds,
    /// It provides the first state and the events, and replays counterexamples.
    plain: Arc<Replicas>,
    steps: Steps<Effect>,
    nodes: Memo<Shared<Node>>,
    networks: Networks<Envelope<u8>>,
    coverage: Mutex<Coverage>,
}

impl Wide {
    /// The same run in the plain model, and its trace.
    pub fn expand(&self, run: &Run<Wide>) -> (Vec<String>, Run<Replicas>) {
        let mut actions = Vec::new();
        for (state, round) in &run.steps {
            // The plain model meets a fault again.
            let _played = self.play(state, round, |node, event| {
                actions.push((node.index(), event.clone()));
                Ok(())
            });
        }
        let (lines, run, _) = Search::new(self.plain.clone(), true).replay(actions);
        (lines, run)
    }

    /// The events that may begin a round, each with the index of its node.
    fn events(&self, state: &State) -> Vec<(usize, Event)> {
        let mut events = Vec::new();
        let group = replicas::State { network: state.delayed.clone(), ..state.group.clone() };
        self.plain.actions(&group, &mut events);
        let leaders = group.nodes.iter().filter(|node| node.replica.leading().is_some());
        events.extend(leaders.map(|node| (node.index(), Event::Transfer)));
        events.retain(|(at, event)| self.allows(state, *at, event));
        events
    }

    fn allows(&self, state: &State, at: usize, event: &Event) -> bool {
        if *event == Event::Checkpoint {
            return bound_of(self.bounds.replicas.crashing, at);
        }
        // A real leader dismisses a node only when a quorum has checkpoints (ADR 18). The plain model doesn't wait for them,
        // so with four nodes P6 would miss the votes of the node that left.
        let leaves = matches!(event, Event::Leave(_));
        !leaves && (!is_timeout(event) || state.timeouts < self.bounds.timeouts)
    }

    /// Plays a round, and calls `on_step` before each step.
    fn play(
        &self,
        state: &State,
        round: &Round,
        mut on_step: impl FnMut(&Shared<Node>, &Event) -> Checked<()>,
    ) -> Checked<Played> {
        let mut played = Played { nodes: state.group.nodes.clone(), sent: Vec::new() };
        let mut pending = VecDeque::new();
        if round.event == Event::Expired(Timer::Election) && self.bounds.replicas.pre_vote {
            // The candidate's whole side has missed the leader.
            let side = (0..played.nodes.len()).filter(|at| round.reaches(node_id(*at)));
            pending.extend(side.map(|at| (at, Event::Expired(Timer::LeaderSilent))));
        }
        pending.push_back((round.at, round.event.clone()));
        while let Some((at, event)) = pending.pop_front() {
            if played.nodes[at].away && !matches!(event, Event::Join(_)) {
                continue;
            }
            on_step(&played.nodes[at], &event)?;
            let Some((node, sent)) = self.step(&played.nodes[at], &event)? else { continue };
            played.nodes[at] = node;
            for message in sent.iter() {
                let position = played.sent.len();
                if round.reaches(message.to) && round.delayed != Some(position) && position < MESSAGES_MAX {
                    pending.push_back((message.to.0 as usize - 1, Event::Deliver(message.clone())));
                }
                played.sent.push(message.clone());
            }
        }
        Ok(played)
    }

    fn step(&self, before: &Shared<Node>, event: &Event) -> Checked<Effect> {
        self.steps.take(&(before, event), || {
            let Some((node, sent)) = before.handle(&self.bounds.replicas, event)? else { return Ok(None) };
            if let Event::Deliver(sent) = event {
                lock(&self.coverage).record(&before.replica, &sent.message);
            }
            let node = self.nodes.share(hash_of(&node), || node);
            Ok(Some((node, sent.into_iter().map(Hashed::new).collect())))
        })
    }
}

impl World for Wide {
    type Bounds = Bounds;
    type State = State;
    type Action = Round;

    fn new(bounds: Bounds) -> Wide {
        let replicas::bounds::Bounds { lost, prompt, fetching, queue, .. } = bounds.replicas;
        assert!(lost.is_empty(), "a wide model treats all messages alike");
        assert!(!prompt, "a wide model treats all messages alike");
        assert!(fetching.is_empty(), "a wide model treats all messages alike");
        assert_eq!(queue, 0, "a round doesn't wait for a disk");
        Wide {
            plain: Arc::new(Replicas::new(bounds.replicas.clone())),
            bounds,
            steps: Steps::default(),
            nodes: Memo::default(),
            networks: Networks::default(),
            coverage: Mutex::default(),
        }
    }

    fn start(&self) -> State {
        State { group: self.plain.start(), delayed: Arc::default(), timeouts: 0 }
    }

    fn actions(&self, state: &State, rounds: &mut Vec<Round>) {
        for (at, event) in self.events(state) {
            let is_silent =
                matches!(self.step(&state.group.nodes[at], &event), Ok(Some((_, sent))) if sent.is_empty());
            let is_local = is_silent && event != Event::Expired(Timer::Election);
            let partitions = if is_local { &[] } else { self.bounds.partitions };
            for side in [&[][..]].iter().chain(partitions) {
                let round = Round { at, event: event.clone(), side, delayed: None };
                rounds.push(round.clone());
                if state.delayed.len() < self.bounds.delays {
                    let messages =
                        self.play(state, &round, |_, _| Ok(())).map_or(0, |played| played.sent.len());
                    rounds.extend(
                        (0..messages).map(|position| Round { delayed: Some(position), ..round.clone() }),
                    );
                }
            }
        }
    }

    fn after(&self, state: &State, round: &Round) -> Checked<Option<State>> {
        let mut shadow = state.group.shadow.clone();
        let Played { nodes, sent } = self.play(state, round, |node, event| {
            self.plain.shadows.follow(&self.bounds.replicas, &mut shadow, &state.group, node, event)
        })?;
        let delayed = self.networks.send(&state.delayed, round.delayed.map(|position| &sent[position]));
        let read = sent.iter().filter(|sent| Facts::reads(&sent.message));
        let network = self.networks.send(&state.group.network, read);
        if nodes == state.group.nodes && delayed == state.delayed && network == state.group.network {
            return Ok(None);
        }
        let crashes = state.group.crashes + u8::from(round.event == Event::Crash);
        Ok(Some(State {
            group: replicas::State { nodes, facts: self.plain.facts(&network), network, crashes, shadow },
            delayed,
            timeouts: state.timeouts + u8::from(is_timeout(&round.event)),
        }))
    }

    fn describe(&self, round: &Round) -> String {
        let mut parts = vec![self.plain.describe(&(round.at, round.event.clone()))];
        if !round.side.is_empty() {
            parts.push(format!("the nodes {:?} are cut off", round.side));
        }
        parts.extend(round.delayed.map(|position| format!("message {} is delayed", position + 1)));
        parts.join("; ")
    }

    fn properties(&self) -> Vec<Property<Search<Wide>>> {
        let mut all = properties::all(&self.bounds.replicas);
        // A refusal happens within a round, so no state shows it.
        all.retain(|property| property.name != properties::REFUSED);
        all
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl Observe for Wide {
    fn view<'a>(&'a self, state: &'a State) -> View<'a> {
        View { networks: [&*state.delayed].into_iter().collect(), ..self.plain.view(&state.group) }
    }
}

/// Whether an event counts for [`Bounds::timeouts`].
fn is_timeout(event: &Event) -> bool {
    matches!(event, Event::Expired(_) | Event::Transfer) && *event != Event::Expired(Timer::Election)
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.group)?;
        for sent in self.delayed.iter() {
            writeln!(f, "delayed: {} -> {} {}", sent.from, sent.to, trace::message(&sent.message))?;
        }
        write!(f, "{} timeouts", self.timeouts)
    }
}
