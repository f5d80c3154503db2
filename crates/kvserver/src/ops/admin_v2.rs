//! The admin service of the package `synod.v2`: the upgrade, overloads, known nodes, and one injected fault. It never needs a quorum.

use std::sync::Arc;

use daemon::ports::connections::{Connection, Connections};
use paxos::ids::NodeId;
use paxos::rsm::formats::Formats;
use runtime::api::{Health, ReplicaStatus};
use runtime::upgrade::{Hold, PREVIOUS_RELEASE, Upgrade};
use tonic::{Request, Response, Status};
use wire::v2;

use crate::node::context::NodeContext;
use crate::node::directory::{Directory, NodeEntry};

/// Minimum number of refused writes that counts as an overload. Single writes also expire after a pause or an election.
const OVERLOAD_WRITES_MIN: u64 = 10;

/// The service.
pub(crate) struct AdministrationV2 {
    pub(crate) context: Arc<NodeContext>,
    /// The connections of the client port, if faults may be injected.
    pub(crate) breakable: Option<Arc<Connections>>,
}

#[tonic::async_trait]
impl v2::admin_server::Admin for AdministrationV2 {
    async fn status(&self, _: Request<v2::StatusRequest>) -> Result<Response<v2::StatusResponse>, Status> {
        let status =
            self.context.status().await.ok_or_else(|| Status::unavailable("the node doesn't answer"))?;
        Ok(Response::new(v2::StatusResponse {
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
