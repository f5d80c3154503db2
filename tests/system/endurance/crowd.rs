//! Tests that one client can't disturb 64 others. It sends the largest allowed requests, and others that are
//! refused, over its own connections. Meanwhile the puts of the others succeed, no leader changes, and the
//! memory of the nodes grows little. Their latency is only printed, because it depends on the machine.
//!
//! `cargo test --release --workspace --test system -- --ignored --nocapture one_client`

use std::fmt;
use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, ClientOptions};
use tests::nodes::{Nodes, Plan, TIMEOUT};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use wire::v1;
use wire::v1::kv_client::KvClient;

const CALLERS: usize = 64;
const PHASE: Duration = Duration::from_secs(6);
const VALUE_BYTES: usize = 8 << 20;
/// Maximum number of transactions that read 8 MB in one phase. The rate limit allows 4, and may begin late.
const LIMITED_CALLS_MAX: u64 = 6;
/// Number of puts in a phase that gives each leader 750 per second. The rate limit applies from 500 on.
const BUSY_PUTS: usize = 9_000;
const MORE_MIB_MAX: u64 = 256;

/// The results of the other clients.
struct Seen {
    puts: usize,
    p99: Duration,
    /// Increase of the sum of all promised rounds. Every election raises it.
    ballots: u64,
    /// Maximum memory of a node, in MiB.
    mib: u64,
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Seen { puts, p99, ballots, mib } = self;
        write!(f, "{puts} puts, p99 {p99:.1?}, {ballots} ballots, {mib} MiB")
    }
}

struct Crowd {
    nodes: Nodes,
    runtime: Runtime,
    client: Client,
}

impl Crowd {
    fn start() -> Crowd {
        let nodes = Nodes::start(Plan::new(3));
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let options =
            ClientOptions { endpoints: nodes.endpoints(), timeout: TIMEOUT, ..ClientOptions::default() };
        let client = runtime.block_on(Client::connect(options)).unwrap();
        Crowd { nodes, runtime, client }
    }

    /// Runs the puts of all clients for a while, and `one` at the same time.
    fn meanwhile(&self, one: impl FnOnce(Instant) + Send) -> Seen {
        let before = self.ballots();
        let over = AtomicBool::new(false);
        let most = AtomicU64::new(0);
        let until = Instant::now() + PHASE;
        let mut puts = std::thread::scope(|threads| {
            threads.spawn(|| one(until));
            threads.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    let statuses = self.nodes.ids().into_iter().filter_map(|id| self.nodes.status(id));
                    let memory = statuses.map(|status| status.memory_bytes >> 20).max().unwrap_or(0);
                    most.fetch_max(memory, Ordering::Relaxed);
                    std::thread::sleep(Duration::from_millis(100));
                }
            });
            let puts = self.runtime.block_on(self.puts(until));
            over.store(true, Ordering::Relaxed);
            puts
        });
        puts.sort_unstable();
        let p99 = puts[puts.len() * 99 / 100];
        let ballots = self.ballots() - before;
        let mib = most.load(Ordering::Relaxed);
        Seen { puts: puts.len(), p99, ballots, mib }
    }

    async fn puts(&self, until: Instant) -> Vec<Duration> {
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS {
            let client = self.client.clone();
            callers.spawn(async move {
                let mut took = Vec::new();
                while Instant::now() < until {
                    let began = Instant::now();
                    client.put(format!("of {caller}").as_bytes(), &[7; 100]).await.unwrap();
                    took.push(began.elapsed());
                }
                took
            });
        }
        callers.join_all().await.concat()
    }

    fn ballots(&self) -> u64 {
        let status = |id| self.nodes.status(id).expect("it answers");
        let of = |id| status(id).replicas.iter().map(|replica| replica.promised_round).sum::<u64>();
        self.nodes.ids().into_iter().map(of).sum()
    }

    /// Returns a separate runtime, and a separate connection to a node.
    fn connect(&self, node: u32) -> (Runtime, KvClient<Channel>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", self.nodes.endpoint(node))).unwrap();
        let channel = runtime.block_on(endpoint.connect()).unwrap();
        (runtime, KvClient::new(channel).max_decoding_message_size(usize::MAX))
    }

    /// Repeats a transaction at a node, and checks each result. Returns the number of calls.
    fn repeat(&self, node: u32, txn: &v1::TxnRequest, expected: Code, until: Instant) -> u64 {
        let (runtime, mut kv) = self.connect(node);
        let mut calls = 0;
        while Instant::now() < until {
            let error = runtime.block_on(kv.txn(txn.clone())).err();
            assert_eq!(error.as_ref().map_or(Code::Ok, Status::code), expected, "{error:?}");
            calls += 1;
        }
        calls
    }
}

fn gets(keys: impl Iterator<Item = String>) -> v1::TxnRequest {
    let op = |key: String| v1::TxnOp { op: Some(v1::txn_op::Op::Get(key.into())) };
    v1::TxnRequest { then: keys.map(op).collect(), ..v1::TxnRequest::default() }
}

/// Opens connections that only send the preface.
fn idle(endpoint: &str, count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect(endpoint).ok()?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").ok()?;
        Some(stream)
    };
    (0..count).filter_map(open).collect()
}

#[test]
#[ignore = "endurance: takes a minute, and needs an idle machine"]
fn one_client_cant_hurt_the_others() {
    let crowd = Crowd::start();
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    crowd.runtime.block_on(async {
        for n in 0..9 {
            crowd.client.put(format!("large {n}").as_bytes(), &value).await.unwrap();
        }
        for n in 0..100 {
            crowd.client.put(format!("some {n}").as_bytes(), &value[..80_000]).await.unwrap();
        }
    });
    std::thread::sleep(Duration::from_secs(3));
    // Otherwise the cluster would spread its leaders during a phase. On a busy machine, the large puts can move them.
    crowd.nodes.await_even_leaders(4 * TIMEOUT);
    let usual = crowd.meanwhile(|_| {});
    println!("alone: {usual}");

    let mut hurt = Vec::new();
    let mut check = |what: &str, seen: Seen| {
        println!("{what}: {seen}");
        if seen.ballots > 0 || seen.mib > usual.mib + MORE_MIB_MAX {
            hurt.push(what.to_string());
        }
        std::thread::sleep(Duration::from_secs(1));
    };

    // One of the nodes leads only the shardmaster, so it gets no calls from the other clients.
    let hundred = gets((0..100).map(|n| format!("some {n}")));
    for node in crowd.nodes.ids() {
        let mut calls = 0;
        let seen = crowd.meanwhile(|until| calls = crowd.repeat(node, &hundred, Code::Ok, until));
        let what = format!("{calls} transactions with 100 values of 80 kB at n{node}");
        assert!(calls <= LIMITED_CALLS_MAX || seen.puts < BUSY_PUTS, "{what}: {seen}");
        check(&what, seen);
    }

    let operations = |until| {
        crowd.repeat(1, &gets((0..100_000).map(|_| "k".to_string())), Code::InvalidArgument, until);
    };
    let too_much = |until| {
        crowd.repeat(1, &gets((0..9).map(|n| format!("large {n}"))), Code::FailedPrecondition, until);
    };
    let at_once = |_| {
        let (runtime, kv) = crowd.connect(1);
        runtime.block_on(async {
            let mut reads = JoinSet::new();
            for _ in 0..100 {
                let mut kv = kv.clone();
                reads.spawn(
                    async move { kv.get(v1::GetRequest { key: "large 0".into(), consistency: 0 }).await },
                );
            }
            reads.join_all().await
        });
    };
    let stalled = |until: Instant| {
        let (runtime, kv) = crowd.connect(1);
        let mut reads = Vec::new();
        runtime.block_on(async {
            for _ in 0..250 {
                let mut kv = kv.clone();
                reads.push(tokio::spawn(async move {
                    kv.get(v1::GetRequest { key: "large 0".into(), consistency: 2 }).await
                }));
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        });
        // Nothing runs in this runtime any more, so the answers aren't read.
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
    };
    let idlers = |until: Instant| {
        let mut open = idle(&crowd.nodes.endpoint(1), 1000);
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
        open.iter_mut().for_each(|stream| drop(stream.read(&mut [0; 64])));
    };
    let phases: [(&str, &(dyn Fn(Instant) + Sync)); 5] = [
        ("transactions of 100,000 operations", &operations),
        ("reads of 72 MiB in one transaction", &too_much),
        ("100 values of 8 MiB at once", &at_once),
        ("250 answers of 8 MiB that nobody reads", &stalled),
        ("1,000 idle connections", &idlers),
    ];
    for (what, one) in phases {
        check(what, crowd.meanwhile(one));
    }
    assert!(hurt.is_empty(), "the others noticed: {hurt:?}");
}
