//! `BITFIELD`, which treats parts of a string as integers of any width.

use std::ops::Range;

use bytes::Bytes;

use super::args::{SYNTAX, integer, keyword};
use super::{Outcome, bits, strings};
use crate::resp::{Reply, parse_integer};
use crate::view::{Stop, View};

/// `BITFIELD`
pub(super) fn change(view: &mut View, args: &[Bytes]) -> Outcome {
    let steps = parse(&args[1..])?;
    let Some(end) = steps.iter().filter(|step| step.writes()).map(|step| step.field.bits.end).max() else {
        return read(view, args);
    };
    let length = strings::length(view, &args[0])?;
    bits::check_length(end)?;
    if end.div_ceil(8) > length {
        view.patch(view.key(&args[0]), end.div_ceil(8), &[])?;
    }
    let mut replies = Vec::new();
    for step in steps {
        replies.push(run_step(view, &args[0], step)?.map_or(Reply::Null, Reply::Integer));
    }
    Ok(Reply::Array(replies))
}

/// Runs a step on a copy of the bytes of its field. Only a field that is read may go beyond the string.
fn run_step(view: &mut View, name: &[u8], mut step: Step) -> Result<Option<i64>, Stop> {
    let Range { start, end } = step.field.bits;
    let string = strings::read(view, name)?.unwrap_or_default();
    debug_assert!(!step.writes() || end <= 8 * string.len(), "the string was extended for all writes");
    let old = string[(start / 8).min(string.len())..end.div_ceil(8).min(string.len())].to_vec();
    drop(string);
    step.field.bits = start % 8..start % 8 + end - start;
    let mut new = old.clone();
    let result = step.run(&mut new);
    if new != old {
        view.patch(view.key(name), start / 8, &new)?;
    }
    Ok(result)
}

/// `BITFIELD_RO`
pub(super) fn read(view: &mut View, args: &[Bytes]) -> Outcome {
    let steps = parse(&args[1..])?;
    if steps.iter().any(Step::writes) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    let string = strings::read(view, &args[0])?.unwrap_or_default();
    Ok(Reply::Array(steps.iter().map(|step| Reply::Integer(step.field.get(&string))).collect()))
}

struct Step {
    field: Field,
    action: Action,
    overflow: Overflow,
}

enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

struct Field {
    bits: Range<usize>,
    is_signed: bool,
}

fn parse(args: &[Bytes]) -> Result<Vec<Step>, &'static str> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut args = args.iter();
    while let Some(verb) = args.next() {
        let mut next = || args.next().ok_or(SYNTAX);
        let (field, action) = match keyword(verb).as_str() {
            "get" => (Field::parse(next()?, next()?)?, Action::Get),
            "set" => (Field::parse(next()?, next()?)?, Action::Set(integer(next()?)?)),
            "incrby" => (Field::parse(next()?, next()?)?, Action::Increment(integer(next()?)?)),
            "overflow" => {
                overflow = match keyword(next()?).as_str() {
                    "wrap" => Overflow::Wrap,
                    "sat" => Overflow::Saturate,
                    "fail" => Overflow::Fail,
                    _ => return Err("ERR Invalid OVERFLOW type specified"),
                };
                continue;
            }
            _ => return Err(SYNTAX),
        };
        steps.push(Step { field, action, overflow });
    }
    Ok(steps)
}

impl Step {
    fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// Returns `None` if the field would overflow, and must not.
    fn run(&self, string: &mut [u8]) -> Option<i64> {
        let old = self.field.get(string);
        let wanted = match self.action {
            Action::Get => return Some(old),
            Action::Set(value) if self.field.is_signed => value.into(),
            // As in Redis, a negative value counts as a very large one.
            Action::Set(value) => value.cast_unsigned().into(),
            Action::Increment(step) => i128::from(old) + i128::from(step),
        };
        let values = self.field.values();
        let new = match self.overflow {
            Overflow::Saturate => wanted.clamp(values.start, values.end - 1),
            Overflow::Fail if !values.contains(&wanted) => return None,
            Overflow::Wrap | Overflow::Fail => wanted,
        };
        for (shift, offset) in self.field.bits.clone().rev().enumerate() {
            bits::set_bit(string, offset, new >> shift & 1 == 1);
        }
        Some(if matches!(self.action, Action::Set(_)) { old } else { self.field.get(string) })
    }
}

impl Field {
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Field, &'static str> {
        let (is_signed, width) = match kind.split_first().map(|(sign, width)| (sign, parse_integer(width))) {
            Some((b'i' | b'I', Some(width @ 1..=64))) => (true, width as u32),
            Some((b'u' | b'U', Some(width @ 1..=63))) => (false, width as u32),
            _ => return Err("ERR Invalid bitfield type: use i1 to i64, or u1 to u63"),
        };
        let start = match offset {
            [b'#', index @ ..] => bits::parse_offset(index, width)?,
            _ => bits::parse_offset(offset, 1)?,
        };
        Ok(Field { bits: start..start + width as usize, is_signed })
    }

    fn values(&self) -> Range<i128> {
        let count = 1 << self.bits.len();
        if self.is_signed { -count / 2..count / 2 } else { 0..count }
    }

    fn get(&self, string: &[u8]) -> i64 {
        let sign = -i64::from(self.is_signed && bits::bit(string, self.bits.start));
        self.bits.clone().fold(sign, |value, offset| value << 1 | i64::from(bits::bit(string, offset)))
    }
}
