//! Explains texts that have no record where one was expected.

use cmdline::failure::Failure;

use super::format::begins_json;
use crate::records::malformed;

/// Maximum number of lines above JSON that are examined. That suffices for a license text.
const LINES_ABOVE_MAX: usize = 100;

/// Whether a line is a comment of some language.
pub(super) fn is_comment(line: &[u8]) -> bool {
    [&b"#"[..], b"//", b"/*"].iter().any(|sign| line.trim_ascii_start().starts_with(sign))
}

/// Refuses JSON below comments or titles. `skipped` lines precede `head`.
pub(super) fn check_lines_above_json(head: &[u8], skipped: u64) -> Result<(), Failure> {
    // A line with one of these bytes may be a damaged record, which must not be skipped.
    let has_data = |line: &[u8]| !is_comment(line) && line.iter().any(|byte| b"{}[\"\t".contains(byte));
    let lines = head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_start).take(LINES_ABOVE_MAX);
    match (skipped..).zip(lines).find(|(_, line)| has_data(line)) {
        Some((above, line)) if above > skipped && begins_json(line) && !line.contains(&b'\t') => {
            let why = format!("JSON allows no comment or title, but it begins only in line {}", above + 1);
            Err(malformed(why).hint(format!("--skip {above} skips the lines above it")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Suggests the format for a text that begins with `head`, and isn't JSON. `file` is quoted for a shell.
pub(super) fn table_hint(head: &[u8], file: &str) -> Option<String> {
    let text = String::from_utf8_lossy(head.trim_ascii());
    let line =
        text.lines().next().filter(|line| !is_comment(line.as_bytes()) && !begins_json(line.as_bytes()))?;
    if line.contains('\t') {
        return Some("--format tsv reads KEY TAB VALUE".to_owned());
    }
    if line.starts_with('"') && line.contains("\",") {
        return Some(
            "--format redis reads the output of redis-cli, --format csv reads other tables".to_owned(),
        );
    }
    line.contains([',', ';'])
        .then(|| format!("for a table with commas or semicolons: kvctl import --format csv {file}"))
}
