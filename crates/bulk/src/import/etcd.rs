//! Reads the output of `etcdctl get -w json`, and refuses a dump that lacks keys, values or times to live.
//!
//! A response says only at its end whether it is complete, so its records are held back until then.

use cmdline::failure::Failure;
use cmdline::output::plural;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value as Json;

use crate::records::{Record, decode_base64, malformed, reason};

const COMPLETE_DUMP: &str = "etcdctl get '' --prefix -w json";

/// A pair of etcd, which omits empty values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    key: String,
    #[serde(default)]
    value: String,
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
pub(super) struct Response {
    #[serde(rename = "header")]
    _header: Option<IgnoredAny>,
    kvs: Option<Vec<IgnoredAny>>,
    #[serde(default)]
    more: bool,
    /// Number of keys in the requested range.
    #[serde(default)]
    count: Json,
}

/// A value in a dump.
pub(super) enum Item {
    Pair {
        record: Record,
        is_leased: bool,
    },
    /// The end of a response.
    End(Response),
}

pub(super) fn read(json: &[u8]) -> Result<Item, String> {
    let error = match serde_json::from_slice::<Pair>(json) {
        Ok(pair) => {
            let record = Record::new(decode_base64(&pair.key)?, decode_base64(&pair.value)?);
            return Ok(Item::Pair {
                record,
                is_leased: !pair.lease.is_null() && number(&pair.lease) != Some(0),
            });
        }
        Err(error) => error,
    };
    match serde_json::from_slice::<Response>(json) {
        Ok(Response { kvs: Some(pairs), .. }) if !pairs.is_empty() => {
            Err("a response of etcd inside an array; import the responses without the array".to_owned())
        }
        Ok(response) if json.contains(&b':') => Ok(Item::End(response)),
        _ => Err(format!("not the output of `etcdctl get -w json`: {}", reason(&error))),
    }
}

/// The HTTP gateway of etcd puts numbers in quotes.
fn number(json: &Json) -> Option<u64> {
    json.as_u64().or_else(|| json.as_str()?.parse().ok())
}

/// Checks that a dump is complete. It may consist of several pages, each the response to one request.
#[derive(Default)]
pub(super) struct Dump {
    /// Number of pairs in the current response.
    pairs: u64,
    has_pairs: bool,
    has_values: bool,
    /// The number of pairs in the last response and in its range, if that response said that more follow.
    cut_off: Option<(u64, u64)>,
}

impl Dump {
    pub(super) fn on_pair(&mut self, record: &Record) {
        self.pairs += 1;
        self.has_pairs = true;
        self.has_values |= !record.value.is_empty();
    }

    pub(super) fn on_end(&mut self, response: &Response) -> Result<(), Failure> {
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
}

fn incomplete(pairs: u64, count: u64) -> Failure {
    let amount = if count > pairs { format!("{pairs} of {count} keys") } else { plural(pairs, "key") };
    malformed(format!("the dump is incomplete: a response has only {amount} and says \"more\":true"))
        .hint(format!("dump all keys without --limit: {COMPLETE_DUMP}; or add --allow-incomplete"))
}
