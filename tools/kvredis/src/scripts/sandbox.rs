//! Creates the globals of scripts. All are read-only, so a script leaves nothing behind for the next one.

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, LuaString, StdLib, Table, Value};

use super::{bit, host, json, msgpack, sha1_hex, structs, watchdog};
use crate::limits::SCRIPT_BYTES_MAX;

/// Returns an interpreter, and the function that calls a script in it.
pub(super) fn create() -> mlua::Result<(Lua, Function)> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
    let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
    let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
    let enter = prelude.call(native_functions(&lua)?)?;
    Ok((lua, enter))
}

fn native_functions(lua: &Lua) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("execute", lua.create_function(host::execute)?)?;
    native.set("setresp", lua.create_function(host::set_protocol)?)?;
    native.set("sha1hex", lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?)?;
    native.set("inspect", lua.create_function(inspect)?)?;
    native.set("version", crate::gateway::REDIS_VERSION)?;
    native.set("bit", bit::library(lua)?)?;
    native.set("cjson", json::library(lua)?)?;
    native.set("cmsgpack", msgpack::library(lua)?)?;
    native.set("struct", structs::library(lua)?)?;
    native.set("loadstring", lua.create_function(compile)?)?;
    Ok(native)
}

/// Returns a function, or nothing and the reason.
fn compile(lua: &Lua, code: LuaString) -> mlua::Result<(Option<Function>, Option<String>)> {
    let code = code.as_bytes();
    if code.len() > SCRIPT_BYTES_MAX {
        return Ok((None, Some("a chunk has at most 1 MiB".to_owned())));
    }
    // Luau trusts bytecode, so a text must never be taken for it.
    Ok(match lua.load(&code[..]).set_mode(ChunkMode::Text).set_name("=loadstring").into_function() {
        Ok(function) => (Some(function), None),
        Err(error) => (None, Some(watchdog::inspect(lua, &error))),
    })
}

/// Gets each error that `pcall` has caught. Turns those of native functions into text, and raises those of limits again.
fn inspect(lua: &Lua, error: Value) -> mlua::Result<Value> {
    let error = match error {
        Value::Error(error) => Value::String(lua.create_string(watchdog::inspect(lua, &error))?),
        // `pcall` reports a failed allocation only by this text.
        Value::String(text) if text == "not enough memory" => return Err(watchdog::out_of_memory(lua)),
        other => other,
    };
    watchdog::check(lua)?;
    Ok(error)
}
