//! A scan inside a function, with the function's own writes laid over it.

use std::collections::BTreeSet;

use types::limits::TXN_KEYS_MAX;
use types::range::{KeyRange, Order};

use super::Tx;
use crate::client::scan::Scan;
use crate::error::{Error, ErrorKind};
use crate::results::{Entry, Versioned};

/// A scan of [`Tx::scan`]. Its options are those of a [`Scan`].
#[must_use = "a scan reads nothing until `all` is awaited"]
pub struct TxScan<'a> {
    tx: &'a mut Tx,
    range: KeyRange,
    order: Order,
    limit: u64,
}

impl<'a> TxScan<'a> {
    pub(super) fn new(tx: &'a mut Tx, prefix: &[u8]) -> TxScan<'a> {
        TxScan { tx, range: KeyRange::of_prefix(prefix), order: Order::Ascending, limit: u64::MAX }
    }

    /// Leaves out the keys below `start`.
    pub fn from(self, start: impl AsRef<[u8]>) -> TxScan<'a> {
        TxScan { range: self.range.from(start.as_ref()), ..self }
    }

    /// Leaves out `key` and the keys below it.
    pub fn after(self, key: impl AsRef<[u8]>) -> TxScan<'a> {
        TxScan { range: self.range.after(key.as_ref()), ..self }
    }

    /// Leaves out `end` and the keys above it.
    pub fn before(self, end: impl AsRef<[u8]>) -> TxScan<'a> {
        TxScan { range: self.range.before(end.as_ref()), ..self }
    }

    /// Returns the highest key first.
    pub fn reverse(self) -> TxScan<'a> {
        TxScan { order: Order::Descending, ..self }
    }

    /// Returns at most this many pairs. Changes beyond the last one don't make the function run again.
    pub fn limit(self, pairs: u64) -> TxScan<'a> {
        TxScan { limit: pairs, ..self }
    }

    /// Returns the pairs.
    ///
    /// # Errors
    /// Those of [`Tx::get_many`]. [`ErrorKind::TooLarge`] if the function has more than 4,096 keys or 64 scans.
    pub async fn all(self) -> Result<Vec<Entry>, Error> {
        let TxScan { tx, range, order, limit } = self;
        if tx.is_outdated {
            return Err(tx.outdated());
        }
        if limit == 0 || range.is_empty() {
            return Ok(Vec::new());
        }

        // Each own write may hide a stored pair. After an earlier read, the confirmation finds the moment.
        let wanted = limit.saturating_add(tx.writes.keys_in(&range).count() as u64).min(TXN_KEYS_MAX + 1);
        let mut scan = Scan::new(tx.client.clone(), range.clone()).limit(wanted);
        if order == Order::Descending {
            scan = scan.reverse();
        }
        let is_first_read = tx.reads.is_empty();
        let mut stored = if is_first_read { scan } else { scan.paged() }.all().await?;
        let last = stored.last().filter(|_| stored.len() as u64 == wanted);
        let mut covered = last.map_or(range.clone(), |last| range.split_at(&last.key, order).0);

        // The function depends only on the part up to the last pair that it gets.
        let (pairs, failure) = overlaid(tx, &covered, &stored, order, limit);
        if let Some(last) = pairs.last().filter(|_| pairs.len() as u64 == limit) {
            covered = covered.split_at(&last.key, order).0;
            stored.retain(|pair| covered.contains(&pair.key));
        }
        if stored.len() as u64 > TXN_KEYS_MAX {
            let message =
                "a function may read at most 4,096 keys: give the scan a limit, or scan outside of it";
            return Err(Error::not_executed(ErrorKind::TooLarge, message));
        }

        if !is_first_read {
            let comparisons = tx.reads.comparisons_with(&covered, &stored);
            if !tx.reads.agrees_with(&stored) || !tx.send(comparisons).await?.held {
                return Err(tx.outdated());
            }
        }
        tx.reads.add_range(covered, stored);
        failure.map_or(Ok(pairs), Err)
    }
}

/// The first pairs of a range after the function's writes, and the error that has ended them early.
fn overlaid(
    tx: &Tx,
    range: &KeyRange,
    stored: &[Entry],
    order: Order,
    limit: u64,
) -> (Vec<Entry>, Option<Error>) {
    let keys: BTreeSet<&Vec<u8>> =
        stored.iter().map(|pair| &pair.key).chain(tx.writes.keys_in(range)).collect();
    let mut keys = Vec::from_iter(keys);
    if order == Order::Descending {
        keys.reverse();
    }
    let mut pairs = Vec::new();
    for key in keys {
        if pairs.len() as u64 == limit {
            break;
        }
        let found = stored.binary_search_by(|pair| order.compare(&pair.key, key)).ok();
        let found =
            found.map(|at| Versioned { value: stored[at].value.clone(), version: stored[at].version });
        match tx.writes.apply(key, found) {
            Ok(Some(Versioned { value, version })) => pairs.push(Entry { key: key.clone(), value, version }),
            Ok(None) => {}
            Err(error) => return (pairs, Some(error)),
        }
    }
    (pairs, None)
}
