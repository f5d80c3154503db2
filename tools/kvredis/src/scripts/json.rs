//! The library `cjson`. It has its own encoder, because Lua's strings needn't be UTF-8.

use mlua::{AppDataRefMut, Error, Lua, LuaString, Table, Value};
use serde::de::DeserializeSeed;

use super::convert::{as_number, measure};
use super::decode::{DEPTH_MAX, Decoder};
use super::watchdog;
use crate::limits::SCRIPT_MEMORY_MAX;

/// The settings that a script can change. They end with it.
#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    encode_depth: Option<usize>,
    decode_depth: Option<usize>,
    encodes_invalid_numbers: bool,
}

type Setter = fn(&mut Options, &Value);

const SETTERS: [(&str, Setter); 4] = [
    ("encode_max_depth", |options, value| options.encode_depth = value.as_usize()),
    ("decode_max_depth", |options, value| options.decode_depth = value.as_usize()),
    ("encode_invalid_numbers", |options, value| {
        options.encodes_invalid_numbers = value.as_boolean() == Some(true)
    }),
    ("encode_keep_buffer", |_, _| {}),
];

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    cjson.set("null", Value::NULL)?;
    cjson.set("encode", lua.create_function(encode)?)?;
    cjson.set("decode", lua.create_function(decode)?)?;
    for (name, set) in SETTERS {
        let setter = lua.create_function(move |lua, value: Value| {
            set(&mut options(lua), &value);
            Ok(value)
        });
        cjson.set(name, setter?)?;
    }
    Ok(cjson)
}

fn options(lua: &Lua) -> AppDataRefMut<'_, Options> {
    lua.app_data_mut().expect("a running script has options")
}

fn decode(lua: &Lua, text: LuaString) -> mlua::Result<Value> {
    let depth_left = options(lua).decode_depth.unwrap_or(DEPTH_MAX);
    let bytes = text.as_bytes();
    let mut json = serde_json::Deserializer::from_slice(&bytes);
    let value =
        Decoder { lua, null: &Value::NULL, depth_left }.deserialize(&mut json).map_err(Error::runtime)?;
    json.end().map_err(Error::runtime)?;
    Ok(value)
}

fn encode(lua: &Lua, value: Value) -> mlua::Result<LuaString> {
    let options = *options(lua);
    let mut encoder = Encoder { lua, options, out: Vec::new() };
    encoder.value(&value, options.encode_depth.unwrap_or(DEPTH_MAX).min(DEPTH_MAX))?;
    lua.create_string(encoder.out)
}

struct Encoder<'a> {
    lua: &'a Lua,
    options: Options,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth_left: usize) -> mlua::Result<()> {
        watchdog::check(self.lua)?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.write(b"null"),
            Value::Boolean(value) => self.write(value.to_string().as_bytes()),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(_) if depth_left == 0 => Err(Error::runtime("Cannot serialise, excessive nesting")),
            Value::Table(table) => match measure(self.lua, table)? {
                (count, Some(length)) if length > (2 * count).max(10) => {
                    Err(Error::runtime("Cannot serialise table: excessively sparse array"))
                }
                (_, Some(length @ 1..)) => self.array(table, length, depth_left - 1),
                _ => self.object(table, depth_left - 1),
            },
            other => self.write(self.number(other)?.as_bytes()),
        }
    }

    fn array(&mut self, table: &Table, length: u32, depth_left: usize) -> mlua::Result<()> {
        for index in 1..=length {
            self.write(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth_left)?;
        }
        self.write(b"]")
    }

    fn object(&mut self, table: &Table, depth_left: usize) -> mlua::Result<()> {
        self.write(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.write(b",")?;
            }
            match key {
                Value::String(text) => self.string(&text.as_bytes())?,
                other => self.string(self.number(&other)?.as_bytes())?,
            }
            self.write(b":")?;
            self.value(&value, depth_left)?;
        }
        self.write(b"}")
    }

    fn number(&self, value: &Value) -> mlua::Result<String> {
        let number =
            as_number(value).filter(|number| number.is_finite() || self.options.encodes_invalid_numbers);
        let number =
            number.ok_or_else(|| Error::runtime(format!("Cannot serialise this {}", value.type_name())))?;
        Ok(number.to_string().to_lowercase())
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.write(b"\"")?;
        for byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.write(&[b'\\', *byte])?,
                8..=10 | 12 | 13 => self.write(&[b'\\', b"btn fr"[usize::from(byte - 8)]])?,
                ..b' ' | 127 => self.write(format!("\\u{byte:04x}").as_bytes())?,
                _ => self.write(&[*byte])?,
            }
        }
        self.write(b"\"")
    }

    /// The text exists twice in the end, so it gets half of the memory.
    fn write(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        if self.out.len() + bytes.len() > SCRIPT_MEMORY_MAX / 2 {
            return Err(watchdog::out_of_memory(self.lua));
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}
