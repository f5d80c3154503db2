//! The two protocols of the crate `replication`: naive replication, and primary and backup.
//!
//! A client appends 1, then 2 and so on to one key, and sends each request to all servers. Servers crash, and
//! may be taken for dead at any time, whether they are or not. As in [`crate::network`], a message may arrive
//! at any time, repeatedly, or never.
//!
//! In naive replication, an operator promotes the copy only when the primary is dead. So the only mistake is
//! the order: first the answer, then the copy. Primary and backup has a dead end: if the primary dies before
//! it has acknowledged its view, a server with all data may not take over.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::hash::Hash;
use std::sync::Arc;

use replication::net::{Envelope, Name, Net, Node, Outbox};
use replication::pair::VIEWS;
use replication::store::{Op, Reply, Request, Store};
use stateright::Property;

use crate::bugs::Bug;
use crate::hashed::{Hashed, Shared, hash_of};
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};

pub mod backup;
pub mod naive;

/// The servers. Naive replication has only the first two.
pub const SERVERS: [Name; 3] = ["n1", "n2", "n3"];
/// The key that the client appends to.
pub const KEY: &str = "x";
const CLIENT: Name = "c1";

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of requests.
    pub requests: u64,
    /// Maximum number of crashes.
    pub crashes: usize,
    /// Maximum number of views.
    pub views: u64,
    /// A bug in the code around the protocol.
    pub bug: Option<Bug>,
}

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<M> {
    /// A message arrives.
    Arrive(Sent<M>),
    /// A server loses power and its data.
    Crash(Name),
    /// A server is noticed to be alive, or taken for dead.
    Notice(Name, bool),
}

/// The nodes that are up.
pub type Nodes<N> = BTreeMap<Name, Shared<N>>;
/// A message that was sent.
pub type Sent<M> = Shared<Envelope<M>>;
/// A node after a message, and what it sends.
type Done<N, M> = Arc<(Shared<N>, Vec<Sent<M>>)>;

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State<N: Protocol> {
    /// The nodes that are up.
    pub nodes: Nodes<N>,
    /// The messages that may still change something, ascending by hash.
    pub sent: Vec<Sent<N::Message>>,
    /// The replies that the client received.
    pub received: Vec<String>,
    /// Number of crashes.
    pub crashes: usize,
}

/// A protocol of the crate `replication`.
pub trait Protocol:
    Node<Message: Ord + Hash + Send + Sync> + Clone + Eq + Hash + Debug + Send + Sync + 'static
{
    /// The nodes, before anything happens.
    fn start() -> Net<Self>;

    /// A request, as a message.
    fn request(request: Request) -> Self::Message;

    /// The reply in a message to the client.
    fn reply(message: &Self::Message) -> Option<&Reply>;

    /// A server is noticed to be alive, or taken for dead. Returns the node that this changes.
    fn notice(bounds: &Bounds, nodes: &Nodes<Self>, server: Name, is_alive: bool) -> Option<(Name, Self)>;

    /// The message that every server gets if it asks.
    fn announce(_nodes: &Nodes<Self>) -> Outbox<Self::Message> {
        vec![]
    }

    /// Whether a message to this node belongs to a view that is over for it, or has done its work.
    fn is_over(&self, _message: &Self::Message) -> bool {
        false
    }

    /// The data of each server that could answer a request now.
    fn answering(nodes: &Nodes<Self>) -> Vec<&Store>;

    /// The properties that must always hold, and those that must be reachable.
    fn properties() -> Vec<Property<Search<Replication<Self>>>>;
}

impl<N: Protocol> State<N> {
    /// P6: each server that can answer has all acknowledged writes.
    fn is_kept(&self) -> bool {
        N::answering(&self.nodes).iter().all(|store| self.is_in(store))
    }

    /// Whether a store has all acknowledged writes.
    fn is_in(&self, store: &Store) -> bool {
        self.received.last().is_none_or(|received| store.get(KEY).starts_with(received.as_str()))
    }
}

/// The model of a protocol.
pub struct Replication<N: Protocol> {
    bounds: Bounds,
    steps: Steps<Done<N, N::Message>>,
}

impl<N: Protocol> Replication<N> {
    fn receive(&self, node: &Shared<N>, sent: &Sent<N::Message>) -> Checked<Done<N, N::Message>> {
        self.steps.take(&(node, sent), || {
            let mut next = node.value.clone();
            let outbox = next.receive(sent.from, sent.message.clone());
            Ok(Arc::new((Hashed::new(next), envelopes(sent.to, outbox))))
        })
    }

    /// The client sends a request to all servers.
    fn ask(&self, sequence: u64) -> Vec<Sent<N::Message>> {
        if sequence > self.bounds.requests {
            return vec![];
        }
        let op = Op::Append(KEY.to_string(), sequence.to_string());
        let request = N::request(Request { client: CLIENT, sequence, op });
        envelopes(CLIENT, SERVERS.map(|server| (server, request.clone())).into())
    }

    /// Leaves out the messages that can't change anything any more.
    fn settle(&self, mut state: State<N>) -> State<N> {
        let State { nodes, sent, received, .. } = &mut state;
        sent.retain(|sent| match nodes.get(sent.to) {
            // A node should ignore what belongs to an old view. Whether it does is what the model is to show.
            Some(node) if node.is_over(&sent.message) => {
                self.receive(node, sent).is_ok_and(|done| done.0 != *node)
            }
            // Pings are no messages here, see `Action::Notice`.
            Some(_) => SERVERS.contains(&sent.to),
            None => N::reply(&sent.message).is_some_and(|reply| reply.sequence > received.len() as u64),
        });
        sent.sort_unstable_by_key(|sent| sent.hash);
        sent.dedup();
        state
    }
}

/// Messages with their hashes. These leave out the sender: two servers may tell the same view.
fn envelopes<M: Hash>(from: Name, outbox: Outbox<M>) -> Vec<Sent<M>> {
    let envelope = |(to, message)| {
        Arc::new(Hashed { hash: hash_of(&(to, &message)), value: Envelope { from, to, message } })
    };
    outbox.into_iter().map(envelope).collect()
}

impl<N: Protocol> World for Replication<N> {
    type Bounds = Bounds;
    type State = State<N>;
    type Action = Action<N::Message>;

    fn new(bounds: Bounds) -> Replication<N> {
        Replication { bounds, steps: Steps::default() }
    }

    fn start(&self) -> State<N> {
        let nodes = N::start().nodes.into_iter().map(|(name, node)| (name, Hashed::new(node))).collect();
        let sent = [self.ask(1), envelopes(VIEWS, N::announce(&nodes))].concat();
        self.settle(State { nodes, sent, received: vec![], crashes: 0 })
    }

    fn actions(&self, state: &State<N>, actions: &mut Vec<Self::Action>) {
        actions.extend(state.sent.iter().cloned().map(Action::Arrive));
        for server in SERVERS {
            actions.extend([Action::Notice(server, true), Action::Notice(server, false)]);
            let may_crash = state.crashes < self.bounds.crashes && state.nodes.contains_key(server);
            actions.extend(may_crash.then_some(Action::Crash(server)));
        }
    }

    fn after(&self, state: &State<N>, action: &Self::Action) -> Checked<Option<State<N>>> {
        let mut next = state.clone();
        match action {
            Action::Arrive(sent) => match (state.nodes.get(sent.to), N::reply(&sent.message)) {
                (Some(node), _) => {
                    let done = self.receive(node, sent)?;
                    next.nodes.insert(sent.to, done.0.clone());
                    next.sent.extend(done.1.iter().cloned());
                }
                (None, Some(reply)) => {
                    next.received.push(reply.value.clone());
                    next.sent.extend(self.ask(reply.sequence + 1));
                }
                (None, None) => return Ok(None),
            },
            Action::Crash(server) => {
                next.nodes.remove(server);
                next.crashes += 1;
            }
            Action::Notice(server, is_alive) => {
                let Some((name, node)) = N::notice(&self.bounds, &state.nodes, server, *is_alive) else {
                    return Ok(None);
                };
                if node == state.nodes[name].value {
                    return Ok(None);
                }
                next.nodes.insert(name, Hashed::new(node));
                next.sent.extend(envelopes(name, N::announce(&next.nodes)));
            }
        }
        Ok(Some(self.settle(next)))
    }

    fn describe(&self, action: &Self::Action) -> String {
        match action {
            Action::Arrive(sent) => format!("{} <- {} {:?}", sent.to, sent.from, sent.message),
            Action::Crash(server) => format!("{server} crashes"),
            Action::Notice(server, true) => format!("{server} is noticed to be alive"),
            Action::Notice(server, false) => format!("{server} is taken for dead"),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Self>>> {
        N::properties()
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl<N: Protocol> fmt::Debug for State<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, node) in &self.nodes {
            writeln!(f, "{name} {:?}", node.value)?;
        }
        for sent in &self.sent {
            writeln!(f, "-> {} {:?}", sent.to, sent.message)?;
        }
        write!(f, "the client received {:?}", self.received)
    }
}
