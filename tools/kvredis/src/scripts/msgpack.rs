//! The library `cmsgpack`.

use std::io::Cursor;

use mlua::{Error, ExternalResult, Lua, LuaString, MultiValue, Table, Value};
use rmp::encode;
use serde::de::DeserializeSeed;

use super::convert::measure;
use super::decode::{DEPTH_MAX, Decoder};
use super::watchdog;
use crate::limits::SCRIPT_MEMORY_MAX;

/// Maximum nesting of packed tables. Deeper ones become nil, as in Redis.
const PACKED_DEPTH_MAX: usize = 16;
/// Maximum number of values that one call returns.
const RESULTS_MAX: usize = 8000;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    lua.create_table_from([
        ("pack", lua.create_function(pack)?),
        ("unpack", lua.create_function(unpack)?),
        ("unpack_one", lua.create_function(|lua, (text, offset)| unpack_limit(lua, (text, 1, offset)))?),
        ("unpack_limit", lua.create_function(unpack_limit)?),
    ])
}

fn pack(lua: &Lua, values: MultiValue) -> mlua::Result<LuaString> {
    let mut out = Vec::new();
    for value in &values {
        write(lua, value, 0, &mut out)?;
    }
    lua.create_string(out)
}

fn write(lua: &Lua, value: &Value, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    watchdog::check(lua)?;
    // The result exists twice in the end, so it gets half of the memory.
    if out.len() + value.as_string().map_or(0, |text| text.as_bytes().len()) > SCRIPT_MEMORY_MAX / 2 {
        return Err(watchdog::out_of_memory(lua));
    }
    match value {
        Value::Boolean(value) => encode::write_bool(out, *value).into_lua_err(),
        Value::Integer(number) => encode::write_sint(out, *number).map(drop).into_lua_err(),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            encode::write_f32(out, *number as f32).into_lua_err()
        }
        Value::Number(number) => encode::write_f64(out, *number).into_lua_err(),
        Value::String(text) => {
            encode::write_str_len(out, text.as_bytes().len() as u32).into_lua_err()?;
            out.extend_from_slice(&text.as_bytes());
            Ok(())
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => write_table(lua, table, depth + 1, out),
        _ => encode::write_nil(out).into_lua_err(),
    }
}

fn write_table(lua: &Lua, table: &Table, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    let (count, highest) = measure(lua, table)?;
    if highest == Some(count) {
        encode::write_array_len(out, count).into_lua_err()?;
        return table.sequence_values().try_for_each(|item| write(lua, &item?, depth, out));
    }
    encode::write_map_len(out, count).into_lua_err()?;
    table.for_each(|key, value| {
        write(lua, &key, depth, out)?;
        write(lua, &value, depth, out)
    })
}

fn unpack(lua: &Lua, text: LuaString) -> mlua::Result<MultiValue> {
    let mut values = unpack_limit(lua, (text, usize::MAX, None))?;
    values.pop_front();
    Ok(values)
}

/// Returns the next offset, or -1 at the end, and then the values.
fn unpack_limit(
    lua: &Lua,
    (text, limit, offset): (LuaString, usize, Option<u64>),
) -> mlua::Result<MultiValue> {
    let bytes = text.as_bytes();
    let end = bytes.len() as u64;
    let mut input = Cursor::new(&*bytes);
    input.set_position(offset.unwrap_or(0));
    let decoder = Decoder { lua, null: &Value::Nil, depth_left: DEPTH_MAX };
    let mut values = MultiValue::new();
    while values.len() < limit && input.position() != end {
        if values.len() == RESULTS_MAX {
            return Err(Error::runtime("too many return values at once; use unpack_one or unpack_limit"));
        }
        values.push_back(
            decoder.deserialize(&mut rmp_serde::Deserializer::new(&mut input)).map_err(Error::runtime)?,
        );
    }
    values.push_front(Value::Number(if input.position() == end { -1.0 } else { input.position() as f64 }));
    Ok(values)
}
