//! Serves the client port and the HTTP port, over TCP or on a simulated machine. The caller provides the services
//! and the pages; nothing here depends on the store.

pub mod access;
pub(crate) mod authority;
pub mod backlog;
pub mod call_queue;
pub mod client_port;
pub mod connections;
pub mod context;
pub mod hosts;
pub mod http;
pub(crate) mod listener;
pub mod middleware;
pub(crate) mod peer_port;
pub(crate) mod startup;
mod threads;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use runtime::env::{Listening, Platform};
use runtime::transport::http2_server;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;

use crate::config::Config;
use crate::lifecycle::Phase;
use crate::ports::client_port::{ClientPortService, Services};
use crate::ports::context::PortContext;
use crate::ports::listener::{PortListener, Protocol};
use crate::ports::middleware::GrpcService;
use crate::ports::threads::ClientThreads;

/// Flow control window of an HTTP/2 stream, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
/// Number of calls on a connection beside the endless streams. gRPC libraries hold back calls above the HTTP/2 limit
/// of streams without an error, so that limit has room for all endless streams of a node and for these calls. Unary
/// calls wait in a [`call_queue::CallQueue`].
const CONNECTION_CALLS: u32 = 1_024;
/// How long clients may take to read their last answers.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(400);

/// The reason why the address in a configuration key can't be bound.
#[derive(Debug, thiserror::Error)]
#[error("{key} {address}: {error}")]
pub struct PortError {
    /// The configuration key.
    pub key: &'static str,
    /// Its value.
    pub address: String,
    /// The reason.
    pub error: io::Error,
}

/// Ports that are bound, but not served yet.
pub(crate) struct Bound {
    pub(crate) client: (TcpListener, SocketAddr),
    /// This listener isn't part of the node's runtime yet, since another thread serves it while the node
    /// reads its state.
    pub(crate) http: (std::net::TcpListener, SocketAddr),
}

/// Ports that are served.
pub(crate) enum Ports {
    Tcp {
        /// The task that accepts the connections of clients.
        acceptor: AbortHandle,
        /// The task that serves these connections.
        grpc: JoinHandle<()>,
        /// The task that serves the HTTP port.
        http: AbortHandle,
        _threads: ClientThreads,
    },
    Simulated(Option<Listening>),
}

impl Bound {
    pub(crate) async fn new(config: &Config) -> Result<Bound, PortError> {
        let client = bind("listen.client", &config.listen.client).await?;
        let (http, address) = bind("listen.http", &config.listen.http).await?;
        let http =
            http.into_std().map_err(|error| listen_error("listen.http", &config.listen.http, error))?;
        Ok(Bound { client, http: (http, address) })
    }

    /// Serves the services of the client port, and the pages of the HTTP port. `threads` is `limits.threads`.
    pub(crate) fn serve(
        self,
        context: &Arc<PortContext>,
        mut services: Services<impl GrpcService>,
        pages: Router,
        threads: usize,
    ) -> Result<Ports, PortError> {
        let failed = |error| listen_error("listen.client", &self.client.1.to_string(), error);
        let threads = ClientThreads::start(threads).map_err(failed)?;
        let node = threads.handle().map(|_| Handle::current());
        // Sockets and tasks belong to the runtime in which they are created.
        let on_client_threads = threads.handle().map(Handle::enter);
        let listener = self.client.0.into_std().and_then(TcpListener::from_std).map_err(failed)?;
        let (connections, incoming) = tokio::sync::mpsc::channel(1);
        let client = PortListener::new(listener, Protocol::Grpc, context.clone());
        let server = http2_server(STREAM_WINDOW, services.streams_max + CONNECTION_CALLS);
        services.all = services.all.prepare();
        let front = ClientPortService { security: context.security.clone(), services, node };
        let acceptor = tokio::spawn(async move {
            // The limit of connections also limits the handshakes.
            let mut handshakes = JoinSet::new();
            loop {
                let connection = client.next().await;
                let connections = connections.clone();
                while handshakes.try_join_next().is_some() {}
                handshakes.spawn(async move {
                    if let Ok(opened) = connection.open().await {
                        let _stopping = connections.send(Ok::<_, io::Error>(opened)).await;
                    }
                });
            }
        });
        let closing = context.lifecycle.clone();
        let grpc = tokio::spawn(async move {
            let closed = async move { closing.reached(Phase::Closed).await };
            let served =
                server.serve_with_incoming_shutdown(front, ReceiverStream::new(incoming), closed).await;
            if let Err(error) = served {
                tracing::warn!(target: "server::ports", %error, "client port");
            }
        });
        drop(on_client_threads);
        let failed = |error| listen_error("listen.http", &self.http.1.to_string(), error);
        let listener = TcpListener::from_std(self.http.0).map_err(failed)?;
        let http = tokio::spawn(http::serve(listener, context.clone(), pages));
        Ok(Ports::Tcp {
            acceptor: acceptor.abort_handle(),
            grpc,
            http: http.abort_handle(),
            _threads: threads,
        })
    }
}

impl Ports {
    /// Serves the client port of a simulated machine, which has no HTTP port.
    pub(crate) fn simulated(
        machine: &dyn Platform,
        address: &str,
        services: Routes,
    ) -> Result<Ports, PortError> {
        let listening = machine.listen(address, services);
        let listening =
            listening.map_err(|reason| listen_error("listen.client", address, io::Error::other(reason)))?;
        Ok(Ports::Simulated(Some(listening)))
    }

    /// Stops accepting connections of clients.
    pub(crate) fn stop_accepting(&self) {
        match self {
            Ports::Tcp { acceptor, .. } => acceptor.abort(),
            Ports::Simulated(_) => {}
        }
    }

    /// Waits for clients to read their last answers.
    pub(crate) async fn flush(&mut self) {
        match self {
            Ports::Tcp { grpc, .. } => {
                if timeout(FLUSH_TIMEOUT, grpc).await.is_err() {
                    tracing::debug!(target: "server::ports", "some clients didn't take their last answers");
                }
            }
            Ports::Simulated(_) => tokio::time::sleep(FLUSH_TIMEOUT).await,
        }
    }

    /// Closes all connections.
    pub(crate) fn abort(&mut self) {
        match self {
            Ports::Tcp { acceptor, grpc, http, .. } => {
                acceptor.abort();
                grpc.abort();
                http.abort();
            }
            Ports::Simulated(listening) => *listening = None,
        }
    }
}

async fn bind(key: &'static str, address: &str) -> Result<(TcpListener, SocketAddr), PortError> {
    let fail = |error| listen_error(key, address, error);
    let listener = TcpListener::bind(address).await.map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;
    Ok((listener, bound))
}

pub(crate) fn listen_error(key: &'static str, address: &str, error: io::Error) -> PortError {
    PortError { key, address: address.to_string(), error }
}
