//! Registers the HTTP port of a program with the local Consul agent, where Prometheus finds it.
//!
//! A program that stops stays registered. Otherwise its target would vanish, and the alerts about it would resolve.

use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// Time after which a registration is repeated, because an agent may have lost its state.
const REPEAT: Duration = Duration::from_secs(30);
/// Pause after a failed request, and the maximum duration of a request.
const RETRY: Duration = Duration::from_secs(5);
/// Interval at which the program is asked for its service.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of an error message from the agent, in bytes.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Maximum length of a name, as in the configuration of a node.
const NAME_BYTES_MAX: usize = 63;

/// Checks a name that becomes part of an id or of the metadata.
///
/// # Errors
/// The rule for names.
pub fn name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes and underscores"))
}

/// A Consul agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agent {
    /// Its plain HTTP port, `host:port`; empty if there is no agent.
    pub address: String,
    /// The file with an ACL token; empty if there is none. It is read for each request.
    pub token_file: PathBuf,
}

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Name of the service.
    pub name: &'static str,
    /// Id of the instance, of characters that a URL may contain.
    pub id: String,
    /// The host at which others reach the port; empty for the address of the agent.
    pub host: String,
    /// The HTTP port.
    pub port: u16,
    /// The metadata, which the scrape configuration turns into labels.
    pub meta: Vec<(&'static str, String)>,
    /// Whether the instance is gone for good, and should be deregistered.
    pub is_removed: bool,
}

/// The reason why a request to the agent failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The token file can't be used.
    #[error("{}: {reason}", path.display())]
    Token {
        /// The file.
        path: PathBuf,
        /// The problem.
        reason: String,
    },
    /// No response arrived.
    #[error("{0}")]
    Unreachable(String),
    /// The agent answered with an error.
    #[error("{0}: {1:?}")]
    Refused(StatusCode, String),
}

impl Agent {
    /// Reads the token, if there is a file.
    ///
    /// # Errors
    /// [`Error::Token`].
    pub fn token(&self) -> Result<Option<HeaderValue>, Error> {
        if self.token_file == Path::new("") {
            return Ok(None);
        }
        let wrong = |reason| Error::Token { path: self.token_file.clone(), reason };
        let text = textfile::read(&self.token_file).map_err(|why| wrong(why.reason))?;
        let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
        let token = line
            .filter(|line| line.bytes().all(|byte| byte.is_ascii_graphic()))
            .and_then(|line| line.parse().ok());
        token.map(Some).ok_or_else(|| wrong("expected a line with only the token".to_owned()))
    }

    /// Keeps the agent up to date with `service`, until the future is dropped. Each failure is logged once.
    pub async fn keep_registered(self, service: impl Fn() -> Service) {
        let mut last: Option<(Service, Result<(), String>)> = None;
        let mut due = Instant::now();
        loop {
            let service = service();
            if Instant::now() >= due || last.as_ref().is_some_and(|(sent, _)| *sent != service) {
                let result = self.update(&service).await.map_err(|error| error.to_string());
                due = Instant::now() + if result.is_ok() { REPEAT } else { RETRY };
                let current = (service, result);
                if last.as_ref() != Some(&current) {
                    self.log(&current.0, &current.1);
                }
                last = Some(current);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn log(&self, service: &Service, result: &Result<(), String>) {
        let agent = &self.address;
        let id = &service.id;
        match result {
            Ok(()) if service.is_removed => tracing::info!(%agent, %id, "deregistered from Consul"),
            Ok(()) => tracing::info!(%agent, %id, "registered with Consul"),
            Err(error) => tracing::warn!(%agent, %id, %error, "failed to update Consul; retrying"),
        }
    }

    async fn update(&self, service: &Service) -> Result<(), Error> {
        if !service.is_removed {
            return self.put("register", service.definition().to_string()).await;
        }
        match self.put(&format!("deregister/{}", service.id), String::new()).await {
            Err(Error::Refused(StatusCode::NOT_FOUND, _)) => Ok(()),
            result => result,
        }
    }

    async fn put(&self, action: &str, body: String) -> Result<(), Error> {
        let mut request = Request::put(format!("/v1/agent/service/{action}"))
            .header(header::HOST, &self.address)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = self.token()? {
            request = request.header("x-consul-token", token);
        }
        let exchange = async {
            let request = request.body(Body::from(body))?;
            let stream = TokioIo::new(TcpStream::connect(&self.address).await?);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            // The connection ends when the sender is dropped.
            let response = async move {
                let (head, body) = sender.send_request(request).await?.into_parts();
                let message = to_bytes(Body::new(body), MESSAGE_BYTES_MAX).await.unwrap_or_default();
                Ok::<_, axum::BoxError>((head.status, String::from_utf8_lossy(&message).into_owned()))
            };
            tokio::join!(response, connection).0
        };
        match timeout(RETRY, exchange).await.unwrap_or_else(|_| Err("no answer in time".into())) {
            Ok((status, _)) if status.is_success() => Ok(()),
            Ok((status, message)) => Err(Error::Refused(status, message)),
            Err(error) => Err(Error::Unreachable(error.to_string())),
        }
    }
}

impl Service {
    fn definition(&self) -> Value {
        let host = match self.host.as_str() {
            "" => "localhost".to_owned(),
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        json!({
            "ID": self.id,
            "Name": self.name,
            "Address": self.host,
            "Port": self.port,
            "Meta": self.meta.iter().cloned().collect::<Value>(),
            "Check": { "HTTP": format!("http://{host}:{}/readyz", self.port), "Interval": "10s", "Timeout": "5s" },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_reaches_every_kind_of_host() {
        for (host, url) in [
            ("n1", "http://n1:7/readyz"),
            ("::1", "http://[::1]:7/readyz"),
            ("", "http://localhost:7/readyz"),
        ] {
            let service = Service {
                name: "a",
                id: "b".into(),
                host: host.into(),
                port: 7,
                meta: Vec::new(),
                is_removed: false,
            };
            assert_eq!(service.definition()["Check"]["HTTP"], url);
        }
    }

    #[test]
    fn token_files_are_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        let agent = Agent { token_file: directory.path().join("token"), ..Agent::default() };
        let read = |bytes: &[u8]| {
            std::fs::write(&agent.token_file, bytes).unwrap();
            agent.token()
        };
        for bytes in [&b"ab"[..], b"\xef\xbb\xbf# synod\r\n ab \r\n", b"\xff\xfea\0b\0\r\0\n\0"] {
            assert_eq!(read(bytes).unwrap().unwrap(), "ab");
        }
        for bytes in [&b"\n"[..], b"SecretID: ab"] {
            assert!(read(bytes).unwrap_err().to_string().ends_with("expected a line with only the token"));
        }
    }
}
