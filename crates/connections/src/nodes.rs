//! Finds the nodes of a cluster, and sends admin calls to all of them in parallel.

mod endpoints;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Authorized};
use cmdline::failure::{Exit, Failure, NO_CLUSTER_HINT};
use cmdline::settings::Endpoints;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Response, Status};
use views::states::Role;
use wire::channel::Channel;
use wire::v1::admin_client::AdminClient;
use wire::v1::shardmaster_client::ShardmasterClient;
use wire::v1::{
    MembersRequest, MembersResponse, MigrationsRequest, MigrationsResponse, NodesRequest, RegisteredNode,
    Routing, StatusRequest, StatusResponse,
};
use wire::v2::KnownNode;
use wire::v2::admin_client::AdminClient as AdminV2;

use crate::context::Context;
use crate::launcher::cluster::DemoDirectory;
use crate::route::{self, Relay};
use crate::states::role_of;
use endpoints::Table;

/// A node and its address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// `None` as long as no node that knows the id was reached.
    pub id: Option<u32>,
    /// The address for clients.
    pub address: String,
}

impl Node {
    /// Returns the name of the node for messages and the first column of tables.
    pub fn name(&self) -> String {
        self.id.map_or_else(|| self.address.clone(), |id| format!("n{id}"))
    }
}

impl From<&KnownNode> for Node {
    fn from(known: &KnownNode) -> Node {
        Node { id: Some(known.node), address: known.client_address.clone() }
    }
}

impl From<&RegisteredNode> for Node {
    fn from(registered: &RegisteredNode) -> Node {
        Node { id: Some(registered.node), address: registered.client_address.clone() }
    }
}

/// Options of a call to a node.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// Timeout of the call, including the connection.
    pub within: Duration,
    /// Credentials and trusted certificates.
    pub access: Access,
    /// The endpoint through which nodes are reached if their own addresses fail.
    relay: Arc<Mutex<Option<Relay>>>,
    /// The connection to each node, if the calls share them.
    channels: Option<Arc<Mutex<BTreeMap<String, SharedChannel>>>>,
}

type SharedChannel = Arc<OnceCell<Channel>>;

impl CallOptions {
    /// Options for a demo cluster, which uses no TLS and needs no credentials.
    pub fn plain(within: Duration) -> CallOptions {
        CallOptions { within, access: Access::default(), relay: Arc::default(), channels: None }
    }

    /// Makes all calls to a node share one connection. The node is verified only once, so this suits one round of calls.
    #[must_use]
    pub fn sharing_connections(self) -> CallOptions {
        CallOptions { channels: Some(Arc::default()), ..self }
    }

    /// Connects to the admin service of a node.
    pub async fn admin(&self, node: &Node) -> Result<AdminClient<Authorized>, Failure> {
        Ok(route::admin(self.channel(node).await?, &self.access))
    }

    /// Connects to the admin service of the package `synod.v2`.
    pub async fn admin_v2(&self, node: &Node) -> Result<AdminV2<Authorized>, Failure> {
        Ok(AdminV2::new(self.access.authorize(self.channel(node).await?)))
    }

    /// Connects to the shardmaster through a node.
    pub async fn shardmaster(&self, node: &Node) -> Result<ShardmasterClient<Authorized>, Failure> {
        let channel = self.access.authorize(self.channel(node).await?);
        Ok(ShardmasterClient::new(channel).max_decoding_message_size(wire::MESSAGE_BYTES_MAX))
    }

    async fn channel(&self, node: &Node) -> Result<Channel, Failure> {
        let Some(channels) = &self.channels else { return self.connect(node).await };
        let key = format!("{} {}", node.name(), node.address);
        let shared = channels.lock().entry(key).or_default().clone();
        shared.get_or_try_init(|| self.connect(node)).await.cloned()
    }

    async fn connect(&self, node: &Node) -> Result<Channel, Failure> {
        let relay = self.relay.lock().clone();
        match relay.zip(node.id) {
            Some((relay, id)) => relay.connect(id, &node.address, self.within, &self.access).await,
            None => Ok(self.access.channel(&node.address, self.within).await?),
        }
    }

    /// Waits for a call until the timeout. The connection has a timer of the same length, and the failure is the
    /// same whichever fires first.
    pub async fn limit<T>(&self, call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let began = Instant::now();
        match tokio::time::timeout(self.within, call).await {
            Ok(answer) if answer.is_ok() || began.elapsed() < self.within => answer,
            _ => {
                let message = format!("no answer in {} ms", self.within.as_millis());
                Err(Failure::new(Exit::Unavailable, "TIMEOUT", message))
            }
        }
    }
}

/// Returns the options for a call to one node.
pub fn reach(context: &Context) -> CallOptions {
    let within = context.settings.node_timeout;
    let access = context.settings.access.clone();
    CallOptions { within, access, relay: context.relay.clone(), channels: None }
}

/// Returns the voters of all groups and of the shardmaster, ordered by id. They come from the first member that answers
/// and, for a demo cluster, also from its directory. If no node answers, returns the endpoints themselves, but fails
/// if one of them rejected this client. Also fails if the endpoints lead to unrelated clusters.
pub async fn discover(context: &Context) -> Result<Vec<Node>, Failure> {
    let (mut nodes, known) = discover_known(context).await?;
    add_missing(&mut nodes, known.iter().filter(|node| node.has_shardmaster).map(Node::from));
    Ok(nodes)
}

/// Returns the nodes of [`discover`] that a routing table names, and all nodes that its node knows.
async fn discover_known(context: &Context) -> Result<(Vec<Node>, Vec<KnownNode>), Failure> {
    let known: Vec<Node> = match &context.settings.endpoints {
        Endpoints::Demo(directory) => {
            let nodes = DemoDirectory::open(directory)?.running()?.nodes;
            nodes.into_iter().map(|n| Node { id: Some(n.id), address: n.client }).collect()
        }
        _ => context.endpoints()?.into_iter().map(|address| Node { id: None, address }).collect(),
    };
    let reach = reach(context).sharing_connections();
    let Some(Table { routing, relay, address }) = endpoints::choose(&known, &reach).await? else {
        return Ok((known, Vec::new()));
    };
    // The nodes of a demo are on this machine.
    *context.relay.lock() = relay.filter(|_| !context.speaks_to_demo());
    Ok((with_members(&known, &routing), nodes_known_to(address, &reach).await))
}

/// Asks a node for all nodes of its cluster. There are none if it doesn't answer, or this client may not ask.
async fn nodes_known_to(address: String, reach: &CallOptions) -> Vec<KnownNode> {
    let status = reach.limit(async {
        let mut admin = reach.admin_v2(&Node { id: None, address }).await?;
        Ok(admin.status(wire::v2::StatusRequest::default()).await?.into_inner())
    });
    status.await.map(|status| status.nodes).unwrap_or_default()
}

/// Like [`discover`], with the nodes that have no replica. Also returns the registered nodes, if the shardmaster answers.
pub async fn discover_all(context: &Context) -> Result<(Vec<Node>, Vec<RegisteredNode>), Failure> {
    let (mut all, known) = discover_known(context).await?;
    add_missing(&mut all, known.iter().filter(|node| node.has_shardmaster).map(Node::from));
    let registered = registered(&all, &reach(context)).await;
    match &registered {
        Some(registered) => {
            add_missing(&mut all, registered.iter().map(Node::from));
            omit_removed(&mut all, registered, &reach(context)).await;
        }
        // This list may also have nodes that a configuration names, and that never started.
        None => add_missing(&mut all, known.iter().map(Node::from)),
    }
    Ok((all, registered.unwrap_or_default()))
}

/// Omits the nodes that the shardmaster has removed. The routing table of an endpoint may still name them.
async fn omit_removed(all: &mut Vec<Node>, registered: &[RegisteredNode], reach: &CallOptions) {
    let is_registered = |node: &Node| node.id.is_none_or(|id| registered.iter().any(|it| it.node == id));
    if all.iter().all(is_registered) {
        return;
    }
    // A founder is a member before it has registered.
    let Some(MembersResponse { groups, .. }) = members(all, reach).await else { return };
    let is_member = |id: u32| groups.iter().any(|it| it.voters.contains(&id) || it.desired.contains(&id));
    all.retain(|node| is_registered(node) || node.id.is_some_and(is_member));
}

fn add_missing(nodes: &mut Vec<Node>, others: impl Iterator<Item = Node>) {
    for other in others {
        if !nodes.iter().any(|node| node.id == other.id) {
            nodes.push(other);
        }
    }
    nodes.sort_by_key(|node| node.id);
}

/// Returns the members of all groups, and the known nodes that have an id.
pub fn with_members(known: &[Node], routing: &Routing) -> Vec<Node> {
    let members = routing.groups.iter().flat_map(|group| &group.members);
    let members = members.map(|member| (member.node, member.client_address.as_str()));
    let known = known.iter().filter_map(|node| Some((node.id?, node.address.as_str())));
    let by_id: BTreeMap<u32, &str> = members.chain(known).collect();
    by_id.into_iter().map(|(id, address)| Node { id: Some(id), address: address.to_owned() }).collect()
}

/// Sends the same call to all these nodes in parallel. Returns the answers in the order of the nodes. A node
/// that doesn't answer in time gives a failure.
pub async fn on_all<T, F, Answering>(nodes: &[Node], reach: &CallOptions, ask: F) -> Vec<Result<T, Failure>>
where
    T: Send + 'static,
    F: Fn(AdminClient<Authorized>) -> Answering + Clone + Send + 'static,
    Answering: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let start = |node: &Node| tokio::spawn(call_node(node.clone(), reach.clone(), ask.clone()));
    let asked: Vec<_> = nodes.iter().map(start).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for answer in asked {
        answers
            .push(answer.await.unwrap_or_else(|e| Err(Failure::new(Exit::Failed, "FAILED", e.to_string()))));
    }
    answers
}

/// Sends an admin call to whichever node answers at an address. The timeout includes the time for connecting.
pub async fn call<T, F, Answering>(address: String, reach: CallOptions, ask: F) -> Result<T, Failure>
where
    F: FnOnce(AdminClient<Authorized>) -> Answering,
    Answering: Future<Output = Result<Response<T>, Status>>,
{
    call_node(Node { id: None, address }, reach, ask).await
}

/// Sends an admin call to one node. The timeout includes the time for connecting.
pub async fn call_node<T, F, Answering>(node: Node, reach: CallOptions, ask: F) -> Result<T, Failure>
where
    F: FnOnce(AdminClient<Authorized>) -> Answering,
    Answering: Future<Output = Result<Response<T>, Status>>,
{
    let answered = reach.limit(async {
        let answer = ask(reach.admin(&node).await?).await;
        Ok(answer.map_err(|status| Failure::of_call(&node.address, &reach.access, status))?.into_inner())
    });
    answered.await
}

/// Returns the status of each of these nodes.
pub async fn statuses(nodes: &[Node], reach: &CallOptions) -> Vec<Result<StatusResponse, Failure>> {
    on_all(nodes, reach, |mut node| async move { node.status(StatusRequest {}).await }).await
}

/// Returns the shardmaster's list of moving shards, or `None` if no node answers in time.
pub async fn migrations(nodes: &[Node], reach: &CallOptions) -> Option<MigrationsResponse> {
    first_answer(nodes, reach, |mut node| async move { node.migrations(MigrationsRequest {}).await }).await
}

/// Returns the registered nodes, or `None` if no node answers in time.
pub async fn registered(nodes: &[Node], reach: &CallOptions) -> Option<Vec<RegisteredNode>> {
    let answer = first_answer(nodes, reach, |mut node| async move { node.nodes(NodesRequest {}).await });
    answer.await.map(|answer| answer.nodes)
}

/// Returns the members of all groups, or `None` if no node answers in time.
pub async fn members(nodes: &[Node], reach: &CallOptions) -> Option<MembersResponse> {
    first_answer(nodes, reach, |mut node| async move { node.members(MembersRequest {}).await }).await
}

/// Returns the registered nodes that aren't among the known ones, such as standbys and nodes without a replica.
pub fn others(known: &[Node], registered: &[RegisteredNode]) -> Vec<Node> {
    let is_known = |entry: &RegisteredNode| {
        known.iter().any(|node| {
            node.id == Some(entry.node) || (node.id.is_none() && node.address == entry.client_address)
        })
    };
    registered.iter().filter(|entry| !is_known(entry)).map(Node::from).collect()
}

/// Sends a call for the shardmaster to all nodes, and returns the first answer.
async fn first_answer<T, F, Answering>(nodes: &[Node], reach: &CallOptions, ask: F) -> Option<T>
where
    T: Send + 'static,
    F: Fn(ShardmasterClient<Authorized>) -> Answering + Clone + Send + 'static,
    Answering: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let mut asked = JoinSet::new();
    for node in nodes {
        let node = node.clone();
        let reach = reach.clone();
        let ask = ask.clone();
        asked.spawn(tokio::time::timeout(reach.within, async move {
            let node = reach.shardmaster(&node).await.ok()?;
            Some(ask(node).await.ok()?.into_inner())
        }));
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Ok(Some(answer))) = answer {
            return Some(answer);
        }
    }
    None
}

/// Returns the error that says most: a refusal of this client, or else the first one.
pub fn reason<T>(answers: &[Result<T, Failure>]) -> Option<&Failure> {
    answers
        .iter()
        .filter_map(|answer| answer.as_ref().err())
        .min_by_key(|failure| failure.exit() != Exit::NotAllowed)
}

/// Returns the failure for the case that no node answered, with its [`reason`].
pub fn nobody(nodes: &[Node], reason: Option<&Failure>) -> Failure {
    if let Some(refused) = reason.filter(|failure| failure.exit() == Exit::NotAllowed) {
        return refused.clone();
    }
    let addresses = nodes.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(", ");
    let why = reason.map(|failure| format!(": {}", failure.message())).unwrap_or_default();
    let hint = if reason.is_some_and(Failure::is_timeout) {
        "are the --endpoints right? If the nodes are busy or far away, raise --node-timeout"
    } else {
        NO_CLUSTER_HINT
    };
    Failure::new(Exit::Unavailable, "UNAVAILABLE", format!("no node answers ({addresses}){why}")).hint(hint)
}

/// Returns the node that leads a group, according to the nodes themselves. If several nodes report that they
/// lead, the one with the highest ballot counts.
pub fn leader_of(group: u32, statuses: &[Result<StatusResponse, Failure>]) -> Option<u32> {
    let replicas = statuses.iter().flatten().flat_map(|status| {
        status.replicas.iter().filter(|replica| replica.group == group).map(|replica| (status.node, replica))
    });
    replicas
        .filter(|(_, replica)| role_of(replica) == Role::Leader)
        .max_by_key(|(_, replica)| (replica.promised_round, replica.promised_node))
        .map(|(node, _)| node)
}

#[cfg(test)]
mod tests {
    use wire::v1::{Group, Member, ReplicaStatus};

    use super::*;

    #[test]
    fn members_of_all_groups_and_nodes_of_a_demo_once_each() {
        let member = |node: u32| Member { node, client_address: format!("h:{node}") };
        let group = |id, nodes: &[u32]| Group {
            id,
            members: nodes.iter().map(|n| member(*n)).collect(),
            ..Group::default()
        };
        let routing = Routing { groups: vec![group(1, &[3, 1]), group(2, &[1, 2])], ..Routing::default() };
        let node = |id, address: &str| Node { id, address: address.to_owned() };
        let members = [node(Some(1), "h:1"), node(Some(2), "h:2"), node(Some(3), "h:3")];
        assert_eq!(with_members(&[node(None, "proxy:1")], &routing), members);
        // Node 3 joined the demo, whose node 4 is in no group.
        let demo = [node(Some(1), "h:1"), node(Some(4), "h:4")];
        assert_eq!(with_members(&demo, &routing), [&members[..], &demo[1..]].concat());
    }

    #[test]
    fn an_old_leader_that_does_not_know_yet_does_not_count() {
        let says = |node, round, role: &str| {
            let replica = ReplicaStatus {
                group: 1,
                role: role.to_owned(),
                promised_round: round,
                ..ReplicaStatus::default()
            };
            Ok(StatusResponse { node, replicas: vec![replica], ..StatusResponse::default() })
        };
        let all = [says(1, 3, "leader"), says(2, 4, "leader"), says(3, 9, "follower")];
        assert_eq!(leader_of(1, &all), Some(2));
        assert_eq!(leader_of(2, &all), None);
    }

    #[tokio::test]
    async fn a_node_that_is_down_is_a_failure_in_time() {
        let node = Node { id: None, address: "127.0.0.1:1".to_owned() };
        let reach = CallOptions::plain(Duration::from_millis(500));
        let answers = statuses(std::slice::from_ref(&node), &reach).await;
        let failure = answers[0].as_ref().unwrap_err();
        assert_eq!(failure.exit(), Exit::Unavailable);
        assert!(nobody(&[node], Some(failure)).report().contains("127.0.0.1:1"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_has_one_message_even_if_the_timer_of_the_connection_fires_first() {
        let reach = CallOptions::plain(Duration::from_millis(20));
        let expired = async {
            // The timer of the connection, in virtual time.
            tokio::time::sleep(reach.within).await;
            Err::<(), _>(Failure::from(Status::cancelled("Timeout expired")))
        };
        assert_eq!(reach.limit(expired).await.unwrap_err().message(), "no answer in 20 ms");

        let refused = async { Err::<(), _>(Failure::from(Status::unavailable("refused"))) };
        assert_eq!(reach.limit(refused).await.unwrap_err().message(), "refused");
    }

    #[tokio::test]
    async fn a_silent_node_leads_to_a_hint_about_the_node_timeout() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let nodes = [Node { id: None, address: silent.local_addr().unwrap().to_string() }];
        let answers = statuses(&nodes, &CallOptions::plain(Duration::from_millis(50))).await;
        let report = nobody(&nodes, answers[0].as_ref().err()).report();
        assert!(report.contains("raise --node-timeout"), "{report}");
    }
}
