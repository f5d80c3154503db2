//! The commands that go through a whole database. `KEYS` and `DBSIZE` see one moment, and the others read each page at
//! its own time.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Entry, Scan};
use futures_util::future::join_all;
use redis_layout::date;
use redis_layout::keys::{Id, PageKey, page_key};

use super::Outcome;
use super::args::{check_flush_mode, pattern};
use super::cursors::{self, Options};
use crate::abort::{Abort, Refusal};
use crate::limits::{DATABASES, REPLY_BYTES_MAX};
use crate::resp::Reply;
use crate::user::User;
use crate::view::View;
use crate::{glob, layout, reader};

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Page,
    Keys,
    Count,
    Random,
    Flush { all: bool },
}

pub(super) async fn run(kind: Kind, view: &mut View, args: &[Bytes]) -> Outcome {
    match kind {
        Kind::Page => scan(view, args).await,
        Kind::Keys => keys(view, pattern(&args[0])?).await,
        Kind::Count => count(view).await,
        Kind::Random => random(view).await,
        Kind::Flush { all } => flush_in_round(view, args, all).await,
    }
}

/// Deletes any number of keys, a page at a time.
pub(crate) async fn flush(view: &View, args: &[Bytes], all: bool) -> Outcome {
    check_flush_mode(args)?;
    let mut has_deleted = false;
    let result = delete_all(view, all, &mut has_deleted).await;
    view.user.demand.wake();
    match result {
        Ok(()) => Ok(Reply::ok()),
        Err(Abort::TryAgain(reason) | Abort::Refused(Refusal { text: reason, .. })) if has_deleted => {
            Err(format!("ERR only some keys were deleted: {reason}").into())
        }
        Err(abort) => Err(abort.into()),
    }
}

async fn delete_all(view: &View, all: bool, has_deleted: &mut bool) -> Result<(), Abort> {
    for mut pages in databases(view, all) {
        while let Some(keys) = pages.next(view).await? {
            delete_page(&view.user, keys, has_deleted).await?;
        }
    }
    Ok(())
}

/// Goes on for as long as a tenant's rate lets some deletes through.
async fn delete_page(user: &User, mut keys: BTreeSet<Vec<u8>>, has_deleted: &mut bool) -> Result<(), Abort> {
    let is_unknown = |error: &client::Error| error.outcome == client::Outcome::Unknown;
    loop {
        let deletes = join_all(keys.iter().map(|key| user.client.delete(key)));
        let results = client::resolve_throttled_writes(deletes).await;
        let has_advanced = results.iter().any(Result::is_ok);
        *has_deleted |= has_advanced;
        keys = keys
            .into_iter()
            .zip(&results)
            .filter(|(_, result)| result.is_err())
            .map(|(key, _)| key)
            .collect();
        let errors = results.into_iter().filter_map(Result::err);
        let Some(worst) = errors.max_by_key(|error| (is_unknown(error), !error.is_temporary())) else {
            return Ok(());
        };
        if !has_advanced || is_unknown(&worst) || !worst.is_temporary() {
            return Err(user.on_error(worst));
        }
    }
}

async fn flush_in_round(view: &mut View, args: &[Bytes], all: bool) -> Outcome {
    check_flush_mode(args)?;
    for mut pages in databases(view, all) {
        while let Some(keys) = pages.next(view).await? {
            for key in keys {
                view.delete(key)?;
            }
        }
    }
    Ok(Reply::ok())
}

fn databases(view: &View, all: bool) -> Vec<Pages> {
    let selected = (0..DATABASES).filter(|database| all || *database == view.database);
    selected
        .map(|database| Pages { hides_overdue: false, ..Pages::all(view, view.user.key(database, b"")) })
        .collect()
}

async fn count(view: &View) -> Outcome {
    let mut pages = Pages::at_one_moment(view, view.key(b""));
    let mut count = 0;
    while let Some(keys) = pages.next(view).await? {
        count += keys.iter().filter(|key| PageKey::parse(key).is_none()).count();
    }
    Ok(Reply::count(count))
}

/// Chooses from the first page, because the store can't find a key by its rank.
async fn random(view: &View) -> Outcome {
    let mut pages = Pages::all(view, view.key(b""));
    while let Some(keys) = pages.next(view).await? {
        let mut names = matching_names(view, keys, b"*").await;
        if !names.is_empty() {
            return Ok(names.swap_remove(rand::random_range(0..names.len())));
        }
    }
    Ok(Reply::Null)
}

async fn keys(view: &View, pattern: &[u8]) -> Outcome {
    let mut pages = Pages::at_one_moment(view, view.key(glob::literal_prefix(pattern)));
    let mut memory = view.user.gateway.budget.reserve();
    let mut names = Vec::new();
    let mut bytes = 0;
    while let Some(keys) = pages.next(view).await? {
        let found = matching_names(view, keys, pattern).await;
        bytes += found.iter().map(Reply::size).sum::<usize>();
        if bytes > REPLY_BYTES_MAX {
            return Err(Abort::reply_too_large().into());
        }
        memory.resize(bytes)?;
        names.extend(found);
    }
    Ok(Reply::Array(names))
}

async fn scan(view: &View, args: &[Bytes]) -> Outcome {
    let options = Options::parse(args, None)?;
    let after = cursors::load(&view.user, options.cursor).await?;
    let mut pages =
        Pages::new(view, view.key(glob::literal_prefix(options.pattern)), after, options.count, options.kind)
            .paged();
    let keys = pages.next(view).await?.unwrap_or_default();
    let cursor = match pages.position {
        Position { after: Some(key), end: false } => cursors::save(&view.user, key).await?,
        _ => 0,
    };
    Ok(cursors::reply(cursor, matching_names(view, keys, options.pattern).await))
}

async fn matching_names(view: &View, keys: BTreeSet<Vec<u8>>, pattern: &[u8]) -> Vec<Reply> {
    let prefix = view.key(b"").len();
    let mut names = Vec::new();
    for key in keys {
        let name = &key[prefix..];
        if layout::check_name(name).is_ok() && cursors::matches(pattern, name).await == Ok(true) {
            names.push(Reply::bulk(name.to_vec()));
        }
    }
    names
}

/// The last key that a listing has passed, and whether it is complete.
struct Position {
    after: Option<Vec<u8>>,
    end: bool,
}

/// The keys with a prefix, with the changes of the round applied. A collection appears only with its head and its receipts.
struct Pages {
    scan: Scan,
    prefix: Vec<u8>,
    position: Position,
    only: Option<layout::Kind>,
    hides_overdue: bool,
}

impl Pages {
    fn all(view: &View, prefix: Vec<u8>) -> Pages {
        Pages::at_one_moment(view, prefix).paged()
    }

    fn at_one_moment(view: &View, prefix: Vec<u8>) -> Pages {
        Pages::new(view, prefix, None, cursors::COUNT_MAX, None)
    }

    fn paged(self) -> Pages {
        Pages { scan: self.scan.paged(), ..self }
    }

    fn new(
        view: &View,
        prefix: Vec<u8>,
        after: Option<Vec<u8>>,
        page: u32,
        only: Option<layout::Kind>,
    ) -> Pages {
        let mut scan = view.user.scan_after(&prefix, after.as_deref()).page_size(page);
        if only.is_none() {
            scan = scan.keys_only();
        }
        Pages { scan, prefix, position: Position { after, end: false }, only, hides_overdue: true }
    }

    async fn next(&mut self, view: &View) -> Result<Option<BTreeSet<Vec<u8>>>, Abort> {
        if self.position.end {
            return Ok(None);
        }
        let pairs = view.user.read(self.scan.next_page()).await?.unwrap_or_default();
        let mut next = Position {
            after: pairs.last().map(|pair| pair.key.clone()),
            end: pairs.is_empty() || self.scan.is_finished(),
        };
        // The scan jumps over the rest of a large collection.
        if let Some(page) = next.after.as_deref().and_then(PageKey::of_collection) {
            let last = page_key(page.head, Id::LAST, u64::MAX);
            self.scan.skip_through(&last);
            next.after = Some(last);
        }
        let dated = if self.hides_overdue { possibly_dated(&pairs, next.end) } else { Vec::new() };
        let is_wanted = |kind| self.only.is_none_or(|only| kind == Ok(only));
        let wanted = pairs.into_iter().filter(|pair| is_wanted(layout::Kind::of(&pair.value)));
        let mut keys: BTreeSet<_> = wanted.map(|pair| pair.key).collect();
        for key in Box::pin(reader::find_overdue(&view.user, &dated)).await? {
            keys.remove(key);
        }
        for (key, value) in view.changed_keys() {
            let is_in_page =
                Some(key) > self.position.after.as_ref() && (next.end || Some(key) <= next.after.as_ref());
            if !value.is_some_and(|value| is_wanted(value.kind())) {
                keys.remove(key);
            } else if is_in_page && key.starts_with(&self.prefix) {
                keys.insert(key.clone());
            }
        }
        keys.retain(|key| PageKey::of_collection(key).is_none() && date::owner(key).is_none());
        self.position = next;
        Ok(Some(keys))
    }
}

/// The keys of a page whose date records are in that page, or would come after it. A record begins with its key.
fn possibly_dated(pairs: &[Entry], is_last_page: bool) -> Vec<Vec<u8>> {
    let owners = BTreeSet::from_iter(pairs.iter().filter_map(|pair| date::owner(&pair.key)));
    let end = pairs.last().filter(|_| !is_last_page);
    let keys = pairs.iter().map(|pair| &pair.key);
    keys.filter(|key| owners.contains(&key[..]) || end.is_some_and(|end| end.key.starts_with(key)))
        .cloned()
        .collect()
}
