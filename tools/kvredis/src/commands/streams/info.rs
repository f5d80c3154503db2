//! `XINFO`.

use bytes::Bytes;

use super::{entries, format_id, groups, help, id_of, open_existing};
use crate::collection::Collection;
use crate::collection::groups::{Consumer, Group, UNKNOWN};
use crate::commands::Outcome;
use crate::commands::args::{SYNTAX, integer, keyword, unknown_subcommand};
use crate::resp::Reply;
use crate::view::View;

/// Number of entries in each list of `FULL` without `COUNT`, as in Redis.
const FULL_COUNT: usize = 10;

pub(crate) fn describe(view: &mut View, args: &[Bytes]) -> Outcome {
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("stream", [key]) => of_stream(&open_existing(view, key)?),
        ("stream", [key, options @ ..]) => in_full(&open_existing(view, key)?, parse_full(options)?),
        ("groups", [key]) => {
            let stream = open_existing(view, key)?;
            Ok(Reply::Array(Group::all(&stream).iter().map(|group| of_group(&stream, group)).collect()))
        }
        ("consumers", [key, name]) => {
            open_existing(view, key)?;
            let (stream, group) = groups::open(view, key, name)?;
            let since = |ms: i64| if ms == UNKNOWN { ms } else { view.now_ms().saturating_sub(ms).max(0) };
            let describe = |consumer: Consumer| {
                Reply::map([
                    ("name", Reply::Bulk(consumer.name.clone())),
                    ("pending", Reply::count(group.pending_count(&stream, Some(&consumer.name)))),
                    ("idle", Reply::Integer(since(consumer.seen_ms))),
                    ("inactive", Reply::Integer(since(consumer.active_ms))),
                ])
            };
            Ok(Reply::Array(group.consumers(&stream).into_iter().map(describe).collect()))
        }
        ("help", _) => help("xinfo", args),
        _ => Err(unknown_subcommand("XINFO", &args[0]).into()),
    }
}

/// Returns the length of the lists.
fn parse_full(options: &[Bytes]) -> Result<usize, &'static str> {
    match options {
        [full] if keyword(full) == "full" => Ok(FULL_COUNT),
        [full, option, count] if keyword(full) == "full" && keyword(option) == "count" => {
            match integer(count)? {
                0 => Ok(usize::MAX),
                count => Ok(count.try_into().unwrap_or(FULL_COUNT)),
            }
        }
        _ => Err(SYNTAX),
    }
}

/// Clients require the fields of Redis' radix tree, which doesn't exist here.
fn header(stream: &Collection) -> [(&'static str, Reply); 7] {
    let counters = stream.counters();
    [
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", format_id(stream.last_id)),
        ("max-deleted-entry-id", format_id(counters.max_deleted_id)),
        ("entries-added", Reply::Integer(counters.entries_added.try_into().unwrap_or(i64::MAX))),
        ("recorded-first-entry-id", format_id(stream.range(0..1).first().map_or(0, id_of))),
    ]
}

fn of_stream(stream: &Collection) -> Outcome {
    let entry_at =
        |rank: usize| entries(stream, rank..rank + 1).map(|mut it| it.pop().unwrap_or(Reply::Null));
    Ok(Reply::map(header(stream).into_iter().chain([
        ("groups", Reply::count(Group::all(stream).len())),
        ("first-entry", entry_at(0)?),
        ("last-entry", entry_at(stream.len().saturating_sub(1))?),
    ])))
}

fn of_group(stream: &Collection, group: &Group) -> Reply {
    let counts = [
        ("name", Reply::Bulk(group.name.clone())),
        ("consumers", Reply::count(group.consumer_count(stream))),
        ("pending", Reply::count(group.pending_count(stream, None))),
    ];
    Reply::map(counts.into_iter().chain(position(stream, group)))
}

/// The tree counts its entries, so the lag is exact even after deletes.
fn position(stream: &Collection, group: &Group) -> [(&'static str, Reply); 3] {
    [
        ("last-delivered-id", format_id(group.last_delivered)),
        (
            "entries-read",
            if group.entries_read == UNKNOWN { Reply::Null } else { Reply::Integer(group.entries_read) },
        ),
        ("lag", Reply::count(stream.len() - stream.items.rank_after(&group.last_delivered.to_be_bytes()))),
    ]
}

fn in_full(stream: &Collection, count: usize) -> Outcome {
    let groups = Group::all(stream).into_iter().map(|group| group_in_full(stream, &group, count));
    Ok(Reply::map(header(stream).into_iter().chain([
        ("entries", Reply::Array(entries(stream, 0..count.min(stream.len()))?)),
        ("groups", Reply::Array(groups.collect())),
    ])))
}

fn group_in_full(stream: &Collection, group: &Group, count: usize) -> Reply {
    let pending_of = |owner: Option<&[u8]>| {
        let rows = group.pending_from(stream, owner, 0, count).into_iter().map(|pending| {
            let mut row = vec![format_id(pending.id)];
            row.extend(owner.is_none().then_some(Reply::Bulk(pending.consumer)));
            row.extend([pending.delivered_ms, pending.deliveries].map(Reply::Integer));
            Reply::Array(row)
        });
        [
            ("pel-count", Reply::count(group.pending_count(stream, owner))),
            ("pending", Reply::Array(rows.collect())),
        ]
    };
    let consumers = group.consumers(stream).into_iter().map(|consumer| {
        let fields = [
            ("name", Reply::Bulk(consumer.name.clone())),
            ("seen-time", Reply::Integer(consumer.seen_ms)),
            ("active-time", Reply::Integer(consumer.active_ms)),
        ];
        Reply::map(fields.into_iter().chain(pending_of(Some(&consumer.name))))
    });
    let mut fields = vec![("name", Reply::Bulk(group.name.clone()))];
    fields.extend(position(stream, group));
    fields.extend(pending_of(None));
    fields.push(("consumers", Reply::Array(consumers.collect())));
    Reply::map(fields)
}
