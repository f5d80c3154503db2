//! Parses the TOML of price lists and tenant files, which have a lower limit of size than other files.

pub use cmdline::files::toml_file::FileError;
use serde::de::DeserializeOwned;

/// Maximum size of a file, in UTF-8.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// Parses a file.
///
/// # Errors
/// If it is too long, isn't TOML, or doesn't fit the type.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, FileError> {
    if text.len() > FILE_BYTES_MAX {
        return Err(FileError::at(text, FILE_BYTES_MAX, "the file is larger than 1 MiB"));
    }
    cmdline::files::toml_file::parse(text)
}
