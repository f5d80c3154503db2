//! Reads the states that nodes report as words in their admin responses.

use views::states::{Role, TxnState};
use wire::v1::{ReplicaStatus, SlotView, StatusResponse, Transaction};

/// The state of a slot in the log of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotState {
    /// The replica has no entry.
    Empty,
    /// The replica has voted for an entry.
    Accepted,
    /// The entry is chosen, but not applied yet.
    Chosen,
    /// The entry is applied.
    Applied,
    /// A saved state has replaced the entry.
    Compacted,
    /// A state of a later release.
    Other,
}

/// Returns the state of a slot.
pub fn slot_state(slot: &SlotView) -> SlotState {
    match slot.state.as_str() {
        "EMPTY" => SlotState::Empty,
        "ACCEPTED" => SlotState::Accepted,
        "CHOSEN" => SlotState::Chosen,
        "APPLIED" => SlotState::Applied,
        "COMPACTED" => SlotState::Compacted,
        _ => SlotState::Other,
    }
}

/// Returns the role of a replica.
pub fn role_of(replica: &ReplicaStatus) -> Role {
    replica.role.as_str().into()
}

/// Whether a replica has stopped. The condition of its node gives the reason.
pub fn is_stopped(replica: &ReplicaStatus) -> bool {
    role_of(replica) == Role::Stopped
}

pub(crate) fn txn_state(txn: &Transaction) -> TxnState {
    txn.state.as_str().into()
}

/// Whether a node reports no problem. Any other condition than `ok` is a description for people.
pub fn is_healthy(status: &StatusResponse) -> bool {
    status.condition == "ok"
}
