//! Divides the operations into rounds. Each round has its own keys, so its history stays short enough to be
//! checked, however long the run takes.
//!
//! The clients of a team share rounds. A round has [`KEYS`] keys, spread over the groups, and [`OPERATIONS`]
//! operations, or fewer if [`UNKNOWN_MAX`] of them had an unknown outcome. Then its team starts the next
//! round. Finished rounds are held for a while, so that their keys are read once more after later faults.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use client::Routing;
use history::{History, Operation, Outcome};
use parking_lot::Mutex;

/// Number of keys in a round.
pub(super) const KEYS: usize = 12;
/// Number of operations in a round.
const OPERATIONS: usize = 300;
/// Maximum number of unknown outcomes in a round. Such an operation may take effect at any time after its
/// call, so many of them make the check expensive.
const UNKNOWN_MAX: usize = 10;
/// Number of clients that share rounds. The cost of the check depends on the number of concurrent operations.
pub(super) const TEAM: u64 = 8;
/// Maximum number of finished rounds of a team that wait for their final read.
const HELD_MAX: usize = 16;
/// Maximum number of names tried to find a key in the wanted group.
const NAMES_MAX: usize = 256;

/// The operations used on a key. Each kind has a third of a round's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKind {
    /// Written, compared, deleted and swapped.
    Register,
    /// Incremented and decremented.
    Counter,
    /// Appended to.
    List,
}

impl KeyKind {
    const ALL: [KeyKind; 3] = [KeyKind::Register, KeyKind::Counter, KeyKind::List];

    pub(super) fn name(self) -> &'static str {
        match self {
            KeyKind::Register => "register",
            KeyKind::Counter => "counter",
            KeyKind::List => "list",
        }
    }

    /// Returns the kind of the key with this number.
    pub(super) fn of(number: usize) -> KeyKind {
        KeyKind::ALL[number % KeyKind::ALL.len()]
    }

    /// Returns the numbers of the keys of this kind.
    pub(super) fn numbers(self) -> impl Iterator<Item = usize> {
        (0..KEYS).filter(move |number| KeyKind::of(*number) == self)
    }
}

/// The keys of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Keys {
    /// The number of the round, from 0.
    pub(super) round: u64,
    /// The names, by key number.
    pub(super) names: Vec<Vec<u8>>,
}

impl Keys {
    /// The beginning of all names, which no other key has.
    pub(super) fn prefix(&self) -> &[u8] {
        let name = &self.names[0];
        &name[..name.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
    }

    /// Chooses names below this prefix. The keys belong to the groups in turn, as far as such names are
    /// found.
    fn new(prefix: &str, round: u64, routing: &Routing) -> Keys {
        let groups: Vec<_> = routing.owners.iter().collect::<BTreeSet<_>>().into_iter().copied().collect();
        let name = |number: usize| {
            let sort = KeyKind::of(number).name();
            let of = |tried: usize| format!("{prefix}{round}/{sort}{number}-{tried}").into_bytes();
            // Each group gets keys of each kind.
            let turn = number / KeyKind::ALL.len() + usize::try_from(round).unwrap_or(0);
            let wanted = (!groups.is_empty()).then(|| groups[turn % groups.len()]);
            let is_there = |name: &Vec<u8>| routing.locate(name).map(|place| place.group) == wanted;
            (0..NAMES_MAX).map(of).find(is_there).unwrap_or_else(|| of(0))
        };
        Keys { round, names: (0..KEYS).map(name).collect() }
    }
}

/// A finished round, or an unfinished one at the end of the run.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) keys: Arc<Keys>,
    pub(super) history: History,
}

struct Open {
    keys: Arc<Keys>,
    called: usize,
    answered: usize,
    unknown: usize,
    history: History,
}

impl Open {
    /// Whether the round accepts no more operations.
    fn is_full(&self) -> bool {
        self.called >= OPERATIONS || self.unknown >= UNKNOWN_MAX
    }
}

/// All rounds of a team.
pub(super) struct Rounds {
    prefix: String,
    routing: Routing,
    inner: Mutex<Inner>,
}

struct Inner {
    /// Number of rounds so far.
    begun: u64,
    /// Rounds that accept operations or have some in flight, newest last.
    open: VecDeque<Open>,
    held: VecDeque<Closed>,
}

impl Rounds {
    /// All keys begin with `prefix`. `routing` determines their groups.
    pub(super) fn new(prefix: String, routing: Routing) -> Rounds {
        let inner = Mutex::new(Inner { begun: 0, open: VecDeque::new(), held: VecDeque::new() });
        let rounds = Rounds { prefix, routing, inner };
        rounds.begin(&mut rounds.inner.lock(), 0);
        rounds
    }

    fn begin(&self, inner: &mut Inner, called: usize) -> Arc<Keys> {
        let keys = Arc::new(Keys::new(&self.prefix, inner.begun, &self.routing));
        inner.begun += 1;
        let history = History::default();
        inner.open.push_back(Open { keys: keys.clone(), called, answered: 0, unknown: 0, history });
        keys
    }

    /// Returns the keys for one more operation, whose result must be passed to [`Rounds::note`].
    pub(super) fn call(&self) -> Arc<Keys> {
        let mut inner = self.inner.lock();
        match inner.open.back_mut() {
            Some(newest) if !newest.is_full() => {
                newest.called += 1;
                newest.keys.clone()
            }
            // The newest round is full, or all rounds are finished.
            _ => self.begin(&mut inner, 1),
        }
    }

    /// Returns the keys currently in use.
    pub(super) fn newest(&self) -> Option<Arc<Keys>> {
        self.inner.lock().open.back().map(|newest| newest.keys.clone())
    }

    /// Records the result of an operation, or `None` if there is nothing to record. Returns a round whose
    /// final read is due.
    pub(super) fn note(&self, keys: &Keys, operation: Option<Operation>) -> Option<Closed> {
        let mut inner = self.inner.lock();
        let at = inner.open.iter().position(|open| open.keys.round == keys.round)?;
        let open = inner.open.get_mut(at)?;
        open.answered += 1;
        open.unknown += usize::from(operation.as_ref().is_some_and(|op| op.outcome == Outcome::Unknown));
        open.history.operations.extend(operation);
        if open.is_full()
            && open.answered == open.called
            && let Some(Open { keys, history, .. }) = inner.open.remove(at)
        {
            inner.held.push_back(Closed { keys, history });
        }
        if inner.held.len() > HELD_MAX { inner.held.pop_front() } else { None }
    }

    /// Takes back a round whose final read failed.
    pub(super) fn hold(&self, closed: Closed) {
        self.inner.lock().held.push_back(closed);
    }

    /// Returns all rounds that still need their final read. No operation may be in flight, and none may start
    /// afterwards.
    pub(super) fn rest(&self) -> Vec<Closed> {
        let mut inner = self.inner.lock();
        let mut rest: Vec<Closed> = inner.held.drain(..).collect();
        let unfinished = inner.open.drain(..).filter(|open| open.answered > 0);
        rest.extend(unfinished.map(|Open { keys, history, .. }| Closed { keys, history }));
        rest
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::GroupId;

    use super::*;

    fn rounds() -> Rounds {
        let owners = (0..64).map(|shard| GroupId(shard % 3 + 1)).collect();
        Rounds::new("check/a/".to_owned(), Routing { shards: 64, owners, ..Routing::default() })
    }

    #[test]
    fn each_sort_has_keys_in_each_group() {
        let rounds = rounds();
        let keys = rounds.call();
        assert_eq!(keys.names.iter().collect::<BTreeSet<_>>().len(), KEYS);
        for sort in KeyKind::ALL {
            let groups: BTreeSet<_> = sort
                .numbers()
                .filter_map(|number| rounds.routing.locate(&keys.names[number]))
                .map(|place| place.group)
                .collect();
            assert_eq!(groups.len(), 3, "{sort:?}");
        }
    }

    #[test]
    fn a_round_is_closed_when_all_of_it_is_answered() {
        let rounds = rounds();
        let calls: Vec<_> = (0..=OPERATIONS).map(|_| rounds.call()).collect();
        assert_eq!((calls[0].round, calls[OPERATIONS - 1].round, calls[OPERATIONS].round), (0, 0, 1));
        assert!(calls[0].names.iter().all(|name| !calls[OPERATIONS].names.contains(name)));
        assert_eq!(rounds.newest().map(|keys| keys.round), Some(1));
        for keys in &calls[..OPERATIONS - 1] {
            assert!(rounds.note(keys, None).is_none());
        }
        assert_eq!(rounds.inner.lock().held.len(), 0);
        assert!(rounds.note(&calls[0], None).is_none());
        assert_eq!(rounds.inner.lock().held.len(), 1);
        rounds.note(&calls[OPERATIONS], None);
        assert_eq!(rounds.rest().len(), 2);
    }

    #[test]
    fn a_round_with_many_unknown_outcomes_is_short() {
        let rounds = rounds();
        let unknown = |at| Operation::unknown(1, at, client::TxnOp::Get { key: b"k".to_vec() });
        let keys: Vec<_> = (0..=UNKNOWN_MAX).map(|_| rounds.call()).collect();
        for (at, keys) in (0..).zip(&keys[1..]) {
            rounds.note(keys, Some(unknown(at)));
        }
        assert_eq!(rounds.call().round, 1);
        assert_eq!(rounds.inner.lock().held.len(), 0, "one is in flight");
        rounds.note(&keys[0], None);
        assert_eq!(rounds.inner.lock().held.len(), 1);
    }

    #[test]
    fn only_so_many_rounds_are_held() {
        let rounds = rounds();
        let mut looked_at = Vec::new();
        let mut names = BTreeSet::new();
        for _ in 0..OPERATIONS * (HELD_MAX + 3) {
            let keys = rounds.call();
            names.extend(keys.names.clone());
            looked_at.extend(rounds.note(&keys, None).map(|closed| closed.keys.round));
        }
        assert_eq!(looked_at, [0, 1, 2]);
        assert_eq!(names.len(), (HELD_MAX + 3) * KEYS, "no key is used by two rounds");
        assert_eq!(rounds.rest().len(), HELD_MAX);
    }
}
