//! Searches for a valid order of the operations in one part.
//!
//! The search moves from *point* to point. A point consists of the operations that are done, and the state.
//! The *due* operation is the one that was answered first among those that aren't done. Only operations that
//! were called before that answer may be next. If none of them fits, the search goes back one step and
//! remembers the point as a dead end.
//!
//! These rules keep the search short:
//! - Only operations that share a key with the due operation, directly or through others, are candidates. The
//!   others can wait until it is done.
//! - If an operation only reads and its result fits the state, it is next, without alternatives.
//! - An operation can't be next if it leaves a waiting operation with needs ([`super::need`]) that no other
//!   operation can meet.
//! - Operations that write what the due operation needs are tried first.
//! - Operations with an unknown outcome are used as late as possible. Those that bring the state closest to
//!   the needs of the due operation come first, then those that were called first. A point is a dead end if
//!   the same point with fewer of them was one.
//! - In a [guided](Search::guided) search, a key that is only appended to must agree with its longest read, however
//!   late that read is.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::need::Need;
use super::op::Op;
use super::part::Part;
use super::spec::State;

/// The lifetimes that [`Search::guess`] tries after an unlimited one. Short ones are quick, but more often miss the order.
const LIFETIMES: [usize; 5] = [4, 8, 16, 32, 64];

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// There is a valid order.
    Ordered,
    /// There is no valid order.
    Stuck,
    /// The search reached its step limit.
    Undecided,
    /// The search reached the point at which it had to stop.
    Stopped,
}

/// A point as three 64-bit hashes: of the done operations with a known outcome, of the state, and of the done
/// operations with an unknown outcome.
pub(super) type Point = (u64, u64, u64);

/// The points at which the orders passed a boundary in time, that is, at which all operations answered before
/// it were done for the first time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crossing {
    Never,
    At(Point),
    AtMany,
}

/// An operation in the current order, with the positions to restore when it is taken back.
#[derive(Clone, Copy, Debug)]
struct Frame {
    op: Option<usize>,
    mark: usize,
    due_before: usize,
    visible_before: usize,
    choices_before: usize,
}

/// A search over one part.
#[derive(Clone, Debug)]
pub(super) struct Search<'p, 'a> {
    part: &'p Part<'a>,
    /// The operations that must be done, sorted by the time of their answers.
    by_return: Vec<usize>,
    /// For each operation, those that must be done before it. Usually, only an operation with an unknown outcome has one:
    /// the previous one that made the same request.
    predecessors: Vec<Vec<usize>>,
    /// For keys that only grow, the longest value that an operation needs. Empty unless the search is guided.
    guides: HashMap<usize, &'a [u8]>,
    /// Number of answers after its call within which an operation with an unknown outcome may take effect.
    lifetime: usize,
    state: State,
    done: Vec<bool>,
    /// The operations that aren't done, in the order of their calls: a doubly linked list. Its head is the
    /// last entry.
    next: Vec<usize>,
    previous: Vec<usize>,
    done_hash: u64,
    /// The operations with an unknown outcome that were used, ascending.
    used: Vec<usize>,
    used_hash: u64,
    /// Index of the due operation in `by_return`.
    due: usize,
    /// Operations below this number were checked for needs that can't be met.
    visible: usize,
    frames: Vec<Frame>,
    /// The candidates of all frames. The next one to try is the last.
    choices: Vec<(usize, bool)>,
    failed: HashMap<(u64, u64), Vec<Box<[usize]>>>,
    steps: u64,
    steps_max: u64,
    furthest: usize,
    crossings: Vec<Crossing>,
    stop: Option<(usize, Point)>,
}

/// The result of entering a point.
enum Entered {
    Ended(End),
    Dead,
    Open,
}

fn name(op: usize) -> u64 {
    crate::prng::Prng::new(op as u64).draw()
}

impl<'p, 'a> Search<'p, 'a> {
    pub(super) fn new(part: &'p Part<'a>, steps_max: u64) -> Search<'p, 'a> {
        let count = part.ops.len();
        let mut by_return: Vec<usize> = (0..count).filter(|op| part.ops[*op].returned.is_some()).collect();
        by_return.sort_by_key(|op| part.ops[*op].returned);
        let mut lost = HashMap::new();
        let twin = |(number, op): (usize, &'p Op<'a>)| match op.returned {
            Some(_) => None,
            None => lost.insert(&op.operation.txn, number),
        };
        Search {
            part,
            crossings: vec![Crossing::Never; by_return.len() + 1],
            by_return,
            predecessors: part.ops.iter().enumerate().map(twin).map(Vec::from_iter).collect(),
            guides: HashMap::new(),
            lifetime: usize::MAX,
            state: State::new(part.initial.clone()),
            done: vec![false; count],
            next: (0..=count).map(|op| if op == count { 0 } else { op + 1 }).collect(),
            previous: (0..=count).map(|op| if op == 0 { count } else { op - 1 }).collect(),
            done_hash: 0,
            used: Vec::new(),
            used_hash: 0,
            due: 0,
            visible: 0,
            frames: Vec::new(),
            choices: Vec::new(),
            failed: HashMap::new(),
            steps: 0,
            steps_max,
            furthest: 0,
            stop: None,
        }
    }

    /// Creates a search that takes the order of appends from later reads. Otherwise it may try all orders of those with an
    /// unknown outcome. It can get stuck long before a wrong read, so it doesn't tell where a violation is.
    pub(super) fn guided(part: &'p Part<'a>, steps_max: u64) -> Search<'p, 'a> {
        let mut guides = HashMap::new();
        for (key, need) in part.ops.iter().flat_map(|op| &op.needs) {
            if let Need::Is(Some(value)) = *need
                && part.grows[*key]
                && guides.get(key).is_none_or(|known: &&[u8]| known.len() < value.len())
            {
                guides.insert(*key, value);
            }
        }
        Search { guides, ..Search::new(part, steps_max) }
    }

    /// Returns a search that has found an order, and subtracts all steps from `steps_left`. `None` proves nothing.
    ///
    /// Unknown transfers can explain a balance in many ways, and a search tries each subset of them. But most take effect
    /// soon or never, so if the usual search takes too long, further ones leave the older operations out.
    pub(super) fn guess(part: &'p Part<'a>, steps_left: &mut u64) -> Option<Search<'p, 'a>> {
        for lifetime in [usize::MAX].into_iter().chain(LIFETIMES) {
            // Without a limit on the lifetime, a search usually ends soon or not at all.
            let steps_max = if lifetime == usize::MAX { *steps_left / 8 } else { *steps_left / 2 };
            let mut search = Search { lifetime, ..Search::guided(part, steps_max) };
            let end = search.run();
            *steps_left -= search.steps;
            match end {
                End::Ordered => return Some(search),
                End::Stuck if lifetime == usize::MAX => break,
                End::Stuck | End::Undecided | End::Stopped => {}
            }
        }
        None
    }

    /// Creates a search that uses only these writes, and keeps their order on each key. If it gets stuck, there may be
    /// another valid order.
    pub(super) fn with_writes(part: &'p Part<'a>, writes: &[usize], steps_max: u64) -> Search<'p, 'a> {
        // A write that isn't in the list waits for itself.
        let waits = |(number, op): (usize, &Op<'_>)| if op.observes() { Vec::new() } else { vec![number] };
        let mut predecessors: Vec<Vec<usize>> = part.ops.iter().enumerate().map(waits).collect();
        let mut last_writes = vec![None; part.keys.len()];
        for number in writes {
            let op = &part.ops[*number];
            predecessors[*number] =
                op.reads.iter().chain(&op.writes).filter_map(|key| last_writes[*key]).collect();
            op.writes.iter().for_each(|key| last_writes[*key] = Some(*number));
        }
        Search { predecessors, ..Search::new(part, steps_max) }
    }

    /// Creates a search over the same part that stops at a point which another search has reached.
    pub(super) fn until(part: &'p Part<'a>, boundary: usize, point: Point) -> Search<'p, 'a> {
        Search { stop: Some((boundary, point)), ..Search::new(part, u64::MAX) }
    }

    pub(super) fn is_guided(&self) -> bool {
        !self.guides.is_empty()
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    /// After a search that found an order: its operations.
    pub(super) fn order(&self) -> impl Iterator<Item = usize> {
        self.frames.iter().filter_map(|frame| frame.op)
    }

    /// After a search that found no order: the operation that no order got past. It was never done, or it
    /// always made another operation impossible.
    pub(super) fn stuck_at(&self) -> &'p Op<'a> {
        &self.part.ops[self.by_return[self.furthest]]
    }

    /// The last boundary before `time` that all orders passed at the same point. Operations that were
    /// answered before it needn't be examined again.
    pub(super) fn bottleneck(&self, time: u64) -> (usize, Point) {
        let before = |boundary: usize| match boundary {
            0 => true,
            _ => self.part.ops[self.by_return[boundary - 1]].returned < Some(time),
        };
        let found = (0..=self.furthest).rev().filter(|boundary| before(*boundary));
        let mut single = found.filter_map(|boundary| match self.crossings[boundary] {
            Crossing::At(point) => Some((boundary, point)),
            Crossing::Never | Crossing::AtMany => None,
        });
        single.next().unwrap_or((0, (0, State::new(self.part.initial.clone()).hash(), 0)))
    }

    pub(super) fn values(&self) -> &[Option<Vec<u8>>] {
        self.state.values()
    }

    pub(super) fn is_done(&self, op: usize) -> bool {
        self.done[op]
    }

    pub(super) fn run(&mut self) -> End {
        let root = Frame { op: None, mark: 0, due_before: 0, visible_before: 0, choices_before: 0 };
        self.frames.push(root);
        let mut entered = self.enter(true);
        loop {
            match entered {
                Entered::Ended(end) => return end,
                Entered::Dead => self.leave(),
                Entered::Open => {}
            }
            let Some(frame) = self.frames.last() else { return End::Stuck };
            entered = if self.choices.len() > frame.choices_before {
                if self.steps >= self.steps_max {
                    return End::Undecided;
                }
                match self.choices.pop() {
                    Some((op, held)) if self.put_next(op, held) => self.enter(false),
                    _ => Entered::Open,
                }
            } else {
                self.remember_failure();
                Entered::Dead
            };
        }
    }

    fn point(&self) -> Point {
        (self.done_hash, self.state.hash(), self.used_hash)
    }

    fn enter(&mut self, first: bool) -> Entered {
        let before = self.due;
        while self.by_return.get(self.due).is_some_and(|op| self.done[*op]) {
            self.due += 1;
        }
        self.furthest = self.furthest.max(self.due);
        let point = self.point();
        for boundary in if first { 0 } else { before + 1 }..=self.due {
            if self.stop == Some((boundary, point)) {
                return Entered::Ended(End::Stopped);
            }
            let crossing = &mut self.crossings[boundary];
            *crossing = match *crossing {
                Crossing::Never => Crossing::At(point),
                Crossing::At(other) if other == point => *crossing,
                Crossing::At(_) | Crossing::AtMany => Crossing::AtMany,
            };
        }
        if self.due == self.by_return.len() {
            return Entered::Ended(End::Ordered);
        }
        if self.has_failed() || !self.can_all_be_fulfilled() {
            return Entered::Dead;
        }
        self.choose();
        Entered::Open
    }

    fn leave(&mut self) {
        let Some(frame) = self.frames.pop() else { return };
        self.choices.truncate(frame.choices_before);
        self.due = frame.due_before;
        self.visible = frame.visible_before;
        if let Some(op) = frame.op {
            self.take_back(op, frame.mark);
        }
    }

    /// Puts an operation next, if its result fits the state and the needs of the other operations can still
    /// be met.
    fn put_next(&mut self, op: usize, held: bool) -> bool {
        let mark = self.state.mark();
        let this = &self.part.ops[op];
        if !self.state.run(this, held) {
            return false;
        }
        if this.returned.is_none() && self.state.changed_since(mark).is_empty() {
            return false;
        }
        if !self.follows_guides(mark) {
            self.state.back_to(mark);
            return false;
        }
        self.steps += 1;
        self.done[op] = true;
        self.unlink(op);
        match this.returned {
            Some(_) => self.done_hash ^= name(op),
            None => {
                self.used_hash ^= name(op);
                let at = self.used.partition_point(|other| *other < op);
                self.used.insert(at, op);
            }
        }
        if !self.leaves_what_is_needed(mark) {
            self.take_back(op, mark);
            return false;
        }
        self.frames.push(Frame {
            op: Some(op),
            mark,
            due_before: self.due,
            visible_before: self.visible,
            choices_before: self.choices.len(),
        });
        true
    }

    fn take_back(&mut self, op: usize, mark: usize) {
        self.state.back_to(mark);
        self.done[op] = false;
        self.relink(op);
        if self.part.ops[op].returned.is_some() {
            self.done_hash ^= name(op);
        } else {
            self.used_hash ^= name(op);
            self.used.retain(|other| *other != op);
        }
    }

    fn unlink(&mut self, op: usize) {
        let previous = self.previous[op];
        let next = self.next[op];
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    /// Restores a list entry. Entries are restored in reverse order, so the neighbours are the same as
    /// before.
    fn relink(&mut self, op: usize) {
        let previous = self.previous[op];
        let next = self.next[op];
        self.next[previous] = op;
        self.previous[next] = op;
    }

    /// The operations that aren't done and were called no later than `called_by`.
    fn waiting(&self, called_by: u64) -> impl Iterator<Item = usize> + '_ {
        let head = self.part.ops.len();
        let follow = move |op: &usize| Some(self.next[*op]);
        std::iter::successors(Some(self.next[head]), follow)
            .take_while(move |op| *op != head && self.part.ops[*op].operation.invoked <= called_by)
    }

    /// The latest time at which the next operation may have been called.
    fn horizon(&self) -> u64 {
        self.by_return.get(self.due).and_then(|op| self.part.ops[*op].returned).unwrap_or(u64::MAX)
    }

    // -------------------------------------------------------------------------------------------- dead ends

    fn has_failed(&self) -> bool {
        let failed = self.failed.get(&(self.done_hash, self.state.hash()));
        let is_used = |op: &usize| self.used.binary_search(op).is_ok();
        failed.is_some_and(|sets| sets.iter().any(|set| set.iter().all(is_used)))
    }

    fn remember_failure(&mut self) {
        let sets = self.failed.entry((self.done_hash, self.state.hash())).or_default();
        sets.push(self.used.clone().into());
    }

    /// Whether the value of the key meets the need of an operation, or another operation can still write such
    /// a value.
    fn can_be_fulfilled(&self, op: usize, key: usize, need: Need<'_>) -> bool {
        let before = self.part.ops[op].returned.unwrap_or(u64::MAX);
        let value = self.state.value(key);
        if self.part.grows[key] && !need.may_hold_once_grown(value) {
            return false;
        }
        need.holds(value)
            || self.waiting(before).any(|other| {
                let makes = &self.part.ops[other].makes;
                let at = makes.binary_search_by_key(&key, |(key, _)| *key);
                other != op && at.is_ok_and(|at| need.may_hold(makes[at].1))
            })
    }

    /// Whether each value that has changed since the mark is a prefix of its guide, or continues it.
    fn follows_guides(&self, mark: usize) -> bool {
        self.state.changed_since(mark).iter().all(|(key, _)| {
            let value = self.state.value(*key).unwrap_or_default();
            self.guides.get(key).is_none_or(|guide| guide.starts_with(value) || value.starts_with(guide))
        })
    }

    /// Checks the needs of the operations that have just become candidates.
    fn can_all_be_fulfilled(&mut self) -> bool {
        let horizon = self.horizon();
        while let Some(op) = self.part.ops.get(self.visible).filter(|op| op.operation.invoked <= horizon) {
            let number = self.visible;
            if !self.done[number]
                && !op.needs.iter().all(|(key, need)| self.can_be_fulfilled(number, *key, *need))
            {
                return false;
            }
            self.visible += 1;
        }
        true
    }

    /// Checks the needs of the candidates that the last change may have affected.
    fn leaves_what_is_needed(&self, mark: usize) -> bool {
        let horizon = self.horizon();
        self.state.changed_since(mark).iter().all(|(key, old)| {
            self.waiting(horizon).all(|op| {
                let needs = &self.part.ops[op].needs;
                let first = needs.partition_point(|(needed, _)| needed < key);
                let of_key = needs[first..].iter().take_while(|(needed, _)| needed == key);
                let grows = self.part.grows[*key];
                of_key.clone().all(|(_, need)| {
                    if need.holds(old.as_deref()) {
                        self.can_be_fulfilled(op, *key, *need)
                    } else {
                        !grows || need.may_hold_once_grown(self.state.value(*key))
                    }
                })
            })
        })
    }

    // -------------------------------------------------------------------------------------------- candidates

    fn choose(&mut self) {
        let waiting: Vec<usize> = self.waiting(self.horizon()).collect();
        for op in &waiting {
            let this = &self.part.ops[*op];
            if this.observes() {
                let fits = this.ways().into_iter().find(|held| self.state.run(this, *held));
                if let Some(held) = fits {
                    return self.choices.push((*op, held));
                }
            }
        }
        let due = self.by_return[self.due];
        let mut near = self.near(due, &waiting);
        self.rank(due, &mut near);
        let mut ranked = Vec::new();
        for (op, rank) in near {
            let this = &self.part.ops[op];
            let is_pending = |earlier: &usize| !self.done[*earlier] && !self.has_expired(*earlier);
            if self.has_expired(op) || self.predecessors[op].iter().any(is_pending) {
                continue;
            }
            for held in this.ways() {
                // Sorted by the time of the answer; those without an answer by how well they prepare the due
                // operation.
                let order = match this.returned {
                    Some(at) => (at, 0),
                    None => (u64::MAX, self.left_after(op, held, due)),
                };
                ranked.push((rank, order, op, held));
            }
        }
        ranked.sort_unstable_by_key(|(rank, order, op, held)| Reverse((*rank, *order, *op, !held)));
        self.choices.extend(ranked.into_iter().map(|(.., op, held)| (op, held)));
    }

    fn has_expired(&self, op: usize) -> bool {
        let Some(oldest) = self.due.checked_sub(self.lifetime) else { return false };
        let ops = &self.part.ops;
        ops[op].returned.is_none() && Some(ops[op].operation.invoked) < ops[self.by_return[oldest]].returned
    }

    /// The distance between the state after this operation and the needs of the due operation.
    fn left_after(&mut self, op: usize, held: bool, due: usize) -> u64 {
        let mark = self.state.mark();
        if !self.state.run(&self.part.ops[op], held) {
            return u64::MAX;
        }
        let needs = &self.part.ops[due].needs;
        let left = needs.iter().map(|(key, need)| need.distance(self.state.value(*key)));
        let left = left.fold(0, u64::saturating_add);
        self.state.back_to(mark);
        left
    }

    /// The operations whose order relative to the due one can matter, all with the last rank.
    fn near(&self, due: usize, waiting: &[usize]) -> Vec<(usize, usize)> {
        let ops = &self.part.ops;
        if self.part.keys.len() == 1 {
            return waiting.iter().map(|op| (*op, usize::MAX)).collect();
        }
        let mut read = vec![false; self.part.keys.len()];
        let mut written = vec![false; self.part.keys.len()];
        let mut near = vec![(due, usize::MAX)];
        let mut far: Vec<usize> = waiting.iter().copied().filter(|op| *op != due).collect();
        let mut visited = 0;
        while visited < near.len() {
            for (op, _) in &near[visited..] {
                for key in &ops[*op].reads {
                    read[*key] = true;
                }
                for key in &ops[*op].writes {
                    written[*key] = true;
                }
            }
            visited = near.len();
            far.retain(|op| {
                let is_near = ops[*op].reads.iter().any(|key| written[*key])
                    || ops[*op].writes.iter().any(|key| read[*key] || written[*key]);
                near.extend(is_near.then_some((*op, usize::MAX)));
                !is_near
            });
        }
        near
    }

    /// Ranks operations by their distance from the due one. Each rank writes keys that the previous rank
    /// needs.
    fn rank(&self, due: usize, near: &mut [(usize, usize)]) {
        let mut front = BTreeSet::from([due]);
        let mut rank = 0;
        while !front.is_empty() {
            for (_, known) in near.iter_mut().filter(|(op, _)| front.contains(op)) {
                *known = rank;
            }
            rank += 1;
            let unmet: Vec<(usize, Need<'_>)> = front
                .iter()
                .flat_map(|op| &self.part.ops[*op].needs)
                .filter(|(key, need)| !need.holds(self.state.value(*key)))
                .copied()
                .collect();
            let helps = |op: usize| {
                let writes = &self.part.ops[op].writes;
                unmet.iter().any(|(key, _)| writes.binary_search(key).is_ok())
            };
            front = near
                .iter()
                .filter(|(op, known)| *known == usize::MAX && helps(*op))
                .map(|(op, _)| *op)
                .collect();
        }
    }
}
