//! Turns the rows of a table (CSV) into records: finds its delimiter, its header and its columns.

use std::cmp::Reverse;

use cmdline::output::quoted;

use super::csv::{Field, Rows};
use super::header::{is_about_expiry, is_named};
use crate::records::{NOT_UTF8, Record};
use crate::spreadsheet;

/// Number of rows examined to find the delimiter.
const SAMPLE_ROWS: usize = 20;

/// A table that is read row by row.
pub(super) struct Table {
    dialect: Dialect,
    /// Number of rows so far.
    rows: usize,
    may_have_header: bool,
    /// Whether the next row may have the empty key.
    allows_empty_key: bool,
    columns: Option<Columns>,
}

/// The meaning of a row.
pub(super) enum Row {
    Record(Record),
    Blank,
    /// The header of a joined file.
    RepeatedHeader,
    /// The row has no record, for this reason.
    Skipped(String),
}

/// The positions of key and value in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Columns {
    key: usize,
    value: usize,
    /// Number of fields in each row.
    count: usize,
    /// Number of fields that may have data. Spreadsheets pad rows with empty fields.
    used: usize,
    has_header: bool,
    /// Whether a space follows each delimiter, as in `key, value`.
    has_spaces: bool,
}

impl Table {
    /// Creates a table that begins with `head`. `is_marked` says whether a byte order mark preceded that.
    pub(super) fn new(head: &[u8], is_marked: bool, may_have_header: bool) -> Table {
        // This is how `export` begins. The empty key sorts first; anywhere else, a key was forgotten.
        let allows_empty_key = is_marked && head.starts_with(b"key,value\r\n,");
        let dialect = Dialect::of(head, may_have_header);
        Table { dialect, rows: 0, may_have_header, allows_empty_key, columns: None }
    }

    pub(super) fn delimiter(&self) -> u8 {
        self.dialect.delimiter
    }

    /// Whether a header names the columns.
    pub(super) fn has_header(&self) -> bool {
        self.columns.is_some_and(|columns| columns.has_header)
    }

    /// Whether the rows below the header have the same meaning without it.
    pub(super) fn has_plain_header(&self) -> bool {
        let plain = Columns { key: 0, value: 1, count: 2, used: 2, has_header: true, has_spaces: false };
        self.columns == Some(plain) && !self.dialect.is_named
    }

    /// Whether a row would assign other columns to key and value if it were a header.
    pub(super) fn would_move_columns(&self, fields: &[Field]) -> bool {
        let Some(old) = self.columns.filter(|_| is_header(fields)) else { return false };
        Columns::named(fields).is_ok_and(|new| (new.key, new.value) != (old.key, old.value))
    }

    /// Interprets the next row. `may_begin_file` says whether the header of a joined file may stand there.
    pub(super) fn read(&mut self, fields: &[Field], may_begin_file: bool) -> Result<Row, String> {
        if self.dialect.is_ambiguous {
            return Err("the delimiter is ambiguous; name it in a new first line, such as sep=;".to_owned());
        }
        self.rows += 1;
        let names_delimiter =
            self.dialect.is_named && (self.rows == 1 || fields[0].bytes == b"sep=" && used(fields) == 1);
        let is_blank = fields.iter().all(Field::is_blank);
        if names_delimiter || is_blank && !self.allows_empty_key {
            return Ok(Row::Blank);
        }
        if self.rows <= self.dialect.above_header {
            return Ok(Row::Skipped("skipped a title above the header".to_owned()));
        }
        let columns = match self.columns {
            Some(columns) => columns,
            None if self.may_have_header && is_header(fields) => return self.read_header(fields),
            None => *self.columns.insert(Columns::unnamed(fields)?),
        };
        if may_begin_file && self.may_have_header && is_header(fields) {
            self.read_header(fields)?;
            return Ok(Row::RepeatedHeader);
        }
        let record = columns.record(fields)?;
        if !std::mem::take(&mut self.allows_empty_key) && fields[columns.key].bytes.is_empty() {
            return Err("a value without a key".to_owned());
        }
        Ok(Row::Record(record))
    }

    fn read_header(&mut self, fields: &[Field]) -> Result<Row, String> {
        let columns = *self.columns.insert(Columns::named(fields)?);
        let is_ignored = |index: &usize| ![columns.key, columns.value].contains(index);
        let ignored = (0..columns.used).filter(is_ignored).map(|index| &fields[index].bytes[..]);
        let mut names = ignored.clone().map(quoted).collect::<Vec<_>>().join(", ");
        if ignored.into_iter().any(is_about_expiry) {
            names += "; the keys won't expire, because only JSON has times to live";
        }
        Ok(if names.is_empty() { Row::Blank } else { Row::Skipped(format!("ignoring the columns {names}")) })
    }
}

fn is_header(fields: &[Field]) -> bool {
    ["key", "value"].iter().all(|name| fields.iter().any(|field| is_named(&field.bytes, name)))
}

fn used(fields: &[Field]) -> usize {
    fields.iter().rposition(|field| !field.is_blank()).map_or(0, |last| last + 1)
}

impl Columns {
    fn named(header: &[Field]) -> Result<Columns, String> {
        let find = |name: &str| {
            let mut found = (0..header.len()).filter(|index| is_named(&header[*index].bytes, name));
            found.next().filter(|_| found.next().is_none()).ok_or(format!("two columns are named `{name}`"))
        };
        let key = find("key")?;
        let value = find("value")?;
        let has_spaces = header.iter().skip(1).all(|field| field.bytes.starts_with(b" "));
        Ok(Columns { key, value, count: header.len(), used: used(header), has_header: true, has_spaces })
    }

    fn unnamed(first: &[Field]) -> Result<Columns, String> {
        match (first.len(), used(first)) {
            (..2, _) => Err("one column, where a key and a value are expected".to_owned()),
            (count, ..=2) => {
                Ok(Columns { key: 0, value: 1, count, used: 2, has_header: false, has_spaces: false })
            }
            (_, used) => Err(format!("{used} columns, but no header that names `key` and `value`")),
        }
    }

    fn record(self, fields: &[Field]) -> Result<Record, String> {
        let model = if self.has_header { "the header" } else { "the first row" };
        let too_many = |found, expected| {
            format!("{found} columns, but {model} has {expected}; a field with a delimiter needs quotes")
        };
        if fields.len() > self.count {
            return Err(too_many(fields.len(), self.count));
        }
        if fields.len() < self.count {
            return Err(format!("only {} of the {} columns of {model}", fields.len(), self.count));
        }
        if used(fields) > self.used {
            return Err(too_many(used(fields), self.used));
        }
        let text = |index: usize| {
            let Field { bytes, is_quoted } = &fields[index];
            let is_padded = self.has_spaces && index > 0 && !is_quoted;
            let bytes = bytes.strip_prefix(b" ").filter(|_| is_padded).unwrap_or(bytes);
            std::str::from_utf8(bytes).map(|_| spreadsheet::unquote(bytes)).map_err(|_| NOT_UTF8)
        };
        Ok(Record::new(text(self.key)?, text(self.value)?))
    }
}

/// The dialect of a table.
struct Dialect {
    delimiter: u8,
    /// Number of rows above the header.
    above_header: usize,
    /// Whether the first line names the delimiter.
    is_named: bool,
    /// Whether another delimiter fits equally well.
    is_ambiguous: bool,
}

/// The fit of a delimiter, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Header,
    TwoColumns,
    EqualRows,
    /// The rows differ. This many of them contain the delimiter.
    Uneven(Reverse<usize>),
}

impl Dialect {
    /// Determines the dialect of a table that begins with `head`.
    fn of(head: &[u8], may_have_header: bool) -> Dialect {
        let with = |delimiter| Dialect::with(delimiter, head, may_have_header);
        // Excel understands this line, and some programs write it.
        if let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] = head {
            return Dialect { is_named: true, ..with(*delimiter).1 };
        }
        let mut all = [b',', b';', b'\t'].map(with);
        all.sort_by_key(|(fit, _)| *fit);
        let [(fit, best), (next_fit, _), _] = all;
        Dialect { is_ambiguous: fit == next_fit && !matches!(fit, Fit::Uneven(_)), ..best }
    }

    fn with(delimiter: u8, mut head: &[u8], may_have_header: bool) -> (Fit, Dialect) {
        let mut parser = Rows::new(delimiter);
        let mut rows = Vec::new();
        while rows.len() < SAMPLE_ROWS {
            match parser.push(&mut head) {
                Ok(Some(row)) => rows.push(row),
                // The head may end in the middle of a row, so that row counts only if it is the only one.
                Ok(None) if rows.iter().all(|row| used(row) == 0) => {
                    rows.extend(parser.finish().ok().flatten());
                    break;
                }
                Ok(None) | Err(_) => break,
            }
        }
        // Only titles may precede a header: rows with at most one field that isn't blank.
        let first_full = rows.iter().position(|row| row.iter().filter(|field| !field.is_blank()).count() > 1);
        let header = first_full.filter(|index| may_have_header && is_header(&rows[*index]));
        let counts: Vec<usize> = rows.iter().filter(|row| used(row) > 0).map(Vec::len).collect();
        let fit = match counts.first().filter(|first| counts.iter().all(|count| count == *first)) {
            _ if header.is_some() => Fit::Header,
            Some(2) => Fit::TwoColumns,
            Some(3..) => Fit::EqualRows,
            _ => Fit::Uneven(Reverse(counts.iter().filter(|count| **count > 1).count())),
        };
        (fit, Dialect { delimiter, above_header: header.unwrap_or(0), is_named: false, is_ambiguous: false })
    }
}
