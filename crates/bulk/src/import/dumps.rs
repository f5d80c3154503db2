//! Reads the items in dumps of etcd and Consul, and refuses a dump that lacks keys, values or times to live.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cmdline::failure::Failure;
use cmdline::output::{plural, quoted};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

use super::options::{Leased, ReadOptions};
use super::stop::{malformed, reason};
use crate::records::Record;

const COMPLETE_DUMP: &str = "etcdctl get '' --prefix -w json";

/// The output of `etcdctl get -w json` so far. It may consist of several pages, each the response to one request.
#[derive(Default)]
pub(super) struct Etcd {
    /// Number of pairs in the current response.
    pairs: u64,
    has_pairs: bool,
    has_values: bool,
    /// The number of pairs in the last response and in its range, if that response said that more follow.
    cut_off: Option<(u64, u64)>,
}

/// A pair of etcd, which omits empty values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EtcdPair<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(borrow, default)]
    value: Cow<'a, str>,
    #[serde(rename = "create_revision")]
    _create_revision: IgnoredAny,
    #[serde(rename = "mod_revision")]
    _mod_revision: IgnoredAny,
    #[serde(rename = "version")]
    _version: IgnoredAny,
    #[serde(default)]
    lease: Json,
}

/// A response without its pairs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Response {
    header: Option<IgnoredAny>,
    kvs: Option<[IgnoredAny; 0]>,
    #[serde(default)]
    more: bool,
    /// Number of keys in the requested range.
    #[serde(default)]
    count: Json,
}

impl Etcd {
    /// Maximum size of the beginning that is held back. A response says only at its end whether it is complete.
    pub(super) const HELD_BYTES_MAX: u64 = 64 << 20;

    pub(super) fn matches(json: &str) -> bool {
        json.starts_with('{') && (serde_json::from_str::<EtcdPair>(json).is_ok() || response(json).is_some())
    }

    pub(super) fn read(&mut self, json: &str, options: &ReadOptions) -> Result<Option<Record>, Failure> {
        let pair: EtcdPair = match serde_json::from_str(json) {
            Ok(pair) => pair,
            Err(error) => {
                let wrong =
                    || malformed(format!("not the output of `etcdctl get -w json`: {}", reason(&error)));
                let response = response(json).ok_or_else(wrong)?;
                return if options.allow_incomplete {
                    Ok(None)
                } else {
                    self.on_end(&response).map(|()| None)
                };
            }
        };
        self.pairs += 1;
        self.has_pairs = true;
        self.has_values |= !pair.value.is_empty();
        let record = Record::new(decode_base64(pair.key.as_bytes())?, decode_base64(pair.value.as_bytes())?);
        let is_leased = !pair.lease.is_null() && number(&pair.lease) != Some(0);
        if is_leased { leased(record, "an etcd lease", options) } else { Ok(Some(record)) }
    }

    /// Fails if the dump so far was probably made with `--keys-only`.
    pub(super) fn check_values(&self) -> Result<(), Failure> {
        if self.has_values || !self.has_pairs {
            return Ok(());
        }
        Err(malformed("the dump has keys but no values, as with `etcdctl get --keys-only`").hint(format!(
            "dump them with `{COMPLETE_DUMP}`; if all values really are empty, add --allow-incomplete"
        )))
    }

    /// Checks the dump at its end.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        self.check_values()?;
        self.cut_off.map_or(Ok(()), |(pairs, count)| Err(incomplete(pairs, count)))
    }

    fn on_end(&mut self, response: &Response) -> Result<(), Failure> {
        let pairs = std::mem::take(&mut self.pairs);
        let count = number(&response.count).unwrap_or(0);
        if pairs == 0 && count > 0 {
            let why = format!("the dump counts {} but contains none", plural(count, "key"));
            return Err(malformed(why).hint(format!("dump them without --count-only: {COMPLETE_DUMP}")));
        }
        // The next page begins after the last key, so its range has the keys that were missing.
        if let Some((before, all)) = self.cut_off.filter(|(before, all)| all.saturating_sub(*before) > count)
        {
            return Err(incomplete(before, all));
        }
        self.cut_off = response.more.then_some((pairs, count));
        Ok(())
    }
}

fn response(json: &str) -> Option<Response> {
    serde_json::from_str::<Response>(json).ok().filter(|it| it.header.is_some() || it.kvs.is_some())
}

/// The HTTP gateway of etcd puts numbers in quotes.
fn number(json: &Json) -> Option<u64> {
    json.as_u64().or_else(|| json.as_str()?.parse().ok())
}

fn incomplete(pairs: u64, count: u64) -> Failure {
    let amount = if count > pairs { format!("{pairs} of {count} keys") } else { plural(pairs, "key") };
    malformed(format!("the dump is incomplete: a response has only {amount} and says \"more\":true"))
        .hint(format!("dump all keys without --limit: {COMPLETE_DUMP}; or add --allow-incomplete"))
}

/// The output of `consul kv export` or of Consul's HTTP API so far, or a file for `consul kv import`.
#[derive(Default)]
pub(super) struct Consul {
    /// The partition and the namespace of the first pair. Equal keys in different scopes are different keys.
    scope: Option<[String; 2]>,
}

/// A pair of Consul. Its value is in base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulPair {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value", default, deserialize_with = "null_as_empty")]
    value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    #[serde(rename = "LockIndex")]
    _lock_index: Option<IgnoredAny>,
    #[serde(rename = "CreateIndex")]
    _create_index: Option<IgnoredAny>,
    #[serde(rename = "ModifyIndex")]
    _modify_index: Option<IgnoredAny>,
    #[serde(rename = "Session")]
    session: Option<String>,
}

fn null_as_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(from)?.unwrap_or_default()))
}

impl Consul {
    /// Without flags, Consul's pairs look like Synod's records.
    pub(super) fn matches(json: &str) -> bool {
        json.starts_with('{')
            && serde_json::from_str::<ConsulPair>(json).is_ok_and(|pair| pair.flags.is_some())
    }

    pub(super) fn read(&mut self, json: &str, options: &ReadOptions) -> Result<Option<Record>, Failure> {
        let wrong = |why: &str| malformed(format!("not the output of `consul kv export`: {why}"));
        if !json.starts_with('{') {
            return Err(wrong("expected an object"));
        }
        let pair: ConsulPair = serde_json::from_str(json).map_err(|error| wrong(&reason(&error)))?;
        if pair.value.is_none() && pair.flags.is_none() && !pair.key.ends_with('/') {
            return Err(wrong("missing field `value`"));
        }
        let scope = [pair.partition, pair.namespace]
            .map(|name| name.filter(|it| it != "default").unwrap_or_default());
        if *self.scope.get_or_insert_with(|| scope.clone()) != scope {
            return Err(malformed("keys of several namespaces or partitions would overwrite each other")
                .hint("export and import one namespace at a time"));
        }
        let record = Record::new(pair.key, decode_base64(pair.value.unwrap_or_default().as_bytes())?);
        let drops_flags = options.ignore_field.iter().any(|name| name.eq_ignore_ascii_case("flags"));
        if pair.flags.is_some_and(|flags| flags != 0) && !drops_flags {
            let why = format!("{} has flags of Consul, which Synod can't store", quoted(&record.key));
            return Err(malformed(why).hint("--ignore-field flags drops them"));
        }
        let is_leased = pair.session.is_some_and(|session| !session.is_empty());
        if is_leased { leased(record, "a Consul session", options) } else { Ok(Some(record)) }
    }
}

/// Decides about a key that `owner` would have removed. Dumps don't say when.
fn leased(record: Record, owner: &str, options: &ReadOptions) -> Result<Option<Record>, Failure> {
    let Some(action) = options.leased else {
        return Err(malformed(format!(
            "{} belongs to {owner}, and would never expire here",
            quoted(&record.key)
        ))
        .hint("--leased skip leaves such keys out, --leased keep makes them permanent"));
    };
    Ok((action == Leased::Keep).then_some(record))
}

pub(super) fn decode_base64(text: &[u8]) -> Result<Vec<u8>, Failure> {
    STANDARD.decode(text).map_err(|error| malformed(format!("invalid base64: {error}")))
}
