//! The routes: `POST /lab/answer` goes to the engine, and `GET` returns the files of the site.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use site::Site;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::engine::Engine;
use crate::guard;
use crate::script::Script;

/// Maximum number of connections. It also bounds the requests that wait for the engine.
const CONNECTIONS_MAX: usize = 64;
/// Maximum time for the head of a request, and for its body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A page may load only the server's own files.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// A picture contains its styles, and may load nothing.
const PICTURE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";
const SVG: &str = "image/svg+xml";
const TEXT: &str = "text/plain; charset=utf-8";

type Response = hyper::Response<Full<Bytes>>;

/// Everything that the routes need.
pub(crate) struct Server {
    pub(crate) site: Site,
    pub(crate) engine: Engine,
    pub(crate) script: Option<Script>,
    pub(crate) attached: Option<Attached>,
}

/// The engine that runs a learner's program, and the key that its requests need.
pub(crate) struct Attached {
    pub(crate) engine: Engine,
    pub(crate) key: String,
}

impl Server {
    /// Serves until the process ends.
    pub(crate) async fn serve(self, listener: std::net::TcpListener) -> anyhow::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let server = Arc::new(self);
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = Arc::clone(&connections).acquire_owned().await?;
            let Ok((stream, _)) = listener.accept().await else {
                // Too many files are open. Some may be closed soon.
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                let service =
                    service_fn(|request| async { Ok::<_, Infallible>(server.route(request).await) });
                let mut http = http1::Builder::new();
                http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
                // Invalid requests and broken connections have no effect.
                let _ = http.serve_connection(TokioIo::new(stream), service).await;
                drop(permit);
            });
        }
    }

    async fn route(&self, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        if let Err((status, text)) = guard::check(&head) {
            return respond(status, TEXT, text);
        }
        match (head.method, head.uri.path()) {
            (Method::POST, "/lab/answer") => self.answer(head.headers.get("lab-key"), body).await,
            (Method::GET | Method::HEAD, "/lab") => redirect("/lab/"),
            // The page of the exercises needs WebAssembly.
            (Method::GET | Method::HEAD, "/exercises/" | "/exercises/index.html") => {
                redirect("/guide/exercises/index.html")
            }
            (Method::GET | Method::HEAD, path) => self.file(path),
            _ => respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, "This address doesn't take this method."),
        }
    }

    async fn answer(&self, key: Option<&HeaderValue>, body: Incoming) -> Response {
        let engine = match (key, &self.attached) {
            (None, _) => &self.engine,
            (Some(key), Some(attached)) if guard::is_key(key.as_bytes(), &attached.key) => &attached.engine,
            (Some(_), _) => {
                let text = "This page's key isn't valid any more. Open the address that `cargo lab` printed.";
                return respond(StatusCode::FORBIDDEN, TEXT, text);
            }
        };
        let too_large = || {
            let text = format!("A request may have at most {} KiB.", lab::REQUEST_BYTES_MAX >> 10);
            respond(StatusCode::PAYLOAD_TOO_LARGE, TEXT, text)
        };
        if body.size_hint().lower() > lab::REQUEST_BYTES_MAX as u64 {
            return too_large();
        }
        let request = match timeout(READ_TIMEOUT, Limited::new(body, lab::REQUEST_BYTES_MAX).collect()).await
        {
            Ok(Ok(request)) => request.to_bytes(),
            // The only other cause is a broken request, whose sender reads no response.
            Ok(Err(_)) => return too_large(),
            Err(_) => {
                return respond(StatusCode::REQUEST_TIMEOUT, TEXT, "The request didn't arrive in time.");
            }
        };
        match engine.answer(&request).await {
            Ok(response) => respond(StatusCode::OK, "application/json", response),
            Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error:#}")),
        }
    }

    fn file(&self, path: &str) -> Response {
        if let Some(script) =
            self.script.as_ref().filter(|script| guard::is_key(path.as_bytes(), &script.path))
        {
            return respond(StatusCode::OK, HTML, script.html.clone());
        }
        let index = if path.ends_with('/') { "index.html" } else { "" };
        let address = format!("{}{index}", path.trim_start_matches('/'));
        match self.site.read(&address) {
            Ok(bytes) => respond(StatusCode::OK, content_type(&address), bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                respond(StatusCode::NOT_FOUND, TEXT, "There is no such page.")
            }
            Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string()),
        }
    }
}

fn content_type(address: &str) -> &'static str {
    match address.rsplit('.').next() {
        Some("html") => HTML,
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => SVG,
        Some("png") => "image/png",
        _ => TEXT,
    }
}

fn redirect(path: &'static str) -> Response {
    let mut response = respond(StatusCode::SEE_OTHER, TEXT, "");
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(path));
    response
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let policy = if content_type == SVG { PICTURE_POLICY } else { PAGE_POLICY };
    hyper::Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .header(header::CONTENT_SECURITY_POLICY, policy)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header(header::CACHE_CONTROL, "no-store")
        .header("cross-origin-resource-policy", "same-origin")
        .body(Full::new(body.into()))
        .expect("the headers are valid")
}
