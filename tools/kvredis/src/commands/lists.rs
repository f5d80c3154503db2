//! The commands of lists, except their pops.

use bytes::Bytes;

use super::args::{SYNTAX, count, integer, keyword, ranks, timeout};
use super::pops::End;
use super::{Outcome, members};
use crate::collection::Collection;
use crate::layout::Kind::List;
use crate::resp::Reply;
use crate::view::View;

/// Minimum and maximum number of elements that a search reads at once.
const SEARCH_ELEMENTS_MIN: usize = 16;
const SEARCH_ELEMENTS_MAX: usize = 1 << 18;

pub(super) fn push(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    let mut list = view.open(&args[0], List)?;
    for element in &args[1..] {
        add(&mut list, end, element.clone());
    }
    save(view, list)
}

pub(super) fn push_if_present(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    if view.open(&args[0], List)?.len() == 0 { Ok(Reply::Integer(0)) } else { push(view, args, end) }
}

pub(super) fn get(view: &mut View, args: &[Bytes]) -> Outcome {
    let list = view.open(&args[0], List)?;
    let index = integer(&args[1])?;
    Ok(Reply::optional(list.range(ranks(index, index, list.len())).pop().map(|item| item.value)))
}

pub(super) fn set(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut list = Some(view.open(&args[0], List)?).filter(|list| list.len() > 0).ok_or("ERR no such key")?;
    let index = integer(&args[1])?;
    let rank = ranks(index, index, list.len()).next().ok_or("ERR index out of range")?;
    list.remove_range(rank..rank + 1);
    list.items.insert(rank, args[2].clone());
    view.save(list)?;
    Ok(Reply::ok())
}

pub(super) fn range(view: &mut View, args: &[Bytes]) -> Outcome {
    let first = integer(&args[1])?;
    let last = integer(&args[2])?;
    let list = view.open(&args[0], List)?;
    let ranks = ranks(first, last, list.len());
    members::check_count(ranks.len())?;
    Ok(Reply::Array(members::values(list.range(ranks))))
}

pub(super) fn trim(view: &mut View, args: &[Bytes]) -> Outcome {
    let first = integer(&args[1])?;
    let last = integer(&args[2])?;
    let mut list = view.open(&args[0], List)?;
    let len = list.len();
    let kept = ranks(first, last, len);
    list.remove_ranges([0..kept.start, kept.end..len]);
    members::save_if_changed(view, list, len - kept.len())?;
    Ok(Reply::ok())
}

pub(super) fn insert(view: &mut View, args: &[Bytes]) -> Outcome {
    let offset = ["before", "after"].iter().position(|side| *side == keyword(&args[1])).ok_or(SYNTAX)?;
    let mut list = view.open(&args[0], List)?;
    let Some(rank) = search(&list, &args[2], End::Front, 1, usize::MAX).pop() else {
        return Ok(Reply::Integer(if list.len() == 0 { 0 } else { -1 }));
    };
    list.items.insert(rank + offset, args[3].clone());
    save(view, list)
}

pub(super) fn remove(view: &mut View, args: &[Bytes]) -> Outcome {
    let (end, wanted) = direction(integer(&args[1])?)?;
    let mut list = view.open(&args[0], List)?;
    let found = end.order(search(&list, &args[2], end, unlimited_if_zero(wanted), usize::MAX));
    view.require_pages()?;
    for run in found.chunk_by(|a, b| a + 1 == *b).rev() {
        list.remove_range(run[0]..run[0] + run.len());
    }
    members::save_if_changed(view, list, found.len())
}

pub(super) fn position(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut rank = 1;
    let mut wanted = None;
    let mut depth = 0;
    let (options, []) = args[2..].as_chunks() else { return Err(SYNTAX.into()) };
    for [option, value] in options {
        match keyword(option).as_str() {
            "rank" => rank = integer(value)?,
            "count" => wanted = Some(count(value).map_err(|_| "ERR COUNT can't be negative")?),
            "maxlen" => depth = count(value).map_err(|_| "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let (end, first) = direction(rank)?;
    let skipped =
        first.checked_sub(1).ok_or("ERR RANK can't be zero: 1 is the first match, and -1 the last")?;
    let matches = unlimited_if_zero(wanted.unwrap_or(1)).saturating_add(skipped);
    let found = search(&view.open(&args[0], List)?, &args[1], end, matches, unlimited_if_zero(depth));
    let mut positions = found.into_iter().skip(skipped).map(Reply::count);
    Ok(if wanted.is_some() {
        Reply::Array(positions.collect())
    } else {
        positions.next().unwrap_or(Reply::Null)
    })
}

/// `LMOVE`, `RPOPLPUSH` and their blocking forms
pub(super) fn move_element(view: &mut View, args: &[Bytes]) -> Outcome {
    let (from, to, rest) = match &args[2..] {
        [from, to, rest @ ..] => (End::parse(from, List)?, End::parse(to, List)?, rest),
        rest => (End::Back, End::Front, rest),
    };
    if let [time] = rest {
        timeout(time)?;
    }
    let mut source = view.open_source(&args[0], List)?;
    let ranks = from.select(0..source.len(), 0, 1);
    let Some(item) = source.range(ranks.clone()).pop() else { return Ok(Reply::Null) };
    source.remove_range(ranks);
    if args[0] == args[1] {
        add(&mut source, to, item.value.clone());
    } else {
        push(view, &[args[1].clone(), item.value.clone()], to)?;
    }
    view.save(source)?;
    Ok(Reply::Bulk(item.value))
}

fn add(list: &mut Collection, end: End, element: Bytes) {
    list.items.insert(if end == End::Front { 0 } else { usize::MAX }, element);
}

fn save(view: &mut View, list: Collection) -> Outcome {
    let len = list.len();
    view.save(list)?;
    Ok(Reply::count(len))
}

/// Returns the ranks of the first `wanted` matches among the `depth` elements at one end.
fn search(list: &Collection, element: &[u8], end: End, wanted: usize, depth: usize) -> Vec<usize> {
    let searched = end.select(0..list.len(), 0, depth);
    let mut found = Vec::new();
    let mut offset = 0;
    while offset < searched.len() && found.len() < wanted && list.is_complete() {
        let ranks = end.select(
            searched.clone(),
            offset,
            (3 * offset).clamp(SEARCH_ELEMENTS_MIN, SEARCH_ELEMENTS_MAX),
        );
        offset += ranks.len();
        let matches = ranks.clone().zip(list.range(ranks)).filter(|(_, item)| item.value == element);
        found.extend(end.order(matches.map(|(rank, _)| rank).collect()));
    }
    found.truncate(wanted);
    found
}

/// A negative number counts from the back.
fn direction(number: i64) -> Result<(End, usize), &'static str> {
    let count =
        number.checked_abs().and_then(|count| count.try_into().ok()).ok_or("ERR value is out of range")?;
    Ok((if number < 0 { End::Back } else { End::Front }, count))
}

fn unlimited_if_zero(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}
