//! The background tasks of a client: one per link, the ticker, one that fetches routing tables, and one that
//! keeps an idle client connected.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::Instant;
use wire::v1::RoutingRequest;
use wire::{hedge, ordered_watch};

use crate::access::Access;
use crate::call::{self, Shared};
use crate::engine::{Engine, LinkId};
use crate::routing::Routing;
use crate::stream;
use crate::watch_channels::WatchChannels;

/// Pause between two fetches of the routing table.
const REFRESH_PAUSE: Duration = Duration::from_millis(20);
/// The same pause, while the client has no routing table.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// First timeout of a fetch. It grows while fetches time out.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which the client checks that enough nodes are connected.
const STAY_CONNECTED: Duration = Duration::from_secs(1);
/// Maximum time for which the release of dropped locks delays the closing of a client.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a client with its tasks. They end with it.
pub(crate) struct Connection {
    pub(crate) shared: Arc<Shared>,
    /// Connections for watches.
    pub(crate) watch_channels: WatchChannels,
    runtime: Handle,
    tasks: Mutex<JoinSet<()>>,
    /// Number of dropped locks that are being released.
    releases: Arc<ordered_watch::Sender<usize>>,
}

impl Connection {
    /// Starts the tasks.
    pub(crate) fn open(shared: Shared) -> Connection {
        let shared = Arc::new(shared);
        let mut tasks = JoinSet::new();
        tasks.spawn(tick(shared.clone()));
        tasks.spawn(stay_connected(shared.clone()));
        tasks.spawn(run_links(shared.clone()));
        Connection {
            shared,
            watch_channels: WatchChannels::default(),
            runtime: Handle::current(),
            tasks: Mutex::new(tasks),
            releases: Arc::default(),
        }
    }

    /// Runs a task that goes on if its caller no longer waits. Any thread may call this.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.runtime);
    }

    /// Like [`Connection::spawn`], for a task that [`Connection::finish_releases`] waits for.
    pub(crate) fn spawn_release(&self, task: impl Future<Output = ()> + Send + 'static) {
        let releases = self.releases.clone();
        releases.send_modify(|count| *count += 1);
        self.spawn(async move {
            task.await;
            releases.send_modify(|count| *count -= 1);
        });
    }

    /// Waits briefly until the dropped locks are released. The others end by themselves.
    pub(crate) async fn finish_releases(&self) {
        let mut releases = self.releases.subscribe();
        let _best_effort =
            tokio::time::timeout(RELEASE_TIMEOUT, releases.wait_for(|count| *count == 0)).await;
    }

    /// Ends all calls, streams and tasks.
    pub(crate) async fn close(&self) {
        self.shared.with(Engine::shut);
        // A cache fails only when its task has ended.
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.with(Engine::shut);
    }
}

/// Runs the tasks that talk to the cluster: one for each link, also for those that the client learns of later, and one
/// for routing tables. They all end before the client goes over to another cluster, so nothing stale arrives afterwards.
async fn run_links(shared: Arc<Shared>) {
    loop {
        let mut tasks = JoinSet::new();
        let mut links = 0;
        tasks.spawn(refresh(shared.clone()));
        while !shared.with(|engine| engine.cluster.pair.has_successor()) {
            while links < shared.with(|engine| engine.cluster.links()) {
                tasks.spawn(stream::run(shared.clone(), LinkId(links)));
                links += 1;
            }
            shared.raised(|engine| &mut engine.cluster.added).await;
        }
        tasks.shutdown().await;
        shared.with(|engine| engine.switch(Instant::now()));
    }
}

/// Keeps the client connected while it makes no calls, so that it learns of new nodes before the old ones are gone.
async fn stay_connected(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(STAY_CONNECTED).await;
        shared.with(|engine| engine.cluster.stay_connected());
    }
}

/// Calls [`Engine::tick`] periodically while calls are in flight, and sleeps otherwise.
async fn tick(shared: Arc<Shared>) {
    // Number of idle ticks before the task sleeps, so that a client that calls once a millisecond doesn't
    // stop and restart it each time.
    const LINGER: u32 = 100;
    const IDLE: Duration = Duration::from_millis(20);
    let mut acknowledging = JoinSet::new();
    let mut idle = 0;
    loop {
        let next = shared.with(|engine| engine.tick(Instant::now()));
        idle = if next.is_some() { 0 } else { idle + 1 };
        let hurry = shared.raised(|engine| &mut engine.ticker.hurry);
        if idle > LINGER {
            // Acknowledges the replies that this client has received, so that the shards can delete them.
            if shared.with(|engine| !engine.session.is_manual && engine.session.idle_homes().next().is_some())
            {
                let shared = shared.clone();
                let _ended = acknowledging.try_join_next();
                acknowledging.spawn(async move { call::acknowledge(&shared).await });
            }
            shared.with(Engine::park);
            hurry.await;
            idle = 0;
        } else {
            let _woken = tokio::time::timeout(next.unwrap_or(IDLE), hurry).await;
        }
    }
}

/// Fetches the routing table when an answer shows that the client's table is outdated.
async fn refresh(shared: Arc<Shared>) {
    let access = shared.with(|engine| engine.options.access.clone());
    let mut timeouts = 0;
    loop {
        shared.raised(|engine| &mut engine.cluster.outdated).await;
        if !fetch_newer(&shared, &access, &mut timeouts).await {
            // Each node sends its table when the client connects.
            shared.with(|engine| engine.cluster.want_all());
        }
        if shared.with(|engine| engine.cluster.router.is_ready()) {
            tokio::time::sleep(REFRESH_PAUSE).await;
        } else {
            // The cluster is probably still being created.
            tokio::time::sleep(FIRST_PAUSE).await;
            shared.with(|engine| engine.cluster.want_refresh());
        }
    }
}

/// Asks a few connected nodes for their tables. Returns whether one was newer. `timeouts` counts the fetches in a row
/// that have timed out.
async fn fetch_newer(shared: &Shared, access: &Access, timeouts: &mut u32) -> bool {
    for address in shared.with(|engine| engine.cluster.connected()).into_iter().take(3) {
        let within = hedge::grown(REFRESH_TIMEOUT, *timeouts);
        let began = Instant::now();
        let Some(table) = fetch(&address, access, within).await else {
            *timeouts = timeouts.saturating_add(u32::from(began.elapsed() >= within));
            continue;
        };
        *timeouts = 0;
        if shared.with(|engine| engine.learn(&table, Instant::now())) {
            return true;
        }
    }
    false
}

async fn fetch(address: &str, access: &Access, within: Duration) -> Option<Routing> {
    let mut node = crate::admin::admin(address, within, access).await.ok()?;
    let table = node.get_routing(RoutingRequest {}).await.ok()?.into_inner();
    Routing::from_wire(table)
}
