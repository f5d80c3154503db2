//! The results of reads and writes of keys.

use serde_core::de::DeserializeOwned;

use crate::error::{Error, ErrorKind};
use crate::json;

/// The value of a key, with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Vec<u8>,
    /// Version of the value. The versions of a key only grow, even if it is deleted in between.
    pub version: u64,
}

impl Versioned {
    /// The value as text.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it isn't UTF-8.
    pub fn text(&self) -> Result<&str, Error> {
        json::text(None, &self.value)
    }

    /// Decodes the value as JSON.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it isn't the JSON of a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        json::decode(None, &self.value)
    }
}

/// A key with its value, as a scan returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value. Empty if the scan returns only keys.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
}

impl Entry {
    /// The key as text.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it isn't UTF-8.
    pub fn key_text(&self) -> Result<&str, Error> {
        str::from_utf8(&self.key).map_err(|_| {
            Error::not_executed(
                ErrorKind::Decode,
                format!("the key \"{}\" isn't text", self.key.escape_ascii()),
            )
        })
    }

    /// The value as text.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it isn't UTF-8.
    pub fn text(&self) -> Result<&str, Error> {
        json::text(Some(&self.key), &self.value)
    }

    /// Decodes the value as JSON.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it isn't the JSON of a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        json::decode(Some(&self.key), &self.value)
    }
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// New length of the value, in bytes.
    pub length: u64,
    /// New version of the value.
    pub version: u64,
}

/// The result of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number {
    /// New value.
    pub value: i64,
    /// New version of the value.
    pub version: u64,
}
