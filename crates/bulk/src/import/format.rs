//! The formats that `import` reads, and how they are recognized.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::{document, redis};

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

/// The arrangement of the records in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One record on each line.
    Lines,
    /// JSON values, side by side or in an array, over any number of lines.
    Document,
    /// Rows of a table whose fields may span lines.
    Table,
}

/// Recognizes the format and layout of a text by its first line, `first`. Returns `None` if it can't.
///
/// `requested` is the format that the user chose. If `first` is cut off, it has at least `line_bytes_max`
/// bytes.
pub(super) fn recognize(
    first: &[u8],
    requested: Option<Format>,
    path: Option<&Path>,
    line_bytes_max: usize,
) -> Option<(Format, Layout)> {
    let extension = path.and_then(Path::extension).and_then(|extension| extension.to_str());
    let extension = extension.map(str::to_ascii_lowercase);
    let line = first.trim_ascii();
    match requested {
        Some(Format::Tsv) => return Some((Format::Tsv, Layout::Lines)),
        Some(Format::Redis) => return Some((Format::Redis, Layout::Lines)),
        Some(Format::Csv) => return Some((Format::Csv, Layout::Table)),
        Some(format @ (Format::Etcd | Format::Consul | Format::Pairs)) => {
            return Some((format, Layout::Document));
        }
        Some(Format::Jsonl) | None => {}
    }
    // The first key of a tab-separated file may be JSON.
    let is_tsv = requested.is_none() && extension.as_deref() == Some("tsv") && first.contains(&b'\t');
    if begins_json(line) && !is_tsv {
        let value = serde_json::from_slice::<Json>(line);
        let has = |name| value.as_ref().is_ok_and(|value| value.get(name).is_some());
        if (has("header") || has("kvs")) && !has("key") {
            // `etcdctl` prints all pairs as one object on one line.
            return Some((Format::Etcd, Layout::Document));
        }
        // A line that is cut off counts as a record, unless it begins like a response of etcd.
        let is_whole = value.is_ok() || line.len() >= line_bytes_max && !line.starts_with(b"{\"header\"");
        let is_record = line.first() == Some(&b'{') && is_whole && !document::begins_output(line);
        return Some((Format::Jsonl, if is_record { Layout::Lines } else { Layout::Document }));
    }
    match (requested, extension.as_deref()) {
        (Some(_), _) => Some((Format::Jsonl, Layout::Lines)),
        (None, Some("csv")) => Some((Format::Csv, Layout::Table)),
        (None, Some("tsv" | "tab")) => Some((Format::Tsv, Layout::Lines)),
        (None, _) if first.contains(&b'\t') => Some((Format::Tsv, Layout::Lines)),
        (None, _) if line.is_empty() => Some((Format::Jsonl, Layout::Lines)),
        (None, _) if redis::is_set(line) => Some((Format::Redis, Layout::Lines)),
        (None, _) if names_columns(line) => Some((Format::Csv, Layout::Table)),
        (None, _) => None,
    }
}

/// Whether a line begins like JSON with records. The key `{user1}.name` doesn't.
pub(super) fn begins_json(line: &[u8]) -> bool {
    let next = || line[1..].trim_ascii_start().first();
    match line.first() {
        Some(b'{') => matches!(next(), None | Some(b'"' | b'}')),
        Some(b'[') => matches!(next(), None | Some(b'{' | b'[' | b'"' | b']')),
        _ => false,
    }
}

/// Whether a line is the header of a table with the columns `key` and `value`.
fn names_columns(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line).to_lowercase();
    [',', ';'].into_iter().any(|delimiter| {
        let names: Vec<&str> = line.split(delimiter).map(|name| name.trim().trim_matches('"')).collect();
        names.contains(&"key") && names.contains(&"value")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(first: &str, name: &str, expected: Option<(Format, Layout)>) {
        assert_eq!(recognize(first.as_bytes(), None, Some(Path::new(name)), 1 << 20), expected, "{first}");
    }

    #[test]
    fn the_format_is_detected() {
        check(r#"{"key":"a","value":"b"}"#, "-", Some((Format::Jsonl, Layout::Lines)));
        check(r#"{"header":{},"kvs":[{"key":"YQ=="}]}"#, "-", Some((Format::Etcd, Layout::Document)));
        check(r#"{"header":{}}"#, "-", Some((Format::Etcd, Layout::Document)));
        check("[", "a.json", Some((Format::Jsonl, Layout::Document)));
        check("a\tb", "-", Some((Format::Tsv, Layout::Lines)));
        check("{user1}.name\tb", "-", Some((Format::Tsv, Layout::Lines)));
        check("\"Key\";\"Value\"", "-", Some((Format::Csv, Layout::Table)));
        check("a,b", "A.CSV", Some((Format::Csv, Layout::Table)));
        check("SET a 1", "a.txt", Some((Format::Redis, Layout::Lines)));
        check("a,b", "a.txt", None);
        check("", "a.txt", Some((Format::Jsonl, Layout::Lines)));
    }

    #[test]
    fn an_explicit_format_overrides_detection() {
        let requested = |format| recognize(b"a,b\tc", Some(format), None, 1 << 20).unwrap();
        assert_eq!(requested(Format::Csv), (Format::Csv, Layout::Table));
        assert_eq!(requested(Format::Tsv), (Format::Tsv, Layout::Lines));
        assert_eq!(requested(Format::Etcd), (Format::Etcd, Layout::Document));
        assert_eq!(requested(Format::Jsonl), (Format::Jsonl, Layout::Lines));
    }
}
