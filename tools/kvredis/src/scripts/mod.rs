//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! A script is a command of a round. Only its effects reach the cluster, so running it again after a conflict is harmless.
//! `interpreter` runs it in the globals of `sandbox`, and `watchdog` stops it. `host` executes its commands, and
//! `convert` translates their replies. The other modules are Redis' libraries.

mod bit;
mod convert;
mod decode;
mod host;
mod interpreter;
mod json;
mod json_parser;
mod msgpack;
mod sandbox;
mod structs;
mod watchdog;

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::digest;

use crate::abort::Abort;
use crate::commands::args::{check_flush_mode, integer, keyword, quote, unknown_subcommand};
use crate::commands::{self, Command, Outcome, Run};
use crate::limits::SCRIPT_BYTES_MAX;
use crate::resp::Reply;
use crate::user::User;
use crate::view::{Stop, View};
use host::Host;
use interpreter::Interpreter;
use watchdog::KillSwitch;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The interpreters of one user.
#[derive(Default)]
pub(crate) struct Scripts {
    idle: Arc<Mutex<Vec<Interpreter>>>,
    kill_switch: Arc<KillSwitch>,
}

impl Scripts {
    /// Number of times that `SCRIPT KILL` has succeeded.
    pub(crate) fn kills(&self) -> u64 {
        self.kill_switch.kills()
    }

    /// Runs any command of a round. A kill after the first `kills_before` ends a script, also in later attempts.
    pub(crate) async fn run(
        &self,
        command: &Command,
        view: &mut View,
        kills_before: u64,
    ) -> Result<Reply, Abort> {
        match command.spec.run {
            Run::Eval { by_hash, may_write } => {
                commands::finish(self.eval(view, &command.args, by_hash, may_write, kills_before).await)
            }
            Run::Script => commands::finish(self.manage(&view.user, &command.args).await),
            // Only `UNWATCH` is allowed in `MULTI`, where it has no effect.
            Run::Control(_) => Ok(Reply::ok()),
            Run::Local(_) | Run::Read(_) | Run::Write(_) | Run::Scan(_) | Run::ScanMembers(_) => {
                command.run(view).await
            }
        }
    }

    async fn eval(
        &self,
        view: &mut View,
        args: &[Bytes],
        by_hash: bool,
        may_write: bool,
        kills_before: u64,
    ) -> Outcome {
        let key_count =
            usize::try_from(integer(&args[1])?).map_err(|_| "ERR Number of keys can't be negative")?;
        if key_count > args.len() - 2 {
            return Err("ERR Number of keys can't be greater than number of args".into());
        }
        let user = view.user.clone();
        let script =
            if by_hash { Script::find(&user, &args[0])? } else { self.load(&user, &args[0]).await? };
        let args = args[2..].to_vec();
        let placeholder = View::new(&user, &view.peer, view.database);
        let host = Host::new(mem::replace(view, placeholder), may_write && script.may_write);
        let run = move |interpreter: &mut Interpreter| {
            interpreter.run(&script, args.split_at(key_count), host, kills_before)
        };
        let (returned, outcome) = self.on_thread(&user, run).await?;
        *view = returned;
        outcome
    }

    async fn manage(&self, user: &User, args: &[Bytes]) -> Outcome {
        match (keyword(&args[0]).as_str(), &args[1..]) {
            ("load", [text]) => Ok(Reply::bulk(self.load(user, text).await?.hash)),
            ("show", [hash]) => Ok(Reply::Bulk(Script::find(user, hash)?.text)),
            ("exists", hashes @ [_, ..]) => Ok(Reply::Array(
                hashes.iter().map(|hash| Reply::count(Script::find(user, hash).is_ok())).collect(),
            )),
            ("flush", mode) => {
                check_flush_mode(mode)?;
                self.idle.lock().clear();
                user.scripts.lock().clear()?;
                Ok(Reply::ok())
            }
            ("kill", []) if self.kill_switch.kill() => Ok(Reply::ok()),
            ("kill", []) => Err("NOTBUSY No scripts in execution right now.".into()),
            _ => Err(unknown_subcommand("SCRIPT", &args[0]).into()),
        }
    }

    /// Adds a script to the cache, if it compiles.
    async fn load(&self, user: &User, text: &Bytes) -> Result<Script, Stop> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err("ERR a script has at most 1 MiB".into());
        }
        let script = Script::parse(sha1_hex(text), text.clone())?;
        if user.scripts.lock().get(&script.hash).is_none() {
            let copy = script.clone();
            self.on_thread(user, move |interpreter| interpreter.compile(&copy).map(drop)).await??;
            user.scripts.lock().insert(script.hash.clone(), text.clone())?;
        }
        Ok(script)
    }

    /// Runs `work` on one of the gateway's threads for scripts, so that it delays no other command.
    async fn on_thread<T: Send + 'static>(
        &self,
        user: &User,
        work: impl FnOnce(&mut Interpreter) -> T + Send + 'static,
    ) -> Result<T, Abort> {
        let permit = user.gateway.script_threads.clone().acquire_owned().await;
        let idle = self.idle.clone();
        let kill_switch = self.kill_switch.clone();
        let memory = user.gateway.budget.reserve();
        let thread = tokio::task::spawn_blocking(move || -> mlua::Result<T> {
            let _permit = permit;
            let used = idle.lock().pop();
            let mut interpreter = used.map_or_else(|| Interpreter::new(kill_switch, memory), Ok)?;
            let result = work(&mut interpreter);
            if interpreter.prepare_for_reuse() {
                idle.lock().push(interpreter);
            }
            Ok(result)
        });
        let result = thread.await.unwrap_or_else(|panic| Err(mlua::Error::runtime(panic)));
        result.map_err(|error| Abort::refused(&format!("ERR the interpreter failed: {error}")))
    }
}

#[derive(Clone)]
struct Script {
    hash: String,
    text: Bytes,
    /// The text without a byte order mark and a shebang.
    code: Bytes,
    may_write: bool,
}

impl Script {
    fn find(user: &User, hash: &[u8]) -> Result<Script, Stop> {
        let hash = keyword(hash);
        let text = user.scripts.lock().get(&hash).ok_or(NO_SCRIPT)?;
        Script::parse(hash, text)
    }

    fn parse(hash: String, text: Bytes) -> Result<Script, Stop> {
        let mut code = text.slice_ref(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text));
        let mut may_write = true;
        if code.starts_with(b"#!") {
            let end = memchr::memchr(b'\n', &code).ok_or("ERR Invalid script shebang")?;
            may_write = shebang_allows_writes(&quote(code.split_to(end).trim_ascii_end()))?;
        }
        Ok(Script { hash, text, code, may_write })
    }
}

fn shebang_allows_writes(line: &str) -> Result<bool, String> {
    let mut words = line.split_whitespace();
    if words.next() != Some("#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {line}"));
    }
    let mut may_write = true;
    for option in words {
        let flags =
            option.strip_prefix("flags=").ok_or(format!("ERR Unknown lua shebang option: {option}"))?;
        for flag in flags.split(',') {
            match flag {
                "no-writes" => may_write = false,
                "" | "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(may_write)
}

fn sha1_hex(bytes: &[u8]) -> String {
    cmdline::output::hex(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref())
}
