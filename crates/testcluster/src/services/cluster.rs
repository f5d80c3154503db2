//! A simulated cluster of a service.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use client::Dialer;
use client::probe::SIMULATED_NETWORK;
use history::prng::Prng;
use parking_lot::Mutex;
use service::{App, Client, ClientOptions, Config, Listen, NodeEntry, Status};
use simulated::{World, WorldOptions};
use tokio::time::{Instant, sleep};

use crate::error::{Error, Replay, seed};

/// Maximum duration of a wait, in simulated time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A simulated cluster of the service `A`. It pauses the clock of the test's runtime, so `tokio::time::sleep` lets
/// simulated time pass. A method that gets an unknown node panics.
pub struct TestService<A> {
    world: World,
    configs: BTreeMap<u32, Config>,
    rng: Mutex<Prng>,
    replay: Replay,
    app: PhantomData<A>,
}

impl<A: App> TestService<A> {
    /// Starts nodes with the ids from 1, and waits for a leader. The seed is `SYNOD_SEED`, or else 0.
    ///
    /// # Errors
    /// If the runtime has several threads, or the cluster doesn't start.
    pub async fn start(nodes: u32) -> Result<TestService<A>, Error> {
        let replay = Replay::here(seed(Some(0))?);
        replay.print();
        TestService::start_seeded(nodes, replay).await
    }

    pub(super) async fn start_seeded(nodes: u32, replay: Replay) -> Result<TestService<A>, Error> {
        if !(1..=7).contains(&nodes) {
            return Err(Error::Invalid(format!("a service has 1 to 7 members, not {nodes}")));
        }
        let world = crate::cluster::world(WorldOptions::new(replay.seed)).await?;
        let configs = (1..=nodes).map(|node| (node, config(node, nodes))).collect();
        let cluster =
            TestService { world, configs, rng: replay.rng("clients").into(), replay, app: PhantomData };
        for node in 1..=nodes {
            cluster.restart(node);
        }
        cluster.wait_for("the start", |status| status.leader.is_some() && status.version > 0).await?;
        Ok(cluster)
    }

    /// Connects a client.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn client(&self) -> Result<Client<A>, service::Error> {
        Client::connect_with(self.client_options()).await
    }

    /// The options for one client of this cluster.
    pub fn client_options(&self) -> ClientOptions {
        let mut options = ClientOptions::new(self.configs.values().map(|config| &config.listen.client));
        options.access.dialer = Some(Dialer(Arc::new(self.world.outside())));
        options.seed = Some(self.rng.lock().draw());
        options
    }

    /// Waits for a leader that runs, and returns its id.
    ///
    /// # Errors
    /// The same as for [`TestService::wait_for`].
    pub async fn leader(&self) -> Result<u32, Error> {
        let status =
            self.wait_for("a leader", |status| status.leader.is_some_and(|node| self.is_up(node))).await?;
        Ok(status.leader.unwrap_or_default())
    }

    /// Waits until the cluster's status meets a condition, and returns it.
    ///
    /// # Errors
    /// After two minutes of simulated time. The message names `what`.
    pub async fn wait_for(&self, what: &str, condition: impl Fn(&Status) -> bool) -> Result<Status, Error> {
        let began = Instant::now();
        loop {
            match async { self.client().await?.status().await }.await {
                Ok(status) if condition(&status) => return Ok(status),
                last if began.elapsed() > WAIT_TIMEOUT => {
                    let failure = self.failure().unwrap_or_else(|| format!("the last status was {last:?}"));
                    return Err(Error::Node(
                        format!("timeout while waiting for {what}: {failure}"),
                        self.replay.clone(),
                    ));
                }
                _ => sleep(Duration::from_millis(200)).await,
            }
        }
    }

    /// Cuts the power of a node. Unsynced data may be lost.
    pub fn crash(&self, node: u32) {
        self.world.machine(self.configs[&node].node).crash();
    }

    /// Starts a node with its data, unless it runs.
    pub fn restart(&self, node: u32) {
        if !self.is_up(node) {
            self.restart_as::<A>(node);
        }
    }

    /// Crashes a node, and starts another version of the service with its data.
    pub fn restart_as<B: App>(&self, node: u32) {
        self.crash(node);
        let machine = self.world.machine(node);
        let config = self.configs[&node].clone();
        let env = machine.boot();
        machine.spawn(async move {
            match service::internal::serve_in::<B>(env.clone(), config).await {
                Ok(_running) => std::future::pending().await,
                Err(error) => env.end(&error.to_string()),
            }
        });
    }

    /// Starts a further node, and returns its id. [`Client::change_members`] makes it a member, once the status lists it.
    pub fn add_node(&mut self) -> u32 {
        let node = self.configs.len() as u32 + 1;
        self.configs.insert(node, Config { joins: true, ..config(node, node) });
        self.restart(node);
        node
    }

    /// Cuts a node off from the other nodes. Clients still reach it.
    pub fn isolate(&self, node: u32) {
        for other in self.configs.keys().filter(|other| **other != self.configs[&node].node) {
            self.world.cut(node, *other, true);
        }
    }

    /// Repairs all links.
    pub fn heal(&self) {
        for (from, to) in self.configs.keys().flat_map(|from| self.configs.keys().map(move |to| (*from, *to)))
        {
            self.world.cut(from, to, false);
            self.world.clog(from, to, false);
        }
    }

    /// The machines and the network, for further faults.
    pub fn world(&self) -> &World {
        &self.world
    }

    /// Describes a node that has ended by itself, if there is one.
    pub fn failure(&self) -> Option<String> {
        self.configs
            .keys()
            .find_map(|node| Some(format!("node {node} has ended: {}", self.world.machine(*node).ended()?)))
    }

    fn is_up(&self, node: u32) -> bool {
        self.world.machine(node).is_up()
    }
}

impl<A> Drop for TestService<A> {
    fn drop(&mut self) {
        self.world.end();
    }
}

/// The limits are small, so that a short test has checkpoints and snapshots.
fn config(node: u32, nodes: u32) -> Config {
    let entry = |id| {
        let [client, peer, http] = [7001, 7002, 7003].map(|port| format!("{SIMULATED_NETWORK}{id}:{port}"));
        NodeEntry { id, client, peer, http }
    };
    let NodeEntry { client, peer, http, .. } = entry(node);
    let listen = Listen { client, peer, http };
    let nodes = (1..=nodes).map(entry).collect();
    let mut config =
        Config { node, data_dir: format!("/n{node}").into(), listen, nodes, ..Config::default() };
    config.bounds.segment_bytes = 64 << 10;
    config.bounds.checkpoint_log_bytes = 16 << 10;
    config.limits.keep_bytes_min = 1 << 10;
    config.limits.keep_bytes_max = 4 << 10;
    config
}
