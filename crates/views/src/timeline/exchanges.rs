//! The lives that take place between groups: moves of shards, and transactions over several groups.
//!
//! Their steps are entries in the logs of the groups. Leaders repeat them until they have an answer, so only
//! the first of several equal steps is shown.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::group::{life, short};
use super::layout::{At, Drawing};
use crate::event::{self, Request};
use crate::nodes::Moment;
use crate::picture::{Life, Mark};
use crate::states::{ArrowKind, Colour, LifeKind, Shape, StepKind as Kind};
use crate::words::{duration, plural, title};

/// Maximum number of moves and transactions that are remembered. The oldest ones are forgotten.
const EXCHANGES_MAX: usize = 200;
/// Maximum number of steps that are remembered of each.
const STEPS_MAX: usize = 40;
/// Maximum number of transactions that were just proposed, and may turn out to concern several groups.
const BEGUN_MAX: usize = 64;

/// The moves and transactions, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Exchanges {
    exchanges: VecDeque<Exchange>,
    begun: VecDeque<Begun>,
}

/// A transaction that its home group has proposed.
#[derive(Clone, Debug)]
struct Begun {
    id: String,
    group: u32,
    at: Moment,
    text: String,
    key: String,
}

/// A move or a transaction.
#[derive(Clone, Debug)]
pub(super) struct Exchange {
    pub(super) id: String,
    pub(super) kind: LifeKind,
    pub(super) title: String,
    /// The first key of a transaction.
    pub(super) key: String,
    /// Number of the transaction's attempt. Its home shard counts the attempts of all transactions.
    attempt: u64,
    /// Number of attempts so far.
    attempts: u64,
    steps: Vec<Step>,
    /// The page's client that asked for it, and when it asked and was answered.
    client: Option<(String, Moment, Moment)>,
    /// Number of chunks of a moving shard.
    chunks: u64,
    /// The shards that a transaction asked, and those that are done.
    asked: BTreeSet<u64>,
    done: BTreeSet<u64>,
    /// The time of the last step.
    ended: Moment,
    is_over: bool,
    /// Whether steps may be missing in `steps`.
    is_partial: bool,
}

/// An entry in the log of a group.
#[derive(Clone, Debug)]
struct Step {
    at: Moment,
    group: u32,
    /// The group whose message led to it.
    from: Option<u32>,
    shard: u64,
    kind: Kind,
    text: String,
}

/// The name of a group's row.
fn name(group: u32) -> String {
    if group == 0 { "shardmaster".to_owned() } else { format!("g{group}") }
}

impl Exchanges {
    /// Takes a request that a leader proposed.
    /// With `is_sample`, the trace of the leader doesn't have all requests.
    pub(super) fn proposed(&mut self, at: Moment, group: u32, request: &Request, is_sample: bool) {
        let Some(step) = request.to_step() else { return };
        let exchange = match step.kind {
            Kind::Begin => {
                let id = format!("{}#{}", short(&request.client), request.sequence);
                self.begun.push_back(Begun { id, group, at, text: request.text.clone(), key: step.key });
                self.begun.drain(..self.begun.len().saturating_sub(BEGUN_MAX));
                None
            }
            Kind::Prepare => self.txn(at, group, &step, format!("locks {}", plural(step.keys, "key"))),
            Kind::Vote => self.txn(at, group, &step, format!("shard {} agrees", step.shard)),
            Kind::Refuse => self.txn(at, group, &step, format!("shard {} refuses", step.shard)),
            Kind::Expire => self.txn(at, group, &step, "gives up".to_owned()),
            Kind::Commit => self.txn(at, group, &step, format!("writes {}", plural(step.keys, "key"))),
            Kind::Abort => self.txn(at, group, &step, "unlocks".to_owned()),
            Kind::Done => self.txn(at, group, &step, "done".to_owned()),
            _ => self.handoff(at, group, step),
        };
        if let Some(exchange) = exchange {
            exchange.is_partial |= is_sample;
        }
    }

    /// Takes a step of a transaction, with its caption.
    fn txn(&mut self, at: Moment, group: u32, step: &event::Step, text: String) -> Option<&mut Exchange> {
        let event::Step { kind, name: id, shard, attempt, .. } = step.clone();
        let begun = self.begun.iter().find(|begun| begun.id == id).cloned();
        let exchange = self.exchange(format!("t-{}", id.replace('#', "-")), LifeKind::Transaction, || {
            begun.as_ref().map_or_else(|| format!("txn {id}"), |begun| title(&begun.text).to_owned())
        });
        if let Some(begun) = &begun {
            exchange.key.clone_from(&begun.key);
        }
        if attempt > exchange.attempt {
            exchange.attempt = attempt;
            exchange.attempts += 1;
            exchange.steps.clear();
            exchange.asked.clear();
            exchange.done.clear();
            let first = begun.into_iter().map(|Begun { group, at, .. }| Step {
                at,
                group,
                from: None,
                shard: 0,
                kind: Kind::Begin,
                text: "begins".to_owned(),
            });
            exchange.steps.extend(first);
        } else if attempt < exchange.attempt {
            return None;
        }
        // Participants answer the home group, which proposed the transaction.
        let home = exchange.steps.iter().find(|step| step.kind == Kind::Begin).map(|step| step.group);
        let participant = exchange
            .steps
            .iter()
            .find(|step| step.kind == Kind::Prepare && step.shard == shard)
            .map(|s| s.group);
        let from = match kind {
            Kind::Prepare | Kind::Commit | Kind::Abort => home,
            _ => participant,
        };
        exchange.asked.extend((kind == Kind::Prepare).then_some(shard));
        exchange.done.extend((kind == Kind::Done).then_some(shard));
        exchange.is_over = !exchange.done.is_empty() && exchange.done.len() >= exchange.asked.len();
        exchange.add(Step { at, group, from: from.filter(|from| *from != group), shard, kind, text });
        Some(exchange)
    }

    /// Takes a step of a move, from the log of the shardmaster or of a group.
    fn handoff(&mut self, at: Moment, group: u32, step: event::Step) -> Option<&mut Exchange> {
        let event::Step { kind, shard, attempt: epoch, .. } = step;
        let words = match kind {
            Kind::Stage => "prepares a copy",
            Kind::Start => "notes changes",
            Kind::Chunk => "receives data",
            Kind::LastChunk => "serves it",
            Kind::Freeze => "stops serving",
            Kind::Moved => "notes the new owner",
            Kind::Release => "deletes its copy",
            Kind::Released => "done",
            _ => return None,
        };
        let exchange =
            self.exchange(format!("m-{shard}-{epoch}"), LifeKind::Move, || format!("move of shard {shard}"));
        let place = |kind| exchange.steps.iter().find(|step| step.kind == kind).map(|step| step.group);
        let source = place(Kind::Start);
        let from = match kind {
            Kind::Stage | Kind::Release => Some(0),
            Kind::Start | Kind::Freeze | Kind::Moved => place(Kind::Stage).or_else(|| place(Kind::Chunk)),
            _ => source,
        };
        exchange.chunks += u64::from(matches!(kind, Kind::Chunk | Kind::LastChunk));
        let text = words.to_owned();
        exchange.is_over |= kind == Kind::Released;
        exchange.add(Step { at, group, from: from.filter(|from| *from != group), shard, kind, text });
        Some(exchange)
    }

    fn exchange(&mut self, id: String, kind: LifeKind, title: impl FnOnce() -> String) -> &mut Exchange {
        let index = self.exchanges.iter().rposition(|exchange| exchange.id == id).unwrap_or_else(|| {
            self.exchanges.drain(..(self.exchanges.len() + 1).saturating_sub(EXCHANGES_MAX));
            let new = Exchange {
                id,
                kind,
                title: title(),
                key: String::new(),
                attempt: 0,
                attempts: 0,
                steps: Vec::new(),
                client: None,
                chunks: 0,
                asked: BTreeSet::new(),
                done: BTreeSet::new(),
                ended: Moment::default(),
                is_over: false,
                is_partial: false,
            };
            self.exchanges.push_back(new);
            self.exchanges.len() - 1
        });
        &mut self.exchanges[index]
    }

    /// The page's client got the answer to a transaction. Returns whether it concerned several groups.
    pub(super) fn answered(
        &mut self,
        client: &str,
        sequence: u64,
        name: &str,
        asked: Moment,
        now: Moment,
    ) -> bool {
        let id = format!("t-{}-{sequence}", short(client));
        let exchange = self.exchanges.iter_mut().rev().find(|exchange| exchange.id == id);
        let is_known = exchange.is_some();
        if let Some(exchange) = exchange {
            exchange.client = Some((name.to_owned(), asked, now));
            exchange.ended = exchange.ended.max(now);
        }
        is_known
    }

    /// The moves and transactions, newest first.
    pub(super) fn newest(&self) -> impl Iterator<Item = &Exchange> {
        self.exchanges.iter().rev().filter(|exchange| exchange.steps.len() > 1)
    }
}

impl Exchange {
    fn add(&mut self, step: Step) {
        let is_same =
            |other: &Step| (&other.kind, other.group, other.shard) == (&step.kind, step.group, step.shard);
        let earlier = self.steps.iter().position(is_same);
        // A copy is frozen only when little is left. Earlier requests slow down writes.
        if earlier.is_some() && step.kind != Kind::Freeze {
            return;
        }
        self.ended = self.ended.max(step.at);
        match earlier {
            Some(earlier) => self.steps[earlier] = step,
            None if self.steps.len() < STEPS_MAX => self.steps.push(step),
            None => self.is_partial = true,
        }
        self.steps.sort_by_key(|step| step.at);
    }

    pub(super) fn began(&self) -> Moment {
        let asked = self.client.as_ref().map(|(_, asked, _)| *asked);
        asked.into_iter().chain(self.steps.first().map(|step| step.at)).min().unwrap_or_default()
    }

    pub(super) fn ended(&self) -> Moment {
        self.ended
    }

    /// Whether it is a transaction of the client with this id.
    pub(super) fn is_of(&self, client: &str) -> bool {
        self.id.starts_with(&format!("t-{}-", short(client)))
    }

    pub(super) fn took_us(&self) -> u64 {
        self.ended().t.saturating_sub(self.began().t)
    }

    fn describe(&self) -> String {
        let groups = |kind| self.steps.iter().find(|step| step.kind == kind).map(|step| step.group);
        let state = match (self.is_partial, self.is_over) {
            (true, _) => ", some steps aren't shown",
            (false, true) => "",
            (false, false) => ", not over yet",
        };
        let took = duration(self.took_us()) + state;
        match (groups(Kind::Start), groups(Kind::Stage).or_else(|| groups(Kind::LastChunk))) {
            (Some(from), Some(to)) if self.kind == LifeKind::Move => {
                format!(
                    "the {} from group {from} to group {to}: {took}, {}",
                    self.title,
                    plural(self.chunks, "chunk")
                )
            }
            _ if self.kind == LifeKind::Move => format!("the {}: {took}", self.title),
            _ if self.attempts > 1 => {
                format!("{}: {took}, {} attempts", self.title, self.attempts)
            }
            _ => format!("{}: {took}", self.title),
        }
    }

    /// Draws it, with groups as rows.
    pub(super) fn draw(&self, why: &str) -> Life {
        let mut groups: Vec<u32> =
            self.steps.iter().flat_map(|step| step.from.into_iter().chain([step.group])).collect();
        groups.sort_unstable();
        groups.dedup();
        // The last vote decides.
        let decides =
            |step: &Step| step.kind == Kind::Vote && self.steps.iter().any(|s| s.kind == Kind::Commit);
        let decision = self.steps.iter().rposition(decides);
        // Other clients have no events. But the home group answers them as soon as it has decided.
        let begin = self.steps.first().filter(|step| step.kind == Kind::Begin);
        let client =
            self.client.clone().or_else(|| Some(("client".to_owned(), begin?.at, self.steps[decision?].at)));
        let names = client.iter().map(|(name, ..)| name.clone());
        let rows: Vec<String> = names.chain(groups.iter().map(|group| name(*group))).collect();
        let first = rows.len() - groups.len();
        let row = |group: u32| first + groups.iter().position(|known| *known == group).unwrap_or(0);
        let mut drawing = Drawing::default();
        let mut decided = None;
        let mut last: BTreeMap<u32, At> = BTreeMap::new();
        for (index, step) in self.steps.iter().enumerate() {
            let to = row(step.group);
            let at = drawing.at(step.at, 1, to);
            let is_decision = Some(index) == decision;
            let is_final = is_decision || step.kind == Kind::LastChunk;
            let text = if is_decision { "all agree: commits".to_owned() } else { step.text.clone() };
            let shape = if is_final { Shape::Chosen } else { Shape::Dot };
            let colour = Colour::Group;
            drawing.mark(at, Mark { row: to, shape, colour, text: text.clone(), ..Mark::default() });
            if let Some(from) = step.from {
                // The log of the sender may not show what led to the message.
                let before = Moment { n: step.at.n, t: step.at.t };
                let sent = *last.entry(from).or_insert_with(|| drawing.at(before, 0, row(from)));
                drawing.arrow((sent, row(from)), (Some(at), to), ArrowKind::Accept, text);
            }
            last.insert(step.group, at);
            if is_decision {
                decided = Some((at, to));
            }
        }
        if let Some((_, asked, answered)) = &client {
            let text = self.title.clone();
            let from = drawing.at(*asked, 0, 0);
            let ask = Mark {
                row: 0,
                shape: Shape::Dot,
                colour: Colour::Client,
                text: text.clone(),
                ..Mark::default()
            };
            drawing.mark(from, ask);
            if let Some(step) = self.steps.first() {
                let to = drawing.at(step.at, 1, row(step.group));
                drawing.arrow((from, 0), (Some(to), row(step.group)), ArrowKind::Client, text);
            }
            let end = drawing.at(*answered, 2, 0);
            let answer = Mark {
                row: 0,
                shape: Shape::Answer,
                colour: Colour::Good,
                text: "answer".to_owned(),
                ..Mark::default()
            };
            drawing.mark(end, answer);
            if let Some((at, to)) = decided {
                drawing.arrow((at, to), (Some(end), 0), ArrowKind::Client, "answer".to_owned());
            }
        }
        life(self.id.clone(), self.kind, why, self.describe(), rows, drawing.place())
    }
}
