//! Searches for a run that breaks a property.

use model::check::{self, Options, Verdict};
use model::search::World;

/// Searches until the property is violated. Returns the run that breaks it, as trace lines.
pub(crate) fn found<W: World>(bounds: &W::Bounds, property: &'static str) -> String {
    let options = Options { sought: Some(property), ..Options::new(2) };
    let outcome = check::run::<W>(bounds, options);
    assert_eq!(outcome.verdict(property), Some(Verdict::Violated), "{property} in {} states", outcome.states);
    let trace = outcome.counterexample.expect("a run that shows it").join("\n");
    println!("{property}: after {} states\n{trace}\n", outcome.states);
    trace
}
