//! Visits every state of a model.

use model::check::Options;
use model::kind::Kind;

/// Checks that all properties hold, and that the search reaches each expected situation.
pub(crate) fn exhaust<B: Clone>(kind: fn(B) -> Kind, bounds: &B) {
    let options = Options::new(2);
    let outcome = kind(bounds.clone()).check(options);
    let shown = outcome.counterexample.clone().unwrap_or_default().join("\n");
    assert_eq!(outcome.failed(), None, "{shown}");
    assert!(outcome.exhausted);
}
