//! The library `bit`: operations on signed integers of 32 bits.

use mlua::{Lua, Table, Variadic};

type Operation = fn(i32, i32) -> i32;

const FOLDS: [(&str, Operation); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
const SHIFTS: [(&str, Operation); 5] = [
    ("lshift", |value, by| value << by),
    ("rshift", |value, by| (value.cast_unsigned() >> by).cast_signed()),
    ("arshift", |value, by| value >> by),
    ("rol", |value, by| value.rotate_left(by.cast_unsigned())),
    ("ror", |value, by| value.rotate_right(by.cast_unsigned())),
];

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    for (name, operation) in FOLDS {
        let fold =
            move |first, rest: Variadic<f64>| rest.into_iter().map(to_bits).fold(to_bits(first), operation);
        bit.set(name, lua.create_function(move |_, (first, rest)| Ok(fold(first, rest)))?)?;
    }
    for (name, shift) in SHIFTS {
        bit.set(
            name,
            lua.create_function(move |_, (value, by)| Ok(shift(to_bits(value), to_bits(by) & 31)))?,
        )?;
    }
    bit.set("tobit", lua.create_function(|_, value| Ok(to_bits(value)))?)?;
    bit.set("bnot", lua.create_function(|_, value| Ok(!to_bits(value)))?)?;
    bit.set("bswap", lua.create_function(|_, value| Ok(to_bits(value).swap_bytes()))?)?;
    bit.set("tohex", lua.create_function(|_, (value, digits)| Ok(to_hex(value, digits)))?)?;
    Ok(bit)
}

fn to_bits(number: f64) -> i32 {
    number.round_ties_even() as i64 as i32
}

/// A negative number of digits selects capitals.
fn to_hex(value: f64, digits: Option<f64>) -> String {
    let digits = digits.map_or(8, to_bits);
    let text = format!("{:08x}", to_bits(value)).split_off(8 - digits.unsigned_abs().min(8) as usize);
    if digits < 0 { text.to_uppercase() } else { text }
}
