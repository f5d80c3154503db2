//! The formats of `export`. `import` reads each of them back, and none takes a record that it would change.

use cmdline::failure::{Exit, Failure};
use cmdline::output::quoted;

use crate::import::needs_blank_line;
use crate::records::{LineFormat, Record};
use crate::spreadsheet;

/// Format of the exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// {"key":…,"value":…}, with {"b64":…} for bytes that aren't UTF-8
    Jsonl,
    /// KEY TAB VALUE, with the escapes \t \n \r \\; it has no TTLs
    Tsv,
    /// For spreadsheets; values such as =1+1 and 007 stay text; UTF-8 only
    Csv,
}

/// Whether an export has the times to live of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttls {
    /// It has them, or fails.
    Kept,
    /// The user has asked to leave them out.
    LeftOut,
}

impl Format {
    /// Returns the header of the file. Excel recognizes UTF-8 only by a byte order mark.
    pub fn header(self, ttls: Ttls) -> &'static str {
        match (self, ttls) {
            (Format::Jsonl | Format::Tsv, _) => "",
            (Format::Csv, Ttls::Kept) => "\u{feff}key,value,ttl_ms\r\n",
            (Format::Csv, Ttls::LeftOut) => "\u{feff}key,value\r\n",
        }
    }

    /// Puts a blank line before the first lines if a reader would mistake them for a byte order mark or a header.
    /// Returns false if more lines are needed to decide that.
    pub fn mark_beginning(self, lines: &mut Vec<u8>, is_whole: bool) -> bool {
        if self != Format::Tsv {
            return true;
        }
        let Some(is_needed) = needs_blank_line(lines, is_whole) else { return false };
        if is_needed {
            lines.insert(0, b'\n');
        }
        true
    }

    /// Returns the file that `export` writes for these records.
    #[cfg(test)]
    pub(crate) fn file_of(self, records: &[Record], ttls: Ttls) -> Vec<u8> {
        let mut lines = Vec::new();
        for record in records {
            assert!(self.write(record, ttls, &mut lines).is_ok(), "{self:?} can't hold {record:?}");
        }
        self.mark_beginning(&mut lines, true);
        [self.header(ttls).as_bytes(), &lines].concat()
    }

    /// Appends a record. Fails if the format can't hold it.
    pub fn write(self, record: &Record, ttls: Ttls, to: &mut Vec<u8>) -> Result<(), Failure> {
        debug_assert!(ttls == Ttls::Kept || record.ttl_ms.is_none(), "such an export reads no TTLs");
        match self {
            Format::Jsonl => LineFormat::Jsonl.write(record, to)?,
            Format::Tsv if record.ttl_ms.is_some() => {
                let why = format!("{} has a time to live, which TSV can't hold", quoted(&record.key));
                return Err(Failure::new(Exit::Failed, "HAS_TTL", why)
                    .hint("--format jsonl and --format csv keep it; with --no-ttls, an import makes all keys permanent"));
            }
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
                if ttls == Ttls::Kept {
                    to.push(b',');
                    to.extend(record.ttl_ms.map(|ttl_ms| ttl_ms.to_string()).unwrap_or_default().as_bytes());
                }
                to.extend(b"\r\n");
            }
        }
        Ok(())
    }
}
