//! One scan of a root, which deletes the pages that no collection needs.
//!
//! An id never returns to a head. So a page is garbage forever if its head has another id *after* the page was seen. The
//! exception is a [stage], whose pages come before their head. Its marker is therefore read between
//! the page and the head: a stage that isn't open then has either committed, or never will. These rules hold for any
//! number of sweepers, so they need no lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Entry, Error, ErrorKind, KeyParts, KeyState, Scan, Transaction};
use futures_util::future::join_all;
use redis_layout::date;
use redis_layout::keys::{Format, Id, PageKey, page_key};
use redis_layout::stage::{self, FIRST_MARKER, State};
use tokio::time::{Instant, sleep};

use super::records::{self, Records};
use crate::census::Census;
use crate::collection::Collection;
use crate::layout;
use crate::user::User;

/// Number of keys in a page of the scan.
const PAGE_KEYS: u32 = if cfg!(test) { 8 } else { 1000 };
/// Maximum number of concurrent deletes, unless the pass is urgent.
const DELETES_MAX: usize = 64;
/// Number of scanned keys that cost about as much as reading a head.
const KEYS_PER_HEAD: usize = 10;
/// Time without a write after which the writer of a stage counts as dead.
const STAGE_ABANDONED_AFTER: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 60 });

#[cfg(test)]
thread_local! {
    /// A seeded bug: the sweeper remembers that a key had no collection, although a new one may have appeared.
    pub(crate) static TRUSTS_ABSENT_HEAD: std::cell::RefCell<Option<Vec<Vec<u8>>>> = Default::default();
}

/// The keys that a sweeper must look at again later. Each has the time since which it hasn't changed.
#[derive(Default)]
pub(super) struct Suspects {
    pub(super) receipts: BTreeMap<Vec<u8>, Instant>,
    /// The markers of open stages, with their versions.
    pub(super) stages: BTreeMap<Vec<u8>, (u64, Instant)>,
}

/// The state of a pass. It survives a failure.
#[derive(Default)]
pub(super) struct Pass {
    /// Whether commands wait for it. It then doesn't rest between its calls.
    pub(super) is_urgent: bool,
    pub(super) census: Census,
    pub(super) has_deleted: bool,
    after: Option<Vec<u8>>,
    records: Records,
}

/// Consecutive pages of one collection.
struct Run<'a> {
    head: &'a [u8],
    id: Id,
    pages: &'a [Entry],
}

impl Pass {
    /// Handles one page of the scan. Returns whether more may follow.
    pub(super) async fn step(&mut self, user: &User, suspects: &mut Suspects) -> Result<bool, Error> {
        let prefix = format!("{}/", user.root);
        let mut scan = keys_after(user, prefix.as_bytes(), self.after.as_deref()).with_ttls();
        let Some(pairs) = self.paced(scan.next_page()).await? else { return Ok(false) };
        fn owner(pair: &Entry) -> Option<(&[u8], Id)> {
            PageKey::of_collection(&pair.key)
                .filter(|page| page.id != Id::LAST)
                .map(|page| (page.head, page.id))
        }
        let runs = pairs.chunk_by(|a, b| owner(a) == owner(b));
        let runs = Vec::from_iter(
            runs.filter_map(|pages| owner(&pages[0]).map(|(head, id)| Run { head, id, pages })),
        );
        let (garbage, live) = self.find_garbage(user, runs).await?;
        self.delete(user, garbage.iter().flat_map(|run| run.pages).map(|page| &page.key[..]).collect())
            .await?;

        let mut after = pairs.last().map(|pair| pair.key.clone());
        for Run { head, id, pages } in live {
            for marker in pages.iter().filter(|page| number_of(page) >= FIRST_MARKER) {
                self.visit_marker(user, &marker.key, suspects).await?;
            }
            // The scan skips the other pages of a live collection, but not its markers.
            after = after.max(Some(page_key(head, id, FIRST_MARKER - 1)));
            self.census.cost += pages.len() + KEYS_PER_HEAD;
        }
        let mut cancelled = Vec::new();
        for Entry { key, .. } in pairs.iter().filter(|pair| owner(pair).is_none()) {
            self.census.cost += 1;
            let ttl = scan.take_ttl(key);
            if self.records.is_suspect(key, ttl) {
                cancelled.push(&key[..]);
            }
            if date::owner(key).is_some() {
                continue;
            }
            if PageKey::parse(key).is_some() {
                suspects.receipts.entry(key.clone()).or_insert_with(Instant::now);
            } else if let Some((database, _)) = layout::parse_key(&user.root, key) {
                let counts = &mut self.census.databases[usize::from(database)];
                counts.keys += 1;
                counts.expiring += u64::from(ttl.is_some());
                counts.ttl_ms = counts.ttl_ms.saturating_add(ttl.map_or(0, |ttl| ttl.as_millis() as u64));
            }
        }
        self.after = after;
        self.delete_records(user, &cancelled).await?;
        Ok(!scan.is_finished())
    }

    async fn delete_records(&mut self, user: &User, suspects: &[&[u8]]) -> Result<(), Error> {
        for chunk in suspects.chunks(DELETES_MAX) {
            let deletes = chunk.iter().map(|record| records::delete_if_cancelled(user, record));
            for deleted in self.paced(join_all(deletes)).await {
                if deleted? {
                    self.count_deletes(user, 0);
                }
            }
        }
        Ok(())
    }

    /// Returns the runs that are garbage, and the others.
    async fn find_garbage<'a>(
        &self,
        user: &User,
        runs: Vec<Run<'a>>,
    ) -> Result<(Vec<Run<'a>>, Vec<Run<'a>>), Error> {
        let marker = |run: &Run<'_>| page_key(run.head, run.id, FIRST_MARKER);
        let markers = Vec::from_iter(runs.iter().filter(|run| run.id.format == Format::Staged).map(marker));
        // A state of a later release counts as open.
        let is_open =
            |_: &[u8], marker: KeyState| State::parse(&marker.value).is_none_or(|state| state == State::Open);
        let open = self.read(user, &markers, is_open).await?;
        let heads = Vec::from_iter(BTreeSet::from_iter(runs.iter().map(|run| run.head.to_vec())));
        let ids = self
            .read(user, &heads, |key, head| Collection::id_of(key, head.value.into(), &user.gateway.pages))
            .await?;
        Ok(runs.into_iter().partition(|run| {
            let is_staging = open.get(&marker(run)[..]) == Some(&true);
            let id = ids.get(run.head);
            #[cfg(test)]
            let id = TRUSTS_ABSENT_HEAD.with_borrow_mut(|absent| {
                let Some(absent) = absent else { return id };
                absent.extend(id.is_none().then(|| run.head.to_vec()));
                id.filter(|_| !absent.iter().any(|key| key == run.head))
            });
            // A head that this release can't read keeps its pages.
            !is_staging && id.is_none_or(|id| id.is_ok_and(|id| id != Some(run.id)))
        }))
    }

    /// Reads keys in as few calls as their values allow, and keeps a summary of each that exists.
    async fn read<'k, T>(
        &self,
        user: &User,
        keys: &'k [Vec<u8>],
        summarize: impl Fn(&[u8], KeyState) -> T,
    ) -> Result<BTreeMap<&'k [u8], T>, Error> {
        let mut rest = keys;
        let mut count = keys.len();
        let mut found = BTreeMap::new();
        while !rest.is_empty() {
            let (part, later) = rest.split_at(count.min(rest.len()));
            match self.paced(user.client.read_keys(part, KeyParts::Values)).await {
                Err(error) if error.kind == ErrorKind::TooLarge && part.len() > 1 => count = part.len() / 2,
                read => {
                    let states = part.iter().zip(read?.states);
                    found.extend(states.filter_map(|(key, state)| Some((&key[..], summarize(key, state?)))));
                    rest = later;
                }
            }
        }
        Ok(found)
    }

    /// Does what the marker of a stage asks for.
    pub(super) async fn visit_marker(
        &mut self,
        user: &User,
        key: &[u8],
        suspects: &mut Suspects,
    ) -> Result<(), Error> {
        let earlier = suspects.stages.remove(key);
        let Some(marker) = user.client.get(key).await? else { return Ok(()) };
        let PageKey { head, id, number } = PageKey::parse(key).expect("a marker has the key of a page");
        let while_unchanged = Transaction::new().when_version(key, marker.version);
        match State::parse(&marker.value) {
            None => return Ok(()),
            Some(State::Open) => {
                let unchanged = earlier.filter(|(version, _)| *version == marker.version);
                let (version, since) = unchanged.unwrap_or((marker.version, Instant::now()));
                if since.elapsed() < STAGE_ABANDONED_AFTER {
                    suspects.stages.insert(key.to_vec(), (version, since));
                } else if stage::abandon(&user.client, key, version).await? {
                    user.demand.wake();
                }
                return Ok(());
            }
            Some(State::Trash(numbers)) => {
                let pages = Vec::from_iter(numbers.into_iter().map(|number| page_key(head, id, number)));
                self.delete(user, pages.iter().map(Vec::as_slice).collect()).await?;
            }
            Some(State::Abandoned) => {
                let pages = stage::pages_of(number);
                let after = pages.start.checked_sub(1).map(|number| page_key(head, id, number));
                self.delete_stage(user, key, after, &while_unchanged).await?;
            }
        }
        user.client.transact(while_unchanged.delete(key)).await.map(drop)
    }

    /// Deletes the pages of an abandoned stage. `guard` compares its marker, because a later stage may reuse the numbers.
    async fn delete_stage(
        &mut self,
        user: &User,
        marker: &[u8],
        after: Option<Vec<u8>>,
        guard: &Transaction,
    ) -> Result<(), Error> {
        let PageKey { head, id, number } = PageKey::parse(marker).expect("a marker has the key of a page");
        let mut scan = keys_after(user, &redis_layout::keys::pages_prefix(head, id), after.as_deref());
        while let Some(mut pages) = self.paced(scan.next_page()).await? {
            let is_last = pages.last().is_some_and(|page| number_of(page) >= stage::pages_of(number).end);
            pages.retain(|page| stage::pages_of(number).contains(&number_of(page)));
            let mut parts = Vec::from_iter(pages.chunks(DELETES_MAX));
            while let Some(part) = parts.pop() {
                let deletes = part.iter().fold(guard.clone(), |deletes, page| deletes.delete(&page.key));
                match self.paced(user.client.transact(deletes)).await {
                    // The values of deleted keys count toward the limits of a transaction.
                    Err(error) if error.kind == ErrorKind::TooLarge && part.len() > 1 => {
                        parts.extend(part.chunks(1))
                    }
                    reply => self.count_deletes(user, reply?.results.len()),
                }
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    async fn delete(&mut self, user: &User, pages: Vec<&[u8]>) -> Result<(), Error> {
        for chunk in pages.chunks(if self.is_urgent { PAGE_KEYS as usize } else { DELETES_MAX }) {
            let results = self.paced(join_all(chunk.iter().map(|key| user.client.delete(key)))).await;
            self.count_deletes(user, results.iter().filter(|existed| matches!(existed, Ok(true))).count());
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }

    fn count_deletes(&mut self, user: &User, pages: usize) {
        self.has_deleted = true;
        user.gateway.stats.lock().swept_pages += pages as u64;
        // Even if another sweeper was quicker, there is room now.
        user.demand.on_delete();
    }

    /// Rests for as long as the call took, so that clients keep their share of a busy cluster or a tenant's rate.
    async fn paced<T>(&self, call: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let result = call.await;
        if !self.is_urgent {
            sleep(began.elapsed()).await;
        }
        result
    }
}

fn keys_after(user: &User, prefix: &[u8], after: Option<&[u8]>) -> Scan {
    user.scan_after(prefix, after).keys_only().page_size(PAGE_KEYS).paged()
}

fn number_of(page: &Entry) -> u64 {
    PageKey::parse(&page.key).map_or(u64::MAX, |page| page.number)
}
