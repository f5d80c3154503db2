//! Reads JSON that differs from the lines of `export`: the output of `kvctl -o json`, and files of other programs.
//!
//! Keys and values are copied as text and never interpreted, so a number keeps all its digits.

use std::fmt;
use std::path::Path;

use cmdline::failure::Failure;
use cmdline::files::shell_word;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::document::KVCTL_ARRAYS;
use super::header::is_about_expiry;
use super::notes::{Notes, Topic};
use super::options::{Null, ReadOptions};
use crate::records::{LineFormat, NOT_UTF8, Record, malformed, reason};

/// The fields that `kvctl -o json` prints beside a key and its value.
const KVCTL_FIELDS: [&str; 6] = ["v", "version", "found", "kind", "op", "previous"];

/// The reason for refusing an item that `kvctl -o json` has printed.
const NO_PAIR: &str = "this output of kvctl lacks a key or its value";

/// The fields of an object in their order, with their values as they are written.
pub(super) struct Fields<'a>(Vec<(String, &'a str)>);

/// Converts objects into records.
pub(super) struct Converter<'a> {
    pub(super) options: &'a ReadOptions,
    pub(super) notes: &'a mut Notes,
    pub(super) line: u64,
}

impl<'a> Fields<'a> {
    /// Returns `None` if the text isn't an object.
    pub(super) fn of(json: &'a [u8]) -> Option<Fields<'a>> {
        serde_json::from_slice(json).ok()
    }

    /// Whether the names of the fields could be keys, because they aren't those of a record.
    pub(super) fn is_map(&self) -> bool {
        !self.0.is_empty() && self.get("key").is_none() && self.get("value").is_none() && !self.is_of_kvctl()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the items in the output of `kvctl -o json`. They are still in their object if `v` isn't its first field.
    pub(super) fn output_items(&self) -> Option<Vec<&'a RawValue>> {
        if !self.is_of_kvctl() || self.get("key").is_some() {
            return None;
        }
        KVCTL_ARRAYS.iter().find_map(|name| serde_json::from_str(self.get(name)?).ok())
    }

    fn is_of_kvctl(&self) -> bool {
        self.get("v") == Some("1")
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
    }

    /// Whether this output of `kvctl` only describes its surroundings, like the cursor of a watch.
    fn is_frame(&self) -> bool {
        let is_event = matches!(self.get("kind"), Some("\"cursor\"" | "\"resync\"" | "\"synced\""));
        is_event || KVCTL_ARRAYS.iter().any(|name| self.get(name) == Some("[]"))
    }
}

impl Converter<'_> {
    /// Returns the record of an object, if it has one. `in_output` says whether it is in an array of `kvctl -o json`.
    pub(super) fn record(&mut self, fields: &Fields, in_output: bool) -> Result<Option<Record>, Failure> {
        let is_of_kvctl = in_output || fields.is_of_kvctl();
        let (Some(key), Some(value)) = (fields.get("key"), fields.get("value")) else {
            if is_of_kvctl {
                return self.check_output_without_value(fields).map(|()| None);
            }
            let missing = if fields.get("key").is_none() { "key" } else { "value" };
            return Err(malformed(format!("missing field `{missing}`; each record needs `key` and `value`")));
        };
        let mut unknown = Vec::new();
        let mut seen = Vec::new();
        for (name, _) in &fields.0 {
            let lower = name.to_ascii_lowercase();
            if matches!(lower.as_str(), "key" | "value" | "ttl_ms") {
                if seen.contains(&lower) {
                    return Err(malformed(format!("duplicate field `{name}`")));
                }
                seen.push(lower);
            } else if !(is_of_kvctl && KVCTL_FIELDS.contains(&name.as_str())
                || self.options.ignore_field.contains(name))
            {
                unknown.push(name.as_str());
            }
        }
        check_unknown(&unknown)?;
        if is_of_kvctl {
            let text =
                "this output of kvctl has no times to live, so the keys won't expire; an export has them";
            self.notes.print(Topic::NoTtls, text);
        } else if fields.0.iter().any(|(name, _)| name == "Value") && !self.notes.has(Topic::Format) {
            self.notes
                .print(Topic::Format, "the field `Value` is stored as it is, and not decoded from base64");
        }
        self.pair(key, value, fields.get("ttl_ms"))
    }

    /// Returns the records among the items of [`Fields::output_items`].
    pub(super) fn output_records(&mut self, items: &[&RawValue]) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        for item in items {
            let fields = Fields::of(item.get().as_bytes()).ok_or_else(|| malformed(NO_PAIR))?;
            records.extend(self.record(&fields, true)?);
        }
        Ok(records)
    }

    /// Returns the records of an object whose names are keys, or of an array with a key and its value.
    pub(super) fn pairs(&mut self, json: &[u8], fields: Option<Fields>) -> Result<Vec<Record>, Failure> {
        let pairs: Vec<(String, &str)> = match (fields, as_pair(json)) {
            (Some(Fields(all)), _) => {
                all.into_iter().map(|(name, value)| (Value::from(name).to_string(), value)).collect()
            }
            (None, Some([key, value])) => vec![(key.get().to_owned(), value.get())],
            (None, None) => return Err(no_pairs(json)),
        };
        pairs.iter().filter_map(|(key, value)| self.pair(key, value, None).transpose()).collect()
    }

    fn check_output_without_value(&mut self, fields: &Fields) -> Result<(), Failure> {
        if let (Some(key), Some("false")) = (fields.get("key"), fields.get("found")) {
            self.notes.print(Topic::Absent, format!("absent keys are left out, such as {key}"));
            return Ok(());
        }
        Err(malformed(match (fields.get("kind"), fields.get("error")) {
            _ if fields.is_frame() => return Ok(()),
            (Some(_), _) => "a watch reports the removal of a key, but an import can't remove keys",
            (None, Some(_)) => "this is the error of a kvctl command, so its output is incomplete",
            (None, None) => NO_PAIR,
        }))
    }

    /// Builds a record from JSON texts.
    fn pair(&mut self, key: &str, value: &str, ttl_ms: Option<&str>) -> Result<Option<Record>, Failure> {
        let is_base64 = || {
            Fields::of(value.as_bytes()).is_some_and(|it| matches!(&it.0[..], [(name, _)] if name == "b64"))
        };
        let value = if value == "null" {
            let Some(action) = self.options.null else {
                return Err(malformed(format!("the value of {key} is null"))
                    .hint("--null empty stores empty values for such keys, --null skip leaves them out"));
            };
            if action == Null::Skip {
                self.notes
                    .print(Topic::Null, format!("keys with the value null are left out, such as {key}"));
                return Ok(None);
            }
            "\"\"".to_owned()
        } else if value.starts_with(['{', '[']) && !is_base64() {
            let text = format!("line {}: objects and arrays are stored as their JSON text", self.line);
            self.notes.print(Topic::JsonText, text);
            Value::from(value).to_string()
        } else {
            value.to_owned()
        };
        // `kvctl -o json ttl` prints null for a permanent key.
        let ttl_ms = ttl_ms.filter(|ttl_ms| *ttl_ms != "null").map(whole_ms).transpose()?;
        let ttl = ttl_ms.map(|ttl_ms| format!(",\"ttl_ms\":{ttl_ms}")).unwrap_or_default();
        LineFormat::Jsonl
            .read(format!("{{\"key\":{key},\"value\":{value}{ttl}}}").as_bytes())
            .map_err(malformed)
    }
}

/// Returns the two items of an array.
pub(super) fn as_pair(json: &[u8]) -> Option<[&RawValue; 2]> {
    serde_json::from_slice(json).ok()
}

fn no_pairs(json: &[u8]) -> Failure {
    if std::str::from_utf8(json).is_err() {
        return malformed(NOT_UTF8);
    }
    match serde_json::from_slice::<Fields>(json) {
        Err(error) if json.starts_with(b"{") => malformed(reason(&error)),
        _ => malformed("neither an object nor [KEY, VALUE]"),
    }
}

/// Reads a time to live. Libraries for tables write a column with gaps as floats, such as `6000.0`.
fn whole_ms(json: &str) -> Result<u64, Failure> {
    match json.trim_matches('"').parse::<f64>() {
        // The cast saturates, and both ends are invalid times to live.
        Ok(ms) if ms.fract() == 0.0 => Ok(ms as u64),
        _ => Err(malformed("ttl_ms must be a whole number of milliseconds, or null")),
    }
}

fn check_unknown(names: &[&str]) -> Result<(), Failure> {
    // Without this field, the keys would never expire. Its unit is unknown.
    if let Some(name) = names.iter().find(|name| is_about_expiry(name.as_bytes())) {
        return Err(malformed(format!("unknown field `{name}`"))
            .hint("give the remaining time to live in milliseconds, in the field `ttl_ms`"));
    }
    let Some(first) = names.first() else { return Ok(()) };
    let flags: Vec<String> =
        names.iter().map(|name| format!("--ignore-field {}", shell_word(Path::new(name)))).collect();
    Err(malformed(format!("unknown field `{first}`"))
        .hint(format!("if you need only the keys and values, add {}", flags.join(" "))))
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
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(self)
    }
}
