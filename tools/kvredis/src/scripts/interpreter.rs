//! One Luau state, which runs one script at a time and keeps the compiled ones.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, Value, VmState};

use super::host::Host;
use super::watchdog::{self, KillSwitch, Watchdog};
use super::{Script, convert, json, sandbox};
use crate::budget::Reservation;
use crate::commands::Outcome;
use crate::limits::SCRIPT_MEMORY_MAX;
use crate::resp::{Protocol, Reply};
use crate::view::{Stop, View};

/// Maximum memory of an interpreter that is kept for the next script.
const IDLE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of times that a script runs again because of its clock.
const RERUNS_MAX: usize = 3;

pub(super) struct Interpreter {
    /// Calls a script, and returns its result or its error.
    enter: Function,
    compiled: HashMap<String, Function>,
    lua: Lua,
    kill_switch: Arc<KillSwitch>,
    was_stopped: bool,
    memory: Reservation,
}

impl Interpreter {
    pub(super) fn new(kill_switch: Arc<KillSwitch>, memory: Reservation) -> mlua::Result<Interpreter> {
        let (lua, enter) = sandbox::create()?;
        lua.set_memory_limit(SCRIPT_MEMORY_MAX)?;
        lua.set_interrupt(|lua| watchdog::check(lua).map(|()| VmState::Continue));
        Ok(Interpreter { enter, compiled: HashMap::new(), lua, kill_switch, was_stopped: false, memory })
    }

    pub(super) fn compile(&mut self, script: &Script) -> Result<Function, Stop> {
        if let Some(function) = self.compiled.get(&script.hash) {
            return Ok(function.clone());
        }
        // Luau trusts bytecode, so a script must never be taken for it.
        let chunk = self.lua.load(&script.code[..]).set_mode(ChunkMode::Text).set_name("=user_script");
        let explain = |error| format!("ERR Error compiling script: {}", watchdog::inspect(&self.lua, &error));
        let function = chunk.into_function().map_err(explain)?;
        self.compiled.insert(script.hash.clone(), function.clone());
        Ok(function)
    }

    /// An ordinary error keeps the earlier writes, as in Redis. A script that is stopped changes nothing.
    pub(super) fn run(
        &mut self,
        script: &Script,
        inputs: (&[Bytes], &[Bytes]),
        mut host: Host,
        kills_before: u64,
    ) -> (View, Outcome) {
        let function = match self.compile(script) {
            Ok(function) => function,
            Err(error) => return (host.view, Err(error)),
        };
        let mut reruns = 0;
        loop {
            let savepoint = host.view.changes.savepoint();
            let outcome;
            (host, outcome) = self.run_once(&function, inputs, &script.hash, host, kills_before);
            // A key that the script has fetched after it read the clock may contain a later time. Now the view has that key.
            let runs_again = host.view.release_time() && reruns < RERUNS_MAX;
            if self.was_stopped || runs_again {
                host.view.changes.undo(savepoint);
            } else {
                host.view.changes.keep(savepoint);
            }
            if self.was_stopped || !runs_again {
                return (host.view, outcome);
            }
            host.protocol = Protocol::Resp2;
            reruns += 1;
        }
    }

    fn run_once(
        &mut self,
        function: &Function,
        inputs: (&[Bytes], &[Bytes]),
        hash: &str,
        host: Host,
        kills_before: u64,
    ) -> (Host, Outcome) {
        let database = host.view.database;
        self.lua.set_app_data(Watchdog::start(self.kill_switch.clone(), kills_before, &host.view));
        self.lua.set_app_data(json::Options::default());
        self.lua.set_app_data(host);
        let result = self.call(function, inputs, hash);
        let mut outcome =
            result.map_err(|error| format!("ERR {}", watchdog::inspect(&self.lua, &error)).into());
        let mut host = self.lua.remove_app_data::<Host>().expect("it was set above");
        host.view.database = database;
        if let Some(verdict) =
            self.lua.remove_app_data::<Watchdog>().and_then(|mut watchdog| watchdog.verdict.take())
        {
            self.was_stopped = true;
            outcome = Err(verdict);
        }
        (host, outcome)
    }

    /// Returns whether the interpreter is worth keeping, and the budget has room for it.
    pub(super) fn prepare_for_reuse(&mut self) -> bool {
        let bytes = self.lua.used_memory();
        !self.was_stopped && bytes <= IDLE_BYTES_MAX && self.memory.resize(bytes).is_ok()
    }

    fn call(
        &self,
        function: &Function,
        (keys, args): (&[Bytes], &[Bytes]),
        hash: &str,
    ) -> mlua::Result<Reply> {
        self.set_list("KEYS", keys)?;
        self.set_list("ARGV", args)?;
        let result: Value = self.enter.call((function, hash, rand::random::<i32>()))?;
        let protocol = Host::of(&self.lua).protocol;
        convert::to_reply(&self.lua, result, protocol)
    }

    fn set_list(&self, name: &str, items: &[Bytes]) -> mlua::Result<()> {
        let list = self.lua.create_sequence_from(items.iter().map(mlua::LuaString::wrap))?;
        let globals = self.lua.globals();
        globals.set_readonly(false);
        let result = globals.raw_set(name, list);
        globals.set_readonly(true);
        result
    }
}
