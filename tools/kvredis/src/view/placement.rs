//! Decides how the changed pages of a round reach the store: in its transaction, or staged ahead of it.
//!
//! A usual transaction holds 4,096 keys and 8 MiB. A large one pauses the nodes, so it is only for rounds that need it even
//! without their pages. If the pages exceed the limits, the largest collections are staged until the rest
//! fits. For a staged collection, the transaction has only the head and the marker, whatever its size.
//!
//! A stage needs room before it frees any. So a frugal round overwrites its pages in a large transaction, which also
//! deletes as many freed pages as it can. A marker lists the others for a sweeper.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use client::Transaction;
use redis_layout::head::Head;
use redis_layout::keys::{Id, page_key};
use redis_layout::stage::{self, Stage};

use super::changes::{Change, Value};
use super::{View, pages};
use crate::abort::Abort;
use crate::collection::{Collection, Encoded};
use crate::extra_time::KEY_BYTES;
use crate::limits::{
    LARGE_TXN_BYTES_MAX, LARGE_TXN_ITEM_BYTES, LARGE_TXN_KEYS_MAX, STRING_BYTES_MAX, TXN_BYTES_MAX,
    TXN_KEYS_MAX,
};
use crate::user::User;

/// Tests stage most collections of a few pages.
const PAGES_MAX: usize = if cfg!(test) { 12 } else { LARGE_TXN_KEYS_MAX };
/// Maximum number of times that a transaction names a key: to compare its version and its deadline, to write it, and to
/// set its time to live.
const USES_PER_KEY: usize = 4;
/// Maximum number of pages that a frugal round deletes itself. Tests leave most of them to a sweeper.
const DELETES_MAX: usize = if cfg!(test) { 64 } else { LARGE_TXN_KEYS_MAX };
/// Maximum number of pages that a marker lists. It is one value.
const TRASH_PAGES_MAX: usize = STRING_BYTES_MAX / size_of::<u64>() - 1;

/// The keys, pages and bytes that count toward the limits of a transaction.
#[derive(Clone, Copy, Default)]
struct Load {
    keys: usize,
    pages: usize,
    request_bytes: usize,
    /// The values of compared and deleted keys count as read.
    read_bytes: usize,
}

impl Load {
    fn plus(self, other: Load) -> Load {
        Load {
            keys: self.keys + other.keys,
            pages: self.pages + other.pages,
            request_bytes: self.request_bytes + other.request_bytes,
            read_bytes: self.read_bytes + other.read_bytes,
        }
    }

    fn fits(self, is_large: bool) -> bool {
        self.pages <= PAGES_MAX && self.fits_store(is_large)
    }

    fn fits_store(self, is_large: bool) -> bool {
        let (keys_max, fits_bytes) = if is_large {
            let items = USES_PER_KEY * self.keys + self.pages;
            (LARGE_TXN_KEYS_MAX, self.request_bytes + items * LARGE_TXN_ITEM_BYTES <= LARGE_TXN_BYTES_MAX)
        } else {
            (TXN_KEYS_MAX, self.request_bytes.max(self.read_bytes) <= TXN_BYTES_MAX)
        };
        self.keys + self.pages <= keys_max && fits_bytes
    }

    /// Number of deletes of keys of this size that a large transaction has room for.
    fn deletes_left(self, key_bytes: usize) -> usize {
        let bytes = self.request_bytes + (USES_PER_KEY * self.keys + self.pages) * LARGE_TXN_ITEM_BYTES;
        let by_size = LARGE_TXN_BYTES_MAX.saturating_sub(bytes) / (key_bytes + LARGE_TXN_ITEM_BYTES);
        by_size.min(LARGE_TXN_KEYS_MAX.saturating_sub(self.keys + self.pages))
    }

    /// That of a marker that lists this many pages of a collection.
    fn of_trash(collection: &Collection, pages: usize) -> Load {
        if pages == 0 {
            return Load::default();
        }
        let key_bytes = page_key(collection.key(), collection.id(), 0).len();
        Load { keys: 1, request_bytes: 2 * key_bytes + 1 + pages * size_of::<u64>(), ..Load::default() }
    }

    fn of_puts(pages: &[(Vec<u8>, Bytes)]) -> Load {
        let request_bytes = pages.iter().map(|(key, page)| key.len() + page.len()).sum();
        Load { pages: pages.len(), request_bytes, ..Load::default() }
    }

    fn of_deletes(view: &View, pages: &[Vec<u8>]) -> Load {
        let pager = view.pager.lock();
        let read_bytes = pages.iter().map(|key| pager.size_of(key)).sum();
        Load { keys: 0, pages: pages.len(), request_bytes: pages.iter().map(Vec::len).sum(), read_bytes }
    }
}

/// The writes for the collections of a round. Dropping it abandons the stages that haven't committed.
pub(super) struct Placed {
    user: Arc<User>,
    pub(super) heads: Vec<(Vec<u8>, Bytes)>,
    /// The pages that the transaction writes and deletes.
    pub(super) pages: Vec<(Vec<u8>, Bytes)>,
    pub(super) freed: Vec<Vec<u8>>,
    /// Each with the numbers of the pages that its commit turns into garbage.
    pub(super) stages: Vec<(Stage, Vec<u64>)>,
    pub(super) trash: Vec<Trash>,
    /// Whether the commit turns pages into garbage that it neither deletes nor lists.
    pub(super) leaves_garbage: bool,
    /// Number of the pages that didn't exist before.
    pub(super) new_pages: usize,
}

/// The freed pages of a collection that a frugal round lists in a marker.
pub(super) struct Trash {
    head: Vec<u8>,
    id: Id,
    /// The page number that names the marker.
    first_page: u64,
    numbers: Vec<u64>,
}

impl Trash {
    pub(super) fn add_to(&self, transaction: Transaction) -> Transaction {
        stage::put_trash(transaction, &self.head, self.id, self.first_page, &self.numbers)
    }
}

/// A changed collection, encoded for the transaction.
struct Candidate<'a> {
    collection: &'a Collection,
    encoded: Encoded,
    freed: Vec<Vec<u8>>,
    load: Load,
}

impl Placed {
    pub(super) async fn of(view: &View) -> Result<Placed, Abort> {
        if view.is_frugal() {
            return Box::pin(Placed::frugally(view)).await;
        }
        let mut placed = Placed::new(view);
        let mut candidates = Vec::from_iter(changed_collections(view).map(|it| Candidate::of(view, it)));
        let mut load = load_without_pages(view, candidates.iter().map(|candidate| &candidate.encoded));
        let is_large = !load.fits(false);
        // A stage needs the version of its head, and compared values must not make a transaction too large.
        let whole = candidates.iter().fold(load, |sum, candidate| sum.plus(candidate.load));
        let has_copy = candidates.iter().any(|candidate| candidate.collection.origin.is_some());
        if (has_copy || !whole.fits(false)) && view.compared_values().next().is_some() {
            return Err(Abort::Conflict);
        }
        candidates.sort_by_key(|candidate| candidate.load.request_bytes + candidate.load.read_bytes);
        for Candidate { collection, encoded, freed, load: own } in candidates {
            // A stage takes a key for its marker.
            if let Some((key, id)) = &collection.origin {
                load.keys += 1;
                Box::pin(placed.copy_pages(view, collection, encoded.head, (key, *id))).await?;
            } else if own.pages == 0 || load.plus(own).fits(is_large) {
                load = load.plus(own);
                placed.add(collection, encoded, freed);
            } else {
                load.keys += 1;
                drop(encoded);
                placed.stage(view, collection).await?;
            }
        }
        if load.keys + load.pages > LARGE_TXN_KEYS_MAX {
            return Err(Abort::too_many_keys());
        }
        placed.free_pages_of_removed(view, load, is_large);
        Ok(placed)
    }

    fn new(view: &View) -> Placed {
        Placed {
            user: view.user.clone(),
            heads: Vec::new(),
            pages: Vec::new(),
            freed: Vec::new(),
            stages: Vec::new(),
            trash: Vec::new(),
            leaves_garbage: false,
            new_pages: 0,
        }
    }

    /// Stages only the collections whose changed pages exceed a large transaction.
    async fn frugally(view: &View) -> Result<Placed, Abort> {
        debug_assert!(!view.relies_on_predictions(), "a frugal round predicts nothing");
        let mut placed = Placed::new(view);
        let mut garbage: BTreeMap<(&[u8], Id), Vec<u64>> = BTreeMap::new();
        for (key, pages) in &view.changes.freed {
            for (id, number) in pages {
                garbage.entry((key, *id)).or_default().push(*number);
            }
        }
        let collections = Vec::from_iter(changed_collections(view).map(|it| (it, it.encode())));
        let mut load = load_without_pages(view, collections.iter().map(|(_, encoded)| encoded));
        for (collection, encoded) in collections {
            debug_assert!(collection.origin.is_none(), "a round with a lazy copy removes no elements");
            let owner = (collection.key(), collection.id());
            let freed = garbage.get(&owner).map_or(0, Vec::len);
            let own = Load::of_puts(&encoded.pages).plus(Load::of_trash(collection, freed));
            if freed <= TRASH_PAGES_MAX && (own.pages + freed == 0 || load.plus(own).fits_store(true)) {
                load = load.plus(own);
                placed.add(collection, encoded, Vec::new());
            } else {
                load.keys += 1;
                garbage.remove(&owner);
                drop(encoded);
                placed.stage(view, collection).await.map_err(Abort::advise_smaller_steps)?;
            }
        }
        placed.delete_garbage(view, garbage, load);
        Ok(placed)
    }

    /// Gives each collection an equal share of the deletes, because in a tenant they make room only in their own shard.
    fn delete_garbage(&mut self, view: &View, garbage: BTreeMap<(&[u8], Id), Vec<u64>>, mut load: Load) {
        let mut garbage = Vec::from_iter(garbage);
        garbage.sort_by_key(|(_, numbers)| numbers.len());
        let count = garbage.len();
        for (index, ((head, id), mut numbers)) in garbage.into_iter().enumerate() {
            let key_bytes = page_key(head, id, 0).len();
            let share = load.deletes_left(key_bytes).min(DELETES_MAX) / (count - index);
            let rest = numbers.split_off(share.min(numbers.len()));
            load.pages += numbers.len();
            load.request_bytes += numbers.len() * key_bytes;
            self.freed.extend(numbers.into_iter().map(|number| page_key(head, id, number)));
            if rest.is_empty() {
                continue;
            }
            match changed_collection(view, head).filter(|it| it.id() == id && it.has_pages()) {
                Some(collection) => {
                    let (stage_id, first_page) = collection.place_for_stage();
                    debug_assert_eq!(stage_id, id, "only a collection with stored pages frees some");
                    self.trash.push(Trash { head: head.to_vec(), id, first_page, numbers: rest });
                }
                None => self.leaves_garbage = true,
            }
        }
        view.extra_time.cover(self.freed.len() * KEY_BYTES);
    }

    fn add(&mut self, collection: &Collection, encoded: Encoded, freed: Vec<Vec<u8>>) {
        self.heads.push((collection.key().to_vec(), encoded.head));
        self.pages.extend(encoded.pages);
        self.freed.extend(freed);
        self.new_pages += encoded.new_pages;
    }

    /// Writes the pages of a collection under unused numbers. A failure has no effect that a client could see.
    async fn stage(&mut self, view: &View, collection: &Collection) -> Result<(), Abort> {
        let key = collection.key();
        let user = &view.user;
        let (id, first_page) = collection.place_for_stage();
        let Encoded { head, pages, mut replaced, .. } = collection.encode_staged(id, first_page);
        replaced.extend(view.changes.freed_pages(key, id));
        let guard = match view.fetched.get(key).filter(|_| id == collection.id()) {
            Some(fetched) => Transaction::new().when_version(key, fetched.stamp.version),
            None => Transaction::new(),
        };
        self.heads.push((key.to_vec(), head));
        self.stages.push((Stage::new(key, id, first_page), replaced));
        let (stage, _) = self.stages.last().expect("it was just added");
        view.on_staged(&[]);
        check_open(view, stage.open(&user.client, guard).await)?;
        for batch in stage::batches(&pages) {
            check_open(view, stage.write(&user.client, batch).await)?;
            view.on_staged(batch);
        }
        self.new_pages += pages.len();
        Ok(())
    }

    /// Stages the pages of `origin` for its copy, a few at a time. So a collection of any size can be renamed.
    async fn copy_pages(
        &mut self,
        view: &View,
        copy: &Collection,
        head: Bytes,
        origin: (&[u8], Id),
    ) -> Result<(), Abort> {
        let user = &view.user;
        let mut links = Head::parse(&head).expect("a lazy copy has pages").links;
        self.heads.push((copy.key().to_vec(), head));
        self.stages.push((Stage::new(copy.key(), copy.id(), 0), Vec::new()));
        let (stage, _) = self.stages.last().expect("it was just added");
        view.on_staged(&[]);
        check_open(view, stage.open(&user.client, Transaction::new()).await)?;
        let mut bytes = 0;
        while !links.is_empty() {
            let read = pages::read_linked(view, origin, &mut links).await?.into_iter();
            let pages =
                Vec::from_iter(read.map(|(number, page)| (page_key(copy.key(), copy.id(), number), page)));
            // Each page is read and written.
            bytes += 2 * pages.iter().map(|(key, page)| KEY_BYTES + key.len() + page.len()).sum::<usize>();
            view.extra_time.cover(bytes);
            for batch in stage::batches(&pages) {
                check_open(view, stage.write(&user.client, batch).await)?;
                view.on_staged(batch);
            }
            self.new_pages += pages.len();
        }
        Ok(())
    }

    /// Deletes the freed pages of collections that have lost their keys too, if that fits. Otherwise a sweeper does.
    fn free_pages_of_removed(&mut self, view: &View, load: Load, is_large: bool) {
        let is_removed = |key: &[u8], id| changed_collection(view, key).is_none_or(|it| it.id() != id);
        let freed =
            view.changes.freed.iter().flat_map(|(key, pages)| pages.iter().map(move |page| (key, page)));
        let removed = freed.filter(|(key, (id, _))| is_removed(key, *id));
        let keys = Vec::from_iter(removed.map(|(key, (id, number))| page_key(key, *id, *number)));
        if load.plus(Load::of_deletes(view, &keys)).fits(is_large) {
            self.freed.extend(keys);
        }
    }
}

/// Fails unless a step of a stage has found it open. No client sees that step, so its outcome doesn't matter.
fn check_open(view: &View, is_open: Result<bool, client::Error>) -> Result<(), Abort> {
    match is_open.map_err(|error| view.on_write_error(error)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Abort::Conflict),
        Err(Abort::Unknown(reason)) => Err(Abort::TryAgain(reason)),
        Err(abort) => Err(abort),
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        for (stage, _) in self.stages.drain(..) {
            let user = self.user.clone();
            tokio::spawn(async move {
                // Otherwise a sweeper finds out later.
                let _abandoned = stage.abandon(&user.client).await;
                user.demand.wake();
            });
        }
    }
}

impl Candidate<'_> {
    fn of<'a>(view: &View, collection: &'a Collection) -> Candidate<'a> {
        let key = collection.key();
        let id = collection.id();
        let encoded = collection.encode();
        let freed = Vec::from_iter(view.changes.freed_pages(key, id).map(|number| page_key(key, id, number)));
        let puts = Load::of_puts(&encoded.pages);
        Candidate { collection, load: puts.plus(Load::of_deletes(view, &freed)), encoded, freed }
    }
}

fn changed_collection<'a>(view: &'a View, key: &[u8]) -> Option<&'a Collection> {
    match view.changes.by_key.get(key)? {
        Change::Put(Value::Collection(collection), _) => Some(collection),
        _ => None,
    }
}

fn changed_collections(view: &View) -> impl Iterator<Item = &Collection> {
    view.changes.by_key.keys().filter_map(|key| changed_collection(view, key))
}

fn load_without_pages<'a>(view: &View, collections: impl Iterator<Item = &'a Encoded>) -> Load {
    let changes = &view.changes;
    let only_read = view.observed().map(|(key, _)| key).filter(|key| !changes.by_key.contains_key(*key));
    let (keys, key_bytes) =
        only_read.chain(changes.by_key.keys()).fold((0, 0), |(n, bytes), key| (n + 1, bytes + key.len()));
    let strings = changes.by_key.values().map(|change| match change {
        Change::Put(Value::Stored(stored), _) => stored.len(),
        _ => 0,
    });
    let heads = collections.map(|encoded| encoded.head.len());
    Load {
        keys: keys + usize::from(!changes.messages.is_empty()),
        pages: 0,
        request_bytes: USES_PER_KEY * key_bytes
            + strings.chain(heads).chain(view.compared_values().map(Bytes::len)).sum::<usize>()
            + changes.messages.len(),
        read_bytes: view.fetched_bytes,
    }
}
