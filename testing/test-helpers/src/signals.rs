//! Lets tests send signals to `kvctl` even if the test run ignores them.
//!
//! A run under `nohup`, or in the background of a script, ignores some signals. Its children inherit that, and `kvctl`
//! keeps it. A handler isn't inherited, so this process catches those signals instead, and drops them.

use std::sync::Once;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Gives SIGHUP, SIGINT, SIGQUIT and SIGTSTP their default action in all later child processes. Needs Linux.
pub fn restore_for_children() {
    static ONCE: Once = Once::new();
    // A runtime can't be dropped on a thread of another one.
    ONCE.call_once(|| std::thread::spawn(catch_ignored).join().expect("signals can be caught"));
}

fn catch_ignored() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_io().build().expect("a runtime starts");
    let _inside = runtime.enter();
    let numbers = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TSTP].map(Signal::as_raw);
    for number in numbers.into_iter().filter(|number| mask.unwrap_or(0) & (1 << (number - 1)) != 0) {
        // The handler stays when its receiver is dropped.
        drop(signal(SignalKind::from_raw(number)).expect("the signal can be caught"));
    }
}
