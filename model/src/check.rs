//! Runs a search until it is complete or its time is up, and reports the result.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::search::{Run, Search, World};
use crate::steps::{POLL_INTERVAL, Panics, record_panics};

/// Options of a search.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Maximum duration.
    pub budget: Duration,
    /// Number of threads.
    pub threads: usize,
    /// The property whose violation ends the search. If `None`, any violation does.
    pub sought: Option<&'static str>,
}

/// The result for one property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It holds in every state visited.
    Holds,
    /// It must be possible, and a state shows it.
    Possible,
    /// It doesn't hold in some state.
    Violated,
    /// It must be possible, and no state shows it.
    NotSeen,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Number of different states visited.
    pub states: usize,
    /// Number of states generated, including repetitions.
    pub generated: usize,
    /// Length of the longest path on which a state was first reached.
    pub depth: usize,
    /// Number of different steps of the shipped code taken.
    pub steps: usize,
    /// Duration of the search.
    pub time: Duration,
    /// Whether all states were visited.
    pub exhausted: bool,
    /// The verdicts, in the order of the properties.
    pub verdicts: Vec<(&'static str, Verdict)>,
    /// A run that violates the first violated property, as trace lines.
    pub counterexample: Option<Vec<String>>,
}

impl Outcome {
    /// The verdict of a property.
    pub fn verdict(&self, property: &str) -> Option<Verdict> {
        self.verdicts.iter().find(|(name, _)| *name == property).map(|(_, verdict)| *verdict)
    }

    /// The first property that failed.
    pub fn failed(&self) -> Option<&'static str> {
        let fails = |verdict| verdict == Verdict::Violated || (verdict == Verdict::NotSeen && self.exhausted);
        self.verdicts.iter().find(|(_, verdict)| fails(*verdict)).map(|(name, _)| *name)
    }
}

/// A violated property, and a run that violates it.
pub type Violation<W> = (&'static str, Run<W>);

/// Searches all states of a model.
pub fn run<W: World>(bounds: &W::Bounds, options: Options) -> Outcome {
    search::<W>(bounds, options).0
}

/// Like [`run`], but also returns the actions of the counterexample.
pub fn search<W: World>(bounds: &W::Bounds, options: Options) -> (Outcome, Option<Violation<W>>) {
    record_panics();
    let began = Instant::now();
    let panics = Arc::default();
    let mut threads = options.threads;
    loop {
        if let Some(outcome) = attempt::<W>(bounds, &panics, threads, options, began) {
            return outcome;
        }
        // A step broke an assertion and is recorded as such. One thread meets it again on a shortest path.
        threads = 1;
    }
}

/// Shows a model in the browser, until the process ends.
pub fn explore<W: World>(bounds: &W::Bounds, address: SocketAddr) {
    let world = W::new(bounds.clone(), &Arc::default());
    drop(Search::new(world, true).checker().serve(address));
}

/// One search; `None` if a step broke an assertion that wasn't recorded before.
fn attempt<W: World>(
    bounds: &W::Bounds,
    panics: &Arc<Panics>,
    threads: usize,
    options: Options,
    began: Instant,
) -> Option<(Outcome, Option<Violation<W>>)> {
    let recorded = panics.count();
    let until = match options.sought {
        Some(property) => HasDiscoveries::AllOf([property].into_iter().collect()),
        None => HasDiscoveries::AnyFailures,
    };
    let search = Search::new(W::new(bounds.clone(), panics), false);
    let mut checker = search.checker().threads(threads).finish_when(until).spawn_bfs();
    let handles = checker.handles();
    let search = checker.model();
    while !handles.iter().all(|handle| handle.is_finished()) {
        std::thread::sleep(POLL_INTERVAL);
        if cfg!(not(panic = "unwind")) && panics.count() > recorded {
            // The thread that did it sleeps forever; the others run out of work.
            search.stop.store(true, Ordering::Relaxed);
            return None;
        }
        if began.elapsed() > options.budget {
            search.stop.store(true, Ordering::Relaxed);
        }
    }
    for handle in handles {
        if let Err(panic) = handle.join() {
            std::panic::resume_unwind(panic);
        }
    }
    // The runs that decide properties are repeated below.
    let in_time = !search.stop.swap(false, Ordering::Relaxed);
    let discoveries = checker.discoveries();
    let verdicts: Vec<_> = search
        .properties()
        .iter()
        .map(|property| {
            let found = discoveries.contains_key(property.name);
            let verdict = match (&property.expectation, found) {
                (Expectation::Sometimes, true) => Verdict::Possible,
                (Expectation::Sometimes, false) => Verdict::NotSeen,
                (Expectation::Always | Expectation::Eventually, false) => Verdict::Holds,
                (Expectation::Always | Expectation::Eventually, true) => Verdict::Violated,
            };
            (property.name, verdict)
        })
        .collect();
    let violated =
        verdicts.iter().filter(|(_, verdict)| *verdict == Verdict::Violated).map(|(name, _)| *name);
    let shown = violated.clone().find(|name| options.sought.is_none_or(|sought| sought == *name));
    let shown = shown.and_then(|name| discoveries.get_key_value(name));
    let path = shown.map(|(_, path)| path.clone().into_vec()).unwrap_or_default();
    let acted = || path.iter().filter_map(|(state, action)| Some((state, action.as_ref()?)));
    let counterexample =
        shown.map(|_| acted().flat_map(|(state, action)| search.trace(state, action)).collect());
    let violation = shown.map(|(property, path)| {
        let mut steps = search.opening();
        steps.extend(acted().map(|(state, action)| (W::State::clone(state), action.clone())));
        (*property, Run { steps, end: W::State::clone(path.last_state()) })
    });
    let outcome = Outcome {
        states: checker.unique_state_count(),
        generated: checker.state_count(),
        depth: checker.max_depth().saturating_sub(1),
        steps: search.steps_taken(),
        time: began.elapsed(),
        exhausted: in_time && violated.count() == 0,
        verdicts,
        counterexample,
    };
    Some((outcome, violation))
}
