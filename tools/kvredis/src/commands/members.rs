//! The commands that several types of collections share.

use bytes::Bytes;
use rand::RngExt;

use super::Outcome;
use super::args::{SYNTAX, integer, keyword};
use super::cursors::{self, Options};
use crate::abort::Abort;
use crate::collection::{Collection, Item, score, separator};
use crate::glob;
use crate::layout::Kind;
use crate::limits::ELEMENTS_MAX;
use crate::resp::Reply;
use crate::view::{Stop, View};

pub(super) fn len(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    Ok(Reply::count(view.open(&args[0], kind)?.len()))
}

pub(super) fn contains(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    Ok(Reply::count(view.open(&args[0], kind)?.items.get(&args[1]).is_some()))
}

pub(super) fn get(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    Ok(value_reply(kind, view.open(&args[0], kind)?.items.get(&args[1])))
}

pub(super) fn get_many(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    let collection = view.open(&args[0], kind)?;
    Ok(Reply::Array(args[1..].iter().map(|key| value_reply(kind, collection.items.get(key))).collect()))
}

pub(super) fn remove(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    let mut collection = view.open(&args[0], kind)?;
    let count = args[1..].iter().filter(|key| collection.remove(key)).count();
    save_if_changed(view, collection, count)
}

/// Replies with the number of changes. Without any, the key keeps its version, so no `WATCH` fails.
pub(super) fn save_if_changed(view: &mut View, collection: Collection, count: usize) -> Outcome {
    if count > 0 {
        view.save(collection)?;
    }
    Ok(Reply::count(count))
}

/// Replaces any value with a new collection, and replies with its length.
pub(super) fn store(view: &mut View, name: &[u8], kind: Kind, items: Vec<Item>) -> Outcome {
    let count = items.len();
    view.create(name, kind, items)?;
    Ok(Reply::count(count))
}

/// Reads all items. Fails at once if no reply could hold them.
pub(super) fn all(collection: &Collection) -> Result<Vec<Item>, Abort> {
    check_count(collection.len())?;
    Ok(collection.all())
}

pub(super) fn check_count(count: usize) -> Result<(), Abort> {
    if count > ELEMENTS_MAX { Err(Abort::too_many_elements()) } else { Ok(()) }
}

pub(super) fn keys(items: Vec<Item>) -> Vec<Reply> {
    items.into_iter().map(|item| Reply::Bulk(item.key)).collect()
}

pub(super) fn values(items: Vec<Item>) -> Vec<Reply> {
    items.into_iter().map(|item| Reply::Bulk(item.value)).collect()
}

/// Keys and their values or scores in turn.
pub(super) fn pairs(kind: Kind, items: Vec<Item>) -> Vec<Reply> {
    items.into_iter().flat_map(|item| [Reply::Bulk(item.key), value_reply(kind, Some(item.value))]).collect()
}

pub(super) fn listing(kind: Kind, items: Vec<Item>, with_values: bool) -> Reply {
    if with_values { Reply::Pairs(pairs(kind, items)) } else { Reply::Array(keys(items)) }
}

fn value_reply(kind: Kind, value: Option<Bytes>) -> Reply {
    match (kind, value) {
        (Kind::Set, value) => Reply::count(value.is_some()),
        (Kind::SortedSet, Some(value)) => Reply::Double(score::decode(&value)),
        (_, value) => Reply::optional(value),
    }
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`
pub(super) fn random(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    let count = args.get(1).map(|count| integer(count)).transpose()?;
    let with_values = match (kind, args.get(2..).unwrap_or_default()) {
        (_, []) => false,
        (Kind::Hash, [option]) if keyword(option) == "withvalues" => true,
        (Kind::SortedSet, [option]) if keyword(option) == "withscores" => true,
        _ => return Err(SYNTAX.into()),
    };
    let collection = view.open(&args[0], kind)?;
    let mut items = sample(view, &collection, count.unwrap_or(1))?;
    Ok(if count.is_some() {
        listing(kind, items, with_values)
    } else {
        Reply::optional(items.pop().map(|item| item.key))
    })
}

/// A negative count allows repetitions.
pub(super) fn sample(view: &View, collection: &Collection, count: i64) -> Result<Vec<Item>, Stop> {
    let len = collection.len();
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 && wanted > ELEMENTS_MAX {
        return Err("ERR value is out of range".into());
    }
    if len == 0 || (count > 0 && wanted >= len) {
        return Ok(all(collection)?);
    }
    check_count(wanted)?;
    let mut rng = view.rng();
    let ranks = if count < 0 {
        (0..wanted).map(|_| rng.random_range(0..len)).collect()
    } else {
        rand::seq::index::sample(&mut rng, len, wanted).into_vec()
    };
    Ok(ranks.into_iter().flat_map(|rank| collection.items.range(rank..rank + 1)).collect())
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. The cursor stands for a key, so removals make the scan miss nothing.
pub(super) async fn scan(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    let options = Options::parse(&args[1..], Some(kind))?;
    let tree = view.open(&args[0], kind)?.items;
    let prefix = glob::literal_prefix(options.pattern);
    let from = cursors::load(&view.user, options.cursor).await?.unwrap_or_default();
    let start = tree.rank(prefix.max(&from));
    let count = if tree.has_pages() { options.count as usize } else { tree.len() };
    let mut items = tree.range(start..start + count + 1);
    view.require_pages()?;
    items.retain(|item| item.key.starts_with(prefix));
    let mut cursor = 0;
    if let Some(next) = items.get(count) {
        cursor = cursors::save(&view.user, separator(&items[count - 1].key, &next.key).into()).await?;
    }
    let mut found = Vec::new();
    for item in items.into_iter().take(count) {
        if cursors::matches(options.pattern, &item.key).await? {
            found.push(Reply::Bulk(item.key));
            found.extend(
                options.with_values.then(|| Reply::optional(value_reply(kind, Some(item.value)).into_bulk())),
            );
        }
    }
    Ok(cursors::reply(cursor, found))
}
