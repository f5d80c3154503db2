//! The keys as the commands of a round see them: fetched values, with the round's changes on top.
//!
//! The view records which facts the commands have observed. Its transaction compares exactly these.

mod changes;
mod commit;
mod pages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use client::{Deadline, KeyState};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::abort::Abort;
use crate::budget::Reservation;
use crate::collection::{Collection, Item, Pager};
use crate::layout::{self, Kind};
use crate::limits::{BATCH_BYTES_MAX, KEYS_MAX, REQUEST_BYTES_MAX, TTL_MS_MAX};
use crate::peer::Peer;
use crate::user::User;
use changes::{Change, Changes};
pub(crate) use changes::{Expiry, Value};

/// The reason why a command has no regular reply.
pub(crate) enum Stop {
    /// An ordinary error, which begins with its code. Other commands go on.
    Error(Bytes),
    /// The command needs this key, and runs again when it was fetched. So a command reads before it writes.
    Missing(Vec<u8>),
    /// The same for the pages that the pager has recorded.
    MissingPages,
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
    value: Option<Value>,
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

/// The circumstances of a blocking command.
#[derive(Clone, Copy, Default)]
pub(crate) struct Attempt {
    pub(crate) has_waited: bool,
    /// The number of the receipt that its pop must write.
    pub(crate) receipt: Option<u64>,
}

pub(crate) struct View {
    pub(crate) user: Arc<User>,
    /// The connection of the running command.
    pub(crate) peer: Arc<Peer>,
    pub(crate) database: u8,
    /// The time since 1970. It stands still during a round.
    pub(crate) now: Duration,
    pub(crate) changes: Changes,
    pub(crate) attempt: Attempt,
    pager: Arc<Mutex<Pager>>,
    seed: u64,
    fetched: BTreeMap<Vec<u8>, Fetched>,
    fetched_bytes: usize,
    /// Whether all keys were fetched at one moment.
    is_atomic: bool,
    /// Whether a command arrived after the keys were fetched.
    is_outdated: bool,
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
            attempt: Attempt::default(),
            pager: Arc::new(Mutex::new(Pager::new(user.gateway.pages.clone()))),
            seed: rand::random(),
            fetched: BTreeMap::new(),
            fetched_bytes: 0,
            is_atomic: true,
            is_outdated: false,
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
        let read = self.user.read_keys(&keys).await?;
        self.is_atomic = read.is_atomic && self.fetched.is_empty();
        for (key, state) in keys.into_iter().zip(read.states) {
            let stamp = Stamp::of(state.as_ref());
            let ttl = state.as_ref().and_then(|state| state.ttl);
            let value = state.map(|state| Bytes::from(state.value));
            if layout::parse_page_key(&key).is_some_and(|(_, id)| id != layout::RECEIPT_ID) {
                self.pager.lock().remember(&key, &value.unwrap_or_default());
                continue;
            }
            self.fetched_bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            self.fetched.insert(
                key,
                Fetched { value: value.map(Value::Stored), ttl, stamp, observed: Observed::default() },
            );
        }
        self.check_size()
    }

    /// Makes even a round without writes validate its reads.
    pub(crate) fn mark_outdated(&mut self) {
        self.is_outdated = true;
        self.now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> Result<bool, Stop> {
        match self.changes.by_key.get(key) {
            Some(change) => Ok(!matches!(change, Change::Delete)),
            None => Ok(self.observe(key)?.value.is_some()),
        }
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Value>, Stop> {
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
        let ttl = match self.changes.expiry(key) {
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

    /// The value is in its stored form.
    pub(crate) fn put(&mut self, key: Vec<u8>, value: Bytes, expiry: Expiry) -> Result<(), Abort> {
        self.put_value(key, Value::Stored(value), expiry)
    }

    pub(crate) fn kind(&mut self, name: &[u8]) -> Result<Option<Kind>, Stop> {
        Ok(self.get(&self.key(name))?.as_ref().map(Value::kind).transpose()?)
    }

    /// Returns a copy that the command may change and save. An absent key gives an empty collection.
    pub(crate) fn open(&mut self, name: &[u8], kind: Kind) -> Result<Collection, Stop> {
        let key = self.key(name);
        match self.get(&key)? {
            None => Ok(Collection::new(key, kind, self.pager.clone())),
            Some(value) if value.kind()? != kind => Err(layout::WRONG_TYPE.into()),
            Some(Value::Collection(collection)) => Ok(*collection),
            Some(Value::Stored(head)) => {
                let collection = Collection::decode(key, head, self.pager.clone())?;
                self.observe(collection.key())?.value = Some(Value::Collection(Box::new(collection.clone())));
                self.pager.lock().overhead += collection.overhead();
                self.check_size()?;
                Ok(collection)
            }
        }
    }

    /// Like [`View::open`]. But a command that has begun to wait goes on if a value of another type appears.
    pub(crate) fn open_source(&mut self, name: &[u8], kind: Kind) -> Result<Collection, Stop> {
        if self.attempt.has_waited && self.kind(name)? != Some(kind) {
            return Ok(Collection::new(self.key(name), kind, self.pager.clone()));
        }
        self.open(name, kind)
    }

    /// A command must have finished its work on all collections before it saves the first.
    pub(crate) fn save(&mut self, collection: Collection) -> Result<(), Stop> {
        self.save_with(collection, Expiry::Keep)
    }

    pub(crate) fn save_with(&mut self, mut collection: Collection, expiry: Expiry) -> Result<(), Stop> {
        self.require_pages()?;
        for page in collection.take_freed() {
            self.delete(page)?;
        }
        let key = collection.key().to_vec();
        if collection.len() == 0 && collection.kind != Kind::Stream {
            return Ok(self.delete(key)?);
        }
        Ok(self.put_value(key, Value::Collection(Box::new(collection)), expiry)?)
    }

    /// Replaces any value with a permanent collection.
    pub(crate) fn create(&mut self, name: &[u8], kind: Kind, items: Vec<Item>) -> Result<(), Stop> {
        self.require_pages()?;
        let mut collection = Collection::new(self.key(name), kind, self.pager.clone());
        for item in items {
            collection.put(item.key, item.value);
            if collection.changed_bytes() > REQUEST_BYTES_MAX {
                return Err(Abort::too_many_bytes().into());
            }
        }
        self.save_with(collection, Expiry::Never)
    }

    /// Fails if an operation on a collection has skipped a page, so that its result is wrong.
    pub(crate) fn require_pages(&self) -> Result<(), Stop> {
        if self.pager.lock().is_complete() { Ok(()) } else { Err(Stop::MissingPages) }
    }

    pub(crate) async fn fetch_pages(&mut self) -> Result<(), Abort> {
        Box::pin(pages::fetch(self)).await
    }

    /// Returns the number of local subscribers.
    pub(crate) fn publish(&mut self, channel: &[u8], text: &[u8]) -> Result<usize, Abort> {
        let count = self.user.bus.encode(channel, text, &mut self.changes.messages);
        self.check_size()?;
        Ok(count)
    }

    /// It repeats its numbers until the command has ended, so that each run needs the same pages.
    pub(crate) fn rng(&self) -> SmallRng {
        SmallRng::seed_from_u64(self.seed)
    }

    pub(crate) fn end_command(&mut self) -> Result<(), Abort> {
        self.seed = self.seed.wrapping_add(1);
        self.check_size()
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

    /// The keys that were written or deleted, with their new values.
    pub(crate) fn changed_keys(&self) -> impl Iterator<Item = (&Vec<u8>, Option<&Value>)> {
        self.changes.by_key.iter().filter_map(|(key, change)| match change {
            Change::Put(value, _) => Some((key, Some(value))),
            Change::Delete => Some((key, None)),
            Change::Expire(_) => None,
        })
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.by_key.is_empty() || !self.changes.messages.is_empty()
    }

    /// Installs the changes if all observations still hold.
    pub(crate) async fn commit(&self) -> Result<(), Abort> {
        commit::commit(self).await
    }

    /// The keys and pages that another attempt will probably need, unless they are too large to read on a guess.
    pub(crate) fn used_keys(&self) -> Vec<Vec<u8>> {
        let pager = self.pager.lock();
        if self.fetched.len() + pager.used.len() > KEYS_MAX / 4
            || self.fetched_bytes + pager.bytes > BATCH_BYTES_MAX
        {
            return Vec::new();
        }
        self.observed().map(|(key, _)| key).chain(&pager.used).cloned().collect()
    }

    fn observed(&self) -> impl Iterator<Item = (&Vec<u8>, &Fetched)> {
        self.fetched.iter().filter(|(_, fetched)| fetched.observed.presence)
    }

    fn observe(&mut self, key: &[u8]) -> Result<&mut Fetched, Stop> {
        let fetched = self.fetched.get_mut(key).ok_or_else(|| Stop::Missing(key.to_vec()))?;
        fetched.observed.presence = true;
        Ok(fetched)
    }

    fn put_value(&mut self, key: Vec<u8>, value: Value, expiry: Expiry) -> Result<(), Abort> {
        let change = match expiry {
            Expiry::In(..=0) => Change::Delete,
            Expiry::Keep => Change::Put(value, self.changes.expiry(&key)),
            expiry => Change::Put(value, expiry),
        };
        self.change(key, change)
    }

    fn change(&mut self, key: Vec<u8>, change: Change) -> Result<(), Abort> {
        self.changes.insert(key, change);
        if self.changes.by_key.len() > KEYS_MAX {
            return Err(Abort::too_many_keys());
        }
        self.check_size()
    }

    fn check_size(&mut self) -> Result<(), Abort> {
        if self.fetched_bytes.max(self.changes.size()) > REQUEST_BYTES_MAX {
            return Err(Abort::too_many_bytes());
        }
        let pager = self.pager.lock();
        if pager.is_over_limit() {
            return Err(Abort::too_many_pages());
        }
        // The transaction and its encoding are two more copies of the changes.
        self.memory.resize(self.fetched_bytes + pager.bytes + pager.overhead + 3 * self.changes.size())
    }
}
