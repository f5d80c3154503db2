//! Serves the HTTP port while a node reads its state. Reading occupies the node's thread, for seconds if the
//! state is large. So another thread answers requests: `/livez` reports that the process is alive, and all
//! other pages report that the node isn't ready.

use std::future::IntoFuture as _;
use std::io;
use std::net::TcpListener;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The answer of `/readyz` while the node reads its state.
const REASON: &str = "the node reads its log and its state\n";
/// How long the last responses may take once the node is ready.
const LAST_RESPONSE: Duration = Duration::from_millis(100);

/// Serves the port until this is dropped.
pub(crate) struct Startup {
    _ends_when_dropped: oneshot::Sender<()>,
}

impl Startup {
    /// Serves a port that the node will serve later.
    ///
    /// # Errors
    /// If the system refuses another thread or file descriptor.
    pub(crate) fn serve(port: &TcpListener) -> io::Result<Startup> {
        let port = port.try_clone()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (sender, ended) = oneshot::channel::<()>();
        std::thread::Builder::new().name("startup".to_string()).spawn(move || {
            let served = runtime.block_on(serve(port, ended));
            if let Err(error) = served {
                tracing::warn!(
                    target: "server::ports::startup",
                    %error, "the HTTP port won't answer until the node has started"
                );
            }
        })?;
        Ok(Startup { _ends_when_dropped: sender })
    }
}

async fn serve(port: TcpListener, mut ended: oneshot::Receiver<()>) -> io::Result<()> {
    let port = tokio::net::TcpListener::from_std(port)?;
    let router = Router::new()
        .route("/livez", get(async || "ok\n"))
        .fallback(async || (StatusCode::SERVICE_UNAVAILABLE, REASON));
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async {
        let _dropped = stopped.await;
    };
    let serving = tokio::spawn(axum::serve(port, router).with_graceful_shutdown(stopped).into_future());
    let _dropped = (&mut ended).await;
    drop(stop);
    // A client that doesn't finish its request must not hold up the node.
    let _late = timeout(LAST_RESPONSE, serving).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;

    use super::*;

    fn fetch(port: &TcpListener, path: &str) -> String {
        let mut stream = TcpStream::connect(port.local_addr().unwrap()).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    #[test]
    fn probes_are_answered_while_the_nodes_thread_is_busy() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap();
        port.set_nonblocking(true).unwrap();
        let startup = Startup::serve(&port).unwrap();
        // This thread doesn't serve the port.
        assert!(fetch(&port, "/livez").starts_with("HTTP/1.1 200"));
        let ready = fetch(&port, "/readyz");
        assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
        assert!(ready.ends_with(REASON), "{ready}");
        assert!(fetch(&port, "/metrics").starts_with("HTTP/1.1 503"));

        // A silent client doesn't hold up the node.
        let _silent = TcpStream::connect(port.local_addr().unwrap()).unwrap();
        drop(startup);
        let began = std::time::Instant::now();
        loop {
            let _next = TcpStream::connect(port.local_addr().unwrap()).unwrap();
            std::thread::sleep(Duration::from_millis(5));
            if port.accept().is_ok() {
                break;
            }
            assert!(began.elapsed() < Duration::from_secs(20), "the port isn't given back");
        }
    }
}
