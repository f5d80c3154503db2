//! Draws how the replicas of a group choose a slot, and how they elect a leader.
//!
//! Messages that lead to nothing are left out: those to replicas whose answer came too late, repeated ones,
//! and those of candidates that lost. Failed pre-votes are marked or counted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::election::{self, is_request, is_timer, is_victory};
use super::history::History;
use super::layout::{At, Drawing, Placed};
use crate::event::{Detail, Event, Vote, What, ballot};
use crate::nodes::{self, Moment, Nodes};
use crate::picture::Mark;
use crate::states::{ArrowKind, Colour, MessageKind, OutageCause, Shape};
use crate::words::{list, title};

/// Order of what belongs to the same event: an outage follows the last event of its node.
const EVENT: u8 = 0;
const OUTAGE: u8 = 1;

/// The period and the group of a life.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) group: u32,
    pub(super) begin: Moment,
    pub(super) end: Moment,
}

/// The drawing of a group's replicas.
pub(super) struct Replicas<'a> {
    scope: Scope,
    history: &'a History,
    pub(super) events: Vec<&'a Event>,
    /// The events of receiving, by the number of the event of sending.
    arrivals: BTreeMap<u64, &'a Event>,
    rows: BTreeMap<&'a str, usize>,
    /// The rows that went down during the life, with the events between which they were down.
    stopped: BTreeMap<usize, Range<u64>>,
    /// The replicas that have a mark for a failed pre-vote.
    refused: BTreeSet<&'a str>,
    /// The votes that the last new leader adopted, by slot.
    pub(super) adopted: Vec<Vote>,
    pub(super) drawing: Drawing,
}

/// The questions of a candidate to all others, with the period in which they were sent and answered.
struct Round<'a> {
    candidate: &'a str,
    ballot: &'a str,
    question: MessageKind,
    answer: MessageKind,
    from: u64,
    until: u64,
}

fn moment(event: &Event) -> Moment {
    Moment { n: event.n, t: event.t }
}

/// The message or record of an event, with the peer of a message.
fn detail(event: &Event) -> Option<(&Detail, Option<&str>)> {
    match &event.what {
        What::Sent { peer, detail, .. } | What::Got { peer, detail } => Some((detail, Some(peer))),
        What::Wrote { detail } => Some((detail, None)),
        _ => None,
    }
}

impl<'a> Replicas<'a> {
    /// Collects the events of a group in a period. `rows` are the names of the rows, from top to bottom.
    pub(super) fn new(history: &'a History, nodes: &Nodes, scope: Scope, rows: &'a [String]) -> Replicas<'a> {
        let events: Vec<&Event> = history
            .range(scope.begin.n, scope.end.n)
            .filter(|event| event.g.is_none_or(|group| group == scope.group))
            .collect();
        let arrived = events.iter().filter(|event| matches!(event.what, What::Got { .. }));
        let mut arrivals = BTreeMap::new();
        for (sent, event) in arrived.filter_map(|event| Some((event.cause?, *event))) {
            arrivals.entry(sent).or_insert(event);
        }
        let rows: BTreeMap<&str, usize> = rows.iter().map(String::as_str).zip(0..).collect();
        let outages = nodes.outages_since(scope.begin.t).filter(|outage| outage.from.n >= scope.begin.n);
        let row = |node: u32| rows.get(format!("n{node}").as_str()).copied();
        let stopped = outages
            .filter_map(|outage| {
                Some((row(outage.node)?, outage.from.n..outage.until.map_or(u64::MAX, |until| until.n)))
            })
            .collect();
        let (refused, adopted, drawing) = Default::default();
        Replicas { scope, history, events, arrivals, rows, stopped, refused, adopted, drawing }
    }

    pub(super) fn row(&self, name: &str) -> Option<usize> {
        self.rows.get(name).copied()
    }

    /// Notes the moment of an event on its row.
    pub(super) fn at(&mut self, event: &Event) -> Option<At> {
        let row = self.row(&event.at)?;
        Some(self.drawing.at(moment(event), EVENT, row))
    }

    /// Marks an event on its row.
    pub(super) fn mark(&mut self, event: &Event, shape: Shape, colour: Colour, text: String) {
        if let (Some(at), Some(row)) = (self.at(event), self.row(&event.at)) {
            self.drawing.mark(at, Mark { row, shape, colour, text, ..Mark::default() });
        }
    }

    /// Draws a message. Returns the event of its arrival, if it arrived. A message whose fate isn't known yet
    /// is left out.
    fn message(&mut self, sent: &'a Event, kind: ArrowKind) -> Option<&'a Event> {
        let What::Sent { peer, detail, .. } = &sent.what else { return None };
        let arrival = self.arrivals.get(&sent.n).copied();
        let from = self.row(&sent.at)?;
        let to = self.row(peer)?;
        let is_lost = arrival.is_none() && self.history.is_lost(sent.n);
        // The drawing shows when a node went down, so messages to it after that tell nothing new.
        let is_vain = is_lost && self.stopped.get(&to).is_some_and(|down| down.contains(&sent.n));
        if from == to || is_vain || (arrival.is_none() && !is_lost) {
            return arrival;
        }
        let at = (self.at(sent)?, from);
        let end = arrival.and_then(|event| self.at(event));
        let slot = detail.s.map(|slot| format!("s{slot}"));
        let parts =
            [Some(detail.kind.as_str()), detail.b.as_deref(), slot.as_deref(), Some(detail.text.as_str())];
        let words: Vec<&str> = parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
        self.drawing.arrow(at, (end, to), kind, words.join(" "));
        arrival
    }

    /// The first event of a replica from `after` on that sends, receives or writes something of this kind.
    fn next(
        &self,
        after: u64,
        at: &str,
        is: impl Fn(&What, &Detail, Option<&str>) -> bool,
    ) -> Option<&'a Event> {
        let from = self.events.partition_point(|event| event.n < after);
        let mut events = self.events[from..].iter().filter(|event| event.at == at);
        events
            .find(|event| detail(event).is_some_and(|(detail, peer)| is(&event.what, detail, peer)))
            .copied()
    }

    /// Draws the time from a write to the first message that waited for it.
    fn disk(&mut self, wrote: &'a Event, is_answer: impl Fn(&Detail) -> bool) -> Option<&'a Event> {
        let waits = |what: &What, detail: &Detail, _: Option<&str>| {
            matches!(what, What::Sent { synced: true, .. }) && is_answer(detail)
        };
        let synced = self.next(wrote.n, &wrote.at, waits)?;
        let row = self.row(&wrote.at)?;
        let from = self.at(wrote)?;
        let to = self.at(synced)?;
        self.drawing.disk(row, from, to);
        Some(synced)
    }

    /// Whether a slot was chosen with the batch of the event `proposed`. `None` if events are missing.
    pub(super) fn is_chosen(&self, proposed: u64, slot: u64) -> Option<bool> {
        let chosen = self.events.iter().find_map(|event| match &event.what {
            What::Chosen { s, text } if *s == slot => Some(text),
            _ => None,
        })?;
        let proposals = self.events.iter().filter(|event| matches!(event.what, What::Proposed { .. }));
        let votes = proposals.filter_map(|event| {
            let wrote = self.next(event.n, &event.at, |what, detail, _| {
                matches!(what, What::Wrote { .. }) && detail.kind == MessageKind::Accepted
            });
            let (vote, _) = detail(wrote?)?;
            let (round, node) = ballot(vote.b.as_deref()?)?;
            (vote.s == Some(slot) && event.node() == Some(node)).then_some((round, node, event.n, &vote.text))
        });
        // A leader proposes a new batch only if no earlier one can have been chosen (P4).
        let (.., last, entry) = votes.max_by_key(|vote @ (.., entry)| (*entry == chosen, *vote))?;
        Some(last == proposed && entry == chosen)
    }

    /// Draws how a slot is chosen, with this caption.
    pub(super) fn slot(&mut self, slot: u64, caption: &str) {
        let is_accept = |event: &&&Event| {
            matches!(&event.what, What::Sent { peer, detail, .. }
                if detail.kind == MessageKind::Accept && detail.s == Some(slot) && *peer != event.at)
        };
        let accepts: Vec<&Event> = self.events.iter().filter(is_accept).copied().collect();
        // An unanswered message is sent again. Only one is drawn: the first that arrived.
        let mut shown: BTreeMap<(&str, &str, &str), &Event> = BTreeMap::new();
        for accept in accepts {
            let Some((Detail { b: Some(ballot), .. }, Some(peer))) = detail(accept) else { continue };
            let first = shown.entry((ballot, &accept.at, peer)).or_insert(accept);
            if !self.arrivals.contains_key(&first.n) && self.arrivals.contains_key(&accept.n) {
                *first = accept;
            }
        }
        let mut proposers: Vec<(&str, &str)> = Vec::new();
        for ((ballot, leader, _), accept) in shown {
            if !proposers.contains(&(ballot, leader)) {
                proposers.push((ballot, leader));
            }
            if let Some(arrival) = self.message(accept, ArrowKind::Accept) {
                self.vote(arrival, ballot, slot);
            }
        }
        for (ballot, leader) in proposers {
            let own = self.next(self.scope.begin.n, leader, |what, detail, _| {
                matches!(what, What::Wrote { .. }) && is_vote(detail, ballot, slot)
            });
            if let Some(own) = own {
                self.disk(own, |detail| is_vote(detail, ballot, slot));
            }
            self.chosen(leader, slot, caption);
        }
    }

    /// Draws the vote of a replica that received an `Accept`.
    fn vote(&mut self, arrival: &'a Event, ballot: &str, slot: u64) {
        let wrote = self.next(arrival.n, &arrival.at, |what, detail, _| {
            matches!(what, What::Wrote { .. }) && is_vote(detail, ballot, slot)
        });
        let Some(wrote) = wrote else { return };
        self.mark(arrival, Shape::Dot, Colour::Group, "votes".to_owned());
        if let Some(answer) = self.disk(wrote, |detail| is_vote(detail, ballot, slot)) {
            self.message(answer, ArrowKind::Accept);
        }
    }

    /// Marks the moment when a leader learned that a slot is chosen.
    fn chosen(&mut self, leader: &str, slot: u64, caption: &str) {
        let is_it =
            |event: &&&Event| event.at == leader && matches!(event.what, What::Chosen { s, .. } if s == slot);
        let Some(event) = self.events.iter().find(is_it).copied() else { return };
        self.mark(event, Shape::Chosen, Colour::Group, caption.to_owned());
    }

    /// Draws the elections in the period, and the pre-votes that failed.
    pub(super) fn elections(&mut self) {
        for timer in election::failed_pre_votes(&self.events) {
            if self.refused.insert(&timer.at) {
                self.mark(timer, Shape::Clock, Colour::Election, "pre-vote fails".to_owned());
            } else {
                self.drawing.pre_votes.push(timer.n);
            }
        }
        for won in self.events.iter().copied().filter(|event| is_victory(event)).collect::<Vec<_>>() {
            self.election(won);
        }
    }

    /// Draws how a replica became the leader.
    fn election(&mut self, won: &'a Event) {
        let What::Role { b: ballot, .. } = &won.what else { return };
        let candidate = won.at.as_str();
        let prepared = self.next(self.scope.begin.n, candidate, |what, detail, _| {
            matches!(what, What::Wrote { .. })
                && detail.kind == MessageKind::Promised
                && detail.b.as_ref() == Some(ballot)
        });
        let until = prepared.map_or(won.n, |event| event.n);
        // A candidate that was refused tries again. Only the last time is shown.
        let is_first = |event: &&&Event| {
            event.n < until && event.at == candidate && (is_timer(event) || is_request(event))
        };
        let first = self.events.iter().rev().find(is_first).copied();
        match first {
            Some(timer) if is_timer(timer) => {
                let text = if self.refused.contains(candidate) { "tries again" } else { "no heartbeat" };
                self.mark(timer, Shape::Clock, Colour::Election, text.to_owned());
            }
            Some(asked) => {
                let sent = self.events.iter().find(|event| Some(event.n) == asked.cause).copied();
                sent.and_then(|sent| self.message(sent, ArrowKind::Prepare));
            }
            None => {}
        }
        let from = first.map_or(self.scope.begin.n, |event| event.n);
        let pre_vote = Round {
            candidate,
            ballot,
            question: MessageKind::PreVote,
            answer: MessageKind::PreVoteResponse,
            from,
            until,
        };
        self.round(
            &pre_vote,
            |answer| {
                if answer.is_granted() { "agrees".to_owned() } else { "refuses".to_owned() }
            },
        );
        if let Some(prepared) = prepared {
            let reason = if first.is_some_and(is_request) { "takes over, " } else { "" };
            self.mark(prepared, Shape::Dot, Colour::Election, format!("{reason}prepares {ballot}"));
            self.disk(prepared, |detail| detail.kind == MessageKind::Prepare);
            let prepare = Round {
                question: MessageKind::Prepare,
                answer: MessageKind::Promise,
                from: until,
                until: won.n,
                ..pre_vote
            };
            self.round(&prepare, |answer| {
                let slots = election::slots(&answer.to_votes());
                format!("promises, reports {}", slots.as_deref().unwrap_or("no vote"))
            });
        }
        let promises = self.promises(won, ballot);
        self.adopted = election::adopted(&promises);
        let text = match election::slots(&self.adopted) {
            Some(slots) => format!("leads, adopts {slots}"),
            None if promises.len() > 1 => "leads, adopts nothing".to_owned(),
            None => "leads".to_owned(),
        };
        self.mark(won, Shape::Crown, Colour::Election, text);
    }

    /// The promises that a new leader had, including its own.
    fn promises(&self, won: &Event, ballot: &str) -> Vec<&'a Detail> {
        let is_counted = |sent: &Event| {
            sent.at == won.at || self.arrivals.get(&sent.n).is_some_and(|arrival| arrival.n <= won.n)
        };
        let promise = |event: &'a Event| match &event.what {
            What::Sent { detail, .. } if detail.kind == MessageKind::Promise && is_counted(event) => {
                (detail.b.as_deref() == Some(ballot)).then_some(detail)
            }
            _ => None,
        };
        self.events.iter().copied().filter_map(promise).collect()
    }

    /// Draws the questions of a candidate that were answered in time, with their answers.
    fn round(&mut self, round: &Round<'_>, words: impl Fn(&Detail) -> String) {
        let &Round { candidate, ballot, ref question, ref answer, from, until } = round;
        let is = |event: &Event, kind: &MessageKind| {
            matches!(&event.what, What::Sent { detail, .. }
                if detail.kind == *kind && detail.b.as_deref() == Some(ballot))
        };
        let asks = |event: &&&Event| event.n >= from && event.at == candidate && is(event, question);
        let sent: Vec<&Event> = self.events.iter().filter(asks).copied().collect();
        let mut answered: Vec<&str> = Vec::new();
        for question in sent {
            let Some(arrival) = self.arrivals.get(&question.n).copied() else { continue };
            let after = self.events.partition_point(|event| event.n < arrival.n);
            let mut answers = self.events[after..].iter().filter(|event| event.at == arrival.at);
            let Some(reply) = answers.find(|event| is(event, answer)).copied() else { continue };
            let in_time = self.arrivals.get(&reply.n).is_some_and(|event| event.n <= until);
            if !in_time || answered.contains(&arrival.at.as_str()) || arrival.at == candidate {
                continue;
            }
            answered.push(&arrival.at);
            self.message(question, ArrowKind::Prepare);
            let Some((detail, _)) = detail(reply) else { continue };
            self.mark(arrival, Shape::Dot, Colour::Election, words(detail));
            let promised = self.next(arrival.n, &arrival.at, |what, detail, _| {
                matches!(what, What::Wrote { .. }) && detail.b.as_deref() == Some(ballot)
            });
            if let Some(promised) = promised.filter(|event| event.n < reply.n) {
                self.disk(promised, |detail| detail.b.as_deref() == Some(ballot));
            }
            self.message(reply, ArrowKind::Prepare);
        }
    }

    /// Draws the times when nodes were down.
    pub(super) fn outages(&mut self, nodes: &Nodes) {
        let Scope { begin, end, .. } = self.scope;
        for outage in nodes.outages_since(begin.t).filter(|outage| outage.from.t <= end.t) {
            let Some(row) = self.row(&format!("n{}", outage.node)) else { continue };
            let from = (outage.from.n >= begin.n).then(|| self.drawing.at(outage.from, OUTAGE, row));
            let until = outage.until.filter(|until| until.n < end.n);
            let until = until.map(|until| self.drawing.at(until, EVENT, row));
            self.drawing.outage(row, from, until);
            if let Some(at) = from {
                let is_killed = outage.cause == OutageCause::Killed;
                let text = if is_killed { "killed" } else { nodes::state(outage.cause) }.to_owned();
                self.drawing.mark(
                    at,
                    Mark { row, shape: Shape::Cross, colour: Colour::Bad, text, ..Mark::default() },
                );
            }
        }
    }

    /// Notes that the life isn't over.
    pub(super) fn goes_on(&mut self, row: usize) {
        self.drawing.at(self.scope.end, OUTAGE, row);
    }

    /// Names the first entry that a new leader adopted.
    pub(super) fn adoption(&self) -> String {
        self.adopted.first().map_or(String::new(), |vote| {
            format!("; the new leader adopted {} in slot {}", title(&vote.entry), vote.s)
        })
    }

    /// Names the nodes whose events are incomplete in the period.
    pub(super) fn gaps(&self) -> String {
        let incomplete = self.events.iter().filter(|event| matches!(event.what, What::Gap { .. }));
        let nodes: BTreeSet<&str> =
            incomplete.map(|event| event.at.as_str()).filter(|at| self.rows.contains_key(at)).collect();
        if nodes.is_empty() {
            String::new()
        } else {
            format!("; some events of {} are missing", list(nodes.iter()))
        }
    }

    /// Gives each part its place. The ruler begins at `origin`.
    pub(super) fn place(mut self, origin: Moment) -> Placed {
        self.drawing.origin = Some(origin.t);
        self.drawing.place()
    }
}

fn is_vote(detail: &Detail, ballot: &str, slot: u64) -> bool {
    detail.kind == MessageKind::Accepted && detail.b.as_deref() == Some(ballot) && detail.s == Some(slot)
}
