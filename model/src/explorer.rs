//! Shows a model in the browser. The types of the model are erased, so that Stateright's web server and its checker are
//! compiled once, and not for each kind of model.

use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use stateright::{Model, Property};

use crate::hashed::hash_of;
use crate::search::{Conditions, Reached, Search, World};

/// Shows a model in the browser, until the process ends.
pub(crate) fn explore<W: World>(bounds: &W::Bounds, address: SocketAddr) {
    let search = Search::new(Arc::new(W::new(bounds.clone())), true);
    drop(Explorer(Box::new(search)).checker().serve(address));
}

/// Any model.
struct Explorer(Box<dyn ErasedModel>);

impl Model for Explorer {
    type State = Erased;
    type Action = Erased;

    fn init_states(&self) -> Vec<Erased> {
        self.0.init_states()
    }

    fn actions(&self, state: &Erased, actions: &mut Vec<Erased>) {
        self.0.actions(state, actions);
    }

    fn next_state(&self, last: &Erased, action: Erased) -> Option<Erased> {
        self.0.next_state(last, &action)
    }

    fn format_action(&self, action: &Erased) -> String {
        self.0.format_action(action)
    }

    fn format_step(&self, last: &Erased, action: Erased) -> Option<String> {
        self.0.format_step(last, &action)
    }

    fn properties(&self) -> Vec<Property<Explorer>> {
        self.0.properties()
    }
}

impl Conditions for Explorer {
    fn condition(&self, index: usize, state: &Erased) -> bool {
        self.0.condition(index, state)
    }
}

/// The methods of [`Model`] and [`Conditions`], for a trait object.
trait ErasedModel: Send + Sync {
    fn init_states(&self) -> Vec<Erased>;
    fn actions(&self, state: &Erased, actions: &mut Vec<Erased>);
    fn next_state(&self, last: &Erased, action: &Erased) -> Option<Erased>;
    fn format_action(&self, action: &Erased) -> String;
    fn format_step(&self, last: &Erased, action: &Erased) -> Option<String>;
    fn properties(&self) -> Vec<Property<Explorer>>;
    fn condition(&self, index: usize, state: &Erased) -> bool;
}

impl<W: World> ErasedModel for Search<W> {
    fn init_states(&self) -> Vec<Erased> {
        vec![Erased::state(Reached::new(self.start()))]
    }

    fn actions(&self, state: &Erased, actions: &mut Vec<Erased>) {
        let mut typed = Vec::new();
        Model::actions(self, state.get(), &mut typed);
        for action in typed {
            // Actions don't implement `Hash`.
            actions.push(Erased { hash: hash_of(&format!("{action:?}")), value: Arc::new(action) });
        }
    }

    fn next_state(&self, last: &Erased, action: &Erased) -> Option<Erased> {
        Model::next_state(self, last.get(), W::Action::clone(action.get())).map(Erased::state)
    }

    fn format_action(&self, action: &Erased) -> String {
        Model::format_action(self, action.get())
    }

    fn format_step(&self, last: &Erased, action: &Erased) -> Option<String> {
        Model::format_step(self, last.get(), W::Action::clone(action.get()))
    }

    fn properties(&self) -> Vec<Property<Explorer>> {
        let mut all = Vec::new();
        for Property { expectation, name, .. } in &self.world.properties() {
            all.push(Explorer::indexed_property(all.len(), name, expectation.clone()));
        }
        all
    }

    fn condition(&self, index: usize, state: &Erased) -> bool {
        Conditions::condition(self, index, state.get())
    }
}

/// A state or an action of any model. Values with the same hash count as equal.
#[derive(Clone)]
struct Erased {
    hash: u64,
    value: Arc<dyn Value>,
}

trait Value: Any + fmt::Debug + Send + Sync {}

impl<T: Any + fmt::Debug + Send + Sync> Value for T {}

impl Erased {
    fn state(state: impl Value + Hash) -> Erased {
        Erased { hash: hash_of(&state), value: Arc::new(state) }
    }

    fn get<T: Any>(&self) -> &T {
        let value: &dyn Any = &*self.value;
        value.downcast_ref().expect("a model gets only its own states and actions")
    }
}

impl PartialEq for Erased {
    fn eq(&self, other: &Erased) -> bool {
        self.hash == other.hash
    }
}

impl Hash for Erased {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl fmt::Debug for Erased {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}
