//! The commands on the bits of strings. Bit 0 is the highest bit of the first byte, and absent bits are zero.

use std::ops::Range;

use bytes::Bytes;

use super::args::{SYNTAX, integer, keyword};
use super::{Outcome, strings};
use crate::abort::Abort;
use crate::limits::{REQUEST_BYTES_MAX, STRING_BYTES_MAX};
use crate::resp::{Reply, parse_integer};
use crate::view::{Expiry, View};

const INVALID_OFFSET: &str = "ERR bit offset is not an integer or out of range";

/// `GETBIT`
pub(super) fn get(view: &mut View, args: &[Bytes]) -> Outcome {
    let offset = parse_offset(&args[1], 1)?;
    Ok(Reply::count(bit(&strings::read(view, &args[0])?.unwrap_or_default(), offset)))
}

/// `SETBIT`
pub(super) fn set(view: &mut View, args: &[Bytes]) -> Outcome {
    let offset = parse_offset(&args[1], 1)?;
    let is_set = parse_bit(&args[2]).ok_or("ERR bit is not an integer or out of range")?;
    let old = strings::read(view, &args[0])?.and_then(|string| string.get(offset / 8).copied());
    check_length(offset + 1)?;
    let mut new = [old.unwrap_or(0)];
    let was_set = bit(&new, offset % 8);
    set_bit(&mut new, offset % 8, is_set);
    if old != Some(new[0]) {
        view.patch(view.key(&args[0]), offset / 8, &new)?;
    }
    Ok(Reply::count(was_set))
}

/// `BITCOUNT`
pub(super) fn count(view: &mut View, args: &[Bytes]) -> Outcome {
    let span = Span::parse(&args[1..])?;
    let string = strings::read(view, &args[0])?.unwrap_or_default();
    if span.first < 0 && span.last.is_some_and(|last| last < span.first) {
        return Ok(Reply::Integer(0));
    }
    let ones = masks(span.bits(string.len())).map(|(index, mask)| (string[index] & mask).count_ones());
    Ok(Reply::Integer(ones.sum::<u32>().into()))
}

/// `BITPOS`
pub(super) fn position(view: &mut View, args: &[Bytes]) -> Outcome {
    integer(&args[1])?;
    let wanted = parse_bit(&args[1]).ok_or("ERR the bit must be 1 or 0")?;
    let span = Span::parse(&args[2..])?;
    let Some(string) = strings::read(view, &args[0])? else { return Ok(Reply::Integer(-i64::from(wanted))) };
    let bits = span.bits(string.len());
    // Without an end, the search goes on into the zeros after the string.
    let beyond = (!wanted && span.last.is_none() && !bits.is_empty()).then_some(bits.end);
    let found = masks(bits).find_map(|(index, mask)| {
        let matching = mask & if wanted { string[index] } else { !string[index] };
        (matching != 0).then(|| 8 * index + matching.leading_zeros() as usize)
    });
    Ok(found.or(beyond).map_or(Reply::Integer(-1), Reply::count))
}

/// `BITOP`
pub(super) fn combine(view: &mut View, args: &[Bytes]) -> Outcome {
    let (initial, operation): (u8, fn(u8, u8) -> u8) = match keyword(&args[0]).as_str() {
        "and" => (u8::MAX, |a, b| a & b),
        "or" => (0, |a, b| a | b),
        "xor" => (0, |a, b| a ^ b),
        "not" if args.len() == 3 => (0, |_, b| !b),
        "not" => return Err("ERR BITOP NOT must be called with a single source key.".into()),
        _ => return Err(SYNTAX.into()),
    };
    let mut sources = Vec::new();
    for name in &args[2..] {
        sources.push(strings::read(view, name)?.unwrap_or_default());
    }
    // A key may be named many times.
    if sources.iter().map(Bytes::len).sum::<usize>() > REQUEST_BYTES_MAX {
        return Err(Abort::too_many_bytes().into());
    }
    let length = sources.iter().map(Bytes::len).max().unwrap_or(0);
    let mut result = vec![initial; length];
    for source in &sources {
        for (byte, other) in result.iter_mut().zip(source) {
            *byte = operation(*byte, *other);
        }
    }
    // Shorter sources end with zeros. Applying these once has the same effect as applying them for each.
    for byte in &mut result[sources.iter().map(Bytes::len).min().unwrap_or(0)..] {
        *byte = operation(*byte, 0);
    }
    if length == 0 {
        view.delete(view.key(&args[1]))?;
    } else {
        strings::write(view, &args[1], result.into(), Expiry::Never)?;
    }
    Ok(Reply::count(length))
}

/// The arguments `[start [end [BYTE|BIT]]]`. A negative index counts from the end.
struct Span {
    first: i64,
    last: Option<i64>,
    unit_bits: usize,
}

impl Span {
    fn parse(args: &[Bytes]) -> Result<Span, &'static str> {
        let index = |at: usize| args.get(at).map(|arg| integer(arg)).transpose();
        let first = index(0)?.unwrap_or(0);
        let unit_bits = match args.get(2..).unwrap_or_default() {
            [] => 8,
            [unit] if keyword(unit) == "byte" => 8,
            [unit] if keyword(unit) == "bit" => 1,
            _ => return Err(SYNTAX),
        };
        Ok(Span { first, last: index(1)?, unit_bits })
    }

    /// As in Redis, an end before the string selects its first unit.
    fn bits(&self, string_bytes: usize) -> Range<usize> {
        let units = 8 * string_bytes / self.unit_bits;
        let resolve = |index: i64| {
            (if index < 0 { index + units as i64 } else { index }).clamp(0, units as i64) as usize
        };
        let end = (resolve(self.last.unwrap_or(-1)) + 1).min(units);
        resolve(self.first).min(end) * self.unit_bits..end * self.unit_bits
    }
}

/// The indexes of the bytes in a range of bits, each with the mask of its bits in the range.
fn masks(bits: Range<usize>) -> impl Iterator<Item = (usize, u8)> {
    (bits.start / 8..bits.end.div_ceil(8)).map(move |index| {
        let from_start = u8::MAX >> bits.start.saturating_sub(8 * index);
        (index, from_start & u8::MAX << (8 * index + 8).saturating_sub(bits.end))
    })
}

/// Reads an offset in units of this many bits. Any offset that Redis accepts may be read.
pub(super) fn parse_offset(arg: &[u8], unit_bits: u32) -> Result<usize, &'static str> {
    let offset = parse_integer(arg).and_then(|offset| u32::try_from(offset).ok()?.checked_mul(unit_bits));
    offset.map(|offset| offset as usize).ok_or(INVALID_OFFSET)
}

fn parse_bit(arg: &[u8]) -> Option<bool> {
    matches!(arg, b"0" | b"1").then(|| arg == b"1")
}

pub(super) fn bit(string: &[u8], offset: usize) -> bool {
    string.get(offset / 8).is_some_and(|byte| byte & 0x80 >> (offset % 8) != 0)
}

pub(super) fn set_bit(string: &mut [u8], offset: usize, is_set: bool) {
    if bit(string, offset) != is_set {
        string[offset / 8] ^= 0x80 >> (offset % 8);
    }
}

/// Fails if no string can have this many bits.
pub(super) fn check_length(bits: usize) -> Result<(), &'static str> {
    if bits > 8 * STRING_BYTES_MAX {
        return Err("ERR bit offset is out of range: a string has at most 8 MiB, or 67108864 bits");
    }
    Ok(())
}
