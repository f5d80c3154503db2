//! Runs a search until it is complete or reaches a limit, and reports the result.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::coverage::Coverage;
use crate::search::{RUNNING, Run, Search, World};

/// Interval between two checks of the limits. The smallest searches take about this long.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum wait for the threads of a stopped search. A thread never ends if the shipped code has an endless loop.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// Options of a search.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// Maximum duration.
    pub budget: Duration,
    /// Number of threads.
    pub threads: usize,
    /// The property whose violation ends the search. If `None`, any violation does.
    pub sought: Option<&'static str>,
    /// Called many times a second with the number of states so far. Its result may stop the search.
    pub on_progress: &'a dyn Fn(usize) -> Option<Stop>,
}

impl Options<'_> {
    /// A search that ends at the first violation, or after an hour.
    pub fn new(threads: usize) -> Self {
        Options { budget: Duration::from_secs(3600), threads, sought: None, on_progress: &|_| None }
    }
}

/// The reason why a search was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Its time was up.
    Budget,
    /// It reached the memory limit.
    Memory,
    /// The process received a signal.
    Signal,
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
    /// The reason why the search was stopped, if it was.
    pub stop: Option<Stop>,
    /// The reason why the search had to start again with fewer reductions, if it had to.
    pub restart: Option<String>,
    /// The verdicts, in the order of the properties.
    pub verdicts: Vec<(&'static str, Verdict)>,
    /// A run that violates the first violated property, as trace lines.
    pub counterexample: Option<Vec<String>>,
    /// The messages that each role has received. Only the wide models record them.
    pub coverage: Option<Coverage>,
}

impl Outcome {
    /// The verdict of a property.
    pub fn verdict(&self, property: &str) -> Option<Verdict> {
        self.verdicts.iter().find(|(name, _)| *name == property).map(|(_, verdict)| *verdict)
    }

    /// The probability that two states had the same 64-bit fingerprint, so that the search skipped one of them.
    pub fn collision_probability(&self) -> f64 {
        let pairs = (self.states as f64).powi(2) / 2.0;
        pairs / 2.0_f64.powi(64)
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
    search_in(Arc::new(W::new(bounds.clone())), options)
}

/// Like [`search`], for a model that the caller still needs afterwards.
pub(crate) fn search_in<W: World>(world: Arc<W>, options: Options) -> (Outcome, Option<Violation<W>>) {
    let began = Instant::now();
    let until = match options.sought {
        Some(property) => HasDiscoveries::AnyOf([property, RUNNING].into()),
        None => HasDiscoveries::AnyFailures,
    };
    let mut checker =
        Search::new(world, false).checker().threads(options.threads).finish_when(until).spawn_bfs();
    let stop = supervise(checker.handles(), &checker, options);
    let search = checker.model();
    let discoveries = checker.discoveries();
    let verdicts: Vec<_> = search
        .world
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
        exhausted: stop.is_none() && violated.count() == 0,
        stop,
        restart: None,
        verdicts,
        counterexample,
        coverage: None,
    };
    (outcome, violation)
}

/// Waits for the threads of a search, and stops them at a limit.
fn supervise<W: World>(
    threads: Vec<JoinHandle<()>>,
    checker: &impl Checker<Search<W>>,
    options: Options,
) -> Option<Stop> {
    let is_running = || !threads.iter().all(JoinHandle::is_finished);
    let began = Instant::now();
    let mut stop = None;
    while stop.is_none() && is_running() {
        let over_budget = (began.elapsed() > options.budget).then_some(Stop::Budget);
        stop = (options.on_progress)(checker.unique_state_count()).or(over_budget);
        std::thread::sleep(POLL_INTERVAL);
    }
    checker.model().stop.store(true, Ordering::Relaxed);
    let stopped = Instant::now();
    while is_running() && stopped.elapsed() < STOP_GRACE {
        std::thread::sleep(POLL_INTERVAL);
    }
    for thread in threads.into_iter().filter(JoinHandle::is_finished) {
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    }
    stop
}
