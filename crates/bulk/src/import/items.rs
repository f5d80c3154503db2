//! Turns JSON items into records: those of `export` and of other programs, the output of `kvctl -o json`, and pairs.
//!
//! Keys and values are copied as text and never interpreted, so a number keeps all its digits.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use cmdline::failure::Failure;
use cmdline::files::shell_word;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::dumps::{Consul, Etcd, decode_base64};
use super::header::{Meaning, parse_ttl};
use super::options::{Format, Null, ReadOptions};
use super::outbox::Outbox;
use super::stop::{Stop, malformed, not_utf8, reason};
use super::text::{HEAD_BYTES, Place};
use crate::records::Record;

/// The fields in which `kvctl -o json` lists keys with their values.
pub(super) const KVCTL_LISTS: [&str; 3] = ["pairs", "keys", "results"];
/// The fields that `kvctl -o json` prints beside a key and its value.
const KVCTL_FIELDS: [&str; 6] = ["v", "version", "found", "kind", "op", "previous"];
const NO_RECORD: &str = "not a record such as {\"key\":…,\"value\":…}";

/// The structure that encloses an item.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Around {
    Nothing,
    Array,
    /// The field `kvs` of a response of etcd.
    Etcd,
    /// One of the [`KVCTL_LISTS`].
    Kvctl,
}

/// The items so far.
pub(super) struct Items<'a> {
    options: &'a ReadOptions,
    pub(super) outbox: &'a Outbox,
    /// `None` before the first item.
    kind: Option<Kind>,
}

enum Kind {
    Records,
    /// Records in an array whose values are all valid base64, as in a file for `consul kv import`.
    MaybeConsul {
        /// The first line whose value is hardly a word or a number.
        encoded_line: Option<u64>,
    },
    /// It has the names in the last object.
    Pairs(Option<BTreeSet<String>>),
    Etcd(Etcd),
    Consul(Consul),
}

impl<'a> Items<'a> {
    pub(super) fn new(options: &'a ReadOptions, outbox: &'a Outbox) -> Items<'a> {
        Items { options, outbox, kind: None }
    }

    /// The format as far as it is known.
    pub(super) fn format(&self) -> Format {
        match self.kind {
            None => self.options.format.unwrap_or(Format::Jsonl),
            Some(Kind::Records | Kind::MaybeConsul { .. }) => Format::Jsonl,
            Some(Kind::Pairs(_)) => Format::Pairs,
            Some(Kind::Etcd(_)) => Format::Etcd,
            Some(Kind::Consul(_)) => Format::Consul,
        }
    }

    /// Reads an item, which is valid JSON apart from its encoding.
    pub(super) fn read(&mut self, json: &[u8], around: Around, place: Place) -> Result<(), Stop> {
        let json = str::from_utf8(json).map_err(|error| {
            let lines =
                json[..error.valid_up_to()].trim_ascii_start().iter().filter(|byte| **byte == b'\n').count();
            Stop::at(place.line + lines as u64, not_utf8())
        })?;
        let json = json.trim_ascii();
        let mut kind = self.kind.take().unwrap_or_else(|| self.recognize(json, around));
        let mut records = Vec::new();
        let read = match &mut kind {
            Kind::Records | Kind::MaybeConsul { .. } => self.read_records(json, around, &mut records),
            Kind::Pairs(names) => self.read_pairs(json, names, &mut records),
            Kind::Etcd(dump) => dump.read(json, self.options).map(|record| records.extend(record)),
            Kind::Consul(dump) => dump.read(json, self.options).map(|record| records.extend(record)),
        };
        read.map_err(|failure| Stop::at(place.line, failure))?;
        // The records that were held back are sent from here on.
        if let Kind::Etcd(dump) = &kind
            && place.offset >= Etcd::HELD_BYTES_MAX
            && !self.options.allow_incomplete
        {
            dump.check_values()?;
        }
        self.kind = Some(kind);
        for record in records {
            self.watch_for_base64(&record, place)?;
            self.outbox.push(record, place)?;
        }
        Ok(())
    }

    /// Fails if the end of the input leaves a doubt.
    pub(super) fn finish(&self) -> Result<(), Stop> {
        match &self.kind {
            Some(Kind::Etcd(dump)) if !self.options.allow_incomplete => Ok(dump.finish()?),
            Some(Kind::MaybeConsul { encoded_line: Some(line) }) => {
                let failure = malformed("the values look like base64, as in a file for `consul kv import`");
                Err(Stop::at(
                    *line,
                    failure.hint("--format consul decodes them, --format jsonl stores them as they are"),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Recognizes a dump by the exact shape of its first item.
    fn recognize(&self, json: &str, around: Around) -> Kind {
        let is_first = self.outbox.records() == 0;
        let (kind, held_until) = match self.options.format {
            Some(Format::Pairs) => (Kind::Pairs(None), u64::MAX),
            Some(Format::Etcd) => (Kind::Etcd(Etcd::default()), Etcd::HELD_BYTES_MAX),
            Some(Format::Consul) => (Kind::Consul(Consul::default()), 0),
            None if around == Around::Etcd || is_first && Etcd::matches(json) => {
                (Kind::Etcd(Etcd::default()), Etcd::HELD_BYTES_MAX)
            }
            None if is_first && Consul::matches(json) => (Kind::Consul(Consul::default()), 0),
            None if is_first && around == Around::Array => {
                (Kind::MaybeConsul { encoded_line: None }, HEAD_BYTES as u64)
            }
            _ => (Kind::Records, 0),
        };
        self.outbox.hold_until(held_until);
        kind
    }

    fn watch_for_base64(&mut self, record: &Record, place: Place) -> Result<(), Stop> {
        let Some(Kind::MaybeConsul { encoded_line }) = &mut self.kind else { return Ok(()) };
        if let Some(decoded) = decode_base64(&record.value).ok().filter(|_| record.ttl_ms.is_none()) {
            let is_text =
                !decoded.is_empty() && decoded.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n'));
            if is_text || record.value.ends_with(b"=") {
                encoded_line.get_or_insert(place.line);
            }
            if place.offset < HEAD_BYTES as u64 {
                return Ok(());
            }
            self.finish()?;
        }
        self.kind = Some(Kind::Records);
        self.outbox.hold_until(0);
        Ok(())
    }

    fn read_records(&self, json: &str, around: Around, to: &mut Vec<Record>) -> Result<(), Failure> {
        let is_first = self.outbox.records() == 0;
        if !json.starts_with('{') || around == Around::Etcd {
            let is_pair = is_first && serde_json::from_str::<[&RawValue; 2]>(json).is_ok();
            let hint = is_pair.then_some("--format pairs reads an array of [KEY, VALUE]");
            return Err(hint.into_iter().fold(malformed(NO_RECORD), Failure::hint));
        }
        // A record as `export` writes it needs none of the checks below.
        if around == Around::Array
            && let Ok(record) = serde_json::from_str(json)
        {
            to.push(record);
            return Ok(());
        }
        let fields: Fields = from_json(json)?;
        let is_of_kvctl = around == Around::Kvctl || fields.get("v") == Some("1");
        let (Some(key), Some(value)) = (fields.get("key"), fields.get("value")) else {
            if is_of_kvctl {
                return self.read_other_output(&fields, to);
            }
            // Nested data may hold the records, and several objects may be rows. As pairs, both would be garbled.
            let is_flat = fields.0.iter().all(|(_, value)| !value.starts_with(['{', '[']));
            let is_map = is_first
                && around == Around::Nothing
                && is_flat
                && fields.get("key").or(fields.get("value")).is_none();
            let hint = is_map.then_some("if the names in this object are the keys, add --format pairs");
            return Err(hint.into_iter().fold(malformed(NO_RECORD), Failure::hint));
        };
        self.check_names(&fields, if is_of_kvctl { &KVCTL_FIELDS } else { &[] })?;
        let ttl_ms = fields.get("ttl_ms");
        if is_of_kvctl && ttl_ms.is_none() && !self.options.allow_missing_ttls {
            return Err(malformed("this output of kvctl doesn't say when its keys expire").hint(
                "`kvctl export` keeps the times to live; --allow-missing-ttls makes the keys permanent",
            ));
        }
        let ttl_ms = ttl_ms.filter(|json| *json != "null").map(|json| parse_ttl(json.trim_matches('"')));
        let ttl_ms = ttl_ms.transpose().map_err(malformed)?;
        to.extend(self.record(key_of(key)?, value)?.map(|record| Record { ttl_ms, ..record }));
        Ok(())
    }

    /// Refuses a repeated field, and one that the record can't hold.
    fn check_names(&self, fields: &Fields, allowed: &[&str]) -> Result<(), Failure> {
        let mut unknown = Vec::new();
        for (index, (name, value)) in fields.0.iter().enumerate() {
            if ["key", "value", "ttl_ms"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
                if fields.0[..index].iter().any(|(earlier, _)| earlier.eq_ignore_ascii_case(name)) {
                    return Err(malformed(format!("duplicate field `{name}`")));
                }
            } else if !allowed.contains(&&name[..]) && !self.options.ignore_field.iter().any(|it| it == name)
            {
                unknown.push((&name[..], *value));
            }
        }
        let Some((first, _)) = unknown.first() else { return Ok(()) };
        for (name, value) in &unknown {
            let of_value = Meaning::of(value).filter(|meaning| *meaning == Meaning::Value);
            let hint = match Meaning::of(name).or(of_value) {
                Some(meaning) => meaning.hint(),
                None if name.eq_ignore_ascii_case("flags") => {
                    "if this is a file of Consul, add --format consul"
                }
                None if name.ends_with("_revision") => "dump etcd with `etcdctl get '' --prefix -w json`",
                None => continue,
            };
            return Err(malformed(format!("unknown field `{name}`, which may change what the record means"))
                .hint(hint));
        }
        let flags = unknown.iter().map(|(name, _)| format!("--ignore-field {}", shell_word(Path::new(name))));
        let flags = flags.collect::<Vec<_>>().join(" ");
        Err(malformed(format!("unknown field `{first}`"))
            .hint(format!("if keys and values are complete without the other fields, add {flags}")))
    }

    /// Reads an object of `kvctl -o json` that lacks a key or a value.
    fn read_other_output(&self, fields: &Fields, to: &mut Vec<Record>) -> Result<(), Failure> {
        // The list is still in its object if another program has sorted the fields.
        if let Some(list) = KVCTL_LISTS.iter().find_map(|name| fields.get(name)) {
            let items: Vec<&RawValue> = from_json(list)?;
            return items.iter().try_for_each(|item| self.read_records(item.get(), Around::Kvctl, to));
        }
        Err(malformed(match fields.get("kind") {
            Some("\"cursor\"" | "\"resync\"" | "\"synced\"") => return Ok(()),
            Some(_) => "a watch reports the removal of a key, but an import can't remove keys",
            None if fields.get("found") == Some("false") => return Ok(()),
            None if fields.get("error").is_some() => {
                "this is the error of a kvctl command, so its output is incomplete"
            }
            None => "this output of kvctl lacks a key or its value",
        }))
    }

    /// Reads an object whose names are keys, or an array of a key and its value.
    fn read_pairs(
        &self,
        json: &str,
        last: &mut Option<BTreeSet<String>>,
        to: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        if !json.starts_with('{') {
            let [key, value]: [&RawValue; 2] =
                serde_json::from_str(json).map_err(|_| malformed("neither an object nor [KEY, VALUE]"))?;
            self.outbox.hold_until(0);
            to.extend(self.record(key_of(key.get())?, value.get())?);
            return Ok(());
        }
        let Fields(pairs) = from_json(json)?;
        // The first object is held back until the second one shows that they aren't rows.
        if let Some(last) = last {
            if let Some((name, _)) = pairs.iter().find(|(name, _)| last.contains(&name[..])) {
                return Err(malformed(format!(
                    "the objects look like rows, which would overwrite each other's `{name}`"
                ))
                .hint("rows need the fields `key` and `value`; import joined files one by one"));
            }
            self.outbox.hold_until(0);
        }
        *last = Some(pairs.iter().map(|(name, _)| name.to_string()).collect());
        for (name, value) in pairs {
            to.extend(self.record(name.into_owned().into_bytes(), value)?);
        }
        Ok(())
    }

    /// Returns `None` if the record is left out.
    fn record(&self, key: Vec<u8>, json: &str) -> Result<Option<Record>, Failure> {
        let value = match (json, self.options.null) {
            ("null", Some(Null::Skip)) => return Ok(None),
            ("null", Some(Null::Empty)) => Vec::new(),
            ("null", None) => {
                return Err(malformed(format!("the value of {} is null", cmdline::output::quoted(&key)))
                    .hint("--null empty stores empty values for such keys, --null skip leaves them out"));
            }
            _ => bytes_of(json)?.unwrap_or_else(|| {
                self.outbox.note("nested", || "objects and arrays are stored as their JSON text".to_owned());
                json.into()
            }),
        };
        Ok(Some(Record::new(key, value)))
    }
}

fn key_of(json: &str) -> Result<Vec<u8>, Failure> {
    bytes_of(json)?.ok_or_else(|| malformed("a key must be a string, a number or {\"b64\":…}"))
}

/// Returns the bytes of a string, a number, a boolean or `{"b64":…}`, and `None` for any other value.
fn bytes_of(json: &str) -> Result<Option<Vec<u8>>, Failure> {
    Ok(match json.as_bytes()[0] {
        b'"' => Some(from_json::<String>(json)?.into_bytes()),
        b'{' => match &from_json::<Fields>(json)?.0[..] {
            [(name, text)] if name == "b64" => Some(decode_base64(from_json::<String>(text)?.as_bytes())?),
            _ => None,
        },
        b'[' | b'n' => None,
        _ => Some(json.into()),
    })
}

fn from_json<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| malformed(reason(&error)))
}

/// The fields of an object in their order, with their values as they are written.
struct Fields<'a>(Vec<(Cow<'a, str>, &'a str)>);

impl<'a> Fields<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Fields<'de>, D::Error> {
        from.deserialize_map(Fields(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Fields<'de>;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Fields<'de>, A::Error> {
        /// Only a field of a struct borrows its text.
        #[derive(serde::Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);
        while let Some((Name(name), value)) = map.next_entry::<Name, &RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(self)
    }
}
