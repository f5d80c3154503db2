//! Examines the beginning of a text: whether it has records at all, in which format, and where they begin.
//!
//! More than the first line is read only if that line leaves a doubt, because a pipe may deliver its records slowly.

use std::path::Path;

use cmdline::failure::Failure;
use textfile::NotText;

use super::consul::{self, Evidence};
use super::format::{self, Format, Layout};
use super::joined::MARK;
use super::notes::{Notes, Topic};
use super::options::ReadOptions;
use super::pieces::Pieces;
use super::source::{HEAD_BYTES, Text};
use super::{foreign, header, wrong_file};
use crate::records::malformed;

/// The beginning of a text.
pub(super) struct Beginning {
    pub(super) format: Format,
    pub(super) layout: Layout,
    /// The last line that `--skip` has left out.
    pub(super) skipped: Option<Vec<u8>>,
}

/// Finds the format, and skips what precedes the records. `name` is quoted for a shell.
pub(super) async fn detect(
    pieces: &mut Pieces,
    options: &ReadOptions,
    path: &Path,
    name: &str,
    notes: &mut Notes,
) -> Result<Beginning, Failure> {
    let not_text = |why: NotText| not_text(&why, name);
    pieces.text.first_line(HEAD_BYTES).await.map_err(not_text)?;
    // An empty file may consist of its mark.
    while pieces.text.is_marked() && pieces.skip(MARK).await.map_err(|stop| stop.failure)? {}
    let ends_with_returns = ends_lines_with_returns(&mut pieces.text).await.map_err(not_text)?;
    if ends_with_returns {
        pieces.line_end = b'\r';
    }
    let skipped = pieces.skip_lines(options.skip).await.map_err(|stop| stop.failure)?;
    // The parser of tables knows these line ends, and keeps carriage returns in quotes.
    if ends_with_returns && !is_table(pieces.text.read_ahead(), options, path) {
        pieces.text.add_line_feeds();
        pieces.line_end = b'\n';
    }
    let first = pieces.text.first_line(HEAD_BYTES).await.map_err(not_text)?.to_vec();
    wrong_file::check_text(&first, name)?;
    let mut recognized = format::recognize(&first, options.format, Some(path), HEAD_BYTES);
    if pieces.line_end == b'\r' {
        recognized = Some((Format::Csv, Layout::Table));
    }
    if wrong_file::is_odd(&first) {
        let head = pieces.text.head(HEAD_BYTES).await.map_err(not_text)?;
        let is_table = matches!(recognized, Some((Format::Csv, _))) && std::str::from_utf8(head).is_ok();
        wrong_file::check_binary(head, options.format.is_some() || is_table, name)?;
    }
    if recognized.is_none_or(|(format, _)| format != Format::Csv && foreign::is_comment(&first)) {
        foreign::check_lines_above_json(pieces.text.head(HEAD_BYTES).await.map_err(not_text)?, options.skip)?;
    }
    let Some((mut format, layout)) = recognized else {
        let head = pieces.text.read_ahead();
        wrong_file::check_binary(head, false, name)?;
        let hint = foreign::table_hint(head, name);
        let hint =
            hint.unwrap_or_else(|| "`kvctl import --help` lists the formats; --skip N skips titles".into());
        return Err(malformed("the format isn't recognized").hint(hint));
    };
    if format == Format::Tsv && !options.no_header && header::may_begin_with(&first) {
        skip_header(pieces, options.skip, name, notes).await?;
    }
    if format == Format::Jsonl && options.format.is_none() && first.trim_ascii().starts_with(b"[") {
        format = format_of_array(pieces.text.head(HEAD_BYTES).await.map_err(not_text)?, notes)?;
    }
    pieces.document.keeps_objects = format == Format::Pairs;
    Ok(Beginning { format, layout, skipped })
}

/// Whether carriage returns alone end the lines, as spreadsheets on a Mac may save them.
async fn ends_lines_with_returns(text: &mut Text) -> Result<bool, NotText> {
    let first = text.first_line(HEAD_BYTES).await?.trim_ascii();
    let mut parts = first.split(|byte| *byte == b'\r');
    let has_tab = |part: &[u8]| part.contains(&b'\t');
    let is_one_record = parts.next().is_some_and(has_tab) && !parts.any(has_tab);
    if !first.contains(&b'\r') || is_one_record {
        return Ok(false);
    }
    Ok(!text.head(HEAD_BYTES).await?.trim_ascii_end().contains(&b'\n'))
}

/// Whether a text whose lines end with carriage returns is CSV.
fn is_table(head: &[u8], options: &ReadOptions, path: &Path) -> bool {
    let first = head.trim_ascii_start().split(|byte| *byte == b'\r').next().unwrap_or_default();
    matches!(format::recognize(first, options.format, Some(path), HEAD_BYTES), Some((Format::Csv, _)))
}

async fn skip_header(
    pieces: &mut Pieces,
    skipped: u64,
    name: &str,
    notes: &mut Notes,
) -> Result<(), Failure> {
    let is_marked = pieces.text.is_marked();
    let head = pieces.text.head(HEAD_BYTES).await.map_err(|why| not_text(&why, name))?;
    let Some(header) = header::find(head, is_marked) else { return Ok(()) };
    let line = skipped + header.line;
    if !header.has_key_first {
        return Err(header::value_first().at(format!("line {line}")));
    }
    let titles = if header.line > 1 { " and the lines above it" } else { "" };
    notes.print(Topic::Header, format!("line {line}: skipped the header{titles}; --no-header imports it"));
    pieces.skip_lines(header.line).await.map(drop).map_err(|stop| stop.failure)
}

fn format_of_array(head: &[u8], notes: &mut Notes) -> Result<Format, Failure> {
    match consul::evidence(head) {
        Evidence::Certain => return Ok(Format::Consul),
        Evidence::Strong => {
            return Err(malformed("the values look like base64, as in a file for `consul kv import`")
                .hint("--format consul decodes them, --format jsonl stores them as they are"));
        }
        Evidence::Weak => {
            // Such values are nearly always words or numbers, so a hint about Consul's format would garble them.
            let text = "the values are stored as they are, and not decoded from base64";
            notes.print(Topic::Format, text);
        }
        Evidence::None => {}
    }
    Ok(Format::Jsonl)
}

fn not_text(why: &NotText, name: &str) -> Failure {
    let failure = Failure::usage(&why.reason);
    match why.converter {
        Some(converter) => failure.hint(format!("{converter} {name} | kvctl import -")),
        None => failure,
    }
}
