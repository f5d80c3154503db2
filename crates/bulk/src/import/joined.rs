//! Recognizes the places where files were joined, as by `cat`: byte order marks, headers and other encodings.
//!
//! Keys may be any bytes, so these could also be records. They are taken for records only while the text could be an export.

use cmdline::failure::Failure;
use textfile::Encoding;

use crate::records::malformed;

/// The byte order mark of UTF-8. That of UTF-16 is converted to it.
pub(super) const MARK: &[u8] = "\u{feff}".as_bytes();
/// The byte order marks of UTF-16, within a text in UTF-8.
pub(super) const UTF16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Tracks whether the records so far are in the order of an export.
#[derive(Default)]
pub(super) struct KeyOrder {
    last: Option<Vec<u8>>,
    is_broken: bool,
}

impl KeyOrder {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.is_broken = !self.allows(key);
        if !self.is_broken {
            key.clone_into(self.last.get_or_insert_default());
        }
    }

    /// Whether an export could continue with this key.
    pub(super) fn allows(&self, key: &[u8]) -> bool {
        !self.is_broken && self.last.as_deref().is_none_or(|last| last < key)
    }
}

/// Whether a line is UTF-16, although the text began as UTF-8.
pub(super) fn is_utf16(line: &[u8], could_be_export: bool) -> bool {
    let is_ascii_in_utf16 =
        |text| matches!(textfile::recognise(text), Ok((Encoding::Utf16Le | Encoding::Utf16Be, 0)));
    let after_mark = UTF16_MARKS.iter().find_map(|mark| line.strip_prefix(*mark));
    let is_marked =
        after_mark.is_some_and(|rest| rest.contains(&0) && (!could_be_export || is_ascii_in_utf16(rest)));
    // `export` escapes carriage returns.
    is_marked || line.ends_with(b"\r\0")
}

pub(super) fn mixed_encodings() -> Failure {
    malformed("the text changes from UTF-8 to UTF-16, as if files were joined")
        .hint("import each file by itself")
}

/// `advice` says how to import the row as a record, or is empty.
pub(super) fn record_or_header(advice: &str) -> Failure {
    malformed("this row may be a record, or the header of a joined file with other columns")
        .hint(format!("import each file by itself{advice}"))
}
