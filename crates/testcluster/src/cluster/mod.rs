//! A cluster in a test, with its nodes, clients and faults.

mod builder;
mod check;
mod clients;
mod history;
mod seeds;
mod wait;
mod watchdog;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Client, ClientOptions, FirstLayout, probe};
use kvserver::config::Config;
use simulated::World;

use crate::Prng;
use crate::driver::Driver;
use crate::error::{Error, Replay};
use crate::fault::{Fault, Owner};
use crate::fault_kind::{FaultKind, TXN_STEPS};
use crate::host::{Dir, HostKind};
use crate::link::{ClientHandle, LinkFault, Links};
use crate::mode::Mode;
use crate::recorder::{Recorded, Recorder, UNRECORDED_CLIENTS};
use crate::view::View;
pub use builder::{Builder, simulated_configs};
pub(crate) use builder::{check_replicas, mode, small_disks, temporary, world};
pub use check::{Check, CheckError, Report};
pub use clients::ClientLinks;
pub use seeds::{SeedError, Seeds, TestResult};
pub use wait::Wait;
pub use workload::{Summary, Workload};

/// Timeout of a client's operation, over all retries. Longer than elections under faults.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum delay of a link.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum deviation of a clock, in parts per million.
const SKEW_PPM_MAX: i32 = 900_000;
/// A reason why a correct cluster may give answers that the recorded calls don't explain.
const WRONG_CLOCKS: &str = "the test may have changed the clocks of the nodes";

/// A cluster. Dropping it ends all nodes and removes their files, even if the test panics. In a test, it then prints a
/// timeline of the last faults and calls, which `cargo test` shows if the test has failed.
pub struct TestCluster {
    // The nodes must be dropped before their files.
    driver: Driver,
    dir: Dir,
    place: HostKind,
    access: Access,
    links: Arc<Links>,
    mode: Mode,
    timeout: Duration,
    configs: Vec<Config>,
    /// Set if the groups began on different nodes.
    layout: Option<FirstLayout>,
    recorder: Recorder,
    replay: Replay,
    prints_timeline: bool,
}

impl TestCluster {
    /// Returns the default options for a new cluster.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts three nodes with two groups of shards.
    ///
    /// # Errors
    /// The same as for [`Builder::start`].
    pub async fn start() -> Result<TestCluster, Error> {
        Builder::default().start().await
    }

    pub(crate) fn new(
        mode: Mode,
        timeout: Duration,
        configs: Vec<Config>,
        driver: Driver,
        dir: Dir,
        place: HostKind,
        replay: Replay,
    ) -> TestCluster {
        let access = place.access();
        let recorder = Recorder::default();
        if configs.iter().any(|config| config.awaits_backup) {
            recorder.note_gap("the cluster starts from a backup");
        }
        let links = Links::new(recorder.clone(), (mode == Mode::Sim).then(|| replay.clone()));
        TestCluster {
            driver,
            dir,
            place,
            access,
            links,
            mode,
            timeout,
            configs,
            layout: None,
            recorder,
            prints_timeline: replay.test.is_some(),
            replay,
        }
    }

    // ------------------------------------------------------------------------------------------ properties

    /// The mode of the nodes.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The ids of all nodes.
    pub fn nodes(&self) -> Vec<u32> {
        self.configs.iter().map(|config| config.node).collect()
    }

    /// Client addresses of all nodes, `host:port`. Clients that know only these aren't recorded, and can't connect in mode
    /// Sim. So prefer [`TestCluster::client_options`].
    pub fn endpoints(&self) -> Vec<String> {
        self.recorder.note_gap(UNRECORDED_CLIENTS);
        self.addresses()
    }

    fn addresses(&self) -> Vec<String> {
        self.configs.iter().map(|config| config.listen.client.clone()).collect()
    }

    /// The directory with the data of all nodes, and in mode Process with their logs. In mode Sim it is on
    /// the simulated disks.
    pub fn dir(&self) -> &Path {
        self.recorder.note_gap("the test may have changed the files of the nodes");
        self.dir.path()
    }

    /// The seed, and how to repeat the test.
    pub fn replay(&self) -> &Replay {
        &self.replay
    }

    /// Returns a random number generator. Its output depends only on the seed and this name.
    pub fn rng(&self, name: &str) -> Prng {
        self.replay.rng(name)
    }

    /// The dialer that reaches the nodes, for calls without a [`Client`].
    #[doc(hidden)]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// The configurations of the nodes.
    pub fn configs(&self) -> &[Config] {
        self.recorder.note_gap(UNRECORDED_CLIENTS);
        &self.configs
    }

    /// The simulated world, in mode Sim.
    pub fn world(&self) -> Option<&World> {
        self.recorder.note_gap(WRONG_CLOCKS);
        self.place.world()
    }

    // ------------------------------------------------------------------------------------------ clients

    /// Connects a client with its own session. It must be used in the runtime in which it was created. [`Check::history`]
    /// sees its calls.
    ///
    /// # Errors
    /// [`Error::Client`] if no node answers.
    pub async fn client(&self) -> Result<Client, Error> {
        self.client_with(self.client_options()).await
    }

    /// Returns the options for a program that connects by itself. They work in all modes. [`Check::history`] sees the calls
    /// of all clients that connect with them, and a fault such as [`TestCluster::cut_off`] hits these clients together.
    pub fn client_options(&self) -> ClientOptions {
        self.complete(ClientOptions { timeout: OPERATION_TIMEOUT, ..ClientOptions::default() })
    }

    /// Sets the endpoints and the transport. The options keep their link if they have one.
    fn complete(&self, mut options: ClientOptions) -> ClientOptions {
        options.endpoints = self.addresses();
        if self.links.number_of(&options).is_none() {
            if self.mode == Mode::Sim {
                options.access.dialer = self.access.dialer.clone();
            }
            probe::attach(&mut options.access, self.links.add());
        }
        options
    }

    /// Connects a client with these options. The endpoints are replaced.
    ///
    /// # Errors
    /// [`Error::Client`] if no node answers; [`Error::Unsupported`] for TLS in mode Sim.
    pub async fn client_with(&self, options: ClientOptions) -> Result<Client, Error> {
        self.driver.check_runtime()?;
        if self.mode == Mode::Sim && options.access.tls.is_some() {
            return Err(Error::no_tls_in_sim());
        }
        Ok(Client::connect(self.complete(options)).await?)
    }

    /// Connects a client whose operations are also in [`Recorder::history`].
    ///
    /// # Errors
    /// [`Error::Client`] if no node answers.
    pub async fn recorded(&self) -> Result<Recorded, Error> {
        Ok(self.recorder.wrap(self.client().await?))
    }

    /// The recorder of this cluster's clients.
    pub fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Returns a workload of several recorded clients. The seed decides their operations.
    pub fn workload(&self) -> Workload<'_> {
        Workload::new(self)
    }

    // ------------------------------------------------------------------------------------------ observation

    /// Returns the current state of every node.
    pub async fn view(&self) -> View {
        let states = self.driver.desired.states().await;
        let addresses: BTreeMap<u32, &String> =
            self.configs.iter().map(|config| (config.node, &config.listen.client)).collect();
        let with_address = |(node, state)| Some((node, (state, (*addresses.get(&node)?).clone())));
        let nodes = states.into_iter().filter_map(with_address).collect();
        View::take(nodes, self.driver.desired.in_force(), &self.access).await
    }

    /// Waits for a condition. After a timeout, the error contains the state of every node.
    pub fn wait(&self) -> Wait<'_> {
        Wait::new(self, self.timeout)
    }

    /// Checks the results of the clients and the states of the replicas.
    pub fn check(&self) -> Check<'_> {
        Check::new(self, self.timeout)
    }

    // ------------------------------------------------------------------------------------------ faults

    /// Ends a node at once, like `kill -9`. Its leadership isn't handed over. After the heal it starts again
    /// with its data.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`].
    pub async fn crash(&self, node: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::Crash(node)).await
    }

    /// Pauses a node while its clock keeps running, like SIGSTOP.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`].
    pub async fn pause(&self, node: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::Pause(node)).await
    }

    /// Ends a node when it reaches this step of a transaction, one of [`TXN_STEPS`]. [`Wait::down`] waits for
    /// that. After the heal it starts again.
    ///
    /// # Errors
    /// [`Error::Unsupported`] in mode Live; [`Error::NoSuchNode`]; [`Error::Node`] for an unknown step.
    pub async fn crash_at(&self, node: u32, step: &'static str) -> Result<Fault, Error> {
        if self.mode == Mode::Live {
            let what = "a crash at a step";
            let why = "it would end the process of the test";
            return Err(Error::Unsupported { mode: self.mode, what, why });
        }
        if !TXN_STEPS.contains(&step) {
            let why = format!("no step of a transaction is called {step}");
            return Err(Error::Node(why, self.replay.clone()));
        }
        self.begin(FaultKind::CrashAt(node, step.to_string())).await
    }

    /// Drops all messages between the nodes of `a` and those of `b`. Clients still reach all nodes.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`]; [`Error::Invalid`] if a node is on both sides.
    pub async fn partition(&self, a: &[u32], b: &[u32]) -> Result<Fault, Error> {
        let (a, b): (BTreeSet<u32>, BTreeSet<u32>) =
            (a.iter().copied().collect(), b.iter().copied().collect());
        match a.intersection(&b).next() {
            Some(node) => Err(Error::Invalid(format!("node {node} can't be on both sides of a cut"))),
            None => self.begin(FaultKind::Partition(a, b)).await,
        }
    }

    /// Drops all messages between a node and the other nodes. Clients still reach it.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`].
    pub async fn isolate(&self, node: u32) -> Result<Fault, Error> {
        let others: Vec<u32> = self.nodes().into_iter().filter(|other| *other != node).collect();
        self.partition(&[node], &others).await
    }

    /// Drops all messages from node `from` to node `to`.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`].
    pub async fn one_way(&self, from: u32, to: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::OneWay { from, to }).await
    }

    /// Delays all messages between two nodes, by at most a minute.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`]; [`Error::Invalid`] for a longer delay.
    pub async fn slow(&self, a: u32, b: u32, delay: Duration) -> Result<Fault, Error> {
        check_delay(delay)?;
        self.begin(FaultKind::Slow { a, b, delay }).await
    }

    /// Drops this percentage of all messages between nodes.
    ///
    /// # Errors
    /// [`Error::Invalid`] above 100.
    pub async fn lossy(&self, percent: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::Lossy(self.percent(percent)?)).await
    }

    /// Delivers this percentage of all messages between replicas twice.
    ///
    /// # Errors
    /// [`Error::Invalid`] above 100.
    pub async fn doubled(&self, percent: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::Doubled(self.percent(percent)?)).await
    }

    /// Delays this percentage of all messages between replicas by up to 50 ms, so that others overtake them.
    ///
    /// # Errors
    /// [`Error::Invalid`] above 100.
    pub async fn shuffled(&self, percent: u32) -> Result<Fault, Error> {
        self.begin(FaultKind::Shuffled(self.percent(percent)?)).await
    }

    fn percent(&self, percent: u32) -> Result<u32, Error> {
        if percent > 100 {
            return Err(Error::Invalid(format!("{percent} % of all messages")));
        }
        Ok(percent)
    }

    /// Makes the next sync of a node's disk fail. This ends the node, and nothing that depends on the sync is
    /// acknowledged. [`crate::Wait::down`] waits for that. After the heal the node starts again.
    ///
    /// # Errors
    /// [`Error::Unsupported`] in other modes than Sim; [`Error::NoSuchNode`].
    pub async fn fail_sync(&self, node: u32) -> Result<Fault, Error> {
        self.simulated("a failing sync")?;
        self.begin(FaultKind::FailSync(node)).await
    }

    /// Limits the free space on a node's disk, in bytes.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`].
    pub async fn full_disk(&self, node: u32, free_bytes: u64) -> Result<Fault, Error> {
        self.simulated("a full disk")?;
        self.begin(FaultKind::FillDisk(node, free_bytes)).await
    }

    /// Stalls a node's disk, so that no sync completes.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`].
    pub async fn stall_disk(&self, node: u32) -> Result<Fault, Error> {
        self.simulated("a disk that stalls")?;
        self.begin(FaultKind::StallDisk(node)).await
    }

    /// Makes a node's clock fast by this number of parts per million, or slow if it is negative. Leases
    /// tolerate up to `limits.drift_ppm`. Beyond that, stale reads are possible.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`]; [`Error::Invalid`] beyond 900,000.
    pub async fn skew_clock(&self, node: u32, ppm: i32) -> Result<Fault, Error> {
        self.simulated("a clock that is off")?;
        if ppm.abs() > SKEW_PPM_MAX {
            return Err(Error::Invalid(format!("a clock that is off by {ppm} ppm")));
        }
        self.recorder.note_gap(WRONG_CLOCKS);
        self.begin(FaultKind::SkewClock(node, ppm)).await
    }

    /// Moves a node's clock forward once, as if the machine had been suspended.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`].
    pub fn jump_clock(&self, node: u32, by: Duration) -> Result<(), Error> {
        self.simulated("a clock that jumps")?;
        self.check_known(&[node])?;
        if let Some(world) = self.world() {
            self.recorder.note_event(format!("FAULT the clock of node {node} jumps by {by:?}"));
            world.machine(node).jump_clock(by);
        }
        Ok(())
    }

    /// Holds back all data from one node to another. After the heal it arrives in order.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`].
    pub async fn clog(&self, from: u32, to: u32) -> Result<Fault, Error> {
        self.simulated("a clogged link")?;
        self.begin(FaultKind::Clog { from, to }).await
    }

    /// Breaks all connections between two nodes, and prevents new ones.
    ///
    /// # Errors
    /// The same as for [`TestCluster::fail_sync`].
    pub async fn sever(&self, a: u32, b: u32) -> Result<Fault, Error> {
        self.simulated("a severed link")?;
        self.begin(FaultKind::Sever([a].into(), [b].into())).await
    }

    fn simulated(&self, what: &'static str) -> Result<(), Error> {
        match self.mode() {
            Mode::Sim => Ok(()),
            mode => {
                Err(Error::Unsupported { mode, what, why: "disks, clocks and links are the machine's own" })
            }
        }
    }

    /// Cuts one client off from all nodes, as a network partition does. Its requests and their replies are held back, and
    /// those of connections that are still open arrive after the heal. Its locks expire, and other clients can take them.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the client or its options aren't from this cluster.
    pub async fn cut_off(&self, client: &impl ClientHandle) -> Result<Fault, Error> {
        self.begin_on_link(client, LinkFault::Cut)
    }

    /// Delays each request of one client, by at most a minute. A write may be executed after its caller has given up.
    ///
    /// # Errors
    /// The same as for [`TestCluster::cut_off`]; [`Error::Invalid`] for a longer delay.
    pub async fn delay_requests(&self, client: &impl ClientHandle, delay: Duration) -> Result<Fault, Error> {
        check_delay(delay)?;
        self.begin_on_link(client, LinkFault::Delay(delay))
    }

    /// Executes the writes of one client, but drops their replies. The client retries, and at its timeout reports an unknown
    /// outcome. Its reads still work, except for a [`Client::multi_get`] or a transaction that meets contention.
    ///
    /// # Errors
    /// The same as for [`TestCluster::cut_off`].
    pub async fn drop_replies(&self, client: &impl ClientHandle) -> Result<Fault, Error> {
        self.begin_on_link(client, LinkFault::LostReplies)
    }

    /// Executes the next write of one client, but drops the reply to each of its attempts. At its timeout, the client reports
    /// an unknown outcome. In a [`Client::run`], this hits the commit. Reads, locks and all later writes work.
    ///
    /// # Errors
    /// The same as for [`TestCluster::cut_off`].
    pub fn lose_next_reply(&self, client: &impl ClientHandle) -> Result<(), Error> {
        self.begin_on_link(client, LinkFault::LostNextReply).map(Fault::keep)
    }

    fn begin_on_link(&self, client: &impl ClientHandle, fault: LinkFault) -> Result<Fault, Error> {
        let Some(link) = self.links.number_of(client) else {
            let message =
                "this client isn't from this cluster; connect it with `client()` or `client_options()`";
            return Err(Error::Invalid(message.to_string()));
        };
        let what = self.links.describe(client, fault);
        Ok(Fault::new(
            self.links.begin(link, fault),
            what,
            Owner::Links(self.links.clone()),
            self.recorder.clone(),
        ))
    }

    /// Injects faults between the cluster and all its clients: lost replies, delayed requests and broken connections.
    pub fn client_links(&self) -> ClientLinks<'_> {
        ClientLinks::new(self)
    }

    /// Injects a random fault. It leaves a working majority if there are at least three nodes. A single node
    /// is paused.
    ///
    /// # Errors
    /// The same as for the chosen fault.
    pub async fn any_fault(&self, rng: &mut Prng) -> Result<Fault, Error> {
        let nodes = self.nodes();
        let a = *rng.pick(&nodes);
        let others: Vec<u32> = nodes.into_iter().filter(|node| *node != a).collect();
        if others.is_empty() {
            return self.pause(a).await;
        }
        let b = *rng.pick(&others);
        match rng.below(6) {
            0 => self.isolate(a).await,
            1 => self.one_way(a, b).await,
            2 => self.slow(a, b, Duration::from_millis(rng.between(5, 100))).await,
            3 => self.lossy(u32::try_from(rng.between(1, 20)).unwrap_or(1)).await,
            4 => self.pause(a).await,
            _ => self.crash(a).await,
        }
    }

    /// Heals all faults in force, even those that a test still holds.
    ///
    /// # Errors
    /// [`Error::Node`] if a node doesn't come back.
    pub async fn heal(&self) -> Result<(), Error> {
        self.driver.client_faults.heal().map_err(|error| Error::io("the faults of clients", error))?;
        self.recorder.note_event("HEALED all faults");
        self.links.end(|_| true);
        self.reached(self.driver.desired.end(|_, _| true)).await
    }

    /// Stops a node normally, if it runs, and starts it again with its data. This heals its crashes and
    /// pauses.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`]; [`Error::Node`] if it doesn't come back.
    pub async fn restart(&self, node: u32) -> Result<(), Error> {
        self.check_known(&[node])?;
        self.recorder.note_event(format!("FAULT node {node} restarts"));
        self.reached(self.driver.desired.restart(node)).await
    }

    /// Descriptions of the faults in force.
    pub fn faults(&self) -> Vec<String> {
        let mut faults = self.node_faults();
        faults.extend(self.links.in_force().iter().map(LinkFault::to_string));
        faults
    }

    fn node_faults(&self) -> Vec<String> {
        self.driver.desired.in_force().values().map(FaultKind::to_string).collect()
    }

    pub(crate) async fn begin(&self, kind: FaultKind) -> Result<Fault, Error> {
        self.check_known(&kind.nodes())?;
        let what = kind.to_string();
        let (number, version) = self.driver.desired.begin(kind);
        // From now on the fault heals even if this call is cancelled.
        let owner = Owner::Nodes(self.driver.desired.clone(), self.replay.clone());
        let fault = Fault::new(number, what, owner, self.recorder.clone());
        self.reached(version).await?;
        Ok(fault)
    }

    pub(crate) fn check_known(&self, named: &[u32]) -> Result<(), Error> {
        self.driver.check_runtime()?;
        let nodes = self.nodes();
        match named.iter().find(|node| !nodes.contains(node)) {
            Some(node) => Err(Error::NoSuchNode { node: *node, nodes }),
            None => Ok(()),
        }
    }

    async fn reached(&self, version: u64) -> Result<(), Error> {
        let reached = self.driver.desired.reached(version).await;
        reached.map_err(|why| Error::Node(why, self.replay.clone()))
    }

    // ------------------------------------------------------------------------------------------ shards

    /// Adds a group with a replica on every node, and assigns it its share of the shards. [`Wait::settled`]
    /// waits until they have moved. After [`Builder::nodes`], the group gets its nodes by the rule of the first groups.
    ///
    /// # Errors
    /// [`Error::Client`] if the shardmaster refuses.
    pub async fn join(&self, group: u32) -> Result<(), Error> {
        let nodes = self.layout.map_or_else(|| self.nodes(), |layout| layout.members(group));
        self.client().await?.shardmaster().join(group, &nodes, false).await?;
        self.recorder.note_event(format!("group {group} joins"));
        Ok(())
    }

    /// Removes a group, and assigns its shards to the others. [`Wait::settled`] waits until they have moved.
    ///
    /// # Errors
    /// [`Error::Client`] if the shardmaster refuses.
    pub async fn leave(&self, group: u32) -> Result<(), Error> {
        self.client().await?.shardmaster().leave(group, false).await?;
        self.recorder.note_event(format!("group {group} leaves"));
        Ok(())
    }

    /// Assigns these shards to a group. [`Wait::settled`] waits until they have moved.
    ///
    /// # Errors
    /// [`Error::Client`] if the shardmaster refuses.
    pub async fn move_shards(&self, shards: &[u32], to: u32) -> Result<(), Error> {
        self.client().await?.shardmaster().move_shards(shards, to, false).await?;
        self.recorder.note_event(format!("{} shards move to group {to}", shards.len()));
        Ok(())
    }

    // ------------------------------------------------------------------------------------------ the end

    /// Stops all nodes normally. It is faster to drop the cluster.
    pub async fn stop(mut self) {
        self.driver.stop().await;
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // A test that returns an error looks like one that passes, until the harness sees its result.
        let timeline = if self.prints_timeline { self.recorder.timeline() } else { String::new() };
        if !timeline.is_empty() {
            println!("{timeline}\n{}", self.replay);
        }
    }
}

fn check_delay(delay: Duration) -> Result<(), Error> {
    if delay > DELAY_MAX {
        return Err(Error::Invalid(format!("a delay of {delay:?}: at most {DELAY_MAX:?} are possible")));
    }
    Ok(())
}
