//! Serves HTTP/1 on the connections of the HTTP port.

use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::task::JoinSet;

use crate::ports::listener::PortListener;

/// How long a client may take to send the head of a request, and between two requests on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the port. Dropping the future closes all connections.
pub(crate) async fn serve(listener: PortListener, router: Router) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            connection = listener.next() => {
                let service = TowerToHyperService::new(router.clone());
                let mut http = hyper::server::conn::http1::Builder::new();
                http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
                let connection = http.serve_connection(TokioIo::new(connection), service);
                connections.spawn(async {
                    // Invalid requests and broken connections have no effect.
                    let _ended = connection.await;
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}
