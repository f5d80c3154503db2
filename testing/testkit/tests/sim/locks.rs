//! The queues of locks, in virtual time (P23).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use client::{Cause, ClaimOptions, Client, Dialer, ErrorKind, Outcome, SnapshotOptions, Transaction};
use kvstore::key::shard_of;
use parking_lot::Mutex;
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError, http};
use tonic::{Code, Status, Streaming};
use wire::channel::{Carry, Channel, Dial, Timeouts};
use wire::v2::locks_client::LocksClient;
use wire::v2::{WaitRequest, WaitResponse};

const LOCK: &[u8] = b"lock";
const OTHER_KEY: &[u8] = b"report";
const SHARDS: u16 = 4;
const EMPTY_NODE: u32 = 4;
const SECOND: Duration = Duration::from_secs(1);
const ONCE: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(12), wait: Duration::ZERO };

/// Starts two groups on three nodes, and a node without a replica. The lock is in g1.
async fn start() -> Result<TestCluster> {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(SHARDS);
    let cluster = builder.spares(1).start().await?;
    move_lock(&cluster, 1).await?;
    sleep(2 * SECOND).await;
    Ok(cluster)
}

async fn move_lock(cluster: &TestCluster, group: u32) -> Result<()> {
    cluster.move_shards(&[shard_of(LOCK, SHARDS).0.into()], group).await?;
    Ok(cluster.wait().settled().await?)
}

/// Clients that each take the lock once.
#[derive(Default)]
struct Waiters {
    tasks: JoinSet<()>,
    order: Arc<Mutex<Vec<usize>>>,
}

impl Waiters {
    async fn add(&mut self, client: &Client) {
        let number = self.tasks.len();
        let client = client.clone();
        let order = self.order.clone();
        self.tasks.spawn(async move {
            let claim = client.lock(LOCK, ClaimOptions::default()).await.expect("the lock is obtained");
            order.lock().push(number);
            claim.release().await.expect("the lock is released");
        });
        sleep(SECOND / 20).await;
    }

    async fn of_new_clients(cluster: &TestCluster, count: usize) -> Result<Waiters> {
        let mut waiters = Waiters::default();
        for _ in 0..count {
            waiters.add(&cluster.client().await?).await;
        }
        Ok(waiters)
    }

    async fn finish_in_order(self, within: Duration) -> Result<()> {
        let count = self.tasks.len();
        timeout(within, self.tasks.join_all()).await?;
        assert_eq!(*self.order.lock(), Vec::from_iter(0..count));
        Ok(())
    }
}

async fn connect(cluster: &TestCluster, node: u32) -> Result<LocksClient<client::Channel>> {
    let address = &cluster.configs()[node as usize - 1].listen.client;
    Ok(LocksClient::new(cluster.access().channel(address, 10 * SECOND).await?))
}

async fn join(node: &mut LocksClient<client::Channel>) -> Result<Streaming<WaitResponse>, Status> {
    Ok(node.wait(WaitRequest { name: LOCK.into(), ..WaitRequest::default() }).await?.into_inner())
}

/// Starts clients that take the lock again and again.
async fn keep_busy(cluster: &TestCluster, hold: Duration) -> Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let client = cluster.client().await?;
        tasks.spawn(async move {
            while let Ok(claim) = client.lock(LOCK, ClaimOptions::default()).await {
                sleep(hold).await;
                claim.release().await.expect("the lock is released");
            }
        });
    }
    Ok(tasks)
}

/// Returns the number of calls and frames on the network for each handover.
async fn traffic_per_handover(waiters: u64) -> Result<(u64, u64)> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let claim = client.lock(LOCK, ONCE).await?;
    let mut queued = Waiters::default();
    for _ in 0..waiters {
        queued.add(&client).await;
    }
    let world = cluster.world().expect("it is simulated");
    let before = world.traffic();
    claim.release().await?;
    queued.finish_in_order(60 * SECOND).await?;
    let after = world.traffic();
    Ok(((after.calls - before.calls) / waiters, (after.sent - before.sent) / waiters))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates a thousand waiters"]
async fn a_handover_among_a_thousand_waiters_costs_no_more_than_among_twenty() -> Result<()> {
    let (calls_of_few, frames_of_few) = traffic_per_handover(20).await?;
    let (calls, frames) = traffic_per_handover(1_000).await?;
    println!("{calls_of_few} calls and {frames_of_few} frames among 20, {calls} and {frames} among 1,000");
    assert!(calls <= calls_of_few + 1);
    // Heartbeats add a few frames.
    assert!(frames <= frames_of_few * 3 / 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiters_keep_their_order_through_a_crash_a_pause_and_a_move() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ClaimOptions { ttl: 600 * SECOND, ..ONCE }).await?;
    let mut waiters = Waiters::of_new_clients(&cluster, 8).await?;
    let crash = cluster.crash(cluster.wait().leader(1).await?).await?;
    waiters.add(&cluster.client().await?).await;
    sleep(5 * SECOND).await;
    crash.heal().await?;
    move_lock(&cluster, 2).await?;
    waiters.add(&cluster.client().await?).await;
    sleep(5 * SECOND).await;
    let _pause = cluster.pause(cluster.wait().leader(2).await?).await?;
    sleep(10 * SECOND).await;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn waiters_with_slow_calls_keep_their_order_through_a_move() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ClaimOptions { ttl: 600 * SECOND, ..ONCE }).await?;
    let slow = cluster.client().await?;
    let quick = cluster.client().await?;
    let mut waiters = Waiters::default();
    for client in [&slow, &quick, &slow, &quick] {
        waiters.add(client).await;
    }
    let delay = cluster.delay_requests(&slow, SECOND / 4).await?;
    move_lock(&cluster, 2).await?;
    sleep(5 * SECOND).await;
    delay.heal().await?;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates 400 handovers"]
async fn busy_clients_take_strict_turns() -> Result<()> {
    const CLIENTS: usize = 4;
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let mut waiters = Waiters::default();
    for number in 0..CLIENTS {
        let client = cluster.client().await?;
        let order = waiters.order.clone();
        waiters.tasks.spawn(async move {
            for _ in 0..100 {
                let claim = client.lock(LOCK, ClaimOptions::default()).await.unwrap();
                order.lock().push(number);
                // The other key is in another group, so this transaction locks the key of the lock.
                let write = claim.guard(Transaction::new().put(OTHER_KEY, "value"));
                assert!(client.transact(write).await.unwrap().held);
                claim.release().await.unwrap();
            }
        });
        sleep(SECOND / 20).await;
    }
    assert_ne!(shard_of(OTHER_KEY, SHARDS), shard_of(LOCK, SHARDS));
    cluster.move_shards(&[shard_of(OTHER_KEY, SHARDS).0.into()], 2).await?;
    cluster.wait().settled().await?;
    claim.release().await?;
    timeout(30 * SECOND, waiters.tasks.join_all()).await?;
    assert_eq!(*waiters.order.lock(), Vec::from_iter(0..CLIENTS).repeat(100));
    Ok(())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates an outage of a minute"]
async fn waiters_keep_their_order_through_a_long_outage() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ClaimOptions { ttl: 600 * SECOND, ..ONCE }).await?;
    let waiters = Waiters::of_new_clients(&cluster, 8).await?;
    let mut crashes = Vec::new();
    for node in 1..EMPTY_NODE {
        crashes.push(cluster.crash(node).await?);
    }
    sleep(60 * SECOND).await;
    for crash in crashes {
        crash.heal().await?;
    }
    sleep(10 * SECOND).await;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates a thousand queues"]
async fn many_other_queues_do_not_slow_down_a_busy_lock() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let mut leader = connect(&cluster, cluster.wait().leader(1).await?).await?;
    let names = (0..).map(|number| format!("other-{number}"));
    let mut places = Vec::new();
    for name in names.filter(|name| shard_of(name.as_bytes(), SHARDS) == shard_of(LOCK, SHARDS)).take(1_000) {
        client.put(name.as_bytes(), b"held").await?;
        places.push(leader.wait(WaitRequest { name: name.into(), ..WaitRequest::default() }).await?);
    }
    let claim = client.lock(LOCK, ONCE).await?;
    let waiters = Waiters::of_new_clients(&cluster, 50).await?;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn all_nodes_lead_to_the_same_queue() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let mut places = Vec::new();
    for node in (1..=EMPTY_NODE).rev() {
        let mut place = join(&mut connect(&cluster, node).await?).await?;
        let response = place.message().await?.expect("the call is open");
        assert_eq!((response.turn, response.version), (false, claim.token()));
        places.push(place);
    }
    claim.release().await?;
    for mut place in places {
        assert!(timeout(SECOND / 10, place.message()).await??.is_some_and(|response| response.turn));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiters_that_give_up_delay_nobody_and_a_silent_one_only_briefly() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let claim = client.lock(LOCK, ONCE).await?;
    for _ in 0..20 {
        let error = client.lock(LOCK, ClaimOptions { wait: SECOND, ..ONCE }).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Mismatch { version: claim.token() });
        timeout(SECOND, client.lock(LOCK, ClaimOptions::default())).await.unwrap_err();
    }
    let _silent = join(&mut connect(&cluster, EMPTY_NODE).await?).await?;
    let waiters = Waiters::of_new_clients(&cluster, 2).await?;
    claim.release().await?;
    waiters.finish_in_order(SECOND).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates seven minutes"]
async fn the_expiry_of_a_lock_wakes_a_waiter_after_a_long_wait() -> Result<()> {
    let cluster = start().await?;
    cluster.client().await?.lock(LOCK, ClaimOptions { ttl: 400 * SECOND, ..ONCE }).await?.abandon();
    Waiters::of_new_clients(&cluster, 3).await?.finish_in_order(402 * SECOND).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates many handovers"]
async fn a_busy_queue_does_not_starve_a_client_that_polls() -> Result<()> {
    for hold in [SECOND / 200, 2 * SECOND] {
        let cluster = start().await?;
        let _busy = keep_busy(&cluster, hold).await?;
        let outsider = cluster.client().await?;
        for _ in 0..3 {
            let began = Instant::now();
            let claim = loop {
                sleep(SECOND / 2).await;
                assert!(began.elapsed() < 3 * SECOND + 2 * hold);
                if outsider.get(LOCK).await?.is_none()
                    && let Ok(claim) = outsider.lock(LOCK, ONCE).await
                {
                    break claim;
                }
            };
            claim.release().await?;
        }
    }
    Ok(())
}

/// Takes all places at the leader of the lock's group.
async fn fill_leader(cluster: &TestCluster) -> Result<Vec<Streaming<WaitResponse>>> {
    let mut leader = connect(cluster, cluster.wait().leader(1).await?).await?;
    let forwarder = connect(cluster, EMPTY_NODE).await?;
    let mut joining = JoinSet::new();
    for number in 0..16_384 {
        let mut node = if number < 1_000 { forwarder.clone() } else { leader.clone() };
        joining.spawn(async move { join(&mut node).await.expect("the node has room") });
    }
    let places = joining.join_all().await;
    assert_eq!(join(&mut leader).await.err().map(|status| status.code()), Some(Code::ResourceExhausted));
    Ok(places)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: fills a node with waiters"]
async fn past_the_bound_a_waiter_gets_the_lock_without_a_place() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let claim = client.lock(LOCK, ONCE).await?;
    let _places = fill_leader(&cluster).await?;
    let mut waiters = Waiters::default();
    waiters.add(&client).await;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: fills a node with waiters"]
async fn refused_waiters_join_the_queue_when_it_accepts_them() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let claim = client.lock(LOCK, ONCE).await?;
    let places = fill_leader(&cluster).await?;
    let mut waiters = Waiters::of_new_clients(&cluster, 4).await?;
    drop(places);
    sleep(SECOND).await;
    waiters.add(&client).await;
    sleep(6 * SECOND).await;
    claim.release().await?;
    waiters.finish_in_order(2 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn closing_a_client_ends_its_wait() -> Result<()> {
    let cluster = start().await?;
    let _claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let client = cluster.client().await?;
    let close = async {
        sleep(SECOND).await;
        client.clone().close().await;
    };
    let (result, ()) = tokio::join!(timeout(2 * SECOND, client.lock(LOCK, ClaimOptions::default())), close);
    assert_eq!(result?.unwrap_err().kind, ErrorKind::Cancelled);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn many_silent_waiters_delay_a_free_lock_only_briefly() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let mut node = connect(&cluster, EMPTY_NODE).await?;
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(join(&mut node).await?);
    }
    let waiters = Waiters::of_new_clients(&cluster, 4).await?;
    claim.release().await?;
    timeout(3 * SECOND, waiters.tasks.join_all()).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_on_time_during_an_outage() -> Result<()> {
    for wait in [2 * SECOND, 30 * SECOND] {
        let cluster = start().await?;
        let client = cluster.client().await?;
        let claim = client.lock(LOCK, ONCE).await?;
        let outage = async {
            sleep(SECOND).await;
            for node in 1..EMPTY_NODE {
                cluster.crash(node).await.unwrap().keep();
            }
        };
        let lock = timeout(wait + SECOND / 10, client.lock(LOCK, ClaimOptions { wait, ..ONCE }));
        let (result, ()) = tokio::join!(lock, outage);
        let error = result?.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Mismatch { version: claim.token() });
        assert_eq!(error.outcome, Outcome::Executed);
    }
    Ok(())
}

/// A proxy that never answers the waits beyond the 99th of a connection.
struct Proxy<T> {
    inner: T,
    waits: AtomicUsize,
}

impl Dial for Proxy<Dialer> {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let dialed = self.inner.0.dial(address, timeouts);
        Box::pin(
            async move { Ok(Channel::instead(Arc::new(Proxy { inner: dialed.await?, waits: 0.into() }))) },
        )
    }
}

impl Carry for Proxy<Channel> {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        if request.uri().path().ends_with("/Wait") && self.waits.fetch_add(1, Ordering::Relaxed) >= 99 {
            return Box::pin(std::future::pending());
        }
        Box::pin(self.inner.clone().send(request))
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_beyond_the_limit_of_a_proxy_keep_their_order() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let mut options = cluster.client_options();
    let inner = options.access.dialer.take().expect("it is simulated");
    options.access.dialer = Some(Dialer(Arc::new(Proxy { inner, waits: 0.into() })));
    let client = Client::connect(options).await?;
    client.get(LOCK).await?;
    let mut waiters = Waiters::default();
    for _ in 0..120 {
        waiters.add(&client).await;
    }
    claim.release().await?;
    waiters.finish_in_order(60 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_begins_during_an_outage_ends_on_time() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    for node in 2..EMPTY_NODE {
        cluster.crash(node).await?.keep();
    }
    sleep(5 * SECOND).await;
    for wait in [SECOND, 3 * SECOND, client.timeout() + 3 * SECOND] {
        let error =
            timeout(wait + SECOND, client.lock(LOCK, ClaimOptions { wait, ..ONCE })).await?.unwrap_err();
        assert!(error.is_temporary(), "{error}");
        assert_eq!(error.outcome, Outcome::NotExecuted);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiter_in_the_queue_learns_that_the_key_has_become_permanent() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let _claim = client.lock(LOCK, ONCE).await?;
    let causes = Mutex::new(Vec::new());
    let on_wait = |reason: &client::Error| causes.lock().push(reason.cause.clone());
    let overwrite = async {
        sleep(5 * SECOND).await;
        client.put(LOCK, b"mine").await
    };
    let options = ClaimOptions { wait: 8 * SECOND, ..ONCE };
    let (claimed, written) = tokio::join!(client.campaign_observed(LOCK, b"", options, &on_wait), overwrite);
    written?;
    assert_eq!(*causes.lock(), [None, Some(Cause::PermanentKey)]);
    assert_eq!(claimed.unwrap_err().cause, Some(Cause::PermanentKey));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn readers_do_not_delay_the_only_user_of_a_lock() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    // A waiter that gives up leaves a queue that has seen a reader.
    let mut claim = client.lock(LOCK, ONCE).await?;
    let place = join(&mut connect(&cluster, EMPTY_NODE).await?).await?;
    client.get(LOCK).await?;
    drop(place);
    for _ in 0..10 {
        sleep(SECOND / 2).await;
        client.get(LOCK).await?;
        claim.release().await?;
        claim = client.lock(LOCK, ClaimOptions { wait: SECOND / 10, ..ONCE }).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiters_keep_their_order_during_cluster_snapshots() -> Result<()> {
    let cluster = start().await?;
    let client = cluster.client().await?;
    let claim = client.lock(LOCK, ONCE).await?;
    let waiters = Waiters::of_new_clients(&cluster, 50).await?;
    claim.release().await?;
    for _ in 0..3 {
        client.snapshot(SnapshotOptions::default()).await?;
    }
    waiters.finish_in_order(5 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_is_cut_off_is_passed_and_gets_the_lock_later() -> Result<()> {
    let cluster = start().await?;
    let claim = cluster.client().await?.lock(LOCK, ONCE).await?;
    let client = cluster.client().await?;
    let mut waiters = Waiters::default();
    waiters.add(&client).await;
    waiters.add(&cluster.client().await?).await;
    let cut = cluster.cut_off(&client).await?;
    claim.release().await?;
    sleep(SECOND).await;
    assert_eq!(*waiters.order.lock(), [1]);
    sleep(30 * SECOND).await;
    cut.heal().await?;
    timeout(5 * SECOND, waiters.tasks.join_all()).await?;
    cluster.check().all().await?;
    Ok(())
}

/// Takes the lock ten times, and checks that its tokens grow.
async fn take_often(client: &Client, last_token: &Mutex<u64>) {
    for _ in 0..10 {
        let claim = client.lock(LOCK, ClaimOptions::default()).await.expect("the lock is obtained");
        let earlier = std::mem::replace(&mut *last_token.lock(), claim.token());
        assert!(earlier < claim.token());
        sleep(SECOND / 2).await;
        let _may_expire = claim.release().await;
    }
}

/// Each of these seeds runs twice, and both runs must be equal.
#[test]
#[ignore = "slow: simulates several clusters"]
fn all_waiters_get_the_lock_after_faults_of_nodes_and_clients() {
    let result = TestCluster::builder().shards(SHARDS).seeds(0..2).run(async |cluster| {
        let one = cluster.client().await?;
        let other = cluster.client().await?;
        let faults = async {
            let mut rng = cluster.rng("faults");
            for round in 0..6 {
                let _of_client = match round % 3 {
                    0 => cluster.cut_off(&one).await?,
                    1 => cluster.drop_replies(&one).await?,
                    _ => cluster.delay_requests(&one, 2 * SECOND).await?,
                };
                let _of_node = cluster.any_fault(&mut rng).await?;
                sleep(3 * SECOND).await;
            }
            cluster.heal().await
        };
        let token = Mutex::new(0);
        let take = |client| take_often(client, &token);
        let ((), (), (), (), healed) =
            tokio::join!(take(&one), take(&one), take(&other), take(&other), faults);
        healed?;
        cluster.check().all().await?;
        Ok(())
    });
    result.unwrap();
}
