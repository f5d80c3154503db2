//! The keys as the commands of a round see them: fetched values, with the round's changes on top.
//!
//! The view records which facts the commands have observed. Its transaction compares exactly these.

mod changes;
mod commit;
mod fetch;
mod growth;
mod pages;
mod placement;
mod shortcuts;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::abort::Abort;
use crate::budget::Reservation;
use crate::bus::Counts;
use crate::collection::{Collection, Item, Pager};
use crate::extra_time::{ExtraTime, KEY_BYTES, QUERY_BYTES};
use crate::layout::{self, Kind};
use crate::limits::{
    BATCH_BYTES_MAX, KEYS_MAX, LARGE_TXN_BYTES_MAX, PAGE_WRITE_BYTES_MAX, REQUEST_BYTES_MAX,
    STRING_BYTES_MAX, TTL_MS_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX,
};
use crate::peer::Peer;
use crate::pressure::Shortage;
use crate::user::User;
use crate::volume::Volume;
use changes::{Change, Changes};
pub(crate) use changes::{Expiry, Value};
pub(crate) use commit::Commit;
use fetch::{Content, Fetched, GUESSED_BYTES_MAX, Observed};
pub(crate) use fetch::{FEW_KEYS, Stamp};
pub(crate) use growth::Growth;
pub(crate) use shortcuts::Shortcuts;
pub(crate) use trial::Trial;

/// Maximum age of the counts of subscribers in the reply to `PUBLISH`.
const RECENT: Duration = Duration::from_secs(1);

/// How new the counts of other gateways' subscribers must be.
#[derive(Clone, Copy)]
pub(crate) enum Freshness {
    /// They were read in this round.
    Current,
    /// They were read a moment ago, or can't be read quickly.
    Recent,
}

/// The reason why a command has no regular reply.
pub(crate) enum Stop {
    /// An ordinary error, which begins with its code. Other commands go on.
    Error(Bytes),
    /// The command needs this key, and runs again when it was fetched. Its [`Trial`] undoes its writes first.
    Missing(Vec<u8>),
    /// The same, if it only needs to know whether the key exists, and until when.
    MissingPresence(Vec<u8>),
    /// The same for the pages that the pager has recorded.
    MissingPages,
    /// The same for the counts of other gateways' subscribers.
    MissingSubscribers(Freshness),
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
    /// The time since 1970, for deadlines. It stands still during a round, like the fetched times to live.
    now: Duration,
    /// The instant at which `now` was taken.
    now_taken: Instant,
    /// The result of `TIME` for the running command or script, once it has asked.
    time: Option<Duration>,
    /// Whether a key was fetched after that. Its value may contain a later time.
    is_time_outdated: bool,
    has_counted_subscribers: bool,
    pub(crate) extra_time: ExtraTime,
    pub(crate) changes: Changes,
    pub(crate) attempt: Attempt,
    /// If a `RENAME` or `COPY` is alone in the round: the length from which it leaves the pages to the commit.
    pub(crate) lazy_copy_from: Option<usize>,
    pager: Arc<Mutex<Pager>>,
    seed: u64,
    fetched: BTreeMap<Vec<u8>, Fetched>,
    /// Size of the fetched values, and of their keys.
    fetched_bytes: usize,
    fetched_key_bytes: usize,
    /// Number of times that commands have waited for keys.
    fetches: usize,
    pub(crate) shortcuts: Shortcuts,
    may_predict: bool,
    /// Whether it may assume that keys are absent, instead of fetching them one by one.
    pub(crate) may_assume: bool,
    assumed: Vec<Vec<u8>>,
    /// Whether all keys were fetched at one moment.
    is_atomic: bool,
    /// Whether a command arrived after the keys were fetched.
    is_outdated: bool,
    /// The limit that has refused the last write.
    shortage: Mutex<Option<Shortage>>,
    /// The pages that the commit has written ahead. `None` unless it has begun a stage.
    staged: Mutex<Option<Volume>>,
    memory: Reservation,
}

impl View {
    pub(crate) fn new(user: &Arc<User>, peer: &Arc<Peer>, database: u8) -> View {
        View {
            user: user.clone(),
            peer: peer.clone(),
            database,
            now: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
            now_taken: Instant::now(),
            time: None,
            is_time_outdated: false,
            has_counted_subscribers: false,
            extra_time: ExtraTime::default(),
            changes: Changes::default(),
            attempt: Attempt::default(),
            pager: Arc::new(Mutex::new(Pager::new(user.gateway.pages.clone()))),
            lazy_copy_from: None,
            seed: rand::random(),
            fetched: BTreeMap::new(),
            fetched_bytes: 0,
            fetched_key_bytes: 0,
            fetches: 0,
            shortcuts: Shortcuts::Off,
            may_predict: user.may_predict(),
            may_assume: false,
            assumed: Vec::new(),
            is_atomic: true,
            is_outdated: false,
            shortage: Mutex::default(),
            staged: Mutex::default(),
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

    /// The time since 1970. Each command or script of a round gets a later one than the one before.
    pub(crate) fn time(&mut self) -> Duration {
        *self.time.get_or_insert_with(|| self.user.gateway.unique_time())
    }

    /// Lets the clock go on for the next command. Returns whether the last one may have seen values from its future.
    pub(crate) fn release_time(&mut self) -> bool {
        self.time = None;
        std::mem::take(&mut self.is_time_outdated)
    }

    /// Makes even a round without writes validate its reads.
    pub(crate) fn mark_outdated(&mut self) {
        self.is_outdated = true;
        self.now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.now_taken = Instant::now();
    }

    /// Makes the commands and the commit avoid all growth that they can, because the store is full.
    pub(crate) fn make_frugal(&self) {
        self.pager.lock().is_frugal = true;
    }

    pub(crate) fn is_frugal(&self) -> bool {
        self.pager.lock().is_frugal
    }

    /// Whether a command has removed or delivered elements. Only then can a frugal round need less room.
    pub(crate) fn has_drained(&self) -> bool {
        self.pager.lock().has_drained
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> Result<bool, Stop> {
        match self.changes.by_key.get(key) {
            Some(change) => Ok(!matches!(change, Change::Delete)),
            None => Ok(self.observe(key)?.exists()),
        }
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Value>, Stop> {
        match self.changes.by_key.get(key) {
            Some(Change::Put(value, _)) => Ok(Some(value.clone())),
            Some(Change::Delete) => Ok(None),
            Some(Change::Expire(_)) | None => {
                let missing = || Stop::Missing(key.to_vec());
                let fetched = self.observe(key).map_err(|_| missing())?;
                fetched.observed.value = true;
                match &fetched.content {
                    Content::Absent | Content::Overdue => Ok(None),
                    Content::Skipped => Err(missing()),
                    Content::Present(value) => Ok(Some(value.clone())),
                }
            }
        }
    }

    /// The time to live in ms, at least 1. `None` if the key is absent or permanent.
    pub(crate) fn ttl_ms(&mut self, key: &[u8]) -> Result<Option<i64>, Stop> {
        let ttl = match self.changes.expiry(key) {
            Expiry::Keep => {
                let now_ms = self.now_ms();
                let fetched = self.observe(key)?;
                if fetched.is_predicted() && fetched.exists() {
                    return Err(Stop::Missing(key.to_vec()));
                }
                fetched.observed.deadline = true;
                let until_date = fetched.date.and_then(|date| Expiry::In(date - now_ms).duration());
                fetched.ttl.map(|(ttl, _)| ttl.min(until_date.unwrap_or(ttl)))
            }
            expiry => expiry.duration(),
        };
        Ok(ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(TTL_MS_MAX).max(1)))
    }

    /// The same, but counted from [`View::now_ms`]. A throttled read may arrive seconds after that.
    pub(crate) fn ms_until_deadline(&mut self, key: &[u8]) -> Result<Option<i64>, Stop> {
        let Some(ttl_ms) = self.ttl_ms(key)? else { return Ok(None) };
        Ok(Some(match self.fetched.get(key).filter(|_| self.changes.expiry(key) == Expiry::Keep) {
            Some(Fetched { date: Some(date), .. }) => (date - self.now_ms()).max(1),
            Some(Fetched { ttl: Some((_, received)), .. }) => {
                ttl_ms
                    + i64::try_from(received.saturating_duration_since(self.now_taken).as_millis())
                        .unwrap_or(0)
            }
            _ => ttl_ms,
        }))
    }

    /// Whether the view shows that one of the keys has changed since it had its stamp. The time depends only on the size of
    /// the view, because a connection that watches many keys asks after each command.
    pub(crate) fn shows_change(&self, stamps: &BTreeMap<Vec<u8>, Stamp>) -> bool {
        self.changes.by_key.keys().any(|key| stamps.contains_key(key))
            || self
                .fetched
                .iter()
                .any(|(key, now)| stamps.get(key).is_some_and(|stamp| *stamp != now.visible_stamp()))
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

    /// Overwrites a part of a string, after zeros if it is too short. A round copies the string only once for all its
    /// patches, so the caller must not hold the old value.
    pub(crate) fn patch(&mut self, key: Vec<u8>, offset: usize, part: &[u8]) -> Result<(), Stop> {
        let stored = match self.get(&key)? {
            None => Bytes::new(),
            Some(Value::Stored(stored)) => stored,
            Some(Value::Collection(_)) => return Err(layout::WRONG_TYPE.into()),
        };
        let Some(stored_offset) = layout::locate_patch(&stored, offset, part)? else {
            let mut string = layout::decode_string(stored)?.to_vec();
            string.resize(string.len().max(offset + part.len()), 0);
            string[offset..][..part.len()].copy_from_slice(part);
            return Ok(self.put(key, layout::encode_string(string.into()), Expiry::Keep)?);
        };
        if self.changes.may_patch(&key) {
            drop(stored);
        } else {
            self.put(key.clone(), stored, Expiry::Keep)?;
        }
        self.changes.patch(&key, stored_offset, part);
        Ok(self.check_size()?)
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
                let decoded = Value::Collection(Box::new(collection.clone()));
                self.observe(collection.key())?.content = Content::Present(decoded);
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

    pub(crate) fn save(&mut self, collection: Collection) -> Result<(), Stop> {
        self.save_with(collection, Expiry::Keep)
    }

    pub(crate) fn save_with(&mut self, mut collection: Collection, expiry: Expiry) -> Result<(), Stop> {
        self.require_pages()?;
        let key = collection.key().to_vec();
        self.changes.free(&key, collection.id(), collection.take_freed());
        if let Some((id, numbers)) = collection.take_discarded() {
            self.changes.free(&key, id, numbers);
        }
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
            if collection.changed_bytes() > PAGE_WRITE_BYTES_MAX {
                return Err(Abort::too_many_page_bytes().into());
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

    pub(crate) fn other_subscribers(&self, freshness: Freshness) -> Result<Arc<Counts>, Stop> {
        let presence = &self.user.bus.presence;
        let is_recent = matches!(freshness, Freshness::Recent) && !presence.is_older_than(RECENT);
        if is_recent || self.has_counted_subscribers {
            Ok(presence.others())
        } else {
            Err(Stop::MissingSubscribers(freshness))
        }
    }

    /// A user who may not read the counts sees only the local subscribers.
    pub(crate) async fn count_subscribers(&mut self, freshness: Freshness) -> Result<(), Abort> {
        self.has_counted_subscribers = true;
        let user = &self.user;
        let read = user.read(user.bus.presence.read_others(user.consistency));
        if let Freshness::Recent = freshness {
            // A group that is down must not stop the messages of another.
            let _late = tokio::time::timeout(user.gateway.reply_timeout / 8, read).await;
            return Ok(());
        }
        read.await.or_else(|abort| if matches!(abort, Abort::Refused(_)) { Ok(()) } else { Err(abort) })
    }

    /// Returns the number of local subscribers.
    pub(crate) fn publish(&mut self, channel: &[u8], text: &[u8]) -> Result<usize, Abort> {
        let count = self.user.bus.encode(channel, text, &mut self.changes.messages);
        if self.changes.messages.len() > STRING_BYTES_MAX {
            return Err(Abort::refused("ERR a command, MULTI or script may publish at most 8 MiB"));
        }
        self.check_size()?;
        Ok(count)
    }

    /// Returns a generator that repeats its numbers until the command has ended, so that each run needs the same pages.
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

    /// Does everything before the commit that has no visible effect.
    pub(crate) async fn prepare_commit(&self) -> Result<Commit<'_>, Abort> {
        Commit::prepare(self).await
    }

    /// The keys and pages that another attempt will probably need, unless they are too large to read on a guess.
    pub(crate) fn used_keys(&self) -> Vec<Vec<u8>> {
        if self.has_assumed() {
            return self.fetched.keys().cloned().collect();
        }
        let pager = self.pager.lock();
        if self.fetched.len() + pager.used.len() > TXN_KEYS_MAX / 4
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
        let fetched = self.fetched.get_mut(key).ok_or_else(|| Stop::MissingPresence(key.to_vec()))?;
        fetched.observed.presence = true;
        Ok(fetched)
    }

    fn put_value(&mut self, key: Vec<u8>, value: Value, expiry: Expiry) -> Result<(), Abort> {
        let change = match expiry {
            Expiry::In(..=0) => Change::Delete,
            Expiry::Keep => match self.changes.expiry(&key) {
                // The write creates the key anew.
                Expiry::Keep if self.fetched.get(&key).is_some_and(Fetched::is_overdue) => {
                    Change::Put(value, Expiry::Never)
                }
                earlier => Change::Put(value, earlier),
            },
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
        // Wrong guesses must not use up the limit. They end with the query that exceeds their own.
        let needed_bytes = self.fetched_bytes.saturating_sub(GUESSED_BYTES_MAX + TXN_BYTES_MAX);
        // The names in a command are shorter than their keys.
        let written_bytes = self
            .changes
            .size()
            .saturating_sub(self.changes.by_key.len() * (self.user.root.len() + "/15/".len()));
        if needed_bytes.max(written_bytes) > REQUEST_BYTES_MAX {
            return Err(Abort::too_many_bytes());
        }
        if self.changes.page_bytes > PAGE_WRITE_BYTES_MAX {
            return Err(Abort::too_many_page_bytes());
        }
        let pager = self.pager.lock();
        if pager.is_over_limit() {
            return Err(Abort::too_many_pages());
        }
        let read = self.fetched_bytes + self.fetched_key_bytes + self.fetched.len() * KEY_BYTES + pager.bytes;
        let written = self.changes.size() + self.changes.by_key.len() * KEY_BYTES + self.changes.page_bytes;
        self.extra_time.cover(read + written + self.fetches * QUERY_BYTES);
        // The encoded values and the transaction are two more copies of the changes. A stage sends only a part at a time.
        self.memory.resize(read + pager.overhead + 2 * written + written.min(LARGE_TXN_BYTES_MAX))
    }
}
