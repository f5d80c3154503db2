//! Reads lines of KEY TAB VALUE with escapes, as `export` writes them. The `csv` crate doesn't know these escapes.
//!
//! Without `--format tsv`, it stops at a line that a spreadsheet or an editor may have meant in another way.

use cmdline::failure::Failure;
use cmdline::output::quoted;

use super::header::{HEAD_LINES, Header, is_blank, is_named, names_columns};
use super::options::ReadOptions;
use super::outbox::Outbox;
use super::stop::{Stop, cut_off, malformed, not_utf8};
use super::text::{HEAD_BYTES, MARK, Piece, Place, Text, end_of_lines};
use crate::records::{Record, unescape};

/// Minimum number of sorted records that tell a cut-off export from a typed file without a last line break.
const EXPORT_RECORDS_MIN: u64 = 100;

/// Tracks whether the records so far have the shape of an export, which has each key once and in order.
pub(super) struct ExportShape {
    last: Option<Vec<u8>>,
    pub(super) holds: bool,
}

impl ExportShape {
    pub(super) fn new(holds: bool) -> ExportShape {
        ExportShape { last: None, holds }
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        self.holds = self.holds && self.last.as_deref().is_none_or(|last| last < key);
        if self.holds {
            key.clone_into(self.last.get_or_insert_default());
        }
    }
}

struct Lines<'a> {
    options: &'a ReadOptions,
    outbox: &'a Outbox,
    shape: ExportShape,
    /// Whether one of the first lines has a tab, so that those above it may be titles.
    has_tabs: bool,
    /// Whether a field has shown that the text holds binary data.
    has_binary: bool,
}

pub(super) fn parse(mut text: Text, options: &ReadOptions, outbox: &Outbox) -> Result<(), Stop> {
    let is_marked = text.mark.is_some();
    let head = text.head(HEAD_LINES)?;
    let has_quoted_key = |line: &[u8]| split(line).is_some_and(|(key, _)| is_quoted(key));
    if options.format.is_none()
        && !is_blank(head)
        && complete_lines(head).all(has_quoted_key)
        && head.starts_with(b"\"")
    {
        return Err(Stop::at(text.line_at(0), quotes()));
    }
    let shape = ExportShape::new(!is_marked && (is_export(head) || !head.contains(&b'\n')));
    let mut lines = Lines { options, outbox, shape, has_tabs: head.contains(&b'\t'), has_binary: false };
    while let Some(Piece { bytes, place }) = text.take_line()? {
        if let Some(record) = lines.read(bytes, place).map_err(|failure| Stop::at(place.line, failure))? {
            outbox.push(record, place)?;
        }
    }
    Ok(())
}

impl Lines<'_> {
    fn read(&mut self, whole: &[u8], place: Place) -> Result<Option<Record>, Failure> {
        let is_first = self.outbox.records() == 0;
        let unix = whole.strip_suffix(b"\n").unwrap_or(whole);
        let mut line = unix.strip_suffix(b"\r").unwrap_or(unix);
        let is_of_windows = line.len() < unix.len();
        self.shape.holds &= !is_of_windows;
        // In an export, a byte order mark belongs to its key. Elsewhere it begins a joined file.
        while let Some(rest) = line.strip_prefix(MARK).filter(|_| !self.shape.holds) {
            line = rest;
        }
        // A single tab is an empty row of a spreadsheet, or the empty key at the top of an export.
        let is_empty_row =
            line.iter().all(|byte| *byte == b'\t') && !(is_first && self.shape.holds && line.len() == 1);
        if is_empty_row || line.iter().all(|byte| *byte == b' ') {
            return Ok(None);
        }
        let (key, value) = split(line).ok_or_else(|| not_a_pair(line, place, is_first && self.has_tabs))?;
        // The dialect of a field depends on whether its own key is still in order.
        self.shape.add(&unescape(key).unwrap_or_default());
        let record = Record::new(self.field(key, is_of_windows)?, self.field(value, is_of_windows)?);
        self.check_encoding([key, value], is_of_windows)?;
        if !self.shape.holds && !self.options.no_header && names_columns([key, value].into_iter()) {
            return Err(late_header());
        }
        if line.len() == whole.len()
            && self.shape.holds
            && self.outbox.records() >= EXPORT_RECORDS_MIN
            && !self.options.allow_incomplete
        {
            return Err(cut_off());
        }
        if self.options.format.is_none() && record.key.len() + record.value.len() < key.len() + value.len() {
            self.outbox.note("escapes", || {
                let line = place.line;
                format!("line {line}: decoding the escapes of an export; --format csv would keep backslashes")
            });
        }
        if is_first {
            check_first_record(&record, place.line, &self.shape, self.options, self.outbox)?;
        }
        Ok(Some(record))
    }

    fn field(&self, text: &[u8], is_of_windows: bool) -> Result<Vec<u8>, Failure> {
        let is_named = self.options.format.is_some();
        if is_quoted(text) && is_of_windows {
            return Err(malformed("a field in quotes, in a line from Windows")
                .hint("--format csv removes the quotes"));
        }
        let has_doubled_quote = || text[1..text.len() - 1].windows(2).any(|two| two == b"\"\"");
        if !is_named && is_quoted(text) && (!self.shape.holds || has_doubled_quote()) {
            return Err(quotes());
        }
        let bytes = unescape(text).ok_or_else(|| {
            malformed("a backslash that begins none of the escapes \\t \\n \\r \\\\")
                .hint("if the file has no escapes, --format csv keeps its backslashes")
        })?;
        let is_path = matches!(text, [b'A'..=b'Z' | b'a'..=b'z', b':', b'\\', b't' | b'n' | b'r', ..]);
        let may_be_literal = !is_named && (is_path || !self.shape.holds);
        if bytes.len() < text.len() && (is_of_windows || may_be_literal) {
            return Err(backslashes(is_of_windows));
        }
        Ok(bytes)
    }

    /// Only an export holds bytes that aren't UTF-8, and even there the first ones may be the accents of a legacy encoding.
    fn check_encoding(&mut self, fields: [&[u8]; 2], is_of_windows: bool) -> Result<(), Failure> {
        let is_named = self.options.format.is_some() && !is_of_windows;
        for field in fields.into_iter().filter(|field| !is_named && str::from_utf8(field).is_err()) {
            let high_bytes = field.iter().filter(|byte| !byte.is_ascii()).count();
            self.has_binary |= field.iter().any(u8::is_ascii_control) || 3 * high_bytes > field.len();
            if is_of_windows {
                return Err(not_utf8());
            }
            if !self.shape.holds || !self.has_binary {
                return Err(not_utf8().hint(
                    "--format tsv stores the bytes as they are, as an export needs; --windows-1252 converts Western text",
                ));
            }
        }
        Ok(())
    }
}

/// Returns key and value. Further tabs at the end are empty columns of a spreadsheet.
fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key, rest) = line.split_at(memchr::memchr(b'\t', line)?);
    let (value, padding) = rest[1..].split_at(memchr::memchr(b'\t', &rest[1..]).unwrap_or(rest.len() - 1));
    padding.iter().all(|byte| *byte == b'\t').then_some((key, value))
}

fn not_a_pair(line: &[u8], place: Place, may_be_title: bool) -> Failure {
    if line.contains(&b'\t') {
        return malformed(
            "a second TAB; write a tab in a value as \\t, or give the table a header with key and value",
        );
    }
    let failure = malformed("no TAB between key and value");
    if may_be_title {
        failure.hint(format!("if this line is a title, --skip {} skips it", place.line))
    } else {
        failure
    }
}

fn is_quoted(field: &[u8]) -> bool {
    matches!(field, [b'"', .., b'"'])
}

fn quotes() -> Failure {
    malformed("a field in quotes, which may belong to it")
        .hint("--format csv removes them, --format tsv keeps them")
}

/// The failure for backslashes that may be escapes. Programs of Windows write none.
pub(super) fn backslashes(is_of_windows: bool) -> Failure {
    let escapes = if is_of_windows { "escapes need Unix line ends and" } else { "for escapes, add" };
    malformed("a backslash that may begin an escape such as \\t, or stand for itself")
        .hint(format!("--format csv keeps backslashes; {escapes} --format tsv"))
}

pub(super) fn late_header() -> Failure {
    malformed("this row may be a record, or the header of a joined file")
        .hint("import each file by itself; in a file without a header, --no-header makes it a record")
}

/// Examines the first record of a table without a header. It ends in line `lines`, and may be a title, or a header with
/// other names than `key` and `value`.
pub(super) fn check_first_record(
    record: &Record,
    lines: u64,
    shape: &ExportShape,
    options: &ReadOptions,
    outbox: &Outbox,
) -> Result<(), Failure> {
    let fields = [&record.key, &record.value];
    let is_label = |field: &[u8]| {
        field.iter().any(u8::is_ascii_alphabetic) && !field.iter().any(|byte| b"/:=@{".contains(byte))
    };
    let may_be_heading = is_label(&record.key) && (record.value.is_empty() || is_label(&record.value));
    if !may_be_heading || options.skip > 0 || options.no_header {
        return Ok(());
    }
    let [key, value] = fields.map(|bytes| quoted(bytes));
    let has_name = ["key", "value"].iter().any(|name| fields.iter().any(|field| is_named(field, name)));
    if is_named(&record.key, "value") != is_named(&record.value, "key") && !shape.holds {
        return Err(malformed(format!(
            "{key} and {value} may be a header with the keys in its second column"
        ))
        .hint("name the columns `key` and `value`; if it is a record, add --no-header"));
    }
    // A capital letter sorts a header before the keys, so that its table looks like an export.
    let has_capital_name =
        fields.iter().any(|field| [&b"Key"[..], b"KEY", b"Value", b"VALUE"].contains(&&field[..]));
    if shape.holds && has_capital_name && options.format.is_none() {
        return Err(malformed(format!(
            "{key} and {value} may be a header, or the first record of an export"
        ))
        .hint("name the columns `key` and `value`; if it is an export, add --format tsv"));
    }
    if !shape.holds && (has_name || record.value.is_empty()) {
        return Err(malformed(format!(
            "{key} and {value} may be a title, a header without `key` or `value`, or a record"
        ))
        .hint(format!(
            "--skip {lines} skips the row and reads keys from the first column, --no-header imports it"
        )));
    }
    outbox.note("first", || {
        format!("the first record is {key} = {value}; if it is a header, use --skip {lines}")
    });
    Ok(())
}

/// Returns the lines that aren't empty and end with a line feed, without it.
fn complete_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.filter_map(|line| line.strip_suffix(b"\n")).filter(|line| !line.is_empty())
}

fn key_of(line: &[u8]) -> Option<Vec<u8>> {
    let (key, value) = split(line)?;
    unescape(value).and(unescape(key))
}

/// Whether the head consists of records. It may end inside one only if that is longer than a head.
pub(super) fn is_valid(head: &[u8]) -> bool {
    let is_ended = head.ends_with(b"\n") || head.len() == HEAD_BYTES && head.contains(&b'\t');
    is_ended && complete_lines(head).all(|line| key_of(line).is_some())
}

/// Whether `export` could have written the complete lines of the head.
pub(super) fn is_export(head: &[u8]) -> bool {
    let mut shape = ExportShape::new(!head.contains(&b'\r'));
    for line in complete_lines(head) {
        let Some(key) = key_of(line) else { return false };
        shape.add(&key);
    }
    shape.holds
}

/// Whether the head is no list of records, but has a field in quotes, which may hold a tab or a line break.
pub(super) fn needs_quoting(head: &[u8]) -> bool {
    let mut fields = head.split(|byte| b"\t\n".contains(byte));
    complete_lines(head).any(|line| split(line).is_none()) && fields.any(|field| field.starts_with(b"\""))
}

/// Whether a head that happens to consist of records begins like gzip, or like Latin text in UTF-16.
pub(super) fn looks_encoded(head: &[u8]) -> bool {
    let line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let zeros = memchr::memchr_iter(0, line).count();
    let begins_wide = matches!(line, [0, 1..0x80, 0, 1..0x80, ..] | [1..0x80, 0, 1..0x80, 0, ..]);
    begins_wide && zeros * 5 >= line.len() * 2 || line.starts_with(b"\x1f\x8b\x08")
}

/// Whether an export must put a blank line before these lines, so that `import` doesn't take them for a header or for the
/// sign of an encoding. Returns `None` if this depends on further lines.
pub(crate) fn needs_blank_line(lines: &[u8], is_whole: bool) -> Option<bool> {
    let end =
        end_of_lines(lines, HEAD_LINES).or((is_whole || lines.len() >= HEAD_BYTES).then_some(lines.len()))?;
    let head = &lines[..end.min(HEAD_BYTES)];
    let has_header = Header::find(head, b'\n').is_some_and(|header| !header.follows_record);
    Some(has_header || encoding_rs::Encoding::for_bom(head).is_some() || looks_encoded(head))
}
