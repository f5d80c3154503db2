//! Calls to the shardmaster. Any node accepts a call and forwards it to the shardmaster's leader. If one node
//! can't, the client tries the next.
//!
//! Changes are safe to repeat: a change that was already made is reported as such. If a change was sent and
//! no node answered, it may have been made, and the error's outcome says so.

mod first_layout;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Response, Status};
use wire::v1::admin_client::AdminClient;
use wire::v1::shardmaster_client::ShardmasterClient;
use wire::v1::{
    ChangeMembersRequest, ChangeResponse, DrainRequest, DrainResponse, HistoryRequest, HistoryResponse,
    JoinRequest, LeaveRequest, MembersRequest, MembersResponse, MigrationsRequest, MigrationsResponse,
    MoveRequest, NodesRequest, NodesResponse, PinRequest, PinResponse, QueryRequest, RebalanceRequest,
    RebalanceResponse, RemoveNodeRequest, ReplaceNodeRequest, RoutingRequest, SetTenantsRequest, ShardMap,
    Tenant, TenantsRequest, TenantsResponse,
};

use crate::access::{Access, Authorized};
use crate::call::Shared;
use crate::error::{Cause, Error, ErrorKind, Outcome};
use crate::metadata::{self, Reason};
pub use first_layout::FirstLayout;

/// Timeout of one node, short enough to leave time for others. It grows after each round in which it expires.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two rounds over all nodes.
const PAUSE: Duration = Duration::from_millis(50);

/// The shardmaster of a cluster, see [`crate::Client::shardmaster`].
///
/// Each method tries the nodes one after another, until [`crate::ClientOptions::timeout`].
/// [`ErrorKind::Precondition`] means that the request doesn't fit the configuration, for example because a
/// group or a shard map doesn't exist. A change returns before any shard or replica has moved: [`Shardmaster::migrations`]
/// and [`Shardmaster::members`] show the progress. If all nodes reject this client's credentials, the call fails at once
/// with [`ErrorKind::NotAuthenticated`].
#[derive(Clone)]
pub struct Shardmaster {
    shared: Arc<Shared>,
}

impl Shardmaster {
    pub(crate) fn new(shared: Arc<Shared>) -> Shardmaster {
        Shardmaster { shared }
    }

    /// Adds a group on these nodes and assigns it its share of the shards. With `dry_run`, only reports what
    /// would change.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the group exists with other members, or a node is unknown. Otherwise
    /// the same as for a write.
    pub async fn join(&self, group: u32, nodes: &[u32], dry_run: bool) -> Result<ChangeResponse, Error> {
        let request = JoinRequest { group, nodes: nodes.to_vec(), dry_run };
        self.ask(!dry_run, request, |mut node, request| async move { node.join(request).await }).await
    }

    /// Like [`Shardmaster::join`], but the group must be new.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] also if the group exists with the same members, unless an attempt of this call may have
    /// created it.
    pub async fn join_new(&self, group: u32, nodes: &[u32]) -> Result<ChangeResponse, Error> {
        let request = JoinRequest { group, nodes: nodes.to_vec(), dry_run: false };
        let join = |mut node: ShardmasterClient<_>, request| async move { node.join(request).await };
        let (change, may_have_run) = self.ask_nodes(true, request, join).await?;
        if change.already && !may_have_run {
            return Err(Error::not_executed(
                ErrorKind::Precondition,
                format!("group {group} already exists"),
            ));
        }
        Ok(change)
    }

    /// Assigns the shards of a group to the other groups, and then removes it. Its nodes are needed until
    /// [`Shardmaster::members`] no longer lists it, even if the response lists no shard. With `dry_run`, only reports what would
    /// change.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the group doesn't exist, or no other one is active. Otherwise the same as for a
    /// write.
    pub async fn leave(&self, group: u32, dry_run: bool) -> Result<ChangeResponse, Error> {
        let request = LeaveRequest { group, dry_run };
        self.ask(!dry_run, request, |mut node, request| async move { node.leave(request).await }).await
    }

    /// Assigns these shards to the group `to`. With `dry_run`, only reports what would change.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the group or a shard doesn't exist. Otherwise the same as for a write.
    pub async fn move_shards(&self, shards: &[u32], to: u32, dry_run: bool) -> Result<ChangeResponse, Error> {
        let request = MoveRequest { shards: shards.to_vec(), to, dry_run };
        self.ask(!dry_run, request, |mut node, request| async move { node.r#move(request).await }).await
    }

    /// Returns the shard map with this number, or the newest one for 0.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if there is no shard map with this number. Otherwise the same as for a
    /// read.
    pub async fn query(&self, config: u64) -> Result<ShardMap, Error> {
        let request = QueryRequest { config };
        self.ask(false, request, |mut node, request| async move { node.query(request).await }).await
    }

    /// Returns the changes that created the shard maps from number `first` on: at most `limit`, and at most
    /// 1,000.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn history(&self, first: u64, limit: u32) -> Result<HistoryResponse, Error> {
        let request = HistoryRequest { first, limit, from: first };
        self.ask(false, request, |mut node, request| async move { node.history(request).await }).await
    }

    /// Returns the shards that aren't in their desired group yet, each with the state of its move.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn migrations(&self) -> Result<MigrationsResponse, Error> {
        let request = MigrationsRequest {};
        self.ask(false, request, |mut node, request| async move { node.migrations(request).await }).await
    }

    /// Changes the rebalancing settings that are present in the request, and returns the current state.
    ///
    /// # Errors
    /// The same as for a write.
    pub async fn rebalance(&self, request: RebalanceRequest) -> Result<RebalanceResponse, Error> {
        let changes = request.paused.is_some() || request.policy.is_some() || request.run_once;
        self.ask(changes, request, |mut node, request| async move { node.rebalance(request).await }).await
    }

    /// Returns the registered nodes, and whether each is drained.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn nodes(&self) -> Result<NodesResponse, Error> {
        self.shared.observe_addresses();
        let request = NodesRequest {};
        self.ask(false, request, |mut node, request| async move { node.nodes(request).await }).await
    }

    /// Drains a node for maintenance, or ends that if `drained` is false. A drained node hands over the
    /// leadership of its groups, and gets none as long as other members can lead them. With `dry_run`, only
    /// checks whether the change is possible.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the node is unknown. Otherwise the same as for a write.
    pub async fn drain(&self, node: u32, drained: bool, dry_run: bool) -> Result<(), Error> {
        let request = DrainRequest { node, drained, dry_run };
        let DrainResponse {} =
            self.ask(!dry_run, request, |mut node, request| async move { node.drain(request).await }).await?;
        Ok(())
    }

    /// Returns the members of all groups, and what their changes wait for.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn members(&self) -> Result<MembersResponse, Error> {
        let request = MembersRequest {};
        self.ask(false, request, |mut node, request| async move { node.members(request).await }).await
    }

    /// Changes the members that a group should have, and returns the group. The cluster carries out the change in
    /// the background. With `dry_run`, only returns what the result would be.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the group or a node is unknown, or a new member is drained or doesn't answer.
    /// [`ErrorKind::Unavailable`] if the group has no leader or would have no majority. Otherwise the same as for a write.
    pub async fn change_members(
        &self,
        group: u32,
        add: &[u32],
        remove: &[u32],
        dry_run: bool,
    ) -> Result<MembersResponse, Error> {
        let request = ChangeMembersRequest { group, add: add.to_vec(), remove: remove.to_vec(), dry_run };
        self.ask(!dry_run, request, |mut node, request| async move { node.change_members(request).await })
            .await
    }

    /// Replaces a node by another one in all groups, and returns these groups. Otherwise like
    /// [`Shardmaster::change_members`].
    ///
    /// # Errors
    /// The same as for [`Shardmaster::change_members`].
    pub async fn replace_node(&self, old: u32, new: u32, dry_run: bool) -> Result<MembersResponse, Error> {
        let request = ReplaceNodeRequest { old, new, dry_run };
        self.ask(!dry_run, request, |mut node, request| async move { node.replace_node(request).await }).await
    }

    /// Gives the replicas of a node to other nodes, removes it for good, and returns the groups that change. Otherwise
    /// like [`Shardmaster::change_members`].
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if no other node can take one of the replicas. Otherwise the same as for
    /// [`Shardmaster::change_members`].
    pub async fn remove_node(&self, node: u32, dry_run: bool) -> Result<MembersResponse, Error> {
        let request = RemoveNodeRequest { node, dry_run, removed_with: Vec::new() };
        self.ask(!dry_run, request, |mut node, request| async move { node.remove_node(request).await }).await
    }

    /// Like [`Shardmaster::remove_node`] for several nodes. None of them gets a replica of another, so each replica is
    /// copied once. After an error, some of the nodes may be removed; repeat the call for the rest.
    ///
    /// # Errors
    /// The same as for [`Shardmaster::remove_node`].
    pub async fn remove_nodes(&self, nodes: &[u32], dry_run: bool) -> Result<MembersResponse, Error> {
        let all = nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
        let remove = |mut node: ShardmasterClient<_>, request| {
            let mut request = tonic::Request::new(request);
            if let Ok(all) = all.parse() {
                request.metadata_mut().insert(wire::REMOVED_WITH_KEY, all);
            }
            async move { node.remove_node(request).await }
        };
        let mut groups = BTreeMap::new();
        for (index, node) in nodes.iter().enumerate() {
            let request = RemoveNodeRequest { node: *node, dry_run, removed_with: nodes.to_vec() };
            let removed = self.ask(!dry_run, request, remove).await;
            let has_begun = index > 0 && !dry_run;
            for group in removed.map_err(|error| with_outcome(error, has_begun))?.groups {
                groups.insert(group.group, group);
            }
        }
        Ok(MembersResponse { groups: groups.into_values().collect(), waiting: Vec::new() })
    }

    /// Sets whether a group keeps its members when the cluster spreads replicas.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the group is unknown. Otherwise the same as for a write.
    pub async fn pin(&self, group: u32, pinned: bool) -> Result<(), Error> {
        let request = PinRequest { group, pinned };
        let PinResponse {} =
            self.ask(true, request, |mut node, request| async move { node.pin(request).await }).await?;
        Ok(())
    }

    /// Returns the table of tenants. With `with_storage`, also reads from all groups how much each tenant stores.
    ///
    /// # Errors
    /// The same as for a read.
    pub async fn tenants(&self, with_storage: bool) -> Result<TenantsResponse, Error> {
        let request = TenantsRequest { with_storage };
        self.ask(false, request, |mut node, request| async move { node.tenants(request).await }).await
    }

    /// Replaces the table of tenants that has this version. Returns `false`, and changes nothing, if somebody else has
    /// changed it since. With `dry_run`, only checks the table. [`Shardmaster::tenants`] shows when all groups enforce it.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the table is invalid. Otherwise the same as for a write.
    pub async fn set_tenants(&self, version: u64, tenants: &[Tenant], dry_run: bool) -> Result<bool, Error> {
        let request = SetTenantsRequest { version, tenants: tenants.to_vec(), dry_run };
        let set = |mut node: ShardmasterClient<_>, request| async move { node.set_tenants(request).await };
        Ok(!self.ask(!dry_run, request, set).await?.outdated)
    }

    async fn ask<Q: Clone, T, F, Answering>(&self, changes: bool, request: Q, ask: F) -> Result<T, Error>
    where
        F: Fn(ShardmasterClient<Authorized>, Q) -> Answering,
        Answering: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.ask_nodes(changes, request, ask).await?.0)
    }

    /// Like [`Shardmaster::ask`]. Also returns whether an earlier attempt may have made the change.
    async fn ask_nodes<Q: Clone, T, F, Answering>(
        &self,
        changes: bool,
        request: Q,
        ask: F,
    ) -> Result<(T, bool), Error>
    where
        F: Fn(ShardmasterClient<Authorized>, Q) -> Answering,
        Answering: Future<Output = Result<Response<T>, Status>>,
    {
        let (timeout, access) =
            self.shared.with(|engine| (engine.options.timeout, engine.options.access.clone()));
        let end = Instant::now() + timeout;
        let mut lost = false;
        let mut last = Error::not_executed(ErrorKind::Unavailable, "no node is known");
        let mut has_reason = false;
        let mut timeouts = 0;
        loop {
            if let Err(error) = self.shared.with(|engine| engine.cluster.check_not_replaced()) {
                return Err(with_outcome(error, lost));
            }
            let mut locked_out = None;
            let mut was_let_in = false;
            let try_timeout = wire::hedge::grown(TRY_TIMEOUT, timeouts);
            let round_began = Instant::now();
            let mut tried = Vec::new();
            while let Some(address) = self.shared.next_address(&tried, end).await {
                let within = end.saturating_duration_since(Instant::now()).min(try_timeout);
                if within.is_zero() {
                    return Err(with_outcome(last, lost));
                }
                let ask = |node| ask(node, request.clone());
                let refused = match try_once(&self.shared, &address, within, &access, ask).await {
                    Ok(answer) => return Ok((answer, lost)),
                    Err(refused) => refused,
                };
                lost |= changes && refused.lost;
                // The reason that a node gives says more than that another one can't be reached or is slow.
                let is_reason = refused.next != Next::Unreached && refused.error.kind != ErrorKind::Timeout;
                if is_reason || !has_reason {
                    last = refused.error;
                }
                has_reason |= is_reason;
                match refused.next {
                    Next::Nothing => return Err(with_outcome(last, lost)),
                    Next::NotHere => locked_out = Some(last.clone()),
                    Next::Unreached => {}
                    Next::Again => was_let_in = true,
                }
                tried.push(address);
            }
            timeouts += u32::from(round_began.elapsed() >= try_timeout);
            let has_tried_all = || {
                self.shared
                    .with(|engine| engine.cluster.gather_addresses())
                    .iter()
                    .all(|it| tried.contains(it))
            };
            if let Some(error) = locked_out.filter(|_| !was_let_in && has_tried_all()) {
                // Another round would fail in the same way.
                return Err(with_outcome(error, lost));
            }
            if end.saturating_duration_since(Instant::now()) <= PAUSE {
                return Err(with_outcome(last, lost));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The result of a failed attempt.
struct Refused {
    error: Error,
    /// Whether the request may have had an effect.
    lost: bool,
    next: Next,
}

/// The next step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Stop: any other node would refuse too.
    Nothing,
    /// Try another node: this one rejects the client's credentials, or doesn't know the call.
    NotHere,
    /// Try another node: there was no connection.
    Unreached,
    /// Try again, with this node or another.
    Again,
}

async fn try_once<T, F, Answering>(
    shared: &Shared,
    address: &str,
    within: Duration,
    access: &Access,
    ask: F,
) -> Result<T, Refused>
where
    F: FnOnce(ShardmasterClient<Authorized>) -> Answering,
    Answering: Future<Output = Result<Response<T>, Status>>,
{
    let node = connect(shared, address, within, access);
    // Without a connection, nothing was sent.
    let unsent = |error: Error| {
        let next = if error.kind == ErrorKind::NotAuthenticated { Next::NotHere } else { Next::Unreached };
        Refused { error, lost: false, next }
    };
    let node = match tokio::time::timeout(within, node).await {
        Ok(connected) => connected.map_err(unsent)?,
        Err(_) => {
            let message = format!("{address} can't be reached");
            return Err(unsent(Error::not_executed(ErrorKind::Unavailable, message)));
        }
    };
    match tokio::time::timeout(within, ask(node)).await {
        Ok(answer) => answer.map(Response::into_inner).map_err(|status| refused(address, &status)),
        Err(_) => {
            let error = Error::not_executed(ErrorKind::Timeout, too_late(address));
            Err(Refused { error, lost: true, next: Next::Again })
        }
    }
}

/// Connects to a node of the client's cluster. A call to the shardmaster can't name its cluster, so the node must
/// identify itself first, unless the client has a stream to it.
async fn connect(
    shared: &Shared,
    address: &str,
    within: Duration,
    access: &Access,
) -> Result<ShardmasterClient<Authorized>, Error> {
    let channel = access.channel(address, within).await?;
    if !shared.with(|engine| engine.cluster.connected().iter().any(|connected| connected == address)) {
        let mut admin = AdminClient::new(access.authorize(channel.clone()))
            .max_decoding_message_size(wire::MESSAGE_BYTES_MAX);
        let metadata = match admin.get_routing(RoutingRequest {}).await {
            Ok(response) => response.into_parts().0,
            // A node that doesn't know the call, or denies it, still names its cluster.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
                status.metadata().clone()
            }
            Err(status) => return Err(refused(address, &status).error),
        };
        shared.with(|engine| engine.cluster.check_response(address, &metadata))?;
    }
    Ok(ShardmasterClient::new(access.authorize(channel)).max_decoding_message_size(wire::MESSAGE_BYTES_MAX))
}

fn too_late(address: &str) -> String {
    format!("the shardmaster didn't answer in time through {address}")
}

fn refused(address: &str, status: &Status) -> Refused {
    let alert = Access::alert(status);
    let (kind, next) = match status.code() {
        _ if alert.is_some() => (ErrorKind::NotAuthenticated, Next::NotHere),
        Code::FailedPrecondition | Code::AlreadyExists | Code::NotFound => {
            (ErrorKind::Precondition, Next::Nothing)
        }
        Code::InvalidArgument | Code::OutOfRange => (ErrorKind::Invalid, Next::Nothing),
        Code::PermissionDenied => (ErrorKind::NotAllowed, Next::NotHere),
        // The maximum number of groups is reached, so waiting doesn't help.
        Code::ResourceExhausted if metadata::reason(status) == Some(Reason::Limit) => {
            let lost = metadata::outcome(status).is_some_and(|outcome| outcome != Outcome::NotExecuted);
            return Refused { error: Cause::ClusterFull.error(status.message()), lost, next: Next::Nothing };
        }
        Code::ResourceExhausted if metadata::reason(status) == Some(Reason::DiskFull) => {
            (ErrorKind::DiskFull, Next::Again)
        }
        Code::ResourceExhausted => (ErrorKind::Busy, Next::Again),
        Code::DeadlineExceeded | Code::Cancelled => (ErrorKind::Timeout, Next::Again),
        // The address may not be a client port.
        Code::Unimplemented => (ErrorKind::Protocol, Next::NotHere),
        Code::Unauthenticated => (ErrorKind::NotAuthenticated, Next::NotHere),
        Code::Ok | Code::Unknown | Code::Aborted | Code::Internal | Code::Unavailable | Code::DataLoss => {
            (ErrorKind::Unavailable, Next::Again)
        }
    };
    // A permanent refusal means that nothing was done. For any other failure, only the node can say so.
    let lost = metadata::outcome(status)
        .map_or(next == Next::Again && kind != ErrorKind::Busy, |outcome| outcome != Outcome::NotExecuted);
    let message = alert.unwrap_or_else(|| status.message().to_string());
    let message = match (kind, next) {
        (ErrorKind::Timeout, _) => too_late(address),
        (_, Next::NotHere) => format!("{address}: {message}"),
        _ => message,
    };
    Refused { error: Error::not_executed(kind, message), lost, next }
}

fn with_outcome(error: Error, lost: bool) -> Error {
    let outcome = if lost { Outcome::Unknown } else { Outcome::NotExecuted };
    Error { outcome, ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_executed_needs_a_response_from_the_node() {
        let silent = refused("h:1", &Status::unavailable("the connection broke"));
        assert!(silent.lost);
        assert_eq!(silent.next, Next::Again);
        let mut status = Status::unavailable("group 0 has no leader");
        status
            .metadata_mut()
            .insert(metadata::OUTCOME_KEY, tonic::metadata::MetadataValue::from_static("not executed"));
        assert!(!refused("h:1", &status).lost);
        let known = refused("h:1", &Status::failed_precondition("there is no group 9"));
        assert_eq!(known.next, Next::Nothing);
        assert!(!known.lost);
        assert_eq!(known.error.kind, ErrorKind::Precondition);
    }

    #[test]
    fn an_authentication_failure_tries_another_node() {
        let out = refused("h:1", &Status::unauthenticated("a token is needed"));
        assert_eq!(out.next, Next::NotHere);
        assert!(!out.lost);
        assert_eq!(
            (out.error.kind, out.error.message.as_str()),
            (ErrorKind::NotAuthenticated, "h:1: a token is needed")
        );
        assert_eq!(refused("h:1", &Status::permission_denied("no")).error.kind, ErrorKind::NotAllowed);
    }
}
