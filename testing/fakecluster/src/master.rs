//! A fake shardmaster with simplified rules. Shards move to their desired groups when a client requests the
//! list of migrations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tonic::{Request, Response, Status};
use wire::v1::shardmaster_server::Shardmaster;
use wire::v1::{
    ChangeMembersRequest, ChangeResponse, DrainRequest, DrainResponse, GroupMembers, JoinRequest,
    LeaveRequest, MapGroup, MembersRequest, MembersResponse, Migration, MigrationsRequest,
    MigrationsResponse, MoveRequest, NodesRequest, NodesResponse, PinRequest, PinResponse, QueryRequest,
    RebalancePolicy, RebalanceRequest, RebalanceResponse, RegisteredNode, RemoveNodeRequest,
    ReplaceNodeRequest, SetTenantsRequest, SetTenantsResponse, ShardChange, ShardMap, TenantsRequest,
    TenantsResponse,
};

use super::World;

/// The state of the shardmaster.
#[derive(Default)]
pub struct Master {
    /// All shard maps, oldest first.
    pub maps: Vec<ShardMap>,
    /// Whether rebalancing is paused.
    pub paused: bool,
    /// The policy of rebalancing.
    pub policy: RebalancePolicy,
    /// Number of requests for migrations that are answered before the shards arrive.
    pub slowness: usize,
    /// The drained nodes.
    pub drained: BTreeSet<u32>,
    /// The nodes that were replaced. The routing table still names them.
    replaced: BTreeSet<u32>,
    /// The members of groups, if they aren't nodes 1 to 3.
    members: BTreeMap<u32, BTreeSet<u32>>,
}

impl Master {
    fn members(&self, group: u32) -> GroupMembers {
        let voters: Vec<u32> =
            self.members.get(&group).map_or(vec![1, 2, 3], |members| members.iter().copied().collect());
        GroupMembers {
            group,
            leader: 1,
            desired: voters.clone(),
            voters,
            settled: true,
            ..GroupMembers::default()
        }
    }

    /// Changes the members at once. Returns the group as it was, with the new desired members.
    fn change_members(&mut self, group: u32, add: &[u32], remove: &[u32], dry_run: bool) -> GroupMembers {
        let before = self.members(group);
        let mut desired: BTreeSet<u32> = before.desired.iter().chain(add).copied().collect();
        desired.retain(|node| !remove.contains(node));
        if !dry_run {
            self.members.insert(group, desired.clone());
        }
        let settled = desired.iter().eq(&before.voters);
        GroupMembers { desired: desired.into_iter().collect(), settled, ..before }
    }
}

pub(crate) struct Service {
    pub(crate) world: Arc<World>,
}

fn precondition(message: String) -> Status {
    Status::failed_precondition(message)
}

impl World {
    fn newest(&self) -> ShardMap {
        let mut master = self.master.lock();
        if master.maps.is_empty() {
            let ids: Vec<u32> = self.leaders.lock().keys().copied().collect();
            let group = |id| MapGroup { id, generation: 1, state: "active".to_owned(), nodes: vec![1, 2, 3] };
            master.maps.push(ShardMap {
                config: 1,
                newest: 1,
                change: "genesis".to_owned(),
                made_at: 5,
                desired: self.owners.lock().clone(),
                groups: ids.into_iter().map(group).collect(),
            });
        }
        master.maps.last().cloned().unwrap()
    }

    fn migrating(&self) -> Vec<ShardChange> {
        let desired = self.newest().desired;
        let owners = self.owners.lock().clone();
        let all = (0..).zip(owners.into_iter().zip(desired));
        all.filter(|(_, (from, to))| from != to)
            .map(|(shard, (from, to))| ShardChange { shard, from, to, source: from })
            .collect()
    }

    fn change(&self, word: String, mut next: ShardMap, dry_run: bool) -> ChangeResponse {
        let before = self.newest();
        let pairs = (0..).zip(before.desired.iter().zip(&next.desired));
        let changes: Vec<ShardChange> = pairs
            .filter(|(_, (from, to))| from != to)
            .map(|(shard, (from, to))| ShardChange { shard, from: *from, to: *to, source: *from })
            .collect();
        let already = before.desired == next.desired && before.groups == next.groups;
        if !dry_run && !already {
            next.config += 1;
            next.newest = next.config;
            next.change = word;
            self.master.lock().maps.push(next);
        }
        ChangeResponse { config: self.newest().config, already, changes }
    }
}

#[tonic::async_trait]
impl Shardmaster for Service {
    async fn history(
        &self,
        request: tonic::Request<wire::v1::HistoryRequest>,
    ) -> Result<tonic::Response<wire::v1::HistoryResponse>, tonic::Status> {
        let first = request.into_inner().first;
        let line = |map: &ShardMap| wire::v1::HistoryLine {
            config: map.config,
            change: map.change.clone(),
            ..wire::v1::HistoryLine::default()
        };
        self.world.newest();
        let maps = &self.world.master.lock().maps;
        // Returns one line at a time, so that the caller must request the others.
        let lines = maps.iter().filter(|map| map.config >= first).take(1).map(line).collect();
        Ok(Response::new(wire::v1::HistoryResponse { lines }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<ChangeResponse>, Status> {
        let JoinRequest { group, nodes, dry_run } = request.into_inner();
        let mut next = self.world.newest();
        match next.groups.iter().find(|known| known.id == group) {
            Some(known) if known.nodes != nodes => {
                return Err(precondition(format!("group {group} is there with other members")));
            }
            Some(_) => {}
            None => {
                if !dry_run {
                    self.world.leaders.lock().insert(group, 1);
                }
                let generation = next.config + 1;
                next.groups.push(MapGroup { id: group, generation, state: "active".to_owned(), nodes });
                let groups = next.groups.len();
                next.desired.iter_mut().step_by(groups).for_each(|owner| *owner = group);
            }
        }
        Ok(Response::new(self.world.change(format!("join {group}"), next, dry_run)))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<ChangeResponse>, Status> {
        let LeaveRequest { group, dry_run } = request.into_inner();
        let mut next = self.world.newest();
        if !next.groups.iter().any(|known| known.id == group) {
            return Err(precondition(format!("there is no group {group}")));
        }
        next.groups.retain(|known| known.id != group);
        let Some(heir) = next.groups.first().map(|heir| heir.id) else {
            return Err(precondition(format!("group {group} is the last one")));
        };
        next.desired.iter_mut().filter(|owner| **owner == group).for_each(|owner| *owner = heir);
        Ok(Response::new(self.world.change(format!("leave {group}"), next, dry_run)))
    }

    async fn r#move(&self, request: Request<MoveRequest>) -> Result<Response<ChangeResponse>, Status> {
        let MoveRequest { shards, to, dry_run } = request.into_inner();
        let mut next = self.world.newest();
        if !next.groups.iter().any(|known| known.id == to) {
            return Err(precondition(format!("there is no group {to}")));
        }
        for shard in shards {
            let owner = next.desired.get_mut(shard as usize);
            *owner.ok_or_else(|| precondition(format!("there is no shard {shard}")))? = to;
        }
        Ok(Response::new(self.world.change(format!("move -> {to}"), next, dry_run)))
    }

    async fn query(&self, request: Request<QueryRequest>) -> Result<Response<ShardMap>, Status> {
        let newest = self.world.newest();
        let config = request.into_inner().config;
        let master = self.world.master.lock();
        let found = master.maps.iter().find(|map| map.config == config || (config == 0 && **map == newest));
        let mut map =
            found.cloned().ok_or_else(|| Status::not_found(format!("there is no config {config}")))?;
        map.newest = newest.config;
        Ok(Response::new(map))
    }

    async fn migrations(
        &self,
        _: Request<MigrationsRequest>,
    ) -> Result<Response<MigrationsResponse>, Status> {
        let migration = |change: ShardChange| Migration {
            shard: change.shard,
            from: change.from,
            to: change.to,
            epoch: 2,
            state: "copying".to_owned(),
            reason: String::new(),
            copied: 3,
            total: 10,
            source: change.source,
        };
        let changes = self.world.migrating();
        let slow = {
            let mut master = self.world.master.lock();
            master.slowness = master.slowness.saturating_sub(1);
            master.slowness > 0
        };
        if !slow {
            for change in &changes {
                self.world.owners.lock()[change.shard as usize] = change.to;
                self.world.epochs.lock()[change.shard as usize] += 1;
                self.world.version.fetch_add(1, Ordering::Relaxed);
            }
        }
        let left = if slow { changes } else { Vec::new() };
        let migrations = left.into_iter().map(migration).collect();
        let config = self.world.newest().config;
        let paused = self.world.master.lock().paused;
        Ok(Response::new(MigrationsResponse { config, migrations, paused, copy_rates: Vec::new() }))
    }

    async fn rebalance(
        &self,
        request: Request<RebalanceRequest>,
    ) -> Result<Response<RebalanceResponse>, Status> {
        let RebalanceRequest { paused, policy, run_once: _ } = request.into_inner();
        let mut master = self.world.master.lock();
        master.paused = paused.unwrap_or(master.paused);
        if let Some(policy) = policy {
            master.policy = policy;
        }
        Ok(Response::new(RebalanceResponse {
            paused: master.paused,
            policy: Some(master.policy.clone()),
            last: String::new(),
            planned: Vec::new(),
        }))
    }

    async fn nodes(&self, _: Request<NodesRequest>) -> Result<Response<NodesResponse>, Status> {
        let Master { drained, replaced, .. } = &*self.world.master.lock();
        let node = |(node, address): (u32, &String)| RegisteredNode {
            node,
            client_address: address.clone(),
            drained: drained.contains(&node),
        };
        let nodes = (1..).zip(&self.world.addresses).filter(|(node, _)| !replaced.contains(node));
        Ok(Response::new(NodesResponse { nodes: nodes.map(node).collect() }))
    }

    async fn members(&self, _: Request<MembersRequest>) -> Result<Response<MembersResponse>, Status> {
        let mut groups: BTreeSet<u32> = self.world.newest().groups.iter().map(|group| group.id).collect();
        // A leaving group exists as long as it has a shard.
        groups.extend(self.world.owners.lock().iter());
        let master = self.world.master.lock();
        let groups = std::iter::once(0).chain(groups).map(|group| master.members(group)).collect();
        Ok(Response::new(MembersResponse { waiting: Vec::new(), groups }))
    }

    async fn change_members(
        &self,
        request: Request<ChangeMembersRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let ChangeMembersRequest { group, add, remove, dry_run } = request.into_inner();
        let group = self.world.master.lock().change_members(group, &add, &remove, dry_run);
        Ok(Response::new(MembersResponse { waiting: Vec::new(), groups: vec![group] }))
    }

    async fn remove_node(&self, _: Request<RemoveNodeRequest>) -> Result<Response<MembersResponse>, Status> {
        Err(Status::unimplemented("the fake cluster places no replicas"))
    }

    async fn tenants(&self, _: Request<TenantsRequest>) -> Result<Response<TenantsResponse>, Status> {
        Err(Status::unimplemented("the fake cluster has no tenants"))
    }

    async fn set_tenants(
        &self,
        _: Request<SetTenantsRequest>,
    ) -> Result<Response<SetTenantsResponse>, Status> {
        Err(Status::unimplemented("the fake cluster has no tenants"))
    }

    async fn pin(&self, _: Request<PinRequest>) -> Result<Response<PinResponse>, Status> {
        Err(Status::unimplemented("the fake cluster places no replicas"))
    }

    async fn replace_node(
        &self,
        request: Request<ReplaceNodeRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let ReplaceNodeRequest { old, new, dry_run } = request.into_inner();
        let groups: Vec<u32> = self.world.leaders.lock().keys().copied().collect();
        let mut master = self.world.master.lock();
        master.replaced.extend((!dry_run).then_some(old));
        let groups = std::iter::once(0).chain(groups);
        let groups = groups.map(|group| master.change_members(group, &[new], &[old], dry_run)).collect();
        Ok(Response::new(MembersResponse { waiting: Vec::new(), groups }))
    }

    /// The next node takes over all groups at once.
    async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        let DrainRequest { node, drained, dry_run } = request.into_inner();
        if !(1..=3).contains(&node) {
            return Err(precondition(format!("node {node} hasn't registered")));
        }
        if !dry_run && drained {
            self.world.master.lock().drained.insert(node);
            let mut leaders = self.world.leaders.lock();
            leaders.values_mut().filter(|leader| **leader == node).for_each(|leader| *leader = node % 3 + 1);
        } else if !dry_run {
            self.world.master.lock().drained.remove(&node);
        }
        Ok(Response::new(DrainResponse {}))
    }
}
