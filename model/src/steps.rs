//! Steps of the shipped code, each taken once. A step that breaks an assertion leads to a state that breaks a
//! property, hence to a counterexample.

use std::cell::Cell;
use std::hash::Hash;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Once};

use crate::hashed::hash_of;
use crate::memo::Memo;

/// A result, or what is wrong with the step that should have led to it.
pub type Checked<T> = Result<T, Arc<str>>;

/// Steps of one kind.
#[derive(Debug)]
pub struct Steps<T>(Memo<Checked<T>>);

impl<T> Default for Steps<T> {
    fn default() -> Self {
        Steps(Memo::default())
    }
}

impl<T: Clone> Steps<T> {
    /// Takes a step, unless it was taken before. `name` identifies the state and what happens to it.
    ///
    /// # Errors
    /// The error that the step returns, or the text of the assertion that it breaks.
    pub fn take(&self, name: &impl Hash, step: impl FnOnce() -> Checked<T>) -> Checked<T> {
        self.0.get_or(hash_of(name), || catch_panic(step)?)
    }

    /// Number of different steps taken.
    pub fn count(&self) -> usize {
        self.0.count()
    }
}

thread_local! {
    /// Whether this thread is within [`catch_panic`].
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Runs shipped code. If it panics, returns the message on one line, and prints nothing.
pub(crate) fn catch_panic<T>(step: impl FnOnce() -> T) -> Checked<T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_CATCHING.get() || cfg!(panic = "abort") {
                print(info);
            }
        }));
    });
    let was_catching = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(step));
    IS_CATCHING.set(was_catching);
    result.map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("an assertion");
        message.split_whitespace().collect::<Vec<_>>().join(" ").into()
    })
}
