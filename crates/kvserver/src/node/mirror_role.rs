//! The role of this cluster in a mirror, as far as this node knows. It only directs clients: each shard decides by itself
//! whether it serves (P15).

use daemon::refusal::status;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::{Code, Status};
use types::mirror::{Era, MirrorState, Role};
use wire::v1;

/// A role with its era. The default is that of a cluster that was never mirrored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MirrorRole {
    pub(crate) pair: Option<u128>,
    pub(crate) era: Era,
    pub(crate) is_passive: bool,
    /// Whether the mirror still exists. Clients keep using its id after it was removed.
    pub(crate) is_paired: bool,
}

/// The newest role that this node has seen. `None` until it has seen a shard.
#[derive(Default)]
pub(crate) struct KnownRole {
    role: Mutex<Option<MirrorRole>>,
    changed: Notify,
}

impl KnownRole {
    pub(crate) fn get(&self) -> Option<MirrorRole> {
        *self.role.lock()
    }

    pub(crate) fn pair(&self) -> Option<u128> {
        self.get()?.pair
    }

    pub(crate) fn is_passive(&self) -> bool {
        self.get().is_some_and(|role| role.is_passive)
    }

    pub(crate) fn is_paired(&self) -> bool {
        self.get().is_some_and(|role| role.is_paired)
    }

    /// Returns when a condition about the role holds.
    pub(crate) async fn wait_for(&self, holds: impl Fn(&KnownRole) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(self) {
                return;
            }
            changed.await;
        }
    }

    /// Takes the role of a shard, unless a newer one is known.
    pub(crate) fn learn(&self, state: &MirrorState) {
        let pair = (state.version > 0).then_some(state.pair.id);
        let is_paired = state.role != Role::Unpaired;
        let role = MirrorRole { pair, era: state.era, is_passive: state.role.is_passive(), is_paired };
        let mut known = self.role.lock();
        if known.is_none_or(|known| known.era < role.era) {
            *known = Some(role);
            self.changed.notify_waiters();
        }
    }

    /// Returns when clients belong with the other cluster.
    pub(crate) async fn passive(&self) {
        self.wait_for(KnownRole::is_passive).await;
    }

    /// The role for the first frame of a stream.
    pub(crate) fn to_wire(&self) -> Option<v1::MirrorRole> {
        let MirrorRole { pair, era: Era { timeline, term }, is_passive, .. } = self.get()?;
        Some(v1::MirrorRole {
            pair: pair?.to_be_bytes().to_vec().into(),
            timeline,
            term,
            primary: !is_passive,
        })
    }
}

/// The status that sends a client to the other cluster.
pub(crate) fn not_primary() -> Status {
    let message = "this cluster isn't the primary of its mirror: use the endpoints of both clusters";
    status(Code::Unavailable, message, "NOT_PRIMARY", v1::Outcome::NotExecuted)
}
