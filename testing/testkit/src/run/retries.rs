//! Scenarios in which gRPC callers retry writes around quiet hours and outages. No write may run twice (P9), and a retry
//! gets its stored reply unless its group has lagged (P10).
//!
//! Each scenario pins one rule, which generated plans meet only by chance. The clocks of all machines skip a minute at a time.

use std::cell::Cell;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use client::Channel;
use kvstore::key::shard_of;
use testcluster::{Mode, TestCluster};
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};
use wire::v1;
use wire::v1::admin_client::AdminClient;
use wire::v1::kv_client::KvClient;

use super::attempts::{Attempts, Next, detail};
use super::panics;

const SEED: u64 = 1;
const SHARDS: u16 = 2;
const MINUTE: Duration = Duration::from_secs(60);
/// Time in which an idle leader notices a skipped minute, and logs it.
const TURN: Duration = Duration::from_millis(150);
/// Time in which nodes notice a fault or its end.
const SETTLE: Duration = Duration::from_secs(3);
/// The key that the retried writes increment, and another key in its shard.
const COUNTER: &str = "{a}counter";
const NEIGHBOUR: &str = "{a}neighbour";

/// A sequence of faults and calls in a simulated cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name of its function.
    pub name: &'static str,
    steps: fn() -> Steps,
}

type Steps = Pin<Box<dyn Future<Output = Result<()>>>>;

macro_rules! scenarios {
    ($($steps:ident),*) => { &[$(Scenario { name: stringify!($steps), steps: || Box::pin($steps()) }),*] };
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = scenarios![
    wrong_timestamps,
    node_without_replicas,
    move_after_an_outage,
    move_after_a_partition,
    resent_write_at_a_busy_node,
    restart_after_a_suspend,
    leader_that_was_cut_off,
    writes_after_a_quiet_hour,
    reply_lost_for_an_hour,
    first_reply_lost_for_an_hour,
    retry_after_two_hours,
    timestamp_from_another_group,
    steady_writes_beside_a_silent_group
];

impl Scenario {
    /// Runs the scenario.
    ///
    /// # Errors
    /// The violation, or the step that failed.
    pub fn run(&self) -> Result<(), String> {
        let (result, panicked) = panics::during(SEED, || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
            runtime.block_on((self.steps)())
        });
        let result = match panicked.into_iter().next() {
            Some(violation) => Err(anyhow!(violation.detail)),
            None => result.context("the scenario has panicked").flatten(),
        };
        result.map_err(|error| format!("{}: {error:#}", self.name))
    }
}

/// Another caller takes `sent_at` for Unix time.
async fn wrong_timestamps() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    cluster.write(1).await?;
    let wrong = v1::Session { sent_at: 1_800_000_000_001, ..session(9) };
    for _ in 0..70 {
        ensure!(
            cluster.incr(1, NEIGHBOUR, Some(wrong.clone())).await.is_err(),
            "a wrong timestamp was accepted"
        );
    }
    cluster.retry(1).await
}

/// A node has received no log time for most of an hour.
async fn node_without_replicas() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    cluster.incr(2, NEIGHBOUR, None).await?;
    cluster.pass(55, MINUTE).await?;
    cluster.write(2).await?;
    cluster.pass(55, MINUTE).await?;
    cluster.retry(2).await
}

/// The shard has forgotten a write when its retry arrives.
async fn retry_after_two_hours() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    cluster.write(1).await?;
    cluster.pass(60, 2 * MINUTE).await?;
    cluster.retry_too_late(1).await
}

/// The session of a forwarding node expires between two of its own tries.
async fn reply_lost_for_an_hour() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let error = cluster.lose_reply_for_an_hour(cluster.incr(2, COUNTER, None)).await?;
    cluster.check_expiry(error).await
}

/// The same happens in the first attempt of a caller, which may stamp an expired write again.
async fn first_reply_lost_for_an_hour() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    cluster.lose_reply_for_an_hour(cluster.write(2)).await?;
    cluster.retry_too_late(2).await
}

/// A group returns an hour behind the other one, and hands over a shard with a new reply.
async fn move_after_an_outage() -> Result<()> {
    let cluster = Cluster::with_separate_groups().await?;
    let crash = cluster.nodes.crash(2).await?;
    cluster.pass(70, MINUTE).await?;
    crash.heal().await?;
    sleep(SETTLE).await;
    cluster.write(2).await?;
    cluster.move_counter(1).await?;
    cluster.retry_too_late(1).await
}

/// A group returns an hour behind the other one, and gets a write with the other group's time.
async fn timestamp_from_another_group() -> Result<()> {
    let cluster = Cluster::with_separate_groups().await?;
    let crash = cluster.nodes.crash(2).await?;
    cluster.pass(70, MINUTE).await?;
    let request = v1::PutRequest { key: key_of_another_shard()?.into(), ..Default::default() };
    let sent_at = KvClient::new(cluster.channel(1).await?).put(request).await?.get_ref().log_time;
    crash.heal().await?;
    sleep(SETTLE).await;
    let write = cluster.incr(2, COUNTER, Some(v1::Session { sent_at, ..session(1) }));
    write.await.context("P10: a group refuses the time of another one").map(drop)
}

/// A caller gets the time, and writes, although no other group answers.
async fn steady_writes_beside_a_silent_group() -> Result<()> {
    let cluster = Cluster::with_separate_groups().await?;
    let _cut = cluster.nodes.isolate(1).await?;
    cluster.write(2).await?;
    for caller in 2..10 {
        cluster.pass(1, MINUTE / 6).await?;
        let attempts = Cell::default();
        let write = cluster.send(2, NEIGHBOUR, caller, &attempts);
        timeout(TURN, write).await.context("P18: a write waits for another group")??;
        sleep(SETTLE / 2).await;
    }
    Ok(())
}

/// An idle group can't reach a busy one for an hour.
async fn move_after_a_partition() -> Result<()> {
    let cluster = Cluster::with_separate_groups().await?;
    let busy = key_of_another_shard()?;
    let cut = cluster.nodes.isolate(2).await?;
    for _ in 0..70 {
        cluster.pass(1, MINUTE).await?;
        cluster.incr(1, &busy, None).await?;
    }
    cluster.write(2).await?;
    cut.heal().await?;
    cluster.move_counter(1).await?;
    cluster.retry(1).await
}

/// A gRPC library sends a write without a session again, and the node refuses it before any try.
async fn resent_write_at_a_busy_node() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let mut node = KvClient::new(cluster.channel(1).await?);
    let incr = v1::IncrRequest { key: COUNTER.into(), by: 1, session: None };
    node.incr(incr.clone()).await?;
    // These writes fill the window of the node's session.
    let _stall = cluster.nodes.stall_disk(1).await?;
    let operation =
        v1::BatchOperation { request: Some(v1::batch_operation::Request::Incr(incr.clone())), lock_token: 0 };
    let _results =
        node.batch(v1::BatchRequest { operations: vec![operation; 1024], ..Default::default() }).await?;
    sleep(TURN).await;
    let mut resent = Request::new(incr);
    resent.metadata_mut().insert("grpc-previous-rpc-attempts", 1.into());
    let status = node.incr(resent).await.err().context("the node isn't busy")?;
    ensure!(says(&status, "synod-code", "BUSY"), "the node isn't busy: {status}");
    ensure!(says(&status, "synod-outcome", "unknown"), "P9: an executed write is reported as not executed");
    Ok(())
}

/// All machines are suspended for an hour. One restarts, leads, and crashes.
async fn restart_after_a_suspend() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    cluster.pass(1, 70 * MINUTE).await?;
    cluster.nodes.restart(1).await?;
    cluster.lead(1).await?;
    cluster.write(1).await?;
    let _crash = cluster.nodes.crash(1).await?;
    cluster.retry(2).await
}

/// The clock of a lone node runs on while the majority is down. The retry comes at the end of the promised time.
async fn leader_that_was_cut_off() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let cut = cluster.nodes.isolate(3).await?;
    let crashes = [cluster.nodes.crash(1).await?, cluster.nodes.crash(2).await?];
    sleep(SETTLE).await;
    cluster.pass(1, 70 * MINUTE).await?;
    for crash in crashes {
        crash.heal().await?;
    }
    sleep(SETTLE).await;
    cluster.write(1).await?;
    cut.heal().await?;
    cluster.lead(3).await?;
    cluster.retry(3).await?;
    cluster.pass(55, MINUTE).await?;
    cluster.retry(2).await
}

/// A gRPC caller and a Rust client have last received a log time over an hour ago.
async fn writes_after_a_quiet_hour() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let idle = cluster.nodes.client().await?;
    cluster.attempts.set(Attempts { sent_at: 1, may_have_run: false });
    cluster.pass(35, 2 * MINUTE).await?;
    cluster.write(1).await?;
    cluster.retry(2).await?;
    ensure!(idle.incr(COUNTER.as_bytes(), 1).await?.value == 2, "P9: a write has run twice");
    Ok(())
}

fn says(status: &Status, key: &str, value: &str) -> bool {
    detail(status, key) == Some(value)
}

fn key_of_another_shard() -> Result<String> {
    let is_elsewhere =
        |key: &String| shard_of(key.as_bytes(), SHARDS) != shard_of(COUNTER.as_bytes(), SHARDS);
    ('a'..='z').map(String::from).find(is_elsewhere).context("no key is in the other shard")
}

/// The session of a caller's first write.
fn session(caller: u8) -> v1::Session {
    v1::Session { client: vec![caller; 16].into(), sequence: 1, ack_through: 0, sent_at: 0 }
}

/// A simulated cluster, and the steps that the scenarios share.
struct Cluster {
    nodes: TestCluster,
    /// The attempts of the first increment of the counter.
    attempts: Cell<Attempts>,
}

impl Cluster {
    /// Starts one group, and `spares` nodes without replicas.
    async fn start(replicas: u32, spares: u32) -> Result<Cluster> {
        let builder = TestCluster::builder().mode(Mode::Sim).seed(SEED).groups(1).shards(SHARDS);
        let nodes = builder.replicas(replicas).spares(spares).start().await?;
        Ok(Cluster { nodes, attempts: Cell::default() })
    }

    /// Starts g1 on n1 and g2 on n2.
    async fn with_separate_groups() -> Result<Cluster> {
        Cluster::start(1, 1).await?.separate_groups().await
    }

    /// Adds g2 on n2. The counter's shard moves to g2, and the other one stays in g1.
    async fn separate_groups(self) -> Result<Cluster> {
        self.nodes.client().await?.shardmaster().join(2, &[2], false).await?;
        sleep(SETTLE).await;
        self.nodes.move_shards(&[0, 1], 1).await?;
        self.move_counter(2).await?;
        sleep(SETTLE).await;
        Ok(self)
    }

    async fn move_counter(&self, group: u32) -> Result<()> {
        self.nodes.move_shards(&[shard_of(COUNTER.as_bytes(), SHARDS).0.into()], group).await?;
        Ok(self.nodes.wait().settled().await?)
    }

    /// Advances all clocks `count` times by `step`.
    async fn pass(&self, count: u32, step: Duration) -> Result<()> {
        for _ in 0..count {
            for node in self.nodes.nodes() {
                self.nodes.jump_clock(node, step)?;
            }
            sleep(TURN).await;
        }
        Ok(())
    }

    /// Makes a node the leader of g1.
    async fn lead(&self, node: u32) -> Result<()> {
        for _ in 0..50 {
            let leader = self.nodes.wait().leader(1).await?;
            if leader == node {
                return Ok(());
            }
            let mut admin = AdminClient::new(self.channel(leader).await?);
            admin.transfer_leader(v1::TransferLeaderRequest { group: 1, to: node }).await?;
            sleep(TURN).await;
        }
        Err(anyhow!("n{node} doesn't become the leader"))
    }

    /// Sends the first increment of the counter, always as the same request.
    async fn write(&self, node: u32) -> Result<()> {
        let count = self.send(node, COUNTER, 1, &self.attempts).await?;
        ensure!(count == 1, "P9: a retry has run again");
        Ok(())
    }

    async fn retry(&self, node: u32) -> Result<()> {
        self.sweep(node).await?;
        self.write(node).await
    }

    async fn retry_too_late(&self, node: u32) -> Result<()> {
        let error = self.retry(node).await.err().context("the session hasn't expired")?;
        self.check_expiry(error).await
    }

    /// Checks that the increment has counted once, and that its last attempt was refused as expired.
    async fn check_expiry(&self, error: anyhow::Error) -> Result<()> {
        let count = self.incr(1, COUNTER, None).await? - 1;
        ensure!(count == 1, "P9: one call has counted {count} times");
        let status: Status = error.downcast()?;
        ensure!(says(&status, "synod-code", "SESSION_EXPIRED"), "the session hasn't expired: {status}");
        ensure!(
            says(&status, "synod-outcome", "unknown"),
            "P9: an executed write is reported as not executed"
        );
        Ok(())
    }

    /// Lets n1 execute a write that n2 forwards, and keeps the two apart for over an hour. Returns the write's error.
    async fn lose_reply_for_an_hour<T>(
        &self,
        write: impl Future<Output = Result<T>>,
    ) -> Result<anyhow::Error> {
        self.incr(2, NEIGHBOUR, None).await?;
        let stall = self.nodes.stall_disk(1).await?;
        let expire = async {
            sleep(TURN).await;
            let cut = self.nodes.sever(1, 2).await?;
            stall.heal().await?;
            self.pass(35, 2 * MINUTE).await?;
            self.sweep(1).await?;
            anyhow::Ok(cut.heal().await?)
        };
        let (result, expired) = tokio::join!(write, expire);
        expired?;
        result.err().context("P9: a write has succeeded after its session had expired")
    }

    /// Sends a caller's first write, and stamps it when the manual allows that. Returns any other error.
    async fn send(&self, node: u32, key: &str, caller: u8, attempts: &Cell<Attempts>) -> Result<i64> {
        loop {
            let mut known = attempts.get();
            attempts.set(Attempts { may_have_run: true, ..known });
            let session = v1::Session { sent_at: known.sent_at, ..session(caller) };
            let status: Status = match self.incr(node, key, Some(session)).await {
                Ok(count) => return Ok(count),
                Err(error) => error.downcast()?,
            };
            let next = known.on_failure(|key| detail(&status, key));
            attempts.set(known);
            if next != Next::Stamp {
                return Err(status.into());
            }
        }
    }

    /// Makes the counter's shard drop its expired sessions.
    async fn sweep(&self, node: u32) -> Result<()> {
        // A group sweeps only every 100 ms, and a small shard arrives sooner than that.
        sleep(TURN).await;
        for _ in 0..4 {
            self.incr(node, NEIGHBOUR, None).await?;
        }
        Ok(())
    }

    async fn incr(&self, node: u32, key: &str, session: Option<v1::Session>) -> Result<i64> {
        let request = v1::IncrRequest { key: key.to_owned().into(), by: 1, session };
        Ok(KvClient::new(self.channel(node).await?).incr(request).await?.into_inner().value)
    }

    async fn channel(&self, node: u32) -> Result<Channel> {
        Ok(self.nodes.access().channel(&self.nodes.endpoints()[node as usize - 1], MINUTE).await?)
    }
}
