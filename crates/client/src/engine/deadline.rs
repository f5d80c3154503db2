//! Chooses the error of a call that ends without an answer, at its deadline or because the client sheds load.
//!
//! "Timed out" alone wouldn't help a user. So the message names the cause, from the call's phase, its last setback and
//! the state of the links. For example, a put that still waits for a leader while two of three nodes are down fails with
//! "group 1 has no leader (1 of 3 replicas reachable)".

use super::call_state::{Call, Phase};
use super::cluster::Cluster;
use super::retries::Setback;
use super::router::GroupIndex;
use crate::error::{Cause, Error, ErrorKind};

/// Returns the error for a call that ends now. The caller sets its outcome.
pub(super) fn explain(call: &Call, cluster: &Cluster) -> Error {
    if let Some(address) = cluster.replaced_at() {
        return Error::another_cluster(address);
    }
    if cluster.pair.is_passive() {
        let error = Error::not_primary();
        let Some(why) = cluster.rejection() else { return error };
        return Error { message: format!("{}; {why}", error.message), ..error };
    }
    let last = call.retries.as_ref().and_then(|retries| retries.last.as_ref()).unwrap_or(&Setback::Silence);
    let group = cluster.router.groups().get(call.group.0).map_or(0, |group| group.id.0);
    let (kind, message) = match (&call.phase, last) {
        (Phase::Waiting | Phase::Granted, _) => {
            (ErrorKind::Busy, "this client has too many operations in flight".to_string())
        }
        (Phase::Held, _) => (ErrorKind::Busy, format!("group {group} is busy")),
        (Phase::Leaderless, _) => explain_leaderless(call.group, cluster),
        (Phase::Queued(link), _) if let Some((kind, why)) = cluster.refusal_at(*link) => {
            (kind, why.to_string())
        }
        (Phase::Queued(link), _) => {
            (ErrorKind::Unavailable, format!("{} can't be reached", cluster.address(*link)))
        }
        // These reasons outlast an attempt, so they are reported even if a retry is in flight.
        (_, Setback::Conflict(why)) => {
            (ErrorKind::Conflict, format!("the transaction couldn't commit: {why}"))
        }
        (_, Setback::GroupUnreachable(message)) => (ErrorKind::NoLeader, message.clone()),
        (_, Setback::Awaiting) => (
            ErrorKind::Busy,
            format!("group {group} is still waiting for the shard, from another group or from a backup"),
        ),
        (_, Setback::Throttled(message, _)) => return Cause::Throttled.error(message),
        (_, Setback::NoAllowance(message)) => (ErrorKind::Busy, message.clone()),
        (_, Setback::Full(reason)) => (ErrorKind::Busy, reason.to_string()),
        (_, Setback::DiskFull) => {
            (ErrorKind::DiskFull, format!("the disk of the leader of group {group} is full"))
        }
        (Phase::Sent(link, _), _) => {
            (ErrorKind::Timeout, format!("{} didn't answer in time", cluster.address(*link)))
        }
        (_, Setback::Unspecified(message)) if !message.is_empty() => {
            (ErrorKind::Unavailable, message.clone())
        }
        (_, Setback::Unrouted) if let Some(why) = cluster.rejection() => (ErrorKind::NotAuthenticated, why),
        (_, Setback::Unrouted | Setback::WrongGroup | Setback::Unspecified(_)) => {
            (ErrorKind::Unavailable, "no node that serves the shard could be reached".to_string())
        }
        (_, Setback::Moving | Setback::Busy) => (ErrorKind::Busy, format!("group {group} is busy")),
        (_, Setback::Silence) => (ErrorKind::Timeout, format!("group {group} didn't answer in time")),
    };
    Error::not_executed(kind, message)
}

/// Explains why the client found no leader.
fn explain_leaderless(index: GroupIndex, cluster: &Cluster) -> (ErrorKind, String) {
    let group = cluster.router.group(index).id.0;
    let (reachable, members) = cluster.responding(index);
    let missing: Vec<String> = cluster.missing(index).iter().map(ToString::to_string).collect();
    if reachable == 0 {
        if let Some(why) = cluster.rejection() {
            return (
                ErrorKind::NotAuthenticated,
                format!("this client can't use any replica of group {group}: {why}"),
            );
        }
        let why = cluster.why_turned_away().map(|why| format!(": {why}")).unwrap_or_default();
        return (ErrorKind::Unavailable, format!("no replica of group {group} can be reached{why}"));
    }
    if cluster.id.is_none() && !missing.is_empty() {
        return (ErrorKind::NoLeader, format!("waiting for the first start of {}", missing.join(", ")));
    }
    if let Some(leader) = cluster.unreachable_leader(index) {
        if let Some((kind, why)) = cluster.refusal_by(leader) {
            return (kind, format!("{leader} leads group {group}, but this client can't use it: {why}"));
        }
        let address = cluster.router.address(leader);
        return (
            ErrorKind::Unavailable,
            format!("{leader} leads group {group}, but can't be reached at {address}"),
        );
    }
    let refusal = cluster.missing(index).into_iter().find_map(|node| cluster.refusal_by(node));
    let why = refusal.map(|(_, why)| format!("; {why}")).unwrap_or_default();
    (
        ErrorKind::NoLeader,
        format!("group {group} has no leader ({reachable} of {members} replicas reachable){why}"),
    )
}
