//! The world of the two small protocols: naive replication, and primary and backup with a view service.

use std::fmt::Debug;

use replication::naive::{self, Answer};
use replication::net::{Name, Net, Node};
use replication::pair::{self, Machine, VIEWS};
use replication::store::{Op, Request, Store};
use replication::view::{View, ViewService};
use scripted::replication::{CLIENTS, Call, SERVERS, Script, World as Protocol};

use crate::diagram::{ArrowKind, Caption, Colour, Shape};
use crate::trace::{self, Event, Input};
use crate::view::{Cell, CellState, Move, Pending, PendingKind, Row, Status};
use crate::worlds::{Message, World};

/// The key that the buttons read and change.
const KEY: &str = "x";
/// Maximum number of keys. Each is a column.
const KEYS_MAX: usize = 6;
/// Number of messages from which on no more are added by `ping` or `duplicate`.
const MESSAGES_MAX: usize = 32;

impl World for Script {
    const CELLS_TITLE: &'static str = "Data";
    const DELIVER_ALL: &'static str = "stabilize";

    fn properties(&self) -> Vec<&'static str> {
        vec!["P6", "P7", "P9"]
    }

    fn admit(&self, words: &[&str]) -> Result<(), String> {
        match words {
            ["append" | "get", _, _, key, ..]
                if !keys(self).contains(key) && keys(self).len() >= KEYS_MAX =>
            {
                Err(format!("the laboratory allows at most {KEYS_MAX} keys"))
            }
            ["ping" | "duplicate" | "repeat", ..] if self.messages().len() >= MESSAGES_MAX => {
                Err(format!("the laboratory adds no messages while {MESSAGES_MAX} are pending"))
            }
            ["ping", servers @ ..] if servers.len() > SERVERS.len() => {
                Err("name each server only once".to_string())
            }
            _ => Ok(()),
        }
    }

    fn down(&self) -> Vec<String> {
        self.crashed().iter().map(ToString::to_string).collect()
    }

    fn messages(&self) -> Vec<Message> {
        match self.world() {
            None => Vec::new(),
            Some(Protocol::Naive(net)) => messages(net, naive_detail),
            Some(Protocol::Pair(net)) => messages(net, pair_detail),
        }
    }

    fn rows(&self) -> Vec<Row> {
        let mut nodes: Vec<Row> = match self.world() {
            None => return Vec::new(),
            Some(Protocol::Naive(net)) => {
                net.nodes.iter().map(|(name, server)| naive_row(name, server)).collect()
            }
            Some(Protocol::Pair(net)) => net.nodes.values().map(pair_row).collect(),
        };
        for (name, store) in self.stores() {
            if let Some(row) = nodes.iter_mut().find(|row| row.name == name) {
                row.cells = keys(self).into_iter().map(|key| stored(self.calls(), store, key)).collect();
            }
        }
        for row in &mut nodes {
            row.moves.push(Move::new("Crash", format!("crash {}", row.name)));
        }
        let crashed =
            |name| Row { name, role: "crashed".to_string(), status: Status::Down, ..Row::default() };
        nodes.extend(self.down().into_iter().map(crashed));
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let primaries = primaries(&nodes);
        let clients: Vec<Row> = CLIENTS.iter().map(|client| client_row(self, client, &primaries)).collect();
        [clients, nodes].concat()
    }

    fn moves(&self) -> Vec<Move> {
        let reply_first = Move::new("Reset: reply first", "naive before-copying");
        let copy_first = Move::new("Reset: copy first", "naive after-copying");
        let mut moves = match self.world() {
            None => vec![reply_first, copy_first, Move::new("Reset: primary and backup", "pair")],
            Some(Protocol::Naive(_)) => vec![reply_first, copy_first],
            Some(Protocol::Pair(net)) => {
                let new = SERVERS
                    .iter()
                    .find(|name| !net.nodes.contains_key(*name) && !self.crashed().contains(*name));
                let new = new.filter(|_| !self.crashed().is_empty());
                new.map(|name| Move::new(format!("Start {name}"), format!("start {name}")))
                    .into_iter()
                    .collect()
            }
        };
        moves.extend((!self.is_checked()).then(|| Move::new("Check the properties", "check")));
        moves
    }

    fn summary(&self) -> String {
        let rows = self.rows();
        let mut summary = match primaries(&rows)[..] {
            _ if rows.is_empty() => return "No protocol was started.".to_string(),
            [] => "No server acts as the primary.".to_string(),
            [primary] => format!("{primary} acts as the primary."),
            ref several => format!("{} each act as the primary.", several.join(" and ")),
        };
        if !self.is_checked() {
            summary.push_str(" This script doesn't check the properties.");
        }
        summary
    }

    fn events(&self, words: &[&str], lines: &[String]) -> Vec<Event> {
        let sent = |from: &str, to: &str, text: String| Event {
            sends: vec![(to.to_string(), text)],
            ..Event::new(from, Input::Sent)
        };
        let own = |row: &str, text: String| vec![Event::new(row, Input::Other(text))];
        // The trace doesn't show the sending of a ping, so the diagram labels it with the text of the message.
        let lines: Vec<String> =
            lines.iter().map(|line| line.split(" { ready: ").next().unwrap_or(line).to_string()).collect();
        let events = trace::events(&lines, &[]);
        match (words, events.first().map(|event| &event.input)) {
            (["promote", server], _) => own(server, "promoted".to_string()),
            (["silence", server], _) => own(VIEWS, format!("suspects {server}")),
            (["naive", ..], _) => own("n1", "starts".to_string()),
            (["status" | "help"], _) => Vec::new(),
            (
                ["append" | "get" | "retry", client, server, ..],
                Some(Input::Received { message, .. } | Input::Lost { message, .. }),
            ) => [vec![sent(client, server, message.clone())], events].concat(),
            _ => events,
        }
    }

    fn caption(event: &Event) -> Option<Caption> {
        let dot = |colour, text: &str| Caption::new(Shape::Dot, colour, text);
        let sends = |name: &str| event.sends.iter().any(|(_, message)| kind(message) == name);
        Some(match &event.input {
            Input::Sent => {
                let request =
                    event.sends.first().and_then(|(_, message)| message.strip_suffix(')')?.split_once(' '));
                dot(Colour::Client, request.map_or("", |(_, op)| op))
            }
            Input::Received { message, .. } => match kind(message) {
                "Reply" => {
                    let value = message.strip_suffix(')').and_then(|reply| reply.split_once(' '));
                    Caption::new(Shape::Answer, Colour::Good, value.map_or("", |(_, value)| value))
                }
                "Request" | "Forward" | "State" if sends("Current") => dot(Colour::Bad, "refuses"),
                "Request" if event.sends.is_empty() => dot(Colour::Bad, "ignores"),
                _ if sends("Reply") => Caption::new(Shape::Chosen, Colour::Group, "executes, replies"),
                "Copy" | "Forward" => dot(Colour::Group, "executes"),
                "Request" => dot(Colour::Group, "forwards"),
                "State" => dot(Colour::Election, "gets all data"),
                "Ping" | "Current" | "Stored" => dot(Colour::Election, ""),
                _ => dot(Colour::Group, ""),
            },
            Input::Lost { .. } => dot(Colour::Bad, "lost"),
            Input::Crashed => Caption::new(Shape::Cross, Colour::Bad, "crashes"),
            Input::Recovered => dot(Colour::Good, "starts empty"),
            Input::Other(text) if event.row == VIEWS => Caption::new(Shape::Clock, Colour::Election, text),
            Input::Other(text) => Caption::new(Shape::Crown, Colour::Election, text),
        })
    }

    fn arrow(message: &str) -> ArrowKind {
        match kind(message) {
            "Request" | "Reply" => ArrowKind::Client,
            "Ping" | "Current" | "State" | "Stored" => ArrowKind::Prepare,
            _ => ArrowKind::Accept,
        }
    }
}

/// Returns the first word of a message.
fn kind(message: &str) -> &str {
    message.split(['(', ' ']).next().unwrap_or(message)
}

/// Returns the key of the buttons, and those of all calls.
fn keys(script: &Script) -> Vec<&str> {
    let mut keys: Vec<&str> = script.calls().iter().map(Call::key).chain([KEY]).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn primaries(rows: &[Row]) -> Vec<&str> {
    rows.iter().filter(|row| row.status == Status::Leader).map(|row| row.name.as_str()).collect()
}

fn messages<N: Node<Message: Debug>>(net: &Net<N>, detail: fn(&N::Message) -> String) -> Vec<Message> {
    let messages = net.queue.iter().map(|sent| {
        let text = format!("{:?}", sent.message);
        let from = sent.from.to_string();
        let to = sent.to.to_string();
        let kind = kind(&text).to_string();
        Message { from, to, text, kind, detail: detail(&sent.message), held: false }
    });
    messages.collect()
}

fn naive_detail(message: &naive::Message) -> String {
    match message {
        naive::Message::Request(request) | naive::Message::Copy(request) => operation(request),
        naive::Message::Copied(request) => format!("I have executed {}", operation(request)),
        naive::Message::Reply(reply) => format!("the value is {:?}", reply.value),
    }
}

fn pair_detail(message: &pair::Message) -> String {
    match message {
        pair::Message::Request(request) => operation(request),
        pair::Message::Reply(reply) => format!("the value is {:?}", reply.value),
        pair::Message::Ping { .. } => "I am alive; what is the view?".to_string(),
        pair::Message::Current(view) => format!("view {}: {}", view.number, roles(*view)),
        pair::Message::State { view, .. } => format!("view {}: all my data", view.number),
        pair::Message::Stored { view } => format!("view {view}: I have your data"),
        pair::Message::Forward { view, request } => format!("view {view}: {}", operation(request)),
        pair::Message::Confirm { view, request } => {
            format!("view {view}: I have executed {}", operation(request))
        }
    }
}

fn operation(request: &Request) -> String {
    match &request.op {
        Op::Get(key) => format!("get {key}"),
        Op::Append(key, text) => format!("append {key} {text}"),
    }
}

fn roles(view: View) -> String {
    format!("primary {}, backup {}", view.primary, view.backup.unwrap_or("none"))
}

fn client_row(script: &Script, client: Name, primaries: &[&str]) -> Row {
    let mut row = Row { name: client.to_string(), role: "client".to_string(), ..Row::default() };
    let calls = || script.calls().iter().rev().filter(|call| call.request.client == client);
    for key in keys(script) {
        let cell = Cell { label: key.to_string(), meaning: "unknown", ..Cell::default() };
        row.cells.push(match calls().filter(|call| call.key() == key).find_map(|call| call.replies.last()) {
            Some(value) => Cell {
                text: value.clone(),
                note: "last reply".to_string(),
                state: CellState::Chosen,
                meaning: "received",
                ..cell
            },
            None => cell,
        });
    }
    let latest = calls().next();
    if let Some(Call { request, replies, .. }) = latest {
        row.facts.push(format!("#{} {}", request.sequence, operation(request)));
        row.facts.push(replies.last().map_or("no reply".to_string(), |value| format!("reply: {value:?}")));
    }
    let appends = script.calls().iter().filter(|call| matches!(call.request.op, Op::Append(..))).count();
    let letter = ('a'..='z').cycle().nth(appends).unwrap_or('a');
    for server in primaries {
        row.moves.push(Move::new(
            format!("Append {letter} at {server}"),
            format!("append {client} {server} {KEY} {letter}"),
        ));
        row.moves.push(Move::new(format!("Read at {server}"), format!("get {client} {server} {KEY}")));
        if latest.is_some_and(|call| call.replies.is_empty()) {
            row.moves.push(Move::new(format!("Retry at {server}"), format!("retry {client} {server}")));
        }
    }
    row
}

/// Returns the cell of a key at a server. It is outdated if it lacks an acknowledged write.
fn stored(calls: &[Call], store: &Store, key: &str) -> Cell {
    let text = store.get(key).to_string();
    let is_outdated = calls.iter().any(|call| call.key() == key && call.is_missing_in(store));
    let (state, meaning, note) = match (text.is_empty(), is_outdated) {
        (true, _) => (CellState::Empty, "empty", ""),
        (false, true) => (CellState::Voted, "outdated", "outdated"),
        (false, false) => (CellState::Applied, "stored", ""),
    };
    Cell { label: key.to_string(), text, note: note.to_string(), state, meaning, ..Cell::default() }
}

fn naive_row(name: &str, server: &naive::Server) -> Row {
    let row = Row { name: name.to_string(), ..Row::default() };
    if !server.is_primary {
        return Row {
            role: "copy".to_string(),
            moves: vec![Move::new("Promote", format!("promote {name}"))],
            ..row
        };
    }
    let rule = match server.answer {
        Answer::BeforeCopying => "replies first",
        Answer::AfterCopying => "copies first",
    };
    Row { role: "primary".to_string(), status: Status::Leader, facts: vec![rule.to_string()], ..row }
}

fn pair_row(machine: &Machine) -> Row {
    let server = match machine {
        Machine::Server(server) => server,
        Machine::Views(service) => return service_row(service),
    };
    let pair::Server { name, view, waiting, .. } = server;
    let (role, status) = match (view.primary == *name, view.backup == Some(name)) {
        (true, _) => ("primary", Status::Leader),
        (false, true) => ("backup", Status::Up),
        (false, false) => ("spare", Status::Up),
    };
    let mut facts = vec![if view.number == 0 {
        "knows no view".to_string()
    } else {
        format!("knows view {}", view.number)
    }];
    if status == Status::Leader && (waiting.is_some() || !server.may_serve()) {
        facts.push("waits for its backup".to_string());
    }
    let ping = Pending {
        kind: PendingKind::Timer,
        title: "Ping timer".to_string(),
        detail: "asks for the current view".to_string(),
        moves: vec![Move::new("Ping", format!("ping {name}"))],
    };
    Row {
        name: name.to_string(),
        role: role.to_string(),
        status,
        facts,
        pending: vec![ping],
        ..Row::default()
    }
}

fn service_row(service: &ViewService) -> Row {
    let view = service.view;
    let acknowledged = if service.acknowledged { "acknowledged" } else { "not acknowledged" };
    let suspect = |server: Name| Move::new(format!("Suspect {server}"), format!("silence {server}"));
    Row {
        name: VIEWS.to_string(),
        role: "view service".to_string(),
        facts: vec![format!("view {}, {acknowledged}", view.number), roles(view)],
        moves: [view.primary].into_iter().chain(view.backup).map(suspect).collect(),
        ..Row::default()
    }
}
