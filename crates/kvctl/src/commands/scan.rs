//! `scan`: prints pairs in key order, one page at a time.

use bulk::records::{LineFormat, Record, escape};
use bulk::throttled::patiently;
use client::{Entry, SnapshotEntry};
use connections::context::Context;
use serde_json::json;

use crate::commands::listing::{Bounds, Listing, Selection, SnapshotFlags, failure_of, list};
use crate::commands::values::Key;
use crate::commands::wildcard;
use crate::failure::Failure;
use crate::output::{self, Format, json_bytes};

/// Arguments of `scan`.
#[derive(clap::Args, Debug)]
pub(crate) struct ScanArgs {
    /// List only keys that begin with PREFIX
    #[arg(default_value = "", hide_default_value = true)]
    prefix: Key,
    /// Has no effect; accepted as in `get` and `del`
    #[arg(id = "is_prefix", long = "prefix", hide = true)]
    _is_prefix: bool,
    #[command(flatten)]
    pub(crate) flags: ScanFlags,
}

/// Flags of `scan` and `get --prefix`.
#[derive(clap::Args, Debug)]
pub(crate) struct ScanFlags {
    #[command(flatten)]
    bounds: Bounds,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, alias = "count-only")]
    count: bool,
    #[command(flatten)]
    pub(crate) source: SnapshotFlags,
}

impl ScanFlags {
    pub(crate) fn is_any_set(&self) -> bool {
        let has_source = self.source.snapshot || self.source.paged;
        self.bounds.is_any_set() || self.limit.is_some() || self.keys_only || self.count || has_source
    }
}

pub(crate) async fn run(args: &ScanArgs, context: &Context) -> Result<(), Failure> {
    with_prefix(&args.prefix.0, &args.flags, context).await
}

/// Prints the keys that begin with `prefix`.
pub(crate) async fn with_prefix(prefix: &[u8], flags: &ScanFlags, context: &Context) -> Result<(), Failure> {
    let keys_only = flags.keys_only || flags.count;
    let selection = Selection { prefix, bounds: &flags.bounds, limit: flags.limit, keys_only, ttls: false };
    // Nodes of the previous release can't count, but they list pages.
    if flags.count && !flags.source.snapshot && !flags.source.paged {
        let counted =
            async || selection.scan(&flags.source, context).await?.count().await.map_err(failure_of);
        let count = patiently(counted).await?;
        if count == 0 {
            wildcard::warn(prefix);
        }
        return print_count(count, prefix, context);
    }
    if flags.count {
        return list(selection, &flags.source, context, async |scan| count(scan, prefix, context).await)
            .await;
    }
    list(selection, &flags.source, context, async |scan| print(scan, flags, context).await).await
}

async fn count(mut scan: Listing<'_>, prefix: &[u8], context: &Context) -> Result<(), Failure> {
    let mut count = 0;
    while let Some(page) = scan.next_page().await? {
        count += page.len() as u64;
    }
    print_count(count, prefix, context)
}

fn print_count(count: u64, prefix: &[u8], context: &Context) -> Result<(), Failure> {
    // In Redis, `--count 10` is the size of a page.
    if count == 0 && !prefix.is_empty() && prefix.iter().all(u8::is_ascii_digit) {
        output::message("note: the number is taken as a prefix; --limit N lists at most N keys");
    }
    if context.is_json() {
        output::object(json!({ "count": count }))
    } else {
        output::line(count.to_string())
    }
}

async fn print(mut scan: Listing<'_>, flags: &ScanFlags, context: &Context) -> Result<(), Failure> {
    let mut writer = Writer { format: context.settings.output, keys_only: flags.keys_only, count: 0 };
    let mut bytes = Vec::new();
    writer.begin(&mut bytes);
    while let Some(page) = scan.next_page().await? {
        for SnapshotEntry { key, value, version, .. } in page {
            writer.pair(Entry { key, value, version }, &mut bytes)?;
        }
        scan.write(&mut bytes, output::text).await?;
    }
    writer.end(&mut bytes);
    output::data(&bytes)
}

/// Writes pairs as one JSON object, however many pages there are, or as one line per pair.
struct Writer {
    format: Format,
    keys_only: bool,
    count: u64,
}

impl Writer {
    fn begin(&self, to: &mut Vec<u8>) {
        if self.format == Format::Json {
            to.extend(b"{\"v\":1,\"pairs\":[");
        }
    }

    fn pair(&mut self, pair: Entry, to: &mut Vec<u8>) -> Result<(), Failure> {
        match self.format {
            Format::Json => {
                if self.count > 0 {
                    to.push(b',');
                }
                let mut shown = json!({ "key": json_bytes(&pair.key), "version": pair.version });
                if !self.keys_only {
                    shown["value"] = json_bytes(&pair.value);
                }
                to.extend(shown.to_string().as_bytes());
            }
            Format::Text | Format::Raw if self.keys_only => {
                escape(&pair.key, to);
                to.push(b'\n');
            }
            Format::Text | Format::Raw => {
                LineFormat::Tsv.write(&Record::new(pair.key, pair.value), to)?;
            }
        }
        self.count += 1;
        Ok(())
    }

    fn end(&self, to: &mut Vec<u8>) {
        if self.format == Format::Json {
            to.extend(format!("],\"count\":{}}}\n", self.count).as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(format: Format, keys_only: bool, keys: &[&str]) -> String {
        let mut writer = Writer { format, keys_only, count: 0 };
        let mut bytes = Vec::new();
        writer.begin(&mut bytes);
        for key in keys {
            let pair = Entry { key: key.as_bytes().to_vec(), value: b"v\t".to_vec(), version: 7 };
            writer.pair(pair, &mut bytes).unwrap();
        }
        writer.end(&mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn json_is_one_object() {
        for keys in [&[][..], &["a"], &["a", "b"]] {
            let value: serde_json::Value = serde_json::from_str(&written(Format::Json, false, keys)).unwrap();
            assert_eq!((value["v"].as_u64(), value["count"].as_u64()), (Some(1), Some(keys.len() as u64)));
            assert_eq!(value["pairs"].as_array().unwrap().len(), keys.len());
        }
        let text = written(Format::Json, true, &["a"]);
        assert_eq!(text, "{\"v\":1,\"pairs\":[{\"key\":\"a\",\"version\":7}],\"count\":1}\n");
    }

    #[test]
    fn text_is_a_line_a_pair() {
        assert_eq!(written(Format::Text, false, &["a", "b"]), "a\tv\\t\nb\tv\\t\n");
        assert_eq!(written(Format::Text, true, &["a", "b"]), "a\nb\n");
        assert_eq!(written(Format::Text, false, &[]), "");
    }
}
