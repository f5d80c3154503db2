//! Makes the lines of a chart from the events of a run. Leaves out lost messages, and folds events that say nothing new.

use std::collections::{BTreeMap, BTreeSet};

use exercise::solution::Transition;

use super::fields::{self, Change, Field};
use super::terms::{self, Term};
use super::{Chart, Line, LineKind};
use crate::trace::{Event, Input};

/// Maximum number of lines. The page draws all of them again after each step.
const LINES_MAX: usize = 300;

/// An event of a run.
pub(crate) struct Entry {
    /// The index of its step.
    pub(crate) step: usize,
    pub(crate) event: Event,
    /// The program's reaction, if the program ran and answered.
    pub(crate) transition: Option<Transition>,
}

impl Entry {
    /// Returns the number of the program's steps that it stands for. The trace folds ticks, as in `timer tick ×10`.
    pub(crate) fn ticks(&self) -> usize {
        let Input::Other(text) = &self.event.input else { return 1 };
        text.split(' ').nth(2).and_then(|word| word.strip_prefix('×')?.parse().ok()).unwrap_or(1)
    }

    /// Returns the kind of its line, or `None` for a message that didn't arrive.
    pub(crate) fn kind(&self) -> Option<LineKind> {
        Some(match &self.event.input {
            Input::Lost { .. } => return None,
            Input::Received { .. } => LineKind::Message,
            Input::Sent => LineKind::Call,
            Input::Crashed => LineKind::Crash,
            Input::Recovered => LineKind::Start,
            Input::Other(text) => match text.split(' ').next() {
                Some("timer") => LineKind::Timer,
                Some("starts") => LineKind::Start,
                Some("crashes" | "stops") => LineKind::Crash,
                _ => LineKind::Other,
            },
        })
    }
}

/// The history of a node, as far as the chart needs it.
#[derive(Default)]
struct Node {
    /// Its fields after its last transition.
    fields: Vec<Field>,
    /// Its fields before the last step of the run.
    earlier: Vec<Field>,
    /// If its last line is a timer that sent nothing, its fields before that line.
    before_ticks: Option<Vec<Field>>,
    /// The highest term that it has sent or received.
    highest: Option<Term>,
    is_down: bool,
}

/// The copies of one message.
#[derive(Default)]
struct Copies {
    /// The step that sent the newest one. Equal messages are interchangeable, so it stands for all of them.
    sent_in: Option<usize>,
    has_arrived: bool,
}

#[derive(Default)]
struct Builder<'a> {
    term: &'a str,
    nodes: BTreeMap<&'a str, Node>,
    /// By sender, receiver and text.
    messages: BTreeMap<[&'a str; 3], Copies>,
    lines: Vec<Line>,
}

/// Returns the chart of a run whose last step has the index `last_step`.
pub(crate) fn chart(entries: &[Entry], last_step: usize) -> Chart {
    let arrivals = entries.iter().filter(|entry| entry.kind() == Some(LineKind::Message));
    let term = terms::field_name(arrivals.flat_map(|entry| &entry.transition).map(|it| &it.body));
    let mut builder = Builder { term: term.as_deref().unwrap_or("term"), ..Builder::default() };
    let (earlier, newest) = entries.split_at(entries.partition_point(|entry| entry.step < last_step.max(1)));
    for entry in earlier {
        builder.add(entry);
    }
    for node in builder.nodes.values_mut() {
        node.earlier = node.fields.clone();
    }
    for entry in newest {
        builder.add(entry);
    }
    let states = builder.states();
    let omitted = builder.lines.len().saturating_sub(LINES_MAX);
    let lines = builder.lines.split_off(omitted);
    Chart { term, lines, omitted, states }
}

impl<'a> Builder<'a> {
    fn add(&mut self, entry: &'a Entry) {
        let Some(kind) = entry.kind() else { return };
        let Entry { step, event, transition } = entry;
        let is_first_start = kind == LineKind::Start && !self.nodes.contains_key(&event.row[..]);
        let mut line = Line { steps: vec![*step], kind, at: event.row.clone(), ..Line::default() };
        line.title = title(event);
        if let Some(transition) = transition {
            self.apply(event, transition, &mut line);
        }
        if let Input::Received { from, message } = &event.input {
            self.receive([from, &event.row, message], &mut line);
        }
        self.send(entry, &mut line);
        if let Some(node) = self.nodes.get_mut(&event.row[..]) {
            node.is_down = kind == LineKind::Crash;
        }
        line.down = self.names(|node| node.is_down);
        line.leaders = self.names(|node| !node.is_down && node.fields.iter().any(says_leader));
        if !is_first_start {
            self.push(line);
        }
    }

    /// Describes the message that a node received, and the changes that it made.
    fn apply(&mut self, event: &'a Event, transition: &Transition, line: &mut Line) {
        let node = self.nodes.entry(&event.row).or_default();
        let disk = fields::read(&transition.disk, self.term).into_iter();
        let disk = disk.map(|field| Field { is_durable: true, ..field });
        let after = disk.chain(fields::read(&transition.state, self.term)).collect();
        let mut before = std::mem::replace(&mut node.fields, after);
        // A program that counts ticks would fill the screen with them.
        if let Some(first) = node.before_ticks.take()
            && let Some(index) = self.lines.iter().rposition(|other| other.at == line.at)
            && self.lines[index].title == line.title
        {
            line.repeats = self.lines.remove(index).repeats + 1;
            before = first;
        }
        let mut changes = fields::compare(&before, &node.fields);
        changes.retain(Field::has_changed);
        if changes.iter().any(loses_entry) {
            line.warnings.push("deletes an entry".to_string());
        } else if line.kind == LineKind::Start && !changes.is_empty() {
            line.warnings.push("differs from before the crash".to_string());
        }
        line.changes = fields::shown(changes);
        node.before_ticks = (line.kind == LineKind::Timer && event.sends.is_empty()).then_some(before);
        if line.kind != LineKind::Message {
            return;
        }
        let term = Term::read(&transition.body[self.term]);
        let mut shown = fields::read(&transition.body, self.term);
        shown.retain(|field| field.name != "type" && (term.is_none() || field.name != self.term));
        line.fields = fields::shown(shown);
        line.title.truncate(line.title.find(' ').unwrap_or(line.title.len()));
        line.term = term.as_ref().map(Term::to_string);
        if let Some((term, highest)) = term.as_ref().zip(node.highest.as_ref())
            && term < highest
            && !line.changes.is_empty()
        {
            line.warnings.push(format!("acts on {} {term} after {highest}", self.term));
        }
        node.highest = node.highest.take().max(term);
    }

    fn receive(&mut self, key: [&'a str; 3], line: &mut Line) {
        let copies = self.messages.entry(key).or_default();
        line.from = Some(key[0].to_string());
        line.sent_in = copies.sent_in;
        if copies.has_arrived && !line.changes.is_empty() {
            line.warnings.push("acts on a repeated message".to_string());
        }
        copies.has_arrived = true;
    }

    fn send(&mut self, Entry { step, event, .. }: &'a Entry, line: &mut Line) {
        for (to, message) in &event.sends {
            self.messages.entry([&event.row, to, message]).or_default().sent_in = Some(*step);
            if message.contains(" in_reply_to=") && !line.replies.contains(to) {
                line.replies.push(to.clone());
            }
            if let Some(node) = self.nodes.get_mut(&event.row[..]) {
                node.highest = node.highest.take().max(Term::in_text(message, self.term));
            }
        }
    }

    /// Adds a line. A request that arrives at once needs only one, and so does an idle event that a step repeats.
    fn push(&mut self, mut line: Line) {
        let is_its_call = |call: &mut Line| {
            call.kind == LineKind::Call
                && line.from.as_ref() == Some(&call.at)
                && line.sent_in == Some(call.steps[0])
        };
        if let Some(call) = self.lines.pop_if(is_its_call) {
            line.steps.splice(..0, call.steps);
            line.steps.dedup();
        }
        let same_step = self.lines.iter_mut().rev().take(LINES_MAX).take_while(|it| it.steps == line.steps);
        let twin = same_step.filter(|other| other.changes.is_empty()).find(|other| {
            (&other.at, &other.from, &other.title) == (&line.at, &line.from, &line.title)
                && (&other.term, &other.fields, &other.replies) == (&line.term, &line.fields, &line.replies)
        });
        match twin {
            Some(twin) if line.changes.is_empty() => {
                twin.repeats += line.repeats + 1;
                if let Some(node) = self.nodes.get_mut(&line.at[..]) {
                    node.before_ticks = None;
                }
            }
            _ => self.lines.push(line),
        }
    }

    fn names(&self, is_wanted: impl Fn(&Node) -> bool) -> Vec<String> {
        self.nodes.iter().filter(|(_, node)| is_wanted(node)).map(|(name, _)| name.to_string()).collect()
    }

    /// Returns the fields of each node, without constants in memory, such as the list of its peers.
    fn states(&self) -> BTreeMap<String, Vec<Field>> {
        let changed: BTreeSet<_> =
            self.lines.iter().flat_map(|line| &line.changes).map(|it| &it.name).collect();
        let state = |node: &Node| {
            let all = fields::compare(&node.earlier, &node.fields).into_iter();
            fields::shown(all.filter(|it| it.is_durable || (!node.is_down && changed.contains(&it.name))))
        };
        self.nodes.iter().map(|(name, node)| (name.to_string(), state(node))).collect()
    }
}

fn title(event: &Event) -> String {
    match &event.input {
        Input::Received { message, .. } | Input::Lost { message, .. } => message.clone(),
        Input::Sent => event.sends.iter().map(|(to, message)| format!("sends to {to}: {message}")).collect(),
        Input::Other(text) => text.clone(),
        Input::Crashed | Input::Recovered => String::new(),
    }
}

fn says_leader(field: &Field) -> bool {
    let is_flag = ["leader", "is_leader", "isLeader", "leading"].contains(&&field.name[..]);
    let words: &[&str] = if is_flag { &["true"] } else { &["leader", "primary"] };
    field.items.iter().any(|item| words.contains(&&item.text.to_ascii_lowercase()[..]))
}

/// Whether a step removed a cell with a term from the disk, and no other cell has its contents.
fn loses_entry(field: &Field) -> bool {
    let (removed, present): (Vec<_>, Vec<_>) =
        field.items.iter().partition(|it| it.change == Change::Removed);
    field.is_durable
        && removed.iter().any(|old| !old.tag.is_empty() && present.iter().all(|it| it.text != old.text))
}
