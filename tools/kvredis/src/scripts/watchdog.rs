//! Stops a script that has reached a limit. Once it has, every call and loop of the script fails, so `pcall` can't go on.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use mlua::Lua;
use rustix::time::{ClockId, clock_gettime};

use crate::extra_time::ExtraTime;
use crate::view::{Stop, View};

/// Lets `SCRIPT KILL` reach the running scripts of a user.
#[derive(Default)]
pub(super) struct KillSwitch {
    running: AtomicU64,
    kills: AtomicU64,
}

impl KillSwitch {
    /// Returns whether a script was running.
    pub(super) fn kill(&self) -> bool {
        let is_running = self.running.load(Relaxed) > 0;
        self.kills.fetch_add(is_running.into(), Relaxed);
        is_running
    }

    pub(super) fn kills(&self) -> u64 {
        self.kills.load(Relaxed)
    }
}

/// The limits of a running script. The interpreter holds them, so that [`check`] finds them.
pub(super) struct Watchdog {
    kill_switch: Arc<KillSwitch>,
    kills_before: u64,
    /// The thread's CPU time at which the script must end. CPU time means the same on a busy machine.
    cpu_time_end: Duration,
    /// The earliest moment at which the CPU time can run out. This clock is cheaper to read.
    next_check: Instant,
    /// From this moment on, the client no longer waits.
    deadline: Instant,
    /// The time that a script with much data gets beyond `cpu_time_end` and `deadline`.
    extra_time: ExtraTime,
    /// The reason why the script must end.
    pub(super) verdict: Option<Stop>,
}

impl Watchdog {
    pub(super) fn start(kill_switch: Arc<KillSwitch>, kills_before: u64, view: &View) -> Watchdog {
        let gateway = &view.user.gateway;
        let limit = gateway.script_time;
        kill_switch.running.fetch_add(1, Relaxed);
        Watchdog {
            kill_switch,
            kills_before,
            cpu_time_end: cpu_time() + limit,
            next_check: Instant::now() + limit,
            deadline: Instant::now() + gateway.reply_timeout,
            extra_time: view.extra_time.clone(),
            verdict: None,
        }
    }

    fn update(&mut self) {
        if self.kill_switch.kills() != self.kills_before {
            self.verdict
                .get_or_insert("ERR Script killed by user with SCRIPT KILL; it changed nothing".into());
        }
        let now = Instant::now();
        if now > self.deadline && now > self.deadline + self.extra_time.get() {
            self.verdict
                .get_or_insert("TRYAGAIN not executed: the script took longer than --reply-timeout".into());
        }
        if now < self.next_check {
            return;
        }
        if let Some(left) = (self.cpu_time_end + self.extra_time.get()).checked_sub(cpu_time()) {
            self.next_check = now + left;
        } else {
            self.verdict.get_or_insert(
                "ERR the script computed for longer than --script-time; it changed nothing".into(),
            );
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.kill_switch.running.fetch_sub(1, Relaxed);
    }
}

/// Fails if the script must end.
pub(super) fn check(lua: &Lua) -> mlua::Result<()> {
    let Some(mut watchdog) = lua.app_data_mut::<Watchdog>() else { return Ok(()) };
    watchdog.update();
    if watchdog.verdict.is_some() { Err(stopped()) } else { Ok(()) }
}

/// Ends the script. The first reason counts.
pub(super) fn stop(lua: &Lua, reason: Stop) -> mlua::Error {
    if let Some(mut watchdog) = lua.app_data_mut::<Watchdog>() {
        watchdog.verdict.get_or_insert(reason);
    }
    stopped()
}

pub(super) fn out_of_memory(lua: &Lua) -> mlua::Error {
    stop(lua, "ERR the script needed more than 64 MiB of memory; it changed nothing".into())
}

/// Returns the text of an error, without a traceback. A lack of memory ends the script.
pub(super) fn inspect(lua: &Lua, error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => inspect(lua, cause),
        mlua::Error::MemoryError(_) => out_of_memory(lua).to_string(),
        mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

fn stopped() -> mlua::Error {
    mlua::Error::runtime("the script was stopped")
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
