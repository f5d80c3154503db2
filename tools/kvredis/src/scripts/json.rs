//! The library `cjson`. It has its own encoder, because Lua's strings needn't be UTF-8.

use mlua::{AppDataRefMut, Error, Lua, LuaString, MultiValue, Table, Value};

use super::convert::{as_number, measure};
use super::json_parser::Parser;
use super::watchdog;
use crate::limits::SCRIPT_MEMORY_MAX;

/// Maximum nesting of arrays and objects.
const DEPTH_MAX: usize = 1000;

/// The settings that a script can change. They end with it.
#[derive(Clone, Copy)]
pub(super) struct Options {
    encode_depth: usize,
    decode_depth: usize,
    encodes_invalid_numbers: bool,
    decodes_invalid_numbers: bool,
    /// The number of significant digits. Without one, a number has as many as it needs.
    precision: Option<usize>,
    /// Whether an array with too many holes becomes an object, instead of an error.
    converts_sparse: bool,
    /// An array has too many holes if it is longer than the safe length, and than the ratio times its elements.
    sparse_ratio: usize,
    safe_length: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            encodes_invalid_numbers: false,
            decodes_invalid_numbers: true,
            precision: None,
            converts_sparse: false,
            sparse_ratio: 2,
            safe_length: 10,
        }
    }
}

/// A function that changes up to three settings, and returns the first. `Nil` changes nothing.
type Setter = fn(&mut Options, [&Value; 3]) -> Value;

const SETTERS: [(&str, Setter); 7] = [
    ("encode_max_depth", |options, [depth, ..]| set_number(&mut options.encode_depth, depth)),
    ("decode_max_depth", |options, [depth, ..]| set_number(&mut options.decode_depth, depth)),
    ("encode_invalid_numbers", |options, [is_on, ..]| set_flag(&mut options.encodes_invalid_numbers, is_on)),
    ("decode_invalid_numbers", |options, [is_on, ..]| set_flag(&mut options.decodes_invalid_numbers, is_on)),
    ("encode_keep_buffer", |_, [is_on, ..]| set_flag(&mut true, is_on)),
    ("encode_number_precision", |options, [digits, ..]| {
        options.precision = digits.as_usize().map(|digits| digits.clamp(1, 17)).or(options.precision);
        Value::Number(options.precision.unwrap_or(17) as f64)
    }),
    ("encode_sparse_array", |options, [converts, ratio, safe_length]| {
        set_number(&mut options.sparse_ratio, ratio);
        set_number(&mut options.safe_length, safe_length);
        set_flag(&mut options.converts_sparse, converts)
    }),
];

fn set_number(setting: &mut usize, value: &Value) -> Value {
    *setting = value.as_usize().unwrap_or(*setting);
    Value::Number(*setting as f64)
}

fn set_flag(setting: &mut bool, value: &Value) -> Value {
    let word = value.as_string().map(|word| word == "on");
    *setting = value.as_boolean().or(word).unwrap_or(*setting);
    Value::Boolean(*setting)
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    cjson.set("null", Value::NULL)?;
    cjson.set("encode", lua.create_function(encode)?)?;
    cjson.set("decode", lua.create_function(decode)?)?;
    for (name, set) in SETTERS {
        let setter = lua.create_function(move |lua, values: MultiValue| {
            Ok(set(&mut options(lua), [0, 1, 2].map(|index| values.get(index).unwrap_or(&Value::Nil))))
        });
        cjson.set(name, setter?)?;
    }
    Ok(cjson)
}

fn options(lua: &Lua) -> AppDataRefMut<'_, Options> {
    lua.app_data_mut().expect("a running script has options")
}

fn decode(lua: &Lua, text: LuaString) -> mlua::Result<Value> {
    let Options { decode_depth, decodes_invalid_numbers, .. } = *options(lua);
    let parser =
        Parser { lua, text: &text.as_bytes(), position: 0, accepts_invalid_numbers: decodes_invalid_numbers };
    parser.document(decode_depth.min(DEPTH_MAX))
}

fn encode(lua: &Lua, value: Value) -> mlua::Result<LuaString> {
    let options = *options(lua);
    let mut encoder = Encoder { lua, options, out: Vec::new() };
    encoder.value(&value, options.encode_depth.min(DEPTH_MAX))?;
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
                (count, Some(length)) if self.is_sparse(count, length) => {
                    if !self.options.converts_sparse {
                        return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
                    }
                    self.object(table, depth_left - 1)
                }
                (_, Some(length @ 1..)) => self.array(table, length, depth_left - 1),
                _ => self.object(table, depth_left - 1),
            },
            other => self.write(self.number(other)?.as_bytes()),
        }
    }

    fn is_sparse(&self, count: u32, length: u32) -> bool {
        let Options { sparse_ratio, safe_length, .. } = self.options;
        sparse_ratio > 0 && length as usize > sparse_ratio.saturating_mul(count as usize).max(safe_length)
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
        let rounded =
            self.options.precision.and_then(|digits| format!("{number:.*e}", digits - 1).parse().ok());
        Ok(rounded.unwrap_or(number).to_string().to_lowercase())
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
