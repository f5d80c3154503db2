//! Chooses the parser for an input: by `--format`, by the extension, or else by the shape of the first lines.

use std::io::Read;
use std::path::Path;

use cmdline::failure::Failure;
use cmdline::files::shell_word;
use serde::de::IgnoredAny;

use super::header::{HEAD_LINES, Header};
use super::options::{Format, ReadOptions};
use super::outbox::{Flushing, Outbox, Parsed};
use super::stop::{Stop, malformed};
use super::text::{HEAD_BYTES, Text};
use super::{json, redis, table, tsv};

/// Puts all records of an input into the outbox.
pub(super) fn parse(
    from: impl Read + 'static,
    path: &Path,
    options: &ReadOptions,
    outbox: &Outbox,
) -> Result<(), Stop> {
    let mut text = Text::new(Flushing(from, outbox.clone()), options.windows_1252)?;
    text.take_marks()?;
    let first = text.head(1)?;
    // The classic Mac OS ends lines with a carriage return. There, a line feed may still be inside a field.
    let returns = first.windows(2).filter(|two| two[0] == b'\r' && !b"\r\n".contains(&two[1])).count();
    if returns > usize::from(first.contains(&b'\n')) {
        text.line_end = b'\r';
    }
    for _ in 0..options.skip {
        if text.take_line()?.is_none() {
            return Err(Failure::usage(format!("has fewer than the {} lines of --skip", options.skip)).into());
        }
    }
    check_not_binary(&mut text, path, options)?;
    let format = match options.format {
        Some(format) => format,
        None => recognize(&mut text, path)?,
    };
    outbox.send(Parsed::Format(format));
    if options.ignore_field.iter().any(|name| name.eq_ignore_ascii_case("ttl_ms")) {
        outbox.drop_ttls();
    }
    match format {
        Format::Jsonl | Format::Pairs | Format::Etcd | Format::Consul => json::parse(text, options, outbox),
        Format::Redis => redis::parse(text, outbox),
        Format::Csv => {
            let header = find_header(&mut text, options)?;
            table::parse(text, format, header, options, outbox)
        }
        Format::Tsv => parse_tab_separated(text, options, outbox),
    }
}

/// An export has escapes and any bytes. A spreadsheet's table has quotes, and shows itself by a header, a byte order mark or
/// its line ends.
fn parse_tab_separated(mut text: Text, options: &ReadOptions, outbox: &Outbox) -> Result<(), Stop> {
    let header = find_header(&mut text, options)?;
    // `export` writes a blank line before a record that looks like a header.
    let is_announced = text.ready().starts_with(b"\n") && options.skip == 0;
    let lines = if is_announced && header.is_some() { HEAD_BYTES } else { HEAD_LINES };
    let is_export = text.mark.is_none() && tsv::is_export(text.head(lines)?);
    let is_table = match &header {
        Some(header) if is_export && (is_announced || header.follows_record) => false,
        Some(header) if is_export && header.line == 1 && text.peek(header.end + 1)?.len() == header.end => {
            let failure = malformed("the only line may be a header, or a record of an export");
            return Err(Stop::at(text.line_at(0), failure.hint("if it is a record, add --no-header")));
        }
        Some(_) => true,
        None if options.format.is_some() => false,
        None => {
            text.mark.is_some()
                || text.head(1)?.contains(&b'\r')
                || tsv::needs_quoting(text.head(HEAD_LINES)?)
        }
    };
    if is_table {
        table::parse(text, Format::Tsv, header, options, outbox)
    } else {
        tsv::parse(text, options, outbox)
    }
}

fn find_header(text: &mut Text, options: &ReadOptions) -> Result<Option<Header>, Stop> {
    let line_end = text.line_end;
    Ok(if options.no_header { None } else { Header::find(text.head(HEAD_LINES)?, line_end) })
}

fn recognize(text: &mut Text, path: &Path) -> Result<Format, Stop> {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let line = text.head(1)?.trim_ascii_start();
    let has_tab = line.contains(&b'\t');
    // The first key of a TSV file may begin like JSON, but then the line as a whole doesn't.
    let is_json = json::begins(line)
        && (!has_tab || serde_json::from_slice::<IgnoredAny>(line).err().is_none_or(|error| error.is_eof()));
    let is_set = redis::is_set(line);
    let is_empty = line.is_empty();
    let has_tab = text.head(1)?.contains(&b'\t');
    let line_end = text.line_end;
    Ok(match extension.to_str().unwrap_or_default() {
        "tsv" | "tab" if has_tab => Format::Tsv,
        _ if is_json => Format::Jsonl,
        "tsv" | "tab" => Format::Tsv,
        "json" | "jsonl" | "ndjson" => Format::Jsonl,
        "csv" => Format::Csv,
        _ if has_tab => Format::Tsv,
        _ if is_empty => Format::Jsonl,
        _ if is_set => Format::Redis,
        _ => match Header::find(text.head(HEAD_LINES)?, line_end) {
            Some(header) if header.delimiter == b'\t' => Format::Tsv,
            Some(_) => Format::Csv,
            None => return Err(unrecognized(text)?),
        },
    })
}

/// A hint names a format only if that can't misread the text.
fn unrecognized(text: &mut Text) -> Result<Stop, Stop> {
    let line = text.head(1)?;
    let is_plain_row = line.iter().any(|byte| b",;".contains(byte))
        && !line.iter().any(|byte| b"{[(<#=:'\"\\".contains(byte));
    let hint = match json::skip_hint(text)? {
        Some(hint) => hint,
        None if is_plain_row => "if each line has a key and a value, add --format csv".to_owned(),
        None => "--format names the format, and `kvctl import --help` lists those that it reads".to_owned(),
    };
    Ok(malformed("the format isn't recognized").hint(hint).into())
}

/// Refuses an input whose first line has a zero byte, which of all formats only exports may have.
fn check_not_binary(text: &mut Text, path: &Path, options: &ReadOptions) -> Result<(), Stop> {
    if !text.head(1)?.contains(&0) {
        return Ok(());
    }
    let head = text.head(HEAD_LINES)?;
    if tsv::is_valid(head) && (options.format.is_some() || !tsv::looks_encoded(head)) {
        return Ok(());
    }
    let failure = if head.starts_with(b"SYNODBAK") {
        let hint =
            format!("kvctl backup restore {}; add --prefix '' for a running cluster", shell_word(path));
        Failure::usage("is a Synod backup").hint(hint)
    } else {
        Failure::usage("is a binary file, or UTF-16 without a byte order mark")
            .hint("decompress it, or save it as text in UTF-8; `kvctl import --help` shows how to dump other stores")
    };
    Err(failure.into())
}
