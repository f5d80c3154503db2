//! Listings, counts, updates, watches and locks of Synod and etcd, behind one interface.

use std::slice;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use client::{ClaimOptions, Client, Tx};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use tonic::Streaming;
use tonic::codegen::http::Uri;
use wire::v1;

use super::etcd::proto as etcd;
use super::nodes::{Node, addresses};
use super::plain::{self, Plain};
use super::{Cluster, Kind, Place, synod};

#[allow(missing_docs, unreachable_pub)]
mod etcd_lock {
    tonic::include_proto!("v3lockpb");
}

/// Maximum number of puts in a transaction of etcd.
const TXN_PUTS_MAX: usize = 128;
/// Number of keys that are written at the same time when a store is filled.
const FILLED_KEYS: usize = 16 * TXN_PUTS_MAX;
/// Time to live of a lease of etcd, in seconds. It outlasts every measurement, so nobody renews it.
const LEASE_S: i64 = 86_400;

/// Makes one gRPC call for each operation, to its nodes in turn.
#[derive(Clone)]
pub(crate) enum Unary {
    Synod(v1::kv_client::KvClient<Plain>),
    Etcd(Plain, Uri),
}

/// Reads a key, and writes a value that depends on it, in the way that the store recommends.
#[derive(Clone)]
pub(crate) enum Updater {
    Synod(Client),
    Etcd(etcd::kv_client::KvClient<Plain>),
}

/// A stream of events from one node.
pub(crate) enum Watcher {
    Synod(Streaming<v1::WatchResponse>),
    Etcd(Streaming<etcd::WatchResponse>),
}

/// A client that takes locks, with connections of its own.
pub(crate) enum Locker {
    Synod(Client),
    Etcd { service: etcd_lock::lock_client::LockClient<Plain>, lease: i64 },
}

impl Unary {
    pub(crate) async fn connect(cluster: &Cluster, nodes: &[Node]) -> Result<Unary> {
        let (connection, origin) = plain::connect(nodes).await?;
        match cluster.kind {
            Kind::Synod { .. } => Ok(Unary::Synod(v1::kv_client::KvClient::with_origin(connection, origin))),
            Kind::Etcd | Kind::EtcdTuned => Ok(Unary::Etcd(connection, origin)),
            Kind::ZooKeeper => bail!("ZooKeeper has no gRPC service"),
        }
    }

    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        match self.clone() {
            Unary::Synod(mut kv) => drop(kv.put(v1::PutRequest { key, value, ..Default::default() }).await?),
            Unary::Etcd(connection, origin) => {
                let mut kv = etcd::kv_client::KvClient::with_origin(connection, origin);
                kv.put(etcd::PutRequest { key, value }).await?;
            }
        }
        Ok(())
    }

    /// Reads the keys with a prefix and their values, confirmed by a quorum. Returns their number.
    pub(crate) async fn list(&self, prefix: Bytes) -> Result<usize> {
        match self.clone() {
            Unary::Synod(mut kv) => {
                let consistency = v1::Consistency::Linearizable.into();
                let page = kv.scan(v1::ScanRequest { prefix, consistency, ..Default::default() }).await?;
                Ok(page.get_ref().pairs.len())
            }
            Unary::Etcd(connection, origin) => {
                let mut kv = etcd::kv_client::KvClient::with_origin(connection, origin);
                let range = etcd::RangeRequest { range_end: end_of(&prefix), key: prefix, count_only: false };
                Ok(kv.range(range).await?.get_ref().kvs.len())
            }
        }
    }

    /// Counts the keys with a prefix, confirmed by a quorum.
    pub(crate) async fn count(&self, prefix: Bytes) -> Result<u64> {
        match self.clone() {
            Unary::Synod(mut kv) => Ok(kv
                .scan(v1::ScanRequest { prefix, count: true, ..Default::default() })
                .await?
                .get_ref()
                .count),
            Unary::Etcd(connection, origin) => {
                let mut kv = etcd::kv_client::KvClient::with_origin(connection, origin);
                let range = etcd::RangeRequest { range_end: end_of(&prefix), key: prefix, count_only: true };
                Ok(kv.range(range).await?.get_ref().count.try_into()?)
            }
        }
    }

    /// Gets the keys with a prefix and a watch of their changes, which then ends. Returns the number of keys.
    pub(crate) async fn load_and_watch(&self, prefix: Bytes) -> Result<usize> {
        let Unary::Synod(mut kv) = self.clone() else {
            let keys = self.list(prefix.clone()).await?;
            return self.watch(prefix).await.map(|_| keys);
        };
        let keys = Some(v1::watch_request::Keys::Prefix(prefix));
        let request = v1::WatchRequest { keys, with_state: true, ..Default::default() };
        let mut responses = kv.watch(request).await?.into_inner();
        let mut kinds = Vec::new();
        while !kinds.contains(&v1::WatchKind::Synced) {
            let events = responses.message().await?.context("the watch has ended")?.events;
            kinds.extend(events.iter().map(v1::WatchEvent::kind));
        }
        Ok(kinds.into_iter().filter(|kind| *kind == v1::WatchKind::Exists).count())
    }

    /// Returns when the watch of a prefix has begun.
    pub(crate) async fn watch(&self, prefix: Bytes) -> Result<Watcher> {
        let mut watcher = match self.clone() {
            Unary::Synod(mut kv) => {
                let keys = Some(v1::watch_request::Keys::Prefix(prefix));
                Watcher::Synod(kv.watch(v1::WatchRequest { keys, ..Default::default() }).await?.into_inner())
            }
            Unary::Etcd(connection, origin) => {
                let create = etcd::WatchCreateRequest { range_end: end_of(&prefix), key: prefix };
                let requests = stream::iter([etcd::WatchRequest { create_request: Some(create) }]);
                let mut service = etcd::watch_client::WatchClient::with_origin(connection, origin);
                Watcher::Etcd(service.watch(requests.chain(stream::pending())).await?.into_inner())
            }
        };
        watcher.next_keys().await?;
        Ok(watcher)
    }
}

impl Updater {
    pub(crate) async fn connect(cluster: &Cluster) -> Result<Updater> {
        Ok(match Unary::connect(cluster, &cluster.nodes).await? {
            Unary::Synod(_) => Updater::Synod(cluster.client().await?),
            Unary::Etcd(connection, origin) => {
                Updater::Etcd(etcd::kv_client::KvClient::with_origin(connection, origin))
            }
        })
    }

    /// Reverses the value of a key that exists.
    pub(crate) async fn reverse(&self, key: Bytes) -> Result<()> {
        const ABSENT: &str = "the key is absent";
        let reversed = |value: &[u8]| value.iter().rev().copied().collect::<Bytes>();
        match self.clone() {
            Updater::Synod(client) => {
                let update = async move |tx: &mut Tx| {
                    let found = tx.get(key.clone()).await?.context(ABSENT)?;
                    tx.put(&key, reversed(&found.value));
                    Ok(())
                };
                client.run(update).await
            }
            Updater::Etcd(mut kv) => loop {
                let read = kv.range(etcd::RangeRequest { key: key.clone(), ..Default::default() }).await?;
                let found = read.into_inner().kvs.pop().context(ABSENT)?;
                let compare = vec![etcd::Compare { key: key.clone(), version: found.version }];
                let put = etcd::PutRequest { key: key.clone(), value: reversed(&found.value) };
                let success = vec![etcd::RequestOp { request_put: Some(put), request_range: None }];
                if kv.txn(etcd::TxnRequest { compare, success }).await?.get_ref().succeeded {
                    return Ok(());
                }
            },
        }
    }
}

impl Watcher {
    /// Returns the keys of the events in the next response, which may have none.
    pub(crate) async fn next_keys(&mut self) -> Result<Vec<Bytes>> {
        const ENDED: &str = "the watch has ended";
        match self {
            Watcher::Synod(responses) => {
                let events = responses.message().await?.context(ENDED)?.events;
                Ok(events.into_iter().map(|event| event.key).collect())
            }
            Watcher::Etcd(responses) => {
                let events = responses.message().await?.context(ENDED)?.events;
                Ok(events.into_iter().filter_map(|event| Some(event.kv?.key)).collect())
            }
        }
    }
}

impl Locker {
    /// Connects the client with this number. The clients of etcd are distributed over its nodes.
    pub(crate) async fn connect(cluster: &Cluster, number: usize) -> Result<Locker> {
        if let Kind::Synod { .. } = cluster.kind {
            return Ok(Locker::Synod(cluster.client().await?));
        }
        let node = &cluster.nodes[number % cluster.nodes.len()];
        let (connection, origin) = plain::connect(slice::from_ref(node)).await?;
        let mut leases = etcd::lease_client::LeaseClient::with_origin(connection.clone(), origin.clone());
        let lease = leases.lease_grant(etcd::LeaseGrantRequest { ttl: LEASE_S }).await?.get_ref().id;
        Ok(Locker::Etcd {
            service: etcd_lock::lock_client::LockClient::with_origin(connection, origin),
            lease,
        })
    }

    /// Waits for a lock, does the work, and releases the lock.
    pub(crate) async fn with_lock<T>(&self, name: &'static [u8], work: impl Future<Output = T>) -> Result<T> {
        match self {
            Locker::Synod(client) => {
                let claim = client.lock(name, ClaimOptions::default()).await?;
                let result = work.await;
                claim.release().await?;
                Ok(result)
            }
            Locker::Etcd { service, lease } => {
                let mut service = service.clone();
                let held = service.lock(etcd_lock::LockRequest { name: name.into(), lease: *lease }).await?;
                let result = work.await;
                service.unlock(etcd_lock::UnlockRequest { key: held.into_inner().key }).await?;
                Ok(result)
            }
        }
    }
}

/// Writes one value to all keys, in the fastest way that the store offers.
pub(crate) async fn fill(cluster: &Cluster, keys: &[Bytes], value: &Bytes) -> Result<()> {
    if let Unary::Etcd(connection, origin) = Unary::connect(cluster, &cluster.nodes).await? {
        let kv = etcd::kv_client::KvClient::with_origin(connection, origin);
        let put = |key: &Bytes| etcd::PutRequest { key: key.clone(), value: value.clone() };
        let put_all = async |keys: &[Bytes]| {
            let success = keys
                .iter()
                .map(|key| etcd::RequestOp { request_put: Some(put(key)), request_range: None })
                .collect();
            kv.clone().txn(etcd::TxnRequest { compare: Vec::new(), success }).await
        };
        for keys in keys.chunks(FILLED_KEYS) {
            try_join_all(keys.chunks(TXN_PUTS_MAX).map(&put_all)).await?;
        }
        return Ok(());
    }
    let client = cluster.client().await?;
    for keys in keys.chunks(FILLED_KEYS) {
        try_join_all(keys.iter().map(|key| client.put(key, value))).await?;
    }
    Ok(())
}

/// Starts Synod with one group on three nodes, which the first of them leads. A fourth node joins, and has no replica.
pub(crate) async fn start_with_outsider(place: &Place) -> Result<Cluster> {
    let mut cluster = Cluster::start(Kind::SYNOD, place, &[]).await?;
    cluster.spread_leaders(1).await?;
    // Unless another node leads the shardmaster, the cluster might move a leader.
    synod::hand_over(&cluster.nodes, 0, 2).await?;

    let dir = cluster.dir.path();
    let founder = std::fs::read_to_string(dir.join("1.toml"))?;
    let founders = &founder[founder.find("[[nodes]]").context("the file lists no nodes")?..];
    let ports = addresses(3)?;
    let text = format!("groups = 1\njoins = true\n{founders}{}", synod::entry(4, &ports));
    let mut node = synod::configure(place, dir, 4, &ports[0], &text, &[])?;
    node.start()?;
    await_listing(&cluster, &node).await?;
    cluster.nodes.push(node);
    Ok(cluster)
}

/// Waits until a new node answers a listing.
async fn await_listing(cluster: &Cluster, node: &Node) -> Result<()> {
    for _ in 0..600 {
        if let Ok(caller) = Unary::connect(cluster, slice::from_ref(node)).await
            && caller.list(Bytes::new()).await.is_ok()
        {
            return Ok(());
        }
        node.check()?;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    bail!("the node at {} doesn't join", node.client)
}

/// The first key above all keys with a prefix that ends with a slash.
fn end_of(prefix: &[u8]) -> Bytes {
    let name = prefix.strip_suffix(b"/").expect("the prefixes of the load end with a slash");
    [name, b"0"].concat().into()
}
