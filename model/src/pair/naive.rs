//! Naive replication loses an acknowledged write. The check fails if it doesn't.

use replication::naive::{Answer, Message, Server};
use replication::net::{Name, Net};
use replication::store::{Reply, Request, Store};
use stateright::Property;

use crate::pair::{Bounds, Nodes, Protocol, Replication};
use crate::search::Search;

/// The model.
pub type Naive = Replication<Server>;

/// In every state: the operator takes care of it.
pub const ONE: &str = "P8: at most one server can answer";
/// Must be reachable.
pub const LOST: &str = "P6 doesn't hold: an acknowledged write is lost";

impl Protocol for Server {
    fn start() -> Net<Server> {
        Net::naive(Answer::BeforeCopying)
    }

    fn request(request: Request) -> Message {
        Message::Request(request)
    }

    fn reply(message: &Message) -> Option<&Reply> {
        if let Message::Reply(reply) = message { Some(reply) } else { None }
    }

    /// The operator makes sure that the primary is dead before it promotes the copy. So the order of answer
    /// and copy is the only mistake here.
    fn notice(_: &Bounds, nodes: &Nodes<Server>, _: Name, is_alive: bool) -> Option<(Name, Server)> {
        let copy = nodes.get("n2").filter(|_| !is_alive && !nodes.contains_key("n1"))?;
        Some(("n2", Server { is_primary: true, ..copy.value.clone() }))
    }

    fn answering(nodes: &Nodes<Server>) -> Vec<&Store> {
        nodes.values().filter(|server| server.is_primary).map(|server| &server.store).collect()
    }

    fn properties() -> Vec<Property<Search<Naive>>> {
        type P = Property<Search<Naive>>;
        vec![
            P::always(ONE, |_, state| Server::answering(&state.nodes).len() <= 1),
            P::sometimes(LOST, |_, state| !state.is_kept()),
        ]
    }
}
