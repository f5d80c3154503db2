//! Reads a key in parts of bounded size.

use redis::{Cmd, Value};

use super::content::{Outline, PART_BYTES, PART_ELEMENTS, Part, PartLen, cut};
use super::error::{Error, Reply, parse};
use super::server::{Server, command};
use super::stream;
use crate::layout::Kind;

/// Reads one key.
pub(super) struct Reader<'a> {
    pub(super) name: &'a [u8],
    /// The key that the parts write.
    pub(super) destination: &'a [u8],
    pub(super) outline: Outline,
    /// Whether both servers know the counters of streams.
    pub(super) has_counters: bool,
}

impl Reader<'_> {
    /// The command that reads a small key atomically.
    pub(super) fn whole_command(&self) -> Cmd {
        match self.outline.kind {
            Kind::String => command!("GET", self.name),
            Kind::Hash => command!("HGETALL", self.name),
            Kind::List => command!("LRANGE", self.name, 0, -1),
            Kind::Set => command!("SMEMBERS", self.name),
            Kind::SortedSet => command!("ZRANGE", self.name, 0, -1, "WITHSCORES"),
            Kind::Stream => stream::info_command(self.name, PART_ELEMENTS),
        }
    }

    /// Decodes the reply to that command. Returns `None` if the key turns out to need several parts.
    pub(super) fn decode_whole(&self, server: &mut Server<'_>, reply: Reply) -> Result<Option<Part>, Error> {
        let reply = match reply {
            // A gateway refuses a reply that is too large.
            Err(Error::Refused(_)) if self.outline.kind != Kind::String => return Ok(None),
            reply => reply?,
        };
        let items: Vec<Vec<u8>> = match self.outline.kind {
            Kind::Stream => return stream::decode_whole(&self.target(), reply),
            Kind::String => Vec::from_iter(parse::<Option<Vec<u8>>>(reply)?),
            _ => parse(reply)?,
        };
        if items.is_empty() {
            return Err(Error::Changed);
        }
        self.decode(server, items, 0).map(Some)
    }

    /// Reads a collection part by part. Returns its digest.
    pub(super) fn read_parts(
        &self,
        server: &mut Server<'_>,
        mut take: impl FnMut(Vec<Cmd>) -> Result<(), Error>,
    ) -> Result<u128, Error> {
        let mut digest = 0u128;
        let mut take = |part: Part| {
            digest = digest.wrapping_add(part.digest);
            take(part.writes)
        };
        let Outline { kind, len, .. } = self.outline;
        let mut part_len = PartLen::new(&self.outline);
        match kind {
            Kind::String => unreachable!("a string is read at once"),
            Kind::Stream => stream::read_parts(self.name, &self.target(), server, part_len, take)?,
            Kind::List | Kind::SortedSet => {
                let (verb, option) =
                    if kind == Kind::List { ("LRANGE", None) } else { ("ZRANGE", Some("WITHSCORES")) };
                let mut first = 0;
                while first < len {
                    let (reply, count) = part_len.read(|count| {
                        server.call(command!(verb, self.name, first, first + count - 1, option))
                    })?;
                    let part = self.decode(server, parse(reply)?, first)?;
                    part_len.adapt(&part);
                    take(part)?;
                    first += count;
                }
            }
            Kind::Hash | Kind::Set => {
                let verb = if kind == Kind::Hash { "HSCAN" } else { "SSCAN" };
                let mut cursor = Some("0".to_owned());
                while let Some(position) = cursor {
                    let (reply, _) = part_len
                        .read(|count| server.call(command!(verb, self.name, &position, "COUNT", count)))?;
                    let (next, items): (String, _) = parse(reply)?;
                    let part = self.decode(server, items, 0)?;
                    part_len.adapt(&part);
                    take(part)?;
                    cursor = Some(next).filter(|next| next != "0");
                }
            }
        }
        Ok(digest)
    }

    fn target(&self) -> stream::Target<'_> {
        stream::Target { key: self.destination, has_counters: self.has_counters }
    }

    /// `first` is the index of the first item of a list.
    fn decode(&self, server: &mut Server<'_>, mut items: Vec<Vec<u8>>, first: usize) -> Result<Part, Error> {
        let mut part = Part::default();
        if items.is_empty() {
            return Ok(part);
        }
        let verb = match self.outline.kind {
            Kind::Stream => unreachable!("streams have their own module"),
            kind @ (Kind::String | Kind::Set) => {
                for item in &items {
                    part.hash([item]);
                }
                if kind == Kind::Set { "SADD" } else { "SET" }
            }
            Kind::List => {
                for (index, item) in (first..).zip(&items) {
                    part.hash([&index.to_be_bytes()[..], item]);
                }
                "RPUSH"
            }
            Kind::Hash => {
                self.check_permanent(server, &items)?;
                for pair in items.chunks(2) {
                    part.hash(pair);
                }
                "HSET"
            }
            Kind::SortedSet => {
                for pair in items.chunks_exact_mut(2) {
                    // Servers print the same number differently. Adding zero turns -0 into 0.
                    let score = parse::<f64>(Value::BulkString(pair[1].clone()))? + 0.0;
                    part.hash([&pair[0][..], &score.to_be_bytes()]);
                    pair.swap(0, 1);
                }
                "ZADD"
            }
        };
        let width = if matches!(self.outline.kind, Kind::Hash | Kind::SortedSet) { 2 } else { 1 };
        for elements in cut(items.chunks(width), PART_BYTES, |element| element.iter().map(Vec::len).sum()) {
            part.writes.push(command!(verb, self.destination, elements));
        }
        Ok(part)
    }

    /// A copy would keep fields forever that are meant to expire.
    fn check_permanent(&self, server: &mut Server<'_>, pairs: &[Vec<u8>]) -> Result<(), Error> {
        if !server.endpoint.facts.has_expiring_fields {
            return Ok(());
        }
        let fields = Vec::from_iter(pairs.iter().step_by(2));
        let ttls: Vec<i64> =
            parse(server.call(command!("HPTTL", self.name, "FIELDS", fields.len(), fields))?)?;
        if ttls.iter().any(|ttl| *ttl >= 0) {
            return Err(Error::Refused("fields with their own times to live aren't supported".to_owned()));
        }
        Ok(())
    }
}
