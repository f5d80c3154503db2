//! Counts the work per operation in a simulated cluster. Unlike CPU time, the counts don't depend on the machine.
//!
//! Each node adds the same number of callers, and each caller the same number of keys, as in `cargo measure scale`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, Transaction};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::genesis::SHARDS_DEFAULT;
use kvstore::txn::{Attempt, TxnCommand};
use parking_lot::Mutex;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::replica::Replica;
use paxos::rsm::batch::BatchView;
use runtime::observe::{GroupInstance, Observer};
use runtime::options::Bounds;
use scripted::prng::Prng;
use testcluster::TestCluster;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1::ScanRequest;
use wire::v1::kv_client::KvClient;

use crate::cluster::{connect, simulated};
use crate::nodes::TIMEOUT;

/// Number of keys for each caller. A transaction locks two, so at most 4 % of the keys are locked.
const KEYS_PER_CALLER: u64 = 50;
/// Time for the cluster to spread its leaders.
const SETTLE: Duration = Duration::from_secs(18);
/// Number of operations of each caller before the count begins. They find the leaders, and turn bundles on.
const WARM_UP_ROUNDS: u64 = 2;

/// The operation that all callers repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// A put of a random key.
    Put,
    /// A transaction that adds to two random keys.
    Transaction,
    /// A unary scan of a prefix without a tag. Each caller uses one of the nodes.
    Listing,
}

/// The work of the whole cluster, per operation.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// Messages on the network, including those of clients and heartbeats.
    pub messages: f64,
    /// Calls that were started. Streams are open already, so these are the calls between groups and the unary ones.
    pub calls: f64,
    /// Log entries, each with a batch of requests. An entry counts once for all replicas.
    pub entries: f64,
    /// Syncs of all disks.
    pub syncs: f64,
    /// Attempts of two-phase commit. The transactions of a bundle share one.
    pub attempts: f64,
    /// Requests with votes, refusals or acknowledgements. Each makes a coordinator rewrite the record of an attempt.
    pub rewrites: f64,
    /// Mean duration of an operation, in virtual time.
    pub latency: Duration,
}

/// A simulated cluster in which each group has the next three nodes.
pub struct Scaled {
    cluster: TestCluster,
    client: Client,
    proposals: Arc<Proposals>,
}

impl Scaled {
    /// Starts a cluster whose messages take a random time up to `delay_max`.
    ///
    /// # Panics
    /// If it doesn't start.
    pub async fn start(nodes: u32, groups: u16, delay_max: Duration) -> Scaled {
        let proposals = Arc::new(Proposals::default());
        let builder =
            simulated().nodes(nodes).groups(groups).shards(SHARDS_DEFAULT).observer(proposals.clone());
        // The small logs of other simulations would add the syncs of many checkpoints.
        let builder = builder
            .configure(|config| config.bounds = Bounds { segment_bytes: 1 << 20, ..Bounds::default() });
        let cluster = builder.delay(Duration::ZERO, delay_max).start().await.expect("the cluster starts");
        let client = connect(&cluster, TIMEOUT).await;
        sleep(SETTLE).await;
        Scaled { cluster, client, proposals }
    }

    /// Runs callers that each have one operation in flight. Counts `rounds` operations for each caller, after a warm-up.
    ///
    /// # Panics
    /// If an operation fails.
    pub async fn count(&self, workload: Workload, callers: u64, rounds: u64) -> Counts {
        let done = Arc::new(AtomicU64::new(0));
        let mut running = JoinSet::new();
        for caller in 0..callers {
            running.spawn(self.caller(workload, caller, callers).await.run(done.clone()));
        }
        let mut reach = async |operations| {
            while done.load(Ordering::Relaxed) < operations {
                sleep(Duration::from_millis(1)).await;
                assert!(running.try_join_next().is_none(), "a caller has failed");
            }
            (done.load(Ordering::Relaxed), Instant::now(), self.totals())
        };
        let (first, began, before) = reach(WARM_UP_ROUNDS * callers).await;
        let (last, ended, after) = reach(first + rounds * callers).await;
        running.shutdown().await;
        self.cluster.wait().quiescent().await.expect("the load ends");

        let operations = (last - first) as f64;
        let [messages, calls, entries, syncs, attempts, rewrites] =
            std::array::from_fn(|index| (after[index] - before[index]) as f64 / operations);
        let latency = (ended - began).mul_f64(callers as f64 / operations);
        Counts { messages, calls, entries, syncs, attempts, rewrites, latency }
    }

    async fn caller(&self, workload: Workload, number: u64, callers: u64) -> Caller {
        let endpoints = self.cluster.endpoints();
        let endpoint = &endpoints[number as usize % endpoints.len()];
        let target = match workload {
            Workload::Put => Target::Put(self.client.clone()),
            Workload::Transaction => Target::Transaction(self.client.clone()),
            Workload::Listing => {
                let channel =
                    self.cluster.access().channel(endpoint, TIMEOUT).await.expect("the node serves");
                Target::Listing(KvClient::new(channel))
            }
        };
        Caller { target, rng: Prng::new(number), keys: callers * KEYS_PER_CALLER }
    }

    /// The totals so far, in the order of the fields of [`Counts`].
    fn totals(&self) -> [u64; 6] {
        let world = self.cluster.world().expect("the cluster is simulated");
        let traffic = world.traffic();
        let tally = self.proposals.0.lock();
        let syncs = self.cluster.nodes().into_iter().map(|node| world.machine(node).disk().syncs()).sum();
        [traffic.sent, traffic.calls, tally.entries, syncs, tally.attempts.len() as u64, tally.rewrites]
    }
}

struct Caller {
    target: Target,
    rng: Prng,
    keys: u64,
}

enum Target {
    Put(Client),
    Transaction(Client),
    Listing(KvClient<wire::channel::Channel>),
}

impl Caller {
    async fn run(mut self, done: Arc<AtomicU64>) {
        loop {
            let first = self.rng.below(self.keys);
            let second = (first + 1 + self.rng.below(self.keys - 1)) % self.keys;
            match &mut self.target {
                Target::Put(client) => {
                    client.put(format!("key/{first}").as_bytes(), b"value").await.expect("a put succeeds");
                }
                Target::Transaction(client) => {
                    let txn =
                        Transaction::new().incr(format!("sum/{first}"), -1).incr(format!("sum/{second}"), 1);
                    assert!(client.transact(txn).await.expect("a transaction succeeds").held);
                }
                Target::Listing(node) => {
                    let request = ScanRequest { prefix: "service/".into(), ..ScanRequest::default() };
                    node.scan(request).await.expect("a scan succeeds");
                }
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Counts the proposals of all leaders.
#[derive(Default)]
struct Proposals(Mutex<Tally>);

#[derive(Default)]
struct Tally {
    entries: u64,
    attempts: BTreeSet<Attempt>,
    rewrites: u64,
}

impl Tally {
    fn add_request(&mut self, request: &[u8]) {
        let commands = match GroupRequest::decode(request).map(|request| request.command) {
            Ok(GroupCommand::Txn(command)) => vec![command],
            Ok(GroupCommand::Txns(commands)) => commands,
            Ok(_) | Err(_) => return,
        };
        // The commands of a request belong to one phase of one attempt.
        match commands[0] {
            TxnCommand::Prepare { attempt, .. } => {
                self.attempts.insert(attempt);
            }
            TxnCommand::Vote { .. } | TxnCommand::Refuse { .. } | TxnCommand::Acked { .. } => {
                self.rewrites += 1
            }
            TxnCommand::Decide { .. } | TxnCommand::Expire { .. } => {}
        }
    }
}

impl Observer for Proposals {
    fn stepped(
        &self,
        _node: NodeId,
        _instance: GroupInstance,
        _now: MonotonicTime,
        input: &Input<Payload>,
        _replica: &Replica<Payload>,
        _output: &Output<Payload>,
    ) {
        let Input::Propose(batch) = input else { return };
        let mut tally = self.0.lock();
        tally.entries += 1;
        for request in BatchView::new(&batch.0).expect("a leader proposes batches") {
            tally.add_request(request.expect("a batch is complete"));
        }
    }

    fn recovered(&self, _: NodeId, _: GroupInstance, _: &Replica<Payload>, _: bool) {}

    fn durable(&self, _: NodeId, _: GroupInstance, _: &[Write<Payload>]) {}

    fn released(&self, _: NodeId, _: GroupInstance, _: &[Envelope<Payload>]) {}

    fn applied(&self, _: NodeId, _: GroupInstance, _: Slot, _: &[(Slot, Entry<Payload>)], _: u128) {}
}
