//! Unions, intersections and differences of sets and of sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::args::{SYNTAX, count, float, integer, key_count, keyword};
use super::{Outcome, members};
use crate::abort::Abort;
use crate::collection::{Collection, Item, score};
use crate::layout::Kind;
use crate::limits::PAGE_READ_BYTES_MAX;
use crate::resp::Reply;
use crate::view::{Stop, View};

const NEGATIVE_LIMIT: &str = "ERR LIMIT can't be negative";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Members,
    /// The first argument names the destination.
    Stored,
    Count,
}

struct Input {
    set: Collection,
    weight: f64,
}

impl Input {
    fn weigh(&self, value: &[u8]) -> f64 {
        zero_if_nan(score::decode(value) * self.weight)
    }
}

type Aggregate = fn(f64, f64) -> f64;

pub(super) fn of_sets(view: &mut View, names: &[Bytes], operation: Operation) -> Outcome {
    Ok(Reply::Set(members::keys(combine_sets(view, names, operation)?)))
}

pub(super) fn store_sets(view: &mut View, args: &[Bytes], operation: Operation) -> Outcome {
    let items = combine_sets(view, &args[1..], operation)?;
    members::store(view, &args[0], Kind::Set, items)
}

pub(super) fn sintercard(view: &mut View, args: &[Bytes]) -> Outcome {
    let (names, options) = args[1..]
        .split_at_checked(key_count(&args[0])?)
        .ok_or("ERR Number of keys can't be greater than number of args")?;
    let limit = match options {
        [] => 0,
        [option, limit] if keyword(option) == "limit" => count(limit).map_err(|_| NEGATIVE_LIMIT)?,
        _ => return Err(SYNTAX.into()),
    };
    Ok(limited(combine_sets(view, names, Operation::Intersection)?.len(), limit))
}

pub(super) fn of_sorted_sets(
    view: &mut View,
    args: &[Bytes],
    operation: Operation,
    output: Output,
) -> Outcome {
    let counted = &args[usize::from(output == Output::Stored)..];
    let Ok(keys @ 1..) = usize::try_from(integer(&counted[0])?) else {
        return Err(format!(
            "ERR at least 1 input key is needed for '{}' command",
            command_name(operation, output)
        )
        .into());
    };
    let (names, options) = counted[1..].split_at_checked(keys).ok_or(SYNTAX)?;
    let mut inputs = Vec::new();
    for name in names {
        let kind = view.kind(name)?.filter(|kind| *kind == Kind::Set).unwrap_or(Kind::SortedSet);
        inputs.push(Input { set: view.open(name, kind)?, weight: 1.0 });
    }
    let mut aggregate: Aggregate = sum;
    let mut with_scores = false;
    let mut limit = 0;
    let has_arithmetic = operation != Operation::Difference && output != Output::Count;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "weights" if has_arithmetic && options.len() >= inputs.len() => {
                for (input, weight) in inputs.iter_mut().zip(options.by_ref()) {
                    input.weight = float(weight).map_err(|_| "ERR weight value is not a float")?;
                }
            }
            "aggregate" if has_arithmetic => {
                aggregate = match keyword(options.next().ok_or(SYNTAX)?).as_str() {
                    "sum" => sum,
                    "min" => f64::min,
                    "max" => f64::max,
                    _ => return Err(SYNTAX.into()),
                }
            }
            "withscores" if output == Output::Members => with_scores = true,
            "limit" if output == Output::Count => {
                limit = count(options.next().ok_or(SYNTAX)?).map_err(|_| NEGATIVE_LIMIT)?
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let scores = combine(inputs, operation, aggregate)?;
    let mut items: Vec<_> = scores
        .into_iter()
        .map(|(key, score)| Item { key, value: score::encode(score).to_vec().into() })
        .collect();
    match output {
        Output::Count => Ok(limited(items.len(), limit)),
        Output::Stored => members::store(view, &args[0], Kind::SortedSet, items),
        Output::Members => {
            items.sort_by(|a, b| a.value.cmp(&b.value));
            Ok(members::listing(Kind::SortedSet, items, with_scores))
        }
    }
}

fn combine_sets(view: &mut View, names: &[Bytes], operation: Operation) -> Result<Vec<Item>, Stop> {
    let inputs = names.iter().map(|name| Ok(Input { set: view.open(name, Kind::Set)?, weight: 1.0 }));
    let scores = combine(inputs.collect::<Result<_, Stop>>()?, operation, sum)?;
    Ok(scores.into_keys().map(|key| Item { key, value: Bytes::new() }).collect())
}

/// Reads a large input only where the members of a small one would be.
fn combine(
    mut inputs: Vec<Input>,
    operation: Operation,
    aggregate: Aggregate,
) -> Result<BTreeMap<Bytes, f64>, Stop> {
    if operation != Operation::Difference {
        inputs.sort_by_key(|input| input.set.len());
    }
    let first = &inputs[0];
    let visits_max = if operation == Operation::Union { usize::MAX } else { first.set.len() };
    members::check_count(
        inputs.iter().map(|input| input.set.len().min(visits_max)).fold(0, usize::saturating_add),
    )?;
    let mut scores: BTreeMap<_, _> =
        first.set.all().into_iter().map(|item| (item.key, first.weigh(&item.value))).collect();
    // The same large member can be in many inputs.
    let mut bytes = 0;
    for input in &inputs[1..] {
        if operation == Operation::Union
            || (operation == Operation::Difference && input.set.len() < scores.len())
        {
            for item in input.set.all() {
                bytes += item.key.len();
                let score = input.weigh(&item.value);
                if operation == Operation::Union {
                    scores.entry(item.key).and_modify(|old| *old = aggregate(*old, score)).or_insert(score);
                } else {
                    scores.remove(&item.key);
                }
            }
        } else {
            scores.retain(|member, score| {
                bytes += member.len();
                let found = input
                    .set
                    .items
                    .get(member)
                    .inspect(|value| *score = aggregate(*score, input.weigh(value)));
                // While pages are missing, all members stay, so that the other inputs ask for their pages too.
                found.is_some() == (operation == Operation::Intersection) || !input.set.is_complete()
            });
        }
        if bytes > PAGE_READ_BYTES_MAX {
            return Err(Abort::too_many_elements().into());
        }
    }
    Ok(scores)
}

fn sum(a: f64, b: f64) -> f64 {
    zero_if_nan(a + b)
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A limit of zero is none.
fn limited(count: usize, limit: usize) -> Reply {
    Reply::count(if limit == 0 { count } else { count.min(limit) })
}

fn command_name(operation: Operation, output: Output) -> String {
    let stem = match operation {
        Operation::Union => "zunion",
        Operation::Intersection => "zinter",
        Operation::Difference => "zdiff",
    };
    match output {
        Output::Members => stem.to_owned(),
        Output::Stored => format!("{stem}store"),
        Output::Count => format!("{stem}card"),
    }
}
