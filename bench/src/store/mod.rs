//! The measured stores: three nodes as processes, and their callers.

pub(crate) mod coordinating;
mod etcd;
mod nodes;
mod plain;
pub(crate) mod sharded;
mod synod;
mod zookeeper;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tempfile::TempDir;

use crate::sample::Sample;

pub(crate) use nodes::Node;

/// Size of a key, in bytes.
pub(crate) const KEY_BYTES: usize = 16;

/// A store and its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Synod with this number of groups and nodes.
    Synod { groups: u32, nodes: u32 },
    /// etcd with its default settings.
    Etcd,
    /// etcd with one Go thread and less frequent garbage collection, for more throughput on two cores.
    EtcdTuned,
    /// ZooKeeper with its default settings.
    ZooKeeper,
}

impl Kind {
    pub(crate) const SYNOD: Kind = Kind::Synod { groups: 1, nodes: 3 };

    pub(crate) fn name(self) -> String {
        match self {
            Kind::SYNOD => "synod".to_owned(),
            Kind::Synod { groups, nodes } => format!("synod-{groups}x{nodes}"),
            Kind::Etcd => "etcd".to_owned(),
            Kind::EtcdTuned => "etcd-tuned".to_owned(),
            Kind::ZooKeeper => "zookeeper".to_owned(),
        }
    }

    pub(crate) fn parse(name: &str) -> Result<Kind, String> {
        let all = [Kind::SYNOD, Kind::Etcd, Kind::EtcdTuned, Kind::ZooKeeper];
        let found = all.into_iter().find(|kind| kind.name() == name);
        found.ok_or_else(|| format!("\"{name}\" is none of synod, etcd, etcd-tuned, zookeeper"))
    }
}

/// The paths of programs and data on this machine.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) data: PathBuf,
    pub(crate) kvserver: PathBuf,
    pub(crate) peers: PathBuf,
}

impl Place {
    /// Returns the same place with the programs of another build.
    pub(crate) fn with_build(&self, dir: &Path) -> Result<Place> {
        Ok(Place { kvserver: dir.join("kvserver").canonicalize().context("--baseline")?, ..self.clone() })
    }
}

/// How callers reach a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    /// The fastest way that the store offers. For Synod this is its client library, which sends frames of
    /// many calls over one stream.
    Best,
    /// One gRPC call for each operation. For ZooKeeper the same as `Best`.
    Unary(Target),
}

/// The nodes that get unary calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// All nodes in turn, call by call.
    AnyNode,
    Leader,
    Follower,
    /// Each caller has a connection of its own. The connections go to all nodes in turn.
    OwnConnection,
}

/// How a read is made linearizable. etcd and ZooKeeper have only one way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    Lease,
    Quorum,
}

/// A running cluster. Dropping it ends its processes and removes its directories.
pub(crate) struct Cluster {
    kind: Kind,
    pub(crate) nodes: Vec<Node>,
    dir: TempDir,
}

impl Cluster {
    /// Starts a cluster with empty directories. Returns when it accepts writes.
    pub(crate) async fn start(kind: Kind, place: &Place, settings: &[(&str, &str)]) -> Result<Cluster> {
        let dir = tempfile::Builder::new().prefix("measured-").tempdir_in(&place.data)?;
        let nodes = match kind {
            Kind::Synod { groups, nodes } => synod::nodes(place, dir.path(), groups, nodes, settings)?,
            Kind::Etcd => etcd::nodes(place, dir.path(), false)?,
            Kind::EtcdTuned => etcd::nodes(place, dir.path(), true)?,
            Kind::ZooKeeper => zookeeper::nodes(place, dir.path())?,
        };
        let mut cluster = Cluster { kind, nodes, dir };
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.await_writes().await?;
        Ok(cluster)
    }

    /// Returns the resource usage so far.
    pub(crate) fn sample(&self) -> Result<Sample> {
        Sample::of(&self.pids(), self.dir.path())
    }

    /// Returns the Synod nodes that are writing a checkpoint. They have a checkpoint directory that isn't
    /// named in CURRENT yet.
    pub(crate) fn writing_checkpoints(&self) -> Result<Vec<usize>> {
        let mut writing = Vec::new();
        for (at, node) in self.data_dirs()?.iter().enumerate() {
            let names =
                std::fs::read_dir(node)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            let checkpoints = names.filter(|name| name.starts_with("checkpoint-")).count();
            if checkpoints > usize::from(node.join("CURRENT").exists()) {
                writing.push(at);
            }
        }
        Ok(writing)
    }

    /// Returns a client of Synod.
    pub(crate) async fn client(&self) -> Result<client::Client> {
        synod::connect(&self.nodes).await
    }

    /// Distributes the leadership of Synod's groups over this number of nodes, in turn.
    pub(crate) async fn spread_leaders(&self, over: usize) -> Result<()> {
        let Kind::Synod { groups, .. } = self.kind else { return Ok(()) };
        for (group, node) in (1..=groups).zip((0..over).cycle()) {
            synod::hand_over(&self.nodes, group, node).await?;
        }
        Ok(())
    }

    /// Starts Synod with two groups, whose leaders are on different nodes.
    pub(crate) async fn start_two_groups(place: &Place) -> Result<Cluster> {
        let cluster = Cluster::start(Kind::Synod { groups: 2, nodes: 3 }, place, &[]).await?;
        cluster.spread_leaders(2).await?;
        // Unless the third node leads the shardmaster, the cluster might move a leader.
        synod::hand_over(&cluster.nodes, 0, 2).await?;
        Ok(cluster)
    }

    /// Returns the status of a Synod node's replica of a group.
    pub(crate) async fn replica(&self, node: usize, group: u32) -> Result<wire::v1::ReplicaStatus> {
        synod::replica(&self.nodes[node], group).await
    }

    /// Returns the size of the logs of all Synod nodes on disk, including spare segments.
    pub(crate) fn log_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for node in self.data_dirs()? {
            for entry in std::fs::read_dir(node.join("log"))? {
                bytes += entry?.metadata()?.len();
            }
        }
        Ok(bytes)
    }

    fn data_dirs(&self) -> Result<Vec<PathBuf>> {
        let entries = std::fs::read_dir(self.dir.path())?.map(|entry| Ok(entry?.path()));
        let mut dirs: Vec<PathBuf> =
            entries.filter(|path| path.as_ref().map_or(true, |path| path.is_dir())).collect::<Result<_>>()?;
        dirs.sort();
        Ok(dirs)
    }

    /// Waits until a write succeeds.
    pub(crate) async fn await_writes(&self) -> Result<()> {
        let begun = async {
            loop {
                if let Ok(callers) = self.callers(1, 1, Via::Best).await
                    && callers[0].put([b'0'; KEY_BYTES], &Bytes::from_static(b"first")).await.is_ok()
                {
                    return Ok(());
                }
                self.nodes.iter().try_for_each(Node::check)?;
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        let limit = std::time::Duration::from_secs(300);
        tokio::time::timeout(limit, begun)
            .await
            .with_context(|| format!("{} takes no writes", self.kind.name()))?
    }

    /// Callers that share `connections`.
    pub(crate) async fn callers(&self, callers: usize, connections: usize, via: Via) -> Result<Vec<Caller>> {
        let mut shared = Vec::new();
        for number in 0..connections.clamp(1, callers) {
            shared.push(match (self.kind, via) {
                (Kind::Synod { .. }, Via::Best) => Caller::Synod(synod::connect(&self.nodes).await?),
                (Kind::Synod { .. }, Via::Unary(_)) => {
                    Caller::SynodUnary(synod::connect_unary(self.targets(via, number).await?).await?)
                }
                (Kind::Etcd | Kind::EtcdTuned, _) => {
                    Caller::Etcd(etcd::connect(self.targets(via, number).await?).await?)
                }
                (Kind::ZooKeeper, _) => Caller::ZooKeeper(zookeeper::connect(&self.nodes, number).await?),
            });
        }
        Ok(shared.into_iter().cycle().take(callers).collect())
    }

    /// Returns the nodes that the connection with this number calls.
    async fn targets(&self, via: Via, number: usize) -> Result<&[Node]> {
        let index = match via {
            Via::Unary(Target::AnyNode) => return Ok(&self.nodes),
            Via::Best | Via::Unary(Target::Leader) => self.leader().await?,
            Via::Unary(Target::Follower) => self.leader().await? + 1,
            Via::Unary(Target::OwnConnection) => number,
        };
        Ok(std::slice::from_ref(&self.nodes[index % self.nodes.len()]))
    }

    /// Returns the index of the leader; with several groups, that of group 1.
    pub(crate) async fn leader(&self) -> Result<usize> {
        match self.kind {
            Kind::Synod { .. } => synod::leader(&self.nodes).await,
            Kind::Etcd | Kind::EtcdTuned => etcd::leader(&self.nodes).await,
            Kind::ZooKeeper => zookeeper::leader(&self.nodes).await,
        }
    }

    /// Returns the ids of all running processes.
    fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Node::pid).collect()
    }
}

/// A store's client. Clones share a connection.
pub(crate) trait Calls: Clone + Send + Sync + 'static {
    fn put(&self, key: [u8; KEY_BYTES], value: &Bytes) -> impl Future<Output = Result<()>> + Send;

    /// Returns whether the key exists.
    fn get(&self, key: [u8; KEY_BYTES], read: Read) -> impl Future<Output = Result<bool>> + Send;
}

/// The client of a store with transactions. Values are decimal numbers.
pub(crate) trait Transacts: Calls {
    /// Returns the number and the version of a key. A quorum confirms the read.
    fn read(&self, key: [u8; KEY_BYTES]) -> impl Future<Output = Result<(i64, u64)>> + Send;

    /// Writes both numbers if the keys have these versions. Returns whether they have.
    fn write_if(
        &self,
        versions: &[([u8; KEY_BYTES], u64)],
        numbers: [([u8; KEY_BYTES], i64); 2],
    ) -> impl Future<Output = Result<bool>> + Send;

    /// Adds to both keys in one transaction.
    fn add(&self, numbers: [([u8; KEY_BYTES], i64); 2]) -> impl Future<Output = Result<()>> + Send;
}

/// A caller with one operation in flight.
#[derive(Clone)]
pub(crate) enum Caller {
    Synod(client::Client),
    SynodUnary(synod::Unary),
    Etcd(etcd::Caller),
    ZooKeeper(zookeeper::Caller),
}

impl Caller {
    pub(crate) async fn put(&self, key: [u8; KEY_BYTES], value: &Bytes) -> Result<()> {
        match self {
            Caller::Synod(caller) => Calls::put(caller, key, value).await,
            Caller::SynodUnary(caller) => caller.put(key, value).await,
            Caller::Etcd(caller) => caller.put(key, value).await,
            Caller::ZooKeeper(caller) => caller.put(key, value).await,
        }
    }
}
