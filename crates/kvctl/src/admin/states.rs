//! Reads the states that nodes report as words in their admin responses.

use views::states::{Role, TxnState};
use wire::v1::{ReplicaStatus, SlotView, StatusResponse, Transaction};

/// The state of a slot in the log of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    Empty,
    Accepted,
    Chosen,
    Applied,
    Compacted,
    /// A state of a later release.
    Other,
}

pub(crate) fn slot_state(slot: &SlotView) -> SlotState {
    match slot.state.as_str() {
        "EMPTY" => SlotState::Empty,
        "ACCEPTED" => SlotState::Accepted,
        "CHOSEN" => SlotState::Chosen,
        "APPLIED" => SlotState::Applied,
        "COMPACTED" => SlotState::Compacted,
        _ => SlotState::Other,
    }
}

pub(crate) fn role_of(replica: &ReplicaStatus) -> Role {
    replica.role.as_str().into()
}

pub(crate) fn txn_state(txn: &Transaction) -> TxnState {
    txn.state.as_str().into()
}

/// Whether a node reports no problem. Any other condition than `ok` is a description for people.
pub(crate) fn is_healthy(status: &StatusResponse) -> bool {
    status.condition == "ok"
}
