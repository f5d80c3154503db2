//! Starts etcd processes and calls their gRPC service.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;

use super::nodes::{Node, addresses};
use super::plain::{self, Plain};
use super::{Calls, KEY_BYTES, Place, Read, Transacts};
use proto::kv_client::KvClient;
use proto::maintenance_client::MaintenanceClient;

#[allow(missing_docs, unreachable_pub)]
pub(super) mod proto {
    tonic::include_proto!("etcdserverpb");
}

const NODES: usize = 3;
const TUNED: [(&str, &str); 2] = [("GOMAXPROCS", "1"), ("GOGC", "400")];
/// Timeout of a call. Only calls during an outage take so long.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn nodes(place: &Place, dir: &Path, is_tuned: bool) -> Result<Vec<Node>> {
    let program =
        place.peers.join("etcd/etcd").canonicalize().context("etcd: bench/install.sh fetches it")?;
    let ports = addresses(2 * NODES)?;
    let member = |(ports, id): (&[String], usize)| format!("n{id}=http://{}", ports[1]);
    let cluster = ports.chunks(2).zip(1..).map(member).collect::<Vec<_>>().join(",");
    let node = |(ports, id): (&[String], usize)| {
        let client = format!("http://{}", ports[0]);
        let peer = format!("http://{}", ports[1]);
        let data = dir.join(format!("n{id}"));
        let arguments = [
            format!("--name=n{id}"),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={cluster}"),
            "--initial-cluster-state=new".to_owned(),
            "--log-level=error".to_owned(),
        ];
        let log = dir.join(format!("n{id}.log"));
        let node = Node::new(program.clone(), arguments.into(), log, ports[0].clone());
        if is_tuned { node.with_environment(&TUNED) } else { node }
    };
    Ok(ports.chunks(2).zip(1..).map(node).collect())
}

/// A caller of the gRPC service.
#[derive(Clone)]
pub(crate) struct Caller(KvClient<Plain>);

pub(super) async fn connect(nodes: &[Node]) -> Result<Caller> {
    let (connection, origin) = plain::connect(nodes).await?;
    Ok(Caller(KvClient::with_origin(connection, origin)))
}

pub(super) async fn leader(nodes: &[Node]) -> Result<usize> {
    for (at, node) in nodes.iter().enumerate().filter(|(_, node)| node.pid().is_some()) {
        let Ok(channel) = super::synod::channel(&node.client).await else { continue };
        let Ok(status) = MaintenanceClient::new(channel).status(proto::StatusRequest {}).await else {
            continue;
        };
        let status = status.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(at);
        }
    }
    bail!("no node leads")
}

impl Caller {
    /// Puts a value at several keys in one transaction.
    pub(crate) async fn put_all(
        &self,
        keys: impl Iterator<Item = [u8; KEY_BYTES]>,
        value: &Bytes,
    ) -> Result<()> {
        let put = |key: [u8; KEY_BYTES]| proto::PutRequest {
            key: Bytes::copy_from_slice(&key),
            value: value.clone(),
        };
        let success =
            keys.map(|key| proto::RequestOp { request_put: Some(put(key)), request_range: None }).collect();
        self.0.clone().txn(proto::TxnRequest { compare: Vec::new(), success }).await?;
        Ok(())
    }

    /// Deletes the keys from `first` up to but not including `end`. Returns their number.
    pub(crate) async fn delete_range(&self, first: &[u8], end: &[u8]) -> Result<u64> {
        let [key, range_end] = [first, end].map(Bytes::copy_from_slice);
        let response = self.0.clone().delete_range(proto::DeleteRangeRequest { key, range_end }).await?;
        Ok(response.into_inner().deleted.try_into()?)
    }
}

impl Calls for Caller {
    async fn put(&self, key: [u8; KEY_BYTES], value: &Bytes) -> Result<()> {
        let request = proto::PutRequest { key: Bytes::copy_from_slice(&key), value: value.clone() };
        let mut request = tonic::Request::new(request);
        request.set_timeout(CALL_TIMEOUT);
        self.0.clone().put(request).await?;
        Ok(())
    }

    async fn get(&self, key: [u8; KEY_BYTES], _: Read) -> Result<bool> {
        let request = proto::RangeRequest { key: Bytes::copy_from_slice(&key), ..Default::default() };
        Ok(!self.0.clone().range(request).await?.into_inner().kvs.is_empty())
    }
}

impl Transacts for Caller {
    async fn read(&self, key: [u8; KEY_BYTES]) -> Result<(i64, u64)> {
        let request = proto::RangeRequest { key: Bytes::copy_from_slice(&key), ..Default::default() };
        let found = self.0.clone().range(request).await?.into_inner().kvs.pop().context("a key is gone")?;
        Ok((str::from_utf8(&found.value)?.parse()?, found.version.try_into()?))
    }

    async fn write_if(
        &self,
        versions: &[([u8; KEY_BYTES], u64)],
        numbers: [([u8; KEY_BYTES], i64); 2],
    ) -> Result<bool> {
        let mut request = proto::TxnRequest::default();
        for (key, version) in versions {
            request
                .compare
                .push(proto::Compare { key: Bytes::copy_from_slice(key), version: version.cast_signed() });
        }
        for (key, number) in numbers {
            let put =
                proto::PutRequest { key: Bytes::copy_from_slice(&key), value: number.to_string().into() };
            request.success.push(proto::RequestOp { request_put: Some(put), request_range: None });
        }
        Ok(self.0.clone().txn(request).await?.into_inner().succeeded)
    }

    async fn add(&self, _: [([u8; KEY_BYTES], i64); 2]) -> Result<()> {
        bail!("etcd can't add")
    }
}
