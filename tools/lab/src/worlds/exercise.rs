//! The world of the exercises: a learner's program, or its recorded answers. It knows nothing about the protocol.

use exercise::action::{Action, Command, HELP};
use exercise::operation::Operation;
use exercise::run::Run;
use exercise::solution::Solution;
use exercise::violation::{Property, Stop};
use exercise::world::{self, Context, Node};
use exercise::{Exercise, KEYS, Name};
use scripted::golden::{Language, RunState, ScriptError};
use scripted::violation::{Statement, Violation};

use crate::chart::{self, Chart, Entry, LineKind};
use crate::diagram::{ArrowKind, Caption, Colour, Shape};
use crate::trace::{self, Event, Input};
use crate::view::{Move, Pending, PendingKind, Row, Status};
use crate::worlds::{Message, World};

/// Maximum number of fields of a node that its row shows, and of its timers.
const SHOWN_MAX: usize = 40;
/// Maximum number of characters of a caption.
const CAPTION_CHARS_MAX: usize = 24;

/// A run of an exercise.
#[derive(Default)]
pub(crate) struct Session {
    state: RunState,
    context: Context,
    world: Option<world::World>,
    /// The world before the last command.
    before: Option<world::World>,
    /// The events of all commands.
    entries: Vec<Entry>,
}

impl Session {
    pub(crate) fn new(solution: Solution) -> Session {
        Session { context: Context { solution, trace: Some(Vec::new()) }, ..Session::default() }
    }

    fn advance(&mut self, words: &[&str]) -> Result<(), Stop> {
        let Some(world) = &mut self.world else {
            let world = world::World::parse(words)?;
            return self.world.insert(world).start(&mut self.context);
        };
        let command = Command::parse(world.exercise, words)
            .ok_or_else(|| Stop::Refused(format!("the commands are: {HELP}")))?;
        world.step = self.state.step;
        let mut run = Run::new(world.clone(), &mut self.context);
        let outcome = run.execute(&command);
        *world = run.world;
        outcome
    }

    /// Pairs the events of the last command with the steps of the program.
    fn keep_entries(&mut self) {
        let Some(world) = &self.world else { return };
        let mut transitions = self.context.solution.transitions.take().into_iter().flatten();
        for event in trace::events(self.context.trace.as_deref().unwrap_or_default(), &[]) {
            let is_node = world.nodes.iter().any(|node| node.name == event.row);
            let mut entry = Entry { step: self.state.step, event, transition: None };
            if is_node && matches!(entry.kind(), Some(LineKind::Message | LineKind::Timer | LineKind::Start))
            {
                entry.transition = transitions.nth(entry.ticks().saturating_sub(1));
            }
            self.entries.push(entry);
        }
    }

    fn node_row(&self, world: &world::World, index: usize) -> Row {
        let Node { name, status, .. } = world.nodes[index];
        let mut facts = world.nodes[index].facts();
        if facts.len() > SHOWN_MAX {
            facts.splice(SHOWN_MAX.., [format!("and {} more fields", facts.len() - SHOWN_MAX)]);
        }
        let before = self.before.as_ref().unwrap_or(world).nodes[index].facts();
        let timers =
            world.timers.iter().filter(|timer| timer.node == name).take(SHOWN_MAX).map(|timer| Pending {
                kind: PendingKind::Timer,
                title: format!("Timer {}", timer.name),
                detail: String::new(),
                moves: vec![offer("Fire", &Action::Timer(name, timer.name.clone()))],
            });
        let faults = world.faults().into_iter().filter_map(|fault| match fault {
            Action::Crash(node) if node == name => Some(offer("Crash", &fault)),
            Action::Restart(node) if node == name => Some(offer("Restart", &fault)),
            Action::Suspect(node) if node == name => Some(offer("Suspect", &fault)),
            Action::Move(key, node) if node == name => Some(offer(&format!("Assign {}", KEYS[key]), &fault)),
            _ => None,
        });
        let (role, status) =
            if status == world::Status::Up { ("node", Status::Up) } else { ("crashed", Status::Down) };
        Row {
            name: name.to_string(),
            role: role.to_string(),
            status,
            changed: (0..facts.len().min(SHOWN_MAX))
                .filter(|index| !before.contains(&facts[*index]))
                .collect(),
            facts,
            cells: Vec::new(),
            pending: timers.collect(),
            moves: faults.collect(),
        }
    }
}

impl Language for Session {
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError> {
        if words == ["help"] {
            lines.extend(HELP.split(", ").map(str::to_string));
            return Ok(());
        }
        self.before = self.world.clone();
        self.context.solution.transitions = Some(Vec::new());
        let outcome = self.advance(words);
        if !matches!(outcome, Err(Stop::Refused(_))) {
            self.keep_entries();
        }
        outcome.map_err(|stop| match stop {
            Stop::Refused(reason) => {
                // A command may reach a missing record halfway.
                self.world = self.before.clone();
                self.trace();
                ScriptError::Unknown(reason)
            }
            Stop::Broken(violation) => {
                let evidence =
                    violation.evidence.into_iter().map(|(step, text)| Statement { text, step: Some(step) });
                ScriptError::Broken(Violation {
                    property: id(violation.property),
                    evidence: evidence.collect(),
                    mark: None,
                })
            }
        })
    }

    fn trace(&mut self) -> Vec<String> {
        self.context.trace.replace(Vec::new()).unwrap_or_default()
    }

    fn state(&mut self) -> &mut RunState {
        &mut self.state
    }
}

impl World for Session {
    const CELLS_TITLE: &'static str = "";
    const DELIVER_ALL: &'static str = "deliver all";

    fn properties(&self) -> Vec<&'static str> {
        self.world.iter().flat_map(|world| world.exercise.properties()).copied().map(id).collect()
    }

    fn admit(&self, words: &[&str]) -> Result<(), String> {
        if words.first() == Some(&"bug") {
            Err("the exercises have no seeded bugs".to_string())
        } else {
            Ok(())
        }
    }

    fn down(&self) -> Vec<String> {
        let nodes = self.world.iter().flat_map(|world| &world.nodes);
        nodes.filter(|node| node.status != world::Status::Up).map(|node| node.name.to_string()).collect()
    }

    fn messages(&self) -> Vec<Message> {
        let messages =
            self.world.iter().flat_map(|world| &world.network.packets).map(|packet| &packet.message);
        let convert = |message: &std::rc::Rc<exercise::message::Message>| Message {
            from: message.from.to_string(),
            to: message.to.to_string(),
            text: message.to_string(),
            kind: message.kind.to_string(),
            detail: message.fields().to_string(),
            held: false,
        };
        messages.map(convert).collect()
    }

    fn selector(&self, index: usize) -> Option<String> {
        self.world.as_ref().map(|world| world.network.selector(index).to_string())
    }

    fn chart(&self) -> Option<Chart> {
        self.world.as_ref().map(|_| chart::chart(&self.entries, self.state.step))
    }

    fn rows(&self) -> Vec<Row> {
        let Some(world) = &self.world else { return Vec::new() };
        let clients = world.exercise.clients().iter().map(|client| client_row(world, client));
        let nodes = (0..world.nodes.len()).map(|index| self.node_row(world, index));
        let service = |name: Name| Row {
            name: name.to_string(),
            role: "service".to_string(),
            facts: world.service.facts(),
            ..Row::default()
        };
        clients.chain(nodes).chain(world.exercise.service().map(service)).collect()
    }

    fn moves(&self) -> Vec<Move> {
        self.world.iter().map(|_| Move::new("Run without faults", "settle")).collect()
    }

    fn summary(&self) -> String {
        let Some(world) = &self.world else { return "No exercise was started.".to_string() };
        let calls = &world.history.calls;
        let answered = calls.iter().filter(|call| call.result().is_some()).count();
        format!("{}. Requests with a result: {answered} of {}.", world.exercise.title(), calls.len())
    }

    fn recording(&self) -> Option<Vec<String>> {
        self.context.solution.recording.as_ref().map(|recording| recording.lines())
    }

    fn events(&self, words: &[&str], trace: &[String]) -> Vec<Event> {
        let mut events = trace::events(trace, &[]);
        // Crashes and restarts have marks of their own.
        events.retain(|event| !matches!(words, ["crash" | "restart", node] if *node == event.row && event.sends.is_empty()));
        events
    }

    fn caption(event: &Event) -> Option<Caption> {
        let (shape, colour, text) = match &event.input {
            Input::Sent => (Shape::Dot, Colour::Client, with_value(&event.sends.first()?.1)),
            Input::Received { message, .. } if message.contains(" in_reply_to=") => {
                (Shape::Answer, Colour::Good, with_value(message))
            }
            Input::Received { message, .. } | Input::Lost { message, .. } => {
                (Shape::Dot, Colour::Group, message.split(' ').next()?.to_string())
            }
            Input::Crashed => (Shape::Cross, Colour::Bad, "crashes".to_string()),
            Input::Recovered => (Shape::Dot, Colour::Good, "restarts".to_string()),
            Input::Other(text) => match text.strip_prefix("timer ") {
                Some(name) => (Shape::Clock, Colour::Election, name.to_string()),
                None => (Shape::Dot, Colour::Election, text.clone()),
            },
        };
        Some(Caption::new(shape, colour, text.chars().take(CAPTION_CHARS_MAX).collect::<String>()))
    }

    fn arrow(message: &str) -> ArrowKind {
        if message.contains(" msg_id=") || message.contains(" in_reply_to=") {
            ArrowKind::Client
        } else {
            ArrowKind::Accept
        }
    }
}

/// Returns the id of a property's light.
fn id(property: Property) -> &'static str {
    match property {
        Property::Agreement => "E1",
        Property::Program => "E2",
        Property::Linearizability => "P7",
        Property::ExactlyOnce => "P9",
        Property::Progress => "P10",
        Property::Atomicity => "P17",
    }
}

fn offer(label: &str, action: &Action) -> Move {
    Move::new(label, action.to_string())
}

/// Returns the type of a request or reply, with its value.
fn with_value(message: &str) -> String {
    let values =
        message.split(' ').filter_map(|word| word.strip_prefix("value=").or(word.strip_prefix("amount=")));
    message.split(' ').take(1).chain(values).collect::<Vec<_>>().join(" ")
}

fn client_row(world: &world::World, client: Name) -> Row {
    let mut row = Row { name: client.to_string(), role: "client".to_string(), ..Row::default() };
    if let Some(call) = world.history.newest(client) {
        row.facts.push(format!(
            "{}: {}",
            call.operation,
            call.result().unwrap_or("waiting".to_string()).replace('`', "")
        ));
    }
    let keys =
        if world.exercise == Exercise::Commit { 2 } else { usize::from(world.exercise != Exercise::Paxos) };
    let operations: Vec<_> =
        [world.next_write(0)].into_iter().chain((0..keys).map(Operation::Read)).collect();
    for node in world.nodes.iter().map(|node| node.name) {
        let calls = operations
            .iter()
            .map(|operation| (operation.to_string(), Action::Call(client, node, operation.clone())));
        let actions = calls.chain([("Retry".to_string(), Action::Retry(client, node))]);
        let possible = actions.filter(|(_, action)| world.refusal(action).is_none());
        row.moves.extend(possible.map(|(label, action)| offer(&format!("{label} at {node}"), &action)));
    }
    row
}
