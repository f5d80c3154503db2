//! The limits of tenants (P16) and their fairness. `TENANT_KEYS` sets the size of the bulk load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{ClaimOptions, Client, ClientOptions, Consistency, Error, Outcome, Transaction};
use client::{WatchKind, WatchOptions, WatchedKeys};
use testcluster::TestCluster;
use tests::cluster::{assert_virtual_time, connect, lead, on_processes, simulated, until};
use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT};
use tests::work::{self, env_or, runtime};
use tests::{Demo, kvctl, manual};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use wire::v1::kv_client::KvClient;
use wire::v1::{GetRequest, PutRequest, Tenant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

fn shop() -> Tenant {
    Tenant { name: "shop".into(), prefix: "shop/".into(), ..Tenant::default() }
}

/// Repeats a call until it returns something.
async fn eventually<T>(what: &str, mut call: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(result) = call().await {
            return result;
        }
        assert!(began.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        sleep(POLL_INTERVAL).await;
    }
}

async fn set(client: &Client, tenants: &[Tenant]) {
    let master = client.shardmaster();
    let change =
        async || master.set_tenants(master.tenants(false).await.ok()?.version, tenants, false).await.ok();
    assert!(eventually("the table is stored", change).await);
    eventually("all groups have it", async || {
        master.tenants(false).await.ok().filter(|table| table.waiting.is_empty())
    })
    .await;
}

async fn start(tenant: Tenant) -> (TestCluster, Client) {
    // A new leader begins with a full burst.
    let cluster =
        simulated().shards(8).configure(|config| config.spread_leaders = false).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    set(&client, &[tenant]).await;
    (cluster, client)
}

/// Checks that the computed usage equals a scan. Returns the number of keys.
async fn checked_keys(client: &Client) -> u64 {
    let mut scan = client.scan(b"shop/");
    let mut found = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        found.extend(page.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64));
    }
    let usage = eventually("usage", async || {
        client.shardmaster().tenants(true).await.ok()?.storage.into_iter().next()
    })
    .await;
    assert_eq!((usage.keys, usage.bytes), (found.len() as u64, found.iter().sum()));
    usage.keys
}

/// Callers that repeat a call with new numbers until the tenant is full.
struct Load {
    callers: JoinSet<()>,
    done: Arc<AtomicU64>,
}

impl Load {
    fn start<F>(
        client: &Client,
        callers: u64,
        call: impl Fn(Client, u64) -> F + Copy + Send + 'static,
    ) -> Load
    where
        F: Future<Output = Result<(), Error>> + Send,
    {
        let mut load = Load { callers: JoinSet::new(), done: Arc::default() };
        for caller in 0..callers {
            let client = client.clone();
            let done = load.done.clone();
            load.callers.spawn(async move {
                for number in (caller..).step_by(callers as usize) {
                    match call(client.clone(), number).await {
                        Ok(()) => done.fetch_add(1, Ordering::Relaxed),
                        Err(error) if error.is_quota_exceeded() => return,
                        Err(error) => panic!("{error}"),
                    };
                }
            });
        }
        load
    }

    fn puts(client: &Client, callers: u64, prefix: &'static str) -> Load {
        Load::start(client, callers, move |client, number| async move {
            client.put(format!("{prefix}{number}").as_bytes(), b"x").await.map(drop)
        })
    }

    fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Calls per second of virtual time, once the burst is used up.
    async fn rate(self) -> u64 {
        sleep(2 * SECOND).await;
        let before = self.done();
        sleep(4 * SECOND).await;
        (self.done() - before) / 4
    }
}

async fn fill_under_faults(cluster: TestCluster, limit: u64, callers: u64) {
    let client = connect(&cluster, TIMEOUT).await;
    set(&client, &[Tenant { max_keys: Some(limit), ..shop() }]).await;
    let load = Load::puts(&client, callers, "shop/");
    client.shardmaster().join(3, &cluster.nodes(), false).await.unwrap();
    for (group, tenths) in [(1, 1), (0, 4), (2, 7)] {
        until("the load goes on", || load.done() >= limit * tenths / 10).await;
        let leader = cluster.wait().leader(group).await.unwrap();
        println!("n{leader} is killed at {} keys", load.done());
        let _crash = cluster.crash(leader).await.unwrap();
        client.shardmaster().move_shards(&[0, 1, 2], 1 + group % 2, false).await.unwrap();
        cluster.heal().await.unwrap();
    }
    load.callers.join_all().await;
    assert_eq!((checked_keys(&client).await, load.done.load(Ordering::Relaxed)), (limit, limit));

    let first = client.scan(b"shop/").next_page().await.unwrap().unwrap();
    client.delete(&first[0].key).await.unwrap();
    let began = Instant::now();
    eventually("a put", async || client.put(b"shop/new", b"x").await.ok()).await;
    assert_virtual_time(&cluster, "from a delete to the next put", began.elapsed(), 5 * SECOND);
}

#[tokio::test]
async fn a_bulk_load_ends_exactly_at_its_limit() {
    fill_under_faults(simulated().shards(8).start().await.unwrap(), 500, 16).await;
}

#[tokio::test]
#[ignore = "slow: kills three leaders under 256 callers"]
async fn a_bulk_load_on_processes_ends_exactly_at_its_limit() {
    fill_under_faults(on_processes().start().await.unwrap(), env_or("TENANT_KEYS", 10_000), 256).await;
}

#[tokio::test]
async fn a_tenant_in_one_shard_gets_its_whole_limit_and_keeps_its_data_under_a_lower_one() {
    let (_cluster, client) = start(Tenant { max_keys: Some(50), ..shop() }).await;
    Load::puts(&client, 1, "shop/{tag}").callers.join_all().await;
    set(&client, &[Tenant { max_keys: Some(10), ..shop() }]).await;
    let error = client.put(b"shop/new", b"x").await.unwrap_err();
    assert_eq!(
        (error.code(), error.outcome, error.is_temporary()),
        ("QUOTA_EXCEEDED", Outcome::NotExecuted, false)
    );
    assert_eq!(error.message, "tenant \"shop\" has reached its limit of 10 keys");
    let limit = Some(client::StorageLimit::Keys);
    assert_eq!(error.cause, Some(client::Cause::QuotaExceeded { tenant: "shop".to_owned(), limit }));
    client.put(b"shop/{tag}0", b"longer").await.unwrap();
    // Some of these are coordinated by another group, which learns from the votes that the keys exist.
    for home in ["a", "b", "c", "d"] {
        assert!(
            client
                .transact(Transaction::new().get(home).append("shop/{tag}1", "x").put("shop/{tag}2", "y"))
                .await
                .unwrap()
                .held
        );
        let error =
            client.transact(Transaction::new().put(home, "x").put("shop/new", "x")).await.unwrap_err();
        assert!(error.is_quota_exceeded());
        assert!(client.with_consistency(Consistency::Lease).get(home.as_bytes()).await.unwrap().is_none());
    }
    set(&client, &[Tenant { max_bytes: Some(1), ..shop() }]).await;
    for home in ["a", "b", "c", "d"] {
        let overwrite = |value| client.transact(Transaction::new().get(home).put("shop/{tag}0", value));
        assert!(overwrite("as big").await.is_ok());
        assert!(overwrite("too big").await.unwrap_err().is_quota_exceeded());
    }
    assert_eq!(checked_keys(&client).await, 50);
    set(&client, &[]).await;
    client.put(b"shop/new", b"x").await.unwrap();
}

#[tokio::test]
#[ignore = "slow: simulates half a minute"]
async fn a_tenant_gets_its_rates_wherever_its_keys_are_and_keeps_its_lock() {
    let (cluster, client) = start(Tenant { write_rate: Some(100), read_rate: Some(200), ..shop() }).await;
    client.put(b"shop/large", &[0; 16 << 10]).await.unwrap();
    let spread = Load::puts(&client, 32, "shop/").rate().await;
    lead(&cluster, 1, cluster.wait().leader(1).await.unwrap() % 3 + 1).await;
    let tagged = Load::puts(&client, 32, "shop/{tag}").rate().await;
    let get = |client: Client, _| async move {
        client.with_consistency(Consistency::Lease).get(b"shop/large").await.map(drop)
    };
    let large = Load::start(&client, 8, get).rate().await;
    assert!(
        [spread, tagged, 2 * large].iter().all(|rate| (85..=115).contains(rate)),
        "{spread}, {tagged}, {large}"
    );

    // This debt takes longer to pay off than the lock lives.
    set(&client, &[Tenant { write_rate: Some(1), ..shop() }]).await;
    let options = ClientOptions { timeout: 12 * SECOND, in_flight_max: 1, ..ClientOptions::default() };
    let holder = cluster.client_with(options).await.unwrap();
    let lock = holder.lock(b"shop/lock", ClaimOptions { ttl: 9 * SECOND, wait: TIMEOUT }).await.unwrap();
    client.put(b"shop/{shop/lock}", &[0; 200 << 10]).await.unwrap();
    let error = holder.put(b"shop/{shop/lock}", b"").await.unwrap_err();
    assert_eq!(
        (error.code(), error.outcome, error.is_temporary()),
        ("THROTTLED", Outcome::NotExecuted, true)
    );
    set(&client, &[]).await;
    let began = Instant::now();
    assert!(lock.release().await.unwrap());
    assert_virtual_time(&cluster, "a write after the removal", began.elapsed(), 2 * SECOND);
}

/// Makes the tenant full, and leaves it a debt of a minute for reads and for writes of the keys with the tag `{a}`.
async fn exhaust(client: &Client) {
    let large = [0; 240 << 10];
    client.put(b"shop/{a}large", &large).await.unwrap();
    set(client, &[Tenant { max_keys: Some(0), read_rate: Some(1), write_rate: Some(1), ..shop() }]).await;
    client.put(b"shop/{a}large", &large).await.unwrap();
    client.with_consistency(Consistency::Lease).get(b"shop/{a}large").await.unwrap();
}

#[tokio::test]
async fn a_full_and_throttled_tenant_checks_renews_and_releases_its_locks() {
    let (cluster, client) = start(shop()).await;
    let options = ClaimOptions { ttl: 9 * SECOND, wait: Duration::ZERO };
    let holder = connect(&cluster, SECOND).await;
    let kept = holder.lock(b"shop/{a}kept", options).await.unwrap();
    let long = ClaimOptions { ttl: 600 * SECOND, ..options };
    let removed = holder.lock(b"shop/{a}removed", long).await.unwrap();
    // A node doesn't check such a value for free.
    let large = holder.campaign(b"shop/{a}leader", &[0; 80 << 10], long).await.unwrap();
    exhaust(&client).await;

    for lock in [removed, large] {
        assert_eq!((lock.confirm().await, lock.error()), (Ok(true), None));
        client.expire(lock.name(), Duration::from_millis(1)).await.unwrap();
        timeout(SECOND, lock.lost()).await.unwrap();
    }
    assert!(timeout(5 * SECOND, kept.at_risk()).await.is_err());
    assert!(holder.get(kept.name()).await.unwrap_err().is_throttled());
    let like_a_release = kept.guard(Transaction::new().delete(kept.name()));
    assert!(holder.transact(like_a_release).await.unwrap_err().is_throttled());
    assert_eq!(kept.release().await, Ok(true));
}

#[tokio::test]
async fn the_token_of_a_lock_reads_and_writes_no_data_above_the_rate_at_any_node() {
    fn marked<T>(message: T, token: u64) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(wire::LOCK_TOKEN_KEY, token.into());
        request
    }
    let (cluster, client) = start(shop()).await;
    let token = client.put(b"shop/{a}small", b"data").await.unwrap().version;
    exhaust(&client).await;
    for endpoint in cluster.endpoints() {
        let mut node = KvClient::new(cluster.access().channel(&endpoint, TIMEOUT).await.unwrap());
        let get = |key: &'static str| GetRequest { key: key.into(), ..GetRequest::default() };
        for (token, is_found) in [(token, true), (token + 1, false)] {
            let response = node.get(marked(get("shop/{a}small"), token)).await.unwrap().into_inner();
            assert_eq!((response.found, response.value.len()), (is_found, 0));
        }
        let put = PutRequest { key: "shop/{a}small".into(), ..PutRequest::default() };
        let write = node.put(marked(put, token)).await.unwrap_err();
        let read = node.get(marked(get("shop/{a}large"), token)).await.unwrap_err();
        for status in [write, read] {
            assert_eq!(status.metadata().get("synod-code").unwrap(), "THROTTLED");
        }
    }
}

#[tokio::test]
async fn a_full_and_throttled_tenant_counts_once_reads_the_latest_and_sees_changes_and_expiry() {
    let (cluster, client) = start(shop()).await;
    client.put(b"shop/{a}count", b"0").await.unwrap();
    client.put(b"shop/{a}short", b"").await.unwrap();
    set(&client, &[Tenant { max_keys: Some(0), read_rate: Some(8), write_rate: Some(8), ..shop() }]).await;
    let mut watch =
        client.watch(WatchedKeys::Prefix("shop/{a}".into()), WatchOptions::default()).await.unwrap();
    let count = |client: Client| async move {
        let sum = client.incr(b"shop/{a}count", 1).await.unwrap();
        let read = client.get(b"shop/{a}count").await.unwrap().unwrap();
        assert!(read.version >= sum.version, "P7");
        sum.value
    };
    let callers: JoinSet<i64> = (0..24).map(|_| count(client.clone())).collect();
    until("calls are throttled", || client.contention().throttled > 0).await;
    let group = client.routing().await.locate(b"shop/{a}").unwrap().group.0;
    let _crash = cluster.crash(cluster.wait().leader(group).await.unwrap()).await.unwrap();
    let mut sums = callers.join_all().await;
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=24), "P9");
    for sum in sums {
        assert_eq!(watch.next().await.unwrap().value, sum.to_string().into_bytes(), "P11");
    }
    let began = Instant::now();
    client.expire(b"shop/{a}short", SECOND).await.unwrap();
    assert_eq!(watch.next().await.unwrap().kind, WatchKind::Expired);
    assert!((SECOND..2 * SECOND).contains(&began.elapsed()), "P12: {:?}", began.elapsed());
}

#[tokio::test]
async fn transfers_between_groups_use_no_quota() {
    let (_cluster, client) = start(Tenant { max_keys: Some(25), ..shop() }).await;
    let routing = client.routing().await;
    let tags: &[String; 2] = Box::leak(Box::new([1, 2].map(|group| tests::key_of_group(&routing, group, 0))));
    let load = Load::start(&client, 12, move |client, number| async move {
        let [from, to] = tags.each_ref().map(|tag| format!("shop/{{{tag}}}{}", number % 12));
        client.transact(Transaction::new().incr(from, -1).incr(to, 1)).await.map(drop)
    });
    eventually("all accounts exist", async || {
        client.shardmaster().tenants(true).await.ok().filter(|table| table.storage[0].keys == 24)
    })
    .await;
    sleep(SECOND).await;
    let began = Instant::now();
    client.put(b"shop/last", b"").await.unwrap();
    assert!(began.elapsed() < SECOND);
    assert!(load.done() > 100);
}

#[tokio::test]
async fn a_burst_of_large_reads_gets_no_more_than_the_rate_allows() {
    let (_cluster, client) = start(Tenant { read_rate: Some(200), ..shop() }).await;
    client.put(b"shop/large", &[0; 400 << 10]).await.unwrap();
    let load = Load::start(&client, 50, |client, _| async move {
        client.with_consistency(Consistency::Lease).get(b"shop/large").await.map(drop)
    });
    sleep(3 * SECOND).await;
    assert!((2..=10).contains(&load.done()), "{}", load.done());
}

#[tokio::test]
async fn unary_calls_get_the_same_refusals_at_every_node() {
    let (cluster, client) = start(shop()).await;
    client.put(b"shop/a", &[0; 60 << 10]).await.unwrap();
    set(&client, &[Tenant { max_bytes: Some(1), read_rate: Some(1), ..shop() }]).await;
    client.with_consistency(Consistency::Lease).get(b"shop/a").await.unwrap();
    for endpoint in cluster.endpoints() {
        let mut node = KvClient::new(cluster.access().channel(&endpoint, TIMEOUT).await.unwrap());
        let full = node.put(PutRequest { key: "shop/b".into(), ..PutRequest::default() }).await.unwrap_err();
        let throttled =
            node.get(GetRequest { key: "shop/a".into(), ..GetRequest::default() }).await.unwrap_err();
        assert_eq!(throttled.metadata().get("grpc-retry-pushback-ms").unwrap(), "1001");
        for (status, code, name) in
            [(full, Code::ResourceExhausted, "QUOTA_EXCEEDED"), (throttled, Code::Unavailable, "THROTTLED")]
        {
            let metadata = ["synod-code", "synod-tenant", "synod-outcome"]
                .map(|key| status.metadata().get(key).unwrap().to_str().unwrap());
            assert_eq!((status.code(), metadata), (code, [name, "shop", "not executed"]));
        }
    }
}

#[tokio::test]
async fn a_quiet_tenant_passes_the_queue_of_a_noisy_one() {
    let builder = simulated().groups(1).shards(8).configure(|config| {
        config.bounds.batch_bytes = 8 << 10;
        config.bounds.piece_bytes = 8 << 10;
    });
    let cluster = builder.start().await.unwrap();
    let noisy = connect(&cluster, TIMEOUT).await;
    let quiet = connect(&cluster, TIMEOUT).await;
    let mut overtakers = Vec::new();
    for tenants in [vec![], vec![shop()]] {
        set(&quiet, &tenants).await;
        sleep(SECOND).await;
        quiet.put(b"quiet", b"").await.unwrap();
        let load =
            Load::start(
                &noisy,
                200,
                |client, _| async move { client.put(b"shop/a", &[0; 2000]).await.map(drop) },
            );
        until("the load runs", || load.done() > 0).await;
        let before = load.done();
        quiet.put(b"quiet", b"").await.unwrap();
        overtakers.push(load.done() - before);
    }
    assert!(overtakers[0] > 150, "{overtakers:?}");
    assert!(overtakers[1] < 50, "{overtakers:?}");
}

#[test]
#[ignore = "slow: starts three clusters"]
fn usage_equals_a_scan_after_expiry_a_restore_and_a_switchover() {
    let first = Demo::start(&["--shards", "16"]);
    let runtime = runtime();
    let [restored, secondary] = ["true", "false"].map(|awaits| {
        let mut nodes = Nodes::plan(Plan::new(1).with(&format!("--awaits_backup={awaits}")));
        nodes.start_all();
        nodes
    });
    let tenants = [Tenant { max_keys: Some(300), ..shop() }];
    let assert_full = |endpoints| {
        runtime.block_on(async {
            let client = work::connect(endpoints).await;
            set(&client, &tenants).await;
            assert_eq!(checked_keys(&client).await, 300);
            assert!(client.put(b"shop/new", b"").await.unwrap_err().is_quota_exceeded());
        });
    };
    runtime.block_on(async {
        let client = work::connect(first.endpoints()).await;
        set(&client, &tenants).await;
        client.put_for(b"shop/long", b"x", 3600 * SECOND).await.unwrap();
        client.put(b"shop/short", b"x").await.unwrap();
        Load::puts(&client, 8, "shop/").callers.join_all().await;
        client.put_for(b"shop/short", b"x", SECOND / 10).await.unwrap();
        eventually("expiry makes room", async || client.put(b"shop/last", b"x").await.ok()).await;
    });
    assert_full(first.endpoints());

    let backup = first.dir().join("backup").display().to_string();
    first.ok(&["backup", "create", &backup]);
    kvctl(&restored.endpoints(), &["backup", "restore", &backup]);
    assert_full(restored.endpoints());

    let mirror = Mirror::new(&restored.endpoints(), &secondary.endpoints());
    let _run = mirror.start();
    mirror.switch_to("target");
    assert_full(secondary.endpoints());
    let both = tests::kvctl_alone(&["-e", &mirror.endpoints.join(","), "--timeout", "60s", "usage"]);
    assert!(tests::stderr(&both).contains("several clusters"), "{both:?}");
}

#[test]
#[ignore = "slow: runs twenty commands"]
fn the_page_about_tenants_works_as_written() {
    let page = include_str!("../../docs/how-to/tenants.md");
    let demo = Demo::start(&[]);
    let dir = tempfile::tempdir().unwrap();
    let script = format!("export KVCTL_DEMO='{}'\n{}", demo.dir().display(), manual::blocks(page, "sh"));
    manual::run(page, &script, dir.path());
    assert!(std::fs::read_to_string(dir.path().join("usage.html")).unwrap().contains("shop"));
}
