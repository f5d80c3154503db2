//! The admin service of the package `synod.v2`: the upgrade, overloads, known nodes, routes, and one injected fault.
//! It never needs a quorum.

use std::sync::Arc;

use daemon::config;
use daemon::ports::connections::{Connection, Connections};
use kvstore::routing::GROUPS_MAX;
use paxos::ids::NodeId;
use paxos::rsm::formats::Formats;
use runtime::api::{Health, ReplicaStatus};
use runtime::upgrade::{Hold, PREVIOUS_RELEASE, Upgrade};
use tonic::{Request, Response, Status};
use wire::v2;

use crate::groups::client::GroupClient;
use crate::node::context::NodeContext;
use crate::node::directory::{Directory, NodeEntry};
use crate::ops::reach;

/// Minimum number of refused writes that counts as an overload. Single writes also expire after a pause or an election.
const OVERLOAD_WRITES_MIN: u64 = 10;

/// The service.
pub(crate) struct AdministrationV2 {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) groups: Arc<GroupClient>,
    /// The configured addresses of this node.
    pub(crate) own: config::NodeEntry,
    /// The connections of the client port, if faults may be injected.
    pub(crate) breakable: Option<Arc<Connections>>,
}

#[tonic::async_trait]
impl v2::admin_server::Admin for AdministrationV2 {
    async fn status(
        &self,
        request: Request<v2::StatusRequest>,
    ) -> Result<Response<v2::StatusResponse>, Status> {
        let status =
            self.context.status().await.ok_or_else(|| Status::unavailable("the node doesn't answer"))?;
        let tested = &request.get_ref().test_groups;
        if tested.len() > usize::from(GROUPS_MAX) + 1 {
            return Err(Status::invalid_argument("a cluster has fewer groups than test_groups names"));
        }
        // A node that doesn't serve reports that as its condition, and clients avoid it like one that is down.
        let unreached_groups =
            if status.health.serves() { reach::unreached(&self.groups, tested).await } else { Vec::new() };
        let detours =
            self.groups.paths.detours().into_iter().map(|(to, via)| v2::Detour { to: to.0, via: via.0 });
        Ok(Response::new(v2::StatusResponse {
            unreached_groups,
            detours: detours.collect(),
            is_disk_full: status.health == Health::DiskFull,
            peer_address: self.own.peer.clone(),
            client_address: self.own.client.clone(),
            upgrade: Some(encode(&self.context.node.handle().upgrade())),
            overloads: status.replicas.iter().filter_map(overload_of).collect(),
            nodes: known_nodes(&self.context.directory),
            is_full: matches!(status.health, Health::MemoryFull | Health::DiskFull),
            disputed_groups: status
                .replicas
                .iter()
                .filter(|it| it.is_disputed())
                .map(|it| it.group.0)
                .collect(),
        }))
    }

    async fn set_hold(&self, request: Request<v2::SetHoldRequest>) -> Result<Response<v2::Upgrade>, Status> {
        let v2::SetHoldRequest { held, decision } = request.into_inner();
        // Otherwise a single call could take the last number, and no later decision would count.
        if decision > u64::from(u32::MAX).saturating_add(self.context.node.handle().upgrade().hold.number) {
            return Err(Status::invalid_argument("the number of the decision is far above the last one"));
        }
        let saved = self.context.node.handle().set_hold(Hold { number: decision, is_held: held }).await;
        Ok(Response::new(encode(&saved.map_err(Status::unavailable)?)))
    }

    async fn disconnect(
        &self,
        request: Request<v2::DisconnectRequest>,
    ) -> Result<Response<v2::DisconnectResponse>, Status> {
        let Some(connections) = &self.breakable else {
            return Err(Status::permission_denied("this node was started without faults.enabled"));
        };
        connections.close_others(request.extensions().get::<Arc<Connection>>().map(|own| own.number()));
        Ok(Response::new(v2::DisconnectResponse {}))
    }
}

fn known_nodes(directory: &Directory) -> Vec<v2::KnownNode> {
    let table = directory.table();
    let masters = directory.masters();
    let known = |(node, entry): (&NodeId, &NodeEntry)| v2::KnownNode {
        node: node.0,
        client_address: entry.client.clone(),
        peer_address: entry.peer.clone(),
        has_shardmaster: masters.contains(node),
    };
    table.nodes.iter().filter(|(_, entry)| !entry.is_gone()).map(known).collect()
}

fn overload_of(replica: &ReplicaStatus) -> Option<v2::Overload> {
    let refused_writes = replica.refusals.recent;
    (refused_writes >= OVERLOAD_WRITES_MIN).then_some(v2::Overload { group: replica.group.0, refused_writes })
}

fn encode(upgrade: &Upgrade) -> v2::Upgrade {
    v2::Upgrade {
        formats: upgrade.readable.0.into(),
        // A directory may still have older formats, but the next batch ends that, even under a hold.
        formats_in_use: upgrade.in_use.max(Formats::PREVIOUS).0.into(),
        previous_release: PREVIOUS_RELEASE.to_owned(),
        can_go_back: upgrade.in_use <= Formats::PREVIOUS,
        held: upgrade.hold.is_held,
        decision: upgrade.hold.number,
    }
}
