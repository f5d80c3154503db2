//! Data crosses a slow link once, whoever retries. In virtual time.

use std::time::Duration;

use client::{Client, ClientOptions};
use testcluster::{Mode, TestCluster};
use tokio::time::{Instant, sleep};
use wire::v1;

const MB: usize = 1_000_000;
const SECOND: Duration = Duration::from_secs(1);
/// The machine of the clients.
const OUTSIDE: u32 = 0;

struct Rig {
    cluster: TestCluster,
    client: Client,
    leader: u32,
    followers: [u32; 2],
}

impl Rig {
    async fn start(groups: u16) -> Rig {
        let cluster = TestCluster::builder().mode(Mode::Sim).groups(groups).start().await.unwrap();
        // Leaders are spread first. The entries that a deposed leader has sent are rejected, and travel again.
        sleep(15 * SECOND).await;
        let options = ClientOptions { timeout: 60 * SECOND, ..ClientOptions::default() };
        let client = cluster.client_with(options).await.unwrap();
        client.put(b"small", b"1").await.unwrap();
        let leader = cluster.wait().leader(1).await.unwrap();
        Rig { cluster, client, leader, followers: [leader % 3 + 1, (leader + 1) % 3 + 1] }
    }

    /// Limits the links to these machines to 1 MB/s during `work`. None may receive much more than `needed` bytes.
    async fn check(&self, machines: &[u32], needed: usize, work: impl Future<Output = ()>) {
        let world = self.cluster.world().unwrap();
        for &to in machines {
            for from in (OUTSIDE..=3).filter(|from| *from != to) {
                world.set_bandwidth(from, to, Some(MB as u64));
            }
        }
        let before: Vec<u64> = machines.iter().map(|machine| world.bytes_received(*machine)).collect();
        work.await;
        self.cluster.wait().quiescent().await.unwrap();
        // Copies may still be on their way.
        sleep(3 * SECOND).await;
        let received =
            machines.iter().zip(before).map(|(machine, before)| world.bytes_received(*machine) - before);
        let ratio = received.max().unwrap() as f64 / needed as f64;
        assert_eq!(self.cluster.wait().leader(1).await.unwrap(), self.leader, "the leader has changed");
        println!("received {ratio:.2} of the needed bytes");
        assert!((1.0..=1.3).contains(&ratio));
    }

    async fn unary(&self, node: u32) -> v1::kv_client::KvClient<client::Channel> {
        let address = &self.cluster.endpoints()[node as usize - 1];
        let outside = self.cluster.world().unwrap().outside();
        let channel = client::Dial::dial(&outside, address, Default::default()).await.unwrap();
        v1::kv_client::KvClient::new(channel)
    }

    async fn put(&self, key: &str, bytes: usize) {
        self.client.put(key.as_bytes(), &vec![7; bytes]).await.unwrap();
    }

    async fn put_many(&self) {
        for _ in 0..40 {
            self.put("key", 120_000).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow: simulates large transfers"]
async fn large_puts_travel_once_and_small_ones_are_quick_afterwards() {
    let rig = Rig::start(1).await;
    let work = async {
        tokio::join!(rig.put("a", 4 * MB), rig.put("b", 4 * MB), rig.put("c", 4 * MB));
        let answered = Instant::now();
        rig.put("small", 1).await;
        assert!(answered.elapsed() < SECOND / 10, "{:?}", answered.elapsed());
    };
    rig.check(&rig.followers, 12 * MB, work).await;
}

#[tokio::test]
#[ignore = "slow: simulates large transfers"]
async fn a_client_sends_and_receives_a_large_value_once() {
    let rig = Rig::start(1).await;
    rig.check(&[1, 2, 3], 8 * MB, rig.put("a", 8 * MB)).await;
    let get = async { assert!(rig.client.get(b"a").await.unwrap().is_some()) };
    rig.check(&[OUTSIDE], 8 * MB, get).await;
}

#[tokio::test]
#[ignore = "slow: simulates large transfers"]
async fn a_slow_follower_fetches_no_entry_that_is_on_its_way() {
    let rig = Rig::start(1).await;
    rig.check(&rig.followers[..1], 40 * 120_000, rig.put_many()).await;
    rig.check(&rig.followers[..1], 8 * MB, rig.put("a", 8 * MB)).await;
}

#[tokio::test]
async fn a_follower_that_was_away_fetches_each_entry_from_one_peer() {
    let rig = Rig::start(1).await;
    let crashed = rig.cluster.crash(rig.followers[0]).await.unwrap();
    rig.put_many().await;
    rig.check(&rig.followers[..1], 40 * 120_000, async { crashed.heal().await.unwrap() }).await;
}

#[tokio::test]
async fn an_impatient_unary_caller_has_its_put_replicated_once() {
    let rig = Rig::start(1).await;
    let mut kv = rig.unary(rig.leader).await;
    let session = Some(v1::Session { client: vec![1; 16].into(), sequence: 1, ack_through: 0, sent_at: 1 });
    let put =
        v1::PutRequest { key: "a".into(), value: vec![7; 3 * MB].into(), session, ..Default::default() };
    let work = async {
        let mut replies = Vec::new();
        // The last attempts come after the execution.
        for _ in 0..6 {
            let reply = tokio::time::timeout(SECOND, kv.put(put.clone())).await;
            replies.extend(reply.map(|reply| reply.unwrap().into_inner()));
        }
        assert_eq!(replies, [replies[0]; 3]);
    };
    rig.check(&rig.followers, 3 * MB, work).await;
    assert!(kv.put(v1::PutRequest { key: "a".into(), value: vec![8; MB].into(), ..put }).await.is_err());
}

#[tokio::test]
async fn a_follower_forwards_a_large_put_once() {
    let rig = Rig::start(1).await;
    let mut kv = rig.unary(rig.followers[0]).await;
    let put = v1::PutRequest { key: "a".into(), value: vec![7; 4 * MB].into(), ..Default::default() };
    rig.check(&[rig.leader], 4 * MB, async { drop(kv.put(put).await.unwrap()) }).await;
}

#[tokio::test]
#[ignore = "slow: simulates large transfers"]
async fn a_shard_with_a_large_value_moves_between_nodes() {
    let rig = Rig::start(2).await;
    let shards: Vec<u32> = (0..16).collect();
    let move_to = async |group| {
        rig.cluster.move_shards(&shards, group).await.unwrap();
        rig.cluster.wait().settled().await.unwrap();
    };
    move_to(1).await;
    rig.put("a", 6 * MB).await;
    let apart = async || {
        let leaders = rig.cluster.wait().leaders().await.unwrap();
        leaders[&1] != leaders[&2]
    };
    for _ in 0..30 {
        if !apart().await {
            sleep(SECOND).await;
        }
    }
    assert!(apart().await, "the leaders are spread");
    rig.check(&[1, 2, 3], 6 * MB, move_to(2)).await;
}

#[tokio::test]
async fn a_put_above_the_limit_of_the_log_is_quick() {
    let builder = TestCluster::builder().mode(Mode::Sim).groups(1);
    let cluster = builder.configure(|config| config.limits.keep_bytes_max = 1 << 20).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put(b"small", b"1").await.unwrap();
    let began = Instant::now();
    client.put(b"large", &vec![7; 8 << 20]).await.unwrap();
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
}
