//! Decides which servers a copy trusts.
//!
//! A certificate needs an authority and the server's name, unless the user's file has this very certificate. Its dates
//! and the signature of the handshake are always checked.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use cmdline::failure::{Exit, Failure};
use cmdline::files;
use cmdline::settings::Flags;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    self, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore,
    SignatureScheme, StreamOwned,
};

use super::Side;

/// The settings for one server.
#[derive(Clone)]
pub(super) struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Tls {
    /// Without `cacert`, it trusts the authorities of the system.
    pub(super) fn new(name: &str, cacert: Option<&Path>, flags: &Flags) -> Result<Tls, Failure> {
        let invalid = |_| Failure::usage(format!("{name:?} is neither a DNS name nor an IP address"));
        let name = ServerName::try_from(name.to_owned()).map_err(invalid)?;
        #[allow(deprecated, reason = "the alternative to ring needs a long build of C code")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let pinned = cacert.map(read_certificates).transpose()?.unwrap_or_default();
        let roots = match cacert {
            Some(path) => roots_of_file(&pinned, path)?,
            None => roots_of_system()?,
        };
        let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let usual = usual.build().expect("there is at least one root");
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("ring supports the default versions").dangerous();
        let builder = builder.with_custom_certificate_verifier(Arc::new(Verifier { usual, pinned }));
        let config = match (&flags.cert, &flags.key) {
            (Some(cert), Some(key)) => builder
                .with_client_auth_cert(read_certificates(cert)?, read_key(key)?)
                .map_err(|error| Failure::usage(format!("--cert and --key are unusable: {error}")))?,
            (None, None) => builder.with_no_client_auth(),
            _ => return Err(Failure::usage("a client certificate needs both --cert and --key")),
        };
        Ok(Tls { config: Arc::new(config), name })
    }

    /// Completes the handshake.
    pub(super) fn connect(
        &self,
        mut stream: TcpStream,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let mut session =
            ClientConnection::new(self.config.clone(), self.name.clone()).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(session, stream))
    }
}

/// Returns the reason and the next step, if the handshake has failed because of the server's certificate.
pub(super) fn explain(error: &io::Error, side: Side) -> Option<(String, String)> {
    let rustls::Error::InvalidCertificate(problem) = error.get_ref()?.downcast_ref()? else { return None };
    let flag = side.name().to_lowercase();
    if is_about_dates(problem) {
        return Some((
            problem.to_string(),
            "renew the certificate, or correct this machine's clock".to_owned(),
        ));
    }
    if matches!(problem, CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. })
    {
        let hint = format!(
            "give one of its names with --{flag}-server-name, or the server's own certificate with --{flag}-cacert"
        );
        return Some((problem.to_string(), hint));
    }
    let hint = format!("--{flag}-cacert needs its authority or the certificate itself, in X.509 version 3");
    Some(("its certificate isn't trusted".to_owned(), hint))
}

#[derive(Debug)]
struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    /// The certificates in the user's file.
    pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let is_pinned = self.pinned.iter().any(|pinned| pinned[..] == certificate[..]);
        // The library checks a certificate's dates before its issuer, its purpose and its names.
        match self.usual.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            Err(rustls::Error::InvalidCertificate(problem)) if is_pinned && !is_about_dates(&problem) => {
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

fn is_about_dates(problem: &CertificateError) -> bool {
    matches!(
        problem,
        CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }
    )
}

fn roots_of_file(certificates: &[CertificateDer<'static>], path: &Path) -> Result<RootCertStore, Failure> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(|_| damaged(path))?;
    }
    if roots.is_empty() { Err(damaged(path)) } else { Ok(roots) }
}

fn roots_of_system() -> Result<RootCertStore, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        let failure =
            Failure::new(Exit::Unavailable, "UNAVAILABLE", "this system has no list of authorities");
        return Err(failure.hint("name the server's authority with --cacert"));
    }
    Ok(roots)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let pem = read_pem(path, "CERTIFICATE")?;
    CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(|_| damaged(path))
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, Failure> {
    PrivateKeyDer::from_pem_slice(&read_pem(path, "PRIVATE KEY")?).map_err(|_| damaged(path))
}

fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, Failure> {
    textfile::read_pem(path, what).map_err(|why| files::refusal(&why, path))
}

fn damaged(path: &Path) -> Failure {
    Failure::usage("is damaged").at(files::shown(path))
}
