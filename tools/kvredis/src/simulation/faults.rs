//! All types, scripts, blocked workers and subscribers work together, while nodes fail, shards move and gateways die.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use client::ScanOptions;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Connection, MS, ROOT, TestCluster, TestGateway, numbers, start_cluster};
use crate::layout;
use crate::resp::Reply;
use crate::sweeper::TRUSTS_ABSENT_HEAD;

/// The braces put the pages of the set into other shards than its head.
const READ_ALL: &str =
    "MULTI; LRANGE list 0 -1; HKEYS hash; SMEMBERS {}set; ZRANGE zset 0 -1; XRANGE stream - +; EXEC";
const DELETE_ALL: &str = "DEL list hash {}set zset stream";

#[test]
fn collections_stay_whole_and_no_job_or_message_is_lost() {
    for seed in 0..std::env::var("SEEDS").map_or(4, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        simulate(seed);
    }
}

#[test]
#[should_panic = "the collection is damaged"]
fn a_sweeper_that_removes_live_pages_is_caught() {
    TRUSTS_ABSENT_HEAD.set(Some(Vec::new()));
    for seed in 0..20 {
        simulate(seed);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn simulate(seed: u64) {
    let cluster = start_cluster(seed).await;
    let gateways = RefCell::new([start_gateway(&cluster), start_gateway(&cluster)]);
    let run = Run { cluster: &cluster, gateways, last_job: Cell::new(0), history: RefCell::default() };
    let test = async {
        tokio::select! {
            _ = cluster.workload().clients(1).pause(200 * MS).during(run.inject_faults()) => {}
            _ = join_all((0..4).map(|client| run.produce(client))) => {}
        }
        run.check().await;
    };
    tokio::select! {
        () = test => {}
        _ = join_all((0..4).map(|client| run.work(client))) => {}
        _ = join_all((0..2).map(|client| run.subscribe(client))) => {}
    }
    drop(run);
    cluster.check().all().await.unwrap();
    cluster.stop().await;
}

fn start_gateway(cluster: &TestCluster) -> TestGateway {
    let gateway = TestGateway::start(cluster, "--sweep-interval 100ms --reply-timeout 1s");
    gateway.keep_time_moving_for_scripts();
    gateway
}

struct Run<'a> {
    cluster: &'a TestCluster,
    gateways: RefCell<[TestGateway; 2]>,
    last_job: Cell<u64>,
    history: RefCell<History>,
}

#[derive(Default)]
struct History {
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    /// The messages of each connection.
    received: Vec<Vec<u64>>,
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
            self.gateways.borrow_mut()[rng.below(2) as usize] = start_gateway(self.cluster);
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
                4..10 => connection.call(READ_ALL).await.inspect(check_equal),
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
             RPUSH jobs {n}; {script} LINDEX done 0; PUBLISH news {n}; EXEC",
            job % 7
        );
        let reply = connection.call(&commands).await?;
        let mut history = self.history.borrow_mut();
        match &reply {
            Reply::Array(_) => _ = history.acknowledged.insert(job),
            Reply::Error(text) if text.starts_with(b"TRYAGAIN") => _ = history.refused.insert(job),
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

    async fn subscribe(&self, client: usize) {
        loop {
            let mut connection = self.connect(client).await;
            let Some(Reply::Array(_)) = connection.call("PSUBSCRIBE n*").await else { continue };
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

        assert_eq!(connection.call("FLUSHALL").await, Some(Reply::ok()));
        sleep(10_000 * MS).await;
        let client = self.cluster.client().await.unwrap();
        let left = client.scan(&layout::key(ROOT, 0, b""), ScanOptions::default()).next_page().await;
        assert_eq!(left.unwrap(), None, "the sweeper has left pages");
    }
}

impl History {
    fn check(&self, done: &[u64]) {
        let distinct = BTreeSet::from_iter(done.iter().copied());
        assert_eq!(distinct.len(), done.len(), "a job ran twice");
        assert!(self.acknowledged.is_subset(&distinct), "a job was lost");
        assert!(self.refused.is_disjoint(&distinct), "a refused job ran");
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

fn check_error(reply: &Reply) {
    if let Reply::Error(text) = reply {
        assert!(text.starts_with(b"TRYAGAIN") || text.starts_with(b"UNKNOWN"), "{text:?}");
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
