//! Removals, consumers and eviction in a store that has no room.

use std::collections::BTreeSet;

use client::{Client, KeyParts};
use futures_util::future::join_all;
use redis_layout::keys::PageKey;
use tokio::time::sleep;
use wire::v1;

use super::faults::entry_id;
use super::{Connection, MS, ROOT, TestCluster, TestGateway, cluster_builder, numbers, start_cluster};
use crate::layout;
use crate::resp::Reply;

/// Makes the root a tenant, and waits until all groups enforce its limits.
async fn limit(cluster: &TestCluster, max_keys: Option<u64>, max_bytes: Option<u64>) {
    let client = cluster.client().await.unwrap();
    let shardmaster = client.shardmaster();
    let prefix = format!("{ROOT}/").into();
    let tenant = v1::Tenant { name: "app".to_owned(), prefix, max_keys, max_bytes, ..v1::Tenant::default() };
    let version = shardmaster.tenants(false).await.unwrap().version;
    assert!(shardmaster.set_tenants(version, &[tenant], false).await.unwrap());
    sleep(2000 * MS).await;
}

async fn count_pages(client: &Client) -> usize {
    let mut scan = client.scan(ROOT.as_bytes());
    let mut count = 0;
    while let Some(pairs) = scan.next_page().await.unwrap() {
        count += pairs.iter().filter(|pair| PageKey::parse(&pair.key).is_some()).count();
    }
    count
}

fn is_out_of_memory(reply: Option<Reply>) -> bool {
    matches!(reply, Some(Reply::Error(text)) if text.starts_with(b"OOM"))
}

/// A name whose key is in this group. Further names with the same tag are, too.
async fn tag_in(client: &Client, group: u32) -> String {
    let routing = client.routing().await;
    let is_in_group = |tag: &String| routing.locate(tag.as_bytes()).unwrap().group.0 == group;
    (0..).map(|number| format!("{{{number}}}")).find(is_in_group).unwrap()
}

async fn count_keys(client: &Client, tag: &str) -> usize {
    let keys = Vec::from_iter(
        (0..100).map(|number| layout::key(ROOT, 0, format!("cache:{tag}{number}").as_bytes())),
    );
    client.read_keys(&keys, KeyParts::Values).await.unwrap().states.iter().flatten().count()
}

async fn fill_cache(connection: &mut Connection, tag: &str, count: usize, bytes: usize) {
    for number in 0..count {
        let reply = connection.call(&format!("SET cache:{tag}{number} {}", "x".repeat(bytes))).await;
        assert_eq!(reply, Some(Reply::ok()));
    }
}

#[tokio::test]
async fn trims_of_a_full_tenant_leave_no_garbage_although_their_gateway_dies() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "--reply-timeout 1m");
    let mut connection = gateway.connect();
    let add = |n| format!("RPUSH list {n:060}; ZADD zset {n} {n:060}; XADD stream {n} f {n:060}; ");
    let adds = String::from_iter((1..=400).map(add));
    connection.call(&format!("MULTI; {adds} EXEC")).await;
    limit(&cluster, Some(0), Some(0)).await;
    let trims = "MULTI; LTRIM list -10 -1; ZREMRANGEBYRANK zset 0 -11; XTRIM stream MAXLEN 10; EXEC";
    let replies = vec![Reply::ok(), Reply::Integer(390), Reply::Integer(390)];
    assert_eq!(connection.call(trims).await, Some(Reply::Array(replies)));
    drop(gateway);
    let client = cluster.client().await.unwrap();
    assert!(count_pages(&client).await > 100, "the commit has left no page to a sweeper");

    let mut other = TestGateway::start(&cluster, "");
    sleep(30_000 * MS).await;
    assert!(count_pages(&client).await < 50);
    for read in ["LRANGE list 0 -1", "ZRANGE zset 0 -1", "XRANGE stream - +"] {
        assert_eq!(numbers(&other.connect().call(read).await.unwrap()), Vec::from_iter(391..=400), "{read}");
    }
}

#[tokio::test]
async fn consumers_at_two_gateways_drain_a_full_tenant() {
    let cluster = start_cluster(2).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, "--reply-timeout 1m"));
    let adds = String::from_iter((1..=100).map(|n| format!("XADD jobs {n} f {n:060}; ")));
    gateways[0].connect().call(&format!("MULTI; XGROUP CREATE jobs workers 0 MKSTREAM; {adds} EXEC")).await;
    limit(&cluster, Some(0), Some(0)).await;
    let consume = async |(name, mut connection): (usize, Connection)| {
        let mut jobs = Vec::new();
        loop {
            let read = format!("XREADGROUP GROUP workers c{name} COUNT 1 STREAMS jobs >");
            let reply = connection.call(&read).await.unwrap();
            if reply == Reply::Null {
                return jobs;
            }
            let id = entry_id(&reply).unwrap_or_else(|| panic!("{reply:?}"));
            assert_eq!(connection.call(&format!("XACK jobs workers {id}")).await, Some(Reply::Integer(1)));
            jobs.extend(numbers(&reply));
        }
    };
    let jobs =
        join_all(gateways.iter_mut().map(TestGateway::connect).enumerate().map(consume)).await.concat();
    assert_eq!(jobs.len(), 100);
    assert_eq!(BTreeSet::from_iter(jobs), BTreeSet::from_iter(1..=100));
}

#[tokio::test]
async fn a_full_node_evicts_nothing_on_other_nodes() {
    let builder = cluster_builder(1).nodes(6).configure(|config| config.bounds.state_bytes = 2 << 20);
    let cluster = builder.start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let near = tag_in(&client, 1).await;
    let far = tag_in(&client, 2).await;
    let mut gateway = TestGateway::start(&cluster, "--evict cache:* --reply-timeout 10s");
    let mut connection = gateway.connect();
    fill_cache(&mut connection, &far, 20, 30_000).await;
    fill_cache(&mut connection, &near, 100, 30_000).await;
    assert!(count_keys(&client, &near).await < 100);
    assert_eq!(count_keys(&client, &far).await, 20);
}

/// The tenant stays full until all groups have a leader again, so no eviction can help.
#[tokio::test]
async fn a_full_tenant_evicts_nothing_while_a_group_is_down() {
    let cluster = cluster_builder(1).nodes(6).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let tag = tag_in(&client, 1).await;
    let mut gateway = TestGateway::start(&cluster, "--evict cache:*");
    let mut connection = gateway.connect();
    fill_cache(&mut connection, &tag, 100, 100).await;
    limit(&cluster, Some(100), None).await;
    assert_eq!(connection.call(&format!("SET {tag}first 1")).await, Some(Reply::ok()));
    limit(&cluster, Some(80), None).await;
    let before = count_keys(&client, &tag).await;
    let routing = client.routing().await;
    let mut outage = Vec::new();
    for member in &routing.groups.iter().find(|group| group.id.0 == 2).unwrap().members {
        outage.push(cluster.crash(member.node.0).await.unwrap());
    }
    assert!(is_out_of_memory(connection.call(&format!("SET {tag}second 1")).await));
    assert_eq!(count_keys(&client, &tag).await, before);
}
