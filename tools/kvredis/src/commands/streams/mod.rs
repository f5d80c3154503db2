//! The commands of streams. An id is one number, with the time in its upper half and the sequence number in the lower.

pub(super) mod claims;
pub(super) mod groups;
pub(super) mod info;

use std::iter;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::args::{SYNTAX, count, integer, keyword, wrong_arity};
use super::pops::End;
use super::{Outcome, Spec, members};
use crate::collection::{Collection, Counters, Item};
use crate::layout::Kind::Stream;
use crate::resp::Reply;
use crate::view::{Stop, View};
use redis_layout::encoding::{put_bytes, take_bytes};

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
/// Minimum number of entries that an approximate trim removes, so that most appends write only one leaf.
const TRIM_ENTRIES_MIN: usize = 100;
/// Maximum number of entries that it removes without `LIMIT`. Each may have a page of its own.
const TRIM_ENTRIES_MAX: usize = 2000;

pub(super) fn add(view: &mut View, args: &[Bytes]) -> Outcome {
    let (options, rest) = Options::parse(&args[1..])?;
    let Some((id, fields)) =
        rest.split_first().filter(|(_, fields)| !fields.is_empty() && fields.len().is_multiple_of(2))
    else {
        return Err(wrong_arity("xadd").into());
    };
    // An id that no stream accepts is reported before a wrong type.
    next_id(id, 0, 0)?;
    let mut stream = view.open(&args[0], Stream)?;
    stream.last_id = next_id(id, stream.last_id, view.now_ms().unsigned_abs())?;
    if options.must_exist && !view.exists(stream.key())? {
        return Ok(Reply::Null);
    }
    let mut entry = Vec::new();
    for field in fields {
        put_bytes(&mut entry, field);
    }
    let id = stream.last_id;
    stream.put(id.to_be_bytes().to_vec().into(), entry.into());
    if let Some(counters) = &mut stream.counters {
        counters.entries_added = counters.entries_added.saturating_add(1);
    }
    options.trim(&mut stream);
    view.save(stream)?;
    Ok(format_id(id))
}

pub(super) fn trim(view: &mut View, args: &[Bytes]) -> Outcome {
    let (options @ Options { threshold: Some(_), must_exist: false, .. }, []) = Options::parse(&args[1..])?
    else {
        return Err(SYNTAX.into());
    };
    let mut stream = view.open(&args[0], Stream)?;
    let removed = options.trim(&mut stream);
    members::save_if_changed(view, stream, removed)
}

pub(super) fn delete(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut stream = view.open(&args[0], Stream)?;
    let mut removed = 0;
    for id in &args[1..] {
        let id = parse_id(id, 0)?;
        if stream.remove(&id.to_be_bytes()) {
            removed += 1;
            if let Some(counters) = &mut stream.counters {
                counters.max_deleted_id = counters.max_deleted_id.max(id);
            }
        }
    }
    members::save_if_changed(view, stream, removed)
}

/// `XSETID`
pub(super) fn set_id(view: &mut View, args: &[Bytes]) -> Outcome {
    let id = parse_id(&args[1], 0)?;
    let mut added = None;
    let mut deleted = 0;
    for pair in args[2..].chunks(2) {
        match (keyword(&pair[0]).as_str(), pair.get(1)) {
            ("entriesadded", Some(count)) => {
                added =
                    Some(u64::try_from(integer(count)?).map_err(|_| "ERR entries_added must be positive")?)
            }
            ("maxdeletedid", Some(id)) => deleted = parse_id(id, 0)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    if id < deleted {
        return Err("ERR the ID of XSETID is smaller than its MAXDELETEDID".into());
    }
    let mut stream = open_existing(view, &args[0])?;
    let before = stream.counters();
    if id < before.max_deleted_id || stream.items.rank_after(&id.to_be_bytes()) < stream.len() {
        return Err("ERR the ID of XSETID is smaller than that of an existing or deleted entry".into());
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err("ERR ENTRIESADDED is smaller than the length of the stream".into());
    }
    stream.last_id = id;
    let counters = Counters {
        entries_added: added.unwrap_or(before.entries_added),
        max_deleted_id: if deleted == 0 { before.max_deleted_id } else { deleted },
    };
    if counters != before {
        stream.counters = Some(counters);
    }
    view.save(stream)?;
    Ok(Reply::ok())
}

fn open_existing(view: &mut View, name: &[u8]) -> Result<Collection, Stop> {
    let stream = view.open(name, Stream)?;
    if view.exists(stream.key())? { Ok(stream) } else { Err("ERR no such key".into()) }
}

pub(super) fn range(view: &mut View, args: &[Bytes], end: End) -> Outcome {
    let (low, high) = if end == End::Front { (&args[1], &args[2]) } else { (&args[2], &args[1]) };
    let low = parse_start(low)?;
    let high = parse_end(high)?;
    let wanted = match &args[3..] {
        [] => usize::MAX,
        [option, wanted] if keyword(option) == "count" => integer(wanted)?.try_into().unwrap_or(0),
        _ => return Err(SYNTAX.into()),
    };
    let stream = view.open(&args[0], Stream)?;
    if wanted == 0 && view.exists(stream.key())? {
        return Ok(Reply::NullArray);
    }
    let ranks = stream.items.rank(&low.to_be_bytes())..stream.items.rank_after(&high.to_be_bytes());
    view.require_pages()?;
    Ok(Reply::Array(end.order(entries(&stream, end.select(ranks, 0, wanted))?)))
}

/// The arguments of `XREAD` and `XREADGROUP`.
pub(super) struct Read<'a> {
    pub(super) names: &'a [Bytes],
    ids: &'a [Bytes],
    count: usize,
    pub(super) block: Option<Duration>,
    /// The names of the group and of the consumer.
    pub(super) reader: Option<[&'a Bytes; 2]>,
    needs_ack: bool,
}

impl Read<'_> {
    pub(super) fn parse(mut args: &[Bytes]) -> Result<Read<'_>, &'static str> {
        let mut count = usize::MAX;
        let mut block = None;
        let mut reader = None;
        let mut needs_ack = true;
        while let [option, value, rest @ ..] = args {
            let mut taken = 2;
            match keyword(option).as_str() {
                "group" => {
                    reader = Some([value, rest.first().ok_or(SYNTAX)?]);
                    taken = 3;
                }
                "noack" => {
                    needs_ack = false;
                    taken = 1;
                }
                "count" => {
                    count = integer(value)?.try_into().ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
                }
                "block" => {
                    let ms = integer(value).map_err(|_| "ERR timeout is not an integer or out of range")?;
                    block =
                        Some(Duration::from_millis(ms.try_into().map_err(|_| "ERR timeout is negative")?));
                }
                "streams" if args.len().is_multiple_of(2) && reader.is_some() => {
                    return Err(
                        "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
                    );
                }
                "streams" if args.len().is_multiple_of(2) => {
                    return Err(
                        "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
                    );
                }
                "streams" => {
                    let (names, ids) = args[1..].split_at(args.len() / 2);
                    return Ok(Read { names, ids, count, block, reader, needs_ack });
                }
                _ => break,
            }
            args = &args[taken..];
        }
        Err(SYNTAX)
    }
}

pub(super) fn read(view: &mut View, args: &[Bytes]) -> Outcome {
    let read = Read::parse(args)?;
    if read.reader.is_some() || !read.needs_ack {
        return Err(SYNTAX.into());
    }
    let mut selections = Vec::new();
    for (name, id) in read.names.iter().zip(read.ids) {
        let stream = view.open_source(name, Stream)?;
        let start = match &id[..] {
            b"$" => stream.len(),
            b"+" => stream.len().saturating_sub(1),
            id => stream.items.rank_after(&parse_id(id, 0)?.to_be_bytes()),
        };
        selections.push((End::Front.select(start..stream.len(), 0, read.count), name, stream));
    }
    view.require_pages()?;
    let mut found = Vec::new();
    let mut bytes = 0;
    for (ranks, name, stream) in selections.into_iter().filter(|(ranks, ..)| !ranks.is_empty()) {
        let entries = Reply::Array(entries(&stream, ranks)?);
        bytes += entries.size();
        members::check_count(bytes / size_of::<Reply>())?;
        found.extend([Reply::Bulk(name.clone()), entries]);
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::NestedMap(found) })
}

/// Returns the arguments of `XREAD` with the last id in place of each `$`, for all attempts of a blocking read.
pub(super) fn resolve_ids(view: &mut View, args: &[Bytes]) -> Outcome {
    let read = Read::parse(args)?;
    let mut resolved: Vec<_> = args[..args.len() - read.ids.len()].iter().cloned().map(Reply::Bulk).collect();
    for (name, id) in read.names.iter().zip(read.ids) {
        resolved.push(if id == "$" {
            format_id(view.open(name, Stream)?.last_id)
        } else {
            Reply::Bulk(id.clone())
        });
    }
    Ok(Reply::Array(resolved))
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    must_exist: bool,
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

enum Threshold {
    Length(usize),
    Id(u128),
}

impl Options {
    /// Also returns the arguments after the options.
    fn parse(args: &[Bytes]) -> Result<(Options, &[Bytes]), &'static str> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(option) = args.as_slice().first() {
            match keyword(option).as_str() {
                "nomkstream" => options.must_exist = args.next().is_some(),
                "limit" => options.limit = Some(count(args.nth(1).ok_or(SYNTAX)?)?),
                "maxlen" | "minid" if options.threshold.is_some() => return Err(SYNTAX),
                name @ ("maxlen" | "minid") => {
                    let mut value = args.nth(1).ok_or(SYNTAX)?;
                    options.is_approximate = value == "~";
                    if value == "~" || value == "=" {
                        value = args.next().ok_or(SYNTAX)?;
                    }
                    options.threshold = Some(if name == "maxlen" {
                        Threshold::Length(count(value)?)
                    } else {
                        Threshold::Id(parse_id(value, 0)?)
                    });
                }
                _ => break,
            }
        }
        if options.limit.is_some() && !options.is_approximate {
            return Err("ERR syntax error, LIMIT needs the option ~");
        }
        Ok((options, args.as_slice()))
    }

    /// Returns the number of removed entries.
    fn trim(&self, stream: &mut Collection) -> usize {
        let excess = match self.threshold {
            None => 0,
            Some(Threshold::Length(len)) => stream.len().saturating_sub(len),
            Some(Threshold::Id(id)) => stream.items.rank(&id.to_be_bytes()),
        };
        let removed = match self.limit {
            _ if !self.is_approximate => excess,
            _ if excess < TRIM_ENTRIES_MIN.min(stream.len() - excess) => 0,
            Some(0) => excess,
            limit => excess.min(limit.unwrap_or(TRIM_ENTRIES_MAX)),
        };
        stream.remove_range(0..removed);
        removed
    }
}

/// Ids keep growing when the clocks of gateways differ.
fn next_id(arg: &[u8], last: u128, now_ms: u64) -> Result<u128, &'static str> {
    let next = last.checked_add(1).ok_or("ERR The stream has exhausted the last possible ID")?;
    let id = match arg {
        b"*" => next.max(u128::from(now_ms) << 64),
        [time @ .., b'-', b'*'] if !time.contains(&b'-') => {
            next.clamp(parse_id(time, 0)?, parse_id(time, u64::MAX)?)
        }
        _ => parse_id(arg, 0)?,
    };
    match id {
        0 => Err("ERR The ID specified in XADD must be greater than 0-0"),
        _ if id < next => {
            Err("ERR The ID specified in XADD is equal or smaller than the target stream top item")
        }
        _ => Ok(id),
    }
}

pub(crate) fn parse_id(arg: &[u8], default_sequence: u64) -> Result<u128, &'static str> {
    let text = str::from_utf8(arg).map_err(|_| INVALID_ID)?;
    let mut numbers = text.splitn(2, '-').map(|number| number.parse::<u64>().map_err(|_| INVALID_ID));
    let time = numbers.next().ok_or(INVALID_ID)??;
    let sequence = numbers.next().unwrap_or(Ok(default_sequence))?;
    Ok(u128::from(time) << 64 | u128::from(sequence))
}

fn parse_start(arg: &[u8]) -> Result<u128, &'static str> {
    parse_bound(arg, 0, 1)?.ok_or("ERR invalid start ID for the interval")
}

fn parse_end(arg: &[u8]) -> Result<u128, &'static str> {
    parse_bound(arg, u64::MAX, -1)?.ok_or("ERR invalid end ID for the interval")
}

/// `step` makes an exclusive bound inclusive. Returns `None` if there is no such id.
fn parse_bound(arg: &[u8], default_sequence: u64, step: i128) -> Result<Option<u128>, &'static str> {
    Ok(match arg {
        b"-" => Some(0),
        b"+" => Some(u128::MAX),
        [b'(', id @ ..] => parse_id(id, default_sequence)?.checked_add_signed(step),
        id => Some(parse_id(id, default_sequence)?),
    })
}

fn format_id(id: u128) -> Reply {
    Reply::bulk(id_text(id))
}

pub(crate) fn id_text(id: u128) -> String {
    format!("{}-{}", id >> 64, id & u128::from(u64::MAX))
}

fn entries(stream: &Collection, ranks: Range<usize>) -> Result<Vec<Reply>, Stop> {
    members::check_count(ranks.len())?;
    format_entries(stream.range(ranks).into_iter().map(|item| (id_of(&item), Some(item.value))))
}

/// A deleted entry has no value.
fn format_entries(found: impl IntoIterator<Item = (u128, Option<Bytes>)>) -> Result<Vec<Reply>, Stop> {
    let mut elements = 0;
    let mut entries = Vec::new();
    for (id, value) in found {
        let fields =
            value.map(|mut value| Vec::from_iter(iter::from_fn(|| take_bytes(&mut value)).map(Reply::Bulk)));
        elements += 1 + fields.as_ref().map_or(0, Vec::len);
        members::check_count(elements)?;
        entries.push(Reply::Array(vec![format_id(id), fields.map_or(Reply::NullArray, Reply::Array)]));
    }
    Ok(entries)
}

fn id_of(entry: &Item) -> u128 {
    entry.key.first_chunk().copied().map_or(0, u128::from_be_bytes)
}

/// The reply to `HELP`: the forms of a command, from its row of the table.
fn help(command: &str, args: &[Bytes]) -> Outcome {
    if args.len() > 1 {
        return Err(wrong_arity(&format!("{command}|help")).into());
    }
    let forms = Spec::find(command.as_bytes()).map_or("", |spec| spec.syntax).split(" | ");
    Ok(Reply::Array(forms.map(Reply::status).collect()))
}
