//! The cluster of a run, as seen by its clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Client, ClientOptions, Dialer, Error, Shardmaster};
use kvserver::config::Config;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use paxos::limits::Limits;
use runtime::options::Bounds;
use simulated::World;
use testcluster::simulated_configs;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1::Tenant;

use super::addresses::Addresses;
use super::reach::Damage;
use super::upgrade;
use crate::layout::Nodes;
use crate::observation::Observation;
use crate::observer::RunObserver;
use crate::plan::{Action, Plan};

/// Maximum time until a new cluster serves.
const READY_WITHIN: Duration = Duration::from_secs(20);
/// Maximum time that P10 allows in a plan without large values.
const BOUND: Duration = Duration::from_secs(10);
/// Small, so that some requests are sent in pieces and others aren't.
const PIECE_BYTES: usize = 24;
/// A limit that the keys of a plan never reach, although they spend allowances.
const UNREACHED_KEYS: u64 = 1_000;
/// Maximum number of voters in a group.
const VOTERS_MAX: usize = 7;
/// Time in which all nodes receive a new routing table.
const ROUTING_TIME: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// Returns the configurations of the nodes.
pub(super) fn configs(plan: &Plan) -> Vec<Config> {
    let limits = Limits { keep_bytes_min: 0, keep_bytes_max: plan.log.keep_bytes, ..Limits::default() };
    let shape = plan.shape;
    let checkpoint_log_bytes = plan.log.checkpoint_bytes;
    let config = |config: Config| {
        // Half of the seeds treat each state as too large to be held twice.
        let spool_bytes = if plan.seed % 4 < 2 { config.bounds.spool_bytes } else { 0 };
        let bounds =
            Bounds { checkpoint_log_bytes, spool_bytes, piece_bytes: PIECE_BYTES, ..config.bounds.clone() };
        plan.resources.configure(Config {
            bounds,
            limits: limits.clone(),
            holds_upgrade: plan.is_held,
            ..config
        })
    };
    let configs = simulated_configs(shape.nodes + shape.spares, shape.groups, shape.shards);
    configs.into_iter().map(|it| joining(it, shape.nodes)).map(config).collect()
}

/// The configuration of a node that knows only itself and the first nodes. If it isn't one of them, it joins their
/// cluster.
fn joining(mut config: Config, founders: u32) -> Config {
    let me = config.node;
    let joins = config.node > founders;
    config.nodes.retain(|node| node.id <= founders || node.id == me);
    Config { joins, ..config }
}

/// The tenants of a plan. `keys` and `size` fill up; the others have the keys of the plan's clients.
fn tenants_of(plan: &Plan) -> Vec<Tenant> {
    let tenant = |name: &str, prefix: &str, rate| Tenant {
        name: name.into(),
        prefix: prefix.to_owned().into(),
        read_rate: rate,
        write_rate: rate,
        ..Tenant::default()
    };
    let mut tenants = Vec::new();
    if plan.keys_max.or(plan.rate).is_some() {
        tenants.extend(["a", "b", "e", "l", "n", "r"].map(|prefix| tenant(prefix, prefix, plan.rate)));
        tenants.push(tenant("bulk", "{", plan.rate.map(|rate| 10 * rate)));
    }
    if plan.keys_max.is_some() {
        for tenant in &mut tenants {
            tenant.max_keys = Some(UNREACHED_KEYS);
        }
        tenants.push(Tenant { max_keys: plan.keys_max, ..tenant("keys", "keys/", None) });
        tenants.push(Tenant { max_bytes: Some(20), ..tenant("size", "size/", plan.rate.map(|_| 4)) });
    }
    tenants
}

/// Connects clients to the cluster, and requests changes of groups and shards.
pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) observer: Arc<RunObserver>,
    pub(super) access: Access,
    /// Client addresses of the nodes, by id.
    pub(super) endpoints: Vec<String>,
    pub(super) addresses: Arc<Addresses>,
    /// The effect of the events so far.
    pub(super) damage: Mutex<Damage>,
    /// The nodes that are down for good.
    pub(super) lost: Mutex<Nodes>,
    /// When the cluster was ready. The times of the plan are relative to this.
    pub(super) began: Instant,
    /// When all faults end, in µs.
    pub(super) calm_us: u64,
    /// When the faults have ended and all repairs are done, in µs.
    pub(super) healed_us: Mutex<Option<u64>>,
    /// Time for large values, by which deadlines are extended.
    pub(super) grace: Duration,
    seed: u64,
    call_timeout: Duration,
    /// Whether the plan changes the members of groups.
    pub(super) changes_members: bool,
    places: BTreeMap<u32, Vec<u32>>,
    is_held: bool,
    /// Whether the store may be full.
    pub(super) has_state_limit: bool,
    /// The tenants that the cluster begins with.
    pub(super) tenants: Vec<Tenant>,
    /// Pending requests to the shardmaster.
    orders: Mutex<JoinSet<()>>,
}

impl Cluster {
    pub(super) fn new(plan: &Plan, world: &World, configs: &[Config], observer: Arc<RunObserver>) -> Cluster {
        let addresses = Arc::new(Addresses::new(world.remote(), configs));
        Cluster {
            plan: plan.clone(),
            observer,
            access: Access { dialer: Some(Dialer(addresses.clone())), ..Access::default() },
            endpoints: addresses.endpoints(plan),
            addresses,
            damage: Mutex::default(),
            lost: Mutex::default(),
            healed_us: Mutex::default(),
            began: Instant::now(),
            calm_us: plan.calm_ms * 1_000,
            grace: Duration::from_millis(plan.resources.grace_ms),
            seed: plan.seed,
            call_timeout: Duration::from_millis(plan.timeout_ms),
            changes_members: plan.changes_members(),
            places: plan.places.clone(),
            is_held: plan.is_held,
            has_state_limit: plan.resources.state_limit().is_some(),
            tenants: tenants_of(plan),
            orders: Mutex::default(),
        }
    }

    /// Waits until the cluster serves. Reports a violation of P10 if it doesn't.
    pub(super) async fn ready(mut self) -> Option<Arc<Cluster>> {
        let served = self.serve().await;
        if let Err(error) = &served {
            let detail = format!("a new cluster doesn't serve: {error}");
            self.observer.violated(Violation { property: "P10", detail });
        }
        if self.is_held && served.is_ok() {
            let has_arrived = upgrade::hold(&self.access, &self.endpoints, self.bound()).await;
            if !has_arrived {
                self.violated("P21", "a hold doesn't reach all nodes".to_owned());
            }
        }
        self.began = Instant::now();
        self.observer.trace_line(|| "---- the cluster is ready".to_string());
        served.ok().map(|()| Arc::new(self))
    }

    async fn serve(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        let client = self.client_within(READY_WITHIN).await?;
        // The shardmaster must know every node before the first fault. Then it accepts a new group on all of
        // them.
        for nodes in self.nodes().chunks(VOTERS_MAX) {
            while let Err(error) = client.shardmaster().join(u32::from(u16::MAX), nodes, true).await {
                anyhow::ensure!(Instant::now() <= deadline, error);
                sleep(POLL).await;
            }
        }
        if !self.tenants.is_empty() {
            self.create_tenants(&client.shardmaster(), deadline).await?;
        }
        if !self.places.is_empty() {
            self.place_groups(&client.shardmaster()).await?;
        }
        Ok(())
    }

    async fn place_groups(&self, master: &Shardmaster) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        for group in master.members().await?.groups.iter().rev() {
            let Some(nodes) = self.places.get(&group.group) else { continue };
            // A node counts as an old release until it has connected.
            while let Err(error) = self.set_members(master, group.group, nodes).await {
                anyhow::ensure!(Instant::now() <= deadline, error);
                sleep(POLL).await;
            }
        }
        while let Some(group) = master.members().await?.groups.iter().find(|group| !group.settled) {
            anyhow::ensure!(
                Instant::now() <= deadline,
                "group {} isn't placed: {}",
                group.group,
                group.progress
            );
            sleep(10 * POLL).await;
        }
        sleep(ROUTING_TIME).await;
        Ok(())
    }

    async fn set_members(&self, master: &Shardmaster, group: u32, nodes: &[u32]) -> Result<(), Error> {
        let mut others = self.nodes();
        others.retain(|node| !nodes.contains(node));
        master.change_members(group, nodes, &others, false).await.map(drop)
    }

    async fn create_tenants(&self, master: &Shardmaster, deadline: Instant) -> Result<(), Error> {
        // A node counts as an old release until it has connected.
        while let Err(error) = master.set_tenants(0, &self.tenants, false).await {
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(POLL).await;
        }
        while !master.tenants(false).await?.waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        Ok(())
    }

    pub(super) fn nodes(&self) -> Vec<u32> {
        (1..).zip(&self.endpoints).map(|(node, _)| node).collect()
    }

    /// Simulated time since the cluster was ready, in µs.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Maximum time from the last fault to an answer, and from the last operation to rest (P10).
    pub(super) fn bound(&self) -> Duration {
        BOUND + self.grace
    }

    /// Timeout of an operation, in µs.
    pub(super) fn timeout_us(&self) -> u64 {
        u64::try_from(self.call_timeout.as_micros()).unwrap_or(u64::MAX)
    }

    /// Connects a client with its own session.
    pub(super) async fn client(&self) -> Result<Client, Error> {
        self.client_within(self.call_timeout).await
    }

    pub(super) async fn client_within(&self, timeout: Duration) -> Result<Client, Error> {
        let number = self.observer.next_client();
        let seed = Some(self.seed.wrapping_mul(1_000).wrapping_add(number));
        let endpoints = self.endpoints.clone();
        let access = self.access.clone();
        Client::connect(ClientOptions { endpoints, timeout, access, seed, ..ClientOptions::default() }).await
    }

    /// Advances the clocks of all nodes at once.
    pub(super) fn skip(&self, world: &World, by: Duration) {
        for node in self.nodes() {
            world.machine(node).jump_clock(by);
        }
        let by_ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        self.observer.count(|figures| figures.skipped_ms += by_ms);
        self.observer.observe(&Observation::Skipped { by });
    }

    /// Records a violation.
    pub(super) fn violated(&self, property: &'static str, detail: String) {
        self.observer.violated(Violation { property, detail });
    }

    /// Reads all keys with a prefix.
    pub(super) async fn scan(&self, prefix: &str) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Error> {
        let mut scan = self.client_within(READY_WITHIN).await?.scan(prefix.as_bytes()).paged();
        let mut values = BTreeMap::new();
        while let Some(page) = scan.next_page().await? {
            values.extend(page.into_iter().map(|pair| (pair.key, pair.value)));
        }
        Ok(values)
    }

    /// Requests a change from the shardmaster, in the background. The shardmaster may refuse.
    pub(super) fn order(self: &Arc<Self>, change: &Action) {
        let cluster = self.clone();
        let change = change.clone();
        self.orders.lock().spawn(async move {
            let Ok(client) = cluster.client().await else { return };
            let master = client.shardmaster();
            let answer = match &change {
                Action::Join(group) => {
                    let nodes = cluster.places.get(group).cloned().unwrap_or_else(|| cluster.nodes());
                    master.join(*group, &nodes, false).await.map(drop)
                }
                Action::Leave(group) => master.leave(*group, false).await.map(drop),
                Action::Move { shard, to } => {
                    master.move_shards(&[u32::from(*shard)], *to, false).await.map(drop)
                }
                Action::Members(group, nodes) => cluster.set_members(&master, *group, nodes).await,
                Action::Replace { old, new } => master.replace_node(*old, *new, false).await.map(drop),
                Action::Remove(node) => master.remove_node(*node, false).await.map(drop),
                _ => return,
            };
            cluster.observer.trace_line(|| match answer {
                Ok(()) => format!("---- {change}: taken"),
                Err(error) => format!("---- {change}: {error}"),
            });
        });
    }

    /// Waits until the shardmaster has answered all requests.
    pub(super) async fn ordered(&self) {
        let mut orders = std::mem::take(&mut *self.orders.lock());
        while orders.join_next().await.is_some() {}
    }
}
