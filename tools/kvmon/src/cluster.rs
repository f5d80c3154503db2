//! Finds the nodes of the cluster and their zones, and remembers them during outages.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Access, ClientOptions};
use cmdline::demo;
use cmdline::failure::{Exit, Failure};
use cmdline::settings::{Endpoints, Flags, Settings};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wire::v1;

use crate::tasks::FailureLog;

/// Pause between two searches for the nodes.
const REFRESH: Duration = Duration::from_secs(5);

/// The answer of each node to a request for its status.
pub(crate) type Statuses = BTreeMap<u32, Result<v1::StatusResponse, Failure>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) address: String,
    /// Empty if the node names none, or has never answered.
    pub(crate) zone: String,
}

/// The cluster, as far as it is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// Empty until a node has sent it. A restore from a backup changes it.
    id: Vec<u8>,
    endpoints: Vec<String>,
    pub(crate) access: Access,
    /// Timeout of a call to one node.
    pub(crate) timeout: Duration,
    pub(crate) nodes: BTreeMap<u32, Node>,
}

impl Cluster {
    pub(crate) fn configure(&mut self, settings: &Settings) -> Result<(), Failure> {
        self.endpoints = match &settings.endpoints {
            Endpoints::Listed(endpoints) => endpoints.clone(),
            Endpoints::Demo(directory) => demo::endpoints(directory)?,
        };
        self.access = settings.access.clone();
        self.timeout = settings.timeout;
        Ok(())
    }

    /// Keeps the cluster up to date in the background. That includes the credentials, which may be renewed.
    ///
    /// Fails if the settings are wrong, or if the nodes refuse them. A cluster that is down is no reason to fail.
    pub(crate) async fn follow(flags: Flags) -> Result<watch::Receiver<Cluster>, Failure> {
        let mut cluster = Cluster::default();
        cluster.configure(&Settings::load(&flags, None)?)?;
        let mut failure = cluster.refresh().await.err();
        if let Some(refusal) = failure.take_if(|failure| failure.exit() == Exit::NotAllowed) {
            return Err(refusal);
        }
        let (sender, receiver) = watch::channel(cluster.clone());
        tokio::spawn(async move {
            let mut search_log = FailureLog::default();
            let mut settings_log = FailureLog::default();
            while sender.send(cluster.clone()).is_ok() {
                search_log.note("the search for nodes", failure.as_ref().map(Failure::message));
                sleep(REFRESH).await;
                let loaded = Settings::load(&flags, None).and_then(|settings| cluster.configure(&settings));
                settings_log.note("reloading the settings", loaded.as_ref().err().map(Failure::message));
                failure = cluster.refresh().await.err();
            }
        });
        Ok(receiver)
    }

    /// Updates the list of nodes, and asks each for its status.
    pub(crate) async fn refresh(&mut self) -> Result<Statuses, Failure> {
        // The endpoints come first, because another cluster may have taken over the address of a former node.
        let list = match self.list_nodes(self.endpoints.iter()).await {
            Ok(list) => list,
            Err(failure) => {
                self.list_nodes(self.nodes.values().map(|node| &node.address)).await.map_err(|_| failure)?
            }
        };
        if list.is_complete {
            self.nodes.retain(|id, _| list.addresses.contains_key(id));
        }
        for (id, address) in list.addresses {
            self.nodes.entry(id).or_default().address = address;
        }
        let calls = self.nodes.iter().map(|(&id, node)| {
            let status =
                within(self.timeout, status_of(id, node.address.clone(), self.access.clone(), self.timeout));
            async move { (id, status.await) }
        });
        let statuses: Statuses = JoinSet::from_iter(calls).join_all().await.into_iter().collect();
        for status in statuses.values().flatten() {
            self.nodes.entry(status.node).or_default().zone.clone_from(&status.zone);
            if !status.cluster.is_empty() {
                self.id = status.cluster.to_vec();
            }
        }
        Ok(statuses)
    }

    /// Asks at all addresses, and returns the best answer.
    async fn list_nodes(&self, addresses: impl Iterator<Item = &String>) -> Result<NodeList, Failure> {
        let mut calls: JoinSet<_> =
            addresses.map(|address| list_at(address.clone(), self.access.clone(), self.timeout)).collect();
        let mut best = Err(Failure::new(Exit::Unavailable, "UNAVAILABLE", "no node is known"));
        while let Some(Ok(answer)) = calls.join_next().await {
            match answer {
                Ok(list) if list.is_complete => return Ok(list),
                Ok(list) => best = Ok(list),
                Err(failure) if best.as_ref().is_err_and(|it| it.exit() != Exit::NotAllowed) => {
                    best = Err(failure)
                }
                Err(_) => {}
            }
        }
        best
    }

    pub(crate) fn client_options(&self, timeout: Duration) -> ClientOptions {
        let others = self.nodes.values().map(|node| &node.address).filter(|it| !self.endpoints.contains(it));
        let endpoints = self.endpoints.iter().chain(others).cloned().collect();
        ClientOptions { endpoints, timeout, access: self.access.clone(), ..ClientOptions::default() }
    }

    /// Whether a client that was connected to `earlier` can go on.
    pub(crate) fn keeps_clients_of(&self, earlier: &Cluster) -> bool {
        self.id == earlier.id && self.access == earlier.access && self.endpoints == earlier.endpoints
    }
}

struct NodeList {
    addresses: BTreeMap<u32, String>,
    /// Without a majority of the shardmaster, the list has only the members of groups, and may be outdated.
    is_complete: bool,
}

async fn list_at(address: String, access: Access, limit: Duration) -> Result<NodeList, Failure> {
    let failed = |status| Failure::of_call(&address, &access, status);
    let routing = within(limit, async {
        client::admin(&address, limit, &access)
            .await?
            .get_routing(v1::RoutingRequest {})
            .await
            .map_err(failed)
    });
    let members = routing.await?.into_inner().groups.into_iter().flat_map(|group| group.members);
    let mut addresses: BTreeMap<u32, String> = members.map(|it| (it.node, it.client_address)).collect();
    let registered = within(limit, async {
        client::shardmaster(&address, limit, &access).await?.nodes(v1::NodesRequest {}).await.map_err(failed)
    });
    let is_complete = match registered.await {
        Ok(list) => {
            addresses.extend(list.into_inner().nodes.into_iter().map(|it| (it.node, it.client_address)));
            true
        }
        Err(failure) if failure.exit() == Exit::NotAllowed => return Err(failure),
        Err(_) => false,
    };
    addresses.retain(|_, address| !address.is_empty());
    Ok(NodeList { addresses, is_complete })
}

async fn status_of(
    id: u32,
    address: String,
    access: Access,
    limit: Duration,
) -> Result<v1::StatusResponse, Failure> {
    let response = client::admin(&address, limit, &access).await?.status(v1::StatusRequest {}).await;
    let status = response.map_err(|status| Failure::of_call(&address, &access, status))?.into_inner();
    if status.node != id {
        return Err(Failure::new(Exit::Failed, "FAILED", format!("n{} answers at {address}", status.node)));
    }
    Ok(status)
}

/// Limits the duration of a call as a whole. The timeouts of a connection don't cover its TLS handshake.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Err(Failure::new(Exit::Unavailable, "TIMEOUT", "no answer in time"));
    timeout(limit, call).await.unwrap_or_else(late)
}
