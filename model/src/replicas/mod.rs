//! The replicas of one group, without clocks: three or five values of [`paxos::Replica`], their disks and a network.
//!
//! A node is a replica, its disk, and the steps that wait for the disk. Timers may fire at any time, and
//! leases are off.
//!
//! # Why the bounds are as they are
//!
//! These bounds allow every order of messages. The [wide](crate::wide) models lose no kind, and have fewer orders.
//!
//! - **Ballots.** The set of messages only grows, so it is finite only if the number of ballots is. A third
//!   ballot multiplies the number of states by twenty. Two ballots of two nodes are enough for every conflict
//!   in "Paxos Made Simple". `leader-change-back` has a third.
//! - **Starting states.** `leader-change` starts with an elected leader, which makes two slots in flight
//!   affordable. `snapshot` starts with a wrong vote on the disk of a node that may need a snapshot (ADR 6).
//! - **Checkpoints** hold the applied state. Each node writes one at any time, and trims its log to it at any
//!   later time. Taking and installing a snapshot is one event, but the snapshot may be any that the sender
//!   could have taken before.
//! - **Syncs.** Without crashes, a step and its sync are one event, because a slow disk looks like a late
//!   message. With crashes, the messages of a step leave at once and its writes wait. The node does nothing
//!   more until they are synced or lost, except in `recovery-queue`, where two steps may wait. Writes that
//!   need no sync of their own wait for the next one. A vote whose sync was never reported isn't modelled:
//!   for all other nodes it is the same as a late answer.
//! - **Lost messages.** Losing a message is always legal. Heartbeats arrive only in `learning`. Their
//!   acknowledgements, refusals and negative answers to a pre-vote never arrive. Where each node has one
//!   ballot, a refusal only changes numbers that nobody reads again. Acknowledgements serve reads,
//!   check-quorum and compaction, which these models lack.
//! - **Timers.** Resends aren't needed, since every message may arrive again. `Heartbeat` fires where
//!   followers learn from it, `CatchUp` where they request missing entries, and `LeaderSilent` where they are
//!   sticky.
//! - **Pre-vote and stickiness** only matter for liveness while leases are off. They are on only in
//!   `canvass`, which shows that they don't change what can be chosen. Fields that the receiver ignores are
//!   cleared, so that equal messages compare equal.
//!
//! # Predicates
//!
//! - P0: after each step, replaying the writes gives the replica's state, and no assertion fails.
//! - P1: every ballot that a `Promise` or `Accepted` confirms is promised on its sender's disk.
//! - P2: no vote on disk is above the promise, and no `Accepted` is below a `Promise` of its sender that
//!   doesn't report it.
//! - P3: over all `Accept` messages ever sent, there is one entry per ballot and slot.
//! - P4, P5: over all `Accepted` messages, quorums choose at most one entry per slot. Every replica applies
//!   that entry, also when it starts from a checkpoint or a snapshot.
//! - P6: the disks of a quorum hold every chosen entry, in a checkpoint or as a vote at that or a higher
//!   ballot.
//! - With fixed members, each step is allowed by the [specification](scripted::specification), and its inductive
//!   invariant holds. With changes of the members, each step is compared with a [shadow](shadows).

use std::fmt;
use std::sync::Arc;

use paxos::ids::Slot;
use paxos::io::Input;
use paxos::message::{Envelope, Message};
use paxos::trace;
use scripted::specification::History;
use stateright::Property;

use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::replicas::bounds::{Before, Bounds, PerNode, bound_of, kind, node_id};
use crate::replicas::facts::Facts;
use crate::replicas::node::{Event, Node, end_of};
use crate::replicas::properties::{Observe, View};
use crate::replicas::shadows::{Shadows, StateShadow};
use crate::search::{Run, Search, World};
use crate::steps::{Checked, Steps};

pub mod bounds;
pub mod facts;
pub mod node;
pub mod properties;
pub mod shadows;

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The nodes, by id.
    pub nodes: PerNode<Shared<Node>>,
    /// All messages ever sent.
    pub network: Arc<Network<Envelope<u8>>>,
    /// The facts that follow from the messages.
    pub facts: Shared<Facts>,
    /// Crashes so far.
    pub crashes: u8,
    /// The state of the specification of members.
    pub shadow: StateShadow,
}

/// An action, with the state before it.
pub type Step = (State, (usize, Event));

/// The node after an event, and what leaves it; `None` if nothing changes.
type Effect = Option<Arc<(Shared<Node>, Vec<Shared<Envelope<u8>>>)>>;

/// The model.
pub struct Replicas {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<Effect>,
    networks: Networks<Envelope<u8>>,
    facts: Memo<Shared<Facts>>,
    pub(crate) shadows: Shadows,
    /// The messages before the search begins, including the lost ones. `None` unless the model is compared with the
    /// specification.
    opening_history: Option<History<u8>>,
}

impl Replicas {
    /// The first state of the search, and the actions that lead there.
    fn open(&self) -> Run<Replicas> {
        let mut state = State {
            nodes: (0..self.bounds.changes.nodes())
                .map(|at| Hashed::new(Node::new(&self.bounds, node_id(at))))
                .collect(),
            network: Arc::default(),
            facts: self.facts(&Arc::default()),
            crashes: 0,
            shadow: Shadows::first(&self.bounds),
        };
        let mut steps = Vec::new();
        for (at, before) in self.bounds.before {
            state = self.begin(state, *at, *before, &mut steps);
        }
        Run { steps, end: state }
    }

    /// Does what happens before the search begins, and adds it to `steps`.
    fn begin(&self, state: State, at: usize, before: Before, steps: &mut Vec<Step>) -> State {
        let events: Vec<Event> = match before {
            Before::Expired(timer) => vec![Event::Expired(timer)],
            Before::Propose => vec![Event::Propose],
            Before::Sync => vec![Event::Sync],
            Before::Deliver(what) => {
                let selector = sent_to(&state.network, at).filter(|sent| kind(&sent.message) == what);
                selector.cloned().map(Event::Deliver).collect()
            }
            Before::Change => vec![Event::Change],
            Before::Lose => return self.with(state, Arc::default()),
            Before::LoseAllBut(slot) => {
                let is_kept = |sent: &&Shared<Envelope<u8>>| matches!(&sent.message, Message::Accept { slot: of, .. } if *of == slot);
                let network = self.networks.send(&Arc::default(), state.network.iter().filter(is_kept));
                return self.with(state, network);
            }
        };
        events.into_iter().fold(state, |state, event| {
            let action = (at, event);
            let Ok(Some(next)) = self.after(&state, &action) else { return state };
            steps.push((state, action));
            next
        })
    }

    /// The state after an event at a node, and after the messages that arrive at once. Its facts are still the old ones.
    fn happen(&self, state: &State, at: usize, event: &Event) -> Checked<Option<State>> {
        let node = &state.nodes[at];
        let effect = self.steps.take(&(node, event), || {
            let after = node.after(&self.bounds, event)?;
            Ok(after.map(|(node, sent)| {
                Arc::new((Hashed::new(node), sent.into_iter().map(Hashed::new).collect()))
            }))
        })?;
        let Some((after, sent)) = effect.as_deref() else { return Ok(None) };
        let is_fetched = |sent: &Envelope<u8>| {
            self.bounds.prompt && matches!(sent.message, Message::CatchUpResponse { .. })
        };
        let is_prompt =
            |sent: &Envelope<u8>| is_fetched(sent) || (self.bounds.prompt && sent.to == sent.from);
        let network = self.networks.send(&state.network, sent.iter().filter(|sent| !is_fetched(sent)));
        if after == node && network == state.network && !sent.iter().any(|sent| is_prompt(sent)) {
            return Ok(None);
        }
        let mut next = State { network, ..state.clone() };
        self.shadows.follow(&self.bounds, &mut next.shadow, state, node, event)?;
        next.nodes[at] = after.clone();
        next.crashes += u8::from(*event == Event::Crash);
        for sent in sent.iter().filter(|sent| is_prompt(sent)) {
            let arrived = self.happen(&next, sent.to.0 as usize - 1, &Event::Deliver(sent.clone()))?;
            next = arrived.unwrap_or(next);
        }
        Ok(Some(next))
    }

    /// Whether a message in the network may still arrive at its node.
    fn may_arrive(&self, node: &Node, sent: &Envelope<u8>) -> bool {
        let is_promised =
            matches!(sent.message, Message::Prepare { ballot, .. } if ballot == node.replica.promised());
        !self.bounds.prompt || (sent.to != sent.from && !is_promised)
    }

    fn with(&self, state: State, network: Arc<Network<Envelope<u8>>>) -> State {
        State { facts: self.facts(&network), network, ..state }
    }

    pub(crate) fn facts(&self, network: &Network<Envelope<u8>>) -> Shared<Facts> {
        self.facts.share(network.hash, || self.facts_of(network))
    }

    pub(crate) fn facts_of(&self, messages: &[Shared<Envelope<u8>>]) -> Facts {
        let mut history = self.opening_history.clone();
        if let Some(history) = &mut history {
            history.record_messages(messages.iter().map(|sent| &sent.value));
        }
        Facts { history, ..Facts::of(messages, self.bounds.changes.first()) }
    }
}

impl World for Replicas {
    type Bounds = Bounds;
    type State = State;
    /// An event, and the index of its node.
    type Action = (usize, Event);

    fn new(bounds: Bounds) -> Replicas {
        let networks = Networks::default();
        let facts = Memo::default();
        let shadows = Shadows::default();
        let model =
            Replicas { bounds, steps: Steps::default(), networks, facts, shadows, opening_history: None };
        if !model.bounds.is_specified() {
            return model;
        }
        let mut history = History::new(model.bounds.changes.first().voters().clone());
        for (state, action) in model.opening() {
            let Ok(Some(next)) = model.after(&state, &action) else { continue };
            history.record_messages(next.network.iter().map(|sent| &sent.value));
        }
        Replicas { facts: Memo::default(), opening_history: Some(history), ..model }
    }

    fn start(&self) -> State {
        self.open().end
    }

    fn opening(&self) -> Vec<Step> {
        self.open().steps
    }

    fn actions(&self, state: &State, actions: &mut Vec<(usize, Event)>) {
        let mut events = Vec::new();
        for (at, node) in state.nodes.iter().enumerate() {
            node.events(&self.bounds, &mut events);
            let others = || state.nodes.iter().map(|other| &other.value);
            node.moves(&self.bounds, others, &mut events);
            if state.crashes < self.bounds.crashes && bound_of(self.bounds.crashing, at) {
                events.push(Event::Crash);
            }
            if node.takes_inputs(&self.bounds) {
                let snapshots = state.nodes.iter().flat_map(|other| node.snapshots(other));
                events.extend(snapshots.map(|applied| Event::Install(applied.into())));
                let arriving = sent_to(&state.network, at).filter(|sent| self.may_arrive(node, sent));
                events.extend(arriving.cloned().map(Event::Deliver));
                let fetching = self.bounds.fetching.iter().map(|other| &state.nodes[*other]);
                let asking = fetching.filter(|other| other.takes_inputs(&self.bounds));
                events.extend(asking.filter_map(|other| other.fetch_from(node)));
            }
            actions.extend(events.drain(..).map(|event| (at, event)));
        }
    }

    fn after(&self, state: &State, (at, event): &(usize, Event)) -> Checked<Option<State>> {
        let Some(next) = self.happen(state, *at, event)? else { return Ok(None) };
        let network = if self.bounds.prompt {
            self.networks.lose(&next.network, |sent| is_unwanted_promise(&next, sent))
        } else {
            next.network.clone()
        };
        Ok(Some(self.with(next, network)))
    }

    fn describe(&self, (at, event): &(usize, Event)) -> String {
        let what = match event {
            Event::Deliver(message) => trace::input(&Input::Receive(message.value.clone())),
            Event::Expired(timer) => trace::input(&Input::<u8>::Expired(*timer)),
            Event::Install(applied) => trace::input(&Input::<u8>::Installed(end_of(applied), None)),
            Event::Propose => "propose".to_string(),
            Event::Transfer => trace::input(&Input::<u8>::Transfer(None)),
            Event::Sync => "synced".to_string(),
            Event::Crash => "crash, restart".to_string(),
            Event::Checkpoint => "checkpoint".to_string(),
            Event::Trim => "trim".to_string(),
            Event::Change => "is asked for other members".to_string(),
            Event::Leave(membership) => format!("isn't one of {}, and drops its replica", membership.members),
            Event::Join(membership) => format!("joins as one of {}", membership.members),
        };
        format!("{} {what}", node_id(*at))
    }

    fn explain(&self, state: &State) -> Option<String> {
        self.view(state).deviation().map(|deviation| deviation.to_string())
    }

    fn properties(&self) -> Vec<Property<Search<Replicas>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl Observe for Replicas {
    fn view<'a>(&'a self, state: &'a State) -> View<'a> {
        View {
            bounds: &self.bounds,
            nodes: state.nodes.iter().map(|node| &node.value).collect(),
            networks: [&*state.network].into_iter().collect(),
            facts: &state.facts,
            crashes: state.crashes,
        }
    }
}

/// Whether a message is a promise to another node that is no longer a candidate at this ballot.
fn is_unwanted_promise(state: &State, sent: &Envelope<u8>) -> bool {
    let Message::Promise { ballot, .. } = sent.message else { return false };
    let candidate = &state.nodes[ballot.node.0 as usize - 1].replica;
    sent.to != sent.from && (candidate.promised() > ballot || candidate.leading().is_some())
}

/// The messages that were sent to a node.
pub(crate) fn sent_to(
    network: &Network<Envelope<u8>>,
    at: usize,
) -> impl Iterator<Item = &Shared<Envelope<u8>>> {
    network.iter().filter(move |envelope| envelope.to == node_id(at))
}

/// Writes the messages, one a line.
pub(crate) fn write_network(f: &mut fmt::Formatter<'_>, network: &Network<Envelope<u8>>) -> fmt::Result {
    let mut all = network.iter();
    all.try_for_each(|sent| writeln!(f, "{} -> {} {}", sent.from, sent.to, trace::message(&sent.message)))
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let replica = &node.replica;
            let durable = &node.durable;
            let id = replica.node();
            let role = replica.role_name();
            let promised = replica.promised();
            let end = replica.chosen_end();
            let waits = node.unsynced();
            let applied = end_of(&node.applied);
            writeln!(
                f,
                "{id} {role} promised={promised} chosen_end={end} applied_end={applied} unsynced={waits}"
            )?;
            let votes = durable.votes.iter().map(|(slot, (ballot, entry))| (slot, ballot, entry.summary()));
            let votes: Vec<String> =
                votes.map(|(slot, ballot, entry)| format!("{slot}:{ballot}={entry}")).collect();
            let votes = votes.join(" ");
            let promised = durable.promised;
            let end = durable.chosen.keys().next_back().map_or(Slot::default(), |slot| slot.next());
            let checkpoint = end_of(&node.checkpoint);
            let trimmed = node.trimmed_end;
            if replica.membership().since > Slot::default() {
                writeln!(f, "{id} knows the members {}", replica.membership().members)?;
            }
            writeln!(
                f,
                "{id} disk: promised={promised} chosen_end={end} [{votes}] checkpoint={checkpoint} trimmed={trimmed}"
            )?;
        }
        write_network(f, &self.network)?;
        write!(f, "{} crashes", self.crashes)
    }
}
