//! Puts the events of several nodes in one order, and numbers them.
//!
//! Each event is held for a short time, so that earlier events of other nodes can come first. Then the merger
//! finds the message that each `got` belongs to, and reports the messages that never arrived.

mod clocks;
mod links;

use std::collections::BTreeMap;

use crate::event::{Event, What, node_id};
use clocks::Clocks;
use links::{Links, Traced};

/// How long an event is held.
pub const HOLD_US: u64 = 50_000;
/// Maximum number of events that are held. Further ones are dropped and counted in a `gap`.
const WAITING_MAX: usize = 200_000;

/// Merges the events of all nodes, and those of the console itself.
///
/// All times are in µs since 1970. An event gets a time that is no earlier than that of the event before it.
#[derive(Clone, Debug)]
pub struct Merger {
    began: u64,
    /// Number of events that were returned.
    numbered: u64,
    /// Number of events that have arrived. It orders events of the same time.
    arrived: u64,
    /// All events up to this time were returned.
    passed: u64,
    waiting: BTreeMap<Place, Waiting>,
    /// Number of events that weren't held, because there were too many.
    dropped: u64,
    sources: BTreeMap<u32, Source>,
    clocks: Clocks,
    /// Whether the nodes run on this machine.
    shares_clock: bool,
    links: Links,
}

/// Time and number of arrival.
type Place = (u64, u64);

#[derive(Clone, Debug)]
struct Waiting {
    at: String,
    group: Option<u32>,
    /// The time by the clock of the node; 0 if the event isn't from the trace of a node.
    unix_us: u64,
    what: What,
}

/// The trace of a node.
#[derive(Clone, Debug, Default)]
struct Source {
    /// Time of its last event. Its events keep their order, even if its clock is set back.
    last: u64,
    /// Its newest gap, if it is still waiting.
    gap: Option<Place>,
}

impl Merger {
    /// Creates a merger. `began_unix_us` is the time that becomes 0.
    pub fn new(began_unix_us: u64) -> Merger {
        Merger {
            began: began_unix_us,
            numbered: 0,
            arrived: 0,
            passed: began_unix_us,
            waiting: BTreeMap::new(),
            dropped: 0,
            sources: BTreeMap::new(),
            clocks: Clocks::default(),
            shares_clock: false,
            links: Links::default(),
        }
    }

    /// Notes that the nodes use the clock of this machine. On a busy machine, delays would otherwise pass for
    /// differences of clocks.
    pub fn share_clock(&mut self) {
        self.shares_clock = true;
    }

    /// Adds an event from the trace of a node. `unix_us` is its time by the clock of the node, or 0 if the
    /// node doesn't tell it. `now_us` is the time of this machine.
    pub fn traced(&mut self, now_us: u64, node: u32, unix_us: u64, group: u32, what: What) {
        let time = match unix_us {
            0 => now_us,
            _ if self.shares_clock => unix_us,
            _ => self.clocks.correct(now_us, node, unix_us),
        };
        let source = self.sources.entry(node).or_default();
        // An event that is late still gets its place, unless later ones have been returned.
        let time = time.max(source.last).min(now_us).max(self.passed);
        source.last = time;
        // These events are about all groups of the node.
        let group = (!matches!(what, What::Gap { .. } | What::Sample { .. })).then_some(group);
        if let What::Gap { events } = what {
            if let Some(waiting) = source.gap.and_then(|place| self.waiting.get_mut(&place))
                && let What::Gap { events: before } = &mut waiting.what
            {
                *before = before.saturating_add(events);
                return;
            }
            source.gap = Some((time, self.arrived + 1));
        }
        self.wait(time, Waiting { at: format!("n{node}"), group, unix_us, what });
    }

    /// Adds an event that the console itself saw: the answer of a node, a request of its clients, or a
    /// command.
    pub fn own(&mut self, now_us: u64, at: &str, group: Option<u32>, what: What) {
        self.wait(now_us.max(self.passed), Waiting { at: at.to_owned(), group, unix_us: 0, what });
    }

    fn wait(&mut self, time: u64, waiting: Waiting) {
        if self.waiting.len() >= WAITING_MAX {
            self.dropped += 1;
            return;
        }
        self.arrived += 1;
        self.waiting.insert((time, self.arrived), waiting);
    }

    /// Returns the events that are old enough to have their final place, in order and with numbers.
    pub fn take(&mut self, now_us: u64) -> Vec<Event> {
        let end = now_us.saturating_sub(HOLD_US).max(self.passed);
        let later = self.waiting.split_off(&(end + 1, 0));
        let due = std::mem::replace(&mut self.waiting, later);
        let mut events = Vec::with_capacity(due.len());
        for ((time, _), waiting) in due {
            events.push(self.number(time, waiting));
        }
        self.passed = end;
        let dropped = std::mem::take(&mut self.dropped);
        if dropped > 0 {
            let what = What::Gap { events: dropped };
            events.push(self.number(end, Waiting { at: "cluster".into(), group: None, unix_us: 0, what }));
        }
        for lost in self.links.lost(end) {
            let what = What::Lost { peer: format!("n{}", lost.to), detail: lost.detail };
            let waiting = Waiting { at: format!("n{}", lost.from), group: lost.group, unix_us: 0, what };
            let event = self.number(end, waiting);
            events.push(Event { cause: Some(lost.n), ..event });
        }
        for (node, ahead_us) in self.clocks.settle() {
            let what = What::Clock { ahead_us };
            events.push(self.number(end, Waiting { at: format!("n{node}"), group: None, unix_us: 0, what }));
        }
        events
    }

    fn number(&mut self, time: u64, waiting: Waiting) -> Event {
        self.numbered += 1;
        let Waiting { at, group, unix_us, what } = waiting;
        let cause = match node_id(&at) {
            Some(node) if unix_us > 0 => {
                let event = Traced { n: self.numbered, time, unix_us, node, group };
                self.links.add(event, &what, &mut self.clocks)
            }
            _ => None,
        };
        Event { n: self.numbered, t: time.saturating_sub(self.began), at, g: group, what, cause }
    }
}

#[cfg(test)]
mod tests;
