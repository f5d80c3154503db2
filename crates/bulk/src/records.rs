//! Writes keys and values as lines, as JSON Lines or tab-separated. Both formats hold any bytes.
//!
//! JSON Lines: `{"key":"a","value":"b"}`, with `"ttl_ms":5000` if the key expires. Key and value may be
//! `{"b64":"…"}`, which is used for bytes that aren't UTF-8.
//!
//! Tab-separated: KEY TAB VALUE as raw bytes, with four escapes: `\t` `\n` `\r` `\\` stand for tab, newline,
//! carriage return and backslash.

pub use textfile::Record;

/// The format of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    /// JSON Lines.
    Jsonl,
    /// KEY TAB VALUE, without the time to live.
    Tsv,
}

impl LineFormat {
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

/// Reverses [`escape`]. Returns `None` if a backslash begins no escape.
pub(crate) fn unescape(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some(backslash) = memchr::memchr(b'\\', text) {
        bytes.extend_from_slice(&text[..backslash]);
        bytes.push(match text.get(backslash + 1)? {
            b't' => b'\t',
            b'n' => b'\n',
            b'r' => b'\r',
            b'\\' => b'\\',
            _ => return None,
        });
        text = &text[backslash + 2..];
    }
    bytes.extend_from_slice(text);
    Some(bytes)
}
