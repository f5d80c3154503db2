//! Encodes refusals for the two client protocols: as a `Refusal` on streams, as a gRPC status for unary
//! calls. Nothing here depends on the store.

use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use runtime::hosting::TransferError;
use security::caller::Denied;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use wire::v1;

/// Metadata key of the refusal's code, such as `NOT_LEADER`.
pub const CODE_KEY: &str = "synod-code";
/// Metadata key of the outcome: `not executed`, `unknown` or `executed`.
pub const OUTCOME_KEY: &str = "synod-outcome";
/// Metadata key of the leader's address, `host:port`, if it is known.
pub const LEADER_KEY: &str = "synod-leader";
/// Metadata key of the tenant whose limit caused a refusal.
const TENANT_KEY: &str = "synod-tenant";
/// Metadata key of the pause before the next attempt. The retry policies of gRPC libraries obey it.
const PUSHBACK_KEY: &str = "grpc-retry-pushback-ms";

/// On streams this has a code that clients don't retry, since a retry wouldn't help.
pub const STATE_FULL: &str = "no memory is left for more data on a node of the group (limits.state; `kvctl status` shows which): \
    delete keys, or give the nodes more memory";

/// Follows [`STATE_FULL`] if the cluster has enough nodes for another group.
pub const SPARE_NODES: &str = "some nodes store no data, and `kvctl group add` gives them a share";

/// The reason why a call was refused before it reached the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// A limit is exceeded.
    TooLarge(&'static str),
    /// The call is invalid.
    Invalid(&'static str),
    /// No role of the user allows the call.
    NotAllowed(String),
    /// This node doesn't know the shards of its cluster yet.
    UnknownCluster,
    /// This node doesn't know the group.
    UnknownGroup,
    /// The transaction needs the vote of this group, which doesn't answer.
    Unreachable(GroupId),
    /// Too many calls in flight.
    Busy,
    /// The node is stopping.
    Stopping,
}

/// Creates a refusal that names no leader.
pub fn refusal(code: v1::Code, message: &str, outcome: v1::Outcome) -> v1::Refusal {
    let message = message.to_string();
    v1::Refusal { code: code.into(), message, outcome: outcome.into(), ..v1::Refusal::default() }
}

/// The refusal of a transaction whose other group doesn't answer.
pub fn group_unreachable(group: GroupId) -> v1::Refusal {
    let message = format!(
        "group {} serves a key of the transaction and doesn't answer: it has no leader, or the network cuts its leader \
         off from this node; `kvctl status` says which",
        group.0
    );
    refusal(v1::Code::GroupUnreachable, &message, v1::Outcome::NotExecuted)
}

/// The refusal of a group whose replicas differ. It has the code of a group that is down, so that clients
/// retry, and show the message.
pub fn disputed(group: GroupId) -> v1::Refusal {
    let message = format!(
        "group {} refuses calls, because its replicas differ and no state has a majority: start all its voters, or \
         remove the wrong replica as docs/how-to/recover.md describes",
        group.0
    );
    refusal(v1::Code::GroupUnreachable, &message, v1::Outcome::NotExecuted)
}

/// The refusal of a request that this node can't read.
pub fn old_release(node: NodeId) -> v1::Refusal {
    let message = format!(
        "this request needs newer formats than {node} allows: the upgrade is held, or {node} runs an older release, or it \
         has never connected. `kvctl upgrade status` shows which; run `kvctl upgrade finish`, or upgrade or start the node"
    );
    refusal(v1::Code::OldRelease, &message, v1::Outcome::NotExecuted)
}

/// Encodes the refusal of a call that never reached the node.
pub fn refusal_of(rejected: &Rejected) -> v1::Refusal {
    let refusal = |code, message: &str| refusal(code, message, v1::Outcome::NotExecuted);
    match rejected {
        Rejected::TooLarge(what) => refusal(v1::Code::TooLarge, what),
        Rejected::Invalid(what) => refusal(v1::Code::Invalid, what),
        Rejected::NotAllowed(why) => refusal(v1::Code::NotAllowed, why),
        Rejected::Busy => refusal(v1::Code::Busy, "too many calls in flight"),
        Rejected::Stopping => refusal(v1::Code::Stopping, "the node is stopping"),
        Rejected::UnknownCluster => refusal(v1::Code::NoLeader, "this node doesn't know its cluster yet"),
        Rejected::UnknownGroup => refusal(v1::Code::WrongGroup, "this node doesn't know the group"),
        Rejected::Unreachable(group) => group_unreachable(*group),
    }
}

/// The leader that a refusal names.
pub fn leader_in(refusal: &v1::Refusal) -> Option<NodeId> {
    (refusal.leader != 0).then_some(NodeId(refusal.leader))
}

/// Whether a refused call may have been executed, or may still be.
pub fn may_be_executed(refusal: &v1::Refusal) -> bool {
    refusal.outcome_or_unknown() != v1::Outcome::NotExecuted
}

/// Encodes the result of a request to transfer leadership.
pub fn transfer_response(result: Result<(), TransferError>) -> v1::TransferLeaderResponse {
    let Err(error) = result else {
        return v1::TransferLeaderResponse { started: true, ..Default::default() };
    };
    let code = match error {
        TransferError::UnknownGroup(_) => v1::Code::WrongGroup,
        TransferError::NotLeader { .. } => v1::Code::NotLeader,
        TransferError::InvalidSuccessor { .. } | TransferError::Diverged { .. } => v1::Code::Invalid,
        TransferError::Stopped => v1::Code::Stopping,
    };
    v1::TransferLeaderResponse { started: false, message: error.to_string(), code: code.into() }
}

fn outcome_name(outcome: v1::Outcome) -> &'static str {
    match outcome {
        v1::Outcome::NotExecuted => "not executed",
        v1::Outcome::Unknown => "unknown",
        v1::Outcome::Executed => "executed",
    }
}

/// Creates a status whose metadata has the name of the error and its outcome.
pub fn status(code: Code, message: &str, name: &str, outcome: v1::Outcome) -> Status {
    let mut metadata = MetadataMap::new();
    insert_text(&mut metadata, CODE_KEY, name);
    insert_text(&mut metadata, OUTCOME_KEY, outcome_name(outcome));
    Status::with_metadata(code, message, metadata)
}

/// Adds a text to the metadata of a status.
pub fn insert_text(metadata: &mut MetadataMap, key: &'static str, text: &str) {
    // An address with characters that metadata can't contain is left out.
    if let Ok(value) = MetadataValue::try_from(text) {
        metadata.insert(key, value);
    }
}

/// Returns the status of a refused unary call. If the outcome is unknown, the status is never UNAVAILABLE,
/// since clients retry that automatically.
pub fn status_of(refusal: &v1::Refusal) -> Status {
    let outcome = refusal.outcome_or_unknown();
    let detail = match refusal.code() {
        v1::Code::TooLarge if refusal.state_full => Some("STATE_FULL"),
        v1::Code::TooLarge if !refusal.tenant.is_empty() => Some("QUOTA_EXCEEDED"),
        v1::Code::Busy if refusal.retry_after_ms > 0 => Some("THROTTLED"),
        _ => None,
    };
    let code = match refusal.code() {
        _ if outcome == v1::Outcome::Unknown => Code::Unknown,
        v1::Code::NotLeader
        | v1::Code::NoLeader
        | v1::Code::WrongGroup
        | v1::Code::Awaiting
        | v1::Code::GroupUnreachable
        | v1::Code::Busy
        | v1::Code::Stopping => Code::Unavailable,
        v1::Code::DiskFull => Code::ResourceExhausted,
        v1::Code::TooLarge if detail.is_some() => Code::ResourceExhausted,
        v1::Code::Invalid | v1::Code::TooLarge => Code::InvalidArgument,
        v1::Code::OldRelease => Code::FailedPrecondition,
        v1::Code::NotAllowed => Code::PermissionDenied,
        v1::Code::Unspecified => Code::Internal,
    };
    let name = detail.unwrap_or(refusal.code().as_str_name());
    let mut status = status(code, &refusal.message, name, outcome);
    if !refusal.tenant.is_empty() {
        insert_text(status.metadata_mut(), TENANT_KEY, &refusal.tenant);
    }
    if refusal.retry_after_ms > 0 {
        insert_text(status.metadata_mut(), PUSHBACK_KEY, &refusal.retry_after_ms.to_string());
    }
    if !refusal.leader_address.is_empty() {
        insert_text(status.metadata_mut(), LEADER_KEY, &refusal.leader_address);
    }
    status
}

/// The pause that the status of a throttled call asks for.
pub fn retry_after(status: &Status) -> Option<Duration> {
    status.metadata().get(PUSHBACK_KEY)?.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

/// The header in which a gRPC library counts its earlier tries of a call.
pub const ATTEMPTS_KEY: &str = "grpc-previous-rpc-attempts";

/// Whether the caller's gRPC library has sent the call with these headers before.
pub fn is_resent(headers: &HeaderMap) -> bool {
    headers.get(ATTEMPTS_KEY).is_some_and(|attempts| attempts != "0")
}

/// Changes a status whose call may have been executed by another try. `by_this_node` means that this node
/// made that try. Then UNAVAILABLE is replaced, since clients retry it automatically. If the client made the
/// other try, the status code stays, and the client decides whether to retry.
pub fn unsure(mut status: Status, by_this_node: bool) -> Status {
    if status
        .metadata()
        .get(OUTCOME_KEY)
        .is_some_and(|outcome| outcome == outcome_name(v1::Outcome::Executed))
    {
        return status;
    }
    if by_this_node && status.code() == Code::Unavailable {
        let metadata = status.metadata().clone();
        status = Status::with_metadata(Code::Unknown, status.message(), metadata);
    }
    insert_text(status.metadata_mut(), OUTCOME_KEY, outcome_name(v1::Outcome::Unknown));
    status
}

/// The status of an invalid call.
pub fn status_invalid(message: &str) -> Status {
    status(Code::InvalidArgument, message, v1::Code::Invalid.as_str_name(), v1::Outcome::NotExecuted)
}

/// The status of a call that access control refuses or ends.
pub fn status_denied(denied: Denied) -> Status {
    let (code, name) = match denied {
        Denied::NotAuthenticated(_) => (Code::Unauthenticated, "NOT_AUTHENTICATED"),
        Denied::NotAllowed(_) => (Code::PermissionDenied, "NOT_ALLOWED"),
        Denied::RolesChanged => (Code::Unavailable, "ROLES_CHANGED"),
    };
    status(code, &denied.to_string(), name, v1::Outcome::NotExecuted)
}

/// The status of a call that took too long.
pub fn status_of_timeout(outcome: v1::Outcome) -> Status {
    status(Code::DeadlineExceeded, "no answer in time", "TIMEOUT", outcome)
}
