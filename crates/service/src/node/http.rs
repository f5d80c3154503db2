//! The routes of the HTTP port: calls as JSON, the status, probes and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, FromRequest as _, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use daemon::host::ClusterView as _;
use daemon::metrics;
use daemon::ports::access::{Audience, PageAccess, Rule, admit_page, caller_of, link_of};
use daemon::ports::hosts::{AllowedHosts, admit_host};
use monitoring::page::{Counter, Gauge, label};
use serde_json::json;
use tokio::time::timeout;
use wire::service::Kind;

use crate::app::{JSON_BYTES_MAX, JsonResult};
use crate::error::{Error, ErrorKind, Outcome};
use crate::node::router::Router;

/// Timeout for receiving the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The page for people who open the address in a browser.
const INDEX: &str = "\
POST /api/v1/execute  executes the command in the body (JSON)
POST /api/v1/query    answers the query in the body (JSON)
GET  /api/v1/status   the nodes, as JSON
GET  /livez           whether the process lives
GET  /readyz          whether it can serve, and why not
GET  /metrics         for Prometheus
";

type Node = State<Arc<Router>>;

pub(super) fn pages(router: Arc<Router>, hosts: AllowedHosts) -> axum::Router {
    let access = PageAccess { security: router.cluster.ports.security.clone(), rule };
    axum::Router::new()
        .route(
            "/api/v1/execute",
            post(|node: Node, request| async move { respond(call(&node, Kind::Command, request).await) }),
        )
        .route(
            "/api/v1/query",
            post(|node: Node, request| async move { respond(call(&node, Kind::Query, request).await) }),
        )
        .route_layer(DefaultBodyLimit::max(JSON_BYTES_MAX))
        .route_layer(from_fn_with_state(hosts, admit_host))
        .route(
            "/api/v1/status",
            get(|node: Node| async move { respond(Ok(versioned(node.cluster.status().await).into())) }),
        )
        .route("/", get(async || INDEX))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(|node: Node| async move { node.cluster.check_readiness().await }))
        .route("/metrics", get(metrics_page))
        .route_layer(from_fn_with_state(access, admit_page))
        .fallback(async || (StatusCode::NOT_FOUND, INDEX))
        .with_state(router)
}

fn rule(path: &str) -> Rule {
    let audience = match path {
        "/" | "/livez" | "/readyz" => Audience::Public,
        "/api/v1/execute" | "/api/v1/query" => Audience::Users,
        _ => Audience::Monitors,
    };
    Rule { audience, is_endless: false }
}

async fn call(router: &Router, kind: Kind, request: Request) -> JsonResult {
    // Any web page may send a POST to a local port, but the browser then names the page.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Error::new(
            ErrorKind::NotAllowed,
            "web pages may not call this port (the request has an Origin header)",
        ));
    }
    let checked = router.cluster.ports.security.admit_to_data(link_of(&request), request.uri().path());
    checked.map_err(|reason| Error::new(ErrorKind::NotAuthenticated, reason))?;
    let caller = caller_of(request.extensions()).cloned();
    let key = request.headers().get("idempotency-key").map(|key| key.as_bytes().to_vec()).unwrap_or_default();
    let body = match timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await {
        Ok(Ok(body)) => body,
        Ok(Err(refusal)) if refusal.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            return Err(Error::new(ErrorKind::TooLarge, "the body exceeds the limit of 8 MiB"));
        }
        Ok(Err(_)) | Err(_) => return Err(Error::new(ErrorKind::Invalid, "the body is incomplete")),
    };
    if let Some(caller) = &caller {
        caller.check_current().map_err(|denied| Error::new(ErrorKind::NotAllowed, denied.to_string()))?;
    }
    // The body may come from a file with a byte order mark.
    let json = textfile::text(body.into())
        .map_err(|reason| Error::new(ErrorKind::Invalid, format!("the body: {reason}")))?;
    let json = Some(json.trim()).filter(|json| !json.is_empty()).unwrap_or("null");
    router.serve(caller.as_ref(), kind, json.to_owned().into(), &key).await
}

fn respond(result: JsonResult) -> Response {
    let (code, json) = match result {
        Ok(json) => (StatusCode::OK, json),
        Err(error) => (status_of(&error), versioned(json!({ "error": error })).into()),
    };
    (code, [(header::CONTENT_TYPE, "application/json")], [&json[..], b"\n"].concat()).into_response()
}

fn status_of(error: &Error) -> StatusCode {
    match error.kind {
        _ if error.outcome == Outcome::Unknown => StatusCode::GATEWAY_TIMEOUT,
        _ if error.outcome == Outcome::Executed => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorKind::Unavailable | ErrorKind::Busy | ErrorKind::SessionExpired => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        ErrorKind::Full => StatusCode::INSUFFICIENT_STORAGE,
        ErrorKind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::Precondition => StatusCode::CONFLICT,
        ErrorKind::NotAuthenticated => StatusCode::UNAUTHORIZED,
        ErrorKind::NotAllowed => StatusCode::FORBIDDEN,
        ErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn metrics_page(State(router): Node, headers: HeaderMap) -> Response {
    let status = router.cluster.runtime_status().await;
    let registry = metrics::registry(move |page| {
        let cluster = &router.cluster;
        let status = status.as_ref();
        metrics::write(
            page,
            cluster.replica.handle.counters(),
            &cluster.ports,
            status,
            cluster.readiness(status).is_ready(),
        )?;
        let calls = [("execute", &router.commands), ("query", &router.queries)];
        let times = calls.map(|(op, stats)| (vec![label("op", op)], metrics::histogram(&stats.times)));
        page.family("call_seconds", "Time until a successful call had its answer", times)?;
        let errors =
            calls.map(|(op, stats)| (vec![label("op", op)], Counter(stats.errors.load(Ordering::Relaxed))));
        page.family("call_errors", "Calls that failed, including those that the client retried", errors)?;
        page.metric(
            "service_version",
            "The active version of the service",
            Gauge(u64::from(cluster.roster().version)),
        )?;
        let sessions =
            status.and_then(|status| status.replicas.first()).map_or(0, |replica| replica.counts.sessions);
        page.metric("service_sessions", "Stored sessions and idempotency keys", Gauge(sessions))?;
        let is_unreadable = cluster.known.lock().unreadable.is_some();
        let help = "Whether the state can't be read back, so that no checkpoint is written";
        page.metric("service_unreadable", help, Gauge(u64::from(is_unreadable)))?;
        let help = "Periods in which the replies of this replica differed from the leader's";
        page.metric("service_mismatches", help, Counter(cluster.known.lock().mismatches))
    });
    monitoring::page::respond(&registry, &headers)
}

/// Returns the text of a JSON object that has fields, with `"v":1` as the first one, as on the command line.
fn versioned(object: impl serde::Serialize) -> String {
    json!(object).to_string().replacen('{', "{\"v\":1,", 1)
}
