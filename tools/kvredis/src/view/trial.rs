//! One run of a command, which may find that the view lacks a key or a page.
//!
//! The command then runs again, so nothing of the first run may remain. A trial undoes its writes unless it is complete.

use super::changes::Savepoint;
use super::{Stop, View};

pub(crate) struct Trial<'a> {
    pub(crate) view: &'a mut View,
    /// `None` once the writes are kept.
    savepoint: Option<Savepoint>,
}

impl<'a> Trial<'a> {
    pub(crate) fn begin(view: &'a mut View) -> Trial<'a> {
        Trial { savepoint: Some(view.changes.savepoint()), view }
    }

    /// Keeps the writes if the command had all that it needs. A result without all pages is wrong, even an error.
    pub(crate) fn end<T>(mut self, outcome: Result<T, Stop>) -> Result<T, Stop> {
        let outcome = self.view.require_pages().and(outcome);
        if let Some(savepoint) = self.savepoint.take_if(|_| matches!(outcome, Ok(_) | Err(Stop::Error(_)))) {
            self.view.changes.keep(savepoint);
        }
        outcome
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if let Some(savepoint) = self.savepoint.take() {
            self.view.changes.undo(savepoint);
        }
    }
}
