//! Parses the TOML of price lists and tenant files, with errors that name the line.

use serde::de::DeserializeOwned;

use crate::table::printable;

/// Maximum size of a file, in UTF-8.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of characters in a message, which may quote the file.
const MESSAGE_CHARS_MAX: usize = 300;

/// A mistake in a file.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct FileError {
    line: usize,
    message: String,
}

impl FileError {
    /// A mistake at this byte of the text.
    pub fn at(text: &str, offset: usize, message: &str) -> FileError {
        let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        FileError {
            line,
            message: printable(message.trim().as_bytes()).chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }
}

/// Parses a file.
///
/// # Errors
/// If it is too long, isn't TOML, or doesn't fit the type.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, FileError> {
    if text.len() > FILE_BYTES_MAX {
        return Err(FileError::at(text, FILE_BYTES_MAX, "the file is larger than 1 MiB"));
    }
    toml::from_str(text).map_err(|error| {
        let mut error = FileError::at(text, error.span().map_or(0, |span| span.start), error.message());
        let line = text.lines().nth(error.line - 1).unwrap_or_default();
        if line.contains(['“', '”', '„', '‘', '’', '\u{a0}']) {
            error.message += "; use plain quotes and spaces";
        } else if line.as_bytes().array_windows().any(|[a, b]| *a == b',' && b.is_ascii_digit()) {
            error.message += "; write numbers without commas, such as 1000 or 0.25";
        }
        error
    })
}
