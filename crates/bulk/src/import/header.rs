//! Finds the header of a table, and tells the names of columns and fields apart.

/// Number of lines that are examined to find the header and the delimiter.
pub(super) const HEAD_LINES: usize = 21;
const DELIMITERS: [u8; 4] = *b"\t,;|";

/// The first line that has the names `key` and `value`.
pub(super) struct Header {
    pub(super) delimiter: u8,
    /// Its line, from 1.
    pub(super) line: u64,
    /// The numbers of bytes before it, and up to its end.
    pub(super) start: usize,
    pub(super) end: usize,
    /// Whether a line above it has two fields, and so may be a record instead of a title.
    pub(super) follows_record: bool,
}

impl Header {
    pub(super) fn find(head: &[u8], line_end: u8) -> Option<Header> {
        let mut start = 0;
        for (text, line) in head.split_inclusive(|byte| *byte == line_end).zip(1..).take(4 * HEAD_LINES) {
            // A record of a TSV file may have any other delimiter in its key or value.
            let delimiters = if text.contains(&b'\t') { &DELIMITERS[..1] } else { &DELIMITERS };
            let splits = |delimiter: &&u8| names_columns(text.split(|byte| byte == *delimiter));
            if let Some(&delimiter) = delimiters.iter().find(splits) {
                let follows_record = has_record(&head[..start], delimiter);
                return Some(Header { delimiter, line, start, end: start + text.len(), follows_record });
            }
            start += text.len();
        }
        None
    }
}

/// Whether a line above the header has more than one field.
fn has_record(above: &[u8], delimiter: u8) -> bool {
    above.split(|byte| b"\r\n".contains(byte)).any(|line| {
        // In an export, quotes are data.
        let has_quoting = delimiter != b'\t' && memchr::memchr_iter(b'"', line).count().is_multiple_of(2);
        let mut rows = rows(delimiter).quoting(has_quoting).from_reader(line);
        rows.byte_records().flatten().any(|row| row.iter().filter(|field| !is_blank(field)).count() > 1)
    })
}

/// The settings of the `csv` crate. The caller finds the header and compares the numbers of fields.
pub(super) fn rows(delimiter: u8) -> csv::ReaderBuilder {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    builder
}

pub(super) fn is_blank(field: &[u8]) -> bool {
    field.trim_ascii().is_empty()
}

/// Whether a field is this name, in any case, and with any spaces and quotes around it.
pub(super) fn is_named(field: &[u8], name: &str) -> bool {
    let field = field.strip_prefix("\u{feff}".as_bytes()).unwrap_or(field).trim_ascii();
    let inner = field.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    inner.unwrap_or(field).trim_ascii().eq_ignore_ascii_case(name.as_bytes())
}

/// Whether `key` and `value` are among the fields.
pub(super) fn names_columns<'a>(fields: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
    ["key", "value"].iter().all(|name| fields.clone().any(|field| is_named(field, name)))
}

/// What a column or field that `import` doesn't know seems to say about its record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    Expiry,
    /// The value is encoded or deleted.
    Value,
}

impl Meaning {
    /// Judges by a name. The result decides only whether `import` stops and what it advises, never what it stores.
    pub(super) fn of(name: &str) -> Option<Meaning> {
        let name = name.to_lowercase().replace(['_', '-', ' '], "");
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        let is_short = matches!(&name[..], "ex" | "px" | "exp" | "exat" | "pxat" | "exptime");
        let has_word =
            ["ttl", "pttl", "lease"].iter().any(|word| name.starts_with(word)) || name.ends_with("ttl");
        if is_short
            || has_word
            || has(&["expir", "deadline", "lifetime", "timetolive", "timeout", "maxage", "until"])
        {
            return Some(Meaning::Expiry);
        }
        has(&["base64", "b64", "hex", "encod", "compress", "gzip", "crypt", "delet", "remove", "tombstone"])
            .then_some(Meaning::Value)
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Meaning::Expiry => "give the remaining time to live in milliseconds, under the name `ttl_ms`",
            Meaning::Value => "`import` stores values as they are written, so convert the file first",
        }
    }
}

/// Reads a time to live. Libraries for tables write a column with gaps as floats, such as `6000.0`. But three digits after
/// the point may be thousands.
pub(super) fn parse_ttl(text: &str) -> Result<u64, &'static str> {
    let may_be_grouped =
        text.split_once('.').is_some_and(|(whole, rest)| whole.len() <= 3 && rest.len() == 3);
    match text.parse::<f64>() {
        // The cast saturates, and both ends are invalid times to live.
        Ok(ms) if ms.fract() == 0.0 && !may_be_grouped => Ok(ms as u64),
        _ => Err("ttl_ms must be a whole number of milliseconds, such as 6000"),
    }
}
