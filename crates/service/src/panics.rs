//! Names the command or query during which the user's code panics, also if panics abort the process.

use std::cell::RefCell;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::printable;

/// Maximum size of the quoted part of an input, in bytes.
const QUOTED_BYTES_MAX: usize = 500;
/// The next step after a panic that every start would repeat.
pub(crate) const RECOVERY: &str =
    "no data is lost: make the code handle this input, and start the new build on the same data directories";

/// Whether the node has the process to itself.
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

/// The user's function that a thread runs.
#[derive(Default)]
struct Activity {
    function: Option<&'static str>,
    input: Vec<u8>,
}

thread_local! {
    static ACTIVITY: RefCell<Activity> = RefCell::default();
}

/// Runs one of the user's functions. If it panics, returns a message that quotes its input.
pub fn guarded<T>(function: &'static str, input: &[u8], run: impl FnOnce() -> T) -> Result<T, String> {
    let input = &input[..input.len().min(QUOTED_BYTES_MAX)];
    ACTIVITY.with_borrow_mut(|activity| {
        activity.function = Some(function);
        input.clone_into(&mut activity.input);
    });
    let result = catch_unwind(AssertUnwindSafe(run));
    ACTIVITY.with_borrow_mut(|activity| activity.function = None);
    result.map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        describe(function, input, text)
    })
}

fn describe(function: &str, input: &[u8], panic: Option<&str>) -> String {
    printable(&format!(
        "{function} panicked on {}: {}",
        String::from_utf8_lossy(input),
        panic.unwrap_or("no message")
    ))
}

/// Stops a node that can't apply its log. It must neither vote nor save a state that lacks an entry (P5).
pub(crate) fn fatal(message: &str, hint: &str) -> ! {
    assert!(OWNS_PROCESS.load(Ordering::Relaxed), "{message}; {hint}");
    report(&format!("error: {}\nhint: {hint}", printable(message)));
    std::process::exit(1)
}

fn report(message: &str) {
    // If this fails, there is nowhere to report it.
    let _ = std::io::stderr().write_all(format!("{message}\n").as_bytes());
}

/// Makes [`fatal`] end the process, and keeps panics in [`guarded`] from the present hook, which aborts.
#[cfg(feature = "program")]
pub(crate) fn own_process() {
    OWNS_PROCESS.store(true, Ordering::Relaxed);
    let abort = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message =
            ACTIVITY.with_borrow(|it| Some(describe(it.function?, &it.input, panic.payload_as_str())));
        let Some(message) = message else { return abort(panic) };
        if let Some(location) = panic.location() {
            report(&format!("panic at {location}"));
        }
        if cfg!(panic = "abort") {
            fatal(&message, RECOVERY);
        }
    }));
}
