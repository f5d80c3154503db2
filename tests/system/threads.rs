//! Tests nodes with client threads, whatever the number of cores.

use testcluster::{Mode, TestCluster};
use tests::nodes::TIMEOUT;
use tokio::task::JoinSet;
use tokio::time::timeout;
use wire::v1;
use wire::v1::batch_result::Response;

use crate::batches::{batch, connect, incr, run};

async fn start() -> TestCluster {
    let builder = TestCluster::builder().mode(Mode::Live).seed(1).groups(2).shards(16).timeout(TIMEOUT);
    builder.configure(|config| config.serving.threads = 4).start().await.unwrap()
}

#[tokio::test]
async fn streams_stay_linearizable_and_a_crash_frees_the_port() {
    let cluster = start().await;
    for node in 1..=2 {
        let restart = async {
            let _fault = cluster.crash(node).await.unwrap();
            cluster.heal().await.unwrap();
        };
        let (summary, ()) =
            tokio::join!(cluster.workload().clients(6).operations(50).transactions(20).run(), restart);
        summary.unwrap();
    }
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn concurrent_copies_of_batches_run_once_and_a_watch_sees_each_change() {
    let cluster = start().await;
    let mut watch = connect(&cluster, 1).await.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    timeout(TIMEOUT, watch.message()).await.unwrap().unwrap();
    let mut copies = JoinSet::new();
    for (client, node) in (1..=8).flat_map(|client| [1, 2, 3].map(|node| (client, node))) {
        let mut kv = connect(&cluster, node).await;
        copies.spawn(async move {
            let has_failed = |result: &Response| matches!(result, Response::Failure(_));
            while run(&mut kv, batch(client, vec![incr("n"); 25])).await.iter().any(has_failed) {}
        });
    }
    timeout(TIMEOUT, copies.join_all()).await.unwrap();
    let sum = cluster.client().await.unwrap().get(b"n").await.unwrap();
    assert_eq!(sum.unwrap().value, b"200");
    let began = std::time::Instant::now();
    let mut values = Vec::new();
    while values.len() < 200 {
        assert!(began.elapsed() < TIMEOUT, "{values:?}");
        let response = timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().unwrap();
        values.extend(response.events.into_iter().map(|event| event.value));
    }
    assert_eq!(values, (1..=200).map(|sum| sum.to_string()).collect::<Vec<_>>());
}
