//! Reads text files as editors, spreadsheets and shells save them.
//!
//! Synod reads configuration, tokens, certificates and transactions through this crate. A file is UTF-8, or UTF-16 with a
//! byte order mark. Invalid bytes are refused with their line, and never replaced.
//!
//! [`Record`] is a key with its value, as it stands in files of JSON Lines. [`units`] parses durations and sizes,
//! [`read_pem`] certificates and keys, and `toml_file` configuration files.

mod address;
mod pem;
mod record;
#[cfg(feature = "toml")]
pub mod toml_file;
pub mod units;

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

pub use address::host_and_port;
pub use pem::read_pem;
pub use record::Record;

/// Maximum size of a file that is read as a whole, such as a configuration, a certificate or a token file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// The reason why a file can't be read as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotText {
    /// Describes the file in words that follow its name, such as `isn't UTF-8 in line 2`.
    pub reason: String,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for NotText {}

impl NotText {
    fn new(reason: impl Into<String>) -> NotText {
        NotText { reason: reason.into() }
    }
}

/// Reads a whole file as text.
///
/// # Errors
/// If the file can't be read, exceeds [`FILE_BYTES_MAX`], or isn't text.
pub fn read(path: &Path) -> Result<String, NotText> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| {
        let advice =
            if path.starts_with("~") { "; ~ isn't replaced here, so write the whole path" } else { "" };
        NotText::new(format!("{error}{advice}"))
    })?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| NotText::new(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let reason = format!("has more than {} MiB, too much for this kind of file", FILE_BYTES_MAX >> 20);
        return Err(NotText::new(reason));
    }
    text(bytes)
}

/// Converts the bytes of a whole file to text.
///
/// # Errors
/// If the bytes are neither UTF-8, nor UTF-16 with a byte order mark. The error names the line.
pub fn text(bytes: Vec<u8>) -> Result<String, NotText> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    let line_of = |wrong: char| 1 + text.split(wrong).next().unwrap_or_default().matches('\n').count();
    if text.contains('\0') {
        let line = line_of('\0');
        let reason =
            format!("has a zero byte in line {line}: it is binary, or UTF-16 without a byte order mark");
        return Err(NotText::new(reason));
    }
    if is_malformed {
        let line = line_of(char::REPLACEMENT_CHARACTER);
        return Err(NotText::new(format!("isn't {} in line {line}; save it as UTF-8", encoding.name())));
    }
    // Line endings of the classic Mac OS, which some programs still write.
    Ok(if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let plain = "node = 1\r\nname = \"Zürich 🦀\"\r\n";
        let marked = format!("\u{feff}{plain}");
        for saved in [
            plain.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(text(saved), Ok(plain.to_owned()));
        }
        assert_eq!(text(b"a\rb\r".to_vec()), Ok("a\nb\n".to_owned()));
        assert_eq!(text(Vec::new()), Ok(String::new()));
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        for (bytes, reason) in [
            (&b"a\nZ\xfcrich\n"[..], "isn't UTF-8 in line 2"),
            (b"\xff\xfea\0\n\0\0\xdc", "isn't UTF-16LE in line 2"),
            (b"\xff\xfea\0b", "isn't UTF-16LE in line 1"),
            (b"a\0=\0\x31\0", "has a zero byte in line 1"),
            (b"\x1f\x8b\x08\0", "has a zero byte in line 1"),
        ] {
            let refusal = text(bytes.to_vec()).unwrap_err();
            assert!(refusal.reason.starts_with(reason), "{refusal}");
        }
    }

    #[test]
    fn a_file_past_the_limit_is_refused() {
        let refusal = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(refusal.reason, "has more than 16 MiB, too much for this kind of file");
    }
}
