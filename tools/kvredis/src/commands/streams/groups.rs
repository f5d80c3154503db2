//! `XGROUP`, `XREADGROUP` and `XACK`.

use bytes::Bytes;

use super::{Read, format_entries, help, id_of, parse_id};
use crate::collection::groups::{Consumer, Group, Pending, UNKNOWN};
use crate::collection::{CLAIM_BYTES, Collection};
use crate::commands::args::{SYNTAX, integer, keyword, quote, unknown_subcommand};
use crate::commands::pops::End;
use crate::commands::{Outcome, members};
use crate::layout::Kind::Stream;
use crate::limits::NAME_BYTES_MAX;
use crate::resp::Reply;
use crate::view::{Stop, View};

/// Libraries look for these words.
const EXISTS: &str = "BUSYGROUP Consumer Group name already exists";
const NO_KEY: &str = "ERR The XGROUP subcommand requires the key to exist; CREATE has the option MKSTREAM";
/// Minimum time between two writes that only record that a consumer has asked. Polling an empty stream is then a read.
const SEEN_INTERVAL_MS: i64 = 1000;

/// `XGROUP`
pub(crate) fn manage(view: &mut View, args: &[Bytes]) -> Outcome {
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("create", [key, name, id, options @ ..]) => create(view, key, name, id, &Options::parse(options)?),
        ("setid", [key, name, id, options @ ..]) => {
            let Options { entries_read, makes_stream: false } = Options::parse(options)? else {
                return Err(SYNTAX.into());
            };
            let (mut stream, group) = open_managed(view, key, name)?;
            let last_delivered = match &id[..] {
                b"-" => 0,
                b"+" => u128::MAX,
                _ => parse_position(id, &stream)?,
            };
            Group { last_delivered, entries_read, ..group }.save(&mut stream);
            view.save(stream)?;
            Ok(Reply::ok())
        }
        ("destroy", [key, name]) => {
            view.kind(key)?.ok_or(NO_KEY)?;
            let mut stream = view.open(key, Stream)?;
            let Some(group) = Group::find(&stream, name) else { return Ok(Reply::Integer(0)) };
            group.destroy(&mut stream);
            members::save_if_changed(view, stream, 1)
        }
        ("createconsumer", [key, name, consumer]) => {
            let (mut stream, group) = open_managed(view, key, name)?;
            if group.consumer(&stream, consumer).is_some() {
                return Ok(Reply::Integer(0));
            }
            group.save_consumer(&mut stream, &new_consumer(consumer, view.now_ms())?);
            members::save_if_changed(view, stream, 1)
        }
        ("delconsumer", [key, name, consumer]) => {
            let (mut stream, group) = open_managed(view, key, name)?;
            let pending = group.remove_consumer(&mut stream, consumer);
            view.save(stream)?;
            Ok(Reply::count(pending))
        }
        ("help", _) => help("xgroup", args),
        _ => Err(unknown_subcommand("XGROUP", &args[0]).into()),
    }
}

fn create(view: &mut View, key: &[u8], name: &Bytes, id: &[u8], options: &Options) -> Outcome {
    let mut stream = view.open(key, Stream)?;
    if !options.makes_stream && !view.exists(stream.key())? {
        return Err(NO_KEY.into());
    }
    let last_delivered = parse_position(id, &stream)?;
    if Group::find(&stream, name).is_some() {
        return Err(EXISTS.into());
    }
    Group { name: check_name(name)?, last_delivered, entries_read: options.entries_read }.save(&mut stream);
    view.save(stream)?;
    Ok(Reply::ok())
}

/// The options of `CREATE` and `SETID`.
struct Options {
    makes_stream: bool,
    entries_read: i64,
}

impl Options {
    fn parse(args: &[Bytes]) -> Result<Options, &'static str> {
        let mut options = Options { makes_stream: false, entries_read: UNKNOWN };
        let mut args = args.iter();
        while let Some(option) = args.next() {
            match keyword(option).as_str() {
                "mkstream" => options.makes_stream = true,
                "entriesread" => options.entries_read = integer(args.next().ok_or(SYNTAX)?)?,
                _ => return Err(SYNTAX),
            }
        }
        if options.entries_read < UNKNOWN {
            Err("ERR value for ENTRIESREAD must be positive or -1")
        } else {
            Ok(options)
        }
    }
}

/// `XREADGROUP`
pub(crate) fn read(view: &mut View, args: &[Bytes]) -> Outcome {
    let read = Read::parse(args)?;
    let [group, consumer] = read.reader.ok_or("ERR Missing GROUP option for XREADGROUP")?;
    // An error must come before the first delivery, or that entry would be pending without a reply.
    let mut starts = Vec::new();
    for (key, id) in read.names.iter().zip(read.ids) {
        if Group::find(&view.open(key, Stream)?, group).is_none() {
            return Err(format!("{} in XREADGROUP with GROUP option", no_group(key, group)).into());
        }
        starts.push((id != ">").then(|| parse_id(id, 0)).transpose()?);
    }
    let mut found = Vec::new();
    let mut bytes = 0;
    for (key, start) in read.names.iter().zip(starts) {
        let mut visit = Visit::begin(view, key, group, consumer)?;
        visit.stream.unlock_spare(CLAIM_BYTES);
        let entries = match start {
            None => deliver_new(&mut visit, &read, view)?,
            Some(after) => deliver_again(&mut visit, after, read.count)?,
        };
        visit.end(view)?;
        bytes += entries.iter().map(Reply::size).sum::<usize>();
        members::check_count(bytes / size_of::<Reply>())?;
        if start.is_some() || !entries.is_empty() {
            found.extend([Reply::Bulk(key.clone()), Reply::Array(entries)]);
        }
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::NestedMap(found) })
}

fn deliver_new(visit: &mut Visit, read: &Read<'_>, view: &View) -> Result<Vec<Reply>, Stop> {
    let count = if read.needs_ack { visit.grant(read.count) } else { read.count };
    let Visit { stream, group, .. } = visit;
    let first = stream.items.rank_after(&group.last_delivered.to_be_bytes());
    let ranks = End::Front.select(first..stream.len(), 0, count);
    view.require_pages()?;
    members::check_count(ranks.len())?;
    let unread = stream.len() - ranks.end;
    let entries = stream.range(ranks);
    let Some(last) = entries.last() else { return Ok(Vec::new()) };
    group.last_delivered = id_of(last);
    group.entries_read =
        stream.counters().entries_added.saturating_sub(unread as u64).try_into().unwrap_or(UNKNOWN);
    group.save(stream);
    visit.has_changes = true;
    for entry in entries.iter().filter(|_| read.needs_ack) {
        visit.take(id_of(entry), visit.now_ms, 1);
    }
    format_entries(entries.into_iter().map(|entry| (id_of(&entry), Some(entry.value))))
}

/// Returns the consumer's own pending entries.
fn deliver_again(visit: &mut Visit, after: u128, count: usize) -> Result<Vec<Reply>, Stop> {
    let Visit { stream, group, consumer, now_ms, has_changes } = visit;
    let Some(start) = after.checked_add(1) else { return Ok(Vec::new()) };
    let mut entries = Vec::new();
    for pending in group.pending_from(stream, Some(&consumer.name), start, count) {
        let value = stream.items.get(&pending.id.to_be_bytes());
        entries.push((pending.id, value.clone()));
        if value.is_some() {
            let deliveries = pending.deliveries.saturating_add(1);
            group.assign(stream, &Pending { delivered_ms: *now_ms, deliveries, ..pending });
            *has_changes = true;
        }
    }
    format_entries(entries)
}

/// `XACK`
pub(crate) fn acknowledge(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut stream = view.open(&args[0], Stream)?;
    let Some(group) = Group::find(&stream, &args[1]) else { return Ok(Reply::Integer(0)) };
    let mut count = 0;
    for id in &args[2..] {
        count += usize::from(group.acknowledge(&mut stream, parse_id(id, 0)?));
    }
    members::save_if_changed(view, stream, count)
}

/// A command of one consumer on one stream. It creates the consumer, and records its times.
pub(super) struct Visit {
    pub(super) stream: Collection,
    pub(super) group: Group,
    consumer: Consumer,
    pub(super) now_ms: i64,
    pub(super) has_changes: bool,
}

impl Visit {
    pub(super) fn begin(view: &mut View, key: &[u8], group: &Bytes, consumer: &Bytes) -> Result<Visit, Stop> {
        let (stream, group) = open(view, key, group)?;
        let now_ms = view.now_ms();
        let known = group.consumer(&stream, consumer);
        let is_recorded =
            known.as_ref().is_some_and(|known| now_ms.saturating_sub(known.seen_ms) < SEEN_INTERVAL_MS);
        // A woken reader that finds nothing must not write, because that would wake the others.
        let has_changes = !is_recorded && !view.attempt.has_waited;
        let consumer = known.map_or_else(|| new_consumer(consumer, now_ms), Ok)?;
        Ok(Visit { stream, group, consumer, now_ms, has_changes })
    }

    /// Returns how many of the `wanted` entries the consumer may take. In a full store, that may be fewer.
    pub(super) fn grant(&mut self, wanted: usize) -> usize {
        self.stream.grant_records(wanted, self.group.pending_bytes(&self.consumer.name))
    }

    /// Makes an entry pending at this consumer.
    pub(super) fn take(&mut self, id: u128, delivered_ms: i64, deliveries: i64) {
        let consumer = self.consumer.name.clone();
        self.group.assign(&mut self.stream, &Pending { id, consumer, delivered_ms, deliveries });
        self.consumer.active_ms = self.now_ms;
        self.has_changes = true;
    }

    pub(super) fn end(mut self, view: &mut View) -> Result<(), Stop> {
        if !self.has_changes {
            return Ok(());
        }
        self.consumer.seen_ms = self.now_ms;
        self.group.save_consumer(&mut self.stream, &self.consumer);
        view.save(self.stream)
    }
}

pub(super) fn open(view: &mut View, key: &[u8], name: &Bytes) -> Result<(Collection, Group), Stop> {
    let stream = view.open(key, Stream)?;
    let group = Group::find(&stream, name).ok_or_else(|| no_group(key, name))?;
    Ok((stream, group))
}

fn open_managed(view: &mut View, key: &[u8], name: &Bytes) -> Result<(Collection, Group), Stop> {
    view.kind(key)?.ok_or(NO_KEY)?;
    open(view, key, name)
}

fn no_group(key: &[u8], name: &[u8]) -> String {
    format!("NOGROUP No such key '{}' or consumer group '{}'", quote(key), quote(name))
}

fn parse_position(id: &[u8], stream: &Collection) -> Result<u128, &'static str> {
    if id == b"$" { Ok(stream.last_id) } else { parse_id(id, 0) }
}

fn new_consumer(name: &Bytes, now_ms: i64) -> Result<Consumer, &'static str> {
    Ok(Consumer { name: check_name(name)?, seen_ms: now_ms, active_ms: UNKNOWN })
}

fn check_name(name: &Bytes) -> Result<Bytes, &'static str> {
    if name.len() > NAME_BYTES_MAX {
        Err("ERR the name of a group or consumer has at most 4096 bytes")
    } else {
        Ok(name.clone())
    }
}
