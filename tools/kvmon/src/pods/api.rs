//! A client of the Kubernetes API, with the service account of the pod in which it runs.
//!
//! It makes only three kinds of requests. The `kube` crate would add the whole API to every build.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// Maximum duration of a request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct Api {
    pub(super) host: String,
    pub(super) port: u16,
    /// The directory with `token`, `ca.crt` and `namespace`. Kubernetes replaces them, so each request reads them.
    pub(super) account: PathBuf,
}

impl Api {
    pub(super) async fn stateful_set(&self, name: &str) -> Result<Value, BoxError> {
        let found =
            self.call(Method::GET, "apis/apps/v1", &format!("statefulsets/{name}"), Body::empty()).await?;
        found.ok_or_else(|| format!("there is no StatefulSet {name}").into())
    }

    pub(super) async fn pod(&self, name: &str) -> Result<Option<Value>, BoxError> {
        self.call(Method::GET, "api/v1", &format!("pods/{name}"), Body::empty()).await
    }

    /// Stops a pod if the disruption budget allows it. The `uid` protects a successor with the same name.
    pub(super) async fn evict(&self, name: &str, uid: &str) -> Result<(), BoxError> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": name },
            "deleteOptions": { "preconditions": { "uid": uid } },
        });
        let path = format!("pods/{name}/eviction");
        self.call(Method::POST, "api/v1", &path, eviction.to_string().into()).await.map(drop)
    }

    /// Returns `None` if the object doesn't exist.
    async fn call(
        &self,
        method: Method,
        group: &str,
        path: &str,
        body: Body,
    ) -> Result<Option<Value>, BoxError> {
        let namespace = self.read("namespace")?;
        let token = self.read("token")?;
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let request = Request::builder()
            .method(method)
            .uri(format!("/{group}/namespaces/{}/{path}", namespace.trim()))
            .header(header::HOST, format!("{host}:{}", self.port))
            .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(header::CONTENT_TYPE, "application/json")
            .body(body)?;
        let (status, answer) =
            timeout(TIMEOUT, self.send(request)).await.map_err(|_| "no answer in time")??;
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            _ if status.is_success() => Ok(Some(answer)),
            _ => Err(format!("{status}: {}", answer["message"].as_str().unwrap_or_default()).into()),
        }
    }

    async fn send(&self, request: Request<Body>) -> Result<(StatusCode, Value), BoxError> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.read("ca.crt")?.as_bytes()) {
            roots.add(certificate?)?;
        }
        #[allow(deprecated, reason = "ring is the only provider in this program")]
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let name = ServerName::try_from(self.host.clone())?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // The connection ends when the sender is dropped.
        let response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = to_bytes(Body::new(body), RESPONSE_BYTES_MAX).await?;
            let answer = serde_json::from_slice(&body);
            Ok((head.status, answer.map_err(|_| format!("{}: the answer isn't JSON", head.status))?))
        };
        tokio::join!(response, connection).0
    }

    fn read(&self, file: &str) -> Result<String, String> {
        let path = self.account.join(file);
        textfile::read(&path).map_err(|why| format!("{}: {}", path.display(), why.reason))
    }
}
