//! Visits every state of a model.

use model::check::{self, Options};
use model::search::World;

/// Checks that all properties hold, and that the search reaches each expected situation.
pub(crate) fn exhaust<W: World>(bounds: &W::Bounds) {
    let options = Options::new(2);
    let outcome = check::run::<W>(bounds, options);
    let shown = outcome.counterexample.clone().unwrap_or_default().join("\n");
    assert_eq!(outcome.failed(), None, "{shown}");
    assert!(outcome.exhausted);
}
