//! The flags of `import` that decide which records a text contains, and how they are written.

use serde::{Deserialize, Serialize};

use crate::pipeline::IN_FLIGHT_KEYS;

/// Format of a file to import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    /// {"key":…,"value":…} on lines or in an array, with {"b64":…} for bytes that aren't UTF-8; or the output of `kvctl -o json`
    Jsonl,
    /// JSON object whose names are the keys, or an array of [KEY, VALUE]
    Pairs,
    /// KEY TAB VALUE, with the escapes \t \n \r \\
    Tsv,
    /// Table with columns for key and value, as spreadsheets export it
    Csv,
    /// Output of `etcdctl get "" --prefix -w json`
    Etcd,
    /// Output of `consul kv export`, or a file for `consul kv import`
    Consul,
    /// "KEY","VALUE" as `redis-cli --csv` quotes them (see the example), or SET commands
    Redis,
}

/// Options for reading the input.
#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct ReadOptions {
    /// Format of the file [default: from its extension, or else from its first lines]
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,
    /// Skip the first N lines, such as titles or a header
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(super) skip: u64,
    /// Import the first row of a table even if it looks like a header
    #[arg(long)]
    pub(super) no_header: bool,
    /// What to do with keys that have an etcd lease or a Consul session [default: stop]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(super) leased: Option<Leased>,
    /// Accept an etcd dump that lacks keys or values, an export without its last line break, and drop Redis pages without their key
    #[arg(long)]
    pub(super) allow_incomplete: bool,
    /// Import the output of `kvctl -o json`, which has no TTLs, as permanent keys
    #[arg(long)]
    pub(super) allow_missing_ttls: bool,
    /// What to do with keys whose JSON value is null [default: stop]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(super) null: Option<Null>,
    /// Import the records without this field or column; may be repeated
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub(super) ignore_field: Vec<String>,
    /// Read a file without a byte order mark as Windows-1252
    #[arg(long)]
    pub(super) windows_1252: bool,
}

/// Options for writing the records.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(super) struct WriteOptions {
    /// Maximum number of records in flight; fewer are sent if they would delay other clients
    #[arg(long, value_name = "N", default_value_t = IN_FLIGHT_KEYS, value_parser = clap::value_parser!(u16).range(1..=i64::from(IN_FLIGHT_KEYS)))]
    pub(super) in_flight: u16,
    /// When continuing: what to do with imported keys that have other values after a failover or a restore, or other TTLs in the file [default: stop]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(super) changed: Option<Changed>,
}

/// The treatment of a key whose value differs from an unsure record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Changed {
    /// Keep the values in the cluster
    Keep,
    /// Write the values of the file
    Overwrite,
}

/// The treatment of a key that would have expired in another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Leased {
    /// Leave them out
    Skip,
    /// Import them as permanent keys
    Keep,
}

/// The treatment of a key whose value is null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Null {
    /// Leave them out
    Skip,
    /// Import them with empty values
    Empty,
}

impl ReadOptions {
    /// Describes the flags that change the numbers of the records.
    pub(super) fn selection(&self) -> (u64, bool, bool) {
        (self.skip, self.no_header, self.leased == Some(Leased::Skip))
    }
}
