//! Tests of clients that reach only one node, or whose nodes are all replaced, in simulated clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Client, ClientOptions, Consistency, Dialer, ErrorKind, Outcome, Transaction};
use kvstore::command::ShardId;
use kvstore::query::Query;
use parking_lot::Mutex;
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;
use tonic::codegen::{BoxFuture, StdError};
use wire::channel::{Channel, Dial, Timeouts};
use wire::v1;
use wire::v1::client_client::ClientClient;

/// The only endpoint of the clients.
const PORT: &str = "forwarded:1";
const KEYS: usize = 16;

/// The result of a connection to an address.
#[derive(Clone)]
enum Route {
    To(Arc<dyn Dial>, String),
    Refusal,
    Silence,
}

/// The network as a client sees it. Other addresses than these refuse connections.
#[derive(Default)]
struct Network(Mutex<BTreeMap<String, Route>>);

impl Dial for Network {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        match self.0.lock().get(address).cloned().unwrap_or(Route::Refusal) {
            Route::To(world, address) => world.dial(&address, timeouts),
            Route::Refusal => Box::pin(async { Err("connection refused".into()) }),
            Route::Silence => Box::pin(std::future::pending()),
        }
    }
}

impl Network {
    /// A network in which only [`PORT`] leads anywhere: to this node.
    fn forwarding(cluster: &TestCluster, node: u32) -> Arc<Network> {
        let network = Arc::new(Network::default());
        network.set(PORT, to(cluster, node));
        network
    }

    fn set(&self, address: &str, route: Route) {
        self.0.lock().insert(address.to_string(), route);
    }

    /// Lets the address of each node lead to this node.
    fn open(&self, cluster: &TestCluster) {
        for node in cluster.nodes() {
            self.set(&address(cluster, node), to(cluster, node));
        }
    }

    async fn client(self: &Arc<Network>, seed: u64) -> Client {
        let access = Access { dialer: Some(Dialer(self.clone())), ..Access::default() };
        let endpoints = vec![PORT.to_string()];
        let options = ClientOptions { endpoints, access, seed: Some(seed), ..ClientOptions::default() };
        Client::connect(options).await.unwrap()
    }
}

fn address(cluster: &TestCluster, node: u32) -> String {
    cluster.endpoints()[node as usize - 1].clone()
}

fn to(cluster: &TestCluster, node: u32) -> Route {
    Route::To(Arc::new(cluster.world().unwrap().outside()), address(cluster, node))
}

async fn start(seed: u64, spares: u32) -> TestCluster {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(seed).spares(spares).start().await.unwrap();
    // Lets all nodes connect to each other.
    sleep(Duration::from_secs(1)).await;
    cluster
}

fn key(number: usize) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Writes keys of all groups, and reads them back.
async fn write_and_read(client: &Client, value: &[u8]) {
    for key in (0..KEYS).map(key) {
        client.put(&key, value).await.unwrap();
        assert_eq!(client.get(&key).await.unwrap().unwrap().value, value);
        client.with_consistency(Consistency::Stale).get(&key).await.unwrap();
    }
}

/// Replaces nodes 1 to 3 by nodes 4 to 6, one after the other, and ends them.
async fn replace_all(cluster: &TestCluster) -> Vec<testcluster::Fault> {
    let master = cluster.client().await.unwrap().shardmaster();
    let mut ended = Vec::new();
    for old in 1..=3 {
        master.replace_node(old, old + 3, false).await.unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while !master.members().await.unwrap().groups.iter().all(|group| group.settled) {
            assert!(Instant::now() < deadline, "n{old} wasn't replaced");
            sleep(Duration::from_millis(200)).await;
        }
        ended.push(cluster.crash(old).await.unwrap());
    }
    ended
}

#[tokio::test]
#[ignore = "slow: simulates two clusters"]
async fn a_node_without_replicas_is_enough_wherever_the_other_addresses_lead() {
    let cluster = start(1, 1).await;
    let stranger = start(2, 0).await;
    let elsewhere: [&dyn Fn(u32) -> Route; 4] =
        [&|_| Route::Refusal, &|_| Route::Silence, &|node| to(&cluster, node % 3 + 1), &|node| {
            to(&stranger, node)
        }];
    for (seed, route) in (1..).zip(elsewhere) {
        let network = Network::forwarding(&cluster, 4);
        for node in 1..=3 {
            network.set(&address(&cluster, node), route(node));
        }
        let began = Instant::now();
        let client = network.client(seed).await;
        client.put(b"first", b"write").await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(200), "case {seed}: {:?}", began.elapsed());
        write_and_read(&client, &seed.to_be_bytes()).await;
        let groups = client.shardmaster().members().await.unwrap().groups;
        assert!(groups.iter().all(|group| group.leader != 0), "{groups:?}");
        client.shardmaster().move_shards(&[0], 1 + seed as u32 % 2, false).await.unwrap();
    }
    let stranger = stranger.client().await.unwrap();
    assert_eq!(stranger.get(b"first").await.unwrap(), None);
    assert_eq!(stranger.shardmaster().query(0).await.unwrap().config, 1);
}

#[tokio::test]
#[ignore = "slow: simulates two clusters"]
async fn a_broken_tunnel_sends_no_call_to_the_cluster_at_the_other_addresses() {
    let cluster = start(3, 0).await;
    let stranger = start(4, 0).await;
    let network = Network::forwarding(&cluster, 1);
    network.open(&stranger);
    let client = network.client(1).await;
    write_and_read(&client, b"1").await;

    let down = cluster.crash(1).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.code(), error.outcome), ("UNAVAILABLE", Outcome::NotExecuted), "{error}");
    let error = client.shardmaster().leave(1, false).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Unavailable, Outcome::NotExecuted), "{error}");

    down.heal().await.unwrap();
    write_and_read(&client, b"2").await;
}

#[tokio::test]
#[ignore = "slow: simulates two clusters under faults"]
async fn clients_of_one_node_are_linearizable_under_faults() {
    for (seed, relay) in [(5, 1), (6, 4)] {
        let cluster = start(seed, 1).await;
        let network = Network::forwarding(&cluster, relay);
        let end = Instant::now() + Duration::from_secs(12);
        let mut clients = JoinSet::new();
        for number in 0..3 {
            let client = cluster.recorder().wrap(network.client(number).await);
            let mut random = cluster.rng(&format!("client {number}"));
            clients.spawn(async move {
                let mut done = 0;
                while Instant::now() < end {
                    let [a, b] = [(); 2].map(|()| key(random.below(6) as usize));
                    let value = format!("{number}:{done};").into_bytes();
                    let is_done = match random.below(3) {
                        0 => client.get(&a).await.is_ok(),
                        1 => client.append(&a, &value).await.is_ok(),
                        _ => client.transact(Transaction::new().append(&a, &value).get(&b)).await.is_ok(),
                    };
                    done += u32::from(is_done);
                    sleep(Duration::from_millis(50)).await;
                }
                done
            });
        }
        let mut random = cluster.rng("faults");
        while Instant::now() < end {
            // The node behind the port is among the victims, and so are the leaders.
            let fault = match random.below(3) {
                0 => cluster.crash(cluster.wait().leader(1).await.unwrap()).await,
                1 => cluster.sever(relay, 2).await,
                _ => cluster.any_fault(&mut random).await,
            };
            sleep(Duration::from_millis(1200)).await;
            fault.unwrap().heal().await.unwrap();
            sleep(Duration::from_millis(800)).await;
        }
        let done = clients.join_all().await;
        assert!(done.iter().all(|done| *done > 20), "{done:?}");
        cluster.check().history().await.unwrap();
        write_and_read(&network.client(9).await, b"afterwards").await;
    }
}

#[tokio::test]
async fn a_client_leaves_the_relay_when_the_nodes_become_reachable() {
    let cluster = start(7, 1).await;
    let network = Network::forwarding(&cluster, 4);
    let client = network.client(1).await;
    write_and_read(&client, b"relayed").await;
    network.open(&cluster);
    sleep(Duration::from_secs(2)).await;

    // A stream through a paused node would stay silent until the client gives it up.
    let _paused = cluster.pause(4).await.unwrap();
    for key in (0..KEYS).map(key) {
        let began = Instant::now();
        client.put(&key, b"direct").await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
    }
}

#[tokio::test]
#[ignore = "slow: replaces three nodes"]
async fn idle_clients_outlive_the_replacement_of_all_nodes() {
    let cluster = start(8, 3).await;
    // One client can reach the new nodes, but its endpoint dies. The other one has only its endpoint.
    let [open, balanced] = [(); 2].map(|()| Network::forwarding(&cluster, 1));
    open.open(&cluster);
    let clients = [open.client(1).await, balanced.client(2).await];
    let _ended = replace_all(&cluster).await;
    balanced.set(PORT, to(&cluster, 5));
    for client in &clients {
        write_and_read(client, b"later").await;
        client.shardmaster().members().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow: sends large values"]
async fn relayed_clients_that_read_nothing_do_not_block_large_reads() {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(11).groups(1).shards(1);
    let cluster = builder.configure(|config| config.serving.answer_bytes = 1 << 20).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let value = vec![7; 900 << 10];
    client.put(b"large", &value).await.unwrap();
    let leader = cluster.wait().leader(1).await.unwrap();
    let network = Network::forwarding(&cluster, leader % 3 + 1);

    let query = paxos::codec::encode(&Query::Get { shard: ShardId(0), key: b"large".to_vec() });
    let get = |id| v1::Call {
        id,
        group: 1,
        kind: Some(v1::call::Kind::Read(query.clone().into())),
        consistency: 0,
        lock_token: 0,
        timeout_ms: 0,
    };
    let mut unread = Vec::new();
    for _ in 0..2 {
        let channel = wire::relay::through(network.dial(PORT, Timeouts::default()).await.unwrap(), leader);
        let frames =
            tokio_stream::once(v1::ClientFrame { calls: (0..100).map(get).collect(), traced: Vec::new() });
        unread.push(ClientClient::new(channel).connect(frames.chain(tokio_stream::pending())).await.unwrap());
    }
    sleep(Duration::from_secs(10)).await;

    // The two streams have reserved all memory for large answers, so the leader has to end one of them.
    assert_eq!(client.get(b"large").await.unwrap().unwrap().value, value);
    let mut ended = 0;
    for mut frames in unread.into_iter().map(tonic::Response::into_inner) {
        let read_all = async { while let Ok(Some(_)) = frames.message().await {} };
        ended += usize::from(tokio::time::timeout(Duration::from_secs(2), read_all).await.is_ok());
    }
    assert!(ended > 0);
}

#[tokio::test]
async fn a_relay_refuses_a_node_that_it_does_not_know() {
    let cluster = start(9, 0).await;
    let channel = Network::forwarding(&cluster, 1).dial(PORT, Timeouts::default()).await.unwrap();
    let mut node = ClientClient::new(wire::relay::through(channel, 77));
    let refused = node.connect(tokio_stream::pending::<v1::ClientFrame>()).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (tonic::Code::Unavailable, "n1 can't reach n77"));
}

#[tokio::test]
#[ignore = "slow: simulates timeouts"]
async fn every_node_says_that_the_shard_waits_for_a_backup() {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(10);
    let cluster = builder.configure(|config| config.awaits_backup = true).start().await.unwrap();
    for node in cluster.nodes() {
        let channel = Network::forwarding(&cluster, node).dial(PORT, Timeouts::default()).await.unwrap();
        let mut kv = v1::kv_client::KvClient::new(channel);
        let put = kv.put(v1::PutRequest::default()).await.unwrap_err();
        let get = kv.get(v1::GetRequest::default()).await.unwrap_err();
        for refused in [put, get] {
            assert_eq!(refused.metadata().get("synod-code").unwrap(), "AWAITING", "n{node}: {refused}");
        }
    }
}
