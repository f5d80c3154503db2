//! TLS between Redis clients and the gateway.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use cmdline::failure::Failure;
use cmdline::files;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(crate) fn load(cert: &Path, key: &Path) -> Result<TlsAcceptor, Failure> {
    let read = |path, what| textfile::read_pem(path, what).map_err(|why| files::refusal(&why, path));
    let config = configure(&read(cert, "CERTIFICATE")?, &read(key, "PRIVATE KEY")?);
    let place = format!("{} and {}", files::shown(cert), files::shown(key));
    Ok(Arc::new(config.map_err(|error| Failure::usage(error.to_string()).at(place))?).into())
}

#[allow(deprecated, reason = "ring is the only provider in this program")]
fn configure(cert: &[u8], key: &[u8]) -> Result<ServerConfig, Box<dyn Error>> {
    let chain = CertificateDer::pem_slice_iter(cert).collect::<Result<_, _>>()?;
    Ok(ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key)?)?)
}
