//! The client whose results are checked. Its reads are the shipped [`Reader`]. The steps between them follow
//! `kvserver::clients::unary::pins` and `client::run`, which need I/O.
//!
//! It keeps all states that the plain map has had during its read. Its result must show one of them.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::{Op, Request as LogRequest};
use kvstore::query::{Answer, Entry, KeyState, PageOptions, PinAnswer, RangeAnswer};
use kvstore::range::{KeyRange, Order};
use kvstore::reader::{Found, Isolation, Page, Request, Revisions};
use kvstore::txn::{Compare, Condition, Relation, Txn, TxnOp};

use super::bounds::{Bounds, OBSERVER, Observer, PIN, SHARDS, Shape, key, range, request};
use crate::bugs::Bug;
use crate::groups::GROUPS;
use crate::steps::Checked;

/// The property that the observer checks at the end of each read.
pub const MOMENT: &str = "P7: a read, a count or a pin shows one moment that existed during it";

/// The value of each key that exists.
pub(super) type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// The progress of the observer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    pub(super) stage: Stage,
    /// The states of the plain map that the result may show. Empty before the first query.
    pub(super) moments: BTreeSet<Values>,
}

/// The next step of the observer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// It does its first read, or asks for the pin.
    First,
    /// It reads the next page of this range at the moment of the first one. Without a range, it counts all keys.
    NextPage(Option<KeyRange>, Revisions),
    /// It reads the pin. Each group that has answered has its number of shards and its page here.
    Pinned([Option<(u16, RangeAnswer)>; GROUPS]),
    /// The function reads its key.
    Get(Seen),
    /// The function has returned, and the observer sends the commit.
    Commit(Seen),
    /// A read or the pin has shown a moment. The flag says whether the plain map has changed meanwhile.
    Shown { has_overlapped: bool },
    /// A read has failed, or the pin lacks a shard.
    Failed,
}

/// The reads of a function.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Seen {
    scanned: Vec<Entry>,
    /// The key that it has read after the scan, with its value and version.
    got: Option<(Vec<u8>, Option<KeyState>)>,
}

impl Progress {
    pub(super) fn new() -> Progress {
        Progress { stage: Stage::First, moments: BTreeSet::new() }
    }

    /// Notes the state of the plain map at the first query.
    pub(super) fn begin(&mut self, values: &Values) {
        if self.stage == Stage::First {
            self.moments.insert(values.clone());
        }
    }

    /// Whether the result may still show a later state of the plain map. Later pages and a pin may not.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::First | Stage::Get(_)) && !self.moments.is_empty()
    }

    /// The read that it does now, if any.
    pub(super) fn read(&self, bounds: &Bounds) -> Option<Request> {
        let of_range =
            |range, page, isolation| Request { ranges: vec![(range, page)], isolation, ..Request::default() };
        let whole = |page| of_range(range(), page, Isolation::Whole);
        let one_pair = page_of(Order::Ascending, 1);
        Some(match (&self.stage, bounds.observer) {
            (Stage::First, Observer::Read(Shape::Pairs) | Observer::Run { .. }) => {
                whole(page_of(Order::Ascending, u64::MAX))
            }
            (Stage::First, Observer::Read(Shape::First(order))) => whole(page_of(order, 1)),
            (Stage::First, Observer::Read(Shape::Count)) => whole(None),
            (Stage::First, Observer::Read(Shape::Keys)) => {
                Request { keys: vec![key('a'), key('b')], values: 2, ..Request::default() }
            }
            (Stage::First, Observer::Pages) => {
                of_range(range(), one_pair, Isolation::Since(Revisions::new()))
            }
            (Stage::NextPage(rest, revisions), _) => {
                let isolation = Isolation::Since(revisions.clone());
                of_range(rest.clone().unwrap_or_else(range), rest.as_ref().and(one_pair), isolation)
            }
            (Stage::Get(seen), Observer::Run { gets: Some(name), .. }) => {
                let keys = [key(name)].into_iter().chain(seen.scanned.iter().map(|entry| entry.key.clone()));
                Request { keys: keys.collect(), values: 1, ..whole(None) }
            }
            _ => return None,
        })
    }

    /// The request that it may send to the log now, for the first time or again.
    pub(super) fn log_request(&self, bounds: &Bounds) -> Option<LogRequest> {
        let txn = match (&self.stage, bounds.observer) {
            (_, Observer::Pin) => Txn::pin(range(), PIN),
            (Stage::Commit(seen), Observer::Run { appends, .. }) => seen.commit(appends, bounds.bug),
            _ => return None,
        };
        Some(request(OBSERVER, Op::Txn(Box::new(txn))))
    }

    /// Checks the result of its present read, and goes on to the next stage.
    pub(super) fn on_found(&mut self, bounds: &Bounds, request: &Request, found: Found) -> Checked<()> {
        let has_overlapped = self.moments.len() > 1;
        if let Stage::Get(seen) = &self.stage {
            let seen = seen.clone();
            return self.on_get(bounds, seen, request, &found);
        }
        self.keep_moments(|values| shows(values, request, &found))?;
        let is_count = request.ranges.iter().all(|(_, page)| page.is_none());
        let page = found.pages.into_iter().next().unwrap_or_default();
        let seen = Seen { scanned: page.entries, got: None };
        self.enter(match bounds.observer {
            Observer::Pages if !is_count => Stage::NextPage(page.rest, found.revisions),
            Observer::Run { gets: Some(_), .. } => Stage::Get(seen),
            Observer::Run { gets: None, .. } => Stage::Commit(seen),
            Observer::Read(_) | Observer::Pages | Observer::Pin => Stage::Shown { has_overlapped },
        });
        Ok(())
    }

    /// The function gets its key only if the same read confirms the scan.
    fn on_get(&mut self, bounds: &Bounds, mut seen: Seen, request: &Request, found: &Found) -> Checked<()> {
        let versions = found.states[1..].iter().map(|state| state.as_ref().map(|state| state.version));
        let is_confirmed = versions.eq(seen.scanned.iter().map(|entry| Some(entry.version)))
            && found.pages[0].count == seen.scanned.len() as u64;
        if !is_confirmed && bounds.bug != Some(Bug::EarlierReadsUnchecked) {
            self.enter(Stage::Failed);
            return Ok(());
        }
        seen.got = Some((request.keys[0].clone(), found.states[0].clone()));
        self.keep_moments(|values| seen.is_current(values))?;
        self.enter(Stage::Commit(seen));
        Ok(())
    }

    /// Takes a group's part of the pin. It accepts the pin if all shards have it.
    pub(super) fn on_pin(&mut self, at: usize, answer: &Answer) -> Checked<()> {
        let Stage::Pinned(parts) = &mut self.stage else { return Ok(()) };
        parts[at] = Some(match answer {
            Answer::Pin(PinAnswer::Found { answer, shards, .. }) => (*shards, answer.clone()),
            _ => (0, RangeAnswer::default()),
        });
        let Some((shards, answers)) = parts.iter().cloned().collect::<Option<(Vec<_>, Vec<_>)>>() else {
            return Ok(());
        };
        if shards.iter().sum::<u16>() != SHARDS {
            self.enter(Stage::Failed);
            return Ok(());
        }
        let has_overlapped = self.moments.len() > 1;
        let page = Page::merge(&range(), page_of(Order::Ascending, u64::MAX), answers);
        self.keep_moments(|values| has_pairs(values, &range(), &page.entries))?;
        self.enter(Stage::Shown { has_overlapped });
        Ok(())
    }

    /// Goes on to a stage. States that differ only in moments that no longer matter become one.
    pub(super) fn enter(&mut self, stage: Stage) {
        if matches!(stage, Stage::Commit(_) | Stage::Shown { .. } | Stage::Failed) {
            self.moments.clear();
        }
        self.stage = stage;
    }

    fn keep_moments(&mut self, is_shown: impl Fn(&Values) -> bool) -> Checked<()> {
        self.moments.retain(is_shown);
        if self.moments.is_empty() { Err(MOMENT.into()) } else { Ok(()) }
    }
}

impl Seen {
    /// Whether the function would read the same from these values.
    pub(super) fn is_current(&self, values: &Values) -> bool {
        has_pairs(values, &range(), &self.scanned)
            && self.got.iter().all(|(key, state)| values.get(key) == state.as_ref().map(|state| &state.value))
    }

    fn commit(&self, appends: char, bug: Option<Bug>) -> Txn {
        let scanned = self.scanned.iter().map(|entry| (&entry.key, entry.version));
        let got = self.got.iter().map(|(key, state)| (key, state.as_ref().map_or(0, |state| state.version)));
        let compare = |(key, version): (&Vec<u8>, u64)| Compare {
            key: key.clone(),
            condition: Condition::Version(Relation::Equal, version),
        };
        let then = vec![TxnOp::Append { key: key(appends), value: b"+".to_vec() }];
        let mut txn = Txn { compares: scanned.chain(got).map(compare).collect(), then, ..Txn::default() };
        if bug != Some(Bug::CountNotCompared) {
            txn.add_count(range(), self.scanned.len() as u64);
        }
        txn
    }
}

#[expect(clippy::unnecessary_wraps, reason = "requests and queries take an option")]
pub(super) fn page_of(order: Order, limit: u64) -> Option<PageOptions> {
    Some(PageOptions { limit, order, keys_only: false, with_ttls: false })
}

/// Whether the result of a read is right for these values.
fn shows(values: &Values, request: &Request, found: &Found) -> bool {
    let mut keys = request.keys.iter().zip(&found.states);
    let mut ranges = request.ranges.iter().zip(&found.pages);
    keys.all(|(key, state)| values.get(key) == state.as_ref().map(|state| &state.value))
        && ranges.all(|((range, options), page)| match options {
            // No model reads more than one pair in descending order.
            Some(_) => {
                has_pairs(values, if page.rest.is_some() { &page.covered } else { range }, &page.entries)
            }
            None => values.keys().filter(|key| range.contains(key)).count() as u64 == page.count,
        })
}

fn has_pairs(values: &Values, range: &KeyRange, entries: &[Entry]) -> bool {
    values
        .iter()
        .filter(|(key, _)| range.contains(key))
        .eq(entries.iter().map(|entry| (&entry.key, &entry.value)))
}
