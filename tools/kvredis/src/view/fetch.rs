//! Fetches the keys of a view. The values that commands only delete or count stay in the store, unless they are few.
//!
//! A script names its keys one by one, and thousands of queries would take too long. So after the first ones, the view *assumes*
//! that further keys are absent, and the round checks them all at its end. A script that adds jobs is then done. One that
//! deletes cached items has taken a wrong path, but has named their keys. The next round fetches them in advance.

use std::time::Duration;

use bytes::Bytes;
use client::{Deadline, KeyState};
use redis_layout::keys::PageKey;
use tokio::time::Instant;

use super::{Value, View};
use crate::abort::Abort;
use crate::dates;
use crate::limits::KEYS_MAX;
use crate::predictor::Prediction;
use crate::reader::Reader;
use crate::user::User;

/// Number of keys that are read with their values in any case. A later command often needs them.
pub(crate) const FEW_KEYS: usize = 16;
/// Size of the fetched values from which on no further ones are fetched on a guess.
pub(super) const GUESSED_BYTES_MAX: usize = 16 << 20;
/// Number of fetches after which a view assumes that keys are absent. Tests reach it with small scripts.
const FETCHES_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// The version and the deadline of a key. Every change of the key changes one of them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(super) version: u64,
    pub(super) deadline: Option<Deadline>,
}

impl Stamp {
    pub(super) fn of(state: Option<&KeyState>) -> Stamp {
        state.map(|state| Stamp { version: state.version, deadline: state.deadline }).unwrap_or_default()
    }

    /// An overdue key gets the stamp of an absent one.
    pub(crate) async fn read<K: AsRef<[u8]> + Sync>(user: &User, keys: &[K]) -> Result<Vec<Stamp>, Abort> {
        let mut reader = Reader::new(user, keys).with_dates();
        reader.wants_values = false;
        let mut stamps = Vec::with_capacity(keys.len());
        while let Some(part) = reader.next().await? {
            let states = part.states.iter().enumerate();
            stamps
                .extend(states.map(|(at, state)| Stamp::of(state.as_ref().filter(|_| !part.is_overdue(at)))));
        }
        Ok(stamps)
    }
}

pub(super) struct Fetched {
    pub(super) content: Content,
    /// The time to live, and when the gateway received it.
    pub(super) ttl: Option<(Duration, Instant)>,
    /// The date at which it expires, in ms since 1970, if a record has it.
    pub(super) date: Option<i64>,
    /// That in the store, even if the key is overdue.
    pub(super) stamp: Stamp,
    pub(super) source: Source,
    pub(super) observed: Observed,
}

pub(super) enum Source {
    Read {
        /// That of the key's shard, if it is known.
        revision: Option<u64>,
    },
    /// The stamp and the time to live of an existing key are unknown.
    Predicted(Prediction),
}

pub(super) enum Content {
    Absent,
    /// The store still has the key, but its date has passed.
    Overdue,
    /// The key exists, but its value wasn't fetched.
    Skipped,
    Present(Value),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Observed {
    pub(super) presence: bool,
    pub(super) value: bool,
    pub(super) deadline: bool,
}

impl Fetched {
    pub(super) fn exists(&self) -> bool {
        !matches!(self.content, Content::Absent | Content::Overdue)
    }

    pub(super) fn is_overdue(&self) -> bool {
        matches!(self.content, Content::Overdue)
    }

    /// The stamp that `WATCH` compares.
    pub(super) fn visible_stamp(&self) -> Stamp {
        if self.is_overdue() { Stamp::default() } else { self.stamp }
    }

    pub(super) fn is_predicted(&self) -> bool {
        matches!(self.source, Source::Predicted(_))
    }

    /// The value that a commit must compare in place of the version.
    pub(super) fn compared_value(&self) -> Option<&Bytes> {
        let Source::Predicted(prediction) = &self.source else { return None };
        prediction.value.as_ref().filter(|_| self.observed.value)
    }

    /// Whether a later read agrees. For a predicted key, it must include the value.
    pub(super) fn matches(&self, state: Option<&KeyState>, is_overdue: bool) -> bool {
        match &self.source {
            Source::Read { .. } => self.stamp == Stamp::of(state),
            Source::Predicted(prediction) => {
                !is_overdue && prediction.value.as_deref() == state.map(|state| &state.value[..])
            }
        }
    }
}

impl View {
    /// Fetches the `needed` keys with their values, and the `guessed` ones with values until these are too large.
    pub(crate) async fn fetch(&mut self, needed: Vec<Vec<u8>>, guessed: Vec<Vec<u8>>) -> Result<(), Abort> {
        self.fetch_within(needed, guessed, GUESSED_BYTES_MAX).await
    }

    /// Fetches keys whose values aren't needed.
    pub(crate) async fn fetch_presence(&mut self, keys: Vec<Vec<u8>>) -> Result<(), Abort> {
        let guessed_bytes_max = if keys.len() <= FEW_KEYS { GUESSED_BYTES_MAX } else { 0 };
        self.fetch_within(Vec::new(), keys, guessed_bytes_max).await
    }

    async fn fetch_within(
        &mut self,
        mut keys: Vec<Vec<u8>>,
        mut guessed: Vec<Vec<u8>>,
        guessed_bytes_max: usize,
    ) -> Result<(), Abort> {
        // A command that needs no new key needs the time to live of a predicted one.
        let needs_ttl = keys.iter().all(|key| self.fetched.contains_key(key));
        let is_incomplete =
            |it: &Fetched| matches!(it.content, Content::Skipped) || (needs_ttl && it.is_predicted());
        keys.retain(|key| self.fetched.get(key).is_none_or(is_incomplete));
        keys.sort_unstable();
        keys.dedup();
        guessed.retain(|key| !self.fetched.contains_key(key) && keys.binary_search(key).is_err());
        guessed.sort_unstable();
        guessed.dedup();
        let guesses = guessed.len();
        keys.append(&mut guessed);
        if keys.is_empty() {
            return Ok(());
        }
        if self.fetched.len() + keys.iter().filter(|key| !self.fetched.contains_key(*key)).count() > KEYS_MAX
        {
            return Err(Abort::too_many_keys());
        }
        let are_new = keys.iter().all(|key| !self.fetched.contains_key(key));
        if are_new && self.predict(&keys) {
            return self.check_size();
        }
        if self.may_assume && self.fetches >= FETCHES_MAX && keys.len() <= FEW_KEYS && are_new {
            return self.assume_absent(keys);
        }
        self.fetches += 1;
        let user = self.user.clone();
        let is_first = self.fetched.is_empty();
        let mut reader = Reader::new(&user, &keys).with(self.consistency()).with_dates();
        loop {
            reader.wants_values = reader.unread() > guesses || self.fetched_bytes < guessed_bytes_max;
            let Some(mut part) = reader.next().await? else { break };
            self.is_time_outdated |= self.time.is_some() && part.states.iter().any(Option::is_some);
            for (at, (key, state)) in part.keys.iter().zip(std::mem::take(&mut part.states)).enumerate() {
                if (part.has_values || state.is_none()) && PageKey::of_collection(key).is_none() {
                    let visible = state.as_ref().filter(|_| !part.is_overdue(at));
                    self.teach_read(key, visible.map(|state| &state.value[..]));
                }
                self.store(key, state, part.date(at), part.revisions.get(at).copied(), part.has_values)?;
            }
            self.check_size()?;
        }
        self.is_atomic = reader.is_atomic && is_first;
        Ok(())
    }

    fn assume_absent(&mut self, keys: Vec<Vec<u8>>) -> Result<(), Abort> {
        self.is_atomic = false;
        for key in keys {
            self.store(&key, None, None, None, true)?;
            self.assumed.push(key);
        }
        self.check_size()
    }

    pub(crate) fn has_assumed(&self) -> bool {
        !self.assumed.is_empty()
    }

    /// Fails with a conflict unless all keys that were assumed to be absent are. No reply and no error is valid before that.
    pub(crate) async fn check_assumptions(&self) -> Result<(), Abort> {
        match Stamp::read(&self.user, &self.assumed).await {
            Ok(stamps) if stamps.iter().all(|stamp| *stamp == Stamp::default()) => Ok(()),
            // A wrong path may lead to a key that the user may not read.
            Ok(_) | Err(Abort::Refused(_)) => Err(Abort::Conflict),
            Err(abort) => Err(abort),
        }
    }

    fn store(
        &mut self,
        key: &[u8],
        state: Option<KeyState>,
        date: Option<i64>,
        revision: Option<u64>,
        has_value: bool,
    ) -> Result<(), Abort> {
        // A key that the commands have seen doesn't expire within their round.
        let is_overdue = dates::has_passed(date) && self.fetched.get(key).is_none_or(Fetched::is_predicted);
        let is_same = self.fetched.get(key).is_none_or(|earlier| earlier.matches(state.as_ref(), is_overdue));
        let stamp = Stamp::of(state.as_ref());
        let mut ttl = state
            .as_ref()
            .and_then(|state| state.ttl)
            .filter(|_| !is_overdue)
            .map(|ttl| (ttl, Instant::now()));
        let value = state.map(|state| Bytes::from(state.value));
        if PageKey::of_collection(key).is_some() {
            if has_value {
                self.pager.lock().remember(key, &value.unwrap_or_default());
            }
            return Ok(());
        }
        let mut observed = Observed::default();
        match self.fetched.get(key) {
            // The commands have seen an earlier state of the key.
            Some(_) if !is_same => return Err(Abort::Conflict),
            Some(earlier) if earlier.is_predicted() => observed = earlier.observed,
            Some(earlier) => (ttl, observed) = (earlier.ttl, earlier.observed),
            None => self.fetched_key_bytes += key.len(),
        }
        self.fetched_bytes += value.as_ref().map_or(0, Bytes::len);
        let content = match value {
            None => Content::Absent,
            Some(_) if is_overdue => Content::Overdue,
            Some(value) if has_value => Content::Present(Value::Stored(value)),
            Some(_) => Content::Skipped,
        };
        self.fetched.insert(
            key.to_vec(),
            Fetched { content, ttl, date, stamp, source: Source::Read { revision }, observed },
        );
        Ok(())
    }
}
