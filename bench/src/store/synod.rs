//! Synod: `kvserver` processes, its client library, and its unary service.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use client::{Client, ClientOptions, Consistency, Transaction};
use tonic::transport::{Channel, Endpoint};
use wire::v1;
use wire::v1::admin_client::AdminClient;
use wire::v1::kv_client::KvClient;

use super::nodes::{Node, addresses};
use super::plain::{self, Plain};
use super::{Calls, KEY_BYTES, Place, Read, Transacts};

pub(super) fn nodes(
    place: &Place,
    dir: &Path,
    groups: u32,
    count: u32,
    settings: &[(&str, &str)],
) -> Result<Vec<Node>> {
    let ports = addresses(3 * count as usize)?;
    let entries: String = ports.chunks(3).zip(1..).map(|(ports, id)| entry(id, ports)).collect();
    let text = format!("groups = {groups}\n{entries}");
    let node = |(ports, id): (&[String], u32)| configure(place, dir, id, &ports[0], &text, settings);
    ports.chunks(3).zip(1..).map(node).collect()
}

/// Returns the `[[nodes]]` entry of a node. `ports` has its addresses for clients, peers and HTTP.
pub(super) fn entry(id: u32, ports: &[String]) -> String {
    format!("[[nodes]]\nid = {id}\nclient = {:?}\npeer = {:?}\nhttp = {:?}\n", ports[0], ports[1], ports[2])
}

/// Writes the file of a node, without starting it. In the file, `text` follows the id and the data directory.
pub(super) fn configure(
    place: &Place,
    dir: &Path,
    id: u32,
    client: &str,
    text: &str,
    settings: &[(&str, &str)],
) -> Result<Node> {
    let file = dir.join(format!("{id}.toml"));
    let data = dir.join(id.to_string());
    std::fs::write(&file, format!("node = {id}\ndata_dir = \"{}\"\n{text}", data.display()))?;
    let mut arguments = vec!["--config".to_owned(), file.display().to_string()];
    arguments.extend(settings.iter().map(|(key, value)| format!("--{key}={value}")));
    let log = dir.join(format!("{id}.log"));
    Ok(Node::new(place.kvserver.clone(), arguments, log, client.to_owned()))
}

pub(super) async fn connect(nodes: &[Node]) -> Result<Client> {
    let endpoints = nodes.iter().map(|node| node.client.clone()).collect();
    Ok(Client::connect(ClientOptions { endpoints, ..ClientOptions::default() }).await?)
}

impl Calls for Client {
    async fn put(&self, key: [u8; KEY_BYTES], value: &Bytes) -> Result<()> {
        Client::put(self, &key, value).await?;
        Ok(())
    }

    async fn get(&self, key: [u8; KEY_BYTES], read: Read) -> Result<bool> {
        let consistency = match read {
            Read::Lease => Consistency::Lease,
            Read::Quorum => Consistency::Linearizable,
        };
        Ok(Client::get(&self.with_consistency(consistency), key).await?.is_some())
    }
}

impl Transacts for Client {
    async fn read(&self, key: [u8; KEY_BYTES]) -> Result<(i64, u64)> {
        let found = Client::get(self, key).await?.context("a key is gone")?;
        Ok((str::from_utf8(&found.value)?.parse()?, found.version))
    }

    async fn write_if(
        &self,
        versions: &[([u8; KEY_BYTES], u64)],
        numbers: [([u8; KEY_BYTES], i64); 2],
    ) -> Result<bool> {
        let txn =
            versions.iter().fold(Transaction::new(), |txn, (key, version)| txn.when_version(key, *version));
        let txn = numbers.iter().fold(txn, |txn, (key, number)| txn.put(key, number.to_string()));
        Ok(self.transact(txn).await?.held)
    }

    async fn add(&self, numbers: [([u8; KEY_BYTES], i64); 2]) -> Result<()> {
        let txn = numbers.iter().fold(Transaction::new(), |txn, (key, by)| txn.incr(key, *by));
        let _unconditional = self.transact(txn).await?;
        Ok(())
    }
}

/// A caller of the unary service.
#[derive(Clone)]
pub(crate) struct Unary(KvClient<Plain>);

pub(super) async fn connect_unary(nodes: &[Node]) -> Result<Unary> {
    let (connection, origin) = plain::connect(nodes).await?;
    Ok(Unary(KvClient::with_origin(connection, origin)))
}

pub(super) async fn channel(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
    Ok(endpoint.connect_timeout(Duration::from_secs(1)).connect().await?)
}

/// Returns the index of the node that leads group 1. A put would succeed at any node, since followers forward it.
pub(super) async fn leader(nodes: &[Node]) -> Result<usize> {
    for (at, node) in nodes.iter().enumerate().filter(|(_, node)| node.pid().is_some()) {
        if replica(node, 1).await.is_ok_and(|replica| replica.leader == at as u32 + 1) {
            return Ok(at);
        }
    }
    bail!("no node leads")
}

/// Transfers the leadership of a group to a node, and waits until the node leads.
pub(super) async fn hand_over(nodes: &[Node], group: u32, to: usize) -> Result<()> {
    let request = v1::TransferLeaderRequest { group, to: to as u32 + 1 };
    let until = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        let leader = replica(&nodes[to], group).await?.leader;
        if leader == request.to {
            return Ok(());
        }
        ensure!(tokio::time::Instant::now() < until, "node {} doesn't get to lead group {group}", request.to);
        if let Some(leader) = leader.checked_sub(1) {
            // The request is refused while the node lags behind, and then retried.
            let mut admin = AdminClient::new(channel(&nodes[leader as usize].client).await?);
            admin.transfer_leader(request).await?;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the status of a node's replica of a group.
pub(super) async fn replica(node: &Node, group: u32) -> Result<v1::ReplicaStatus> {
    let mut admin = AdminClient::new(channel(&node.client).await?);
    let status = admin.status(v1::StatusRequest {}).await?.into_inner();
    let replica = status.replicas.into_iter().find(|replica| replica.group == group);
    replica.with_context(|| format!("no replica of group {group}"))
}

impl Calls for Unary {
    async fn put(&self, key: [u8; KEY_BYTES], value: &Bytes) -> Result<()> {
        let key = Bytes::copy_from_slice(&key);
        self.0.clone().put(v1::PutRequest { key, value: value.clone(), ..v1::PutRequest::default() }).await?;
        Ok(())
    }

    async fn get(&self, key: [u8; KEY_BYTES], read: Read) -> Result<bool> {
        let consistency = match read {
            Read::Lease => v1::Consistency::Lease,
            Read::Quorum => v1::Consistency::Linearizable,
        };
        let key = Bytes::copy_from_slice(&key);
        let request = v1::GetRequest { key, consistency: consistency.into() };
        Ok(self.0.clone().get(request).await?.into_inner().found)
    }
}
