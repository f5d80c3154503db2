//! Reads keys and ranges of any groups at one moment, without the log (P7).
//!
//! 1. The reader asks each group for its part. If there is only one part, and no lock is in it, that is the result.
//! 2. When *all* parts have arrived, it asks each group whether its part has changed. If none has, all parts were current
//!    between the two rounds.
//!
//! Comparing the data of the two rounds wouldn't do. A transaction that renames a key from one group to the other, and a
//! second one that renames it back, could make both rounds miss the key.
//!
//! Steady writes can make every attempt fail. The caller then needs locks: it sends keys through the log as a
//! transaction, and reads a range from a [pin](crate::pins).
//!
//! A [`Reader`] is one attempt, and does no I/O. `drive` sends its queries through the caller's [`Groups`].

mod drive;
mod page;
mod paged;

use std::collections::BTreeMap;

use base::ids::GroupId;
use base::mutants::{self, Mutant};

use crate::ids::ShardId;
use crate::key::shard_of;
use crate::query::{
    Answer, ChangeQuery, KeyState, KeysAnswer, PageEnd, PageOptions, Query, RangeAnswer, RangeQuery, Source,
    Subject, Values,
};
use crate::range::KeyRange;

pub use drive::{Groups, RangeRead, transact};
pub use page::Page;

/// The revisions of shards at the moment of a scan's first page.
pub type Revisions = BTreeMap<ShardId, u64>;

/// The keys and ranges of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Request {
    /// The keys whose states are needed.
    pub keys: Vec<Vec<u8>>,
    /// Number of keys at the beginning of `keys` whose values are needed, too.
    pub values: usize,
    /// Whether the deadlines of the keys matter.
    pub needs_deadlines: bool,
    /// The ranges, each with its page. Those without one are counted.
    pub ranges: Vec<(KeyRange, Option<PageOptions>)>,
    /// The parts of the result that must be of one moment.
    pub isolation: Isolation,
}

/// The parts of a read that must be of one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// Everything. A page must reach its limit or the end of its range.
    #[default]
    Whole,
    /// Everything, but a page may end early.
    Page,
    /// Like `Page`, and nothing may have changed since an earlier read found these revisions, or since this read if they
    /// are empty. So a scan of a quiet range needs no pin. A TTL may be from a later moment.
    Since(Revisions),
    /// Only the part of each group, and not even that for a count beside transactions.
    Group,
}

impl Isolation {
    fn continues_read(&self) -> bool {
        matches!(self, Isolation::Since(first) if !first.is_empty())
    }
}

/// The reason why an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// A group doesn't serve one of its shards.
    Moved,
    /// Something has changed or is locked. Another attempt may succeed.
    Contended,
    /// No attempt can succeed: the result is too large, or has deadlines in several groups. Those change without a trace.
    NeedsLocks,
    /// An answer doesn't fit its query.
    Unexpected,
}

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Found {
    /// The state of each key, or `None` if it is absent.
    pub states: Vec<Option<KeyState>>,
    /// The page or the count of each range.
    pub pages: Vec<Page>,
    /// The revisions that a later read may pass in [`Isolation::Since`], if this one did.
    pub revisions: Revisions,
}

/// One attempt of a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reader {
    request: Request,
    parts: Vec<Part>,
    needs_second_round: bool,
    /// The result, once the first round has ended.
    found: Option<Found>,
}

/// The keys of one group, or its shards of one range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Part {
    group: GroupId,
    /// For keys, the shard of each.
    shards: Vec<ShardId>,
    target: Target,
    /// Whether its query of the present round is answered.
    is_answered: bool,
    states: Vec<Option<KeyState>>,
    /// For keys, it has only the revisions and the flag for locks.
    answer: RangeAnswer,
}

/// Positions in the lists of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Target {
    Keys(Vec<usize>),
    Range(usize),
}

impl Reader {
    /// Begins an attempt. `owners` has the group of each shard, if it is known.
    ///
    /// # Errors
    /// [`Failure::Moved`] for an unknown group, or [`Failure::NeedsLocks`].
    pub fn new(request: Request, owners: &[Option<GroupId>]) -> Result<Reader, Failure> {
        let parts = split(&request, owners).ok_or(Failure::Moved)?;
        let needs_second_round = match request.isolation {
            Isolation::Whole | Isolation::Page => parts.len() > 1 && !mutants::is_on(Mutant::OneRound),
            Isolation::Since(_) => true,
            Isolation::Group => false,
        };
        let needs_ttls = request.ranges.iter().any(|(_, page)| page.is_some_and(|page| page.with_ttls));
        let may_have_later_ttls = matches!(request.isolation, Isolation::Since(_));
        if needs_second_round && (request.needs_deadlines || needs_ttls) && !may_have_later_ttls {
            return Err(Failure::NeedsLocks);
        }
        let found = parts.is_empty().then(Found::default);
        Ok(Reader { request, parts, needs_second_round, found })
    }

    /// The unanswered queries of the present round, each with its number and its group. They may be sent again.
    pub fn queries(&self) -> Vec<(usize, GroupId, Query)> {
        let open = self.parts.iter().enumerate().filter(|(_, part)| !part.is_answered);
        let query = |part| match &self.found {
            None => self.first_query(part),
            Some(found) => self.second_query(part, found),
        };
        open.map(|(number, part)| (number, part.group, query(part))).collect()
    }

    /// The result of the first round, once it has ended. It isn't confirmed until no queries are left.
    pub fn found(&self) -> Option<&Found> {
        self.found.as_ref()
    }

    /// The result, if no queries are left.
    pub fn finish(self) -> Option<Found> {
        self.found.filter(|_| self.parts.iter().all(|part| part.is_answered))
    }

    /// Handles the answer to a query of the present round.
    ///
    /// # Errors
    /// The reason why the attempt is over.
    pub fn on_answer(&mut self, number: usize, answer: Answer) -> Result<(), Failure> {
        let is_second_round = self.found.is_some();
        let part = &mut self.parts[number];
        match (answer, &part.target) {
            (Answer::WrongGroup { .. } | Answer::Awaiting { .. }, _) => return Err(Failure::Moved),
            (Answer::Changed(true), _) => return Err(Failure::Contended),
            (Answer::Changed(false), _) if is_second_round => {}
            _ if is_second_round => return Err(Failure::Unexpected),
            (Answer::Keys(answer), Target::Keys(_)) => part.take_keys(answer)?,
            (Answer::Range(answer), Target::Range(_)) => part.answer = answer,
            (answer, Target::Range(at)) => {
                let is_paged =
                    self.request.isolation == Isolation::Group && self.request.ranges[*at].1.is_some();
                part.answer = paged::answer_of(answer).filter(|_| is_paged).ok_or(Failure::Unexpected)?;
            }
            (_, Target::Keys(_)) => return Err(Failure::Unexpected),
        }
        if self.needs_second_round && part.answer.revisions.len() != part.shards.len() {
            return Err(Failure::Unexpected);
        }
        part.is_answered = true;
        // The second round must begin after the whole first one, so that a moment lies between them.
        if !is_second_round && self.parts.iter().all(|part| part.is_answered) {
            self.end_first_round()?;
        }
        Ok(())
    }

    fn first_query(&self, part: &Part) -> Query {
        let shards = part.shards.clone();
        match &part.target {
            Target::Keys(indexes) => {
                let keys =
                    shards.into_iter().zip(indexes.iter().map(|at| self.request.keys[*at].clone())).collect();
                let values = match indexes.partition_point(|at| *at < self.request.values) {
                    all if all == indexes.len() && !self.needs_second_round => return Query::Keys(keys),
                    all if all == indexes.len() => Values::Included,
                    0 => Values::Omitted,
                    some => Values::First(some as u32),
                };
                Query::KeysAndRevisions(keys, values)
            }
            Target::Range(at) => {
                let (range, page) = self.request.ranges[*at].clone();
                if self.request.isolation == Isolation::Group
                    && let Some(scan) = page.and_then(|page| paged::query_of(&shards, &range, page))
                {
                    return scan;
                }
                let source = if self.needs_second_round {
                    Source::ShardsWithRevisions(shards)
                } else {
                    Source::Shards(shards)
                };
                Query::Range(Box::new(RangeQuery { source, range, page }))
            }
        }
    }

    fn second_query(&self, part: &Part, found: &Found) -> Query {
        let subject = match &part.target {
            Target::Keys(indexes) => {
                Subject::Keys(indexes.iter().map(|at| self.request.keys[*at].clone()).collect())
            }
            Target::Range(at) => match &self.request.ranges[*at] {
                (_, Some(_)) => Subject::Pairs(found.pages[*at].covered.clone()),
                // This count is later than the revisions, so it would hide a key that was added in between.
                (range, None) if self.request.isolation.continues_read() => Subject::Pairs(range.clone()),
                (range, None) => Subject::Count(range.clone(), part.answer.count),
            },
        };
        let first =
            |(shard, own): (ShardId, u64)| (shard, found.revisions.get(&shard).copied().unwrap_or(own));
        Query::Changed(Box::new(ChangeQuery { revisions: part.revisions().map(first).collect(), subject }))
    }

    /// Joins the parts, and begins the second round if there is one.
    fn end_first_round(&mut self) -> Result<(), Failure> {
        let Reader { request, parts, needs_second_round, .. } = self;
        let mut states = vec![None; request.keys.len()];
        let mut answers = vec![Vec::new(); request.ranges.len()];
        let is_locked = parts.iter().any(|part| part.answer.is_locked);
        for part in parts.iter_mut() {
            part.is_answered = !*needs_second_round;
            match &part.target {
                Target::Keys(indexes) => {
                    for (at, state) in indexes.iter().zip(part.states.drain(..)) {
                        states[*at] = state;
                    }
                }
                Target::Range(at) => {
                    let RangeAnswer { ref mut entries, end, count, .. } = part.answer;
                    answers[*at].push(RangeAnswer {
                        entries: std::mem::take(entries),
                        end,
                        count,
                        ..RangeAnswer::default()
                    });
                }
            }
        }
        let merged = request.ranges.iter().zip(answers);
        let pages: Vec<Page> =
            merged.map(|((range, page), answers)| Page::merge(range, *page, answers)).collect();
        if request.isolation == Isolation::Whole {
            match pages.iter().filter(|page| !page.has_reached_limit).map(|page| page.end).max() {
                Some(PageEnd::Full) => return Err(Failure::NeedsLocks),
                Some(PageEnd::Lock) => return Err(Failure::Contended),
                Some(PageEnd::Range) | None => {}
            }
        }
        if is_locked && !*needs_second_round && request.isolation != Isolation::Group {
            return Err(Failure::Contended);
        }
        let revisions = match &request.isolation {
            Isolation::Since(first) if first.is_empty() => earliest_revisions(parts),
            Isolation::Since(first) => first.clone(),
            Isolation::Whole | Isolation::Page | Isolation::Group => Revisions::new(),
        };
        self.found = Some(Found { states, pages, revisions });
        Ok(())
    }
}

impl Part {
    fn new(group: GroupId, shards: Vec<ShardId>, target: Target) -> Part {
        Part { group, shards, target, is_answered: false, states: Vec::new(), answer: RangeAnswer::default() }
    }

    fn revisions(&self) -> impl Iterator<Item = (ShardId, u64)> {
        self.shards.iter().copied().zip(self.answer.revisions.iter().copied())
    }

    fn take_keys(&mut self, answer: KeysAnswer) -> Result<(), Failure> {
        let (states, is_atomic, revisions) = match answer {
            KeysAnswer::Found { states, is_atomic } => (states, is_atomic, Vec::new()),
            KeysAnswer::WithRevisions { states, is_atomic, revisions } => (states, is_atomic, revisions),
            KeysAnswer::Contended => return Err(Failure::Contended),
            KeysAnswer::TooLarge => return Err(Failure::NeedsLocks),
        };
        if states.len() != self.shards.len() {
            return Err(Failure::Unexpected);
        }
        self.states = states;
        self.answer = RangeAnswer { is_locked: !is_atomic, revisions, ..RangeAnswer::default() };
        Ok(())
    }
}

/// The lowest revision of each shard. Several parts may have read the same shard at different times.
fn earliest_revisions(parts: &[Part]) -> Revisions {
    let mut revisions = Revisions::new();
    for (shard, revision) in parts.iter().flat_map(Part::revisions) {
        let earliest = revisions.entry(shard).or_insert(revision);
        *earliest = revision.min(*earliest);
    }
    revisions
}

/// Divides a request into parts. `None` if a group is unknown.
fn split(request: &Request, owners: &[Option<GroupId>]) -> Option<Vec<Part>> {
    let shards = u16::try_from(owners.len()).ok().filter(|shards| *shards > 0)?;
    let owner = |shard: ShardId| owners[usize::from(shard.0)];
    let mut of_keys: BTreeMap<GroupId, (Vec<ShardId>, Vec<usize>)> = BTreeMap::new();
    for (at, key) in request.keys.iter().enumerate() {
        let shard = shard_of(key, shards);
        of_keys.entry(owner(shard)?).or_default().extend([(shard, at)]);
    }
    let mut parts: Vec<Part> = of_keys
        .into_iter()
        .map(|(group, (shards, indexes))| Part::new(group, shards, Target::Keys(indexes)))
        .collect();
    for (at, (range, _)) in request.ranges.iter().enumerate() {
        let mut by_group: BTreeMap<GroupId, Vec<ShardId>> = BTreeMap::new();
        for shard in range.shards(shards) {
            by_group.entry(owner(shard)?).or_default().push(shard);
        }
        parts.extend(by_group.into_iter().map(|(group, shards)| Part::new(group, shards, Target::Range(at))));
    }
    Some(parts)
}
