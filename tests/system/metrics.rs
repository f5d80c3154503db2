//! Tests the metrics and spans of real processes. tests/monitoring has the tests with Prometheus and `kvmon`.

use client::{Access, Client, ClientOptions, TraceParent};
use tests::kvctl;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use wire::v1;
use wire::v1::kv_client::KvClient;

/// Adds up a series over these nodes.
fn total(nodes: &Nodes, ids: &[u32], series: &str) -> u64 {
    let value = |id: &u32| {
        let page = tests::page(&format!("{}:7300", nodes.node(*id).ip), "/metrics", "");
        page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<u64>().ok())
    };
    ids.iter().filter_map(value).sum()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.unwrap() })
}

#[test]
fn calls_count_where_they_enter_and_leaders_by_their_cause() {
    let mut nodes = Nodes::start(Plan { groups: 1, ..Plan::new(3) });
    block_on(async {
        for id in 1..=3 {
            let mut kv =
                KvClient::new(Access::default().channel(&nodes.endpoint(id), TIMEOUT).await.unwrap());
            while kv.append(v1::AppendRequest { key: "a".into(), ..Default::default() }).await.is_err() {}
        }
    });
    for id in 1..=3 {
        assert_eq!(total(&nodes, &[id], r#"synod_client_calls_total{op="append",code="ok"}"#), 1);
        assert_eq!(total(&nodes, &[id], r#"synod_call_seconds_count{op="append"}"#), 1);
    }
    kvctl(&nodes.endpoints(), &["incr", "b"]);
    for series in [
        r#"synod_client_calls_total{op="incr",code="ok"}"#,
        "synod_commit_seconds_count",
        "synod_sync_seconds_count",
    ] {
        assert!(total(&nodes, &[1, 2, 3], series) > 0, "{series}");
    }

    let changes = |cause| format!(r#"synod_leader_changes_total{{group="1",cause="{cause}"}}"#);
    until("an election is counted", TIMEOUT, || {
        (total(&nodes, &[1, 2, 3], &changes("election")) > 0).then_some(())
    });
    until("a transfer is counted", TIMEOUT, || {
        let next = nodes.await_leader(1) % 3 + 1;
        kvctl(&nodes.endpoints(), &["member", "transfer-leader", "--group", "1", "--to", &next.to_string()]);
        (total(&nodes, &[next], &changes("transfer")) > 0).then_some(())
    });
    nodes.kill(&[3]);
    for (series, sum) in [
        (r#"synod_group_voters_current{group="1"}"#, 2),
        (r#"synod_peer_connected{peer="3"}"#, 0),
        (r#"synod_peer_connected{peer="2"}"#, 1),
    ] {
        until(series, TIMEOUT, || (total(&nodes, &[1, 2], series) == sum).then_some(()));
    }
}

#[test]
fn only_the_traced_call_of_a_frame_gets_spans() {
    let nodes = Nodes::start(Plan { groups: 1, ..Plan::new(1) });
    block_on(async {
        let mut admin = client::admin(&nodes.endpoint(1), TIMEOUT, &Access::default()).await.unwrap();
        let mut responses = admin.spans(v1::SpansRequest {}).await.unwrap().into_inner();
        let options = ClientOptions { endpoints: nodes.endpoints(), timeout: TIMEOUT, ..Default::default() };
        let client = Client::connect(options).await.unwrap();
        let traced = client::traced(TraceParent::sampled(7, 8), client.incr(b"b", 5));
        let (_, number, existed) =
            tokio::try_join!(client.put(b"a", b"1"), traced, client.delete(b"c")).unwrap();
        assert_eq!((number.value, existed), (5, false));
        loop {
            let spans = responses.message().await.unwrap().unwrap().spans;
            let Some(call) = spans.last().filter(|call| call.code == "ok") else { continue };
            assert_eq!(
                spans.iter().map(|span| &span.name).collect::<Vec<_>>(),
                ["queue", "replicate", "apply", "incr"]
            );
            assert_eq!(
                (&call.trace_id[..], &call.parent_span_id[..]),
                (&7_u128.to_be_bytes()[..], &8_u64.to_be_bytes()[..])
            );
            break;
        }
    });
}
