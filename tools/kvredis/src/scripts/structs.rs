//! The library `struct`, which converts between Lua's values and binary records.

use mlua::{Error, FromLua, Lua, LuaString, MultiValue, Table, Value};

use super::watchdog;
use crate::limits::SCRIPT_MEMORY_MAX;

/// Maximum size of an integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;
/// Maximum number of the values that `unpack` returns. Lua 5.1 has no room for more.
const RESULTS_MAX: usize = 7990;
/// The alignment that `!` selects without a number.
const NATIVE_ALIGNMENT: usize = 8;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// With a size of 0, it has the length of the string, or that in the previous field.
    Characters,
    /// It ends with a zero.
    Text,
}

#[derive(Clone, Copy)]
struct Field {
    kind: Kind,
    size: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl Field {
    /// Number of the bytes that align it at this position.
    fn padding(self, position: usize) -> usize {
        let alignment = if self.kind == Kind::Characters { 1 } else { self.size.clamp(1, self.alignment) };
        position.next_multiple_of(alignment) - position
    }

    /// Converts between this field's byte order and little-endian.
    fn reorder(self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn encode(self, number: f64) -> Vec<u8> {
        let mut bytes = match (self.kind, self.size) {
            (Kind::Float, 4) => (number as f32).to_le_bytes().to_vec(),
            (Kind::Float, _) => number.to_le_bytes().to_vec(),
            _ => (number as i128 as u64).to_le_bytes().to_vec(),
        };
        bytes.resize(self.size, 0);
        self.reorder(bytes)
    }

    fn decode(self, stored: &[u8]) -> f64 {
        let mut bytes = self.reorder(stored.to_vec());
        let is_negative = self.kind == Kind::Signed && bytes.last().is_some_and(|byte| *byte >= 0x80);
        bytes.resize(size_of::<u64>(), if is_negative { 0xff } else { 0 });
        let bits = u64::from_le_bytes(bytes.try_into().expect("it has just got this size"));
        match (self.kind, self.size) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, _) => bits.cast_signed() as f64,
            _ => bits as f64,
        }
    }
}

/// The fields of a format such as `>I2c0`.
struct Fields<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl Fields<'_> {
    fn of(format: &[u8]) -> Fields<'_> {
        Fields { rest: format, is_big_endian: cfg!(target_endian = "big"), alignment: 1 }
    }

    fn next(&mut self, lua: &Lua) -> mlua::Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            watchdog::check(lua)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.number(4, INTEGER_BYTES_MAX)?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.number(1, SCRIPT_MEMORY_MAX)?),
                b's' => (Kind::Text, 0),
                _ => {
                    self.configure(option)?;
                    continue;
                }
            };
            return Ok(Some(Field {
                kind,
                size,
                is_big_endian: self.is_big_endian,
                alignment: self.alignment,
            }));
        }
        Ok(None)
    }

    fn configure(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => self.alignment = self.number(NATIVE_ALIGNMENT, INTEGER_BYTES_MAX)?,
            _ => return Err(Error::runtime(format!("invalid format option '{}'", option.escape_ascii()))),
        }
        if self.alignment.is_power_of_two() {
            Ok(())
        } else {
            Err(Error::runtime("alignment is not a power of 2"))
        }
    }

    /// Reads the digits after an option.
    fn number(&mut self, default: usize, maximum: usize) -> mlua::Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let Some(digits @ [_, ..]) = self.rest.split_off(..length) else { return Ok(default) };
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        number.filter(|number| *number <= maximum).ok_or_else(|| Error::runtime("integral size overflow"))
    }
}

fn pack(lua: &Lua, (format, values): (LuaString, MultiValue)) -> mlua::Result<LuaString> {
    let format = format.as_bytes();
    let mut values = values.into_iter();
    let mut out = Vec::new();
    let mut fields = Fields::of(&format);
    while let Some(field) = fields.next(lua)? {
        out.resize(out.len() + field.padding(out.len()), 0);
        let mut value = || values.next().unwrap_or(Value::Nil);
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                out.extend(field.encode(f64::from_lua(value(), lua)?))
            }
            Kind::Characters | Kind::Text => {
                let text = LuaString::from_lua(value(), lua)?.as_bytes();
                let length = if field.size == 0 { text.len() } else { field.size };
                out.extend_from_slice(text.get(..length).ok_or_else(|| Error::runtime("string too short"))?);
                out.extend((field.kind == Kind::Text).then_some(0));
            }
        }
        // The record exists twice in the end, so it gets half of the memory.
        if out.len() > SCRIPT_MEMORY_MAX / 2 {
            return Err(watchdog::out_of_memory(lua));
        }
    }
    lua.create_string(out)
}

/// Returns the values, and then the position after them.
fn unpack(
    lua: &Lua,
    (format, data, start): (LuaString, LuaString, Option<usize>),
) -> mlua::Result<MultiValue> {
    let format = format.as_bytes();
    let data = data.as_bytes();
    let too_short = || Error::runtime("data string too short");
    let position =
        start.unwrap_or(1).checked_sub(1).ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
    let mut position = Some(position).filter(|position| *position <= data.len()).ok_or_else(too_short)?;
    let mut fields = Fields::of(&format);
    let mut values = Vec::new();
    while let Some(field) = fields.next(lua)? {
        position += field.padding(position);
        let rest = data.get(position..).ok_or_else(too_short)?;
        let length = match (field.kind, field.size) {
            (Kind::Text, _) => {
                memchr::memchr(0, rest).ok_or_else(|| Error::runtime("unfinished string in data"))?
            }
            (Kind::Characters, 0) => match values.pop() {
                Some(Value::Number(length)) if length >= 0.0 => length as usize,
                _ => return Err(Error::runtime("format 'c0' needs a previous size")),
            },
            (_, size) => size,
        };
        let bytes = rest.get(..length).ok_or_else(too_short)?;
        position += length + usize::from(field.kind == Kind::Text);
        match field.kind {
            Kind::Padding => {}
            Kind::Characters | Kind::Text => values.push(Value::String(lua.create_string(bytes)?)),
            Kind::Signed | Kind::Unsigned | Kind::Float => values.push(Value::Number(field.decode(bytes))),
        }
        if values.len() > RESULTS_MAX {
            return Err(Error::runtime("too many results"));
        }
    }
    values.push(Value::Number((position + 1) as f64));
    Ok(MultiValue::from_vec(values))
}

fn size(lua: &Lua, format: LuaString) -> mlua::Result<usize> {
    let format = format.as_bytes();
    let mut size = 0;
    let mut fields = Fields::of(&format);
    while let Some(field) = fields.next(lua)? {
        if matches!((field.kind, field.size), (Kind::Text, _) | (Kind::Characters, 0)) {
            return Err(Error::runtime("the options 's' and 'c0' have no fixed size"));
        }
        size += field.padding(size) + field.size;
    }
    Ok(size)
}
