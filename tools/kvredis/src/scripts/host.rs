//! Executes the commands of a running script.

use bytes::Bytes;
use mlua::{AppDataRefMut, Lua, MultiValue, Value};
use tokio::runtime::Handle;

use super::{convert, watchdog};
use crate::abort::Abort;
use crate::commands::{self, Command, Invalid, Outcome};
use crate::limits::{ARGUMENTS_MAX, REQUEST_BYTES_MAX, STRING_BYTES_MAX};
use crate::resp::Protocol;
use crate::view::{Stop, View};

/// A running script's access to the store. The interpreter holds it while the script runs.
pub(super) struct Host {
    pub(super) view: View,
    /// The protocol whose types the script gets.
    pub(super) protocol: Protocol,
    may_write: bool,
    runtime: Handle,
}

impl Host {
    pub(super) fn new(view: View, may_write: bool) -> Host {
        Host { view, protocol: Protocol::Resp2, may_write, runtime: Handle::current() }
    }

    pub(super) fn of(lua: &Lua) -> AppDataRefMut<'_, Host> {
        lua.app_data_mut().expect("a running script has a host")
    }

    /// The script's thread waits while a key is fetched.
    fn run(&mut self, args: Vec<Bytes>) -> Outcome {
        let command = Command::parse(args).map_err(|invalid| match invalid {
            Invalid::Unknown(name, None) => format!("ERR Unknown command called from script: '{name}'"),
            Invalid::Unknown(name, Some(feature)) => {
                format!(
                    "ERR This command is not allowed from script: '{name}'; kvredis doesn't support {feature}"
                )
            }
            Invalid::Arity(name) => format!("ERR Wrong number of args calling command from script: '{name}'"),
            Invalid::Key(message) => message.to_owned(),
        })?;
        if command.spec.may_write() && !self.may_write {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        Ok(self.runtime.block_on(command.run(&mut self.view))?)
    }
}

/// `redis.pcall`
pub(super) fn execute(lua: &Lua, values: MultiValue) -> mlua::Result<Value> {
    let outcome = arguments(values).and_then(|args| Host::of(lua).run(args));
    let reply = commands::finish(outcome).map_err(|abort| watchdog::stop(lua, abort.into()))?;
    let protocol = Host::of(lua).protocol;
    convert::to_lua(lua, reply, protocol)
}

/// `redis.setresp`
pub(super) fn set_protocol(lua: &Lua, version: f64) -> mlua::Result<()> {
    Host::of(lua).protocol = match version {
        2.0 => Protocol::Resp2,
        3.0 => Protocol::Resp3,
        _ => return Err(mlua::Error::runtime("RESP version must be 2 or 3.")),
    };
    Ok(())
}

fn arguments(values: MultiValue) -> Result<Vec<Bytes>, Stop> {
    if values.is_empty() {
        return Err("ERR Please specify at least one argument for this call".into());
    }
    let mut args = Vec::new();
    let mut bytes = 0;
    for value in values {
        let arg = match value {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => number.to_string().into(),
            // Adding zero turns -0 into 0, which commands accept as an integer.
            Value::Number(number) => (number + 0.0).to_string().into(),
            _ => return Err("ERR Command arguments must be strings or integers".into()),
        };
        if arg.len() > STRING_BYTES_MAX {
            return Err(Abort::refused("ERR an argument has at most 8 MiB").into());
        }
        bytes += arg.len();
        args.push(arg);
        if bytes > REQUEST_BYTES_MAX || args.len() > ARGUMENTS_MAX {
            return Err(Abort::too_many_bytes().into());
        }
    }
    Ok(args)
}
