//! The commands of a single sorted set, except its pops.

use std::ops::Range;

use bytes::Bytes;

use super::args::{SYNTAX, float, integer, keyword, ranks};
use super::pops::End;
use super::{Outcome, members};
use crate::collection::{Collection, Item, score};
use crate::layout::Kind::SortedSet;
use crate::resp::Reply;
use crate::view::{Stop, View};

#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Also returns the scores and members.
    fn parse(mut args: &[Bytes]) -> Result<(AddOptions, &[[Bytes; 2]]), &'static str> {
        let mut options = AddOptions::default();
        while let [option, rest @ ..] = args {
            match keyword(option).as_str() {
                "nx" => options.only_new = true,
                "xx" => options.only_existing = true,
                "gt" => options.only_greater = true,
                "lt" => options.only_less = true,
                "ch" => options.counts_changes = true,
                "incr" => options.increments = true,
                _ => break,
            }
            args = rest;
        }
        let (pairs @ [_, ..], []) = args.as_chunks() else { return Err(SYNTAX) };
        if options.only_new && options.only_existing {
            Err("ERR XX and NX options at the same time are not compatible")
        } else if [options.only_new, options.only_greater, options.only_less]
            .iter()
            .filter(|is_set| **is_set)
            .count()
            > 1
        {
            Err("ERR GT, LT, and/or NX options at the same time are not compatible")
        } else if options.increments && pairs.len() > 1 {
            Err("ERR INCR option supports a single increment-element pair")
        } else {
            Ok((options, pairs))
        }
    }

    /// Returns `None` if the options exclude the member.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, &'static str> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        let new = if self.increments { old + given } else { given };
        if self.only_new || (self.only_greater && new <= old) || (self.only_less && new >= old) {
            return Ok(None);
        }
        if new.is_nan() { Err("ERR resulting score is not a number (NaN)") } else { Ok(Some(new)) }
    }
}

pub(super) fn add(view: &mut View, args: &[Bytes]) -> Outcome {
    let (options, pairs) = AddOptions::parse(&args[1..])?;
    let scores = pairs.iter().map(|[score, _]| float(score)).collect::<Result<Vec<_>, _>>()?;
    let mut set = view.open(&args[0], SortedSet)?;
    let before = set.len();
    let mut changed = 0;
    let mut last = None;
    for (given, [_, member]) in scores.into_iter().zip(pairs) {
        let old = set.items.get(member).map(|old| score::decode(&old));
        last = options.new_score(old, given)?;
        if let Some(new) = last.filter(|new| Some(*new) != old) {
            set.put(member.clone(), score::encode(new).to_vec().into());
            changed += 1;
        }
    }
    let count = if options.counts_changes { changed } else { set.len() - before };
    members::save_if_changed(view, set, changed)?;
    Ok(if options.increments { last.map_or(Reply::Null, Reply::Double) } else { Reply::count(count) })
}

pub(super) fn increment(view: &mut View, args: &[Bytes]) -> Outcome {
    add(view, &[args[0].clone(), "incr".into(), args[1].clone(), args[2].clone()])
}

pub(super) fn rank(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    let with_score = match &args[2..] {
        [] => false,
        [option] if keyword(option) == "withscore" => true,
        _ => return Err(SYNTAX.into()),
    };
    let set = view.open(&args[0], SortedSet)?;
    let Some((rank, score)) = set.rank(&args[1]) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = Reply::count(end.select(0..set.len(), rank, 1).start);
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank })
}

/// The meaning of the two bounds of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    /// Its ranks ignore the scores.
    Member,
}

pub(super) fn count(view: &mut View, args: &[Bytes], by: By) -> Outcome {
    Ok(Reply::count(select(view, args, by, End::Front)?.1.len()))
}

pub(super) fn remove_range(view: &mut View, args: &[Bytes], by: By) -> Outcome {
    let (mut set, ranks) = select(view, args, by, End::Front)?;
    if by == By::Member {
        for item in set.items.range(ranks.clone()) {
            set.remove(&item.key);
        }
    } else {
        set.remove_range(ranks.clone());
    }
    members::save_if_changed(view, set, ranks.len())
}

/// The older commands have a fixed order. `ZRANGE` takes it from its options.
pub(super) fn range(view: &mut View, args: &[Bytes], order: Option<(By, End)>) -> Outcome {
    let query = Query::parse(&args[3..], order)?;
    Ok(members::listing(SortedSet, query.run(view, args)?, query.with_scores))
}

pub(super) fn store_range(view: &mut View, args: &[Bytes]) -> Outcome {
    let query = Some(Query::parse(&args[4..], None)?).filter(|query| !query.with_scores).ok_or(SYNTAX)?;
    let items = query.run(view, &args[1..])?;
    members::store(view, &args[0], SortedSet, items)
}

struct Query {
    by: By,
    end: End,
    offset: usize,
    count: usize,
    with_scores: bool,
}

impl Query {
    fn parse(options: &[Bytes], order: Option<(By, End)>) -> Result<Query, &'static str> {
        let (by, end) = order.unwrap_or((By::Rank, End::Front));
        let mut query = Query { by, end, offset: 0, count: usize::MAX, with_scores: false };
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match keyword(option).as_str() {
                "withscores" => query.with_scores = true,
                "limit" => {
                    // A negative offset selects nothing, and a negative count everything.
                    for field in [&mut query.offset, &mut query.count] {
                        *field = integer(options.next().ok_or(SYNTAX)?)?.try_into().unwrap_or(usize::MAX);
                    }
                }
                "rev" if order.is_none() => query.end = End::Back,
                "byscore" if order.is_none() && query.by == By::Rank => query.by = By::Score,
                "bylex" if order.is_none() && query.by == By::Rank => query.by = By::Member,
                _ => return Err(SYNTAX),
            }
        }
        match query.by {
            By::Rank if query.count != usize::MAX => Err("ERR syntax error, LIMIT needs BYSCORE or BYLEX"),
            By::Rank => Ok(Query { offset: 0, ..query }),
            By::Member if query.with_scores => Err("ERR syntax error, BYLEX excludes WITHSCORES"),
            By::Member | By::Score => Ok(query),
        }
    }

    fn run(&self, view: &mut View, args: &[Bytes]) -> Result<Vec<Item>, Stop> {
        let (set, ranks) = select(view, args, self.by, self.end)?;
        let ranks = self.end.select(ranks, self.offset, self.count);
        members::check_count(ranks.len())?;
        Ok(self.end.order(if self.by == By::Member { set.items.range(ranks) } else { set.range(ranks) }))
    }
}

/// The arguments are a name and two bounds, the first of which is nearer to `end`.
fn select(view: &mut View, args: &[Bytes], by: By, end: End) -> Result<(Collection, Range<usize>), Stop> {
    let set = view.open(&args[0], SortedSet)?;
    let (low, high) = if end == End::Front { (&args[1], &args[2]) } else { (&args[2], &args[1]) };
    let selected = match by {
        By::Rank => {
            let from_end = ranks(integer(&args[1])?, integer(&args[2])?, set.len());
            end.select(0..set.len(), from_end.start, from_end.len())
        }
        By::Score => score_rank(&set, low, false)?..score_rank(&set, high, true)?,
        By::Member => member_rank(&set, low, false)?..member_rank(&set, high, true)?,
    };
    view.require_pages()?;
    Ok((set, selected.start.min(selected.end)..selected.end))
}

fn score_rank(set: &Collection, bound: &[u8], is_upper: bool) -> Result<usize, &'static str> {
    let exclusive = bound.strip_prefix(b"(");
    let score = float(exclusive.unwrap_or(bound)).map_err(|_| "ERR min or max is not a float")?;
    let key = if exclusive.is_some() == is_upper { score::encode(score) } else { score::encode_next(score) };
    Ok(set.index.rank(&key))
}

fn member_rank(set: &Collection, bound: &[u8], is_upper: bool) -> Result<usize, &'static str> {
    match (bound, is_upper) {
        (b"-", _) => Ok(0),
        (b"+", _) => Ok(set.len()),
        ([b'[', member @ ..], false) | ([b'(', member @ ..], true) => Ok(set.items.rank(member)),
        ([b'[' | b'(', member @ ..], _) => Ok(set.items.rank_after(member)),
        _ => Err("ERR min or max not valid string range item"),
    }
}
