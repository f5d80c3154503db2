//! Records panics during a run, such as failed assertions in the shipped code. A panic only ends its task, so
//! the node would just be silent.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Once;

use paxos::invariants::Violation;

use super::replay;

/// The ids of the properties. Assertions begin their messages with an id and a colon.
const PROPERTIES: [&str; 15] =
    ["P10", "P11", "P12", "P13", "P14", "P0", "P1", "P2", "P3", "P4", "P5", "P6", "P7", "P8", "P9"];

struct Noting {
    seed: u64,
    messages: Vec<String>,
}

thread_local! {
    /// Set while this thread runs a plan.
    static NOTING: RefCell<Option<Noting>> = const { RefCell::new(None) };
}

/// Records panics on threads that run a plan from now on. In builds in which a panic ends the process, it
/// prints the seed and exits with the code for a violation.
pub fn note() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let noted = NOTING.with_borrow_mut(|noting| match noting {
                Some(noting) => {
                    noting.messages.push(in_a_line(info));
                    Some(noting.seed)
                }
                None => None,
            });
            match noted {
                None => before(info),
                Some(seed) if cfg!(panic = "abort") => {
                    eprintln!("seed {seed}: {info}\nreplay: {}", replay(&seed.to_string()));
                    std::process::exit(1);
                }
                Some(_) => {}
            }
        }));
    });
}

/// Returns the message and the location of a panic.
fn in_a_line(info: &PanicHookInfo<'_>) -> String {
    let message: Vec<&str> = info.payload_as_str().unwrap_or("no words").lines().map(str::trim).collect();
    let place = info.location().map(|place| format!(", at {place}")).unwrap_or_default();
    message.join(" ") + &place
}

/// Calls `run`. Returns its result, unless it panicked, and all panics on this thread.
pub(super) fn during<T>(seed: u64, run: impl FnOnce() -> T) -> (Option<T>, Vec<Violation>) {
    note();
    NOTING.set(Some(Noting { seed, messages: Vec::new() }));
    let returned = panic::catch_unwind(AssertUnwindSafe(run)).ok();
    let messages = NOTING.take().map(|noting| noting.messages).unwrap_or_default();
    (returned, messages.iter().map(|message| violation(message)).collect())
}

fn violation(message: &str) -> Violation {
    let named = |id: &&&str| message.contains(&format!("{id}: "));
    Violation {
        property: PROPERTIES.iter().find(named).copied().unwrap_or("panic"),
        detail: message.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_kept_by_the_property_that_it_names() {
        let (returned, found) = during(1, || {
            let _ended = panic::catch_unwind(|| panic!("P2: a vote below the promise"));
            let _ended = panic::catch_unwind(|| panic!("something else"));
            7
        });
        assert_eq!(returned, Some(7));
        assert_eq!(found.iter().map(|found| found.property).collect::<Vec<_>>(), ["P2", "panic"]);
        assert!(found[0].detail.starts_with("P2: a vote below the promise, at "), "{}", found[0].detail);
        let (returned, found) = during(1, || -> u8 { panic!("P10: the run itself") });
        assert_eq!((returned, found[0].property), (None, "P10"));
    }
}
