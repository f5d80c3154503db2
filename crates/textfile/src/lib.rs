//! Reads text files as editors, spreadsheets and shells save them.
//!
//! Synod reads every file written by people through this crate: configuration, tokens, certificates,
//! transactions, and records to import. It removes a byte order mark and converts UTF-16 to UTF-8, so the
//! program gets the same text however the file was saved. For a file that isn't text (such as a compressed
//! file, a spreadsheet or a database), the error names the format and, if there is one, a command that
//! converts it.
//!
//! [`Record`] is a key with its value, as it stands in files of JSON Lines. [`units`] parses durations and sizes,
//! [`read_pem`] certificates and keys, and `toml_file` configuration files.

mod address;
mod encoding;
mod pem;
mod reader;
mod record;
#[cfg(feature = "toml")]
pub mod toml_file;
pub mod units;

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

pub use address::host_and_port;
pub use encoding::{Encoding, recognise};
pub use pem::read_pem;
pub use reader::TextReader;
pub use record::Record;

/// Maximum size of a file that is read as a whole, such as a configuration, a certificate or a token file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// The reason why a file can't be read as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotText {
    /// Describes the file in words that follow its name, such as `is compressed with gzip`.
    pub reason: String,
    /// A command that prints the text if the file's name is added as the last argument, if there is one.
    pub converter: Option<&'static str>,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        match self.converter {
            Some(converter) => write!(f, "; `{converter} FILE` prints it as text"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for NotText {}

impl NotText {
    fn new(reason: impl Into<String>, converter: Option<&'static str>) -> NotText {
        NotText { reason: reason.into(), converter }
    }
}

impl From<io::Error> for NotText {
    fn from(error: io::Error) -> NotText {
        match error.downcast::<NotText>() {
            Ok(not_text) => not_text,
            Err(error) => NotText::new(error.to_string(), None),
        }
    }
}

/// Reads a whole file as text.
///
/// # Errors
/// If the file can't be read, exceeds [`FILE_BYTES_MAX`], or isn't text.
pub fn read(path: &Path) -> Result<String, NotText> {
    text(read_bytes(path)?)
}

/// Reads a whole file as text and replaces invalid UTF-8. Use it for files in which only the ASCII part
/// matters, so that comments can have any encoding.
///
/// # Errors
/// The same as [`read`], except that invalid UTF-8 is allowed.
pub fn read_lossy(path: &Path) -> Result<String, NotText> {
    Ok(String::from_utf8_lossy(&decode(read_bytes(path)?)?).into_owned())
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, NotText> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| {
        let advice =
            if path.starts_with("~") { "; ~ isn't replaced here, so write the whole path" } else { "" };
        NotText::new(format!("{error}{advice}"), None)
    })?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let reason = format!("has more than {} MiB, too much for this kind of file", FILE_BYTES_MAX >> 20);
        return Err(NotText::new(reason, None));
    }
    Ok(bytes)
}

/// Converts the bytes of a whole file to text.
///
/// # Errors
/// The same as [`decode`], and if the text isn't valid UTF-8. The error names the line.
pub fn text(bytes: Vec<u8>) -> Result<String, NotText> {
    let text = String::from_utf8(decode(bytes)?).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        let line = 1 + error.as_bytes()[..valid].iter().filter(|byte| **byte == b'\n').count();
        not_utf8(&format!("line {line}"))
    })?;
    // Line endings of the classic Mac OS, which some programs still write.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// The error for text in a legacy encoding. `place` names the position of the first invalid byte.
#[must_use]
pub fn not_utf8(place: &str) -> NotText {
    // Code pages can't be told apart by their bytes, so the message suggests the most common one as a guess.
    NotText::new(
        format!("isn't UTF-8 in {place}, perhaps Windows-1252"),
        Some("iconv -f WINDOWS-1252 -t UTF-8"),
    )
}

/// Removes the byte order mark from the bytes of a whole file, and converts UTF-16 to UTF-8.
///
/// # Errors
/// If the file has a format that isn't text, or is invalid UTF-16.
pub fn decode(mut bytes: Vec<u8>) -> Result<Vec<u8>, NotText> {
    let (encoding, mark) = recognise(&bytes)?;
    if encoding == Encoding::Utf8 {
        bytes.drain(..mark);
        return Ok(bytes);
    }
    let mut decoded = Vec::with_capacity(bytes.len());
    TextReader::new(&bytes[..])?.read_to_end(&mut decoded)?;
    Ok(decoded)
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
            utf16(plain, u16::to_le_bytes),
            utf16(plain, u16::to_be_bytes),
        ] {
            assert_eq!(text(saved), Ok(plain.to_owned()));
        }
        assert_eq!(text(b"a\rb\r".to_vec()), Ok("a\nb\n".to_owned()));
        assert_eq!(text(Vec::new()), Ok(String::new()));
    }

    #[test]
    fn a_legacy_encoding_is_named_with_its_line() {
        let refusal = text(b"a\nZ\xfcrich\n".to_vec()).unwrap_err();
        assert_eq!(refusal.reason, "isn't UTF-8 in line 2, perhaps Windows-1252");
        assert!(refusal.to_string().ends_with("`iconv -f WINDOWS-1252 -t UTF-8 FILE` prints it as text"));
    }

    #[test]
    fn a_file_past_the_limit_is_refused() {
        let refusal = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(refusal.reason, "has more than 16 MiB, too much for this kind of file");
    }
}
