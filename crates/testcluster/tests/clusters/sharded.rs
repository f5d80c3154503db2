//! Simulated clusters whose groups are on different nodes. Clients call through a node that has no replica.

use std::time::Duration;

use client::{Authorized, ClaimOptions, Client, ClientOptions, Consistency, ErrorKind, Shardmaster};
use testcluster::{Builder, Error, Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;
use wire::v1::kv_client::KvClient;
use wire::v1::{self, watch_request::Keys};
use wire::v2;

use crate::placement::{await_members, members, work_until};

const SECOND: Duration = Duration::from_secs(1);
/// The duration of each message.
pub(crate) const HOP: Duration = Duration::from_millis(1);
/// The node without a replica.
const OUTSIDER: u32 = 10;

pub(crate) fn simulated() -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(1).delay(HOP, HOP)
}

async fn start() -> TestCluster {
    simulated().nodes(9).groups(3).spares(1).start().await.unwrap()
}

pub(crate) async fn channel(cluster: &TestCluster, node: u32) -> Authorized {
    let channel = cluster.access().channel(&cluster.endpoints()[node as usize - 1], 10 * SECOND).await;
    cluster.access().authorize(channel.unwrap())
}

pub(crate) async fn key_in(client: &Client, group: u32) -> String {
    let routing = client.routing().await;
    let is_in_group = |key: &String| routing.locate(key.as_bytes()).unwrap().group.0 == group;
    (0..1000).map(|number| format!("key{number}")).find(is_in_group).unwrap()
}

/// A watch at one node, which goes on from its cursor if the node ends it.
struct Watch {
    node: KvClient<Authorized>,
    request: v1::WatchRequest,
    responses: Streaming<v1::WatchResponse>,
    restarts: u32,
}

impl Watch {
    async fn begin(cluster: &TestCluster, node: u32, keys: Keys) -> Watch {
        let mut node = KvClient::new(channel(cluster, node).await);
        let mut request = v1::WatchRequest { keys: Some(keys), ..Default::default() };
        let mut responses = node.watch(request.clone()).await.unwrap().into_inner();
        request.cursor = responses.message().await.unwrap().unwrap().cursor;
        Watch { node, request, responses, restarts: 0 }
    }

    async fn next_events(&mut self) -> Vec<v1::WatchEvent> {
        loop {
            let Ok(Some(response)) = self.responses.message().await else {
                self.restarts += 1;
                self.responses = self.node.watch(self.request.clone()).await.unwrap().into_inner();
                continue;
            };
            self.request.cursor = response.cursor;
            if !response.events.is_empty() {
                return response.events;
            }
        }
    }

    /// The time from the answer to a put until its event.
    async fn delay(&mut self, writer: &Client, key: &str) -> Duration {
        let version = writer.put(key.as_bytes(), b"new").await.unwrap().version;
        let written = Instant::now();
        let events = timeout(30 * SECOND, self.next_events()).await.unwrap();
        assert_eq!(events.iter().map(|event| event.version).collect::<Vec<_>>(), [version]);
        written.elapsed()
    }

    /// The longest delay of several puts, which come after pauses of different lengths.
    async fn longest_delay(&mut self, writer: &Client, key: &str, puts: u32) -> Duration {
        let mut longest = Duration::ZERO;
        for number in 0..puts {
            sleep(Duration::from_millis(u64::from(number * 137 % 700))).await;
            longest = longest.max(self.delay(writer, key).await);
        }
        longest
    }
}

/// The duration of a get on a connection that is in use.
pub(crate) async fn time_of_get(cluster: &TestCluster, node: u32, key: &str) -> Duration {
    let mut node = KvClient::new(channel(cluster, node).await);
    let request = v1::GetRequest { key: key.to_owned().into(), ..Default::default() };
    node.get(request.clone()).await.unwrap();
    let began = Instant::now();
    node.get(request).await.unwrap();
    began.elapsed()
}

#[tokio::test]
async fn nine_nodes_begin_with_one_data_group_each() {
    let began = Instant::now();
    let cluster = simulated().nodes(9).groups(3).start().await.unwrap();
    assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
    let view = cluster.view().await;
    let hosts =
        view.groups().into_values().map(|replicas| Vec::from_iter(replicas.iter().map(|(node, _)| *node)));
    assert_eq!(hosts.collect::<Vec<_>>(), [[1, 2, 3], [1, 2, 3], [4, 5, 6], [7, 8, 9]]);
    let master = cluster.client().await.unwrap().shardmaster();
    assert!(master.members().await.unwrap().groups.iter().all(|group| !group.pinned));
    assert_eq!(master.query(0).await.unwrap().groups[1].nodes, [4, 5, 6]);
}

#[tokio::test]
async fn gets_and_watches_are_prompt_at_any_node() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 2).await;
    let leader = cluster.wait().leader(2).await.unwrap();
    let follower = if leader == 4 { 5 } else { 4 };
    // The only further cost is one call to the leader.
    assert_eq!(
        time_of_get(&cluster, OUTSIDER, &key).await,
        time_of_get(&cluster, leader, &key).await + 4 * HOP
    );
    for node in [leader, follower, OUTSIDER] {
        let mut watch = Watch::begin(&cluster, node, Keys::Key(key.clone().into())).await;
        let delay = watch.longest_delay(&client, &key, 8).await;
        assert!(delay <= 10 * HOP, "{delay:?} at n{node}");
    }
}

/// The leader of g2, a follower and a node without the group, each with the time by which an event follows the answer to
/// its put. A follower waits for a heartbeat. The other node waits for the answer to its poll, and then reads the event.
/// That call takes four hops, because each simulated call begins with a handshake.
async fn watching_nodes(cluster: &TestCluster) -> [(u32, Duration); 3] {
    let leader = cluster.wait().leader(2).await.unwrap();
    let follower = if leader == 4 { 5 } else { 4 };
    [(leader, Duration::ZERO), (follower, HOP), (OUTSIDER, HOP)]
}

#[tokio::test]
async fn no_timer_delays_the_events_of_a_steady_writer() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 2).await;
    for (node, expected) in watching_nodes(&cluster).await {
        // The prefix has shards in all groups.
        let mut watch = Watch::begin(&cluster, node, Keys::Prefix("key".into())).await;
        sleep(SECOND).await;
        for pause in 0..10 {
            sleep(pause * HOP).await;
            assert_eq!(watch.delay(&client, &key).await, expected, "at n{node}");
        }
    }
}

#[tokio::test]
async fn occasional_writes_to_other_shards_delay_no_event() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 2).await;
    let routing = client.routing().await;
    let watched = routing.locate(key.as_bytes()).unwrap();
    let is_beside = |other: &String| {
        let other = routing.locate(other.as_bytes()).unwrap();
        other.group == watched.group && other.shard != watched.shard
    };
    let other = (0..1000).map(|number| format!("other{number}")).find(is_beside).unwrap();
    for (node, expected) in watching_nodes(&cluster).await {
        let mut watch = Watch::begin(&cluster, node, Keys::Key(key.clone().into())).await;
        sleep(SECOND).await;
        watch.delay(&client, &key).await;
        for _ in 0..6 {
            sleep(20 * HOP).await;
            client.put(other.as_bytes(), b"value").await.unwrap();
        }
        assert_eq!(watch.delay(&client, &key).await, expected, "at n{node}");
    }
}

#[tokio::test]
async fn a_past_burst_in_another_group_delays_no_event() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 2).await;
    let tag = key_in(&client, 3).await;
    for (node, expected) in watching_nodes(&cluster).await {
        let mut watch = Watch::begin(&cluster, node, Keys::Prefix("key".into())).await;
        sleep(SECOND).await;
        watch.delay(&client, &key).await;
        let mut puts = JoinSet::new();
        for number in 0..200 {
            let client = client.clone();
            let other = format!("{{{tag}}}{number}");
            puts.spawn(async move { client.put(other.as_bytes(), b"value").await.unwrap() });
        }
        puts.join_all().await;
        sleep(100 * HOP).await;
        for _ in 0..2 {
            assert_eq!(watch.delay(&client, &key).await, expected, "at n{node}");
        }
    }
}

/// The keys of a listing, and its duration on a connection that is in use.
async fn list(cluster: &TestCluster, prefix: &'static str) -> (Vec<Vec<u8>>, Duration) {
    let mut node = KvClient::new(channel(cluster, OUTSIDER).await);
    let request = v1::ScanRequest { prefix: prefix.into(), ..Default::default() };
    node.scan(request.clone()).await.unwrap();
    let began = Instant::now();
    let page = node.scan(request).await.unwrap().into_inner();
    assert!(page.done);
    (page.pairs.into_iter().map(|pair| pair.key.into()).collect(), began.elapsed())
}

#[tokio::test]
async fn a_listing_of_three_groups_takes_as_long_as_two_gets() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let mut keys = Vec::new();
    for group in 1..=3 {
        let key = key_in(&client, group).await.into_bytes();
        client.put(&key, b"value").await.unwrap();
        keys.push(key);
    }
    keys.sort();
    let (listed, time) = list(&cluster, "key").await;
    assert_eq!(listed, keys);
    // Both rounds ask all groups at once. Only the first includes the way from the client and back.
    assert_eq!(time, 2 * time_of_get(&cluster, OUTSIDER, "key").await - 2 * HOP);
}

#[tokio::test]
#[ignore = "slow: simulates half a minute of ten nodes"]
async fn a_silent_group_delays_no_other_keys_locks_or_watches() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 3).await;
    let mut of_key = Watch::begin(&cluster, OUTSIDER, Keys::Key(key.clone().into())).await;
    let usual = time_of_get(&cluster, OUTSIDER, &key).await;
    let mut of_all = Watch::begin(&cluster, OUTSIDER, Keys::Prefix(Default::default())).await;
    let mut faults = Vec::new();
    for node in 4..=6 {
        faults.push(cluster.pause(node).await.unwrap());
    }
    let delay = of_key.longest_delay(&client, &key, 10).await;
    assert!(delay <= 10 * HOP, "{delay:?}");
    assert_eq!(of_key.restarts, 0);

    let mut missed = 10;
    while missed > 0 {
        missed -= of_all.next_events().await.len();
    }
    // The node ends this watch again and again, but sends the events of the other groups first.
    let delay = of_all.longest_delay(&client, &key, 40).await;
    assert!(delay <= 100 * HOP, "{delay:?}");
    assert!(of_all.restarts > 0);

    assert!(time_of_get(&cluster, OUTSIDER, &key).await <= usual + HOP);
    client.delete(key.as_bytes()).await.unwrap();
    let began = Instant::now();
    let lock = client.lock(key.as_bytes(), ClaimOptions { ttl: 10 * SECOND, wait: Duration::ZERO }).await;
    lock.unwrap().release().await.unwrap();
    assert!(began.elapsed() <= 50 * HOP, "{:?}", began.elapsed());
}

#[tokio::test]
#[ignore = "slow: simulates twenty seconds of ten nodes"]
async fn a_quiet_watch_outlasts_a_slow_link_to_its_group() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    let key = key_in(&client, 2).await;
    let mut watch = Watch::begin(&cluster, OUTSIDER, Keys::Key(key.clone().into())).await;
    let mut faults = Vec::new();
    for node in 4..=6 {
        // A simulated call takes two round trips. With the delay of a long poll, that is more than a second.
        faults.push(cluster.slow(OUTSIDER, node, Duration::from_millis(140)).await.unwrap());
    }
    sleep(10 * SECOND).await;
    watch.longest_delay(&client, &key, 3).await;
    assert_eq!(watch.restarts, 0);
}

#[tokio::test]
#[ignore = "slow: restarts seven nodes"]
async fn without_the_shardmaster_the_other_nodes_restart_and_serve() {
    let cluster = start().await;
    let old = cluster.client().await.unwrap();
    let keys = [key_in(&old, 2).await, key_in(&old, 3).await];
    let mut faults = Vec::new();
    for node in 1..=3 {
        faults.push(cluster.crash(node).await.unwrap());
    }
    for (turn, node) in (4..=OUTSIDER).enumerate() {
        cluster.restart(node).await.unwrap();
        let new = cluster.client().await.unwrap();
        for key in &keys {
            assert_eq!(old.incr(key.as_bytes(), 1).await.unwrap().value, turn as i64 + 1);
            assert!(new.get(key.as_bytes()).await.unwrap().is_some());
            time_of_get(&cluster, node, key).await;
        }
    }
    let mut admin = v2::admin_client::AdminClient::new(channel(&cluster, OUTSIDER).await);
    let known = admin.status(v2::StatusRequest::default()).await.unwrap().into_inner().nodes;
    assert_eq!(known.len(), 10);
    let masters = known.iter().filter(|node| node.has_shardmaster).map(|node| node.node);
    assert_eq!(masters.collect::<Vec<_>>(), [1, 2, 3]);
}

#[tokio::test]
#[ignore = "slow: fills three groups"]
async fn a_full_cluster_grows_to_nine_nodes_and_shrinks_again() {
    let builder = simulated().groups(1).shards(96).spares(6).timeout(120 * SECOND);
    let cluster = builder.configure(|config| config.bounds.state_bytes = 4 << 20).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let master = client.shardmaster();
    let key = |number: u32| format!("large/{number}").into_bytes();
    let fill = async |mut count: u32| loop {
        match client.put(&key(count), &[7; 4000]).await {
            Ok(_) => count += 1,
            Err(error) => return (count, error),
        }
    };
    let (first, refusal) = fill(0).await;
    assert!(refusal.is_state_full(), "{refusal}");
    assert!(refusal.message.contains("kvctl group add"), "{refusal}");

    master.join(2, &[4, 5, 6], false).await.unwrap();
    master.join(3, &[7, 8, 9], false).await.unwrap();
    cluster.wait().settled().await.unwrap();
    sleep(2 * SECOND).await;
    let (second, refusal) = fill(first).await;
    assert!(refusal.is_state_full(), "{refusal}");
    assert!(!refusal.message.contains("kvctl group add"), "{refusal}");
    assert!(second * 10 >= first * 27, "{first} values on three nodes, {second} on nine");

    let leaving: Vec<u32> = (4..=9).collect();
    let refusal = master.remove_nodes(&leaving, false).await.unwrap_err();
    assert!(refusal.message.contains("delete keys"), "{refusal}");
    let kept = first / 2;
    for number in kept..second {
        client.delete(&key(number)).await.unwrap();
    }
    let planned = master.remove_nodes(&leaving, true).await.unwrap().groups;
    assert_eq!(Vec::from_iter(planned.into_iter().map(|group| group.desired)), [[1, 2, 3]; 2]);
    master.remove_nodes(&leaving, false).await.unwrap();
    work_until(&cluster, &master, "123 123 123 123").await;
    assert_eq!(master.nodes().await.unwrap().nodes.len(), 3);
    for number in 0..kept {
        assert!(client.with_consistency(Consistency::Lease).get(&key(number)).await.unwrap().is_some());
    }
}

async fn shrink_to_three(master: &Shardmaster) -> Result<(), Error> {
    for group in 0..=1 {
        master.change_members(group, &[], &[1, 2, 5, 6, 8, 9], false).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow: removes twelve replicas"]
async fn nine_founders_shrink_although_one_is_dead() {
    let cluster = simulated().replicas(9).groups(1).spares(1).start().await.unwrap();
    let options = ClientOptions { timeout: 60 * SECOND, ..ClientOptions::default() };
    let master = cluster.client_with(options).await.unwrap().shardmaster();
    let refusal = master.replace_node(9, OUTSIDER, false).await.unwrap_err();
    assert_eq!(refusal.kind, ErrorKind::Precondition);
    assert!(refusal.message.contains("must first shrink"), "{refusal}");

    let refusal = master.remove_nodes(&[8, 9], false).await.unwrap_err();
    assert!(refusal.message.contains("first shrink"), "{refusal}");

    let _dead = cluster.crash(9).await.unwrap();
    shrink_to_three(&master).await.unwrap();
    work_until(&cluster, &master, "347 347").await;
    for node in [3, 4, 7] {
        cluster.restart(node).await.unwrap();
    }
    master.replace_node(3, OUTSIDER, false).await.unwrap();
    await_members(&master, "4710 4710").await;
}

#[tokio::test]
#[ignore = "slow: removes twelve replicas with each of several seeds"]
async fn nine_founders_shrink_under_faults() {
    for seed in 0..4 {
        let cluster = simulated().seed(seed).replicas(9).groups(1).start().await.unwrap();
        let master = cluster.client().await.unwrap().shardmaster();
        sleep(SECOND).await;
        let faults = async {
            shrink_to_three(&master).await?;
            let mut rng = cluster.rng("faults");
            for _ in 0..8 {
                let fault = cluster.any_fault(&mut rng).await?;
                sleep(Duration::from_millis(rng.between(100, 900))).await;
                fault.heal().await?;
            }
            await_members(&master, "347 347").await;
            Ok::<(), Error>(())
        };
        let workload = cluster.workload().clients(3).operations(u64::MAX).pause(Duration::from_millis(50));
        workload.during(faults).await.unwrap();
        cluster.check().all().await.unwrap();
    }
}

#[tokio::test]
async fn a_listed_node_that_joins_is_no_founder() {
    let builder = simulated().spares(2).configure(|config| {
        config.nodes = testcluster::simulated_configs(5, 1, 1).remove(0).nodes;
    });
    let cluster = builder.start().await.unwrap();
    let master = cluster.client().await.unwrap().shardmaster();
    assert_eq!(members(&master).await, "123 123 123");
    master.replace_node(3, 5, false).await.unwrap();
    await_members(&master, "125 125 125").await;
}
