//! Serves HTTP/1 on the connections of the HTTP port.

use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tower::Layer as _;

use crate::ports::context::PortContext;
use crate::ports::listener::{LimitedConnection, PortListener, Protocol};

/// How long a client may take to send the head of a request, and between two requests on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the port. Dropping the future closes all connections.
pub async fn serve(listener: TcpListener, context: Arc<PortContext>, router: Router) {
    let listener = PortListener::new(listener, Protocol::Http, context);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            connection = listener.next() => {
                connections.spawn(answer(connection, router.clone()));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn answer(connection: LimitedConnection, router: Router) {
    let Ok(opened) = connection.open().await else { return };
    let service = TowerToHyperService::new(Extension(opened.1.clone()).layer(router));
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    // Invalid requests and broken connections have no effect.
    let _ended = http.serve_connection(TokioIo::new(opened), service).await;
}
