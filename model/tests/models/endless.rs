//! A search keeps its budget, even if the code under test never returns.

use std::time::Duration;

use model::check::{self, Options, Stop};
use model::search::{Search, World};
use model::steps::Checked;
use stateright::Property;

/// A model whose only step never ends.
struct Endless;

impl World for Endless {
    type Bounds = ();
    type State = ();
    type Action = ();

    fn new((): ()) -> Endless {
        Endless
    }

    fn start(&self) {}

    fn actions(&self, (): &(), actions: &mut Vec<()>) {
        actions.push(());
    }

    fn after(&self, (): &(), (): &()) -> Checked<Option<()>> {
        loop {
            std::thread::park();
        }
    }

    fn describe(&self, (): &()) -> String {
        String::new()
    }

    fn properties(&self) -> Vec<Property<Search<Endless>>> {
        vec![Property::always("true", |_, _| true)]
    }

    fn steps_taken(&self) -> usize {
        0
    }
}

#[test]
#[ignore = "slow: waits ten seconds for the thread"]
fn a_step_that_never_ends_leaves_the_search_undecided() {
    let outcome = check::run::<Endless>(&(), Options { budget: Duration::ZERO, ..Options::new(2) });
    assert_eq!(outcome.stop, Some(Stop::Budget));
    assert!(!outcome.exhausted);
}
