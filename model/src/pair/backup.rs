//! Primary and backup.

use replication::net::{Name, Net, Outbox};
use replication::pair::{Machine, Message, Server, VIEWS};
use replication::store::{Reply, Request, Store};
use replication::view::ViewService;
use stateright::Property;

use crate::bugs::Bug;
use crate::pair::{Bounds, Nodes, Protocol, Replication, SERVERS};
use crate::search::Search;

/// The model.
pub type Backup = Replication<Machine>;

/// In every state.
pub const KEPT: &str = "P6: each server that can answer has all acknowledged writes";
/// The client sends one request after the other, so there is one order.
pub const IN_ORDER: &str = "P7: the replies are those of one store that executes each request once, in order";
/// Several servers may believe that they are the primary.
pub const ONE: &str = "P8: at most one server can answer";

impl Protocol for Machine {
    fn start() -> Net<Machine> {
        Net::pair(&SERVERS)
    }

    fn request(request: Request) -> Message {
        Message::Request(request)
    }

    fn reply(message: &Message) -> Option<&Reply> {
        if let Message::Reply(reply) = message { Some(reply) } else { None }
    }

    /// The view service can't make sure. A ping arrives at once or never: a late one would say less than the
    /// next.
    fn notice(
        bounds: &Bounds,
        nodes: &Nodes<Machine>,
        name: Name,
        is_alive: bool,
    ) -> Option<(Name, Machine)> {
        let mut views = views(nodes)?.clone();
        if is_alive {
            let ready = server(nodes.get(name)?)?.ready;
            let is_early = bounds.bug == Some(Bug::AcknowledgesEarly);
            views.on_ping(name, if is_early { views.view.number } else { ready });
        } else {
            views.on_silence(name);
        }
        (views.view.number <= bounds.views).then_some((VIEWS, Machine::Views(views)))
    }

    fn announce(nodes: &Nodes<Machine>) -> Outbox<Message> {
        let view = views(nodes).map(|views| views.view).unwrap_or_default();
        SERVERS.map(|server| (server, Message::Current(view))).into()
    }

    fn is_over(&self, message: &Message) -> bool {
        let Some(Server { view: current, ready, .. }) = server(self) else { return false };
        match message {
            Message::Current(view) => view.number <= current.number,
            Message::State { view, .. } => view.number < current.number,
            Message::Stored { view } => *view < current.number || view <= ready,
            Message::Forward { view, .. } | Message::Confirm { view, .. } => *view < current.number,
            Message::Request(_) | Message::Reply(_) | Message::Ping { .. } => false,
        }
    }

    fn answering(nodes: &Nodes<Machine>) -> Vec<&Store> {
        let confirms = |backup: Name, primary: &Server| {
            nodes.get(backup).and_then(|node| server(node)).is_some_and(|backup| backup.view == primary.view)
        };
        let servers = nodes.values().filter_map(|node| server(node)).filter(|server| server.may_serve());
        let can_answer =
            servers.filter(|server| server.view.backup.is_none_or(|name| confirms(name, server)));
        can_answer.map(|server| &server.store).collect()
    }

    fn properties() -> Vec<Property<Search<Backup>>> {
        type P = Property<Search<Backup>>;
        vec![
            P::always(KEPT, |_, state| state.is_kept()),
            P::always(IN_ORDER, |_, state| {
                // Each request appends its number, so the replies are 1, 12 and so on.
                let all: String = (1..=state.received.len()).map(|n| n.to_string()).collect();
                (1..).zip(&state.received).all(|(length, received)| *received == all[..length])
            }),
            P::always(ONE, |_, state| Machine::answering(&state.nodes).len() <= 1),
            P::sometimes("the backup of a dead primary takes over, and answers", |_, state| {
                let can_answer = !Machine::answering(&state.nodes).is_empty();
                can_answer && !state.nodes.contains_key("n1") && !state.received.is_empty()
            }),
            P::sometimes("a dead end: a server has all data, but may not take over", |_, state| {
                let is_stuck = views(&state.nodes).is_some_and(|views| {
                    !views.acknowledged && !state.nodes.contains_key(views.view.primary)
                });
                let mut servers = state.nodes.values().filter_map(|node| server(node));
                is_stuck && !state.received.is_empty() && servers.any(|server| state.is_in(&server.store))
            }),
        ]
    }
}

/// The server, if the machine is one.
fn server(machine: &Machine) -> Option<&Server> {
    if let Machine::Server(server) = machine { Some(server) } else { None }
}

/// The view service.
fn views(nodes: &Nodes<Machine>) -> Option<&ViewService> {
    if let Machine::Views(views) = &nodes.get(VIEWS)?.value { Some(views) } else { None }
}
