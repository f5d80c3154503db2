//! Recognizes files that contain no records, and names the command that reads them.
//!
//! Keys and values may be any bytes, so a valid tab-separated text is never refused for the bytes in it.

use cmdline::failure::Failure;
use serde_json::Value as Json;

use super::header::complete_lines;
use super::redis;
use super::source::HEAD_BYTES;
use crate::records::LineFormat;

/// Whether a line has bytes that no text in UTF-8 has.
pub(super) fn is_odd(line: &[u8]) -> bool {
    has_control_bytes(line) || line.utf8_chunks().any(|chunk| !chunk.invalid().is_empty())
}

fn has_control_bytes(bytes: &[u8]) -> bool {
    bytes.iter().any(|byte| matches!(byte, 0..=8 | 0x0e..=0x19 | 0x1c..=0x1f))
}

/// Refuses a binary file that begins with `head`. If the user chose a format, only known kinds of files are
/// refused. `file` is its name, quoted for a shell.
pub(super) fn check_binary(head: &[u8], is_requested: bool, file: &str) -> Result<(), Failure> {
    let mut records = complete_lines(head).map(|line| LineFormat::Tsv.read(line));
    let is_tsv = records.clone().any(|read| matches!(read, Ok(Some(_)))) && records.all(|read| read.is_ok());
    // `export` ends every line, so a short file that doesn't is something else.
    let is_unended = head.len() < HEAD_BYTES && !head.ends_with(b"\n");
    if is_tsv && !is_unended || !has_control_bytes(head) {
        return Ok(());
    }
    let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let (what, hint) = if has(0, b"SYNODBAK") {
        ("a Synod backup", format!("kvctl backup restore {file}; add --prefix '' for a running cluster"))
    } else if [&b"SynodLog"[..], b"SynodSpr", b"synod-"].iter().any(|magic| has(0, magic)) {
        ("a file of a node's data directory", "`kvserver salvage` writes a node's data as records".to_owned())
    } else if has(16, &0xed0c_daed_u32.to_le_bytes()) {
        let hint = "restore it in etcd, then: etcdctl get '' --prefix -w json | kvctl import -";
        ("an etcd snapshot or another bbolt database", hint.to_owned())
    } else if has(0, b"meta.json") && has(257, b"ustar") {
        ("a Consul snapshot", "restore it in Consul, then: consul kv export | kvctl import -".to_owned())
    } else if has(257, b"ustar") {
        ("a tar archive", format!("tar -xOf {file} NAME | kvctl import -"))
    } else if has(0, b"VALKEY") {
        ("a Valkey database (RDB)", redis::hint())
    } else if is_requested || !is_unended && is_one_long_record(head) {
        return Ok(());
    } else {
        ("a binary file", "`kvctl import --help` lists the formats; --format tsv reads any bytes".to_owned())
    };
    Err(Failure::usage(format!("is {what}")).hint(hint))
}

/// Whether the head ends before the first record does.
fn is_one_long_record(head: &[u8]) -> bool {
    let line = head.strip_prefix(b"\n").unwrap_or(head);
    !line.contains(&b'\n') && line.iter().filter(|byte| **byte == b'\t').count() == 1
}

/// Refuses a text file of Synod or Redis by its first line.
pub(super) fn check_text(line: &[u8], file: &str) -> Result<(), Failure> {
    // None of these files has a tab, but a record with an empty key or value has.
    if line.contains(&b'\t') {
        return Ok(());
    }
    let line = line.trim_ascii();
    let json: Json = serde_json::from_slice(line).unwrap_or_default();
    let has = |name| json.get("v").is_some() && json.get(name).is_some();
    let is_in_cursor = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let (what, hint) = match line {
        _ if has("world") => ("a recording of the console", format!("kvctl console {file}")),
        _ if has("also_done") => {
            ("the progress file of an import", "import the original file again to continue".to_owned())
        }
        [b'w', b'1'..=b'9', b'.', rest @ ..] if rest.len() > 16 && rest.iter().all(is_in_cursor) => {
            ("the cursor of a watch", format!("kvctl watch --from @{file}"))
        }
        [b'*', b'1'..=b'9'] => ("in the Redis protocol, like an append-only file", redis::hint()),
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("is {what}")).hint(hint))
}
