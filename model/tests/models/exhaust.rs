//! Visits every state of a model.

use std::time::Duration;

use model::check::{self, Options};
use model::search::World;

/// Checks that a model has exactly this number of states, that all properties hold, and that what should be
/// possible is.
pub(crate) fn exhaust<W: World>(bounds: &W::Bounds, states: usize) {
    let options = Options { budget: Duration::from_secs(600), threads: 2, sought: None };
    let outcome = check::run::<W>(bounds, options);
    let shown = outcome.counterexample.clone().unwrap_or_default().join("\n");
    assert_eq!(outcome.failed(), None, "{shown}");
    assert!(outcome.exhausted);
    assert_eq!(outcome.states, states);
}
