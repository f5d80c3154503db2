//! Steps of the shipped code, each taken once. A step that breaks an assertion leads to a state that breaks a
//! property, hence to a counterexample.
//!
//! Where panics unwind, the panic is caught. The release build aborts on a panic: there the panic hook
//! records the step and puts the thread to sleep forever. The search then starts again, and finds that step
//! in the record.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use crate::hashed::hash_of;
use crate::memo::Memo;

/// Interval between checks of a running thread for panics and against its time limit.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A result, or what is wrong with the step that should have led to it.
pub type Checked<T> = Result<T, Arc<str>>;

/// Steps of one kind.
#[derive(Debug)]
pub struct Steps<T> {
    taken: Memo<Checked<T>>,
    panics: Arc<Panics>,
}

impl<T: Clone> Steps<T> {
    /// No step taken; only those in `panics` are known.
    pub fn new(panics: &Arc<Panics>) -> Steps<T> {
        Steps { taken: Memo::default(), panics: panics.clone() }
    }

    /// Takes a step, unless it was taken before. `name` identifies the state and what happens to it.
    ///
    /// # Errors
    /// The error that the step returns, or the text of the assertion that it breaks.
    pub fn take(&self, name: &impl Hash, step: impl FnOnce() -> Checked<T>) -> Checked<T> {
        let hash = hash_of(name);
        self.taken.get_or(hash, || self.panics.guard(hash, step))
    }

    /// Number of different steps taken.
    pub fn count(&self) -> usize {
        self.taken.count()
    }
}

/// Steps that broke an assertion, and its text.
#[derive(Debug, Default)]
pub struct Panics(Mutex<HashMap<u64, Arc<str>>>);

impl Panics {
    fn guard<T>(self: &Arc<Panics>, step: u64, take: impl FnOnce() -> Checked<T>) -> Checked<T> {
        if let Some(assertion) = self.open().get(&step) {
            return Err(assertion.clone());
        }
        STEPPING.set(Some((step, self.clone())));
        let result = caught(take);
        STEPPING.set(None);
        result.unwrap_or_else(|Panicked| Err(self.open().get(&step).cloned().unwrap_or_default()))
    }

    /// Number of steps that broke an assertion.
    pub fn count(&self) -> usize {
        self.open().len()
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, Arc<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

thread_local! {
    static STEPPING: RefCell<Option<(u64, Arc<Panics>)>> = const { RefCell::new(None) };
}

/// The panic hook has recorded the panic.
struct Panicked;

#[cfg(panic = "unwind")]
fn caught<T>(step: impl FnOnce() -> T) -> Result<T, Panicked> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(step)).map_err(|_| Panicked)
}

#[cfg(not(panic = "unwind"))]
fn caught<T>(step: impl FnOnce() -> T) -> Result<T, Panicked> {
    Ok(step())
}

/// Returns the result of work that takes [`Steps`], also where a panic puts its thread to sleep. Then the work
/// starts again.
pub(crate) fn despite_panics<T: Send + 'static>(
    work: impl Fn(&Arc<Panics>) -> T + Send + Sync + 'static,
) -> T {
    record_panics();
    let (work, panics) = (Arc::new(work), Arc::<Panics>::default());
    loop {
        let recorded = panics.count();
        let (work, known) = (work.clone(), panics.clone());
        let thread = std::thread::spawn(move || work(&known));
        while cfg!(not(panic = "unwind")) && !thread.is_finished() && panics.count() == recorded {
            std::thread::sleep(POLL_INTERVAL);
        }
        if cfg!(panic = "unwind") || thread.is_finished() {
            return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
    }
}

/// From now on, a panic in a step is recorded instead of ending the process.
pub fn record_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let others = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let Some((step, panics)) = STEPPING.take() else {
                others(info);
                return;
            };
            let message = info.payload_as_str().unwrap_or("an assertion");
            let line: Vec<&str> = message.split_whitespace().collect();
            panics.open().insert(step, line.join(" ").into());
            while cfg!(not(panic = "unwind")) {
                std::thread::park();
            }
        }));
    });
}
