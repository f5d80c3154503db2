//! All types, scripts, blocked workers, consumer groups and subscribers work together, while nodes fail, shards move and
//! gateways die. With every fourth seed, a cache keeps the store full.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::mem;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Connection, MS, ROOT, TestCluster, TestGateway, cluster_builder, numbers};
use crate::layout;
use crate::resp::Reply;
use crate::sweeper::TRUSTS_ABSENT_HEAD;

/// The braces put the pages of the set into other shards than its head.
const READ_ALL: &str =
    "MULTI; LRANGE list 0 -1; HKEYS hash; SMEMBERS {}set; ZRANGE zset 0 -1; XRANGE stream - +; EXEC";
const DELETE_ALL: &str = "DEL list hash {}set zset stream";
/// The store holds about 60 values of the cache.
const STORE_BYTES: u64 = 2 << 20;
const CACHED_BYTES: usize = 32 << 10;

#[test]
#[ignore = "gateway: simulates four clusters under faults"]
fn collections_stay_whole_and_no_job_or_message_is_lost() {
    for seed in 0..std::env::var("SEEDS").map_or(4, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        simulate(seed);
    }
}

#[test]
#[should_panic = "the collection is damaged"]
#[ignore = "gateway: simulates up to twenty clusters"]
fn a_sweeper_that_removes_live_pages_is_caught() {
    TRUSTS_ABSENT_HEAD.set(Some(Vec::new()));
    for seed in 0..20 {
        simulate(seed);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn simulate(seed: u64) {
    let has_cache = seed % 4 == 1;
    let builder = cluster_builder(seed).configure(|config| config.bounds.state_bytes = STORE_BYTES);
    let cluster = builder.start().await.unwrap();
    let gateways = RefCell::new([start_gateway(&cluster), start_gateway(&cluster)]);
    let run = Run {
        cluster: &cluster,
        gateways,
        last_job: Cell::new(0),
        last_cached: Cell::new(0),
        history: RefCell::default(),
    };
    let create = "XGROUP CREATE tasks workers 0 MKSTREAM; EXISTS tasks";
    run.connect(0).await.until(create, Reply::Integer(1)).await;
    let test = async {
        tokio::select! {
            _ = cluster.workload().clients(1).pause(200 * MS).during(run.inject_faults()) => {}
            _ = join_all((0..4).map(|client| run.produce(client))) => {}
            _ = join_all((0..2).map(|client| run.fill_cache(client))), if has_cache => {}
        }
        run.check().await;
        assert_eq!(run.history.borrow().has_evicted, has_cache);
    };
    tokio::select! {
        () = test => {}
        _ = join_all((0..4).map(|client| run.work(client))) => {}
        _ = join_all((0..3).map(|client| run.consume(client))) => {}
        _ = join_all((0..2).map(|client| run.subscribe(client))) => {}
    }
    drop(run);
    cluster.check().all().await.unwrap();
    cluster.stop().await;
}

fn start_gateway(cluster: &TestCluster) -> TestGateway {
    let gateway = TestGateway::start(cluster, "--sweep-interval 100ms --reply-timeout 1s --evict cache:*");
    gateway.keep_time_moving_for_scripts();
    gateway
}

struct Run<'a> {
    cluster: &'a TestCluster,
    gateways: RefCell<[TestGateway; 2]>,
    last_job: Cell<u64>,
    last_cached: Cell<u64>,
    history: RefCell<History>,
}

#[derive(Default)]
struct History {
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    /// The messages of each connection.
    received: Vec<Vec<u64>>,
    /// The jobs that the consumer group has delivered as new.
    delivered: BTreeSet<u64>,
    has_evicted: bool,
    mispredictions: u64,
}

impl Run<'_> {
    async fn connect(&self, client: usize) -> Connection {
        sleep(20 * MS).await;
        self.gateways.borrow_mut()[client % 2].connect()
    }

    async fn inject_faults(&self) -> Result<(), testcluster::Error> {
        let mut rng = self.cluster.rng("faults");
        for step in 0..8 {
            let fault = self.cluster.any_fault(&mut rng).await.unwrap();
            sleep(rng.below(2000) as u32 * MS).await;
            let dead = mem::replace(
                &mut self.gateways.borrow_mut()[rng.below(2) as usize],
                start_gateway(self.cluster),
            );
            self.history.borrow_mut().mispredictions += dead.logins.gateway.stats.lock().mispredictions;
            drop(dead);
            fault.heal().await.unwrap();
            self.cluster.move_shards(&[rng.below(4) as u32], 1 + step % 2).await.unwrap();
            let goal = self.history.borrow().acknowledged.len() + 10;
            for waits in (0..).take_while(|_| self.history.borrow().acknowledged.len() < goal) {
                assert!(waits < 3000, "the producers are stuck");
                sleep(100 * MS).await;
            }
        }
        Ok(())
    }

    async fn produce(&self, client: usize) {
        let mut rng = self.cluster.rng(&format!("producer {client}"));
        let mut connection = self.connect(client).await;
        loop {
            let reply = match rng.below(30) {
                0 => connection.call(DELETE_ALL).await,
                1 => connection.call("MULTI; COPY zset copy REPLACE; PEXPIRE copy 500; EXEC").await,
                2 => connection.call("ZRANGE copy 0 -1").await,
                3 => connection.call("MULTI; RENAME hash other; RENAME other hash; EXEC").await,
                4 => {
                    connection
                        .call("COPY tasks backup REPLACE; RENAME backup moved; XPENDING tasks workers")
                        .await
                }
                5..10 => connection.call(READ_ALL).await.inspect(check_equal),
                choice => self.submit(&mut connection, choice < 13).await,
            };
            match reply {
                Some(reply) => check_error(&reply),
                None => connection = self.connect(client).await,
            }
            sleep(rng.below(100) as u32 * MS).await;
        }
    }

    async fn submit(&self, connection: &mut Connection, uses_script: bool) -> Option<Reply> {
        self.last_job.update(|job| job + 1);
        let job = self.last_job.get();
        // Three of these fill a page.
        let n = format!("{job:060}");
        let script = if uses_script { "EVAL redis.call(unpack(ARGV)) 0" } else { "" };
        let commands = format!(
            "MULTI; RPUSH list {n}; HSET hash {n} x; SADD {{}}set {n}; ZADD zset {} {n}; XADD stream * job {n}; \
             RPUSH jobs {n}; XADD tasks * job {n}; SETBIT bits {job} 1; {script} LINDEX done 0; \
             PUBLISH news {n}; SPUBLISH news {n}; EXEC",
            job % 7
        );
        let reply = connection.call(&commands).await?;
        let mut history = self.history.borrow_mut();
        match &reply {
            Reply::Array(_) => _ = history.acknowledged.insert(job),
            Reply::Error(text) if is_refusal(text) => _ = history.refused.insert(job),
            _ => {}
        }
        Some(reply)
    }

    async fn work(&self, client: usize) {
        loop {
            let mut connection = self.connect(client).await;
            while let Some(reply) = connection.call("BLMOVE jobs done LEFT RIGHT 0").await {
                check_error(&reply);
            }
        }
    }

    /// An entry whose reply is lost stays pending.
    async fn consume(&self, client: usize) {
        let read = format!("XREADGROUP GROUP workers c{client} COUNT 1 BLOCK 0 STREAMS tasks >");
        loop {
            let mut connection = self.connect(client).await;
            while let Some(reply @ Reply::Array(_)) = connection.call(&read).await {
                let job = numbers(&reply)[0];
                assert!(self.history.borrow_mut().delivered.insert(job), "job {job} was delivered twice");
                connection.call(&format!("XACK tasks workers {}", entry_id(&reply).unwrap())).await;
            }
        }
    }

    async fn fill_cache(&self, client: usize) {
        let value = "x".repeat(CACHED_BYTES);
        loop {
            self.last_cached.update(|number| number + 1);
            let number = self.last_cached.get();
            let command = match number % 2 {
                0 => format!("SET cache:{number} {value} EX 9000"),
                _ => format!("HSET cache:{number} field {value}"),
            };
            self.connect(client).await.call(&command).await.inspect(check_error);
            let evicted = self.gateways.borrow()[client].logins.gateway.stats.lock().evicted_keys;
            self.history.borrow_mut().has_evicted |= evicted > 0;
            sleep(150 * MS).await;
        }
    }

    async fn subscribe(&self, client: usize) {
        loop {
            let mut connection = self.connect(client).await;
            let command = ["PSUBSCRIBE n*", "SSUBSCRIBE news"][client % 2];
            let Some(Reply::Array(_)) = connection.call(command).await else { continue };
            let index = self.history.borrow().received.len();
            self.history.borrow_mut().received.push(Vec::new());
            while let Some(message) = connection.read().await {
                self.history.borrow_mut().received[index].extend(numbers(&message));
            }
        }
    }

    async fn check(&self) {
        self.cluster.wait().settled().await.unwrap();
        sleep(5000 * MS).await;
        // A new gateway has no cache that could hide a missing page.
        let mut gateway = TestGateway::start(self.cluster, "--reply-timeout 1m");
        let mut connection = gateway.connect();
        connection.until("LLEN jobs", Reply::Integer(0)).await;
        connection.call(READ_ALL).await.inspect(check_error).inspect(check_equal).unwrap();
        let done = numbers(&connection.call("LRANGE done 0 -1").await.inspect(check_error).unwrap());
        self.history.borrow().check(&done);
        assert_eq!(connection.call("BITCOUNT bits").await, Some(Reply::Integer(done.len() as i64)));
        let claimed = connection.call("XAUTOCLAIM tasks workers last 0 0 COUNT 10000").await.unwrap();
        let mut consumed = self.history.borrow().delivered.clone();
        consumed.extend(numbers(&claimed));
        assert_eq!(consumed, BTreeSet::from_iter(done), "the consumer group has lost a job");

        assert_eq!(connection.call("FLUSHALL").await, Some(Reply::ok()));
        sleep(10_000 * MS).await;
        let client = self.cluster.client().await.unwrap();
        let left = client.scan(layout::key(ROOT, 0, b"")).next_page().await;
        assert_eq!(left.unwrap(), None, "the sweeper has left pages");
    }
}

impl History {
    fn check(&self, done: &[u64]) {
        let distinct = BTreeSet::from_iter(done.iter().copied());
        assert_eq!(distinct.len(), done.len(), "a job ran twice");
        assert!(self.acknowledged.is_subset(&distinct), "a job was lost");
        assert!(self.refused.is_disjoint(&distinct), "a refused job ran");
        assert!(self.mispredictions > 0);
        assert!(self.received.iter().any(|messages| messages.last() == done.last()));
        for messages in self.received.iter().filter(|messages| !messages.is_empty()) {
            assert!(done.windows(messages.len()).any(|jobs| jobs == messages), "a gap in {messages:?}");
        }
        println!(
            "{} jobs, {} acknowledged, {} refused",
            done.len(),
            self.acknowledged.len(),
            self.refused.len()
        );
    }
}

fn is_refusal(error: &[u8]) -> bool {
    error.starts_with(b"TRYAGAIN") || error.starts_with(b"OOM")
}

fn check_error(reply: &Reply) {
    if let Reply::Error(text) = reply {
        assert!(is_refusal(text) || text.starts_with(b"UNKNOWN"), "{text:?}");
    }
}

/// The first id of a stream's entry in a reply.
pub(super) fn entry_id(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Array(items) => items.iter().find_map(entry_id),
        Reply::Bulk(text) => std::str::from_utf8(text).ok().filter(|text| text.contains('-')),
        _ => None,
    }
}

fn check_equal(reply: &Reply) {
    let Reply::Array(collections) = reply else { return };
    let mut list = numbers(&collections[0]);
    assert_eq!(list, numbers(&collections[4]), "the stream has another order");
    list.sort_unstable();
    for mut members in collections.iter().map(numbers) {
        members.sort_unstable();
        assert_eq!(members, list);
    }
}
