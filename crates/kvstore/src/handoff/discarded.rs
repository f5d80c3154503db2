//! Dropped values that may take long to free. Freeing a copy of a million keys takes tens of milliseconds, so
//! such values wait here until the caller of the state machine frees them on another thread. They aren't part
//! of the state: equality ignores them, and a clone has none.

use std::fmt;

/// Maximum number of waiting values. If there are more, the oldest is freed immediately.
const WAITING_MAX: usize = 64;

type Discardable = Box<dyn Send + Sync>;

/// The waiting values, oldest first.
#[derive(Default)]
pub(crate) struct Discarded(Vec<Discardable>);

impl Discarded {
    /// Keeps a value until it is taken.
    pub(crate) fn put(&mut self, thing: Option<impl Send + Sync + 'static>) {
        let Some(thing) = thing else { return };
        if self.0.len() >= WAITING_MAX {
            self.0.remove(0);
        }
        self.0.push(Box::new(thing));
    }

    /// Takes all waiting values.
    pub(crate) fn take(&mut self) -> Option<Box<dyn Send>> {
        if self.0.is_empty() { None } else { Some(Box::new(std::mem::take(&mut self.0))) }
    }
}

impl Clone for Discarded {
    fn clone(&self) -> Discarded {
        Discarded::default()
    }
}

impl PartialEq for Discarded {
    fn eq(&self, _other: &Discarded) -> bool {
        true
    }
}

impl Eq for Discarded {}

impl fmt::Debug for Discarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} discarded", self.0.len())
    }
}
