//! Tests of the results of each operation without faults, and of how a client finds its nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::{GroupId, NodeId};
use client::{Client, ClientOptions, Consistency, ErrorKind, Outcome, Versioned};
use fakecluster::{Fake, SHARDS};

#[tokio::test(start_paused = true)]
async fn basic_operations_return_their_results() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    assert_eq!(client.get(b"k").await.unwrap(), None);
    let put = client.put(b"k", b"one").await.unwrap();
    assert_eq!(put.length, 3);
    let appended = client.append(b"k", b"+two").await.unwrap();
    assert_eq!(appended.length, 7);
    assert!(appended.version > put.version);
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        let found = client.with_consistency(consistency).get(b"k").await.unwrap();
        assert_eq!(found, Some(Versioned { value: b"one+two".to_vec(), version: appended.version }));
    }
    assert!(client.delete(b"k").await.unwrap());
    assert!(!client.delete(b"k").await.unwrap());
    assert_eq!(client.incr(b"n", 5).await.unwrap().value, 5);
    assert_eq!(client.incr(b"n", -7).await.unwrap().value, -2);
    client.cas(b"c", None, b"first").await.unwrap();
    client.cas(b"c", Some(b"first"), b"second").await.unwrap();
    assert_eq!(client.cluster(), Some(u128::from_be_bytes([7; 16])));
}

#[tokio::test(start_paused = true)]
async fn a_failed_cas_or_incr_counts_as_executed() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let put = client.put(b"k", b"text").await.unwrap();
    let error = client.cas(b"k", Some(b"other"), b"x").await.unwrap_err();
    assert_eq!(
        (error.kind, error.outcome),
        (ErrorKind::Mismatch { version: put.version }, Outcome::Executed)
    );
    assert_eq!(
        client.cas(b"absent", Some(b""), b"x").await.unwrap_err().kind,
        ErrorKind::Mismatch { version: 0 }
    );
    let error = client.incr(b"k", 1).await.unwrap_err();
    assert_eq!(
        (error.kind, error.outcome, error.code()),
        (ErrorKind::NotANumber, Outcome::Executed, "NOT_A_NUMBER")
    );
}

#[tokio::test(start_paused = true)]
async fn sizes_are_checked_before_anything_is_sent() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let error = client.put(&[b'k'; (16 << 10) + 1], b"").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::NotExecuted));
    let error = client.append(b"k", &vec![0; (8 << 20) + 1]).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::NotExecuted));
    assert!(fake.writes().is_empty());
    let written = client.put(&[b'k'; 16 << 10], &vec![1; 8 << 20]).await.unwrap();
    assert_eq!(written.length, 8 << 20);
    let found = client.get(&[b'k'; 16 << 10]).await.unwrap().unwrap();
    assert_eq!(found.value.len(), 8 << 20);
    let error = client.append(&[b'k'; 16 << 10], b"x").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::Executed));
}

#[tokio::test(start_paused = true)]
async fn a_scan_is_in_order_over_shards_and_groups() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let mut keys: Vec<String> = (0..250).map(|n| format!("user/{n:03}")).collect();
    for key in &keys {
        client.put(key.as_bytes(), b"v").await.unwrap();
    }
    client.put(b"other", b"v").await.unwrap();
    let mut scan = client.scan("user/").page_size(7);
    let mut got = Vec::new();
    for _ in 0..5 {
        got.extend(scan.next_page().await.unwrap().unwrap());
    }
    // Another process resumes the scan.
    assert!(!scan.is_finished());
    let mut scan = client.scan("user/").after(&got.last().unwrap().key).page_size(7);
    while let Some(pairs) = scan.next_page().await.unwrap() {
        assert!(!pairs.is_empty());
        got.extend(pairs);
    }
    assert!(scan.is_finished());
    assert!(got.iter().all(|pair| pair.value == b"v"));
    let got: Vec<String> = got.into_iter().map(|pair| String::from_utf8(pair.key).unwrap()).collect();
    assert_eq!(got, keys);

    let mut scan = client.scan("user/").limit(10).keys_only().page_size(7);
    let mut few = Vec::new();
    while let Some(pairs) = scan.next_page().await.unwrap() {
        few.extend(pairs);
    }
    keys.truncate(10);
    assert_eq!(
        few.iter().map(|p| p.key.clone()).collect::<Vec<_>>(),
        keys.into_iter().map(String::into_bytes).collect::<Vec<_>>()
    );
    assert!(few.iter().all(|pair| pair.value.is_empty()));
    assert_eq!(client.scan(b"nothing").next_page().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_hint_is_followed_and_remembered() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    client.put(b"k", b"0").await.unwrap();
    fake.elect(2);
    for _ in 0..10 {
        client.put(b"k", b"v").await.unwrap();
    }
    let nodes: Vec<u32> = fake.writes().iter().map(|seen| seen.node).collect();
    assert_eq!(nodes, [1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
    let location = client.routing().await.locate(b"k").unwrap();
    assert_eq!((location.group, location.leader.unwrap().node), (GroupId(1), NodeId(2)));
}

#[tokio::test(start_paused = true)]
async fn the_client_finds_the_leader_despite_cyclic_hints() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.world.hints.lock().extend([(1, 2), (2, 1)]);
    fake.elect(3);
    client.put(b"k", b"v").await.unwrap();
    let tries = fake.writes().len();
    assert!(tries < 30, "{tries} tries");
}

#[tokio::test(start_paused = true)]
async fn any_endpoint_will_do() {
    let fake = Fake::in_memory(1);
    fake.kill(1);
    fake.elect(3);
    let client = fake.client().await;
    client.put(b"k", b"v").await.unwrap();
    let routing = client.routing().await;
    assert_eq!((routing.shards, routing.groups.len(), routing.groups[0].members.len()), (SHARDS, 1, 3));
}

#[tokio::test(start_paused = true)]
async fn without_any_endpoint_there_is_an_error() {
    let options = ClientOptions { endpoints: vec!["nowhere:1".to_string()], ..Fake::in_memory(1).options() };
    let error = Client::connect(options).await.err().unwrap();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Unavailable, Outcome::NotExecuted));
    let options = ClientOptions { endpoints: vec![], ..ClientOptions::default() };
    assert_eq!(Client::connect(options).await.err().unwrap().kind, ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_needs_no_leader() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    client.put(b"k", b"v").await.unwrap();
    fake.elect(0);
    fake.kill(1);
    let found = client.with_consistency(Consistency::Stale).get(b"k").await.unwrap();
    assert_eq!(found.unwrap().value, b"v");
    assert!(fake.world.stale_reads.load(Ordering::Relaxed) > 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_is_asked_by_name() {
    let fake = Fake::in_memory(1);
    let access = fake.options().access;
    let admin = async |endpoint: &str| client::admin(endpoint, Duration::from_secs(1), &access).await;
    let mut node = admin(&fake.endpoints()[1]).await.unwrap();
    assert_eq!(node.status(wire::v1::StatusRequest {}).await.unwrap().into_inner().node, 2);
    assert_eq!(admin("nowhere:1").await.err().unwrap().kind, ErrorKind::Unavailable);
    assert_eq!(admin("not an address").await.err().unwrap().kind, ErrorKind::Invalid);
}
