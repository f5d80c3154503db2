//! Reads and writes keys and values as lines of a file, as JSON Lines or tab-separated. Any bytes can be
//! written and read back.
//!
//! JSON Lines: `{"key":"a","value":"b"}`, with `"ttl_ms":5000` if the key expires. Key and value may be
//! `{"b64":"…"}`, which is used for bytes that aren't UTF-8. Numbers, `true` and `false` need no quotes.
//!
//! Tab-separated: KEY TAB VALUE as raw bytes, with four escapes: `\t` `\n` `\r` `\\` stand for tab, newline,
//! carriage return and backslash. A raw carriage return at the end is part of a Windows line end, and further
//! tabs at the end are empty columns of a spreadsheet.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cmdline::failure::{Exit, Failure};
use kvstore::limits::{KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use serde::Serialize;
use serde::de::IgnoredAny;
pub use textfile::Record;

/// Maximum length of a line with a valid record. JSON may need six bytes (`\u0000`) for one.
pub const LINE_BYTES_MAX: u64 = 6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) as u64 + 64;

/// The format of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LineFormat {
    /// {"key":…,"value":…}, with {"b64":…} for bytes that aren't UTF-8
    #[default]
    Jsonl,
    /// KEY TAB VALUE, with the escapes \t \n \r \\
    Tsv,
}

impl LineFormat {
    /// Parses a line without its newline. Returns `None` if it is blank.
    pub fn read(self, line: &[u8]) -> Result<Option<Record>, String> {
        match self {
            LineFormat::Jsonl if line.trim_ascii().is_empty() => Ok(None),
            LineFormat::Jsonl => read_json(line).map(Some),
            LineFormat::Tsv => read_tsv(line),
        }
    }

    /// Appends a record as a line with its newline.
    pub fn write(self, record: &Record, to: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            LineFormat::Jsonl => serde_json::to_writer(&mut *to, record)?,
            LineFormat::Tsv => {
                escape(&record.key, to);
                to.push(b'\t');
                escape(&record.value, to);
            }
        }
        to.push(b'\n');
        Ok(())
    }
}

/// The reason why text in a legacy encoding is refused.
pub const NOT_UTF8: &str = "isn't UTF-8; if it is from Windows, --windows-1252 converts it";

/// Creates the failure for a text that isn't valid. `why` may quote the text, so control characters are escaped.
pub fn malformed(why: impl AsRef<str>) -> Failure {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    Failure::new(Exit::Usage, "MALFORMED", why.as_ref().chars().map(escape).collect::<String>())
}

pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|error| format!("invalid base64: {error}"))
}

fn read_json(line: &[u8]) -> Result<Record, String> {
    // Otherwise an array of two strings would be accepted as the fields in their order.
    if line.trim_ascii_start().first() != Some(&b'{') {
        return Err("not a record such as {\"key\":…,\"value\":…}".to_owned());
    }
    let record: Record = serde_json::from_slice(line).or_else(|error| {
        if std::str::from_utf8(line).is_err() {
            return Err(NOT_UTF8.to_owned());
        }
        let is_json = serde_json::from_slice::<IgnoredAny>(line).is_ok();
        let quoted = is_json.then(|| serde_json::from_slice(&quote_words(line)));
        quoted.and_then(Result::ok).ok_or_else(|| reason(&error))
    })?;
    if record.ttl_ms.is_some_and(|ttl_ms| !(1..=TTL_MS_MAX).contains(&ttl_ms)) {
        return Err("ttl_ms must be between 1 ms and 10 years".to_owned());
    }
    Ok(record)
}

/// Returns the error without its position in the record, because the record may be anywhere in a file.
pub fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rfind(" at line ").map_or(text.clone(), |end| text[..end].to_owned())
}

/// Puts quotes around numbers, `true` and `false`, so that they are read exactly as written.
fn quote_words(json: &[u8]) -> Vec<u8> {
    let mut quoted = Vec::with_capacity(json.len() + 4);
    let mut in_string = false;
    let mut is_escaped = false;
    let mut rest = json;
    while let Some((byte, after)) = rest.split_first() {
        if !in_string && matches!(byte, b'-' | b'0'..=b'9' | b't' | b'f') {
            let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
            let end = rest.iter().position(|byte| !is_word(byte)).unwrap_or(rest.len());
            quoted.push(b'"');
            quoted.extend_from_slice(&rest[..end]);
            quoted.push(b'"');
            rest = &rest[end..];
            continue;
        }
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            _ => {}
        }
        quoted.push(*byte);
        rest = after;
    }
    quoted
}

fn read_tsv(line: &[u8]) -> Result<Option<Record>, String> {
    let (line, is_of_windows) = match line.strip_suffix(b"\r") {
        Some(line) => (line, true),
        None => (line, false),
    };
    if line.iter().all(|byte| *byte == b' ') {
        return Ok(None);
    }
    let tab = line.iter().position(|byte| *byte == b'\t').ok_or("no TAB between key and value")?;
    let key = &line[..tab];
    let mut value = &line[tab + 1..];
    if line.len() > 1 && line.iter().all(|byte| *byte == b'\t') {
        return Ok(None);
    }
    while let Some(shorter) = value.strip_suffix(b"\t") {
        value = shorter;
    }
    if is_of_windows {
        check_windows(key, value)?;
    }
    Ok(Some(Record::new(unescape(key)?, unescape(value)?)))
}

/// Checks a line with a Windows line end, which `export` never writes. Programs that write it may use a
/// legacy encoding, and Excel quotes some fields. Neither can be distinguished from data, so such fields are
/// refused.
fn check_windows(key: &[u8], value: &[u8]) -> Result<(), String> {
    for field in [key, value] {
        if std::str::from_utf8(field).is_err() {
            return Err(NOT_UTF8.to_owned());
        }
        if field.len() > 1 && field.starts_with(b"\"") && field.ends_with(b"\"") {
            return Err(
                "a field in quotes, as Excel writes it; --format csv removes them, and Unix line ends keep them"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

/// Appends bytes to a tab-separated line, with escapes.
pub fn escape(bytes: &[u8], to: &mut Vec<u8>) {
    for byte in bytes {
        match byte {
            b'\t' => to.extend(b"\\t"),
            b'\n' => to.extend(b"\\n"),
            b'\r' => to.extend(b"\\r"),
            b'\\' => to.extend(b"\\\\"),
            byte => to.push(*byte),
        }
    }
}

fn unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'\\' => match rest.next() {
                Some(b't') => b'\t',
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b'\\') => b'\\',
                Some(other) => {
                    return Err(format!("\\{} isn't one of \\t \\n \\r \\\\", other.escape_ascii()));
                }
                None => return Err("a backslash at the end; write it as \\\\".to_owned()),
            },
            b'\t' if text.contains(&b'\r') => {
                return Err("a second TAB after \\r; the file mixes two kinds of line ends".to_owned());
            }
            b'\t' => {
                let why = "a second TAB; write a tab in a value as \\t, or give more columns a header with key and value";
                return Err(why.to_owned());
            }
            byte => *byte,
        });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(format: LineFormat, line: &str) -> Result<Option<Record>, String> {
        format.read(line.as_bytes())
    }

    #[test]
    fn json_lines() {
        let record = Record::new("a", "é\n");
        assert_eq!(read(LineFormat::Jsonl, r#"{"value":"é\n","key":{"b64":"YQ=="}}"#), Ok(Some(record)));
        assert_eq!(read(LineFormat::Jsonl, " "), Ok(None));
        let mut line = Vec::new();
        LineFormat::Jsonl.write(&Record::new("k", vec![0xff]), &mut line).unwrap();
        assert_eq!(line, b"{\"key\":\"k\",\"value\":{\"b64\":\"/w==\"}}\n");
    }

    #[test]
    fn a_record_may_expire() {
        let record = Record { ttl_ms: Some(5000), ..Record::new("a", "1") };
        for line in [r#"{"key":"a","value":"1","ttl_ms":5000}"#, r#"{"key":"a","value":1,"ttl_ms":5000}"#] {
            assert_eq!(read(LineFormat::Jsonl, line), Ok(Some(record.clone())));
        }
        let mut line = Vec::new();
        LineFormat::Jsonl.write(&record, &mut line).unwrap();
        assert_eq!(line, b"{\"key\":\"a\",\"value\":\"1\",\"ttl_ms\":5000}\n");
        for wrong in ["0", "-5", "null", "\"soon\"", "999999999999999"] {
            let line = format!(r#"{{"key":"a","value":"b","ttl_ms":{wrong}}}"#);
            assert!(read(LineFormat::Jsonl, &line).unwrap_err().contains("ttl_ms"), "{wrong}");
        }
    }

    #[test]
    fn tab_separated() {
        let record = Record::new("a\tb", "c\\\nd");
        assert_eq!(read(LineFormat::Tsv, "a\\tb\tc\\\\\\nd"), Ok(Some(record)));
        assert_eq!(read(LineFormat::Tsv, ""), Ok(None));
        assert_eq!(read(LineFormat::Tsv, "\t"), Ok(Some(Record::new("", ""))));
    }

    #[test]
    fn numbers_come_through_as_they_are_written() {
        let value = |json: &str| {
            let line = format!(r#"{{"key":"a 1\\","value":{json}}}"#);
            String::from_utf8(read(LineFormat::Jsonl, &line).unwrap().unwrap().value).unwrap()
        };
        for number in ["42", "-1.50", "1e5", "123456789012345678901234567890", "true", "false"] {
            assert_eq!(value(number), number);
        }
        assert!(read(LineFormat::Jsonl, r#"{"key":"a","value":4 2}"#).is_err());
    }

    #[test]
    fn line_ends_of_windows_are_no_data() {
        let record = |key: &str, value: &str| Ok(Some(Record::new(key, value)));
        assert_eq!(read(LineFormat::Tsv, "a\tb \r"), record("a", "b "));
        assert_eq!(read(LineFormat::Tsv, "a\t\r"), record("a", ""));
        assert_eq!(read(LineFormat::Tsv, "\r"), Ok(None));
        assert_eq!(read(LineFormat::Tsv, "a\t\"b\""), record("a", "\"b\""));
        assert!(read(LineFormat::Tsv, "a\t\"b \"\"c\"\"\"\r").unwrap_err().contains("Excel"));
        assert!(LineFormat::Tsv.read(b"a\tZ\xfcrich\r").unwrap_err().contains("UTF-8"));
        assert!(read(LineFormat::Tsv, "a\t1\rb\t2\r").unwrap_err().contains("mixes"));
    }

    #[test]
    fn malformed_lines_say_why() {
        let why = |format, line| read(format, line).unwrap_err();
        assert!(why(LineFormat::Jsonl, r#"{"key":"a"}"#).contains("missing field `value`"));
        assert!(why(LineFormat::Jsonl, r#"{"key":null,"value":"b"}"#).contains("a string or {\"b64\""));
        assert!(why(LineFormat::Jsonl, r#"["a","b"]"#).contains("not a record"));
        let latin1 = b"{\"key\":\"a\",\"value\":\"Z\xfcrich\"}";
        assert!(LineFormat::Jsonl.read(latin1).unwrap_err().starts_with("isn't UTF-8"));
        assert!(why(LineFormat::Jsonl, r#"{"key":"a","value":{"b65":""}}"#).contains("b65"));
        assert!(why(LineFormat::Jsonl, r#"{"key":"a","value":{"b64":"*"}}"#).contains("Invalid symbol"));
        assert!(why(LineFormat::Jsonl, r#"{"key":"a","value":"b","ttl":1}"#).contains("ttl"));
        assert!(why(LineFormat::Tsv, "a b").contains("no TAB"));
        assert!(why(LineFormat::Tsv, "a\tb\tc").contains("second TAB"));
        assert!(why(LineFormat::Tsv, "a\t\\x").contains("\\x"));
        assert!(why(LineFormat::Tsv, "a\tb\\").contains("at the end"));
    }

    proptest! {
        #[test]
        fn any_bytes_come_back(key: Vec<u8>, value: Vec<u8>) {
            let record = Record::new(key, value);
            for format in [LineFormat::Jsonl, LineFormat::Tsv] {
                let mut line = Vec::new();
                format.write(&record, &mut line).unwrap();
                prop_assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
                prop_assert_eq!(format.read(&line[..line.len() - 1]), Ok(Some(record.clone())));
            }
        }

        #[test]
        fn no_line_breaks_the_reader(line: Vec<u8>) {
            let _ = LineFormat::Jsonl.read(&line);
            let _ = LineFormat::Tsv.read(&line);
        }
    }
}
