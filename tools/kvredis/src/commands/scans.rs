//! The commands that go through a whole database. They read it page by page, so they aren't atomic.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::{Cursors, Scan, ScanOptions};
use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::Outcome;
use super::args::{SYNTAX, check_flush_mode, integer, keyword, pattern, quote};
use crate::abort::Abort;
use crate::limits::{DATABASES, REPLY_BYTES_MAX};
use crate::resp::Reply;
use crate::user::User;
use crate::view::{Stop, View};
use crate::{glob, layout};

/// Maximum number of keys in a page.
const PAGE_KEYS_MAX: u32 = 1000;
/// Number of keys in a page of `SCAN` without `COUNT`. Each page costs a write for its cursor.
const PAGE_KEYS_DEFAULT: u32 = 100;
/// Time for which the cluster keeps a cursor.
const CURSOR_TTL: Duration = Duration::from_secs(3600);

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
    match delete_all(view, all, &mut has_deleted).await {
        Ok(()) => Ok(Reply::ok()),
        Err(Abort::TryAgain(reason) | Abort::Refused(reason)) if has_deleted => {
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
    selected.map(|database| Pages::all(view, view.user.key(database, b""))).collect()
}

async fn count(view: &View) -> Outcome {
    let mut pages = Pages::all(view, view.key(b""));
    let mut count = 0;
    while let Some(keys) = pages.next(view).await? {
        count += keys.len();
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
    let mut pages = Pages::all(view, view.key(glob::literal_prefix(pattern)));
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
    let cursor =
        str::from_utf8(&args[0]).ok().and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor")?;
    let mut filter = &b"*"[..];
    let mut size = PAGE_KEYS_DEFAULT;
    let mut wants_strings = true;
    let (options, []) = args[1..].as_chunks() else { return Err(SYNTAX.into()) };
    for [option, value] in options {
        match (keyword(option).as_str(), keyword(value).as_str()) {
            ("match", _) => filter = pattern(value)?,
            ("count", _) if integer(value)? > 0 => size = integer(value)?.try_into().unwrap_or(u32::MAX),
            ("type", "string") => wants_strings = true,
            ("type", "hash" | "list" | "set" | "zset" | "stream") => wants_strings = false,
            ("type", _) => return Err(format!("ERR unknown type name '{}'", quote(value)).into()),
            _ => return Err(SYNTAX.into()),
        }
    }
    let after = load_cursor(&view.user, cursor).await?;
    let mut pages = Pages::new(view, view.key(glob::literal_prefix(filter)), after, size.min(PAGE_KEYS_MAX));
    let keys = if wants_strings { pages.next(view).await?.unwrap_or_default() } else { BTreeSet::new() };
    let cursor = match pages.position {
        Cursors { after: Some(key), end: false } if wants_strings => save_cursor(&view.user, key).await?,
        _ => 0,
    };
    Ok(Reply::Array(vec![
        Reply::bulk(cursor.to_string()),
        Reply::Array(matching_names(view, keys, filter).await),
    ]))
}

async fn matching_names(view: &View, keys: BTreeSet<Vec<u8>>, pattern: &[u8]) -> Vec<Reply> {
    let prefix = view.key(b"").len();
    let mut names = Vec::new();
    for key in keys {
        let name = &key[prefix..];
        if layout::check_name(name).is_ok() && glob::matches(pattern, name) {
            names.push(Reply::bulk(name.to_vec()));
        }
        // A long pattern can take milliseconds for a long name.
        if pattern.len() * name.len() > 1 << 14 {
            tokio::task::yield_now().await;
        }
    }
    names
}

/// Clients parse cursors as numbers, some as floats. So a cursor is a hash below 2^53, under which the key is stored.
async fn save_cursor(user: &User, last_key: Vec<u8>) -> Result<u64, Abort> {
    let cursor = (xxh3_64(&last_key) >> 11).max(1);
    let key = layout::cursor_key(&user.root, cursor);
    // A reader or a full tenant can still scan, but only through this gateway.
    let _refused = user.read(user.client.put_for(&key, &last_key, CURSOR_TTL)).await;
    user.cursors.lock().insert(cursor, last_key.into())?;
    Ok(cursor)
}

async fn load_cursor(user: &User, cursor: u64) -> Result<Option<Vec<u8>>, Stop> {
    let cached = user.cursors.lock().get(&cursor);
    if cursor == 0 || cached.is_some() {
        return Ok(cached.map(Vec::from));
    }
    let stored =
        user.read(user.client.get(&layout::cursor_key(&user.root, cursor), user.consistency)).await?;
    // Starting again without an error could make the client loop forever.
    Ok(Some(stored.ok_or("ERR invalid cursor: it is unknown, or older than an hour")?.value))
}

/// The keys with a prefix, with the changes of the round applied.
struct Pages {
    scan: Scan,
    prefix: Vec<u8>,
    position: Cursors,
}

impl Pages {
    fn all(view: &View, prefix: Vec<u8>) -> Pages {
        Pages::new(view, prefix, None, PAGE_KEYS_MAX)
    }

    fn new(view: &View, prefix: Vec<u8>, after: Option<Vec<u8>>, page: u32) -> Pages {
        let position = Cursors { after, end: false };
        let cursors = Some(position.clone());
        let options =
            ScanOptions { limit: None, keys_only: true, consistency: view.user.consistency, page, cursors };
        Pages { scan: view.user.client.scan(&prefix, options), prefix, position }
    }

    async fn next(&mut self, view: &View) -> Result<Option<BTreeSet<Vec<u8>>>, Abort> {
        if self.position.end {
            return Ok(None);
        }
        let pairs = view.user.read(self.scan.next_page()).await?.unwrap_or_default();
        let mut keys: BTreeSet<_> = pairs.into_iter().map(|pair| pair.key).collect();
        let next = Cursors { after: keys.last().cloned(), end: keys.is_empty() || self.scan.cursors().end };
        for (key, exists) in view.changed_keys() {
            let is_in_page =
                Some(key) > self.position.after.as_ref() && (next.end || Some(key) <= next.after.as_ref());
            if !exists {
                keys.remove(key);
            } else if is_in_page && key.starts_with(&self.prefix) {
                keys.insert(key.clone());
            }
        }
        self.position = next;
        Ok(Some(keys))
    }
}
