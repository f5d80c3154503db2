//! Ends a copy cleanly at the first signal, and at once at the second.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use cmdline::failure::Exit;
use cmdline::output;
use tokio::signal::unix::{SignalKind, signal};

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Starts a thread that waits for SIGINT and SIGTERM.
pub(super) fn listen() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    drop(context);
    let wait = async move {
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            if IS_INTERRUPTED.swap(true, Relaxed) {
                std::process::exit(Exit::Interrupted as i32);
            }
            output::message("stopping after the current keys; press Ctrl-C again to stop at once");
        }
    };
    std::thread::Builder::new().spawn(move || runtime.block_on(wait)).map(drop)
}

pub(super) fn has_happened() -> bool {
    IS_INTERRUPTED.load(Relaxed)
}
