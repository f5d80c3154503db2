//! Scans: the keys of a range over all shards, in order, as they were at one moment.
//!
//! The client reads a short result itself, without locks ([`types::reader`]). If the result is long, or its keys keep
//! changing, a node makes a `snapshot` of the range. A paged scan reads each page by itself, and needs neither.

mod snapshot;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::stream::{self, Stream};
use types::limits::KEY_BYTES_MAX;
use types::query::{self, PageOptions, SCAN_PAIRS_MAX};
use types::range::{KeyRange, Order};
use types::reader::{Groups as _, Isolation, Page, RangeRead};

use self::snapshot::{Answered, ScanSnapshot};
use super::Client;
use super::groups::CallGroups;
use crate::call;
use crate::error::{Error, ErrorKind};
use crate::options::Consistency;
use crate::results::Entry;

/// A scan, see [`crate::Client::scan`]. It begins with its first page, so set its options before that.
///
/// All pages show one moment, before the first page arrived. A transaction is in it whole or not at all. If the cluster loses
/// that moment, the next page fails with [`Error::is_snapshot_gone`]. The cluster keeps the moment of a long scan until the
/// scan ends or is dropped.
#[must_use = "a scan reads nothing until its first page is requested"]
pub struct Scan {
    client: Client,
    keys_only: bool,
    /// Maximum number of pairs in a page.
    page_size: u32,
    /// The keys of the whole scan.
    range: KeyRange,
    order: Order,
    is_paged: bool,
    /// The times to live of the fetched keys, if the scan reads them.
    ttls: Option<BTreeMap<Vec<u8>, Duration>>,
    /// Whether the cluster could make no snapshot.
    has_later_ttls: bool,
    progress: Progress,
    /// The pairs that were fetched but not returned yet.
    fetched: VecDeque<Entry>,
    /// Number of pairs that may still be fetched.
    left: u64,
    /// The read without locks that an error has interrupted.
    interrupted: Option<RangeRead>,
    snapshot: Option<ScanSnapshot>,
    /// For the observer of a test cluster: the start of the scan, and all pairs so far.
    observed: Option<(u64, Vec<Entry>)>,
}

/// The part of the range that hasn't been fetched.
#[derive(Clone, PartialEq, Eq)]
enum Progress {
    All,
    Rest(KeyRange),
    Nothing,
}

impl Scan {
    pub(crate) fn new(client: Client, range: KeyRange) -> Scan {
        Scan {
            keys_only: false,
            page_size: SCAN_PAIRS_MAX,
            range,
            order: Order::Ascending,
            is_paged: client.consistency == Consistency::Stale,
            ttls: None,
            has_later_ttls: false,
            progress: Progress::All,
            fetched: VecDeque::new(),
            left: u64::MAX,
            interrupted: None,
            snapshot: None,
            observed: None,
            client,
        }
    }

    /// Leaves out the keys below `start`.
    pub fn from(self, start: impl AsRef<[u8]>) -> Scan {
        self.narrowed(|range| range.from(start.as_ref()))
    }

    /// Leaves out `key` and the keys below it.
    pub fn after(self, key: impl AsRef<[u8]>) -> Scan {
        self.narrowed(|range| range.after(key.as_ref()))
    }

    /// Leaves out `end` and the keys above it.
    pub fn before(self, end: impl AsRef<[u8]>) -> Scan {
        self.narrowed(|range| range.before(end.as_ref()))
    }

    fn narrowed(mut self, narrow: impl FnOnce(KeyRange) -> KeyRange) -> Scan {
        self.range = narrow(std::mem::take(&mut self.range));
        self
    }

    /// Returns the highest key first.
    pub fn reverse(mut self) -> Scan {
        self.order = Order::Descending;
        self
    }

    /// Returns at most this many entries.
    pub fn limit(mut self, entries: u64) -> Scan {
        self.left = entries;
        self
    }

    /// Returns empty values, which saves the time to send them.
    pub fn keys_only(mut self) -> Scan {
        self.keys_only = self.ttls.is_none();
        self
    }

    /// Makes [`Scan::next_page`] return at most this many entries, from 1 to 1,000.
    pub fn page_size(mut self, entries: u32) -> Scan {
        self.page_size = entries.clamp(1, SCAN_PAIRS_MAX);
        self
    }

    /// Reads each page of each group at its own time. Such a scan never delays a write, needs no memory in the cluster, and
    /// may take any time. It returns every key that exists during the whole scan exactly once, but it may show half of a
    /// transaction. A scan with [`Consistency::Stale`] is always paged.
    pub fn paged(mut self) -> Scan {
        self.is_paged = true;
        self
    }

    /// Makes the scan also read when keys expire, see [`Scan::take_ttl`]. It then always returns values.
    pub fn with_ttls(mut self) -> Scan {
        self.ttls = Some(BTreeMap::new());
        self.keys_only = false;
        self
    }

    /// Returns how long the returned key exists from the time at which it was read. `None` if it doesn't expire, if
    /// the scan doesn't read that, or at the second call.
    pub fn take_ttl(&mut self, key: &[u8]) -> Option<Duration> {
        self.ttls.as_mut()?.remove(key)
    }

    /// Whether the times to live so far are of one moment. They aren't in a paged scan, or if the cluster could make no
    /// snapshot.
    pub fn has_ttls_of_one_moment(&self) -> bool {
        !self.is_paged && !self.has_later_ttls
    }

    /// Returns the next entries in order, at least one. Returns `None` at the end of the scan or when the
    /// limit is reached.
    ///
    /// # Errors
    /// The same as for a read, and one for which [`Error::is_snapshot_gone`]. The position doesn't change, so the call can
    /// be repeated.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        if !self.fill().await? {
            return Ok(None);
        }
        Ok(Some(self.fetched.drain(..self.fetched.len().min(self.page_size as usize)).collect()))
    }

    /// Returns the next entry, or `None` at the end.
    ///
    /// # Errors
    /// The same as [`Scan::next_page`].
    pub async fn next(&mut self) -> Result<Option<Entry>, Error> {
        self.fill().await?;
        Ok(self.fetched.pop_front())
    }

    /// Turns the scan into a stream, which ends after its last entry or its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Entry, Error>> + Send + Unpin {
        let next = async |mut scan: Scan| Ok(scan.next().await?.map(|entry| (entry, scan)));
        Box::pin(stream::try_unfold(self, next))
    }

    /// Fetches pairs if none are left. Returns `false` at the end.
    async fn fill(&mut self) -> Result<bool, Error> {
        while self.fetched.is_empty() {
            let Some(range) = self.rest()?.filter(|_| self.left > 0) else {
                self.release().await;
                return Ok(false);
            };
            self.fetch(&range).await?;
        }
        Ok(true)
    }

    /// Returns all remaining entries.
    ///
    /// # Errors
    /// The same as [`Scan::next_page`].
    pub async fn all(mut self) -> Result<Vec<Entry>, Error> {
        let mut pairs = Vec::new();
        while let Some(page) = self.next_page().await? {
            pairs.extend(page);
        }
        Ok(pairs)
    }

    /// Counts the keys instead of reading them, up to the limit. That takes about as long for a million keys as for ten.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn count(mut self) -> Result<u64, Error> {
        let counted = match self.rest()? {
            Some(range) => self.read(&range, None).await?.count,
            None => 0,
        };
        Ok(self.fetched.len() as u64 + counted.min(self.left))
    }

    /// Continues after `key`, at the same moment. Call it between two pages.
    pub fn skip_through(&mut self, key: &[u8]) {
        let order = self.order;
        self.fetched.retain(|pair| order.compare(&pair.key, key).is_gt());
        match &mut self.progress {
            Progress::All => self.range = self.range.split_at(key, order).1,
            Progress::Rest(rest) => *rest = rest.split_at(key, order).1,
            Progress::Nothing => {}
        }
        self.observed = None;
    }

    /// Ends the scan early, and waits until the cluster is told. Dropping it does the same in the background.
    pub async fn close(mut self) {
        self.release().await;
    }

    /// Whether all keys of the range have been returned. Otherwise there may be more, which a new scan gets with
    /// [`Scan::after`] the last key, or with [`Scan::before`] if it runs in reverse.
    pub fn is_finished(&self) -> bool {
        self.fetched.is_empty() && self.progress == Progress::Nothing
    }

    /// The keys that are still to be fetched.
    fn rest(&mut self) -> Result<Option<KeyRange>, Error> {
        match &self.progress {
            Progress::All => {
                if self.range.has_valid_bounds() {
                    return Ok(Some(self.range.clone()));
                }
                let message =
                    format!("the prefix or a bound exceeds the maximum size of a key, {KEY_BYTES_MAX} bytes");
                Err(Error::not_executed(ErrorKind::TooLarge, message))
            }
            Progress::Rest(range) => Ok(Some(range.clone())),
            Progress::Nothing => Ok(None),
        }
    }

    async fn fetch(&mut self, range: &KeyRange) -> Result<(), Error> {
        if self.progress == Progress::All && !self.is_paged {
            self.observed = self.client.shared().observer().map(|observer| (observer.on_read(), Vec::new()));
        }
        let options = PageOptions {
            limit: if self.is_paged { self.left.min(self.page_size.into()) } else { self.left },
            order: self.order,
            keys_only: self.keys_only,
            with_ttls: self.ttls.is_some(),
        };
        let Page { entries, rest, .. } = self.read(range, Some(options)).await?;
        self.left = self.left.saturating_sub(entries.len() as u64);
        self.progress = rest.map_or(Progress::Nothing, Progress::Rest);
        for query::Entry { key, value, version, ttl_ms } in entries {
            if let Some((ttls, ttl_ms)) = self.ttls.as_mut().zip(ttl_ms) {
                ttls.insert(key.clone(), Duration::from_millis(ttl_ms));
            }
            self.fetched.push_back(Entry { key, value, version });
        }
        if let Some((_, pairs)) = &mut self.observed {
            pairs.extend(self.fetched.iter().cloned());
        }
        if self.progress == Progress::Nothing || self.left == 0 {
            self.report();
        }
        Ok(())
    }

    /// Reads the first page of a range, or its count.
    async fn read(&mut self, range: &KeyRange, options: Option<PageOptions>) -> Result<Page, Error> {
        let consistency = self.client.consistency;
        let mut unlocked = None;
        if self.snapshot.is_none() {
            debug_assert!(
                self.is_paged || self.progress == Progress::All || options.is_none(),
                "a scan keeps its moment"
            );
            let isolation = if self.is_paged { Isolation::Group } else { Isolation::Whole };
            let interrupted = self.interrupted.take().filter(|_| options.is_some());
            let read = unlocked
                .insert(interrupted.unwrap_or_else(|| RangeRead::new(range.clone(), options, isolation)));
            match read.run(&CallGroups::new(&self.client, consistency)).await {
                Ok(Some(mut found)) => return found.pages.pop().ok_or_else(call::unexpected),
                Ok(None) => {}
                Err(error) if CallGroups::is_unknown_query(&error) => return Err(snapshot::old_release()),
                Err(error) => {
                    self.interrupted = Some(read.clone());
                    return Err(error);
                }
            }
        }
        let shared = self.client.shared();
        let known = self.snapshot.as_ref().map(|snapshot| &snapshot.token);
        let groups = CallGroups::new(&self.client, consistency);
        let repeated = async { unlocked?.repeat(&groups, tokio::time::sleep).await?.pages.pop() };
        let Answered { page, token, has_later_ttls } = tokio::select! {
            biased;
            answered = Box::pin(snapshot::read(shared, known, range, options, consistency)) => answered?,
            Some(page) = Box::pin(repeated) => return Ok(page),
        };
        self.has_later_ttls |= has_later_ttls;
        if self.snapshot.is_none() && !token.is_empty() {
            self.snapshot = Some(ScanSnapshot::new(shared.clone(), token, range));
        }
        Ok(page)
    }

    /// Passes the pairs so far to the observer, as one read.
    fn report(&mut self) {
        let Some(((began, pairs), observer)) = self.observed.take().zip(self.client.shared().observer())
        else {
            return;
        };
        let covered = match (&self.progress, pairs.last()) {
            (Progress::Nothing, _) => self.range.clone(),
            (Progress::Rest(_), Some(last)) => self.range.split_at(&last.key, self.order).0,
            (Progress::Rest(_), None) | (Progress::All, _) => return,
        };
        let found: Vec<_> =
            pairs.iter().map(|pair| (&pair.key[..], (!self.keys_only).then_some(&pair.value[..]))).collect();
        observer.on_scan_end(began, &covered, &found);
    }

    /// A program may end right after its scan, so this waits for the release.
    async fn release(&mut self) {
        if let Some(ScanSnapshot { token, .. }) = self.snapshot.take() {
            Box::pin(snapshot::release(self.client.shared(), token)).await;
        }
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        self.report();
        if let Some(ScanSnapshot { token, .. }) = self.snapshot.take() {
            let shared = self.client.shared().clone();
            self.client.spawn(async move { snapshot::release(&shared, token).await });
        }
    }
}
