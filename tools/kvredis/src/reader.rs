//! Reads any number of keys, in queries that the store accepts.
//!
//! For a user whose keys expire, a query *pairs* each key with its date record. Other users pay nothing for dates.

use client::{Consistency, Error, ErrorKind, KeyParts, KeyState, KeysRead};
use futures_util::future::try_join_all;
use redis_layout::keys::find_marker;

use crate::abort::Abort;
use crate::dates;
use crate::limits::TXN_KEYS_MAX;
use crate::user::User;

/// Maximum number of keys that a query pairs with their date records.
const PAIRS_MAX: usize = TXN_KEYS_MAX / 2;
/// Maximum number of date records in a query of their own. The keys of that many fit, whatever their length.
const RECORDS_MAX: usize = 512;

pub(crate) struct Reader<'a, K> {
    user: &'a User,
    unread: &'a [K],
    /// Maximum number of keys in a query. It falls while large values make the answer too large.
    count: usize,
    consistency: Consistency,
    /// Whether the next queries ask for values.
    pub(crate) wants_values: bool,
    /// Whether one query has read all keys at one moment.
    pub(crate) is_atomic: bool,
    has_begun: bool,
    wants_dates: bool,
    /// Whether the queries have room for date records.
    may_pair: bool,
}

/// The result of one query.
pub(crate) struct Part<'a, K> {
    pub(crate) keys: &'a [K],
    pub(crate) states: Vec<Option<KeyState>>,
    /// The revisions of the keys' shards.
    pub(crate) revisions: Vec<u64>,
    /// Empty if no key expires, or the reader looks for no dates.
    dates: Vec<Option<i64>>,
    /// If not, the values are empty.
    pub(crate) has_values: bool,
}

impl<'a, K: AsRef<[u8]> + Sync> Reader<'a, K> {
    pub(crate) fn new(user: &'a User, keys: &'a [K]) -> Reader<'a, K> {
        Reader {
            user,
            unread: keys,
            count: TXN_KEYS_MAX,
            consistency: user.consistency,
            wants_values: true,
            is_atomic: true,
            has_begun: false,
            wants_dates: false,
            may_pair: false,
        }
    }

    /// Lowers the number of keys in a query.
    pub(crate) fn at_most(self, count: usize) -> Reader<'a, K> {
        Reader { count, ..self }
    }

    /// Replaces the user's consistency.
    pub(crate) fn with(self, consistency: Consistency) -> Reader<'a, K> {
        Reader { consistency, ..self }
    }

    pub(crate) fn unread(&self) -> usize {
        self.unread.len()
    }

    /// Also finds the dates of the keys that expire.
    pub(crate) fn with_dates(self) -> Reader<'a, K> {
        Reader { wants_dates: true, may_pair: true, ..self }
    }

    /// Reads the next keys. Returns `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Part<'a, K>>, Abort> {
        let dates = &self.user.dates;
        while !self.unread.is_empty() {
            let (keys, rest) = self.unread.split_at(self.count.min(self.unread.len()));
            let has_values = self.wants_values;
            let can_pair = self.may_pair && has_values && keys.len() <= PAIRS_MAX;
            let is_paired = can_pair && dates.are_in_use();
            let records = if is_paired { self.records_of(keys, |_| true) } else { Vec::new() };
            let all = keys.iter().map(K::as_ref).chain(records.iter().map(|(_, record)| &record[..]));
            let all = Vec::from_iter(all);
            let mut read = match self.query(&all).await? {
                Ok(read) => read,
                Err(error) if error.kind == ErrorKind::TooLarge && is_paired => {
                    self.may_pair = false;
                    continue;
                }
                Err(error) if error.kind == ErrorKind::TooLarge && keys.len() > 1 => {
                    self.count = keys.len() / 2;
                    continue;
                }
                Err(error) => return Err(self.user.on_error(error)),
            };
            let found = read.states.split_off(keys.len());
            read.revisions.truncate(keys.len());
            let mut part =
                Part { keys, states: read.states, revisions: read.revisions, dates: Vec::new(), has_values };
            if self.wants_dates && (0..keys.len()).any(|at| part.expires(at)) {
                dates.on_use();
                if is_paired {
                    part.add_dates(&records, &found);
                } else if can_pair {
                    continue;
                } else {
                    Box::pin(self.read_dates(&mut part)).await?;
                }
            }
            self.is_atomic = read.is_atomic && rest.is_empty() && !self.has_begun;
            self.has_begun = true;
            self.unread = rest;
            return Ok(Some(part));
        }
        Ok(None)
    }

    async fn query(&self, keys: &[&[u8]]) -> Result<Result<KeysRead, Error>, Abort> {
        let User { client, gateway, .. } = self.user;
        if self.consistency == Consistency::Lease {
            gateway.stats.lock().lease_reads += 1;
        } else {
            gateway.stats.lock().quorum_reads += 1;
        }
        let parts = if self.wants_values { KeyParts::ValuesAndRevisions } else { KeyParts::Revisions };
        let client = client.with_consistency(self.consistency);
        self.user.read(async { Ok(client.read_keys(keys, parts).await) }).await
    }

    /// Reads the records after their keys, for a query that had no room for them, or omitted values.
    async fn read_dates(&self, part: &mut Part<'a, K>) -> Result<(), Abort> {
        let records = self.records_of(part.keys, |at| part.expires(at));
        let keys = Vec::from_iter(records.iter().map(|(_, record)| &record[..]));
        let client = self.user.client.with_consistency(self.consistency);
        let mut queries = Vec::new();
        for chunk in keys.chunks(RECORDS_MAX) {
            queries.push(self.user.read(client.read_keys(chunk, KeyParts::Values)));
        }
        let found = Vec::from_iter(try_join_all(queries).await?.into_iter().flat_map(|read| read.states));
        part.add_dates(&records, &found);
        Ok(())
    }

    /// The keys of date records, each with the index of its key. Pages have none.
    fn records_of(&self, keys: &[K], is_wanted: impl Fn(usize) -> bool) -> Vec<(usize, Vec<u8>)> {
        let keys = keys.iter().map(K::as_ref).enumerate();
        let wanted = keys.filter(|(at, key)| is_wanted(*at) && find_marker(key).is_none());
        wanted.map(|(at, key)| (at, self.user.dates.record_key(key))).collect()
    }
}

impl<K> Part<'_, K> {
    /// The date of the key with this index, in ms since 1970.
    pub(crate) fn date(&self, at: usize) -> Option<i64> {
        self.dates.get(at).copied().flatten()
    }

    pub(crate) fn is_overdue(&self, at: usize) -> bool {
        dates::has_passed(self.date(at))
    }

    fn expires(&self, at: usize) -> bool {
        self.states[at].as_ref().is_some_and(|state| state.deadline.is_some())
    }

    fn add_dates(&mut self, records: &[(usize, Vec<u8>)], found: &[Option<KeyState>]) {
        self.dates = vec![None; self.states.len()];
        for ((at, _), record) in records.iter().zip(found) {
            self.dates[*at] = dates::of(self.states[*at].as_ref(), record.as_ref());
        }
    }
}

/// Returns those of the keys that are overdue.
pub(crate) async fn find_overdue<'a>(user: &'a User, keys: &'a [Vec<u8>]) -> Result<Vec<&'a Vec<u8>>, Abort> {
    let mut reader = Reader::new(user, keys).with_dates();
    reader.wants_values = false;
    let mut overdue = Vec::new();
    while let Some(part) = reader.next().await? {
        overdue
            .extend(part.keys.iter().enumerate().filter(|(at, _)| part.is_overdue(*at)).map(|(_, key)| key));
    }
    Ok(overdue)
}
