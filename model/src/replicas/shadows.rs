//! Compares models whose members change with the [specifications of members and learning](Shadow).
//!
//! A shadow is a history, and would multiply the states. So it isn't part of their hash: the search checks every
//! transition, but only with the history of the first path to its state.

use scripted::specification::members::Shadow;

use super::State;
use super::bounds::Bounds;
use super::node::{Event, Node, fault};
use crate::hashed::{Hashed, Shared, Unhashed, hash_of};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};

/// The shadow of a state. `None` if the model isn't compared.
pub type StateShadow = Unhashed<Option<Shared<Shadow<u8>>>>;

/// The shadows of a search, and the steps between them.
#[derive(Default)]
pub(crate) struct Shadows {
    all: Memo<Shared<Shadow<u8>>>,
    steps: Steps<Shared<Shadow<u8>>>,
}

impl Shadows {
    /// The shadow of a group before its first event.
    pub(super) fn first(bounds: &Bounds) -> StateShadow {
        let is_compared = bounds.changes.happen() && bounds.compares_recovery();
        Unhashed(is_compared.then(|| Hashed::new(Shadow::new(bounds.changes.first()))))
    }

    /// Follows an event at a node. `state` provides the dismissals.
    pub(crate) fn follow(
        &self,
        bounds: &Bounds,
        current: &mut StateShadow,
        state: &State,
        node: &Shared<Node>,
        event: &Event,
    ) -> Checked<()> {
        let Some(shadow) = &mut current.0 else { return Ok(()) };
        let share = |shadow| self.all.share(hash_of(&shadow), || shadow);
        let Event::Leave(membership) = event else {
            *shadow = self
                .steps
                .take(&(&*shadow, node, event), || node.follow(bounds, event, shadow).map(share))?;
            return Ok(());
        };
        // The event doesn't say which of these leaders has dismissed the node, so each of them must be allowed.
        let mut after = shadow.value.clone();
        for (ballot, members) in state.nodes.iter().flat_map(|leader| &leader.dismissals) {
            if members == membership && node.replica.leave(*ballot).is_ok() {
                after.leave(node.replica.node(), *ballot).map_err(fault)?;
            }
        }
        *shadow = share(after);
        Ok(())
    }
}
