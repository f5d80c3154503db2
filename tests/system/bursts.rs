//! Tests bursts of unary calls on one connection: they wait for their turn, and none is refused.

use std::time::Duration;

use bytes::Bytes;
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tonic::transport::Endpoint;
use wire::v1;
use wire::v1::kv_client::KvClient;

/// Sends puts to one key, all at once.
async fn put_at_once(calls: usize, value_bytes: usize) {
    let cluster =
        TestCluster::builder().mode(Mode::Live).seed(1).replicas(1).groups(1).start().await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoints()[0])).unwrap();
    let mut kv = KvClient::new(endpoint.connect().await.unwrap());
    let put = v1::PutRequest {
        key: Bytes::from_static(b"key"),
        value: vec![b'v'; value_bytes].into(),
        ..v1::PutRequest::default()
    };
    kv.put(put.clone()).await.unwrap();
    let mut puts = JoinSet::new();
    for _ in 0..calls {
        let mut kv = kv.clone();
        let put = put.clone();
        puts.spawn(async move { kv.put(put).await.err() });
    }
    let errors = tokio::time::timeout(Duration::from_secs(120), puts.join_all()).await.unwrap();
    let errors: Vec<_> = errors.into_iter().flatten().collect();
    assert!(errors.is_empty(), "{} calls failed: {:?}", errors.len(), errors[0]);
}

#[tokio::test]
async fn thousands_of_concurrent_puts_succeed() {
    put_at_once(5_000, 1).await;
}

#[tokio::test]
async fn waiting_puts_that_exceed_the_flow_control_window_all_succeed() {
    put_at_once(800, 64 << 10).await;
}
