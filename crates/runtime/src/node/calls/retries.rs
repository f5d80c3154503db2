//! Recognizes the retries of a write that a leader has queued or proposed. They get the answer of the first attempt,
//! and take no place in the queue or the log.
//!
//! This only saves work. The state machine must still recognize retries (P9), because they may reach another leader.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use paxos::mutants::{self, Mutant};
use xxhash_rust::xxh3::xxh3_128;

/// Maximum number of retries that wait for one write. Clients back off, so only one without any pause reaches it, and
/// would otherwise fill the memory.
const RETRIES_MAX: usize = 64;

/// The hash of a request's bytes, which include its id. Another request under the same id is no retry.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint(u128);

impl Fingerprint {
    pub(super) fn of(request: &[u8]) -> Fingerprint {
        Fingerprint(xxh3_128(request))
    }
}

/// The unanswered writes of a group, each with the callers of its retries.
pub(super) struct Retries<C>(HashMap<Fingerprint, VecDeque<C>>);

/// The kind of a caller's attempt.
pub(super) enum Attempt<C> {
    /// The write is new. [`Retries::finish`] must follow.
    First(C),
    /// The caller now waits for the first attempt. It may have taken the place of an older retry.
    Retry { displaced: Option<C> },
}

impl<C> Default for Retries<C> {
    fn default() -> Self {
        Retries(HashMap::new())
    }
}

impl<C> Retries<C> {
    pub(super) fn begin(&mut self, write: Fingerprint, caller: C) -> Attempt<C> {
        match self.0.entry(write) {
            Entry::Vacant(entry) => {
                entry.insert(VecDeque::new());
                Attempt::First(caller)
            }
            Entry::Occupied(_) if mutants::is_on(Mutant::RetriesReplicated) => Attempt::First(caller),
            Entry::Occupied(entry) => {
                let callers = entry.into_mut();
                let displaced = if callers.len() >= RETRIES_MAX { callers.pop_front() } else { None };
                callers.push_back(caller);
                Attempt::Retry { displaced }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn callers(&self, write: Fingerprint) -> impl Iterator<Item = &C> {
        self.0.get(&write).into_iter().flatten()
    }

    /// Forgets a write, and returns the callers of its retries.
    pub(super) fn finish(&mut self, write: Fingerprint) -> VecDeque<C> {
        self.0.remove(&write).unwrap_or_default()
    }
}
