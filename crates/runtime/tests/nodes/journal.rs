//! A simple state machine for tests, and its requests.

use std::collections::VecDeque;

use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence, Slot};
use paxos::rsm::batch::BatchView;
use paxos::rsm::concerns::{
    Description, Duties, Growth, Integrity, Memory, Queries, Replies, RequestSummary, Snapshots, Time, Work,
};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use runtime::api::{Call, ReadConsistency, WriteFlags};

/// A state machine that stores each request once, in order. The reply to a request marked [`HOLD`] is sent
/// only when a later request marked [`RELEASE`] is applied. Until then reads are blocked, and it claims to
/// keep a clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    entries: Vec<u64>,
    time: u64,
    held: VecDeque<u64>,
    /// Number of requests marked [`HOLD`] in the last batch. They don't block a read that was waiting before.
    newly_held: usize,
    due: Vec<u64>,
    /// Number of pages that only make the state larger.
    ballast: u8,
    /// Whether it skips the requests marked [`NEW`], and whether it has skipped one.
    is_old: bool,
    has_skipped: bool,
    node: u32,
}

impl Journal {
    /// An empty journal of a release that reads these formats.
    pub(crate) fn reading(formats: Formats) -> Journal {
        Journal { is_old: formats < Formats::NEWEST, ..Journal::default() }
    }

    /// Sets the node, for requests marked [`DAMAGE`].
    pub(crate) fn on_node(self, node: u32) -> Journal {
        Journal { node, ..self }
    }
}

/// Marks a request whose reply is held back until it is released.
pub(crate) const HOLD: u8 = 1;
/// Marks a request that releases the oldest one that is held back.
pub(crate) const RELEASE: u8 = 2;
/// Marks a request that older releases can't read.
pub(crate) const NEW: u8 = 3;
/// Marks a request whose next byte sets the number of pages of ballast.
pub(crate) const BALLAST: u8 = 4;
/// Marks a request with pairs of bytes: a node, and a number that only this node stores.
pub(crate) const DAMAGE: u8 = 5;
const BALLAST_BYTES: usize = 64 << 10;
/// While this is the last stored number, the leader withholds all replies.
pub(crate) const WITHHOLD: u64 = u64::MAX;

/// A request to store a number. `rest` may begin with a mark.
pub(crate) fn write(number: u64, rest: &[u8]) -> Call<Journal> {
    let request = [&number.to_le_bytes(), rest].concat().into();
    Call::Write { id: id_of(number), request, sent_at: 0, flags: WriteFlags::default() }
}

pub(crate) fn read(consistency: ReadConsistency) -> Call<Journal> {
    Call::Read { query: (), consistency }
}

impl StateMachine for Journal {
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Due = u64;

    fn apply(&mut self, _: Slot, batch: &[u8], replies: &mut Vec<(RequestId, usize)>) {
        let view = BatchView::new(batch).unwrap();
        self.time = self.time.max(view.time.0);
        self.newly_held = 0;
        for request in view {
            let (number, rest) = request.unwrap().split_at(8);
            let number = u64::from_le_bytes(number.try_into().unwrap());
            if self.is_old && rest.first() == Some(&NEW) {
                self.has_skipped = true;
            } else if !self.entries.contains(&number) {
                self.entries.push(number);
            }
            if let [DAMAGE, pairs @ ..] = rest {
                let own = pairs.chunks(2).filter(|pair| u32::from(pair[0]) == self.node);
                self.entries.extend(own.map(|pair| u64::from(pair[1])));
            }
            if let [BALLAST, pages] = rest {
                self.ballast = *pages;
            }
            if rest.first() == Some(&HOLD) {
                self.held.push_back(number);
                self.newly_held += 1;
                self.due.push(number);
                continue;
            }
            if rest.first() == Some(&RELEASE) {
                let released = self.held.pop_front().unwrap();
                replies.push((id_of(released), self.entries.len()));
            }
            replies.push((id_of(number), self.entries.len()));
        }
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.entries.clone()
    }

    fn log_time(&self) -> LogTime {
        LogTime(self.time)
    }

    fn state_hash(&self) -> u128 {
        self.entries
            .iter()
            .chain(&self.held)
            .fold(u128::from(self.time), |h, n| h.wrapping_mul(31).wrapping_add(u128::from(*n)))
    }

    fn state_bytes(&self) -> u64 {
        8 * self.entries.len() as u64 + u64::from(self.ballast) * BALLAST_BYTES as u64
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        let body = codec::encode(&(&self.entries, self.time, &self.held));
        let ballast = (1..=self.ballast).map(|key| Page { key: vec![key], body: vec![0; BALLAST_BYTES] });
        Box::new(std::iter::once(Page { key: vec![0], body }).chain(ballast))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError> {
        let page = pages.next().ok_or(RestoreError("no page".into()))?;
        let (entries, time, held) = codec::decode(&page.body).map_err(|e| RestoreError(e.to_string()))?;
        Ok(Journal { entries, time, held, ballast: pages.count() as u8, ..self })
    }
}

impl Queries for Journal {
    fn is_blocked(&self, (): &(), waits_already: bool) -> bool {
        let ignored = if waits_already { self.newly_held } else { 0 };
        self.held.len() > ignored
    }
}

impl Replies for Journal {
    fn withholds(&self, _: &usize) -> bool {
        self.entries.last() == Some(&WITHHOLD)
    }
}

impl Duties for Journal {
    fn due(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.due)
    }
}

impl Time for Journal {}
impl Growth for Journal {}
impl Work for Journal {}
impl Memory for Journal {
    fn keeps_needed_clone(&self) -> bool {
        !self.held.is_empty()
    }
}

impl Snapshots for Journal {}
impl Integrity for Journal {
    fn trouble(&self) -> Option<String> {
        self.has_skipped.then(|| "an entry can't be read".to_owned())
    }
}

impl Description for Journal {
    fn describe_requests(&self, batch: &[u8], max: usize) -> (Vec<RequestSummary>, usize) {
        let all: Vec<RequestSummary> = BatchView::new(batch)
            .unwrap()
            .map(|request| {
                let number = u64::from_le_bytes(*request.unwrap().first_chunk().unwrap());
                RequestSummary { id: Some(id_of(number)), text: format!("store {number}") }
            })
            .collect();
        (all.iter().take(max).cloned().collect(), all.len().saturating_sub(max))
    }
}

pub(crate) fn id_of(number: u64) -> RequestId {
    RequestId { client: ClientId(7), sequence: Sequence(number) }
}
