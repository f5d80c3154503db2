//! Tests `Kv.Batch` and its limits: each operation has its own result, runs once, and waits for no other.

use std::time::Duration;

use bytes::Bytes;
use kvstore::key::shard_of;
use kvstore::routing::group_of;
use testcluster::{Mode, TestCluster};
use tests::cluster::{lead, simulated};
use tests::nodes::TIMEOUT;
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v1::batch_operation::Request;
use wire::v1::batch_result::Response;
use wire::v1::kv_client::KvClient;

const SHARDS: u16 = 16;

pub(crate) type Kv = KvClient<client::Channel>;

/// Node 1 leads group 1, and node 2 group 2.
async fn start() -> TestCluster {
    let builder = simulated().groups(2).shards(SHARDS);
    let cluster = builder.configure(|config| config.serving.answer_bytes = 1 << 20).start().await.unwrap();
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    cluster
}

pub(crate) async fn connect(cluster: &TestCluster, node: usize) -> Kv {
    KvClient::new(cluster.access().channel(&cluster.endpoints()[node - 1], TIMEOUT).await.unwrap())
}

fn key_of(group: u32) -> Bytes {
    let mut keys = (0..).map(|n| Bytes::from(format!("key{n}")));
    keys.find(|key| group_of(shard_of(key, SHARDS), SHARDS, 2).unwrap().0 == group).unwrap()
}

pub(crate) fn incr(key: impl Into<Bytes>) -> Request {
    Request::Incr(v1::IncrRequest { key: key.into(), by: 1, session: None })
}

fn get(key: impl Into<Bytes>) -> Request {
    Request::Get(v1::GetRequest { key: key.into(), consistency: 0 })
}

/// A batch in the session of a client.
pub(crate) fn batch(client: u8, requests: impl IntoIterator<Item = Request>) -> v1::BatchRequest {
    let operations =
        requests.into_iter().map(|it| v1::BatchOperation { request: Some(it), lock_token: 0 }).collect();
    let session = v1::Session { client: vec![client; 16].into(), sequence: 1, ack_through: 0, sent_at: 1 };
    v1::BatchRequest { operations, session: Some(session), max_response_bytes: 0 }
}

/// Returns the results in the order of the operations.
pub(crate) async fn run(kv: &mut Kv, request: v1::BatchRequest) -> Vec<Response> {
    let mut results = vec![None; request.operations.len()];
    let mut responses = kv.batch(request).await.unwrap().into_inner();
    while let Some(response) = responses.message().await.unwrap() {
        for result in response.results {
            assert_eq!(results[result.index as usize].replace(result.response.unwrap()), None);
        }
    }
    results.into_iter().map(Option::unwrap).collect()
}

/// The sum of an increment, the size of a value, or the code and the outcome of a failure.
fn show(response: &Response) -> String {
    match response {
        Response::Incr(incr) => incr.value.to_string(),
        Response::Get(get) => format!("{} bytes", get.value.len()),
        Response::Failure(failure) => {
            let detail = |key| &failure.metadata.iter().find(|it| it.key == key).unwrap().value;
            format!("{}, {}", detail("synod-code"), detail("synod-outcome"))
        }
        other => panic!("{other:?}"),
    }
}

async fn shown(kv: &mut Kv, request: v1::BatchRequest) -> Vec<String> {
    run(kv, request).await.iter().map(show).collect()
}

#[tokio::test]
async fn each_operation_has_its_own_result_and_runs_once_at_any_node() {
    let cluster = start().await;
    cluster.client().await.unwrap().put(b"text", b"abc").await.unwrap();
    let mut request =
        batch(1, [incr(key_of(1)), incr("text"), get("text"), incr(key_of(2)), incr(vec![0; 17 << 10])]);
    request.operations.push(v1::BatchOperation::default());
    let expected =
        ["1", "NOT_A_NUMBER, executed", "3 bytes", "1", "TOO_LARGE, not executed", "INVALID, not executed"];
    for node in 1..=3 {
        assert_eq!(shown(&mut connect(&cluster, node).await, request.clone()).await, expected);
    }
    let session = request.session.map(|session| v1::Session { sequence: 4, ..session });
    let alone = connect(&cluster, 3).await.incr(v1::IncrRequest { key: key_of(2), by: 1, session }).await;
    assert_eq!(alone.unwrap().into_inner().value, 1);
}

#[tokio::test]
async fn a_batch_has_at_most_1024_operations() {
    let cluster = start().await;
    let mut kv = connect(&cluster, 3).await;
    let refused = kv.batch(batch(1, vec![incr("n"); 1025])).await.unwrap_err();
    assert_eq!(refused.metadata().get("synod-code").unwrap(), "TOO_LARGE");
    assert_eq!(run(&mut kv, batch(2, [])).await, []);
    let sums = shown(&mut kv, batch(3, vec![incr("n"); 1024])).await;
    assert!((1..=1024).all(|sum| sums.contains(&sum.to_string())), "{sums:?}");
}

#[tokio::test]
async fn results_stay_within_the_limits_of_messages_and_memory() {
    let cluster = start().await;
    let client = cluster.client().await.unwrap();
    for (key, bytes) in [("huge", 5 << 20), ("large", 3 << 20), ("small", 60_000)] {
        client.put(key.as_bytes(), &vec![0; bytes]).await.unwrap();
    }
    let then = vec![v1::TxnOp { op: Some(v1::txn_op::Op::Get("huge".into())) }];
    let mut requests = vec![Request::Txn(v1::TxnRequest { then, ..Default::default() }), get("huge")];
    requests.extend(["large"; 2].into_iter().chain(["small"; 100]).map(get));
    for node in 1..=2 {
        // This client refuses messages above 4 MiB.
        let results = run(&mut connect(&cluster, node).await, batch(1, requests.clone())).await;
        let Response::Txn(txn) = &results[0] else { panic!("{:?}", results[0]) };
        assert!(matches!(&txn.results[0].result, Some(v1::txn_result::Result::Value(it)) if it.omitted));
        let gets: Vec<_> = results[1..].iter().map(show).collect();
        assert_eq!(gets[..3], ["TOO_LARGE, not executed", "3145728 bytes", "3145728 bytes"]);
        assert_eq!(gets[3..], ["60000 bytes"; 100]);
    }
}

#[tokio::test]
async fn a_stuck_group_neither_delays_others_nor_takes_their_places() {
    let cluster = start().await;
    // Node 2 keeps its majority, but node 1 can't reach it until it has found a detour.
    let _cut = cluster.partition(&[1], &[2]).await.unwrap();
    let mut kv = connect(&cluster, 1).await;
    let began = Instant::now();
    let mut mixed = kv.batch(batch(1, [incr(key_of(2)), incr(key_of(1))])).await.unwrap().into_inner();
    let results = mixed.message().await.unwrap().unwrap().results;
    assert!(matches!(results[..], [v1::BatchResult { index: 1, response: Some(Response::Incr(_)) }]));
    let mut stuck = Vec::new();
    for client in 2..6 {
        stuck.push(kv.batch(batch(client, vec![get(key_of(2)); 1024])).await.unwrap());
    }
    let both = batch(10, [get(key_of(2)), incr(key_of(1))]);
    assert_eq!(shown(&mut kv, both.clone()).await, ["BUSY, not executed", "2"]);
    assert!(began.elapsed() < Duration::from_millis(200));

    drop(stuck);
    sleep(Duration::from_millis(50)).await;
    assert_ne!(shown(&mut kv, both).await[0], "BUSY, not executed", "cancelled batches free their places");
}

#[tokio::test]
async fn a_connection_that_reads_nothing_leaves_places_for_others() {
    let builder = TestCluster::builder().mode(Mode::Live).seed(1).replicas(1).groups(1).timeout(TIMEOUT);
    let cluster = builder.configure(|config| config.serving.answer_bytes = 1 << 20).start().await.unwrap();
    cluster.client().await.unwrap().put(b"value", &[0; 20_000]).await.unwrap();
    let mut idle = connect(&cluster, 1).await;
    let mut unread = Vec::new();
    for _ in 0..10 {
        unread.push(idle.batch(batch(1, vec![get("value"); 1024])).await.unwrap());
    }
    let results = shown(&mut connect(&cluster, 1).await, batch(2, vec![get("absent"); 1024])).await;
    assert!(!results.iter().any(|result| result.starts_with("BUSY")));
}
