//! Tells headers and titles from records.
//!
//! `export --format tsv` writes no header, but its first line can be the record with the key `key` and the
//! value `value`. In this case it begins with a blank line, and the line isn't skipped.

use cmdline::failure::Failure;

use crate::records::{LineFormat, Record, malformed};

/// Maximum number of lines above a header.
const TITLES_MAX: usize = 20;
/// Maximum size of the titles, the header and the row after it, in bytes.
const DECIDING_BYTES: usize = 1 << 20;

/// Whether a field is the name of a column.
pub(super) fn is_named(field: &[u8], name: &str) -> bool {
    let field = field.strip_prefix("\u{feff}".as_bytes()).unwrap_or(field);
    field.trim_ascii().eq_ignore_ascii_case(name.as_bytes())
}

/// Whether a record consists of the names of the two columns, in any order.
pub(super) fn names_columns(key: &[u8], value: &[u8]) -> bool {
    is_named(key, "key") && is_named(value, "value") || is_named(key, "value") && is_named(value, "key")
}

/// Whether the name of a column or field suggests that it says when a key expires.
pub(super) fn is_about_expiry(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).trim().to_lowercase().replace(['_', '-', ' '], "");
    let parts = ["expir", "deadline", "lifetime", "timetolive", "timeout", "maxage", "until"];
    let is_short = matches!(name.as_str(), "ex" | "px" | "exp" | "exat" | "pxat" | "exptime");
    let has_word = |word| name.starts_with(word) || name == format!("p{word}");
    is_short
        || has_word("ttl")
        || name.ends_with("ttl")
        || has_word("lease")
        || parts.iter().any(|part| name.contains(part))
}

/// Whether a tab-separated line is a header with the columns `key` and `value` among others.
pub(super) fn has_both_names(line: &[u8]) -> bool {
    ["key", "value"].iter().all(|name| line.split(|byte| *byte == b'\t').any(|field| is_named(field, name)))
}

/// The failure for a tab-separated text whose header has the columns in the wrong order.
pub(super) fn value_first() -> Failure {
    malformed("the header puts the value before the key")
        .hint("--format csv finds the columns by their names")
}

/// Whether a first record could be a header such as `name`, `email`, or a title.
pub(super) fn is_doubtful(key: &[u8], value: &[u8]) -> bool {
    let is_label = |field: &[u8]| {
        let is_in_word = |c: char| c.is_alphanumeric() || " _-()\"".contains(c);
        let text = std::str::from_utf8(field).unwrap_or_default();
        text.contains(char::is_alphabetic) && text.chars().all(is_in_word)
    };
    key.contains(&b' ') || key.starts_with(b"#") || is_label(key) && (is_label(value) || value.is_empty())
}

/// Whether a tab-separated text with this first line may have a header.
pub(super) fn may_begin_with(line: &[u8]) -> bool {
    match split(line.trim_ascii()) {
        Some((key, value)) => names_columns(key, value),
        None => !line.contains(&b'\t') || is_doubtful(line.trim_ascii(), b""),
    }
}

/// The header of a tab-separated text.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Its line, from 1. Only titles and blank lines precede it.
    pub(super) line: u64,
    pub(super) has_key_first: bool,
}

/// Finds the line that is certainly a header. `is_marked` says whether a byte order mark preceded `head`.
pub(super) fn find(head: &[u8], is_marked: bool) -> Option<Header> {
    let lines = head.split(|byte| *byte == b'\n').take(TITLES_MAX + 1).zip(1..);
    let mut rows = lines.filter_map(|(line, number)| Some((split(line.trim_ascii())?, number)));
    let ((key, value), line) = rows.next()?;
    let is_alone = head.ends_with(b"\n") && complete_lines(head).count() == 1;
    let is_export = !is_marked && (is_alone || head.starts_with(b"\n")) && could_be_export(head);
    let is_certain = names_columns(key, value) && !is_export;
    is_certain.then(|| Header { line, has_key_first: is_named(key, "key") })
}

/// Whether `import` would take one of the first lines of a tab-separated text for a header. Returns `None` if this
/// depends on the lines that follow `head`.
pub(crate) fn has_header(head: &[u8], is_whole: bool) -> Option<bool> {
    let is_decided = is_whole || complete_lines(head).count() > TITLES_MAX || head.len() > DECIDING_BYTES;
    is_decided.then(|| find(head, false).is_some())
}

/// Whether the complete lines are what `export` writes: valid records in key order, with Unix line ends.
fn could_be_export(head: &[u8]) -> bool {
    let head = head.strip_prefix(b"\n").unwrap_or(head);
    let mut last: Option<Record> = None;
    for line in complete_lines(head) {
        let Ok(Some(record)) = LineFormat::Tsv.read(line) else { return false };
        if line.contains(&b'\r') || last.is_some_and(|last| last.key >= record.key) {
            return false;
        }
        last = Some(record);
    }
    true
}

/// Returns the lines that end with a line feed, without it.
pub(super) fn complete_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    text.split_inclusive(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\n"))
}

fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let tab = line.iter().position(|byte| *byte == b'\t')?;
    Some((&line[..tab], &line[tab + 1..]))
}
