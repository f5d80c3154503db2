//! The keys as the commands of a round see them: fetched values, with the round's changes on top.
//!
//! The view records which facts the commands have observed. Its transaction compares exactly these.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use client::{Condition, Deadline, KeyExpiry, KeyState, Transaction};

use crate::abort::Abort;
use crate::budget::Reservation;
use crate::limits::{KEYS_MAX, REQUEST_BYTES_MAX, TTL_MS_MAX};
use crate::peer::Peer;
use crate::user::User;

/// The reason why a command has no regular reply.
pub(crate) enum Stop {
    /// An ordinary error, which begins with its code. Other commands go on.
    Error(Bytes),
    /// The command needs this key, and runs again when it was fetched. So a command reads before it writes.
    Missing(Vec<u8>),
    Abort(Abort),
}

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Stop {
        Stop::Error(text.into())
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Stop {
        Stop::Error(text.into())
    }
}

impl From<Abort> for Stop {
    fn from(abort: Abort) -> Stop {
        Stop::Abort(abort)
    }
}

/// When a key expires after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Keep,
    Never,
    /// After this time in ms. Zero or less deletes the key.
    In(i64),
}

impl Expiry {
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Expiry::In(ms) => Some(Duration::from_millis(ms.clamp(0, TTL_MS_MAX).unsigned_abs())),
            Expiry::Keep | Expiry::Never => None,
        }
    }
}

/// The version and the deadline of a key. Every change of the key changes one of them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    version: u64,
    deadline: Option<Deadline>,
}

impl Stamp {
    pub(crate) fn of(state: Option<&KeyState>) -> Stamp {
        state.map(|state| Stamp { version: state.version, deadline: state.deadline }).unwrap_or_default()
    }
}

struct Fetched {
    value: Option<Bytes>,
    ttl: Option<Duration>,
    stamp: Stamp,
    observed: Observed,
}

#[derive(Default)]
struct Observed {
    presence: bool,
    value: bool,
    deadline: bool,
}

#[derive(Clone)]
enum Change {
    Put(Bytes, Expiry),
    /// Only the deadline of an existing key changes.
    Expire(Expiry),
    Delete,
}

/// The writes of a round. A script that is stopped restores a clone.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    by_key: BTreeMap<Vec<u8>, Change>,
    bytes: usize,
}

pub(crate) struct View {
    pub(crate) user: Arc<User>,
    /// The connection of the running command.
    pub(crate) peer: Arc<Peer>,
    pub(crate) database: u8,
    /// The time since 1970. It stands still during a round.
    pub(crate) now: Duration,
    pub(crate) changes: Changes,
    fetched: BTreeMap<Vec<u8>, Fetched>,
    fetched_bytes: usize,
    /// Whether all keys were fetched at one moment.
    is_atomic: bool,
    memory: Reservation,
}

impl View {
    pub(crate) fn new(user: &Arc<User>, peer: &Arc<Peer>, database: u8) -> View {
        View {
            user: user.clone(),
            peer: peer.clone(),
            database,
            now: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
            changes: Changes::default(),
            fetched: BTreeMap::new(),
            fetched_bytes: 0,
            is_atomic: true,
            memory: user.gateway.budget.reserve(),
        }
    }

    /// The key of a name in the selected database.
    pub(crate) fn key(&self, name: &[u8]) -> Vec<u8> {
        self.user.key(self.database, name)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        i64::try_from(self.now.as_millis()).unwrap_or(i64::MAX)
    }

    pub(crate) async fn fetch(&mut self, mut keys: Vec<Vec<u8>>) -> Result<(), Abort> {
        keys.retain(|key| !self.fetched.contains_key(key));
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() {
            return Ok(());
        }
        if self.fetched.len() + keys.len() > KEYS_MAX {
            return Err(Abort::too_many_keys());
        }
        let read = self.user.read(self.user.client.read_keys(&keys, self.user.consistency)).await?;
        self.is_atomic = read.is_atomic && self.fetched.is_empty();
        for (key, state) in keys.into_iter().zip(read.states) {
            let stamp = Stamp::of(state.as_ref());
            let ttl = state.as_ref().and_then(|state| state.ttl);
            let value = state.map(|state| Bytes::from(state.value));
            self.fetched_bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            self.fetched.insert(key, Fetched { value, ttl, stamp, observed: Observed::default() });
        }
        self.check_size()
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> Result<bool, Stop> {
        match self.changes.by_key.get(key) {
            Some(change) => Ok(!matches!(change, Change::Delete)),
            None => Ok(self.observe(key)?.value.is_some()),
        }
    }

    /// The value in its stored form.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Stop> {
        match self.changes.by_key.get(key) {
            Some(Change::Put(value, _)) => Ok(Some(value.clone())),
            Some(Change::Delete) => Ok(None),
            Some(Change::Expire(_)) | None => {
                let fetched = self.observe(key)?;
                fetched.observed.value = true;
                Ok(fetched.value.clone())
            }
        }
    }

    /// The time to live in ms, at least 1. `None` if the key is absent or permanent.
    pub(crate) fn ttl_ms(&mut self, key: &[u8]) -> Result<Option<i64>, Stop> {
        let ttl = match self.expiry(key) {
            Expiry::Keep => {
                let fetched = self.observe(key)?;
                fetched.observed.deadline = true;
                fetched.ttl
            }
            expiry => expiry.duration(),
        };
        Ok(ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(TTL_MS_MAX).max(1)))
    }

    /// Whether the view shows that the key has changed since it had this stamp.
    pub(crate) fn has_changed(&self, key: &[u8], stamp: Stamp) -> bool {
        self.changes.by_key.contains_key(key)
            || self.fetched.get(key).is_some_and(|fetched| fetched.stamp != stamp)
    }

    /// Makes the round depend on the stamp of a fetched key.
    pub(crate) fn observe_stamp(&mut self, key: &[u8]) {
        if let Some(fetched) = self.fetched.get_mut(key) {
            fetched.observed = Observed { presence: true, value: true, deadline: true };
        }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Bytes, expiry: Expiry) -> Result<(), Abort> {
        let change = match expiry {
            Expiry::In(..=0) => Change::Delete,
            Expiry::Keep => Change::Put(value, self.expiry(&key)),
            expiry => Change::Put(value, expiry),
        };
        self.change(key, change)
    }

    /// Changes the deadline of a key that exists.
    pub(crate) fn expire(&mut self, key: Vec<u8>, expiry: Expiry) -> Result<(), Abort> {
        let change = match (self.changes.by_key.get(&key), expiry) {
            (_, Expiry::Keep) => return Ok(()),
            (_, Expiry::In(..=0)) => Change::Delete,
            (Some(Change::Put(value, _)), _) => Change::Put(value.clone(), expiry),
            _ => Change::Expire(expiry),
        };
        self.change(key, change)
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) -> Result<(), Abort> {
        self.change(key, Change::Delete)
    }

    /// The changed keys, each with whether it exists now.
    pub(crate) fn changed_keys(&self) -> impl Iterator<Item = (&Vec<u8>, bool)> {
        self.changes.by_key.iter().map(|(key, change)| (key, !matches!(change, Change::Delete)))
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.by_key.is_empty()
    }

    /// Installs the changes if all observations still hold. Returns whether they did.
    pub(crate) async fn commit(&self) -> Result<bool, Abort> {
        if !self.has_changes() && self.is_one_moment().await? {
            return Ok(true);
        }
        let (transaction, expiries) = self.transaction();
        let reply = self.user.client.transact_with([], expiries, transaction).await;
        Ok(reply.map_err(|error| self.user.on_error(error))?.held)
    }

    /// Tries to prove without a log entry that all observations held at one moment. Two equal reads don't always prove
    /// it: versions only grow, but a key can become absent or permanent again in between.
    async fn is_one_moment(&self) -> Result<bool, Abort> {
        if self.is_atomic || self.observed().count() <= 1 {
            return Ok(true);
        }
        let (keys, first): (Vec<&Vec<u8>>, Vec<&Fetched>) = self.observed().unzip();
        let second = self.user.read(self.user.client.read_keys(&keys, self.user.consistency)).await?;
        let is_same =
            first.iter().zip(&second.states).all(|(first, second)| first.stamp == Stamp::of(second.as_ref()));
        let cannot_recur = first.iter().all(|first| first.value.is_some() && !first.observed.deadline);
        Ok(is_same && (second.is_atomic || cannot_recur))
    }

    fn transaction(&self) -> (Transaction, Vec<KeyExpiry>) {
        let mut transaction = Transaction::new();
        let mut expiries = Vec::new();
        for (key, fetched) in self.observed() {
            transaction = if fetched.observed.value {
                transaction.when_version(key, fetched.stamp.version)
            } else {
                transaction.when(key, Condition::Present(fetched.value.is_some()))
            };
            if fetched.observed.deadline {
                expiries.push(KeyExpiry::when_deadline(key, fetched.stamp.deadline));
            }
        }
        for (key, change) in &self.changes.by_key {
            transaction = match change {
                Change::Put(value, _) => transaction.put(key, value),
                Change::Delete => transaction.delete(key),
                Change::Expire(_) => transaction,
            };
            match change {
                Change::Delete | Change::Put(_, Expiry::Never) => {}
                Change::Put(_, Expiry::Keep) => expiries.push(KeyExpiry::keep(key)),
                Change::Put(_, expiry) | Change::Expire(expiry) => {
                    expiries.push(KeyExpiry::new(key, expiry.duration()))
                }
            }
        }
        (transaction, expiries)
    }

    fn observed(&self) -> impl Iterator<Item = (&Vec<u8>, &Fetched)> {
        self.fetched.iter().filter(|(_, fetched)| fetched.observed.presence)
    }

    fn observe(&mut self, key: &[u8]) -> Result<&mut Fetched, Stop> {
        let fetched = self.fetched.get_mut(key).ok_or_else(|| Stop::Missing(key.to_vec()))?;
        fetched.observed.presence = true;
        Ok(fetched)
    }

    /// The effect of the changes so far on the deadline.
    fn expiry(&self, key: &[u8]) -> Expiry {
        match self.changes.by_key.get(key) {
            Some(Change::Put(_, expiry) | Change::Expire(expiry)) => *expiry,
            Some(Change::Delete) => Expiry::Never,
            None => Expiry::Keep,
        }
    }

    fn change(&mut self, key: Vec<u8>, change: Change) -> Result<(), Abort> {
        let key_bytes = key.len();
        let size =
            |change: &Change| key_bytes + if let Change::Put(value, _) = change { value.len() } else { 0 };
        self.changes.bytes += size(&change);
        self.changes.bytes -= self.changes.by_key.insert(key, change).as_ref().map_or(0, size);
        if self.changes.by_key.len() > KEYS_MAX {
            return Err(Abort::too_many_keys());
        }
        self.check_size()
    }

    fn check_size(&mut self) -> Result<(), Abort> {
        if self.fetched_bytes.max(self.changes.bytes) > REQUEST_BYTES_MAX {
            return Err(Abort::too_many_bytes());
        }
        // The transaction and its encoding are two more copies of the changes.
        self.memory.resize(self.fetched_bytes + 3 * self.changes.bytes)
    }
}
