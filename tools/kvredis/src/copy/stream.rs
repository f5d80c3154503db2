//! Reads a stream with its consumer groups.
//!
//! `XCLAIM … FORCE` recreates a pending entry, but only if the entry exists. So a pending id whose entry was deleted or
//! trimmed gets a placeholder for a moment. Entries must be added in order, so each part has all records of a range of ids.

use std::collections::{BTreeMap, HashMap};

use redis::{Cmd, FromRedisValue, Value};

use super::content::{Part, PartLen};
use super::error::{Error, parse};
use super::server::{Server, command};
use crate::commands::streams::{self, id_text};

/// A group that exists only to create an empty stream.
const SCAFFOLD: &str = "kvredis-copy";

type Bytes = Vec<u8>;
type Entry = (String, Vec<Bytes>);
/// The id, the consumer, a time, and the number of deliveries.
type Pending = (String, Bytes, i64, i64);

/// The stream that the parts write.
pub(super) struct Target<'a> {
    pub(super) key: &'a [u8],
    /// Whether to write the counters too.
    pub(super) has_counters: bool,
}

pub(super) fn info_command(name: &[u8], count: usize) -> Cmd {
    command!("XINFO", "STREAM", name, "FULL", "COUNT", count)
}

/// Returns `None` if the reply lacks entries.
pub(super) fn decode_whole(target: &Target<'_>, reply: Value) -> Result<Option<Part>, Error> {
    let (stream, records) = Stream::parse(reply)?;
    if records.count() < stream.records {
        return Ok(None);
    }
    let mut part = stream.begin(target.key);
    stream.add(&mut part, target.key, records);
    stream.end(&mut part, target);
    Ok(Some(part))
}

pub(super) fn read_parts(
    name: &[u8],
    target: &Target<'_>,
    server: &mut Server<'_>,
    mut part_len: PartLen,
    mut take: impl FnMut(Part) -> Result<(), Error>,
) -> Result<(), Error> {
    let (stream, _) = Stream::parse(server.call(info_command(name, 1))?)?;
    take(stream.begin(target.key))?;
    let mut next = Some(0);
    while let Some(start) = next {
        let (mut records, count) = part_len.read(|count| stream.read_records(server, name, start, count))?;
        // Each list is complete up to its own last id, and so up to the last of the first `count` ids of all lists.
        next = records.by_id.keys().nth(count - 1).and_then(|last| last.checked_add(1));
        next = next.filter(|next| *next <= stream.last_id);
        records.by_id.retain(|id, _| next.is_none_or(|next| *id < next));
        let mut part = Part::default();
        stream.add(&mut part, target.key, records);
        part_len.adapt(&part);
        take(part)?;
    }
    let mut part = Part::default();
    stream.end(&mut part, target);
    take(part)
}

/// Everything but the entries.
struct Stream {
    first_id: Option<u128>,
    last_id: u128,
    /// The options of `XSETID`.
    counters: Vec<String>,
    groups: Vec<Group>,
    /// Number of entries and pending entries.
    records: usize,
}

struct Group {
    name: Bytes,
    last_delivered: String,
    entries_read: Option<i64>,
    consumers: Vec<Bytes>,
}

/// The entries and pending entries in a range of ids.
struct Records {
    by_id: BTreeMap<u128, Record>,
    /// The option of `XCLAIM` that takes the times of the pending entries.
    time_option: &'static str,
}

#[derive(Default)]
struct Record {
    /// `None` for a deleted entry.
    fields: Option<Vec<Bytes>>,
    /// Each with the index of its group.
    pending: Vec<(usize, Pending)>,
}

impl Records {
    fn new(entries: Vec<Entry>, time_option: &'static str) -> Result<Records, Error> {
        let record =
            |(id, fields): Entry| Ok((parse_id(&id)?, Record { fields: Some(fields), pending: Vec::new() }));
        Ok(Records { by_id: entries.into_iter().map(record).collect::<Result<_, _>>()?, time_option })
    }

    fn add_pending(&mut self, group: usize, list: Vec<Pending>) -> Result<(), Error> {
        for pending in list {
            self.by_id.entry(parse_id(&pending.0)?).or_default().pending.push((group, pending));
        }
        Ok(())
    }

    fn count(&self) -> usize {
        self.by_id.values().map(|record| usize::from(record.fields.is_some()) + record.pending.len()).sum()
    }
}

impl Stream {
    fn parse(reply: Value) -> Result<(Stream, Records), Error> {
        let mut info = Fields(parse(reply)?);
        let mut records = Records::new(parse_list(info.take("entries")?)?, "TIME")?;
        let mut stream = Stream {
            first_id: records.by_id.keys().next().copied(),
            last_id: parse_id(&info.take::<String>("last-generated-id")?)?,
            counters: Vec::new(),
            groups: Vec::new(),
            records: info.take("length")?,
        };
        for (option, field) in [("ENTRIESADDED", "entries-added"), ("MAXDELETEDID", "max-deleted-entry-id")] {
            stream.counters.extend(
                info.take::<Option<String>>(field)?.into_iter().flat_map(|value| [option.to_owned(), value]),
            );
        }
        for mut group in parse_list(info.take("groups")?)?.into_iter().map(Fields) {
            stream.records += group.take::<usize>("pel-count")?;
            records.add_pending(stream.groups.len(), parse_list(group.take("pending")?)?)?;
            let consumers =
                parse_list(group.take("consumers")?)?.into_iter().map(|it| Fields(it).take("name"));
            stream.groups.push(Group {
                name: group.take("name")?,
                last_delivered: group.take("last-delivered-id")?,
                entries_read: group.take("entries-read")?,
                consumers: consumers.collect::<Result<_, _>>()?,
            });
        }
        Ok((stream, records))
    }

    /// Reads the first `count` entries from `start` on, and as many pending entries of each group.
    fn read_records(
        &self,
        server: &mut Server<'_>,
        name: &[u8],
        start: u128,
        count: usize,
    ) -> Result<Records, Error> {
        let range = [start, self.last_id].map(id_text);
        let mut commands = vec![command!("XRANGE", name, &range, "COUNT", count)];
        commands
            .extend(self.groups.iter().map(|group| command!("XPENDING", name, &group.name, &range, count)));
        let mut replies = server.pipeline(&commands)?;
        let mut records = Records::new(parse_list(replies.remove(0)?)?, "IDLE")?;
        for (group, reply) in replies.into_iter().enumerate() {
            records.add_pending(group, parse_list(reply?)?)?;
        }
        Ok(records)
    }

    fn begin(&self, key: &[u8]) -> Part {
        let mut part = Part::default();
        if self.records == 0 {
            part.writes.extend([
                command!("XGROUP", "CREATE", key, SCAFFOLD, 0, "MKSTREAM"),
                command!("XGROUP", "DESTROY", key, SCAFFOLD),
            ]);
        }
        for Group { name, last_delivered, consumers, .. } in &self.groups {
            part.hash([b"group", &name[..], last_delivered.as_bytes()]);
            part.writes.push(command!("XGROUP", "CREATE", key, name, last_delivered, "MKSTREAM"));
            for consumer in consumers {
                // `XNACK` leaves an entry with an empty owner. `XCLAIM` can recreate that only as a consumer.
                if !consumer.is_empty() {
                    part.hash([b"consumer", &name[..], consumer]);
                }
                part.writes.push(command!("XGROUP", "CREATECONSUMER", key, name, consumer));
            }
        }
        part
    }

    fn add(&self, part: &mut Part, key: &[u8], records: Records) {
        for (number, Record { fields, pending }) in records.by_id {
            let id = id_text(number);
            match &fields {
                Some(fields) => {
                    part.hash([id.as_bytes()].into_iter().chain(fields.iter().map(Vec::as_slice)));
                    part.writes.push(command!("XADD", key, &id, fields));
                }
                None => part.writes.push(command!("XADD", key, &id, "", "")),
            }
            for (group, (_, consumer, time, deliveries)) in pending {
                let group = &self.groups[group].name;
                part.hash([b"pending", &group[..], id.as_bytes(), &consumer, &deliveries.to_be_bytes()]);
                // A released entry has no idle time, and may be claimed at once.
                let time = if time < 0 { ("TIME", 0) } else { (records.time_option, time) };
                let options = (time, "RETRYCOUNT", deliveries, "FORCE", "JUSTID");
                part.writes.push(command!("XCLAIM", key, group, consumer, 0, &id, options));
            }
            if fields.is_none() {
                // `XDEL` would set the highest deleted id of a stream that was only trimmed.
                let is_trimmed = self.first_id.is_none_or(|first| number < first);
                part.writes.push(if is_trimmed {
                    command!("XTRIM", key, "MAXLEN", 0)
                } else {
                    command!("XDEL", key, &id)
                });
            }
        }
    }

    /// The counters aren't part of the digest, because some servers lack or correct them.
    fn end(&self, part: &mut Part, target: &Target<'_>) {
        let key = target.key;
        part.hash([self.last_id.to_be_bytes()]);
        part.writes.push(command!(
            "XSETID",
            key,
            id_text(self.last_id),
            target.has_counters.then_some(&self.counters)
        ));
        for group in self.groups.iter().filter(|_| target.has_counters) {
            if let Some(count) = group.entries_read {
                part.writes.push(command!(
                    "XGROUP",
                    "SETID",
                    key,
                    &group.name,
                    &group.last_delivered,
                    "ENTRIESREAD",
                    count
                ));
            }
        }
    }
}

/// A map in a reply.
struct Fields(HashMap<String, Value>);

impl Fields {
    fn take<T: FromRedisValue>(&mut self, name: &str) -> Result<T, Error> {
        parse(self.0.remove(name).unwrap_or(Value::Nil))
    }
}

/// Parses each item by itself. The library would also try to make tuples of neighboring items.
fn parse_list<T: FromRedisValue>(list: Value) -> Result<Vec<T>, Error> {
    parse::<Vec<Value>>(list)?.into_iter().map(parse).collect()
}

fn parse_id(text: &str) -> Result<u128, Error> {
    streams::parse_id(text.as_bytes(), 0).map_err(|reason| Error::Refused(reason.to_owned()))
}
