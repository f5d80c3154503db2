//! Chooses the cluster for admin calls, by the same rules as a [`client::Client`]: the endpoints must lead to one cluster,
//! or to the two clusters of a mirror, of which the one with the newest timeline counts.

use client::{Authorized, Survey};
use cmdline::failure::{Exit, Failure};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use wire::v1::admin_client::AdminClient;
use wire::v1::{Hello, Routing, RoutingRequest};

use super::{CallOptions, Node, call, statuses};
use crate::route::Relay;

/// The routing table of an endpoint.
pub(crate) struct Table {
    pub(crate) routing: Routing,
    pub(crate) relay: Option<Relay>,
    pub(crate) address: String,
}

impl Table {
    /// A node on an empty disk knows only its configuration, so any member knows more.
    fn is_of_member(&self) -> bool {
        self.relay.as_ref().is_none_or(Relay::knows_cluster)
    }

    fn cluster(&self) -> Option<u128> {
        self.relay.as_ref()?.cluster()
    }

    fn lists(&self, address: &str) -> bool {
        self.routing.groups.iter().flat_map(|group| &group.members).any(|it| it.client_address == address)
    }
}

/// Returns the table of an endpoint of the right cluster, or `None` if no endpoint has one.
pub(crate) async fn choose(endpoints: &[Node], reach: &CallOptions) -> Result<Option<Table>, Failure> {
    let mut tables = gather(endpoints, reach).await?;
    tables.sort_by_key(|table| !table.is_of_member());
    let mut clusters = tables.iter().filter_map(Table::cluster);
    let first = clusters.next();
    if clusters.any(|other| Some(other) != first) {
        let newest = newest_cluster(&tables, reach).await?;
        tables.retain(|table| table.cluster() == newest);
    }
    Ok(tables.into_iter().next())
}

/// Asks all endpoints, and waits only briefly for the others once a member has answered. Fails if there is no table, and
/// an endpoint has rejected this client.
async fn gather(endpoints: &[Node], reach: &CallOptions) -> Result<Vec<Table>, Failure> {
    let began = Instant::now();
    let mut asked = JoinSet::new();
    for Node { address, .. } in endpoints {
        let (address, reach) = (address.clone(), reach.clone());
        asked.spawn(async move { (table_at(address.clone(), reach).await, address) });
    }
    let mut awaited: Vec<&String> = endpoints.iter().map(|node| &node.address).collect();
    let mut tables: Vec<Table> = Vec::new();
    let mut refused = None;
    let mut first_answer = None;
    loop {
        let next = match tables.iter().find(|table| table.is_of_member()) {
            Some(table) => {
                let at = *first_answer.get_or_insert_with(Instant::now);
                let grace = Survey::grace(at - began, awaited.iter().all(|address| table.lists(address)));
                timeout_at(at + grace, asked.join_next()).await.unwrap_or(None)
            }
            None => asked.join_next().await,
        };
        let Some(Ok((answer, address))) = next else { break };
        awaited.retain(|other| **other != address);
        match answer {
            Ok(table) if !table.routing.groups.is_empty() => tables.push(table),
            Err(failure) if failure.exit() == Exit::NotAllowed => refused = Some(failure),
            Ok(_) | Err(_) => {}
        }
    }
    refused.filter(|_| tables.is_empty()).map_or(Ok(tables), Err)
}

async fn table_at(address: String, reach: CallOptions) -> Result<Table, Failure> {
    let endpoint = address.clone();
    let ask = |mut node: AdminClient<Authorized>| async move {
        let response = node.get_routing(RoutingRequest {}).await?;
        let relay = Relay::at(&address, response.metadata());
        Ok(response.map(|routing| Table { routing, relay, address }))
    };
    call(endpoint, reach, ask).await
}

/// Asks the endpoints of several clusters for their roles in a mirror. Fails if the clusters are unrelated.
async fn newest_cluster(tables: &[Table], reach: &CallOptions) -> Result<Option<u128>, Failure> {
    let nodes: Vec<Node> = tables.iter().map(|it| Node { id: None, address: it.address.clone() }).collect();
    let answers = statuses(&nodes, reach).await;
    let mut survey = Survey::default();
    for (table, answer) in tables.iter().zip(&answers) {
        let Some(cluster) = table.cluster() else { continue };
        let is_described = || {
            tables.iter().zip(&answers).any(|(it, answer)| it.cluster() == Some(cluster) && answer.is_ok())
        };
        match answer {
            Ok(status) => {
                let (routing, mirror) = (Some(table.routing.clone()), status.mirror.clone());
                survey.record(
                    &table.address,
                    cluster,
                    Hello { node: status.node, routing, mirror, ..Hello::default() },
                );
            }
            Err(_) if is_described() => {}
            Err(failure) => return Err(failure.clone()),
        }
    }
    survey.check()?;
    Ok(survey.newest())
}
