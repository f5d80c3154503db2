//! The gRPC service of the shardmaster: changes of the assignment, ShardMaps, migrations, rebalancing, drained
//! nodes, members of groups. Every node offers it, and forwards requests to the shardmaster's leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::refusal::{status, status_of};
use paxos::ids::{GroupId, NodeId};
use shardmaster::command::{Command, Measure, Policy, Reply};
use shardmaster::history::{MapChange, ShardMap};
use shardmaster::ids::{ConfigNum, SHARDMASTER, ShardId};
use shardmaster::members::{GroupMembers, Layout};
use shardmaster::query::{Answer, Query};
use shardmaster::refusal::Refusal;
use shardmaster::tenants::{self, TenantCommand, TenantError};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};
use wire::codec::size::{RESPONSE_BYTES, fitting};
use wire::v1;
use wire::v1::shardmaster_server::Shardmaster;

use crate::cluster::balance::{Balancer, change_of};
use crate::cluster::member_requests::MemberRequest;
use crate::cluster::members::progress;
use crate::cluster::placement::survey;
use crate::extensions::{describe_tenants, tenant_from};
use crate::groups::client::{GroupClient, GroupClientError};

/// How long to look for the shardmaster's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for a leader that says what a change waits for. `kvctl status` doesn't wait much longer.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum time that a change of members waits for this node to learn of a new node.
const TABLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The shardmaster's service.
pub(crate) struct ShardmasterService {
    groups: Arc<GroupClient>,
    balancer: Arc<Balancer>,
}

impl ShardmasterService {
    pub(crate) fn new(groups: Arc<GroupClient>, balancer: Arc<Balancer>) -> ShardmasterService {
        ShardmasterService { groups, balancer }
    }

    async fn query(&self, query: Query) -> Result<Answer, Status> {
        self.groups.query(query, LEADER_TIMEOUT).await.map_err(|error| unanswered(&error))
    }

    async fn submit(&self, command: Command) -> Result<Reply, Status> {
        match self.groups.submit(command, LEADER_TIMEOUT).await.map_err(|error| unanswered(&error))? {
            Reply::Refused(refusal) => Err(self.refused(&refusal)),
            reply => Ok(reply),
        }
    }

    async fn change(&self, command: Command, dry_run: bool) -> Result<Response<v1::ChangeResponse>, Status> {
        let reply = if dry_run {
            match self.query(Query::DryRun(command)).await? {
                Answer::DryRun(Reply::Refused(refusal)) => return Err(self.refused(&refusal)),
                Answer::DryRun(reply) => reply,
                _ => return Err(mismatched()),
            }
        } else {
            self.submit(command).await?
        };
        let Reply::Changed { config, already, changes } = reply else { return Err(mismatched()) };
        let changes = changes.iter().map(change_of).collect();
        Ok(Response::new(v1::ChangeResponse { config: config.0, already, changes }))
    }

    /// The status of a refused command. One of the cluster's first nodes registers soon after its start, so the
    /// client should retry until then.
    fn refused(&self, refusal: &Refusal) -> Status {
        match refusal {
            Refusal::UnknownNode(node) if self.groups.context.directory.founders.contains(node) => {
                status(Code::Unavailable, &refusal.to_string(), "NOT_REGISTERED", v1::Outcome::NotExecuted)
            }
            // The client repeats the request, which is then planned again.
            Refusal::OutdatedPlan(_) => {
                status(Code::Unavailable, &refusal.to_string(), "BUSY", v1::Outcome::NotExecuted)
            }
            _ => refused(refusal),
        }
    }

    /// Replaces the states and nodes that the groups had when the map was created by their current ones. Groups that
    /// no longer exist are dropped.
    async fn with_present_states(&self, mut map: v1::ShardMap) -> Result<v1::ShardMap, Status> {
        let Answer::Routing(routing) = self.query(Query::Routing { newer_than: 0 }).await? else {
            return Ok(map);
        };
        map.groups.retain_mut(|group| {
            let now = routing.groups.iter().find(|now| {
                (now.group_ref.group.0, now.group_ref.generation.0) == (group.id, group.generation)
            });
            if let Some(now) = now {
                group.state = now.state.word().to_string();
                group.nodes = now.members.iter().map(|member| member.node.0).collect();
            }
            now.is_some()
        });
        Ok(map)
    }

    async fn drained(&self) -> Result<Vec<NodeId>, Status> {
        match self.query(Query::Drained).await? {
            Answer::Drained(drained) => Ok(drained),
            _ => Err(mismatched()),
        }
    }

    /// Answers a change of members with its result, or with what the result would be.
    async fn change_of_members(
        &self,
        request: MemberRequest,
        dry_run: bool,
    ) -> Result<Response<v1::MembersResponse>, Status> {
        let context = &self.groups.context;
        let mut layout = self.layout().await?;
        let cluster = survey(context, &self.balancer, &layout).await;
        // A shardmaster whose replicas differ doesn't list its moves, and a change of its members is the repair.
        let is_removal = matches!(request, MemberRequest::Remove { .. });
        let holders = if is_removal { self.holders().await? } else { BTreeSet::new() };
        let prepared = request.prepare(&layout, &cluster, &holders)?;
        prepared.check_size(&layout)?;
        if let Answer::DryRun(Reply::Refused(refusal)) =
            self.query(Query::DryRun(prepared.command.clone())).await?
        {
            return Err(self.refused(&refusal));
        }
        prepared.check(&cluster)?;
        // The cluster must not undo the operator's choice.
        if let Command::ChangeMembers { group, .. } = prepared.command
            && layout.pinned.insert(group)
            && !dry_run
        {
            self.submit(Command::SetPinned { group, pinned: true }).await?;
        }
        if !dry_run {
            self.submit(prepared.command).await?;
        }
        let groups = prepared.groups.iter().map(|members| members_of(members, &layout)).collect();
        Ok(Response::new(v1::MembersResponse { groups, waiting: Vec::new() }))
    }

    async fn layout(&self) -> Result<Layout, Status> {
        let context = &self.groups.context;
        // This node may not know of a node that has just registered.
        let caught_up = async {
            let Answer::Routing(routing) =
                self.query(Query::Routing { newer_than: context.directory.version() }).await.ok()?
            else {
                return None;
            };
            Some(context.directory.newer_than(routing.version - 1).await)
        };
        let _best_effort = timeout(TABLE_TIMEOUT, caught_up).await;
        match self.query(Query::Layout).await? {
            Answer::Layout(layout) => Ok(layout),
            _ => Err(mismatched()),
        }
    }

    /// The groups that own a shard, or are the destination of an open move.
    async fn holders(&self) -> Result<BTreeSet<GroupId>, Status> {
        // In this order, a move that completes between the two reads is in both.
        let Answer::Migrations(migrations) = self.query(Query::Migrations).await? else {
            return Err(mismatched());
        };
        let Answer::Routing(routing) = self.query(Query::Routing { newer_than: 0 }).await? else {
            return Err(mismatched());
        };
        let destinations = migrations.iter().filter(|it| it.state.is_open()).map(|it| it.to);
        Ok(destinations.chain(routing.owners.iter().map(|owner| owner.group.group)).collect())
    }

    /// The members of all groups, with their leaders and what their changes wait for.
    async fn progress_of(&self, layout: &Layout) -> Vec<v1::GroupMembers> {
        let mut asked = JoinSet::new();
        for members in layout.groups.iter().cloned() {
            let groups = self.groups.clone();
            let mut listed = members_of(&members, layout);
            asked.spawn(async move {
                listed.leader =
                    groups.context.leader_of(members.group_ref.group).map_or(0, |leader| leader.0);
                if !members.is_settled() {
                    // The next step is due anyway, and its answer says what it waits for.
                    let answer =
                        timeout(PROGRESS_TIMEOUT, groups.step_members(members.group_ref, Some(&members)))
                            .await;
                    listed.leader = answer.iter().flatten().next().map_or(0, |answer| answer.leader.0);
                    listed.progress = answer.as_ref().map_or("looks for a leader".to_string(), progress);
                } else if groups.context.node.generation(members.group_ref.group).is_none() {
                    // Without a replica, this node knows no leader.
                    let answer =
                        timeout(PROGRESS_TIMEOUT, groups.step_members(members.group_ref, None)).await;
                    listed.leader = answer.iter().flatten().next().map_or(0, |answer| answer.leader.0);
                }
                listed
            });
        }
        let mut groups = asked.join_all().await;
        groups.sort_by_key(|listed| listed.group);
        groups
    }

    /// The reasons why changes of the placement are pending, according to the shardmaster's leader.
    async fn waiting(&self) -> Option<Vec<String>> {
        let load = self.groups.load_of(self.groups.last_leader(SHARDMASTER)?);
        Some(timeout(PROGRESS_TIMEOUT, load).await.ok()??.node?.waiting)
    }

    async fn policy(&self) -> Result<(bool, Policy), Status> {
        match self.query(Query::Policy).await? {
            Answer::Policy { paused, policy } => Ok((paused, policy)),
            _ => Err(mismatched()),
        }
    }
}

fn members_of(members: &GroupMembers, layout: &Layout) -> v1::GroupMembers {
    let present = &members.present.members;
    v1::GroupMembers {
        group: members.group_ref.group.0,
        voters: present.voters.iter().map(|node| node.0).collect(),
        standbys: present.standbys.iter().map(|node| node.0).collect(),
        desired: members.desired.iter().map(|member| member.node.0).collect(),
        settled: members.is_settled(),
        pinned: layout.pinned.contains(&members.group_ref.group),
        ..v1::GroupMembers::default()
    }
}

/// The further nodes that a client of release 0.6.0 names in the metadata of `RemoveNode`.
fn removed_with(headers: &MetadataMap) -> Result<BTreeSet<NodeId>, Status> {
    let Some(ids) = headers.get(wire::REMOVED_WITH_KEY) else { return Ok(BTreeSet::new()) };
    let nodes =
        ids.to_str().ok().and_then(|ids| ids.split(' ').map(|id| id.parse().ok().map(NodeId)).collect());
    nodes.ok_or_else(|| {
        Status::invalid_argument(format!("{} isn't a list of node ids", wire::REMOVED_WITH_KEY))
    })
}

fn mismatched() -> Status {
    Status::internal("an answer to another question")
}

/// The status of a refused command. Nothing was changed.
fn refused(refusal: &Refusal) -> Status {
    let (code, name) = match refusal {
        Refusal::Invalid | Refusal::IdReused => (Code::InvalidArgument, "INVALID"),
        Refusal::ReservedGroup
        | Refusal::ReplicaCount { .. }
        | Refusal::DuplicateNode(_)
        | Refusal::NothingToMove
        | Refusal::Tenants(_)
        | Refusal::UnknownShard { .. } => (Code::InvalidArgument, "INVALID"),
        Refusal::TooManyGroups { .. } => (Code::ResourceExhausted, "LIMIT"),
        _ => (Code::FailedPrecondition, "PRECONDITION"),
    };
    status(code, &refusal.to_string(), name, v1::Outcome::NotExecuted)
}

fn unanswered(error: &GroupClientError) -> Status {
    let message = format!("the shardmaster doesn't answer: {error}");
    match error {
        GroupClientError::NotExecuted(_) => {
            status(Code::Unavailable, &message, "NO_LEADER", v1::Outcome::NotExecuted)
        }
        GroupClientError::Unknown(_) => status(Code::Unknown, &message, "TIMEOUT", v1::Outcome::Unknown),
        GroupClientError::Refused(refusal) => status_of(refusal),
    }
}

fn map_of(map: &ShardMap, newest: ConfigNum) -> v1::ShardMap {
    let groups = map.groups.iter().map(|group| v1::MapGroup {
        id: group.group_ref.group.0,
        generation: group.group_ref.generation.0,
        state: group.state.word().to_string(),
        nodes: group.nodes.iter().map(|node| node.0).collect(),
    });
    v1::ShardMap {
        config: map.config.0,
        newest: newest.0,
        change: map.made_by.clone(),
        made_at: map.made_at.0,
        desired: map.desired.iter().map(|group| group.0).collect(),
        groups: groups.collect(),
    }
}

fn line_of(change: &MapChange) -> v1::HistoryLine {
    v1::HistoryLine {
        config: change.config.0,
        change: change.made_by.clone(),
        made_at: change.made_at.0,
        changes: change.changes.iter().map(change_of).collect(),
    }
}

fn policy_of(policy: &Policy) -> v1::RebalancePolicy {
    let by = match policy.measure {
        Measure::Off => "none",
        Measure::Count => "count",
        Measure::Load => "load",
    };
    v1::RebalancePolicy {
        by: by.to_string(),
        tolerance_percent: policy.tolerance_percent,
        cooldown_ms: policy.cooldown_ms,
        p99_max_us: policy.p99_max_us,
    }
}

fn policy_from(policy: v1::RebalancePolicy) -> Result<Policy, Status> {
    let measure = match policy.by.as_str() {
        "none" => Measure::Off,
        "count" => Measure::Count,
        "load" => Measure::Load,
        other => {
            return Err(Status::invalid_argument(format!("rebalance by {other:?}: none, count or load")));
        }
    };
    let v1::RebalancePolicy { tolerance_percent, cooldown_ms, p99_max_us, .. } = policy;
    Ok(Policy { measure, tolerance_percent, cooldown_ms, p99_max_us })
}

fn shard(number: u32) -> Result<ShardId, Status> {
    u16::try_from(number).map(ShardId).map_err(|_| Status::invalid_argument(format!("{number} is no shard")))
}

#[tonic::async_trait]
impl Shardmaster for ShardmasterService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::ChangeResponse>, Status> {
        let v1::JoinRequest { group, nodes, dry_run } = request.into_inner();
        let nodes = nodes.into_iter().map(NodeId).collect();
        self.change(Command::Join { group: GroupId(group), nodes }, dry_run).await
    }

    async fn leave(
        &self,
        request: Request<v1::LeaveRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let v1::LeaveRequest { group, dry_run } = request.into_inner();
        self.change(Command::Leave { group: GroupId(group) }, dry_run).await
    }

    async fn r#move(
        &self,
        request: Request<v1::MoveRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let v1::MoveRequest { shards, to, dry_run } = request.into_inner();
        let shards = shards.into_iter().map(shard).collect::<Result<Vec<_>, Status>>()?;
        self.change(Command::Move { shards, to: GroupId(to) }, dry_run).await
    }

    async fn query(&self, request: Request<v1::QueryRequest>) -> Result<Response<v1::ShardMap>, Status> {
        let config = request.into_inner().config;
        let latest = match self.query(Query::Map(None)).await? {
            Answer::Map(Some(map)) => map,
            _ => return Err(mismatched()),
        };
        if config == 0 || config == latest.config.0 {
            return Ok(Response::new(self.with_present_states(map_of(&latest, latest.config)).await?));
        }
        match self.query(Query::Map(Some(ConfigNum(config)))).await? {
            Answer::Map(Some(map)) => Ok(Response::new(map_of(&map, latest.config))),
            Answer::Map(None) => {
                let message = format!("there is no ShardMap {config}: the newest is {}", latest.config.0);
                Err(status(Code::NotFound, &message, "NOT_FOUND", v1::Outcome::NotExecuted))
            }
            _ => Err(mismatched()),
        }
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryResponse>, Status> {
        let v1::HistoryRequest { from, limit, first } = request.into_inner();
        let from = from.max(first);
        match self.query(Query::History { from: ConfigNum(from), limit }).await? {
            Answer::History(lines) => {
                let mut lines: Vec<v1::HistoryLine> = lines.iter().map(line_of).collect();
                lines.truncate(fitting(&lines, RESPONSE_BYTES));
                Ok(Response::new(v1::HistoryResponse { lines }))
            }
            _ => Err(mismatched()),
        }
    }

    async fn migrations(
        &self,
        _: Request<v1::MigrationsRequest>,
    ) -> Result<Response<v1::MigrationsResponse>, Status> {
        let (paused, _) = self.policy().await?;
        let config = match self.query(Query::Map(None)).await? {
            Answer::Map(Some(map)) => map.config.0,
            _ => return Err(mismatched()),
        };
        let Answer::Migrations(found) = self.query(Query::Migrations).await? else {
            return Err(mismatched());
        };
        let (migrations, copy_rates) = self.balancer.with_progress(&found).await;
        Ok(Response::new(v1::MigrationsResponse { config, migrations, paused, copy_rates }))
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceResponse>, Status> {
        let v1::RebalanceRequest { paused, policy, run_once } = request.into_inner();
        if let Some(paused) = paused {
            self.submit(Command::SetPaused(paused)).await?;
        }
        if let Some(policy) = policy {
            self.submit(Command::SetPolicy(policy_from(policy)?)).await?;
        }
        let (paused, policy) = self.policy().await?;
        let (last, planned) = self.balancer.plan_now(policy, run_once).await;
        let policy = Some(policy_of(&policy));
        Ok(Response::new(v1::RebalanceResponse { paused, policy, last, planned }))
    }

    async fn nodes(&self, _: Request<v1::NodesRequest>) -> Result<Response<v1::NodesResponse>, Status> {
        let Answer::Nodes(nodes) = self.query(Query::Nodes).await? else { return Err(mismatched()) };
        let drained = self.drained().await?;
        let nodes = nodes.into_iter().filter(|info| !info.is_gone()).map(|info| v1::RegisteredNode {
            node: info.node.0,
            client_address: info.client,
            drained: drained.contains(&info.node),
        });
        Ok(Response::new(v1::NodesResponse { nodes: nodes.collect() }))
    }

    async fn members(&self, _: Request<v1::MembersRequest>) -> Result<Response<v1::MembersResponse>, Status> {
        let Answer::Layout(layout) = self.query(Query::Layout).await? else { return Err(mismatched()) };
        let (groups, waiting) = tokio::join!(self.progress_of(&layout), self.waiting());
        Ok(Response::new(v1::MembersResponse { groups, waiting: waiting.unwrap_or_default() }))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::MembersResponse>, Status> {
        let v1::ChangeMembersRequest { group, add, remove, dry_run } = request.into_inner();
        let nodes = |nodes: Vec<u32>| nodes.into_iter().map(NodeId).collect();
        let request = MemberRequest::Change { group: GroupId(group), add: nodes(add), remove: nodes(remove) };
        self.change_of_members(request, dry_run).await
    }

    async fn replace_node(
        &self,
        request: Request<v1::ReplaceNodeRequest>,
    ) -> Result<Response<v1::MembersResponse>, Status> {
        let v1::ReplaceNodeRequest { old, new, dry_run } = request.into_inner();
        let request = MemberRequest::Replace { old: NodeId(old), new: NodeId(new) };
        self.change_of_members(request, dry_run).await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::MembersResponse>, Status> {
        let mut with = removed_with(request.metadata())?;
        let v1::RemoveNodeRequest { node, dry_run, removed_with } = request.into_inner();
        with.extend(removed_with.into_iter().map(NodeId));
        self.change_of_members(MemberRequest::Remove { node: NodeId(node), with }, dry_run).await
    }

    async fn tenants(
        &self,
        request: Request<v1::TenantsRequest>,
    ) -> Result<Response<v1::TenantsResponse>, Status> {
        let answer = self.query(Query::Tenants).await?;
        let Answer::Tenants(tenancy, groups) = answer else { return Err(mismatched()) };
        Ok(Response::new(
            describe_tenants(&self.groups, &tenancy, &groups, request.get_ref().with_storage).await,
        ))
    }

    async fn set_tenants(
        &self,
        request: Request<v1::SetTenantsRequest>,
    ) -> Result<Response<v1::SetTenantsResponse>, Status> {
        let v1::SetTenantsRequest { version, tenants, dry_run } = request.into_inner();
        let tenants = tenants::validated(tenants.into_iter().map(tenant_from).collect());
        let tenants = tenants.map_err(|error| refused(&Refusal::Tenants(error)))?;
        let command = Command::Tenants(TenantCommand::Replace(version, tenants));
        let reply = if dry_run {
            let Answer::DryRun(reply) = self.query(Query::DryRun(command)).await? else {
                return Err(mismatched());
            };
            reply
        } else {
            self.groups.submit(command, LEADER_TIMEOUT).await.map_err(|error| unanswered(&error))?
        };
        match reply {
            Reply::Refused(refusal) if refusal != Refusal::Tenants(TenantError::Outdated) => {
                Err(refused(&refusal))
            }
            reply => Ok(Response::new(v1::SetTenantsResponse { outdated: reply != Reply::Done })),
        }
    }

    async fn pin(&self, request: Request<v1::PinRequest>) -> Result<Response<v1::PinResponse>, Status> {
        let v1::PinRequest { group, pinned } = request.into_inner();
        self.submit(Command::SetPinned { group: GroupId(group), pinned }).await?;
        Ok(Response::new(v1::PinResponse {}))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Result<Response<v1::DrainResponse>, Status> {
        let v1::DrainRequest { node, drained, dry_run } = request.into_inner();
        let command = Command::SetDrained { node: NodeId(node), drained };
        if dry_run {
            if let Answer::DryRun(Reply::Refused(refusal)) = self.query(Query::DryRun(command)).await? {
                return Err(self.refused(&refusal));
            }
        } else {
            self.submit(command).await?;
        }
        Ok(Response::new(v1::DrainResponse {}))
    }
}
