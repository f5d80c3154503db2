//! The role of this cluster in a mirror, as far as this node knows. It only directs clients: each shard decides by itself
//! whether it serves (P15).

use kvstore::mirror::{Era, MirrorState};
use server::refusal::status;
use tokio::sync::watch;
use tonic::{Code, Status};
use wire::v1;

/// A role with its era. The default is that of a cluster that was never mirrored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MirrorRole {
    pub(crate) pair: Option<u128>,
    pub(crate) era: Era,
    pub(crate) is_passive: bool,
}

/// The newest role that this node has seen. `None` until it has seen a shard.
#[derive(Default)]
pub(crate) struct KnownRole(watch::Sender<Option<MirrorRole>>);

impl KnownRole {
    pub(crate) fn get(&self) -> Option<MirrorRole> {
        *self.0.borrow()
    }

    pub(crate) fn pair(&self) -> Option<u128> {
        self.get()?.pair
    }

    pub(crate) fn is_passive(&self) -> bool {
        self.get().is_some_and(|role| role.is_passive)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<MirrorRole>> {
        self.0.subscribe()
    }

    /// Takes the role of a shard, unless a newer one is known.
    pub(crate) fn learn(&self, state: &MirrorState) {
        let pair = (state.version > 0).then_some(state.pair.id);
        let role = MirrorRole { pair, era: state.era, is_passive: state.role.is_passive() };
        self.0.send_if_modified(|known| {
            let is_newer = known.is_none_or(|known| known.era < role.era);
            if is_newer {
                *known = Some(role);
            }
            is_newer
        });
    }

    /// Returns when clients belong with the other cluster.
    pub(crate) async fn passive(&self) {
        let mut roles = self.subscribe();
        let _never_closed = roles.wait_for(|role| role.is_some_and(|role| role.is_passive)).await;
    }

    /// The role for the first frame of a stream.
    pub(crate) fn to_wire(&self) -> Option<v1::MirrorRole> {
        let MirrorRole { pair, era: Era { timeline, term }, is_passive } = self.get()?;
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
