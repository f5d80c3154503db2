//! The cluster of a run, as seen by its clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Access, Client, ClientOptions, Dialer, Error};
use kvserver::config::Config;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use paxos::limits::Limits;
use runtime::options::Bounds;
use simulated::World;
use testcluster::simulated_configs;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::observer::RunObserver;
use crate::plan::{Action, Plan};
use crate::run::tenants::Tenants;

/// Maximum time until a new cluster serves.
const READY_WITHIN: Duration = Duration::from_secs(20);
/// Small, so that some requests are sent in pieces and others aren't.
const PIECE_BYTES: usize = 24;
const POLL: Duration = Duration::from_millis(20);

/// Returns the configurations of the nodes.
pub(super) fn configs(plan: &Plan) -> Vec<Config> {
    let limits = Limits { keep_bytes_min: 0, keep_bytes_max: plan.log.keep_bytes, ..Limits::default() };
    let (shape, checkpoint_log_bytes) = (plan.shape, plan.log.checkpoint_bytes);
    let config = |config: Config| {
        let bounds = Bounds { checkpoint_log_bytes, piece_bytes: PIECE_BYTES, ..config.bounds.clone() };
        Config { bounds, limits: limits.clone(), ..config }
    };
    let configs = simulated_configs(shape.nodes + shape.spares, shape.groups, shape.shards);
    configs.into_iter().map(|it| joining(it, shape.nodes)).map(config).collect()
}

/// The configuration of a node that knows only itself and the first nodes. If it isn't one of them, it joins their
/// cluster.
fn joining(mut config: Config, founders: u32) -> Config {
    let (me, joins) = (config.node, config.node > founders);
    config.nodes.retain(|node| node.id <= founders || node.id == me);
    Config { joins, ..config }
}

/// Connects clients to the cluster, and requests changes of groups and shards.
pub(super) struct Cluster {
    pub(super) observer: Arc<RunObserver>,
    pub(super) access: Access,
    /// Client addresses of the nodes, by id.
    pub(super) endpoints: Vec<String>,
    /// When the cluster was ready. The times of the plan are relative to this.
    pub(super) began: Instant,
    /// When all faults end, in µs.
    pub(super) calm_us: u64,
    seed: u64,
    call_timeout: Duration,
    clients: AtomicU64,
    /// Whether the plan changes the members of groups.
    pub(super) changes_members: bool,
    /// Whether the plan lets clocks jump.
    pub(super) has_jumps: bool,
    has_tenants: bool,
    /// Pending requests to the shardmaster.
    orders: Mutex<JoinSet<()>>,
}

impl Cluster {
    pub(super) fn new(plan: &Plan, world: &World, configs: &[Config], observer: Arc<RunObserver>) -> Cluster {
        Cluster {
            observer,
            access: Access { dialer: Some(Dialer(Arc::new(world.outside()))), ..Access::default() },
            endpoints: configs.iter().map(|config| config.listen.client.clone()).collect(),
            began: Instant::now(),
            calm_us: plan.calm_ms * 1_000,
            seed: plan.seed,
            call_timeout: Duration::from_millis(plan.timeout_ms),
            clients: AtomicU64::new(0),
            changes_members: plan
                .events
                .iter()
                .any(|event| matches!(event.action, Action::Members(..) | Action::Replace { .. })),
            has_jumps: plan.events.iter().any(|event| matches!(event.action, Action::Jump(..))),
            has_tenants: plan.has_tenants,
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
        self.began = Instant::now();
        self.observer.trace_line(|| "---- the cluster is ready".to_string());
        served.ok().map(|()| Arc::new(self))
    }

    async fn serve(&self) -> Result<(), Error> {
        let deadline = Instant::now() + READY_WITHIN;
        let client = self.client_within(READY_WITHIN).await?;
        // The shardmaster must know every node before the first fault. Then it accepts a new group on all of
        // them.
        while let Err(error) = client.shardmaster().join(u32::from(u16::MAX), &self.nodes(), true).await {
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(POLL).await;
        }
        if self.has_tenants {
            Tenants::create(self, self.seed).await?;
        }
        Ok(())
    }

    /// Gives the clients other sessions than those of another value for the same cluster.
    pub(super) fn reseed(&mut self, salt: u64) {
        self.seed ^= salt << 24;
    }

    fn nodes(&self) -> Vec<u32> {
        (1..).zip(&self.endpoints).map(|(node, _)| node).collect()
    }

    /// Simulated time since the cluster was ready, in µs.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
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
        let number = self.clients.fetch_add(1, Ordering::Relaxed) + 1;
        let seed = Some(self.seed.wrapping_mul(1_000).wrapping_add(number));
        let (endpoints, access) = (self.endpoints.clone(), self.access.clone());
        Client::connect(ClientOptions { endpoints, timeout, access, seed, ..ClientOptions::default() }).await
    }

    /// Requests a change from the shardmaster, in the background. The shardmaster may refuse.
    pub(super) fn order(self: &Arc<Self>, change: &Action) {
        let (cluster, change) = (self.clone(), change.clone());
        self.orders.lock().spawn(async move {
            let Ok(client) = cluster.client().await else { return };
            let master = client.shardmaster();
            let answer = match &change {
                Action::Join(group) => master.join(*group, &cluster.nodes(), false).await.map(drop),
                Action::Leave(group) => master.leave(*group, false).await.map(drop),
                Action::Move { shard, to } => {
                    master.move_shards(&[u32::from(*shard)], *to, false).await.map(drop)
                }
                Action::Members(group, nodes) => {
                    let mut others = cluster.nodes();
                    others.retain(|node| !nodes.contains(node));
                    master.change_members(*group, nodes, &others, false).await.map(drop)
                }
                Action::Replace { old, new } => master.replace_node(*old, *new, false).await.map(drop),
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
