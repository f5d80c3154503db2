//! The formats of `export`. `import` reads each of them back without loss of keys or values.

use cmdline::failure::{Exit, Failure};
use textfile::Encoding;

use crate::import::header;
use crate::records::{LineFormat, Record};
use crate::spreadsheet;

/// Format of the exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// {"key":…,"value":…}, with {"b64":…} for bytes that aren't UTF-8
    Jsonl,
    /// KEY TAB VALUE, with the escapes \t \n \r \\
    Tsv,
    /// For spreadsheets; values such as =1+1 and 007 stay text; UTF-8 only
    Csv,
}

impl Format {
    /// Returns the header of the file. Excel recognizes UTF-8 only by a byte order mark.
    pub fn header(self) -> &'static str {
        match self {
            Format::Jsonl | Format::Tsv => "",
            Format::Csv => "\u{feff}key,value\r\n",
        }
    }

    /// Puts a blank line before the first lines if a reader would mistake them for a byte order mark or a header.
    /// Returns false if more lines are needed to decide that.
    pub fn mark_beginning(self, lines: &mut Vec<u8>, is_whole: bool) -> bool {
        let has_header = match self {
            Format::Csv => return true,
            Format::Jsonl => Some(false),
            Format::Tsv => header::has_header(lines, is_whole),
        };
        let Some(has_header) = has_header else { return false };
        if has_header || !lines.is_empty() && !begins_plainly(lines) {
            lines.insert(0, b'\n');
        }
        true
    }

    /// Returns the file that `export` writes for these records.
    #[cfg(test)]
    pub(crate) fn file_of(self, records: &[Record]) -> Vec<u8> {
        let mut lines = Vec::new();
        for record in records {
            assert!(self.write(record, &mut lines).is_ok(), "{self:?} can't hold {record:?}");
        }
        self.mark_beginning(&mut lines, true);
        [self.header().as_bytes(), &lines].concat()
    }

    /// Appends a record. Fails if the format can't hold it.
    pub fn write(self, record: &Record, to: &mut Vec<u8>) -> Result<(), Failure> {
        match self {
            Format::Jsonl => LineFormat::Jsonl.write(record, to)?,
            Format::Tsv => LineFormat::Tsv.write(record, to)?,
            Format::Csv => {
                let text = |bytes| {
                    std::str::from_utf8(bytes).map_err(|_| {
                        let key = record.key.escape_ascii();
                        Failure::new(Exit::Failed, "NOT_TEXT", format!("the record of {key} isn't UTF-8"))
                            .hint("--format jsonl keeps any bytes")
                    })
                };
                match text(&record.key)? {
                    // An empty field would look like a forgotten key.
                    "" => to.extend(br#""=""""""#),
                    key => spreadsheet::write_field(key, to),
                }
                to.push(b',');
                spreadsheet::write_field(text(&record.value)?, to);
                to.extend(b"\r\n");
            }
        }
        Ok(())
    }
}

/// Whether a reader takes the first bytes for plain UTF-8, not for a byte order mark or another encoding.
/// Keys may contain any bytes.
fn begins_plainly(lines: &[u8]) -> bool {
    textfile::recognise(lines) == Ok((Encoding::Utf8, 0))
}
