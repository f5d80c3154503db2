//! Converts replies to Lua's values and back, by Redis' rules.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Table, Value};

use super::watchdog;
use crate::abort::Abort;
use crate::limits::REPLY_BYTES_MAX;
use crate::resp::{Protocol, Reply};

/// Maximum nesting of a script's result. A table may contain itself.
const DEPTH_MAX: usize = 100;

pub(super) fn to_lua(lua: &Lua, reply: Reply, protocol: Protocol) -> mlua::Result<Value> {
    watchdog::check(lua)?;
    let is_resp3 = protocol == Protocol::Resp3;
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    match reply {
        Reply::Status(text) => tagged("ok", string(&text)?),
        Reply::Error(text) => tagged("err", string(&text)?),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::BigNumber(bytes) => string(&bytes),
        Reply::Null | Reply::NullArray => Ok(if is_resp3 { Value::Nil } else { Value::Boolean(false) }),
        Reply::Boolean(value) if is_resp3 => Ok(Value::Boolean(value)),
        Reply::Boolean(value) => u8::from(value).into_lua(lua),
        Reply::Double(number) if is_resp3 => tagged("double", Value::Number(number)),
        Reply::Double(_) => string(&reply.into_bulk().unwrap_or_default()),
        Reply::Pairs(items) if is_resp3 => to_lua(lua, Reply::Array(Reply::nest(items)), protocol),
        Reply::Map(items) | Reply::NestedMap(items) if is_resp3 => {
            let table = lua.create_table()?;
            let mut items = items.into_iter().map(|item| to_lua(lua, item, protocol));
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                table.raw_set(key?, value?)?;
            }
            tagged("map", Value::Table(table))
        }
        Reply::Set(items) if is_resp3 => {
            let table = lua.create_table()?;
            for item in items {
                table.raw_set(to_lua(lua, item, protocol)?, true)?;
            }
            tagged("set", Value::Table(table))
        }
        Reply::NestedMap(items) => to_lua(lua, Reply::Array(Reply::nest(items)), protocol),
        Reply::Array(items)
        | Reply::Set(items)
        | Reply::Map(items)
        | Reply::Pairs(items)
        | Reply::Push(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (index, item) in (1..).zip(items) {
                table.raw_seti(index, to_lua(lua, item, protocol)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

pub(super) fn to_reply(lua: &Lua, value: Value, protocol: Protocol) -> mlua::Result<Reply> {
    Converter { lua, protocol, bytes: 0 }.value(value, 0)
}

/// Calls no metamethods. It counts the size, because a small table can refer to the same value many times.
struct Converter<'a> {
    lua: &'a Lua,
    protocol: Protocol,
    bytes: usize,
}

impl Converter<'_> {
    fn value(&mut self, value: Value, depth: usize) -> mlua::Result<Reply> {
        self.count(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.string(&text)?),
            Value::Integer(number) => Reply::Integer(number),
            Value::Number(number) => Reply::Integer(number as i64),
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => Reply::Boolean(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == DEPTH_MAX => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => self.table(&table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        let mut items = Vec::new();
        Ok(if let Value::String(text) = table.raw_get("err")? {
            Reply::Error(self.string(&text)?)
        } else if let Value::String(text) = table.raw_get("ok")? {
            Reply::Status(self.string(&text)?)
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            Reply::Double(number)
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            Reply::BigNumber(self.string(&digits)?)
        } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")? {
            Reply::Verbatim(self.string(&verbatim.raw_get("string")?)?)
        } else if let Value::Table(map) = table.raw_get("map")? {
            for pair in map.pairs() {
                let (key, value) = pair?;
                items.extend([self.value(key, depth)?, self.value(value, depth)?]);
            }
            Reply::Map(items)
        } else if let Value::Table(set) = table.raw_get("set")? {
            for pair in set.pairs::<Value, Value>() {
                items.push(self.value(pair?.0, depth)?);
            }
            Reply::Set(items)
        } else {
            for value in table.sequence_values() {
                items.push(self.value(value?, depth)?);
            }
            Reply::Array(items)
        })
    }

    fn string(&mut self, text: &LuaString) -> mlua::Result<Bytes> {
        self.count(text.as_bytes().len())?;
        Ok(Bytes::copy_from_slice(&text.as_bytes()))
    }

    fn count(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        if self.bytes > REPLY_BYTES_MAX {
            return Err(watchdog::stop(self.lua, Abort::reply_too_large().into()));
        }
        watchdog::check(self.lua)
    }
}

/// Luau has only floats, but mlua reports the whole ones as integers.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Returns the number of a table's keys, and the highest one if all are positive integers.
pub(super) fn measure(lua: &Lua, table: &Table) -> mlua::Result<(u32, Option<u32>)> {
    let mut count = 0;
    let mut highest = Some(0);
    table.for_each(|key: Value, _: Value| {
        count += 1;
        highest =
            highest.zip(key.as_u32().filter(|index| *index > 0)).map(|(highest, index)| index.max(highest));
        watchdog::check(lua)
    })?;
    Ok((count, highest))
}
