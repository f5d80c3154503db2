//! `export`: writes all records in key order, page by page, in a format that `import` reads.

use std::io::IsTerminal as _;
use std::time::Instant;

use client::SnapshotEntry;
use indicatif::{ProgressBar, ProgressStyle};
use textfile::Encoding;

use crate::commands::listing::{Listing, Selection, SnapshotFlags, list};
use crate::commands::values::Key;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::import::header;
use crate::output::{self, message, plural};
use crate::records::{LineFormat, Record};
use crate::{durable, spreadsheet};

/// Arguments of `export`.
#[derive(clap::Args, Debug)]
pub(crate) struct ExportArgs {
    /// Export only keys that begin with PREFIX
    #[arg(default_value = "", hide_default_value = true)]
    prefix: Key,
    /// Format of the records
    #[arg(long, value_enum, default_value = "jsonl")]
    format: Format,
    #[command(flatten)]
    pub(crate) source: SnapshotFlags,
}

/// Format of the exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// {"key":…,"value":…}, with {"b64":…} for bytes that aren't UTF-8
    Jsonl,
    /// KEY TAB VALUE, with the escapes \t \n \r \\
    Tsv,
    /// For spreadsheets; values such as =1+1 and 007 stay text; UTF-8 only
    Csv,
}

impl Format {
    /// Returns the header of the file. Excel recognizes UTF-8 only by a byte order mark.
    fn header(self) -> &'static str {
        match self {
            Format::Jsonl | Format::Tsv => "",
            Format::Csv => "\u{feff}key,value\r\n",
        }
    }

    /// Puts a blank line before the first lines if a reader would mistake them for a byte order mark or a header.
    /// Returns false if more lines are needed to decide that.
    fn mark_beginning(self, lines: &mut Vec<u8>, is_whole: bool) -> bool {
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

    fn write(self, record: &Record, to: &mut Vec<u8>) -> Result<(), Failure> {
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

pub(crate) async fn run(args: &ExportArgs, context: &Context) -> Result<(), Failure> {
    let selection = Selection { prefix: &args.prefix.0, limit: None, keys_only: false, ttls: true };
    list(selection, &args.source, context, async |scan| print(scan, args).await).await
}

async fn print(mut scan: Listing<'_>, args: &ExportArgs) -> Result<(), Failure> {
    let progress = progress();
    let began = Instant::now();
    let mut lines = Vec::from(args.format.header());
    let mut is_first = true;
    let mut lost = 0;
    while let Some(page) = scan.next_page().await? {
        progress.inc(page.len() as u64);
        for SnapshotEntry { key, value, ttl_ms, .. } in page {
            lost += u64::from(ttl_ms.is_some() && args.format != Format::Jsonl);
            args.format.write(&Record { ttl_ms, ..Record::new(key, value) }, &mut lines)?;
        }
        is_first = is_first && !args.format.mark_beginning(&mut lines, false);
        if !is_first {
            scan.write(&mut lines, write).await?;
        }
    }
    if is_first {
        args.format.mark_beginning(&mut lines, true);
        scan.write(&mut lines, write).await?;
    }
    durable::sync_stdout()?;
    progress.finish_and_clear();
    let (records, seconds) = (progress.position(), began.elapsed().as_secs_f64());
    let rate = if seconds > 0.0 { records as f64 / seconds } else { 0.0 };
    let records = plural(records, "record");
    if lost > 0 {
        let keys = plural(lost, "key");
        message(format!("warning: the time to live of {keys} is left out; only --format jsonl keeps it"));
    }
    message(format!("exported {records} in {seconds:.3} s, {rate:.0} records/s"));
    Ok(())
}

/// Writes lines to stdout. On a terminal, control characters are escaped.
fn write(lines: &[u8]) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        return output::data(lines);
    }
    let mut text = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\r\n") {
            Some(row) => text.extend(row.iter().chain(b"\n")),
            None => text.extend(line),
        }
    }
    output::text(&text)
}

/// Whether a reader takes the first bytes for plain UTF-8, not for a byte order mark or another encoding.
/// Keys may contain any bytes.
fn begins_plainly(lines: &[u8]) -> bool {
    textfile::recognise(lines) == Ok((Encoding::Utf8, 0))
}

/// Creates the progress bar. It is visible only where it can't mix with the records.
fn progress() -> ProgressBar {
    if std::io::stdout().is_terminal() || !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {human_pos} records, {per_sec:0}") {
        bar.set_style(style);
    }
    bar
}
