//! The interface of a model, and its adapter to the model checker.

use std::fmt;
use std::hash::Hash;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use stateright::{Expectation, Model, Property};

use crate::steps::Checked;

/// A model: shipped code, and everything that may happen to it within bounds.
pub trait World: Send + Sync + Sized + 'static {
    /// The bounds that keep the model finite.
    type Bounds: Clone;
    /// A state. `Debug` prints it as lines for people: a trace consists of the lines that change.
    type State: Clone + PartialEq + Hash + fmt::Debug + Send + Sync;
    /// An action of the model.
    type Action: Clone + PartialEq + fmt::Debug + Send + Sync;

    /// The model within these bounds.
    fn new(bounds: Self::Bounds) -> Self;

    /// The first state.
    fn start(&self) -> Self::State;

    /// The actions that lead to the first state, each with the state before it.
    fn opening(&self) -> Vec<(Self::State, Self::Action)> {
        Vec::new()
    }

    /// All actions that are possible in a state.
    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>);

    /// The state after an action; `None` if the action changes nothing or leaves the bounds.
    ///
    /// # Errors
    /// A rule that the step itself breaks.
    fn after(&self, state: &Self::State, action: &Self::Action) -> Checked<Option<Self::State>>;

    /// Whether everything ends as it should if nothing is lost from here on. Traces include the error.
    ///
    /// # Errors
    /// A description of the event that never happens.
    fn completes(&self, _state: &Self::State) -> Checked<()> {
        Ok(())
    }

    /// The details of a violation in this state, if the name of its property isn't enough. Traces include them.
    fn explain(&self, _state: &Self::State) -> Option<String> {
        None
    }

    /// Describes an action in one line.
    fn describe(&self, action: &Self::Action) -> String;

    /// The properties that must hold in every state, and those that must be reachable: without the latter, a
    /// model in which nothing happens would pass.
    fn properties(&self) -> Vec<Property<Search<Self>>>;

    /// Number of different steps of the shipped code taken.
    fn steps_taken(&self) -> usize;
}

/// A sequence of actions of a model, from its [opening](World::opening) on.
pub struct Run<W: World> {
    /// The actions, each with the state before it.
    pub steps: Vec<(W::State, W::Action)>,
    /// The last state. If the last action fails, this is the state before it.
    pub end: W::State,
}

/// A state that a search reached.
#[derive(Clone, PartialEq, Hash)]
pub struct Reached<S> {
    state: S,
    /// The rule that the step after `state` breaks. Nothing happens after that.
    pub fault: Option<Arc<str>>,
}

impl<S> Reached<S> {
    /// A state without a fault.
    pub(crate) fn new(state: S) -> Reached<S> {
        Reached { state, fault: None }
    }

    /// Whether the step after this state violates the property with this id. Like assertions, faults begin
    /// with the id.
    pub fn violates(&self, property: &str) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.starts_with(property))
    }
}

impl<S> Deref for Reached<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: fmt::Debug> fmt::Debug for Reached<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.state)?;
        self.fault.as_ref().map_or(Ok(()), |fault| write!(f, "\n!! {fault}"))
    }
}

/// A property that fails when [`Search::stop`] is set. The checker has no other way to end a search from outside.
pub(crate) const RUNNING: &str = "the search isn't stopped";

/// One search of a model.
pub struct Search<W: World> {
    /// The model.
    pub world: Arc<W>,
    properties: Vec<Property<Search<W>>>,
    /// Whether each property is decided. `None` in the browser, where each state is checked by itself.
    decided: Option<Vec<AtomicBool>>,
    /// Set to end the search early.
    pub stop: AtomicBool,
}

impl<W: World> Deref for Search<W> {
    type Target = W;

    fn deref(&self) -> &W {
        &self.world
    }
}

impl<W: World> Search<W> {
    /// A search of all states, or a walk in the browser.
    pub fn new(world: Arc<W>, by_hand: bool) -> Search<W> {
        let properties = world.properties();
        let decided = (!by_hand).then(|| properties.iter().map(|_| AtomicBool::default()).collect());
        Search { world, properties, decided, stop: AtomicBool::default() }
    }

    /// Takes these actions from the first state on, and skips those that change nothing. Returns the trace, the run, and
    /// its last state with the fault.
    pub(crate) fn replay(&self, actions: Vec<W::Action>) -> (Vec<String>, Run<W>, Reached<W::State>) {
        let mut lines = Vec::new();
        let mut steps = self.opening();
        let mut state = Reached::new(self.start());
        for action in actions {
            let Some(next) = self.next_state(&state, action.clone()) else { continue };
            lines.extend(self.trace(&state, &action));
            steps.push((state.state, action));
            state = next;
        }
        (lines, Run { steps, end: state.state.clone() }, state)
    }

    /// The lines of an action: what happens, and what changes.
    pub fn trace(&self, state: &Reached<W::State>, action: &W::Action) -> Vec<String> {
        let mut lines = vec![self.describe(action)];
        let Some(next) = self.next_state(state, action.clone()) else { return lines };
        let before = format!("{state:?}");
        let after = format!("{next:?}");
        let changed = after.lines().filter(|line| !before.lines().any(|old| old == *line));
        lines.extend(changed.map(|line| format!("  {line}")));
        if next.fault.is_none() {
            lines.extend(self.explain(&next).map(|details| format!("  !! {details}")));
            lines
                .extend(self.completes(&next).err().map(|reason| format!("  !! doesn't complete: {reason}")));
        }
        lines
    }
}

/// A model that evaluates its properties by their index.
pub(crate) trait Conditions: Model {
    /// The condition of a property in a state.
    fn condition(&self, index: usize, state: &Self::State) -> bool;

    /// Makes the property with this index. The checker takes only function pointers, so each index has a function.
    fn indexed_property(index: usize, name: &'static str, expectation: Expectation) -> Property<Self> {
        macro_rules! functions {
            ($($n:literal)*) => {
                match index {
                    $($n => condition::<Self, $n>,)*
                    _ => panic!("there are more properties than conditions"),
                }
            };
        }
        let condition = functions![0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23];
        Property { expectation, name, condition }
    }
}

fn condition<M: Conditions, const N: usize>(model: &M, state: &M::State) -> bool {
    model.condition(N, state)
}

impl<W: World> Conditions for Search<W> {
    /// Only the first state counts that decides a property: breadth first, this is one with a shortest path.
    fn condition(&self, index: usize, state: &Self::State) -> bool {
        let Property { expectation, condition, .. } = &self.properties[index];
        let always = *expectation == Expectation::Always;
        let decides = || condition(self, state) != always;
        let is_first = match self.decided.as_ref().map(|all| &all[index]) {
            Some(decided) => {
                !decided.load(Ordering::Relaxed) && decides() && !decided.swap(true, Ordering::Relaxed)
            }
            None => decides(),
        };
        is_first != always
    }
}

impl<W: World> Model for Search<W> {
    type State = Reached<W::State>;
    type Action = W::Action;

    fn init_states(&self) -> Vec<Self::State> {
        vec![Reached::new(self.start())]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        if state.fault.is_none() {
            self.world.actions(state, actions);
        }
    }

    fn next_state(&self, last: &Self::State, action: Self::Action) -> Option<Self::State> {
        match self.after(last, &action) {
            Ok(next) => next.filter(|next| *next != last.state).map(Reached::new),
            Err(fault) => Some(Reached { state: last.state.clone(), fault: Some(fault) }),
        }
    }

    fn format_action(&self, action: &Self::Action) -> String {
        self.describe(action)
    }

    fn format_step(&self, last: &Self::State, action: Self::Action) -> Option<String> {
        let lines = self.trace(last, &action);
        self.next_state(last, action).map(|next| format!("{}\n\n{next:?}", lines.join("\n")))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = Vec::new();
        for Property { expectation, name, .. } in &self.properties {
            all.push(Self::indexed_property(all.len(), name, expectation.clone()));
        }
        if self.decided.is_some() {
            all.push(Property::always(RUNNING, |search: &Self, _| !search.stop.load(Ordering::Relaxed)));
        }
        all
    }
}
