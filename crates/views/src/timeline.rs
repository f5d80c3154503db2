//! Finds the lives that can be shown, and chooses one.
//!
//! A life is the whole course of one write, read, election, move or transaction. Busy groups finish thousands of
//! writes per second. So only the newest write of every two seconds and the slowest one of each second can be
//! shown. They are drawn when somebody looks at them, or at the latest when their events are about to be
//! dropped.

mod command;
mod election;
mod exchanges;
mod group;
mod history;
mod layout;
mod read;
mod replicas;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::event::{Detail, Event, Outcome, Read, Request, What, ballot};
use crate::groups::Groups;
use crate::nodes::{Moment, Nodes};
use crate::picture::{Choice, Life, LifeName, Slowest};
use crate::states::{LifeKind, MessageKind, Role, StepKind};
use crate::words::title;
use command::{Ran, Wanted};
use exchanges::{Exchange, Exchanges};
use group::{Election, Scene, Write};
use history::History;
use read::Reading;

const SECOND_US: u64 = 1_000_000;
/// How long the newest write is shown before another one takes its place.
const SHOWN_US: u64 = 2_000_000;
/// A write without a successor for this long is shown even before that time is over.
const CALM_US: u64 = 300_000;
/// Time for which the effect of the newest fault is shown.
const FAULT_US: u64 = 20_000_000;
/// How long the result of a command is shown.
const COMMAND_US: u64 = 10_000_000;
/// How long an election is shown.
const ELECTION_US: u64 = 5_000_000;
/// A command reports its end a little after the events that it caused.
const BEFORE_COMMAND_US: u64 = 5_000_000;
/// A write without an answer for this long may be the slowest one.
const SLOW_US: u64 = 50_000;
/// A write whose first attempt is this late has waited for a leader.
const QUEUED_US: u64 = 100_000;
/// The period whose slowest writes are listed, in seconds.
const MINUTE_S: u64 = 60;
/// The time at which the drawing of a life becomes final. Until then, lost messages may become known.
const FINAL_US: u64 = 3_000_000;
/// Maximum numbers of lives that are kept per group.
const NEWEST_MAX: usize = 15;
const SLOWEST_MAX: usize = 60;
const ELECTIONS_MAX: usize = 5;
const COMMANDED_MAX: usize = 5;
const OTHERS_MAX: usize = 32;
/// Maximum number of groups with lives.
const GROUPS_MAX: usize = 200;
/// Maximum number of lives in the list, and of those that aren't among the newest writes.
const LISTED_MAX: usize = 20;
const LISTED_SPECIAL_MAX: usize = 4;
/// Maximum number of requests and slots that are followed at the same time.
const OPEN_MAX: usize = 500;

/// The caption of a life that the viewer chose.
const CHOSEN: &str = "your choice";
/// The caption of the election after a fault, with a write that waited for it if there is one.
const FAILOVER: &str = "the failover after the last fault";

/// The lives in all groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lives {
    history: History,
    /// The open requests of the page's clients, by client id. Each of these clients has one at a time.
    open: BTreeMap<String, Write>,
    /// The ids of these clients.
    own: BTreeSet<String>,
    /// The newest proposal of each group. Its slot isn't known yet.
    proposed: BTreeMap<u32, Proposal>,
    /// Writes of other programs, by group and slot, until the slot is chosen.
    others: BTreeMap<(u32, u64), Placed>,
    groups: BTreeMap<u32, OfGroup>,
    exchanges: Exchanges,
    command: Option<Ran>,
    /// The group that this command used.
    commanded: Option<u32>,
    /// The time at which the newest `get` ended.
    get_ended: Option<u64>,
    /// The next time at which drawings are finished.
    finish_at: u64,
    /// No life without a finished drawing begins before this event.
    undrawn: u64,
}

#[derive(Clone, Debug)]
struct Proposal {
    node: u32,
    n: u64,
    t: u64,
    /// The page's clients with a request in the batch.
    own: Vec<String>,
    other: Option<Request>,
}

/// A write in a slot that isn't chosen yet.
#[derive(Clone, Debug)]
struct Placed {
    leader: u32,
    /// The entry of the slot in words.
    entry: String,
    write: Write,
}

/// The lives among the replicas of a group, oldest first.
#[derive(Clone, Debug, Default)]
struct OfGroup {
    newest: VecDeque<Kept>,
    /// The newest write, unless it is in `newest`.
    latest: Option<Kept>,
    slowest: VecDeque<Kept>,
    elections: VecDeque<Kept>,
    /// For each election, a write of the page's clients that waited for it.
    failovers: VecDeque<Kept>,
    /// The newest writes of other programs. A command may turn out to have made one of them.
    others: VecDeque<Write>,
    commanded: VecDeque<Kept>,
}

#[derive(Clone, Debug)]
struct Kept {
    subject: Subject,
    /// The finished drawing.
    life: Option<Arc<Life>>,
}

#[derive(Clone, Debug)]
enum Subject {
    Write(Write),
    Read(Reading),
    Election(Election),
}

impl Kept {
    fn new(subject: Subject) -> Kept {
        Kept { subject, life: None }
    }

    fn id(&self) -> String {
        match &self.subject {
            Subject::Write(write) => write.id(),
            Subject::Read(reading) => reading.id(),
            Subject::Election(election) => election.id(),
        }
    }

    fn period(&self) -> (Moment, Moment) {
        match &self.subject {
            Subject::Write(Write { begin, end, .. }) | Subject::Election(Election { begin, end, .. }) => {
                (*begin, *end)
            }
            Subject::Read(Reading { read, at }) => {
                (Moment { t: at.t.saturating_sub(read.took_us), ..*at }, *at)
            }
        }
    }

    fn end(&self) -> u64 {
        self.period().1.t
    }

    /// The second in which it ended.
    fn second(&self) -> u64 {
        self.end() / SECOND_US
    }

    fn took_us(&self) -> u64 {
        let (begin, end) = self.period();
        end.t.saturating_sub(begin.t)
    }

    /// Whether it began before this time, and ended after it.
    fn spans(&self, t: u64) -> bool {
        let (begin, end) = self.period();
        (begin.t..=end.t).contains(&t)
    }

    fn is_retried(&self) -> bool {
        matches!(&self.subject, Subject::Write(write) if write.attempts > 1)
    }

    fn name(&self) -> LifeName {
        let title = match &self.subject {
            Subject::Write(write) => title(&write.text).to_owned(),
            Subject::Read(reading) => reading.read.text.clone(),
            Subject::Election(election) => format!("election {}", election.ballot),
        };
        LifeName { id: self.id(), title, took_us: self.took_us() }
    }

    /// Returns the drawing, or makes one.
    fn draw(&self, why: &str, scene: &Scene<'_>) -> Life {
        match (&self.life, &self.subject) {
            (Some(life), _) => Life { why: why.to_owned(), ..(**life).clone() },
            (None, Subject::Write(write)) => write.draw(why, scene),
            (None, Subject::Read(reading)) => reading.draw(why, &scene.members),
            (None, Subject::Election(election)) => election.draw(why, scene),
        }
    }
}

impl OfGroup {
    fn ended(&mut self, write: Write) {
        if write.name.is_none() {
            self.others.push_back(write.clone());
            self.others.drain(..self.others.len().saturating_sub(OTHERS_MAX));
        }
        let is_own = write.name.is_some();
        let kept = Kept::new(Subject::Write(write));
        if is_own {
            self.keep_failover(&kept);
        }
        match self.slowest.back_mut().filter(|last| last.second() == kept.second()) {
            Some(last) if last.took_us() >= kept.took_us() => {}
            Some(last) => *last = kept.clone(),
            None => push(&mut self.slowest, kept.clone(), SLOWEST_MAX),
        }
        if self.newest.back().is_none_or(|last| last.end().saturating_add(SHOWN_US) <= kept.end()) {
            push(&mut self.newest, kept, NEWEST_MAX);
            self.latest = None;
        } else {
            self.latest = Some(kept);
        }
    }

    /// Keeps the first write that waited for an election, and prefers one that its client sent again.
    fn keep_failover(&mut self, write: &Kept) {
        let Some(won) = self.elections.iter().map(Kept::end).find(|won| write.spans(*won)) else { return };
        match self.failovers.iter_mut().find(|kept| kept.spans(won)) {
            Some(kept) if write.is_retried() && !kept.is_retried() => *kept = write.clone(),
            Some(_) => {}
            None => push(&mut self.failovers, write.clone(), ELECTIONS_MAX),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Kept> {
        let lists = [&self.newest, &self.slowest, &self.elections, &self.failovers, &self.commanded];
        self.latest.iter().chain(lists.into_iter().flatten())
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Kept> {
        let OfGroup { newest, latest, slowest, elections, failovers, commanded, .. } = self;
        latest.iter_mut().chain([newest, slowest, elections, failovers, commanded].into_iter().flatten())
    }

    /// The newest write that may be shown now.
    fn current(&self, t: u64) -> Option<&Kept> {
        let last = self.newest.back();
        let is_due = |kept: &&Kept| {
            kept.end().saturating_add(CALM_US) <= t
                && last.is_none_or(|last| last.end().saturating_add(SHOWN_US) <= t)
        };
        self.latest.as_ref().filter(is_due).or(last)
    }
}

fn push(list: &mut VecDeque<Kept>, kept: Kept, max: usize) {
    list.push_back(kept);
    if list.len() > max {
        list.pop_front();
    }
}

impl Lives {
    /// Applies an event. `nodes` and `groups` have applied it already.
    pub(crate) fn apply(&mut self, event: &Event, nodes: &Nodes, groups: &Groups) {
        self.history.push(event);
        let now = Moment { n: event.n, t: event.t };
        match (&event.what, event.g) {
            (What::Asked { client, sequence, attempt, text, .. }, group) => self.asked(Write {
                name: Some(event.at.clone()),
                client: client.clone(),
                sequence: *sequence,
                text: text.clone(),
                key: event.key().unwrap_or_default().to_owned(),
                group,
                begin: now,
                end: now,
                proposals: Vec::new(),
                attempts: (*attempt).max(1),
                outcome: None,
                is_open: true,
                was_queued: false,
                is_commanded: false,
            }),
            (What::Answered { client, sequence, attempts, took_us, outcome, .. }, _) => {
                self.queued(client, *sequence, event.t.saturating_sub(*took_us));
                self.answered(client, *sequence, *attempts, *outcome, now);
            }
            (What::Proposed { requests, .. }, Some(group)) => {
                self.proposed(event.node().unwrap_or_default(), group, requests, now, nodes);
            }
            (What::Wrote { detail }, Some(group)) if detail.kind == MessageKind::Accepted => {
                self.placed(event.node().unwrap_or_default(), group, detail);
            }
            (What::Chosen { s, text }, Some(group)) => {
                self.chosen((event.node().unwrap_or_default(), now), group, (*s, text), nodes);
            }
            (What::Role { role: Role::Leader, b }, Some(group)) => {
                self.elected(event, group, b, nodes, &groups.members(group));
            }
            (What::Command { line, exit: 0, .. }, _) => self.ran(event.t, line),
            (What::Read(read), Some(group)) => self.read(group, read, now),
            (What::Load(load), _) => load.clients.iter().for_each(|client| self.add_own(client)),
            (What::Map(map), _) => {
                self.groups.retain(|id, _| *id == 0 || map.groups.iter().any(|group| group.id == *id));
            }
            _ => {}
        }
        if self.finish_at <= event.t || self.history.ends().is_some_and(|ends| ends >= self.undrawn) {
            self.finish(event.t, nodes, groups);
        }
    }

    fn asked(&mut self, asked: Write) {
        if let Some(write) = self.open.get_mut(&asked.client).filter(|write| write.sequence == asked.sequence)
        {
            write.attempts = write.attempts.max(asked.attempts);
            return;
        }
        if self.open.len() >= OPEN_MAX {
            self.open.pop_first();
        }
        self.add_own(&asked.client);
        self.open.insert(asked.client.clone(), asked);
    }

    fn add_own(&mut self, client: &str) {
        if self.own.len() >= OPEN_MAX {
            self.own.pop_first();
        }
        self.own.insert(client.to_owned());
    }

    /// Moves the beginning of a write to the time of the call. A client that knows no leader makes no attempt,
    /// so the first event of the write may follow the election that it waited for.
    fn queued(&mut self, client: &str, sequence: u64, called: u64) {
        if let Some(write) = self.open.get_mut(client)
            && write.sequence == sequence
            && called.saturating_add(QUEUED_US) <= write.begin.t
        {
            write.begin = self.history.moment(called);
            write.was_queued = true;
        }
    }

    fn answered(&mut self, client: &str, sequence: u64, attempts: u32, outcome: Outcome, now: Moment) {
        if self.open.get(client).is_none_or(|write| write.sequence != sequence) {
            return;
        }
        let Some(write) = self.open.remove(client) else { return };
        let name = write.name.clone().unwrap_or_default();
        if self.exchanges.answered(client, sequence, &name, write.begin, now) {
            return;
        }
        let outcome = Some(outcome);
        let attempts = attempts.max(write.attempts);
        self.ended(Write { end: now, outcome, attempts, is_open: false, ..write });
    }

    fn proposed(&mut self, node: u32, group: u32, requests: &[Request], now: Moment, nodes: &Nodes) {
        let mut own = Vec::new();
        for request in requests {
            self.exchanges.proposed(now, group, request, nodes.sample(node) > 1);
            if self.open.get(&request.client).is_some_and(|write| write.sequence == request.sequence) {
                own.push(request.client.clone());
            }
        }
        // On a busy machine, a proposal may be told after the answer. It still isn't one of another program.
        let is_other = |client: &String| !client.is_empty() && !self.own.contains(client);
        let is_ack = |request: &Request| request.to_step().is_some_and(|step| step.kind == StepKind::Ack);
        let other = requests.iter().find(|request| is_other(&request.client) && !is_ack(request));
        let other = if own.is_empty() { other.cloned() } else { None };
        if self.proposed.len() < GROUPS_MAX || self.proposed.contains_key(&group) {
            self.proposed.insert(group, Proposal { node, n: now.n, t: now.t, own, other });
        }
    }

    /// The leader voted for its newest proposal, so the slot is known.
    fn placed(&mut self, node: u32, group: u32, record: &Detail) {
        let Some(slot) = record.s else { return };
        if self.proposed.get(&group).is_none_or(|proposal| proposal.node != node) {
            return;
        }
        let Some(Proposal { n, t, own, other, .. }) = self.proposed.remove(&group) else { return };
        for client in own {
            if let Some(write) = self.open.get_mut(&client) {
                write.group = Some(group);
                write.proposals.push((n, slot));
            }
        }
        if let Some(request) = other {
            if self.others.len() >= OPEN_MAX {
                // The events of some slots are missing, so these writes never end.
                let oldest = self.others.iter().min_by_key(|(_, placed)| placed.write.begin);
                oldest.map(|(place, _)| *place).and_then(|place| self.others.remove(&place));
            }
            let begin = Moment { n, t };
            let write = Write {
                name: None,
                key: request.to_key(),
                client: request.client,
                sequence: request.sequence,
                text: request.text,
                group: Some(group),
                begin,
                end: begin,
                proposals: vec![(n, slot)],
                attempts: 1,
                outcome: None,
                is_open: false,
                was_queued: false,
                is_commanded: false,
            };
            self.others.insert((group, slot), Placed { leader: node, entry: record.text.clone(), write });
        }
    }

    /// A replica learned that a slot is chosen.
    fn chosen(&mut self, (node, now): (u32, Moment), group: u32, (slot, entry): (u64, &str), nodes: &Nodes) {
        let knows = |placed: &Placed| placed.leader == node || !nodes.runs_now(placed.leader);
        if self.others.get(&(group, slot)).is_some_and(knows)
            && let Some(placed) = self.others.remove(&(group, slot))
            // A later leader may have found no vote for the write, and proposed something else.
            && placed.entry == entry
        {
            self.ended(Write { end: now, ..placed.write });
        }
    }

    /// A command has ended. Its write is the newest one of another program with a key that it names.
    fn ran(&mut self, t: u64, line: &str) {
        let Some(wanted) = Wanted::by(line) else { return };
        if wanted == Wanted::Read {
            self.get_ended = Some(t);
            return;
        }
        let ran = self.command.insert(Ran { t, wanted, line: line.to_owned() });
        self.commanded = None;
        let is_its =
            |write: &&Write| write.end.t >= t.saturating_sub(BEFORE_COMMAND_US) && ran.names(&write.key);
        let found =
            self.groups.iter().filter_map(|(id, lives)| Some((*id, lives.others.iter().rfind(is_its)?)));
        let Some((id, write)) =
            found.max_by_key(|(_, write)| write.end).map(|(id, write)| (id, write.clone()))
        else {
            return;
        };
        self.commanded = Some(id);
        self.undrawn = self.undrawn.min(write.begin.n);
        if let Some(lives) = self.group(id) {
            let kept = Kept::new(Subject::Write(Write { is_commanded: true, ..write }));
            for earlier in lives.all_mut().filter(|earlier| earlier.id() == kept.id()) {
                *earlier = kept.clone();
            }
            push(&mut lives.commanded, kept, COMMANDED_MAX);
        }
    }

    /// The console reports a read only when it has the traces. By then, a later command may have ended.
    fn read(&mut self, group: u32, read: &Read, now: Moment) {
        let t = self.get_ended.unwrap_or(now.t);
        if self.command.as_ref().is_some_and(|ran| ran.t > t) {
            return;
        }
        self.command = Some(Ran { t, wanted: Wanted::Read, line: String::new() });
        self.commanded = Some(group);
        if let Some(lives) = self.group(group) {
            let reading = Reading { read: read.clone(), at: now };
            push(&mut lives.commanded, Kept::new(Subject::Read(reading)), COMMANDED_MAX);
        }
    }

    /// The newest command that leads to a life, unless a fault began after it.
    fn last_command(&self, nodes: &Nodes) -> Option<&Ran> {
        self.command.as_ref().filter(|ran| nodes.fault().is_none_or(|fault| fault.t < ran.t))
    }

    /// The group that the newest command used, unless a fault began after it.
    pub(crate) fn commanded(&self, nodes: &Nodes) -> Option<u32> {
        self.last_command(nodes).and(self.commanded)
    }

    fn ended(&mut self, write: Write) {
        self.undrawn = self.undrawn.min(write.begin.n);
        if let Some(group) = write.group.and_then(|group| self.group(group)) {
            group.ended(write);
        }
    }

    fn group(&mut self, id: u32) -> Option<&mut OfGroup> {
        let is_known = self.groups.len() < GROUPS_MAX || self.groups.contains_key(&id);
        is_known.then(|| self.groups.entry(id).or_default())
    }

    fn elected(&mut self, won: &Event, group: u32, ballot_text: &str, nodes: &Nodes, members: &[u32]) {
        let Some(begin) = election::beginning(won, &self.history, nodes, members) else { return };
        let node = won.node().unwrap_or_default();
        let end = Moment { n: won.n, t: won.t };
        let election = Election { group, node, ballot: ballot_text.to_owned(), begin, end };
        self.undrawn = self.undrawn.min(begin.n);
        if ballot(ballot_text).is_some()
            && let Some(group) = self.group(group)
        {
            push(&mut group.elections, Kept::new(Subject::Election(election)), ELECTIONS_MAX);
        }
    }

    /// Draws the lives for good whose events are complete, or about to be dropped.
    fn finish(&mut self, t: u64, nodes: &Nodes, groups: &Groups) {
        self.finish_at = t.saturating_add(FINAL_US / 6);
        let ends = self.history.ends().unwrap_or(0);
        self.undrawn = u64::MAX;
        for (id, group) in &mut self.groups {
            let scene = Scene { history: &self.history, nodes, members: groups.members(*id) };
            for kept in group.all_mut().filter(|kept| kept.life.is_none()) {
                let (begin, end) = kept.period();
                if begin.n <= ends || end.t.saturating_add(FINAL_US) <= t {
                    kept.life = Some(Arc::new(kept.draw("", &scene)));
                } else {
                    self.undrawn = self.undrawn.min(begin.n);
                }
            }
        }
    }

    /// The longest wait for an answer at the moment: the client, and how long it has been waiting, in µs.
    pub(crate) fn waiting(&self, t: u64) -> Option<(&str, u64)> {
        let oldest = self.open.values().min_by_key(|write| write.begin.t)?;
        Some((oldest.name.as_deref().unwrap_or_default(), t.saturating_sub(oldest.begin.t)))
    }

    /// Returns the chosen life of a group, or of several groups.
    pub(crate) fn choose(
        &self,
        choice: &Choice,
        group: u32,
        now: Moment,
        nodes: &Nodes,
        groups: &Groups,
    ) -> Option<Life> {
        let scene = Scene { history: &self.history, nodes, members: groups.members(group) };
        if let Choice::Id(id) = choice
            && let Some(life) = self.with_id(id, group, now, &scene)
        {
            return Some(life);
        }
        let fault = nodes.fault().filter(|fault| fault.t.saturating_add(FAULT_US) > now.t);
        if let Some(ran) = self.last_command(nodes).filter(|ran| ran.t.saturating_add(COMMAND_US) > now.t)
            && let Some(life) = self.of_command(ran, group, &scene)
        {
            return Some(life);
        }
        if let Some(failover) = fault.and_then(|fault| self.failover(fault.t, group, now)) {
            return Some(failover.draw(FAILOVER, &scene));
        }
        if let Some(fault) = fault
            && let Some(write) = self.slowest_since(fault.t, group, now)
        {
            return Some(write.draw("the slowest write since the last fault", &scene));
        }
        let of_group = self.groups.get(&group);
        let election = of_group.and_then(|lives| lives.elections.back());
        if let Some(election) = election.filter(|kept| kept.end().saturating_add(ELECTION_US) > now.t) {
            return Some(election.draw("the newest election", &scene));
        }
        if let Some(write) = of_group.and_then(|lives| lives.current(now.t)) {
            return Some(write.draw("a recent write", &scene));
        }
        if let Some(election) = election {
            return Some(election.draw("the newest election", &scene));
        }
        let exchange = self.exchanges.newest().next()?;
        Some(exchange.draw(&format!("the newest {}", exchange.kind)))
    }

    fn with_id(&self, id: &str, group: u32, now: Moment, scene: &Scene<'_>) -> Option<Life> {
        let kept = self.groups.get(&group).into_iter().flat_map(OfGroup::all).find(|kept| kept.id() == id);
        if let Some(kept) = kept {
            return Some(kept.draw(CHOSEN, scene));
        }
        if let Some(open) = self.open.values().find(|write| write.id() == id) {
            return Some(Write { end: now, ..open.clone() }.draw(CHOSEN, scene));
        }
        self.exchanges.newest().find(|exchange| exchange.id == id).map(|exchange| exchange.draw(CHOSEN))
    }

    fn of_command(&self, ran: &Ran, group: u32, scene: &Scene<'_>) -> Option<Life> {
        let since = ran.t.saturating_sub(BEFORE_COMMAND_US);
        let why = "what the last command did";
        // The page's clients and other programs run transactions at the same time.
        let is_its = |exchange: &Exchange| {
            exchange.kind == LifeKind::Move
                || (exchange.began().t <= ran.t
                    && ran.names(&exchange.key)
                    && !self.own.iter().any(|client| exchange.is_of(client)))
        };
        let exchange = |kind: LifeKind| {
            let mut newest = self.exchanges.newest().filter(|exchange| exchange.kind == kind);
            let found = newest.find(|exchange| exchange.ended().t >= since && is_its(exchange));
            found.map(|exchange| exchange.draw(why))
        };
        let lives = self.groups.get(&group);
        let written = || {
            let last = lives?.commanded.back().filter(|_| self.commanded == Some(group));
            last.map(|kept| kept.draw(why, scene))
        };
        match ran.wanted {
            Wanted::Write | Wanted::Read => written(),
            Wanted::Transaction => exchange(LifeKind::Transaction).or_else(written),
            Wanted::Move => exchange(LifeKind::Move),
            Wanted::Election => {
                let last = lives?.elections.back().filter(|kept| kept.end() >= since);
                last.map(|kept| kept.draw(why, scene))
            }
        }
    }

    /// The first election since `t`, within a write that waited for it if there is one.
    fn failover(&self, t: u64, group: u32, now: Moment) -> Option<Kept> {
        let lives = self.groups.get(&group)?;
        let election = lives.elections.iter().find(|election| election.end() >= t)?;
        let answered = lives.failovers.iter().find(|write| write.spans(election.end()));
        let open = self.open.values().filter(|write| write.group == Some(group));
        let mut open = open.map(|write| Kept::new(Subject::Write(Write { end: now, ..write.clone() })));
        let write = answered.cloned().or_else(|| open.find(|write| write.spans(election.end())));
        Some(write.unwrap_or_else(|| election.clone()))
    }

    /// The slowest write that was answered since `t`, or the one that has been waiting even longer.
    fn slowest_since(&self, t: u64, group: u32, now: Moment) -> Option<Kept> {
        let of_group = self.groups.get(&group).into_iter().flat_map(|lives| &lives.slowest);
        let slowest = of_group.filter(|kept| kept.end() >= t).max_by_key(|kept| kept.took_us());
        let is_here = |write: &&Write| write.group.is_none_or(|of| of == group);
        let open = self.open.values().filter(is_here).min_by_key(|write| write.begin.t);
        let waited = open.map_or(0, |write| now.t.saturating_sub(write.begin.t));
        if waited >= SLOW_US.max(slowest.map_or(0, Kept::took_us)) {
            return open.map(|write| Kept::new(Subject::Write(Write { end: now, ..write.clone() })));
        }
        slowest.cloned()
    }

    /// The slowest write of each second of the last minute in all groups, oldest first.
    pub(crate) fn slowest(&self, t: u64) -> Vec<Slowest> {
        let mut seconds: BTreeMap<u64, (u32, &Kept)> = BTreeMap::new();
        for (group, lives) in &self.groups {
            let is_recent = |kept: &&Kept| kept.second() + MINUTE_S >= t / SECOND_US;
            for kept in lives.slowest.iter().rev().take_while(is_recent) {
                let slowest = seconds.entry(kept.second()).or_insert((*group, kept));
                if slowest.1.took_us() < kept.took_us() {
                    *slowest = (*group, kept);
                }
            }
        }
        let slowest = seconds.into_iter().map(|(second, (group, kept))| Slowest {
            ago_ms: t.saturating_sub(second * SECOND_US) / 1000,
            group,
            life: kept.name(),
        });
        slowest.collect()
    }

    /// The lives that can be chosen in a group, newest first.
    pub(crate) fn names(&self, group: u32, t: u64) -> Vec<LifeName> {
        let mut listed: Vec<(u64, LifeName)> = Vec::new();
        let mut add = |end: u64, name: LifeName| {
            if listed.iter().all(|(_, other)| other.id != name.id) {
                listed.push((end, name));
            }
        };
        if let Some(lives) = self.groups.get(&group) {
            let mut slowest: Vec<&Kept> =
                lives.slowest.iter().filter(|kept| kept.took_us() >= SLOW_US).collect();
            slowest.sort_by_key(|kept| std::cmp::Reverse(kept.took_us()));
            let slowest = slowest.into_iter().take(LISTED_SPECIAL_MAX);
            let special = slowest.chain(&lives.elections).chain(&lives.failovers).chain(&lives.commanded);
            special.for_each(|kept| add(kept.end(), kept.name()));
        }
        for kind in [LifeKind::Move, LifeKind::Transaction] {
            let newest = self.exchanges.newest().filter(|exchange| exchange.kind == kind);
            for exchange in newest.take(LISTED_SPECIAL_MAX) {
                let id = exchange.id.clone();
                let title = exchange.title.clone();
                let took_us = exchange.took_us();
                add(exchange.ended().t, LifeName { id, title, took_us });
            }
        }
        let lives = self.groups.get(&group);
        let writes =
            lives.into_iter().flat_map(|lives| lives.current(t).into_iter().chain(lives.newest.iter().rev()));
        writes.for_each(|kept| add(kept.end(), kept.name()));
        listed.truncate(LISTED_MAX);
        listed.sort_by_key(|(end, _)| std::cmp::Reverse(*end));
        listed.into_iter().map(|(_, name)| name).collect()
    }
}
