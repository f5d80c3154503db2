//! The commands that take elements from an end of a list or a sorted set.

use std::ops::Range;

use bytes::Bytes;

use super::args::{SYNTAX, count, key_count, keyword, timeout, wrong_arity};
use super::{Outcome, members};
use crate::collection::Item;
use crate::layout::Kind;
use crate::receipts;
use crate::resp::Reply;
use crate::view::{Stop, View};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The left end, or the lowest score.
    Front,
    Back,
}

impl End {
    pub(super) fn parse(arg: &[u8], kind: Kind) -> Result<End, &'static str> {
        match (kind, keyword(arg).as_str()) {
            (Kind::List, "left") | (Kind::SortedSet, "min") => Ok(End::Front),
            (Kind::List, "right") | (Kind::SortedSet, "max") => Ok(End::Back),
            _ => Err(SYNTAX),
        }
    }

    /// Skips `offset` of the ranks from this end, and returns the next `count`.
    pub(super) fn select(self, ranks: Range<usize>, offset: usize, count: usize) -> Range<usize> {
        let offset = offset.min(ranks.len());
        let count = count.min(ranks.len() - offset);
        let start = if self == End::Front { ranks.start + offset } else { ranks.end - offset - count };
        start..start + count
    }

    /// Makes ascending items begin at this end.
    pub(super) fn order<T>(self, mut items: Vec<T>) -> Vec<T> {
        if self == End::Back {
            items.reverse();
        }
        items
    }
}

pub(super) fn of_list(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    match args {
        [_] => {
            let popped = pop(view, args, Kind::List, end, 1)?;
            Ok(Reply::optional(popped.and_then(|(_, mut items)| items.pop()).map(|item| item.value)))
        }
        [_, wanted] => {
            let popped = pop(view, &args[..1], Kind::List, end, count(wanted)?)?;
            Ok(popped.map_or(Reply::NullArray, |(_, items)| Reply::Array(members::values(items))))
        }
        _ => Err(wrong_arity(if end == End::Front { "lpop" } else { "rpop" }).into()),
    }
}

pub(super) fn of_sorted_set(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    let wanted = match args {
        [_] => None,
        [_, wanted] => Some(count(wanted)?),
        _ => return Err(SYNTAX.into()),
    };
    let (_, items) = pop(view, &args[..1], Kind::SortedSet, end, wanted.unwrap_or(1))?.unwrap_or_default();
    let pairs = members::pairs(Kind::SortedSet, items);
    Ok(if wanted.is_some() { Reply::Pairs(pairs) } else { Reply::Array(pairs) })
}

/// `BLPOP`, `BRPOP`, `BZPOPMIN` and `BZPOPMAX`
pub(super) fn blocking(view: &mut View, args: &[Bytes], kind: Kind, end: End) -> Outcome {
    let (time, names) = args.split_last().ok_or(SYNTAX)?;
    timeout(time)?;
    let Some((name, items)) = pop(view, names, kind, end, 1)? else { return Ok(Reply::NullArray) };
    receipts::write(view, &name, end == End::Back, &items[0].value)?;
    let mut parts = if kind == Kind::List { members::values(items) } else { members::pairs(kind, items) };
    parts.insert(0, Reply::Bulk(name));
    Ok(Reply::Array(parts))
}

/// `LMPOP` and `ZMPOP`
pub(super) fn many(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    let Some((names, [end, options @ ..])) = args[1..].split_at_checked(key_count(&args[0])?) else {
        return Err(SYNTAX.into());
    };
    let end = End::parse(end, kind)?;
    let wanted = match options {
        [] => 1,
        [option, wanted] if keyword(option) == "count" => {
            key_count(wanted).map_err(|_| "ERR count should be greater than 0")?
        }
        _ => return Err(SYNTAX.into()),
    };
    let Some((name, items)) = pop(view, names, kind, end, wanted)? else { return Ok(Reply::NullArray) };
    let elements =
        if kind == Kind::List { members::values(items) } else { Reply::nest(members::pairs(kind, items)) };
    Ok(Reply::Array(vec![Reply::Bulk(name), Reply::Array(elements)]))
}

pub(super) fn blocking_many(view: &mut View, args: &[Bytes], kind: Kind) -> Outcome {
    timeout(&args[0])?;
    many(view, &args[1..], kind)
}

/// Takes items from the first collection that exists. Returns its name with them.
fn pop(
    view: &mut View,
    names: &[Bytes],
    kind: Kind,
    end: End,
    count: usize,
) -> Result<Option<(Bytes, Vec<Item>)>, Stop> {
    for name in names {
        let mut collection = view.open_source(name, kind)?;
        if collection.len() > 0 {
            let ranks = end.select(0..collection.len(), 0, count);
            members::check_count(ranks.len())?;
            let items = end.order(collection.range(ranks.clone()));
            collection.remove_range(ranks);
            members::save_if_changed(view, collection, count)?;
            return Ok(Some((name.clone(), items)));
        }
    }
    Ok(None)
}
