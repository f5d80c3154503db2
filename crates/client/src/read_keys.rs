//! Reads several keys with one query for each of their groups. The keys are divided again after a shard has moved, and
//! into smaller queries if transactions never leave all of them unlocked.

use std::collections::BTreeMap;
use std::time::Duration;

use base::ids::GroupId;
use tokio::time::{Instant, sleep};
use types::command::ShardId;
use types::key::shard_of;
use types::limits::{KEY_BYTES_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX};
use types::query::{self, Answer, KeysAnswer, Query, Values};

use crate::access::probe::Observer;
use crate::call::{self, Shared};
use crate::engine::Response;
use crate::error::{Error, ErrorKind};
use crate::expiry::Deadline;
use crate::options::Consistency;

/// Pause before the next queries while the owner of a shard is unknown.
const MOVED_PAUSE: Duration = Duration::from_millis(10);

/// The parts that [`Client::read_keys`](crate::Client::read_keys) reads besides versions and deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyParts {
    /// The values.
    Values,
    /// The values, and [`KeysRead::revisions`].
    ValuesAndRevisions,
    /// Only [`KeysRead::revisions`]. All values in the result are empty, so their size doesn't matter.
    Revisions,
}

/// The result of [`Client::read_keys`](crate::Client::read_keys).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeysRead {
    /// In the order of the keys, with `None` for absent ones.
    pub states: Vec<Option<KeyState>>,
    /// Whether one query read all keys at one moment. Otherwise each state is like the result of a separate get.
    pub is_atomic: bool,
    /// The revision of each key's shard, which grows whenever a key of the shard is written or removed. So a key that two
    /// reads find absent at the same revision was absent all the time. Empty for [`KeyParts::Values`].
    pub revisions: Vec<u64>,
}

/// The state of a key that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The value.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
    /// Identifies when the key expires. `None` if it is permanent.
    pub deadline: Option<Deadline>,
    /// About this much time is left, which may be zero. `None` if the key is permanent.
    pub ttl: Option<Duration>,
}

/// A read in progress.
pub(crate) struct KeysReader<'a> {
    shared: &'a Shared,
    keys: Vec<(ShardId, &'a [u8])>,
    consistency: Consistency,
    parts: KeyParts,
    deadline: Instant,
    /// The observer that gets the values, and the start of the read.
    observed: Option<(&'a dyn Observer, u64)>,
    /// Indexes of the keys that still need a query.
    unread: Vec<usize>,
    /// Maximum number of keys in the next queries.
    query_keys_max: usize,
    value_bytes: usize,
    read: KeysRead,
}

/// A group, and the indexes of the keys in a query to it.
type Part = (GroupId, Vec<usize>);

impl<'a> KeysReader<'a> {
    /// Checks the limits.
    pub(crate) fn new<K: AsRef<[u8]>>(
        shared: &'a Shared,
        keys: &'a [K],
        parts: KeyParts,
        consistency: Consistency,
    ) -> Result<KeysReader<'a>, Error> {
        let count = keys.len();
        let keys = keys.iter().map(K::as_ref);
        if count as u64 > TXN_KEYS_MAX
            || keys.clone().map(|key| key.len() as u64).sum::<u64>() > TXN_BYTES_MAX
        {
            return Err(too_large());
        }
        for key in keys.clone() {
            Error::check_size(key, KEY_BYTES_MAX, "a key")?;
        }
        let (timeout, shards) =
            shared.with(|engine| (engine.options.timeout, engine.cluster.router.shards()));
        Ok(KeysReader {
            shared,
            keys: keys.map(|key| (shard_of(key, shards), key)).collect(),
            consistency,
            parts,
            deadline: Instant::now() + timeout,
            observed: if parts == KeyParts::Revisions { None } else { shared.observe_read(consistency) },
            unread: (0..count).collect(),
            query_keys_max: count,
            value_bytes: 0,
            read: KeysRead { states: vec![None; count], is_atomic: true, revisions: Vec::new() },
        })
    }

    /// Reads all keys.
    pub(crate) async fn read_all(mut self) -> Result<KeysRead, Error> {
        loop {
            let parts = self.take_parts();
            let has_advanced = self.ask(parts).await?;
            if self.unread.is_empty() {
                self.report();
                return Ok(self.read);
            }
            if !has_advanced {
                self.shared.with(|engine| engine.cluster.want_refresh());
                sleep(MOVED_PAUSE).await;
            }
            if Instant::now() >= self.deadline {
                return Err(timed_out());
            }
        }
    }

    /// Passes the values of a finished read to the observer.
    fn report(&self) {
        let Some((observer, began)) = self.observed else { return };
        let values = self.read.states.iter().map(|state| state.as_ref().map(|state| &state.value[..]));
        let found: Vec<_> = self.keys.iter().map(|(_, key)| *key).zip(values).collect();
        let keys_per_moment = if self.read.is_atomic { found.len().max(1) } else { 1 };
        for part in found.chunks(keys_per_moment) {
            observer.on_read_end(began, part);
        }
    }

    /// Divides the unread keys into queries. Those without a known group stay.
    fn take_parts(&mut self) -> Vec<Part> {
        let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        self.shared.with(|engine| {
            let router = &engine.cluster.router;
            for at in std::mem::take(&mut self.unread) {
                match router.owner(self.keys[at].0) {
                    Some(group) => by_group.entry(router.group(group).id).or_default().push(at),
                    None => self.unread.push(at),
                }
            }
        });
        let parts = by_group
            .iter()
            .flat_map(|(group, all)| all.chunks(self.query_keys_max).map(|part| (*group, part.to_vec())));
        parts.collect()
    }

    /// Sends the queries concurrently. Returns whether the next ones would differ from them.
    async fn ask(&mut self, parts: Vec<Part>) -> Result<bool, Error> {
        let KeysReader { shared, consistency, deadline, .. } = *self;
        let era = shared.with(|engine| engine.cluster.pair.era());
        let mut calls = Vec::with_capacity(parts.len());
        for (group, indexes) in &parts {
            let keys = indexes.iter().map(|at| (self.keys[*at].0, self.keys[*at].1.to_vec())).collect();
            let query = match self.parts {
                KeyParts::Values => Query::Keys(keys),
                KeyParts::ValuesAndRevisions => Query::KeysAndRevisions(keys, Values::Included),
                KeyParts::Revisions => Query::KeysAndRevisions(keys, Values::Omitted),
            };
            calls.push(async move { call::ask_until(shared, *group, &query, consistency, deadline).await });
        }
        let responses = call::all(calls).await;
        let mut has_advanced = false;
        for ((_, indexes), response) in parts.iter().zip(responses) {
            match response? {
                Response::Found(Answer::Keys(answer)) => {
                    self.on_answer(indexes, answer)?;
                    has_advanced = true;
                }
                Response::Found(Answer::WrongGroup { shard, owner: Some(owner) }) => {
                    self.unread.extend(indexes);
                    has_advanced |= shared.with(|engine| {
                        engine.cluster.want_refresh();
                        // After a switchover, the owner would be a group of the other cluster.
                        engine.cluster.pair.era() == era
                            && engine.apply_redirect(shard, &owner, Instant::now())
                    });
                }
                Response::Found(Answer::WrongGroup { .. }) | Response::Elsewhere => {
                    self.unread.extend(indexes)
                }
                other => return Err(call::misfit(&other)),
            }
        }
        Ok(has_advanced)
    }

    fn on_answer(&mut self, indexes: &[usize], answer: KeysAnswer) -> Result<(), Error> {
        self.value_bytes += answer.value_bytes();
        let (states, is_atomic) = match answer {
            KeysAnswer::TooLarge => return Err(too_large()),
            KeysAnswer::Contended => {
                self.query_keys_max = self.query_keys_max.min(indexes.len().div_ceil(2));
                self.unread.extend(indexes);
                return Ok(());
            }
            KeysAnswer::Found { states, is_atomic } => (states, is_atomic),
            KeysAnswer::WithRevisions { revisions, .. } if revisions.len() != indexes.len() => {
                return Err(call::unexpected());
            }
            KeysAnswer::WithRevisions { states, is_atomic, revisions } => {
                self.read.revisions.resize(self.keys.len(), 0);
                for (at, revision) in indexes.iter().zip(revisions) {
                    self.read.revisions[*at] = revision;
                }
                (states, is_atomic)
            }
        };
        if self.value_bytes as u64 > TXN_BYTES_MAX {
            return Err(too_large());
        }
        if states.len() != indexes.len() {
            return Err(call::unexpected());
        }
        self.read.is_atomic = is_atomic && indexes.len() == self.keys.len();
        for (at, state) in indexes.iter().zip(states) {
            self.read.states[*at] = state.map(state_of);
        }
        Ok(())
    }
}

fn state_of(state: query::KeyState) -> KeyState {
    let query::KeyState { value, version, deadline, ttl_ms } = state;
    KeyState {
        value,
        version,
        deadline: deadline.map(Deadline::from),
        ttl: ttl_ms.map(Duration::from_millis),
    }
}

fn too_large() -> Error {
    Error::not_executed(
        ErrorKind::TooLarge,
        "a read may have at most 4,096 keys, and 8 MiB each of keys and of values",
    )
}

/// The error of a read whose calls together have used up the timeout.
fn timed_out() -> Error {
    Error::not_executed(
        ErrorKind::Unavailable,
        "the keys couldn't be read in time: they are locked, or their shards aren't served",
    )
}
