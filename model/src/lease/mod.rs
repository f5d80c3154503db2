//! Leases and reads, with clocks that run fast and slow.
//!
//! Three values of [`paxos::Replica`], each with a clock of its own. True time advances in ticks. In each
//! tick the model advances each clock at any of the rates in [`Bounds`], which stay within the drift bound
//! that the replicas are configured with. A message arrives at any time, repeatedly, or never. A timer that a
//! lease relies on fires when its clock says so, or at any later time; all others fire at any time. A paused
//! node is one that does nothing for a while, but its clock goes on.
//!
//! Reads need no events of their own: in each state, a node that holds a lease could answer one, so its
//! answer is checked. Only rounds of heartbeats and the questions of followers are events.
//!
//! The driver is assumed to read the clock after the state, as `serve_by_lease` does. A pause between the two
//! can only make it refuse a lease that was still valid. In `lease-reads`, the next leader is elected by
//! nodes that never received a message from the old one.

use std::fmt;
use std::sync::Arc;

use paxos::ids::Slot;
use paxos::io::{Input, Timer};
use paxos::message::{Envelope, Message};
use paxos::trace;
use stateright::Property;

use crate::hashed::{Hashed, Shared};
use crate::lease::bounds::Bounds;
use crate::lease::node::{Effects, Event, Node};
use crate::network::{Network, Networks};
use crate::replicas::bounds::{REPLICAS, kind, node_id};
use crate::replicas::{sent_to, write_network};
use crate::search::{Run, Search, World};
use crate::steps::{Checked, Steps};

pub mod bounds;
pub mod node;
pub mod properties;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// An event at one node.
    At(usize, Event),
    /// True time advances by a tick, and each clock by its number of units.
    Tick([u64; REPLICAS]),
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The nodes, by id.
    pub nodes: [Shared<Node>; REPLICAS],
    /// All messages ever sent.
    pub network: Arc<Network<Envelope<u8>>>,
    /// True time.
    pub ticks: u8,
    /// A client knows that everything below is written.
    pub acked: Slot,
    /// The end of the Freeze, once it is acknowledged.
    pub frozen: Option<Slot>,
    /// Per node, what was acknowledged when its waiting read arrived.
    pub reads: [Option<Slot>; REPLICAS],
    /// A read was answered after its round, from a state that may lack what was acknowledged before the read.
    pub stale: bool,
}

/// The node after an event, and what the event does elsewhere; `None` if nothing changes.
type Effect = Option<Arc<(Shared<Node>, Effects)>>;

/// The model.
pub struct Lease {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<Effect>,
    networks: Networks<Envelope<u8>>,
}

impl Lease {
    fn happens(&self, next: &mut State, at: usize, event: &Event) -> Checked<()> {
        let effect = self.steps.take(&(&next.nodes[at], event), || {
            let after = next.nodes[at].after(&self.bounds, event)?;
            Ok(after.map(|(node, effects)| Arc::new((Hashed::new(node), effects))))
        })?;
        let Some((node, effects)) = effect.as_deref() else { return Ok(()) };
        next.nodes[at] = node.clone();
        next.network = self.networks.send(&next.network, &effects.sent);
        if matches!(event, Event::Read | Event::FollowerRead) {
            next.reads[at] = Some(next.acked);
        }
        if let (Some(needs), Some(acked)) = (effects.needs, next.reads[at]) {
            next.stale |= needs < acked;
        }
        if effects.read_over || *event == Event::Crash {
            next.reads[at] = None;
        }
        if let Some((end, frozen)) = effects.acked {
            next.acked = next.acked.max(end);
            next.frozen = next.frozen.or(frozen.then_some(end));
        }
        Ok(())
    }

    /// The first state of the search, and the actions that lead there.
    fn open(&self) -> Run<Lease> {
        let end = State {
            nodes: std::array::from_fn(|at| Hashed::new(Node::new(&self.bounds, node_id(at)))),
            network: Arc::default(),
            ticks: 0,
            acked: Slot::default(),
            frozen: None,
            reads: [None; REPLICAS],
            stale: false,
        };
        let mut run = Run { steps: Vec::new(), end };
        // The search meets a fault again.
        let _fault = self.elect(&mut run);
        // The late messages of this election are lost, but not the first heartbeats.
        let heartbeats = run.end.network.iter().filter(|sent| kind(&sent.message) == "Heartbeat");
        run.end.network = self.networks.send(&Arc::default(), heartbeats);
        run
    }

    /// Elects node 1.
    fn elect(&self, run: &mut Run<Lease>) -> Checked<()> {
        self.extend(run, 0, Event::Expired(Timer::Election))?;
        self.deliver(run, 1, "Prepare")?;
        self.deliver(run, 0, "Promise")
    }

    /// Delivers all messages of a kind that were sent to a node.
    fn deliver(&self, run: &mut Run<Lease>, at: usize, what: &str) -> Checked<()> {
        let network = run.end.network.clone();
        let mut selector = sent_to(&network, at).filter(|sent| kind(&sent.message) == what).cloned();
        selector.try_for_each(|message| self.extend(run, at, Event::Deliver(message)))
    }

    fn extend(&self, run: &mut Run<Lease>, at: usize, event: Event) -> Checked<()> {
        let before = run.end.clone();
        self.happens(&mut run.end, at, &event)?;
        run.steps.push((before, Action::At(at, event)));
        Ok(())
    }
}

impl World for Lease {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Lease {
        Lease { bounds, steps: Steps::default(), networks: Networks::default() }
    }

    fn start(&self) -> State {
        self.open().end
    }

    fn opening(&self) -> Vec<(State, Action)> {
        self.open().steps
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut events = Vec::new();
        for (at, node) in state.nodes.iter().enumerate() {
            node.events(&self.bounds, &mut events);
            events.extend(sent_to(&state.network, at).cloned().map(Event::Deliver));
            actions.extend(events.drain(..).map(|event| Action::At(at, event)));
        }
        if state.ticks < self.bounds.ticks {
            let [one, two, three] = self.bounds.rates;
            for a in one {
                for b in two {
                    actions.extend(three.iter().map(|c| Action::Tick([*a, *b, *c])));
                }
            }
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match action {
            Action::At(at, event) => self.happens(&mut next, *at, event)?,
            Action::Tick(rates) => {
                next.ticks += 1;
                for (at, units) in rates.iter().enumerate() {
                    self.happens(&mut next, at, &Event::Tick(*units))?;
                }
            }
        }
        if self.bounds.changes.happen() {
            next.network = self.networks.lose(&next.network, |sent| is_lost(&next, sent));
        }
        Ok(Some(next))
    }

    fn describe(&self, action: &Action) -> String {
        let Action::At(at, event) = action else { return format!("{action:?}") };
        let what = match event {
            Event::Deliver(message) => trace::input(&Input::Receive(message.value.clone())),
            Event::Expired(timer) => trace::input(&Input::<u8>::Expired(*timer)),
            Event::Transfer(to) => trace::input(&Input::<u8>::Transfer(Some(*to))),
            Event::Propose => "propose".to_string(),
            Event::Read => "read".to_string(),
            Event::FollowerRead => "read, as a follower".to_string(),
            Event::Change => "is asked for other members".to_string(),
            Event::Crash => "crash, restart".to_string(),
            Event::Tick(units) => format!("the clock advances by {units}"),
        };
        format!("{} {what}", node_id(*at))
    }

    fn properties(&self) -> Vec<Property<Search<Lease>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

/// Whether a model with changes of the members loses a message, so that it can afford more ballots: the receiver has
/// left its ballot or phase behind, or the message is about catching up.
fn is_lost(state: &State, sent: &Envelope<u8>) -> bool {
    let receiver = &state.nodes[sent.to.0 as usize - 1].replica;
    match sent.message {
        Message::Prepare { ballot, .. } => ballot <= receiver.promised(),
        Message::Promise { ballot, .. } => ballot < receiver.promised() || receiver.leading().is_some(),
        Message::Accept { ballot, .. }
        | Message::Accepted { ballot, .. }
        | Message::Heartbeat { ballot, .. } => ballot < receiver.promised(),
        // An acknowledgement of the ballot before the change must not give a lease to the ballot after it.
        Message::HeartbeatAck { ballot, .. } => ballot.node != receiver.promised().node,
        Message::PreVote { .. }
        | Message::PreVoteResponse { .. }
        | Message::Preempted { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. }
        | Message::Transfer { .. } => false,
        Message::AlreadyChosen { .. } | Message::CatchUp { .. } | Message::CatchUpResponse { .. } => true,
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let id = node.replica.node();
            let role = node.replica.role_name();
            let promised = node.replica.promised();
            let clock = node.clock;
            let end = node.replica.applied_end();
            let lease = node.lease().map_or("no lease".to_string(), |ballot| format!("lease at {ballot}"));
            writeln!(f, "{id} {role} promised={promised} applied_end={end} clock={clock} {lease}")?;
        }
        write_network(f, &self.network)?;
        let State { ticks, acked, stale, .. } = self;
        write!(f, "{ticks} ticks\nacknowledged below {acked}")?;
        self.frozen.map_or(Ok(()), |end| write!(f, "\nthe Freeze is acknowledged, below {end}"))?;
        if *stale { f.write_str("\na read was answered from an older state") } else { Ok(()) }
    }
}
