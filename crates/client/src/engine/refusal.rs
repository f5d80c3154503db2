//! Decides what follows a refusal. The functions change nothing: they return an [`Action`], and the engine carries it
//! out.
//!
//! There are two kinds of refusals. A *node* refuses with a code of the protocol, for example because it isn't the
//! leader. The *log* refuses a write with a reply of the state machine, for example because a transaction has lost a
//! conflict.
//!
//! A refusal that no retry can overcome ends the call, whichever attempt it answers. Nearly all others count only if
//! the call waits for this attempt.
//!
//! # Example
//!
//! 1. Attempt 1 of a put goes to n1, which doesn't answer in time. The client sends attempt 2 to n2.
//! 2. n1 refuses attempt 1 with `NOT_LEADER`. The action is [`Action::Ignore`], because attempt 2 may still succeed.
//! 3. n2 refuses attempt 2 with `BUSY`. The action is [`Action::Retry`], so attempt 3 follows after a pause.
//! 4. n2 refuses attempt 3 with `NOT_ALLOWED`. The action is [`Action::Fail`]. All three attempts were refused, so the
//!    error says that the put wasn't executed.

#[cfg(test)]
mod tests;

use std::time::Duration;

use base::ids::NodeId;
use types::command::{BusyReason, Refusal};
use types::ids::Owner;
use wire::v1::Code;

use super::call_state::{Call, Kind};
use super::response::Refused;
use super::retries::Setback;
use crate::error::{Cause, Error, ErrorKind, Outcome};

/// The next step of a refused call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Leave the call as it is.
    Ignore,
    /// End the call. Its attempts determine the outcome.
    Fail(Error),
    /// End the call with an unknown outcome, even if all attempts were refused.
    FailAsUnknown(ErrorKind, String),
    /// Send the same bytes again after a pause.
    Retry(Setback),
    /// Let the caller encode the write again, with a new stamp.
    StampAgain,
    /// Send the call to the group that serves the shard. The node may name this group and its leader.
    FindOwner { owner: Option<Owner>, leader: Option<(NodeId, String)> },
    /// Stop taking the node for the group's leader, because it has no replica of the group. Then continue as for
    /// [`Action::FindOwner`]. A stale read first tries the other members.
    ForgetLeader { owner: Option<Owner>, leader: Option<(NodeId, String)> },
    /// Send the call to the leader of the group. The node may name it.
    FindLeader(Option<(NodeId, String)>),
    /// Stop using the node, which is shutting down. Then continue as for [`Action::FindLeader`].
    LeaveNode(Option<(NodeId, String)>),
    /// Send the stale read to the next member of the group, after a pause.
    SkipMember,
}

/// The attempt that an answer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The attempt that the call waits for.
    Current,
    /// An attempt that the client no longer waits for. Another one is under way, or will follow.
    Superseded,
}

/// The role of the cluster whose node has refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterRole {
    /// It has no mirror, or is the primary.
    Active,
    /// It has stopped being the primary of a mirror.
    Passive,
}

/// Decides about a write that the state machine has refused. This attempt had no effect.
pub(super) fn refused_by_log(refusal: &Refusal, call: &Call, attempt: Attempt) -> Action {
    let fail = |kind| fail(kind, refusal.to_string());
    match refusal {
        // The shard has deleted the reply, so it no longer knows whether it executed the request.
        Refusal::AlreadyAcknowledged => {
            Action::FailAsUnknown(ErrorKind::AlreadyAcknowledged, refusal.to_string())
        }
        // After a long pause, a write is stamped with an old log time. The refusal came with the current one.
        Refusal::SessionExpired if attempt == Attempt::Current && may_stamp_again(call) => Action::StampAgain,
        Refusal::SessionExpired => fail(ErrorKind::SessionExpired),
        Refusal::SequenceReused => fail(ErrorKind::SequenceReused),
        Refusal::Invalid => fail(ErrorKind::Invalid),
        // Nodes translate these into refusals of their own, so they never reach a client.
        Refusal::Quota(_) | Refusal::NoRoom(_) => fail(ErrorKind::Protocol),

        // A retry may overcome all other refusals.
        _ if attempt == Attempt::Superseded => Action::Ignore,
        Refusal::WrongGroup { owner } => Action::FindOwner { owner: *owner, leader: None },
        Refusal::Awaiting => Action::Retry(Setback::Awaiting),
        Refusal::Busy(BusyReason::Moving) => Action::Retry(Setback::Moving),
        Refusal::Busy(reason) => Action::Retry(Setback::Full(*reason)),
        Refusal::Conflict(conflict) => Action::Retry(Setback::Conflict(*conflict)),
        // The log time passes the stamp while the client waits.
        Refusal::FromTheFuture => Action::Retry(Setback::Busy),
    }
}

/// Decides about a call that a node has refused.
pub(super) fn refused_by_node(
    refused: Refused,
    call: &Call,
    attempt: Attempt,
    cluster: ClusterRole,
) -> Action {
    let Refused { code, message, leader, owner, state_full, tenant, limit, retry_after_ms, .. } = refused;
    let is_of_tenant = !tenant.is_empty();
    let is_throttled = retry_after_ms > 0;
    match code {
        // The primary of the mirror may have room, so the call is retried whichever attempt was refused.
        Code::TooLarge if state_full && cluster == ClusterRole::Passive => Action::Retry(Setback::Awaiting),
        Code::TooLarge if state_full => Action::Fail(Cause::StateFull.error(message)),
        // A newer attempt may find room.
        Code::TooLarge if is_of_tenant && attempt == Attempt::Superseded => Action::Ignore,
        Code::TooLarge if is_of_tenant => Action::Fail(Cause::QuotaExceeded { tenant, limit }.error(message)),
        Code::TooLarge => fail(ErrorKind::TooLarge, message),
        Code::Invalid => fail(ErrorKind::Invalid, message),
        Code::NotAllowed => fail(ErrorKind::NotAllowed, message),
        Code::OldRelease => {
            Action::Fail(Cause::OldRelease.error(format!("the cluster isn't fully upgraded: {message}")))
        }

        // A retry may overcome all other refusals.
        _ if attempt == Attempt::Superseded => Action::Ignore,
        Code::WrongGroup => Action::ForgetLeader { owner, leader },
        Code::Stopping => Action::LeaveNode(leader),
        // A stale read needs no leader. A member refuses it while it loads a snapshot.
        Code::NotLeader | Code::NoLeader if call.is_stale_read() => Action::SkipMember,
        Code::NotLeader | Code::NoLeader => Action::FindLeader(leader),
        Code::Awaiting => Action::Retry(Setback::Awaiting),
        // The holder of a lock must not wait (P13). It checks its lock with a renewal instead, which no node throttles.
        Code::Busy if is_throttled && call.is_of_holder() && call.kind != Kind::Write => {
            Action::Fail(Cause::Throttled.error(message))
        }
        Code::Busy if is_throttled => {
            Action::Retry(Setback::Throttled(message, Duration::from_millis(retry_after_ms.into())))
        }
        Code::Busy if is_of_tenant => Action::Retry(Setback::NoAllowance(message)),
        Code::Busy => Action::Retry(Setback::Busy),
        Code::DiskFull => Action::Retry(Setback::DiskFull),
        Code::GroupUnreachable => Action::Retry(Setback::GroupUnreachable(message)),
        Code::Unspecified => Action::Retry(Setback::Unspecified(message)),
    }
}

/// Whether a write may get a new stamp. If an attempt with the old stamp may have been executed, the new stamp could
/// execute the write a second time (P9). A write gets at most one new stamp.
fn may_stamp_again(call: &Call) -> bool {
    let has_new_stamp = call.retries.as_ref().is_some_and(|retries| retries.stamped_again);
    call.outcome() == Outcome::NotExecuted && !has_new_stamp
}

fn fail(kind: ErrorKind, message: String) -> Action {
    Action::Fail(Error::not_executed(kind, message))
}
