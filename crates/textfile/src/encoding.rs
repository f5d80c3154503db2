//! Detects the encoding or format of a file from its first bytes.

use crate::NotText;

/// The encoding of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8, or any bytes without a sign of another encoding.
    Utf8,
    /// UTF-16, little-endian.
    Utf16Le,
    /// UTF-16, big-endian.
    Utf16Be,
}

/// Signatures of formats that aren't text, each with a description and a command that prints the content as
/// text.
const SIGNATURES: &[(&[u8], &str, Option<&str>)] = &[
    (b"\x1f\x8b\x08", "is compressed with gzip", Some("gzip -dc")),
    (b"\x28\xb5\x2f\xfd", "is compressed with Zstandard", Some("zstd -dc")),
    (b"\xfd7zXZ\x00", "is compressed with xz", Some("xz -dc")),
    (b"\x04\x22\x4d\x18", "is compressed with LZ4", Some("lz4 -dc")),
    (b"7z\xbc\xaf\x27\x1c", "is a 7-Zip archive", Some("7z x -so")),
    (b"\xff\xfe\x00\x00", "is UTF-32", Some("iconv -f UTF-32 -t UTF-8")),
    (b"\x00\x00\xfe\xff", "is UTF-32", Some("iconv -f UTF-32 -t UTF-8")),
    (
        b"SQLite format 3\x00",
        "is an SQLite database; `sqlite3 -csv -header FILE QUERY` prints a table as text",
        None,
    ),
    (
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
        "is an old Microsoft Office document; save it as CSV or text",
        None,
    ),
    (b"%PDF-1.", "is a PDF document", None),
];

/// Returns the encoding of a file that begins with `head`, and the length of its byte order mark. The first
/// line is enough; more bytes make the detection more reliable.
///
/// # Errors
/// If the file has a format that isn't text.
pub fn recognise(head: &[u8]) -> Result<(Encoding, usize), NotText> {
    if let Some((_, reason, converter)) = SIGNATURES.iter().find(|(begin, ..)| head.starts_with(begin)) {
        return Err(NotText::new(*reason, *converter));
    }
    if head.starts_with(b"BZh") && head.get(4..10) == Some(b"\x31\x41\x59\x26\x53\x59") {
        return Err(NotText::new("is compressed with bzip2", Some("bzip2 -dc")));
    }
    if head.starts_with(b"PK\x03\x04") {
        let is_workbook = find(head, b"[Content_Types].xml") || find(head, b"mimetypeapplication/vnd.oasis");
        return Err(if is_workbook {
            NotText::new("is a spreadsheet or another Office document; save it as CSV or text", None)
        } else {
            NotText::new("is a ZIP archive", Some("unzip -p"))
        });
    }
    // "REDIS", the version, and the opcode of the first section.
    if head.starts_with(b"REDIS")
        && head.get(5..9).is_some_and(|version| version.iter().all(u8::is_ascii_digit))
        && head.get(9).is_none_or(|opcode| *opcode >= 0xf0)
    {
        return Err(NotText::new(
            "is a Redis database (RDB); `kvctl import --help` shows how to print its keys as text",
            None,
        ));
    }
    Ok(match head {
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
        [0xff, 0xfe, ..] => (Encoding::Utf16Le, 2),
        [0xfe, 0xff, ..] => (Encoding::Utf16Be, 2),
        _ if is_utf16(head, u16::from_le_bytes) => (Encoding::Utf16Le, 0),
        _ if is_utf16(head, u16::from_be_bytes) => (Encoding::Utf16Be, 0),
        _ => (Encoding::Utf8, 0),
    })
}

/// Whether this is UTF-16 without a byte order mark: it begins with two ASCII characters, and its tabs and
/// line feeds take two bytes. Records with binary keys can begin in the same way, but their tabs and line
/// feeds take one byte.
fn is_utf16(head: &[u8], unit: fn([u8; 2]) -> u16) -> bool {
    let units = || head.as_chunks::<2>().0.iter().map(|bytes| unit(*bytes));
    let is_ascii = |unit: &u16| matches!(unit, 0x09 | 0x0a | 0x0d | 0x20..0x7f);
    let separators = units().filter(|unit| matches!(unit, 0x09 | 0x0a)).count();
    // Some characters of other scripts contain such a byte.
    let lookalikes =
        units().filter(|unit| unit.to_be_bytes().iter().any(|byte| matches!(byte, 9 | 10))).count();
    units().take(2).filter(is_ascii).count() == 2 && separators * 2 >= lookalikes
}

fn find(head: &[u8], wanted: &[u8]) -> bool {
    head.windows(wanted.len()).any(|window| window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_that_are_not_text_are_named() {
        let reason = |head: &[u8]| recognise(head).unwrap_err().reason;
        assert_eq!(reason(b"\x1f\x8b\x08\x00rest"), "is compressed with gzip");
        assert_eq!(reason(b"BZh91AY&SY rest"), "is compressed with bzip2");
        assert_eq!(reason(b"PK\x03\x04a.txt"), "is a ZIP archive");
        assert!(reason(b"PK\x03\x04....[Content_Types].xml").contains("spreadsheet"));
        assert_eq!(reason(b"REDIS0010\xfa\x09redis-ver")[..26], *"is a Redis database (RDB);");
        assert_eq!(reason(b"\xff\xfe\x00\x00a\x00\x00\x00"), "is UTF-32");
    }

    #[test]
    fn records_with_binary_keys_are_no_utf16() {
        let plain = Ok((Encoding::Utf8, 0));
        for records in [
            &b"a\x00\tv\n"[..],
            b"\x00a\t\x00b\n\x00c\t\x00d\n",
            b"a\x00b\x00\tv\nb\x00\tw\n",
            b"ab",
            b"",
            b"REDIS\t1\n",
        ] {
            assert_eq!(recognise(records), plain, "{}", records.escape_ascii());
        }
        assert_eq!(recognise(b"a\x00\t\x00b\x00\n"), Ok((Encoding::Utf16Le, 0)), "the line feed is cut");
    }
}
