//! Tests of watches that nodes refuse or end: the error, the next node, and the shared connections.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Client, Error, ErrorKind, Tls, Watch, WatchCursor, WatchOptions, WatchedKeys};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tonic::Status;
use wire::v1;

use crate::watch_nodes::{Answer, TIMEOUT, WatchNodes, cursor_at, idle, response};

const SECOND: Duration = Duration::from_secs(1);
/// The fake cluster has no handshake, so only the form of the certificate matters.
const UNUSED_CA: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

async fn open(client: &Client) -> Result<Watch, Error> {
    client.watch(WatchedKeys::Prefix(Vec::new()), WatchOptions::default()).await
}

/// Accepts a watch, and ends it after a second.
fn end_with(status: Status) -> Answer {
    let responses = tokio_stream::iter([Ok(response(&[], cursor_at(1))), Err(status)]);
    Ok(Box::pin(responses.throttle(SECOND)))
}

/// Adds the reason that a node gives for a refusal.
fn with_reason(mut status: Status, reason: &'static str) -> Status {
    status.metadata_mut().insert("synod-code", reason.parse().unwrap());
    status
}

#[tokio::test(start_paused = true)]
async fn a_refused_watch_tries_each_node_in_turn() {
    let nodes = WatchNodes::answering([Err(Status::unavailable("busy")), Err(Status::unavailable("busy"))]);
    let client = nodes.client().await;
    drop(open(&client).await.unwrap());
    let addresses: BTreeSet<String> = nodes.calls().into_iter().map(|call| call.address).collect();
    assert_eq!(addresses.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_watch_fails_at_the_first_node() {
    let nodes = WatchNodes::answering([Err(Status::invalid_argument("no such keys"))]);
    let client = nodes.client().await;
    let error = open(&client).await.err().unwrap();
    assert_eq!(error.kind, ErrorKind::Invalid);
    assert_eq!(nodes.calls().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_watch_retries_dead_nodes_until_its_timeout() {
    let nodes = WatchNodes::answering([]);
    let client = nodes.client().await;
    for node in 1..=3 {
        nodes.fake.kill(node);
    }
    let began = Instant::now();
    let error = open(&client).await.err().unwrap();
    assert_eq!(error.kind, ErrorKind::Unavailable);
    assert_eq!(began.elapsed().as_secs(), TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_tls_alert_is_a_refusal_and_a_broken_connection_is_an_outage() {
    for (failure, kind) in [
        ("received fatal alert: CertificateExpired", ErrorKind::NotAuthenticated),
        ("connection reset by peer", ErrorKind::Unavailable),
    ] {
        let nodes = WatchNodes::answering([]);
        let mut options = nodes.options();
        options.access.tls = Some(Tls { ca: UNUSED_CA.into(), identity: None });
        let client = Client::connect(options).await.unwrap();
        nodes.fail_transport(failure);
        assert_eq!(open(&client).await.err().unwrap().kind, kind, "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_without_a_leader_fails_after_its_timeout() {
    let nodes = WatchNodes::new(|_| end_with(with_reason(Status::unavailable("no leader"), "NO_LEADER")));
    let client = nodes.client().await;
    let mut watch = open(&client).await.unwrap();
    let began = Instant::now();
    let error = timeout(2 * TIMEOUT, watch.next()).await.unwrap().unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unavailable);
    assert!(began.elapsed() >= TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_a_replaced_mirror() {
    let nodes = WatchNodes::answering([]);
    nodes.edit_hello(|hello| {
        hello.mirror = Some(v1::MirrorRole { pair: vec![1; 16].into(), timeline: 1, term: 1, primary: true });
    });
    let client = nodes.client().await;
    nodes.edit_hello(|hello| hello.cluster = vec![8; 16].into());
    for node in 1..=3 {
        nodes.fake.disconnect(node);
    }
    // The client reconnects for a call, and finds the other cluster at each address.
    client.put(b"k", b"v").await.unwrap_err();
    sleep(SECOND).await;
    let error = open(&client).await.err().unwrap();
    assert!(error.is_another_cluster(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_avoids_the_connection_of_a_broken_watch() {
    let nodes = WatchNodes::answering([idle(), end_with(Status::unavailable("broken"))]);
    let client = nodes.client().await;
    let _keeps_the_connection = open(&client).await.unwrap();
    let mut broken = open(&client).await.unwrap();
    timeout(2 * SECOND, broken.next()).await.unwrap_err();
    drop(open(&client).await.unwrap());
    let [first, second, _reopened, new] = nodes.calls().try_into().unwrap();
    assert_eq!(second.connection, first.connection);
    assert_eq!(new.address, first.address);
    assert_ne!(new.connection, first.connection);
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_shares_the_connection_of_a_slow_watch() {
    let too_slow = with_reason(Status::resource_exhausted("too slow"), "TOO_SLOW");
    let nodes = WatchNodes::answering([idle(), end_with(too_slow)]);
    let client = nodes.client().await;
    let _keeps_the_connection = open(&client).await.unwrap();
    let mut slow = open(&client).await.unwrap();
    assert_eq!(slow.next().await.unwrap_err().kind, ErrorKind::Busy);
    timeout(SECOND, slow.next()).await.unwrap_err();
    drop(open(&client).await.unwrap());
    let [first, _slow, _reopened, new] = nodes.calls().try_into().unwrap();
    assert_eq!(new.connection, first.connection);
}

#[tokio::test(start_paused = true)]
async fn a_cache_gives_up_on_a_node_that_answers_but_sends_no_keys() {
    let nodes = WatchNodes::new(|_| {
        let progress = std::iter::repeat_with(|| Ok(response(&[], WatchCursor::start().to_bytes())));
        Ok(Box::pin(tokio_stream::iter(progress).throttle(SECOND)))
    });
    let client = nodes.client().await;
    let began = Instant::now();
    assert_eq!(client.cache("").await.unwrap_err().kind, ErrorKind::Timeout);
    assert_eq!(began.elapsed().as_secs(), TIMEOUT.as_secs() + 10);
}
