//! Pauses a leader with SIGSTOP while reads wait in its sockets. When it resumes, it must not answer them
//! with old data, with or without leases. All answers, including those of the paused leader, are checked as
//! one history.
//!
//! `SIGSTOPS` sets the number of pauses of 0.5 to 20 s, most of them short. The default is a few pauses of up
//! to 1 s. There are also a third as many shorter pauses, which take about as long as a lease.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Consistency, TxnOp, TxnReply, TxnResult};
use history::{History, Operation, Outcome, alone};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use testcluster::Recorder;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::env_or;
use tokio::sync::watch;
use tonic::{Response, Status};
use wire::v1::kv_client::KvClient;
use wire::v1::{GetRequest, GetResponse};

/// Number of reads that are sent to the paused leader, in addition to those of the loops.
const QUEUED: u64 = 24;
/// Number of loops that read from the leader.
const READERS: u64 = 4;

/// The results of the reads that were sent to the paused node.
#[derive(Clone, Copy, Debug, Default)]
struct Reads {
    answered: usize,
    refused: usize,
}

/// The key of a round, and its history.
#[derive(Clone)]
struct Round {
    key: Arc<Vec<u8>>,
    recorder: Recorder,
}

impl Round {
    fn written(&self) -> usize {
        let is_written =
            |op: &&Operation| !op.txn.is_read_only() && matches!(op.outcome, Outcome::Replied(_));
        self.recorder.look(|operations| operations.iter().filter(is_written).count())
    }

    /// Writes increasing numbers.
    async fn write(self, client: Client, stop: watch::Receiver<bool>) {
        let client = self.recorder.wrap(client);
        for number in 1_u64.. {
            if *stop.borrow() {
                return;
            }
            client.put(&self.key, number.to_string().as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends one read to this node. Returns whether the node answered it.
    async fn read(&self, who: u64, node: &mut KvClient<tonic::transport::Channel>) -> bool {
        let consistency = match who % 2 {
            0 => wire::v1::Consistency::Lease,
            _ => wire::v1::Consistency::Linearizable,
        };
        let request = GetRequest { key: self.key.to_vec().into(), consistency: consistency.into() };
        let outcome =
            |answer: &Result<Response<GetResponse>, Status>| match answer.as_ref().map(Response::get_ref) {
                Ok(it) => {
                    let found = TxnResult::Value(it.found.then(|| (it.value.to_vec(), it.version)));
                    Outcome::Replied(TxnReply { held: true, results: vec![found] })
                }
                Err(_) => Outcome::Unknown,
            };
        let get = alone(TxnOp::Get { key: self.key.to_vec() });
        self.recorder.record(1_000 + who, get, node.get(request), outcome).await.is_ok()
    }

    /// Sends reads to this node until `stop` is set.
    async fn keep_reading(
        self,
        who: u64,
        mut node: KvClient<tonic::transport::Channel>,
        stop: watch::Receiver<bool>,
    ) {
        while !*stop.borrow() {
            self.read(who, &mut node).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Reads through the client library, which finds the current leader.
    async fn read_through(self, client: Client, stop: watch::Receiver<bool>) {
        let client = self.recorder.wrap(client);
        while !*stop.borrow() {
            client.get_by(&self.key, Consistency::Lease).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Pauses the leader once. Returns the results of the reads that waited for it.
fn one_pause(
    nodes: &mut Nodes,
    runtime: &tokio::runtime::Runtime,
    client: &Client,
    number: u64,
    pause: Duration,
) -> Reads {
    let key = Arc::new(format!("paused-{number}").into_bytes());
    let round = Round { key, recorder: Recorder::default() };
    let leader = nodes.await_leader(1);
    let address = format!("http://{}", nodes.endpoint(leader));
    let channel = tonic::transport::Endpoint::from_shared(address).unwrap().timeout(TIMEOUT);
    let node = KvClient::new(runtime.block_on(channel.connect()).unwrap());
    let (stop, stopped) = watch::channel(false);
    let mut working = vec![
        runtime.spawn(round.clone().write(client.clone(), stopped.clone())),
        runtime.spawn(round.clone().read_through(client.clone(), stopped.clone())),
    ];
    working.extend(
        (0..READERS).map(|who| runtime.spawn(round.clone().keep_reading(who, node.clone(), stopped.clone()))),
    );
    until("some writes", TIMEOUT, || (round.written() >= 5).then_some(()));
    nodes.pause(leader);
    std::thread::sleep(pause / 2);
    // These reads begin after all writes that another leader has acknowledged so far.
    let queued: Vec<_> = (0..QUEUED)
        .map(|n| {
            let round = round.clone();
            let mut node = node.clone();
            runtime.spawn(async move { round.read(20 + n, &mut node).await })
        })
        .collect();
    std::thread::sleep(pause / 2);
    nodes.resume(leader);
    let mut reads = Reads::default();
    for read in queued {
        if runtime.block_on(read).unwrap() {
            reads.answered += 1;
        } else {
            reads.refused += 1;
        }
    }
    let written = round.written();
    until("writes after the pause", TIMEOUT, || (round.written() > written + 3).then_some(()));
    stop.send_replace(true);
    working.into_iter().for_each(|work| runtime.block_on(work).unwrap());
    if let Err(wrong) = history::check(&round.recorder.history()).ordered() {
        panic!("P7: a stale read at node {leader} after {pause:?}, round {number}: {wrong}");
    }
    reads
}

/// Returns the duration of a pause. Every fourth one is about as long as a lease. The others take at least
/// 0.5 s, usually not much longer, and at most 20 s in a long test.
fn pause_of(random: &mut SmallRng, round: u64, is_full: bool) -> Duration {
    let part: f64 = random.random();
    if round.is_multiple_of(4) {
        return Duration::from_secs_f64(0.1 + 0.4 * part);
    }
    let most: f64 = if is_full { 40.0 } else { 2.0 };
    Duration::from_secs_f64(0.5 * most.powf(part.powi(4)))
}

fn pauses(leases: bool, seed: u64) {
    let mut nodes = Nodes::start(Plan::new(3).with(&format!("--timing.leases={leases}")));
    let runtime = super::runtime();
    let client = runtime.block_on(super::connect(&nodes));
    let mut random = SmallRng::seed_from_u64(seed);
    let long = env_or("SIGSTOPS", 6).div_ceil(2);
    let rounds = long + long.div_ceil(3);
    let mut reads = Reads::default();
    let mut longest = Duration::ZERO;
    let mut moved = 0;
    for round in 0..rounds {
        let before = nodes.await_leader(1);
        let pause = pause_of(&mut random, round, long > 3);
        let one = one_pause(&mut nodes, &runtime, &client, round, pause);
        reads = Reads { answered: reads.answered + one.answered, refused: reads.refused + one.refused };
        moved += usize::from(nodes.await_leader(1) != before);
        longest = longest.max(pause);
        if round % 50 == 49 {
            println!("{} pauses: {reads:?}, leadership moved {moved} times", round + 1);
        }
    }
    println!(
        "leases {leases}: {rounds} pauses, {long} of 0.5 s to {longest:?}, 0 stale reads; of those that waited: {reads:?}; \
         leadership moved {moved} times"
    );
    assert!(reads.answered + reads.refused > 0, "reads that never waited prove nothing");
}

#[test]
fn a_paused_leader_answers_no_stale_read_under_leases() {
    pauses(true, env_or("SIGSTOP_SEED", 1));
}

#[test]
#[ignore = "slow: pauses a leader four times"]
fn a_paused_leader_answers_no_stale_read_without_leases() {
    pauses(false, env_or("SIGSTOP_SEED", 2));
}

#[test]
#[should_panic(expected = "no order")]
fn a_stale_read_would_be_noticed() {
    let put = |began, value: &[u8]| {
        let op = TxnOp::Put { key: b"k".to_vec(), value: value.to_vec() };
        Operation::single(0, began, began + 5, op, TxnResult::Written { length: 1 })
    };
    let stale = Operation::get(1, 30, 40, b"k", Some(b"1".to_vec()));
    let operations = vec![put(0, b"1"), put(10, b"2"), stale];
    history::check(&History { operations, ..History::default() })
        .ordered()
        .unwrap_or_else(|_| panic!("no order"));
}
