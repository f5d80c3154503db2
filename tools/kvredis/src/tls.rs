//! TLS between Redis clients and the gateway. A renewed certificate replaces the old one for new connections.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cmdline::failure::Failure;
use cmdline::files;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Time between two checks of the files. A change counts when two checks agree, since a file may be half-written.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The certificate that the gateway serves.
pub(crate) struct Certificate {
    paths: Paths,
    /// The contents at the last attempt to load it, even if they were invalid.
    tried: Result<Pems, String>,
    acceptor: watch::Sender<TlsAcceptor>,
}

#[derive(Clone)]
struct Paths {
    cert: PathBuf,
    key: PathBuf,
}

#[derive(Clone, PartialEq, Eq)]
struct Pems {
    cert: Vec<u8>,
    key: Vec<u8>,
}

impl Certificate {
    pub(crate) fn load(cert: PathBuf, key: PathBuf) -> Result<Certificate, Failure> {
        let paths = Paths { cert, key };
        let pems = paths.read()?;
        let acceptor = watch::Sender::new(paths.accept_with(&pems)?);
        Ok(Certificate { paths, tried: Ok(pems), acceptor })
    }

    /// Always has the acceptor with the newest valid certificate.
    pub(crate) fn acceptor(&self) -> watch::Receiver<TlsAcceptor> {
        self.acceptor.subscribe()
    }

    /// Reloads the files when they have changed, and at once after a signal. Runs until it is dropped.
    pub(crate) async fn renew(mut self, mut hangup: Signal) {
        let mut previous = self.tried.clone();
        loop {
            let is_signalled = timeout(POLL_INTERVAL, hangup.recv()).await.is_ok();
            let paths = self.paths.clone();
            let Ok(Some(found)) = spawn_blocking(move || paths.read_again()).await else { continue };
            if is_signalled || (found == previous && found != self.tried) {
                self.replace(found.clone());
            }
            previous = found;
        }
    }

    fn replace(&mut self, found: Result<Pems, String>) {
        let accept = |pems| self.paths.accept_with(&pems).map_err(|failure| failure.message().to_string());
        match found.clone().and_then(accept) {
            Ok(acceptor) => {
                self.acceptor.send_replace(acceptor);
                tracing::info!("reloaded the certificate {}", files::shown(&self.paths.cert));
            }
            Err(reason) => tracing::warn!("keeping the old certificate: {reason}"),
        }
        self.tried = found;
    }
}

impl Paths {
    fn read(&self) -> Result<Pems, Failure> {
        let read =
            |path, what| textfile::read_pem(path, what).map_err(|why| files::credentials_refusal(&why, path));
        Ok(Pems { cert: read(&self.cert, "CERTIFICATE")?, key: read(&self.key, "PRIVATE KEY")? })
    }

    /// Returns `None` for a pipe, which can be read only once.
    fn read_again(&self) -> Option<Result<Pems, String>> {
        let is_pipe = [&self.cert, &self.key].iter().any(|path| path.exists() && !path.is_file());
        (!is_pipe).then(|| self.read().map_err(|failure| failure.message().to_string()))
    }

    fn accept_with(&self, pems: &Pems) -> Result<TlsAcceptor, Failure> {
        let place = format!("{} and {}", files::shown(&self.cert), files::shown(&self.key));
        let config =
            configure(&pems.cert, &pems.key).map_err(|error| Failure::usage(error.to_string()).at(place))?;
        Ok(Arc::new(config).into())
    }
}

#[allow(deprecated, reason = "ring is the only provider in this program")]
fn configure(cert: &[u8], key: &[u8]) -> Result<ServerConfig, Box<dyn Error>> {
    let chain = CertificateDer::pem_slice_iter(cert).collect::<Result<_, _>>()?;
    Ok(ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key)?)?)
}
