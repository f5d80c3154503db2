//! Values as JSON and as text.

use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

use crate::error::{Error, ErrorKind};

pub(crate) fn encode<T: Serialize + ?Sized>(key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| {
        Error::not_executed(ErrorKind::Invalid, format!("{} has no JSON form: {error}", value_of(Some(key))))
    })
}

pub(crate) fn decode<T: DeserializeOwned>(key: Option<&[u8]>, value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value).map_err(|error| {
        Error::not_executed(ErrorKind::Decode, format!("{} isn't the expected JSON: {error}", value_of(key)))
    })
}

pub(crate) fn text<'a>(key: Option<&[u8]>, value: &'a [u8]) -> Result<&'a str, Error> {
    str::from_utf8(value).map_err(|error| {
        Error::not_executed(ErrorKind::Decode, format!("{} isn't text: {error}", value_of(key)))
    })
}

fn value_of(key: Option<&[u8]>) -> String {
    key.map_or("the value".to_owned(), |key| format!("the value of \"{}\"", key.escape_ascii()))
}
