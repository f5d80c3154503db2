//! Searches for a run that breaks a property.

use model::check::{Options, Verdict};
use model::kind::Kind;

/// Searches until the property is violated. Returns the run that breaks it, as trace lines.
pub(crate) fn found<B: Clone>(kind: fn(B) -> Kind, bounds: &B, property: &'static str) -> String {
    let options = Options { sought: Some(property), ..Options::new(2) };
    let outcome = kind(bounds.clone()).check(options);
    assert_eq!(outcome.verdict(property), Some(Verdict::Violated), "{property} in {} states", outcome.states);
    let trace = outcome.counterexample.expect("a run that shows it").join("\n");
    println!("{property}: after {} states\n{trace}\n", outcome.states);
    trace
}
