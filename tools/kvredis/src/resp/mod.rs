//! RESP2 and RESP3, the protocols of Redis. `parser` reads commands, and `reply` writes replies.

mod inline;
mod parser;
mod reply;
#[cfg(test)]
mod tests;

pub(crate) use parser::{ParseError, Parser};
pub(crate) use reply::{Protocol, Reply};

/// Parses an integer in its canonical form: without spaces, a plus sign or leading zeros.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => {
            str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}
