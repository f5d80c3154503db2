//! Reads arguments. The errors have Redis' words, because clients look for them.

use std::ops::Range;
use std::time::Duration;

use crate::limits::{CHANNEL_BYTES_MAX, DATABASES, NAME_BYTES_MAX};
use crate::resp::parse_integer;

pub(crate) const SYNTAX: &str = "ERR syntax error";
/// Maximum number of a user's bytes in an error message.
const QUOTED_BYTES_MAX: usize = 128;

/// Returns a user's bytes as printable text.
pub(crate) fn quote(arg: &[u8]) -> String {
    arg[..arg.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string()
}

/// Returns an option or a subcommand in lowercase.
pub(crate) fn keyword(arg: &[u8]) -> String {
    let mut keyword = quote(arg);
    keyword.make_ascii_lowercase();
    keyword
}

pub(crate) fn integer(arg: &[u8]) -> Result<i64, &'static str> {
    parse_integer(arg).ok_or("ERR value is not an integer or out of range")
}

pub(super) fn float(arg: &[u8]) -> Result<f64, &'static str> {
    let number = str::from_utf8(arg).ok().and_then(|text| text.parse::<f64>().ok());
    let names_infinity = || !arg.iter().any(u8::is_ascii_digit);
    number
        .filter(|number| number.is_finite() || (number.is_infinite() && names_infinity()))
        .ok_or("ERR value is not a valid float")
}

pub(super) fn count(arg: &[u8]) -> Result<usize, &'static str> {
    parse_integer(arg)
        .and_then(|count| count.try_into().ok())
        .ok_or("ERR value is out of range, must be positive")
}

pub(super) fn key_count(arg: &[u8]) -> Result<usize, &'static str> {
    count(arg).ok().filter(|count| *count > 0).ok_or("ERR numkeys should be greater than 0")
}

/// The ranks from one index to another, inclusive. A negative index counts from the end.
pub(super) fn ranks(first: i64, last: i64, len: usize) -> Range<usize> {
    let rank = |index: i64, offset: i128| {
        let from_start = i128::from(index) + if index < 0 { len as i128 } else { 0 };
        (from_start + offset).clamp(0, len as i128) as usize
    };
    let end = rank(last, 1);
    rank(first, 0).min(end)..end
}

/// Reads the seconds for which a command blocks. Only zero means forever, so the time is rounded up.
pub(super) fn timeout(arg: &[u8]) -> Result<Duration, &'static str> {
    match (float(arg).map_err(|_| "ERR timeout is not a float or out of range")? * 1000.0).ceil() {
        ..0.0 => Err("ERR timeout is negative"),
        ms @ ..9e18 => Ok(Duration::from_millis(ms as u64)),
        _ => Err("ERR timeout is out of range"),
    }
}

pub(crate) fn channel(arg: &[u8]) -> Result<&[u8], &'static str> {
    if arg.len() > CHANNEL_BYTES_MAX { Err("ERR a channel has at most 1024 bytes") } else { Ok(arg) }
}

pub(super) fn database(arg: &[u8]) -> Result<u8, &'static str> {
    u8::try_from(integer(arg)?).ok().filter(|index| *index < DATABASES).ok_or("ERR DB index is out of range")
}

pub(super) fn pattern(arg: &[u8]) -> Result<&[u8], &'static str> {
    if arg.len() > NAME_BYTES_MAX { Err("ERR a pattern has at most 4096 bytes") } else { Ok(arg) }
}

/// Checks the option of a flush. It has no effect: a flush is complete when it is answered.
pub(crate) fn check_flush_mode(args: &[bytes::Bytes]) -> Result<(), &'static str> {
    match args {
        [] => Ok(()),
        [mode] if matches!(keyword(mode).as_str(), "sync" | "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

pub(super) fn wrong_arity(command: &str) -> String {
    format!("ERR wrong number of arguments for '{command}' command")
}

pub(crate) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> String {
    format!("ERR unknown subcommand '{}' of {command}, or wrong number of arguments", quote(subcommand))
}
