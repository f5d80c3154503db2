//! The pages of the HTTP port: health and readiness for process managers, metrics, the state as JSON, and the
//! live trace as server-sent events. All requests are GETs, and none changes anything.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use daemon::ports::access::{PageAccess, admit_page};
use daemon::ports::hosts::{AllowedHosts, admit_host};
use runtime::api::{NodeStatus, ReplicaStatus};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use wire::v1;

use crate::node::context::NodeContext;
use crate::ops::metrics::Metrics;
use crate::ops::readiness::ReadinessProbe;
use crate::ops::trace::{Traced, Tracing, Wanted};
use crate::rules;

/// Maximum number of concurrent readers of events.
const EVENT_READERS_MAX: usize = 64;
/// Maximum number of events that are queued for a reader.
const EVENTS: usize = 256;
/// The page for people who open the address in a browser.
const INDEX: &str = "\
This is a node of Synod. Clients and kvctl use its other port; this one has:

/livez           whether the process lives
/readyz          whether it can serve, and why not
/primary         whether it is ready, and not in the secondary of a mirror
/metrics         for Prometheus
/api/v1/state    what the node knows, as JSON
/api/v1/events   what its replicas do, as server-sent events
";

struct Pages {
    context: Arc<NodeContext>,
    probe: ReadinessProbe,
    metrics: Metrics,
    event_readers: Arc<Semaphore>,
}

/// Creates the routes of the port.
pub(crate) fn router(
    context: Arc<NodeContext>,
    probe: ReadinessProbe,
    metrics: Metrics,
    hosts: AllowedHosts,
) -> Router {
    let access = PageAccess { security: context.security.clone(), rule: rules::of_page };
    let pages = Pages { context, probe, metrics, event_readers: Arc::new(Semaphore::new(EVENT_READERS_MAX)) };
    Router::new()
        .route("/api/v1/events", get(events))
        .route_layer(middleware::from_fn_with_state(hosts, admit_host))
        // These pages show no keys, and monitoring may ask for them under any name.
        .route("/metrics", get(metrics_page))
        .route("/api/v1/state", get(state))
        .route("/", get(async || INDEX))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/primary", get(primary))
        .route_layer(middleware::from_fn_with_state(access, admit_page))
        .with_state(Arc::new(pages))
}

async fn readyz(State(pages): State<Arc<Pages>>) -> Response {
    let status = pages.context.status().await;
    pages.probe.readiness(status.as_ref()).into_response()
}

async fn primary(State(pages): State<Arc<Pages>>) -> Response {
    if pages.context.mirror_role.get().is_none_or(|role| role.is_passive) {
        return (StatusCode::SERVICE_UNAVAILABLE, "the cluster isn't known to be primary\n").into_response();
    }
    readyz(State(pages)).await
}

async fn metrics_page(State(pages): State<Arc<Pages>>, headers: HeaderMap) -> Response {
    let status = pages.context.status().await;
    let is_ready = pages.probe.readiness(status.as_ref()).is_ready();
    monitoring::page::respond(&pages.metrics.collect(status, is_ready).await, &headers)
}

async fn state(State(pages): State<Arc<Pages>>) -> Response {
    match pages.context.status().await {
        Some(status) => axum::Json(state_of(&pages, &status)).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "the node doesn't answer\n").into_response(),
    }
}

fn state_of(pages: &Pages, status: &NodeStatus) -> Value {
    let readiness = pages.probe.readiness(Some(status));
    let table = pages.context.directory.table();
    let nodes = table.nodes.iter().map(|(id, node)| json!({ "id": id.0, "client": node.client }));
    json!({
        "v": 1,
        "node": status.node.0,
        "cluster": status.cluster.map(|id| format!("{id:032x}")),
        "version": env!("CARGO_PKG_VERSION"),
        "boot": status.boot,
        "uptime_ms": status.uptime_ms,
        "condition": status.condition,
        "ready": readiness.is_ready(),
        "reasons": readiness.reasons(),
        "memory_bytes": pages.context.memory_bytes(),
        "log_disk_bytes": status.log_disk_bytes,
        "state_limit_bytes": status.state_bytes_max,
        "shards": table.owners.len(),
        "groups": table.groups.len(),
        "config": table.config,
        "nodes": nodes.collect::<Vec<_>>(),
        "replicas": status.replicas.iter().map(replica_of).collect::<Vec<_>>(),
    })
}

fn replica_of(replica: &ReplicaStatus) -> Value {
    json!({
        "group": replica.group.0,
        "generation": replica.generation.0,
        "role": replica.role,
        "leader": replica.leader.map(|leader| leader.0),
        "promised": { "round": replica.promised.round, "node": replica.promised.node.0 },
        "chosen_end": replica.chosen_end.0,
        "applied_end": replica.applied_end.0,
        "compacted_end": replica.compacted_end.0,
        "durable_end": replica.durable_end.0,
        "log_bytes": replica.log_bytes,
        "state_bytes": replica.state_bytes,
        "log_time_ms": replica.log_time,
        "shards": replica.counts.shards,
        "voters": replica.voters.iter().map(|voter| voter.0).collect::<Vec<_>>(),
        "standbys": replica.membership.members.standbys.iter().map(|standby| standby.0).collect::<Vec<_>>(),
        "keys": replica.counts.keys,
        "sessions": replica.counts.sessions,
        "state_hash": format!("{:032x}", replica.state_hash),
        "catch_up": replica.catch_up.as_ref().map(catch_up_of),
        "not_gaining": replica.not_gaining,
        "slowdown": replica.slowdown.map(|it| json!({ "node": it.node, "bytes_per_s": it.bytes_per_s, "for_memory": it.for_memory })),
        "queued_requests": replica.queued_requests,
        "queue_wait_ms": replica.queue_wait_ms,
        "busy_writes": replica.refusals.recent,
    })
}

fn catch_up_of(catch_up: &v1::CatchUp) -> Value {
    let phase = match catch_up.phase() {
        v1::CatchUpPhase::Waiting => "waiting",
        v1::CatchUpPhase::Receiving => "receiving",
        v1::CatchUpPhase::Loading => "loading",
        v1::CatchUpPhase::Replaying | v1::CatchUpPhase::Done => "replaying",
    };
    let total_bytes = (catch_up.total_bytes > 0).then_some(catch_up.total_bytes);
    json!({ "phase": phase, "done_bytes": catch_up.done_bytes, "total_bytes": total_bytes })
}

/// Sends trace lines as they happen. An event `lost` tells how many lines are missing before the next one.
async fn events(State(pages): State<Arc<Pages>>) -> Response {
    let Ok(place) = pages.event_readers.clone().try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many readers\n").into_response();
    };
    let (sender, events) = mpsc::channel(EVENTS);
    pages.context.env.spawn(send_events(
        Tracing::new(pages.context.clone(), Wanted::default()),
        sender,
        place,
    ));
    Sse::new(ReceiverStream::new(events)).keep_alive(KeepAlive::default()).into_response()
}

async fn send_events(
    mut tracing: Tracing,
    events: mpsc::Sender<Result<Event, Infallible>>,
    _place: OwnedSemaphorePermit,
) {
    loop {
        let next = tokio::select! {
            biased;
            () = events.closed() => None,
            next = tracing.next() => next,
        };
        let Some(Traced { line, lost_before }) = next else { return };
        if lost_before > 0 {
            let lost = Event::default().event("lost").data(lost_before.to_string());
            if events.send(Ok(lost)).await.is_err() {
                return;
            }
        }
        if events.send(Ok(Event::default().data(line.to_string()))).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use daemon::config::Config;
    use daemon::ports::http::serve;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::fake::{FakeNode, line, run};

    fn with_port<T>(node: Arc<FakeNode>, test: impl AsyncFnOnce(std::net::SocketAddr) -> T) -> T {
        run(async {
            let parts = FakeNode::parts(&node, |_| {});
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let config = Config::example();
            let probe = ReadinessProbe::new(parts.context.clone(), &config);
            let hosts = AllowedHosts::of(&config, address.ip());
            let pages = router(parts.context.clone(), probe, parts.metrics(), hosts);
            let server = tokio::spawn(serve(listener, parts.ports, pages));
            let result = test(address).await;
            server.abort();
            result
        })
    }

    async fn fetch(address: std::net::SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[test]
    fn pages_answer() {
        with_port(Arc::new(FakeNode::default()), async |address| {
            assert!(fetch(address, "/livez").await.starts_with("HTTP/1.1 200"));
            assert!(fetch(address, "/readyz").await.starts_with("HTTP/1.1 200"));
            assert!(fetch(address, "/metrics").await.contains("synod_replica_chosen_end{group=\"1\"} 10"));
            let state = fetch(address, "/api/v1/state").await;
            let json: Value = serde_json::from_str(state.split_once("\r\n\r\n").unwrap().1).unwrap();
            assert_eq!((&json["v"], &json["replicas"][1]["group"]), (&json!(1), &json!(2)));
            assert!(fetch(address, "/").await.contains("a node of Synod"));
            assert!(fetch(address, "/nowhere").await.starts_with("HTTP/1.1 404"));
        });
    }

    #[test]
    fn the_state_shows_the_progress_of_a_catch_up() {
        let node = Arc::new(FakeNode::default());
        let phase = v1::CatchUpPhase::Receiving.into();
        *node.catch_up.lock() =
            Some(v1::CatchUp { phase, done_bytes: 3, total_bytes: 8, ..Default::default() });
        with_port(node, async |address| {
            let state = fetch(address, "/api/v1/state").await;
            let json: Value = serde_json::from_str(state.split_once("\r\n\r\n").unwrap().1).unwrap();
            let expected = json!({ "phase": "receiving", "done_bytes": 3, "total_bytes": 8 });
            assert_eq!(json["replicas"][0]["catch_up"], expected);
        });
    }

    #[test]
    fn events_are_refused_under_a_foreign_name() {
        with_port(Arc::new(FakeNode::default()), async |address| {
            let refusal = fetch(address, "/api/v1/events").await;
            assert!(refusal.starts_with("HTTP/1.1 403"), "{refusal}");
            assert!(refusal.contains("Host must be"), "{refusal}");
        });
    }

    #[test]
    fn an_unready_node_gives_a_reason_and_is_live() {
        let node = Arc::new(FakeNode::default());
        *node.leader.lock() = None;
        with_port(node, async |address| {
            let ready = fetch(address, "/readyz").await;
            assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
            assert!(ready.contains("group 1 has no leader"), "{ready}");
            assert!(fetch(address, "/livez").await.starts_with("HTTP/1.1 200"));
        });
    }

    #[test]
    fn a_probe_succeeds_before_the_first_start_is_complete() {
        let node = Arc::new(FakeNode::default());
        *node.health.lock() = (runtime::api::Health::FirstStart, runtime::api::FIRST_START);
        with_port(node, async |address| {
            let ready = fetch(address, "/readyz").await;
            assert!(ready.starts_with("HTTP/1.1 202"), "{ready}");
            assert!(ready.contains("first start"), "{ready}");
        });
    }

    #[test]
    fn events_are_sent_as_they_happen() {
        let node = Arc::new(FakeNode::default());
        with_port(node.clone(), async |address| {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
            let mut text = String::new();
            while !text.contains("data: g1 n1 hello") {
                node.trace.send(true, || line(1, "hello"));
                let mut buffer = [0; 1024];
                let read = stream.read(&mut buffer);
                if let Ok(bytes) = tokio::time::timeout(Duration::from_millis(50), read).await {
                    text.push_str(&String::from_utf8_lossy(&buffer[..bytes.unwrap()]));
                }
            }
            assert!(text.contains("text/event-stream"));
        });
    }

    #[test]
    fn garbage_ends_a_connection_and_nothing_else() {
        with_port(Arc::new(FakeNode::default()), async |address| {
            for garbage in
                [&b"\x00\xff\xfe\r\n\r\n"[..], b"GET", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &[0x41; 70_000]]
            {
                let mut stream = TcpStream::connect(address).await.unwrap();
                let _refused = stream.write_all(garbage).await;
                drop(stream);
            }
            assert!(fetch(address, "/livez").await.starts_with("HTTP/1.1 200"));
        });
    }
}
