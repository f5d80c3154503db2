//! No reply depends on a lease, a prediction or a repeated absence (P7). Each shortcut has a scenario that catches a seeded bug.

use tokio::time::sleep;
use wire::v1;
use wire::v1::kv_client::KvClient;

use super::{Connection, MS, ROOT, TestCluster, TestGateway, cluster_builder, numbers, start_cluster};
use crate::abort::Abort;
use crate::layout;
use crate::resp::Reply;
use crate::seeded::{self, Bug};

/// Runs a scenario without the bug and with it.
fn compare<T>(bug: Bug, scenario: impl AsyncFn() -> T) -> [T; 2] {
    [None, Some(bug)].map(|bug| {
        seeded::ACTIVE.set(bug);
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scenario())
    })
}

/// Lets one gateway trust its prediction after `usual`, and makes it wrong with `change`. Returns the reply to `last`.
async fn mispredict(usual: &str, change: &str, last: &str) -> Reply {
    let cluster = start_cluster(1).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    gateways[0].keep_time_moving_for_scripts();
    let [mut first, mut second] = gateways.each_mut().map(TestGateway::connect);
    for _ in 0..4 {
        first.call(usual).await;
    }
    second.call(change).await;
    first.call(last).await.unwrap()
}

#[test]
fn a_commit_compares_predicted_values() {
    let replies =
        compare(Bug::PresenceCompared, async || mispredict("RPUSH q 1", "RPUSH q 2", "RPUSH q 3").await);
    assert_eq!(replies, [6, 5].map(Reply::Integer));
}

#[test]
fn a_command_without_effect_confirms_predicted_values() {
    let replies = compare(Bug::PredictionTrusted, async || {
        mispredict("RPUSH q 1; LPOP q", "RPUSH q 7", "LPOP q").await
    });
    assert_eq!(replies, [Reply::bulk("7"), Reply::Null]);
}

#[test]
fn a_refusal_confirms_predicted_values() {
    let script = "EVAL return(redis.call('strlen','k')==4)and(redis.call('echo',string.rep('x',9e6)))or(7) 0";
    let [right, wrong] =
        compare(Bug::RefusalTrusted, async || mispredict("APPEND k x", "DEL k", script).await);
    assert_eq!(right, Reply::Integer(7));
    assert!(matches!(wrong, Reply::Error(_)));
}

#[tokio::test]
async fn a_ttl_is_never_predicted() {
    assert_eq!(mispredict("RPUSH q 1", "EXPIRE q 9000", "PERSIST q").await, Reply::Integer(1));
}

#[tokio::test]
async fn a_job_needs_no_read_after_the_first_few() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "--reply-timeout 1m");
    gateway.keep_time_moving_for_scripts();
    let mut connection = gateway.connect();
    // Like a job queue, it finds a job's key only while it runs.
    let finish = "EVAL return(redis.call('hincrby','job:'..redis.call('rpop',KEYS[1]),'runs',1)) 1 wait";
    let mut counts = Vec::new();
    for job in 0..6 {
        connection.call(&format!("HSET job:{job} runs 0; LPUSH wait {job}")).await;
        assert_eq!(connection.call(finish).await, Some(Reply::Integer(1)));
        let stats = std::mem::take(&mut *gateway.logins.gateway.stats.lock());
        counts.push([stats.quorum_reads, stats.lease_reads, stats.transactions]);
    }
    assert_eq!(counts[0], [0, 3, 2]);
    assert_eq!(counts[5], [0, 0, 2]);
}

#[tokio::test]
async fn predictions_end_when_another_gateway_writes_the_key() {
    let cluster = start_cluster(1).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    let mut connections = gateways.each_mut().map(TestGateway::connect);
    let writers = [vec![0; 10], [1, 0, 0].repeat(20)].concat();
    for (writer, length) in writers.into_iter().zip(1..) {
        assert_eq!(connections[writer].call("RPUSH q x").await, Some(Reply::Integer(length)));
    }
    assert_eq!(gateways[0].logins.gateway.stats.lock().mispredictions, 1);
}

#[tokio::test]
async fn a_pop_during_an_outage_is_not_executed() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let mut connection = gateway.connect();
    for _ in 0..5 {
        connection.call("RPUSH q 1").await;
    }
    let _outage = [cluster.crash(1).await.unwrap(), cluster.crash(2).await.unwrap()];
    sleep(1000 * MS).await;
    assert_eq!(connection.call("LPOP q").await, Some(Abort::timeout().reply()));
}

/// A client that uses only one node.
async fn kv_at(cluster: &TestCluster, node: u32) -> impl AsyncFnMut(&str, Option<&'static str>) {
    let address = &cluster.endpoints()[node as usize - 1];
    let mut kv = KvClient::new(cluster.access().channel(address, 60_000 * MS).await.unwrap());
    async move |name, value| {
        let key = layout::key(ROOT, 0, name.as_bytes()).into();
        match value {
            Some(value) => {
                drop(kv.put(v1::PutRequest { key, value: value.into(), ..Default::default() }).await.unwrap())
            }
            None => drop(kv.delete(v1::DeleteRequest { key, ..Default::default() }).await.unwrap()),
        }
    }
}

/// The leader's clock nearly stops, so it still trusts its lease when another node leads.
async fn take_a_released_lock_at_a_deposed_leader() -> Reply {
    let cluster = cluster_builder(1).groups(1).start().await.unwrap();
    let mut gateway = TestGateway::start(&cluster, "--reply-timeout 1m");
    let mut connection = gateway.connect();
    connection.call("SET lock 1").await;
    sleep(3000 * MS).await;
    let leader = cluster.wait().leader(1).await.unwrap();
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut write = kv_at(&cluster, followers[0]).await;
    cluster.world().unwrap().machine(leader).drift_clock(-990_000);
    let _partition = cluster.isolate(leader).await.unwrap();
    write("lock", None).await;
    connection.call("SETNX lock 2").await.unwrap()
}

#[test]
fn a_command_without_effect_confirms_reads_by_lease() {
    assert_eq!(
        compare(Bug::LeaseTrusted, take_a_released_lock_at_a_deposed_leader),
        [1, 0].map(Reply::Integer)
    );
}

/// Returns the name of a key in this group.
async fn name_in(cluster: &TestCluster, group: u32) -> String {
    let routing = cluster.client().await.unwrap().routing().await;
    let mut names = (0..).map(|number| format!("k{number}"));
    names
        .find(|name| routing.locate(&layout::key(ROOT, 0, name.as_bytes())).unwrap().group.0 == group)
        .unwrap()
}

async fn finds_neither(connection: &mut Connection, [first, second]: &[String; 2]) -> bool {
    for _ in 0..60 {
        let reply = connection.call(&format!("MGET {first} {second}")).await.unwrap();
        if matches!(reply, Reply::Array(_)) && numbers(&reply).is_empty() {
            return true;
        }
    }
    false
}

/// One of two keys always exists. The gateway has a slow link to one of their groups.
async fn misses_a_moving_token() -> bool {
    let cluster = start_cluster(1).await;
    sleep(10_000 * MS).await;
    let leaders = cluster.wait().leaders().await.unwrap();
    assert_ne!(leaders[&1], leaders[&2]);
    let names = [name_in(&cluster, 1).await, name_in(&cluster, 2).await];
    let mut write = kv_at(&cluster, leaders[&2]).await;
    write(&names[0], Some("1")).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let mut connection = gateway.connect();
    connection.call(&format!("MGET {} {}", names[0], names[1])).await;
    cluster.world().unwrap().slow(0, leaders[&1], 100 * MS);
    cluster.world().unwrap().slow(leaders[&1], 0, 100 * MS);
    let mut rng = cluster.rng("token");
    let move_token = async {
        for step in 0.. {
            write(&names[(step + 1) % 2], Some("1")).await;
            write(&names[step % 2], None).await;
            sleep(rng.below(100) as u32 * MS).await;
        }
    };
    tokio::select! {
        has_missed = finds_neither(&mut connection, &names) => has_missed,
        () = move_token => unreachable!(),
    }
}

#[test]
fn a_key_that_is_absent_twice_may_have_existed_in_between() {
    assert_eq!(compare(Bug::RevisionIgnored, misses_a_moving_token), [false, true]);
}
