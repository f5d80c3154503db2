//! Configures and starts a cluster.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::FirstLayout;
use client::probe::SIMULATED_NETWORK;
use kvserver::config::{Config, Listen, NodeEntry};
use paxos::quorum::VOTERS_MAX;
use runtime::observe::Observer;
use runtime::options::Bounds;
use simulated::{World, WorldOptions};
use tokio::time::Instant;

use super::{Seeds, TestCluster};
use crate::driver::Driver;
use crate::error::{Error, Replay, seed};
use crate::host::addresses::free_ports;
use crate::host::{Dir, HostKind, files};
use crate::mode::{BINARY_VARIABLE, MODE_VARIABLE, Mode};

/// Maximum number of attempts to start the cluster. Another program may take one of the chosen ports.
const TRIES: u32 = 3;
/// Maximum number of nodes with real ports and files.
const NODES_MAX: u32 = 15;
/// Maximum number of simulated nodes. It is the largest cluster that the measurements of scaling start.
const SIMULATED_NODES_MAX: u32 = 48;
const POLL: Duration = Duration::from_millis(20);
/// The start of the addresses in [`simulated_configs`].
const PRIVATE_NETWORK: &str = "10.0.0.";

type Configure = Arc<dyn Fn(&mut Config) + Send + Sync>;

/// Options of a new cluster, see [`TestCluster::builder`].
#[derive(Clone)]
pub struct Builder {
    mode: Option<Mode>,
    groups: u16,
    replicas: u32,
    nodes: Option<u32>,
    spares: u32,
    configure: Option<Configure>,
    shards: u16,
    seed: Option<u64>,
    timeout: Duration,
    binary: Option<PathBuf>,
    observer: Option<Arc<dyn Observer>>,
    delay: Option<(Duration, Duration)>,
}

impl Default for Builder {
    fn default() -> Builder {
        let mode = None;
        let timeout = Duration::from_secs(30);
        Builder {
            mode,
            groups: 2,
            replicas: 3,
            nodes: None,
            spares: 0,
            configure: None,
            shards: 16,
            seed: None,
            timeout,
            binary: None,
            observer: None,
            delay: None,
        }
    }
}

impl Builder {
    /// The mode of the nodes. The default is the value of `SYNOD_MODE` (`live`, `process` or `sim`), or else
    /// live.
    pub fn mode(mut self, mode: Mode) -> Builder {
        self.mode = Some(mode);
        self
    }

    /// Initial number of groups of shards, 2 by default. They are numbered from 1.
    pub fn groups(mut self, groups: u16) -> Builder {
        self.groups = groups;
        self
    }

    /// Number of replicas of every group and of the shardmaster, 3 by default. Without [`Builder::nodes`], this is also the
    /// number of nodes. They are numbered from 1.
    pub fn replicas(mut self, replicas: u32) -> Builder {
        self.replicas = replicas;
        self
    }

    /// Number of nodes over which the groups are spread. The shardmaster and group 1 have the first nodes, and each further
    /// group has the next ones. So `nodes(9).groups(3)` puts group 2 on the nodes 4, 5 and 6. The maximum is 15, or
    /// 48 in a simulation.
    pub fn nodes(mut self, nodes: u32) -> Builder {
        self.nodes = Some(nodes);
        self
    }

    /// Number of shards, 16 by default.
    pub fn shards(mut self, shards: u16) -> Builder {
        self.shards = shards;
        self
    }

    /// Seed of all random decisions of this library. `SYNOD_SEED` takes precedence. The default is random.
    pub fn seed(mut self, seed: u64) -> Builder {
        self.seed = Some(seed);
        self
    }

    /// Maximum duration of the start, and of each wait; 30 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.timeout = timeout;
        self
    }

    /// The `kvserver` program of mode Process. The default is the one that `SYNOD_KVSERVER` names, or else
    /// the one in the directory in which this test was built.
    pub fn binary(mut self, binary: impl AsRef<Path>) -> Builder {
        self.binary = Some(binary.as_ref().to_path_buf());
        self
    }

    /// Receives all events of the replicas, in mode Sim.
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Builder {
        self.observer = Some(observer);
        self
    }

    /// Minimum and maximum duration of a message in mode Sim, by default 0 to 3 ms.
    pub fn delay(mut self, least: Duration, most: Duration) -> Builder {
        self.delay = Some((least, most.max(least)));
        self
    }

    /// Number of further nodes, which join the cluster without replicas. The default is 0.
    pub fn spares(mut self, spares: u32) -> Builder {
        self.spares = spares;
        self
    }

    /// Changes the configuration of each node before it starts.
    pub fn configure(mut self, configure: impl Fn(&mut Config) + Send + Sync + 'static) -> Builder {
        self.configure = Some(Arc::new(configure));
        self
    }

    /// Prepares to run one test on many simulated clusters with these options, one for each seed.
    ///
    /// ```
    /// # use testcluster::TestCluster;
    /// TestCluster::builder().seeds(0..2).run(async |cluster| {
    ///     let client = cluster.client().await?;
    ///     let _fault = cluster.any_fault(&mut cluster.rng("faults")).await?;
    ///     assert_eq!(client.incr(b"visits", 1).await?.value, 1);
    ///     Ok(())
    /// })?;
    /// # Ok::<(), testcluster::SeedError>(())
    /// ```
    pub fn seeds(self, seeds: impl IntoIterator<Item = u64, IntoIter: 'static>) -> Seeds {
        Seeds::new(self, seeds.into_iter())
    }

    /// Starts the cluster. Returns when all groups have leaders.
    ///
    /// # Errors
    /// [`Error::Invalid`] for options that don't fit together, [`Error::NoBinary`], [`Error::Node`] if a node
    /// doesn't start, [`Error::TimedOut`] if a group gets no leader.
    pub async fn start(self) -> Result<TestCluster, Error> {
        let replay = Replay::here(seed(self.seed)?);
        replay.print();
        let mode = mode(self.mode)?;
        self.start_in(mode, replay).await
    }

    /// Starts one of many simulated clusters. `SYNOD_MODE` doesn't count, and nothing is printed.
    pub(super) async fn start_simulated(self, seed: u64) -> Result<TestCluster, Error> {
        match self.mode {
            None | Some(Mode::Sim) => self.start_in(Mode::Sim, Replay::here(seed)).await,
            Some(mode) => Err(Error::Unsupported {
                mode,
                what: "a test with many seeds",
                why: "only mode Sim repeats a run",
            }),
        }
    }

    async fn start_in(self, mode: Mode, replay: Replay) -> Result<TestCluster, Error> {
        if self.observer.is_some() && mode != Mode::Sim {
            let what = "an observer";
            let why = "nodes elsewhere have their own times";
            return Err(Error::Unsupported { mode, what, why });
        }
        let place = match mode {
            Mode::Live => HostKind::Threads,
            Mode::Sim => {
                let mut options = WorldOptions::new(replay.seed);
                options.observer = self.observer.clone();
                options.delay = self.delay.unwrap_or(options.delay);
                HostKind::World(world(options).await?)
            }
            Mode::Process => HostKind::Processes { binary: find_binary(self.binary.as_deref())? },
        };
        check_replicas(self.replicas)?;
        let layout = self.layout();
        let nodes_max = if mode == Mode::Sim { SIMULATED_NODES_MAX } else { NODES_MAX };
        if !(self.replicas..=nodes_max).contains(&layout.nodes) {
            return Err(Error::Invalid(format!(
                "{} nodes: from {} to {nodes_max} are possible",
                layout.nodes, self.replicas
            )));
        }
        let is_spread = layout.nodes > layout.replicas;
        if is_spread && self.replicas as usize > VOTERS_MAX {
            let message =
                format!("{} replicas: on more nodes, at most {VOTERS_MAX} are possible", self.replicas);
            return Err(Error::Invalid(message));
        }
        if self.spares > nodes_max - layout.nodes {
            let message = format!("{} spares: a cluster has at most {nodes_max} nodes", self.spares);
            return Err(Error::Invalid(message));
        }
        if mode == Mode::Live {
            files::make_room(layout.nodes + self.spares)?;
        }
        let mut tries = 0;
        loop {
            tries += 1;
            match self.try_start(mode, place.clone(), &replay).await {
                Err(Error::Node(..)) if tries < TRIES => {}
                Ok(mut cluster) => {
                    cluster.wait().leaders().await?;
                    self.await_registered(&cluster).await?;
                    if is_spread {
                        let master = cluster.client().await?.shardmaster();
                        layout.establish(&master, &cluster.addresses(), self.timeout).await?;
                        cluster.wait().leaders().await?;
                        cluster.layout = Some(layout);
                    }
                    return Ok(cluster);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn layout(&self) -> FirstLayout {
        let nodes = self.nodes.unwrap_or(self.replicas);
        FirstLayout { nodes, groups: self.groups.into(), replicas: self.replicas }
    }

    async fn try_start(&self, mode: Mode, place: HostKind, replay: &Replay) -> Result<TestCluster, Error> {
        let dir = match mode {
            Mode::Live | Mode::Process => Dir::Real(temporary()?),
            Mode::Sim => Dir::simulated(),
        };
        let configs = self.configs(mode, dir.path())?;
        let faults = place.client_faults(dir.path()).map_err(|error| Error::io("a file", error))?;
        let driver = Driver::start(place.clone(), configs.clone(), faults)
            .map_err(|error| Error::io("a thread", error))?;
        let reached = driver.desired.reached(1).await;
        reached.map_err(|why| Error::Node(why, replay.clone()))?;
        let cluster = TestCluster::new(mode, self.timeout, configs, driver, dir, place, replay.clone());
        if self.configure.is_some() && mode != Mode::Sim {
            cluster
                .recorder
                .note_gap("`configure` may have given the nodes data, or the test their addresses");
        }
        Ok(cluster)
    }

    /// Waits until the shardmaster accepts every node as a member of a new group.
    async fn await_registered(&self, cluster: &TestCluster) -> Result<(), Error> {
        let began = Instant::now();
        let master = cluster.client().await?.shardmaster();
        let new = u32::from(self.groups) + 1;
        for node in cluster.nodes() {
            while let Err(error) = master.join(new, &[node], true).await {
                if began.elapsed() > self.timeout {
                    return Err(error.into());
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    fn configs(&self, mode: Mode, dir: &Path) -> Result<Vec<Config>, Error> {
        let count = self.layout().nodes + self.spares;
        let mut configs = match mode {
            Mode::Live | Mode::Process => {
                let nodes = free_entries(count);
                let nodes = nodes.map_err(|error| Error::io("ports on loopback", error))?;
                configs(nodes, dir, self.groups, self.shards)
            }
            Mode::Sim => configs_in(SIMULATED_NETWORK, count, self.groups, self.shards),
        };
        for config in &mut configs {
            config.joins = config.node > self.replicas;
            config.nodes.retain(|entry| entry.id <= self.replicas || entry.id == config.node);
            if let Some(configure) = &self.configure {
                configure(config);
            }
            if mode == Mode::Sim {
                move_to_simulated_network(config);
            }
            if mode == Mode::Sim && config.tls != Config::default().tls {
                return Err(Error::no_tls_in_sim());
            }
        }
        let wrong = |(key, reason): (String, String)| Error::Invalid(format!("{key}: {reason}"));
        configs.iter().try_for_each(|config| config.validate().map_err(wrong))?;
        Ok(configs)
    }
}

fn configs(nodes: Vec<NodeEntry>, dir: &Path, groups: u16, shards: u16) -> Vec<Config> {
    let config = |entry: &NodeEntry| {
        let NodeEntry { id, client, peer, http } = entry.clone();
        let data_dir = dir.join(format!("n{id}"));
        let listen = Listen { client, peer, http };
        Config {
            node: id,
            data_dir,
            shards,
            groups,
            listen,
            nodes: nodes.clone(),
            faults: true,
            ..Config::default()
        }
    };
    nodes.iter().map(config).collect()
}

/// The configurations of the nodes of a simulated cluster.
pub fn simulated_configs(nodes: u32, groups: u16, shards: u16) -> Vec<Config> {
    configs_in(PRIVATE_NETWORK, nodes, groups, shards)
}

/// The same with addresses that begin with `network`.
fn configs_in(network: &str, nodes: u32, groups: u16, shards: u16) -> Vec<Config> {
    let entry = |id| {
        let port = |port: u16| format!("{network}{id}:{port}");
        NodeEntry { id, client: port(7001), peer: port(7002), http: port(7003) }
    };
    let mut configs = configs((1..=nodes).map(entry).collect(), Dir::simulated().path(), groups, shards);
    configs.iter_mut().for_each(|config| config.bounds = small_disks(config.bounds.clone()));
    configs
}

/// Replaces the addresses that a test has taken from [`simulated_configs`] by those of the same nodes in its cluster.
fn move_to_simulated_network(config: &mut Config) {
    let Listen { client, peer, http } = &mut config.listen;
    let listed = config.nodes.iter_mut().flat_map(|node| [&mut node.client, &mut node.peer, &mut node.http]);
    for address in listed.chain([client, peer, http]) {
        if let Some(rest) = address.strip_prefix(PRIVATE_NETWORK) {
            *address = format!("{SIMULATED_NETWORK}{rest}");
        }
    }
}

/// Checks the number of replicas of a group.
pub(crate) fn check_replicas(replicas: u32) -> Result<(), Error> {
    if replicas == 0 || replicas > 15 {
        return Err(Error::Invalid(format!("{replicas} replicas: from 1 to 15 are possible")));
    }
    Ok(())
}

/// Returns the requested mode, or else the one in the environment.
pub(crate) fn mode(requested: Option<Mode>) -> Result<Mode, Error> {
    match (requested, std::env::var(MODE_VARIABLE)) {
        (Some(mode), _) => Ok(mode),
        (None, Ok(name)) if !name.is_empty() => {
            let unknown = || Error::Invalid(format!("{MODE_VARIABLE}={name}: live, process or sim"));
            Mode::named(&name).ok_or_else(unknown)
        }
        (None, Ok(_) | Err(_)) => Ok(Mode::default()),
    }
}

/// Returns the requested `kvserver`, or else the one in the environment, or else the one next to this test.
fn find_binary(named: Option<&Path>) -> Result<PathBuf, Error> {
    let from_environment =
        || std::env::var_os(BINARY_VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from);
    // If a program was named, no other one is used.
    let looked = match named.map(Path::to_path_buf).or_else(from_environment) {
        Some(named) => vec![named],
        None => beside_the_test(),
    };
    match looked.iter().find(|path| path.is_file()) {
        Some(found) => Ok(found.clone()),
        None => Err(Error::NoBinary { looked }),
    }
}

/// Tests are in `target/<profile>/deps`, examples in `target/<profile>/examples`, binaries in
/// `target/<profile>`.
fn beside_the_test() -> Vec<PathBuf> {
    let test = std::env::current_exe().unwrap_or_default();
    test.ancestors().skip(1).take(2).map(|dir| dir.join("kvserver")).collect()
}

pub(crate) fn temporary() -> Result<tempfile::TempDir, Error> {
    let dir =
        tempfile::Builder::new().prefix("synod-test-").permissions(Permissions::from_mode(0o700)).tempdir();
    dir.map_err(|error| Error::io("a temporary directory", error))
}

/// Makes segments and checkpoints small, so that a simulated node replaces them often and takes little
/// memory.
pub(crate) fn small_disks(bounds: Bounds) -> Bounds {
    Bounds { segment_bytes: 64 << 10, checkpoint_log_bytes: 256 << 10, ..bounds }
}

/// Creates a world in the runtime of the test.
pub(crate) async fn world(options: WorldOptions) -> Result<World, Error> {
    World::new(options).await.map_err(|why| Error::Invalid(why.to_string()))
}

fn free_entries(nodes: u32) -> std::io::Result<Vec<NodeEntry>> {
    let mut ports = free_ports(usize::try_from(3 * nodes).unwrap_or_default())?.into_iter();
    let mut port = || ports.next().unwrap_or_default();
    Ok((1..=nodes).map(|id| NodeEntry { id, client: port(), peer: port(), http: port() }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_all_different() {
        let entries = free_entries(3).unwrap();
        let ports = entries.iter().flat_map(|entry| [&entry.client, &entry.peer, &entry.http]);
        assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 9);
    }

    #[test]
    fn a_binary_that_isnt_there_is_named() {
        let missing = Path::new("/nowhere/kvserver");
        let error = find_binary(Some(missing)).unwrap_err();
        assert!(matches!(&error, Error::NoBinary { looked } if *looked == [missing.to_path_buf()]));
        let message = error.to_string();
        assert!(message.contains("/nowhere/kvserver"), "{message}");
        assert!(message.contains(BINARY_VARIABLE), "{message}");
    }

    #[test]
    fn more_groups_than_shards_is_an_error() {
        let dir = Path::new("/nowhere");
        let error = Builder::default().groups(5).shards(3).configs(Mode::Live, dir).unwrap_err();
        assert_eq!(error.to_string(), "groups: 5 groups can't share 3 shards");
    }
}
