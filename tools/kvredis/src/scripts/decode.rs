//! Decodes MessagePack straight into Lua's values, so that the interpreter's limits apply.

use std::fmt;

use mlua::{Lua, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::watchdog;

/// Maximum nesting of arrays and maps.
pub(super) const DEPTH_MAX: usize = 127;

#[derive(Clone, Copy)]
pub(super) struct Decoder<'a> {
    pub(super) lua: &'a Lua,
    pub(super) null: &'a Value,
    pub(super) depth_left: usize,
}

impl<'a> Decoder<'a> {
    /// Returns a table, and the decoder of its elements.
    fn nest<E: Error>(self) -> Result<(Table, Decoder<'a>), E> {
        let depth_left =
            self.depth_left.checked_sub(1).ok_or_else(|| E::custom("too many nested data structures"))?;
        Ok((self.checked::<_, E>(self.lua.create_table())?, Decoder { depth_left, ..self }))
    }

    fn checked<T, E: Error>(self, result: mlua::Result<T>) -> Result<T, E> {
        watchdog::check(self.lua).and(result).map_err(|error| E::custom(watchdog::inspect(self.lua, &error)))
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value that Lua can represent")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(self.null.clone())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
        self.checked(self.lua.create_string(bytes).map(Value::String))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let (table, inner) = self.nest::<A::Error>()?;
        for index in 1.. {
            let Some(item) = items.next_element_seed(inner)? else { break };
            self.checked::<_, A::Error>(table.raw_seti(index, item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (table, inner) = self.nest::<A::Error>()?;
        while let Some((key, value)) = entries.next_entry_seed(inner, inner)? {
            self.checked::<_, A::Error>(table.raw_set(key, value))?;
        }
        Ok(Value::Table(table))
    }
}
