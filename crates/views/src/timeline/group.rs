//! The lives that take place among the replicas of one group: writes and elections.

use std::collections::BTreeSet;

use super::election::{self, is_victory};
use super::history::History;
use super::layout::Placed;
use super::replicas::{Replicas, Scope};
use crate::event::{Event, Outcome, What, node_id};
use crate::nodes::{Moment, Nodes};
use crate::picture::{Life, Mark};
use crate::states::{ArrowKind, Colour, LifeKind, Shape};
use crate::words::{self, duration, title};

/// A client that asks again within this time was refused, for example because the replica doesn't lead.
const REFUSED_US: u64 = 20_000;
/// Order of a refusal among what belongs to the event of asking.
const REFUSAL: u8 = 2;
/// Order of the beginning of a client's wait among what follows the event before it.
const WAIT: u8 = 3;

/// The data that is needed to draw a life.
pub(super) struct Scene<'a> {
    pub(super) history: &'a History,
    pub(super) nodes: &'a Nodes,
    /// The nodes with a replica of the group.
    pub(super) members: Vec<u32>,
}

/// A write of a client.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The page's name for the client; `None` for a client of another program.
    pub(super) name: Option<String>,
    /// The client's id, in hexadecimal digits.
    pub(super) client: String,
    pub(super) sequence: u64,
    /// The request in words.
    pub(super) text: String,
    pub(super) key: String,
    /// The group that executes it, once a leader has proposed it.
    pub(super) group: Option<u32>,
    pub(super) begin: Moment,
    pub(super) end: Moment,
    /// The events that proposed it, with their slots.
    pub(super) proposals: Vec<(u64, u64)>,
    pub(super) attempts: u32,
    /// `None` while it isn't answered, and for clients of other programs.
    pub(super) outcome: Option<Outcome>,
    pub(super) is_open: bool,
    /// Whether it waited in its client before the first attempt, because the group had no leader.
    pub(super) was_queued: bool,
    /// Whether a command of the page made it.
    pub(super) is_commanded: bool,
}

/// The election of a leader.
#[derive(Clone, Debug)]
pub(super) struct Election {
    pub(super) group: u32,
    pub(super) node: u32,
    pub(super) ballot: String,
    pub(super) begin: Moment,
    pub(super) end: Moment,
}

/// A client's id as logs and `kvctl explain` print it: its first eight digits.
pub(super) fn short(client: &str) -> String {
    format!("c{}", client.get(..8).unwrap_or(client))
}

impl Write {
    pub(super) fn id(&self) -> String {
        format!("w-{}-{}", short(&self.client), self.sequence)
    }

    pub(super) fn took_us(&self) -> u64 {
        self.end.t.saturating_sub(self.begin.t)
    }

    fn describe(&self) -> String {
        let who = match &self.name {
            Some(name) => format!("client {name}, request {}", self.sequence),
            None if self.is_commanded => "your command".to_owned(),
            None => "another client".to_owned(),
        };
        let mut parts = Vec::new();
        if self.attempts > 1 {
            parts.push(format!("{} attempts", self.attempts));
        }
        parts.push(if self.is_open {
            format!("no answer for {}", duration(self.took_us()))
        } else {
            duration(self.took_us())
        });
        parts.extend(match self.outcome {
            Some(Outcome::Done) => Some("executed once".to_owned()),
            Some(Outcome::Failed) => Some("not executed".to_owned()),
            Some(Outcome::Unknown) => Some("the client gave up and doesn't know the outcome".to_owned()),
            None => None,
        });
        format!("{} by {who}: {}", title(&self.text), parts.join(", "))
    }

    /// Draws the write.
    pub(super) fn draw(&self, why: &str, scene: &Scene<'_>) -> Life {
        let rows = rows(self.name.as_deref(), &scene.members);
        let group = self.group.unwrap_or_default();
        // An election that the write waited for is drawn from its beginning.
        let mut events = scene.history.range(self.begin.n, self.end.n);
        let won = events.find(|event| event.g == Some(group) && is_victory(event));
        let elected =
            won.and_then(|won| election::beginning(won, scene.history, scene.nodes, &scene.members));
        let scope =
            Scope { group, begin: elected.map_or(self.begin, |it| it.min(self.begin)), end: self.end };
        let mut drawing = Replicas::new(scene.history, scene.nodes, scope, &rows);
        let mut slots: BTreeSet<u64> = self.proposals.iter().map(|(_, slot)| *slot).collect();
        for (proposed, slot) in &self.proposals {
            let event = drawing.events.iter().find(|event| event.n == *proposed).copied();
            if let Some(event) = event {
                drawing.mark(event, Shape::Dot, Colour::Group, format!("proposes {slot}"));
            }
        }
        for slot in &slots {
            let mut proposals = self.proposals.iter().filter(|(_, of)| of == slot);
            let caption = if proposals.all(|(n, _)| drawing.is_chosen(*n, *slot) == Some(false)) {
                format!("{slot} gets another entry")
            } else if slots.len() > 1 {
                format!("{slot} chosen")
            } else {
                "chosen".to_owned()
            };
            drawing.slot(*slot, &caption);
        }
        drawing.elections();
        drawing.outages(scene.nodes);
        if self.name.is_some() {
            self.draw_client(&mut drawing, scene);
        }
        if self.is_open {
            drawing.goes_on(0);
        }
        slots.extend(drawing.adopted.iter().map(|vote| vote.s));
        let slots = slots.into_iter().collect();
        let text = self.describe() + &drawing.adoption() + &clocks(scene) + &drawing.gaps();
        let placed = drawing.place(self.begin);
        Life { slots, ..life(self.id(), LifeKind::Write, why, text, rows, placed) }
    }

    /// Draws the client's attempts and the answer.
    fn draw_client(&self, drawing: &mut Replicas<'_>, scene: &Scene<'_>) {
        let is_mine = |client: &str, sequence: u64| client == self.client && sequence == self.sequence;
        let asks = |event: &&&Event| matches!(&event.what, What::Asked { client, sequence, .. } if is_mine(client, *sequence));
        let asked: Vec<&Event> = drawing.events.iter().filter(asks).copied().collect();
        let proposes = |event: &Event| {
            matches!(&event.what, What::Proposed { requests, .. }
                if requests.iter().any(|request| is_mine(&request.client, request.sequence)))
        };
        if self.was_queued {
            let at = drawing.drawing.at(self.begin, WAIT, 0);
            let colour = Colour::Client;
            let text = format!("{} waits", title(&self.text));
            drawing.drawing.mark(at, Mark { colour, text, ..Mark::default() });
        }
        for (index, ask) in asked.iter().enumerate() {
            let What::Asked { node, text, attempt, .. } = &ask.what else { continue };
            let until = asked.get(index + 1).map_or(u64::MAX, |next| next.n);
            let in_time = |event: &&&Event| event.n > ask.n && event.n < until && event.at == *node;
            let arrival = drawing.events.iter().filter(in_time).find(|event| proposes(event)).copied();
            // Of the attempts that reached no leader, the first and the last one are enough.
            if index > 0 && index + 1 < asked.len() && arrival.is_none() {
                continue;
            }
            let words = match attempt {
                0 | 1 if self.was_queued => "sends it to the leader".to_owned(),
                0 | 1 => title(text).to_owned(),
                2 => "retries".to_owned(),
                _ => format!("retries, attempt {attempt}"),
            };
            drawing.mark(ask, Shape::Dot, Colour::Client, words);
            let (Some(from), Some(row), Some(to)) =
                (drawing.at(ask), drawing.row(&ask.at), drawing.row(node))
            else {
                continue;
            };
            let end = arrival.and_then(|event| drawing.at(event));
            let again = asked.get(index + 1);
            if end.is_none()
                && again.is_some_and(|next| next.t < ask.t.saturating_add(REFUSED_US))
                && !scene
                    .nodes
                    .outages_since(ask.t)
                    .any(|it| Some(it.node) == node_id(node) && it.from.t <= ask.t)
            {
                let refused = drawing.drawing.at(Moment { n: ask.n, t: ask.t }, REFUSAL, to);
                let mark = Mark {
                    row: to,
                    shape: Shape::Dot,
                    colour: Colour::Client,
                    text: "refuses".into(),
                    ..Mark::default()
                };
                drawing.drawing.mark(refused, mark);
                drawing.drawing.arrow((from, row), (Some(refused), to), ArrowKind::Client, text.clone());
            } else if end.is_some() || again.is_some() {
                drawing.drawing.arrow((from, row), (end, to), ArrowKind::Client, text.clone());
            }
        }
        self.draw_answer(drawing);
    }

    fn draw_answer(&self, drawing: &mut Replicas<'_>) {
        let is_answer = |event: &&&Event| {
            matches!(&event.what, What::Answered { client, sequence, .. }
                if *client == self.client && *sequence == self.sequence)
        };
        let Some(answer) = drawing.events.iter().rev().find(is_answer).copied() else { return };
        let What::Answered { outcome, .. } = &answer.what else { return };
        let chosen = self.proposals.iter().filter(|(n, slot)| drawing.is_chosen(*n, *slot) == Some(true));
        let is_repeated = chosen.count() > 1;
        let (colour, words) = match outcome {
            Outcome::Done if is_repeated => (Colour::Good, "same answer, executed once"),
            Outcome::Done => (Colour::Good, "answer"),
            Outcome::Failed => (Colour::Bad, "not executed"),
            Outcome::Unknown => (Colour::Bad, "gives up"),
        };
        // The leader answers as soon as it has applied the last slot.
        let leader = self.proposals.last().and_then(|(proposed, slot)| {
            let leader = drawing.events.iter().find(|event| event.n == *proposed)?.at.as_str();
            let applies = |event: &&&Event| {
                event.at == leader && matches!(event.what, What::Chosen { s, .. } if s == *slot)
            };
            drawing.events.iter().find(applies).copied()
        });
        drawing.mark(answer, Shape::Answer, colour, words.to_owned());
        if let Some(leader) = leader.filter(|_| *outcome != Outcome::Unknown)
            && let (Some(from), Some(to)) = (drawing.at(leader), drawing.at(answer))
            && let (Some(from_row), Some(to_row)) = (drawing.row(&leader.at), drawing.row(&answer.at))
        {
            drawing.drawing.arrow(
                (from, from_row),
                (Some(to), to_row),
                ArrowKind::Client,
                "answer".to_owned(),
            );
        }
    }
}

impl Election {
    pub(super) fn id(&self) -> String {
        format!("e-{}-{}", self.group, self.ballot)
    }

    pub(super) fn draw(&self, why: &str, scene: &Scene<'_>) -> Life {
        let rows = rows(None, &scene.members);
        let scope = Scope { group: self.group, begin: self.begin, end: self.end };
        let mut drawing = Replicas::new(scene.history, scene.nodes, scope, &rows);
        drawing.elections();
        drawing.outages(scene.nodes);
        let took = duration(self.end.t.saturating_sub(self.begin.t));
        let group = words::group(self.group);
        let text =
            format!("how n{} became the leader of {group} with ballot {}: {took}", self.node, self.ballot);
        let text = text + &drawing.adoption() + &clocks(scene) + &drawing.gaps();
        let slots = drawing.adopted.iter().map(|vote| vote.s).collect();
        let placed = drawing.place(self.begin);
        Life { slots, ..life(self.id(), LifeKind::Election, why, text, rows, placed) }
    }
}

/// The names of the rows, from top to bottom.
pub(super) fn rows(client: Option<&str>, members: &[u32]) -> Vec<String> {
    let nodes = members.iter().map(|node| format!("n{node}"));
    client.into_iter().map(str::to_owned).chain(nodes).collect()
}

/// Names the clocks that were corrected by a millisecond or more, relative to the first one.
fn clocks(scene: &Scene<'_>) -> String {
    let Some(first) = scene.members.first().map(|node| scene.nodes.ahead_us(*node)) else {
        return String::new();
    };
    let wrong = scene.members.iter().filter_map(|node| {
        let ahead_us = scene.nodes.ahead_us(*node).abs_diff(first);
        (ahead_us >= 1000).then(|| format!("the clock of n{node} corrected by {}", duration(ahead_us)))
    });
    wrong.map(|words| format!("; {words}")).collect()
}

pub(super) fn life(
    id: String,
    kind: LifeKind,
    why: &str,
    text: String,
    rows: Vec<String>,
    placed: Placed,
) -> Life {
    let Placed { width, marks, arrows, disks, outages, gaps, ticks } = placed;
    let why = why.to_owned();
    let slots = Vec::new();
    Life { id, kind, why, text, rows, slots, width, marks, arrows, disks, outages, gaps, ticks }
}
