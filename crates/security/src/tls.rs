//! Builds the TLS configurations of a node's ports, and verifies certificates outside of a handshake.
//!
//! Sessions aren't resumed. A resumed handshake doesn't verify the certificate, so it would outlast withdrawn trust.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore, ServerConfig};

use crate::certificate::Certificates;
use crate::identity;
use crate::refusal::{self, explain};
use crate::settings::{Invalid, Mode, Port, Sources, invalid_file};

const BAD_KEY: &str =
    "the private key is damaged, or isn't RSA with 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519";
const OTHER_KEY: &str =
    "can't be used with its key: tls.key doesn't belong to the first certificate in the file";
const HAS_VERSIONS: &str = "the provider supports the default versions of TLS";
const HAS_ROOTS: &str = "there is an authority, and no revocation list";

/// TLS of a node that has a certificate.
pub(crate) struct Tls {
    /// The certificates of each file, by its configuration key. The node's own chain comes first.
    pub(crate) files: Vec<(&'static str, Certificates)>,
    /// The reason why clients refuse the node's certificate, apart from its dates and names.
    pub(crate) client_refusal: Option<String>,
    client: Acceptor,
    http: Acceptor,
    /// Both sides of connections between nodes; `None` while they are off.
    pub(crate) peers: Option<(Acceptor, Dialer)>,
}

/// The server side of a port.
pub(crate) struct Acceptor {
    pub(crate) config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// The client side of connections to other nodes.
pub(crate) struct Dialer {
    pub(crate) config: Arc<ClientConfig>,
    verifier: Arc<WebPkiServerVerifier>,
    cluster: String,
}

impl Tls {
    pub(crate) fn new(sources: &Sources, now_s: u64) -> Result<Option<Tls>, Invalid> {
        let (Some(cert), Some(key)) = (&sources.cert, &sources.key) else { return Ok(None) };
        let settings = &sources.settings;
        let paths = &sources.settings.tls;
        let bad_cert = |reason: String| invalid_file("tls.cert", &paths.cert, reason);
        let chain = Certificates::parse(cert).map_err(bad_cert)?;
        let key = PrivateKeyDer::from_pem_slice(key).ok();
        let key = key.and_then(|key| provider().key_provider.load_private_key(key).ok());
        let own = CertifiedKey::new(
            chain.0.clone(),
            key.ok_or_else(|| invalid_file("tls.key", &paths.key, BAD_KEY))?,
        );
        own.keys_match().map_err(|error| match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => bad_cert(OTHER_KEY.to_owned()),
            error => bad_cert(explain(&error)),
        })?;
        let own = Arc::new(SingleCertAndKey::from(own));
        // The dates have a check of their own.
        let valid_s = chain.validity().map_or(now_s, |it| now_s.max(it.not_before_s).min(it.not_after_s));

        let mut files = vec![("tls.cert", chain)];
        let mut roots = |key, path: &Path, pem: &Option<Vec<u8>>| {
            let Some(pem) = pem else { return Ok(None) };
            let (certificates, roots) = authorities(pem).map_err(|reason| invalid_file(key, path, reason))?;
            files.push((key, certificates));
            Ok::<_, Invalid>(Some(roots))
        };
        let of_nodes = roots("tls.ca", &paths.ca, &sources.ca)?;
        let of_clients = roots("tls.client_ca", &paths.client_ca, &sources.client_ca)?;
        // Without an access file, `tls.client_ca` makes a certificate a condition for connecting. Otherwise it is one way
        // to name a user. Clients show it even before there is such a file, so that they needn't reconnect then.
        let is_mandatory = of_clients.is_some() && sources.access.is_none();
        let of_users = of_clients.or(of_nodes.clone());
        let client = verifier(of_users.clone(), is_mandatory);
        let http = verifier(of_users, false);
        let peers = of_nodes.filter(|_| paths.mode(Port::Peer) != Mode::Off).map(|roots| {
            let acceptor = Acceptor::new(&own, verifier(Some(roots.clone()), true), &["h2"]);
            (acceptor, Dialer::new(&own, roots, &settings.cluster_name))
        });
        let client = Acceptor::new(&own, client, &["h2"]);
        let serves_clients = [Port::Client, Port::Http].iter().any(|port| paths.mode(*port) != Mode::Off);
        let trusted = files.iter().find(|(key, _)| *key == "tls.ca").map(|(_, certificates)| certificates);
        let client_refusal =
            refusal::by_clients(&files[0].1, trusted, time(valid_s)).filter(|_| serves_clients);
        let tls = Tls { files, client_refusal, client, http: Acceptor::new(&own, http, &[]), peers };
        tls.check_own(settings.node, valid_s).map_err(bad_cert)?;
        Ok(Some(tls))
    }

    pub(crate) fn chain(&self) -> &Certificates {
        &self.files[0].1
    }

    pub(crate) fn acceptor(&self, port: Port) -> Option<&Acceptor> {
        match port {
            Port::Peer => self.peers.as_ref().map(|(acceptor, _)| acceptor),
            Port::Client => Some(&self.client),
            Port::Http => Some(&self.http),
        }
    }

    /// Checks that nodes with the same authorities accept this one.
    fn check_own(&self, node: u32, time_s: u64) -> Result<(), String> {
        let Some((acceptor, dialer)) = &self.peers else { return Ok(()) };
        let chain = self.chain();
        let verified = dialer.verify(chain, node, time_s).and_then(|()| acceptor.verify(chain, time_s));
        verified.map_err(|reason| format!("nodes that trust tls.ca would refuse it: {reason}"))
    }
}

impl Acceptor {
    fn new(
        own: &Arc<SingleCertAndKey>,
        verifier: Arc<dyn ClientCertVerifier>,
        protocols: &[&str],
    ) -> Acceptor {
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect(HAS_VERSIONS).with_client_cert_verifier(verifier.clone());
        let mut config = builder.with_cert_resolver(own.clone());
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Acceptor { config: Arc::new(config), verifier }
    }

    /// Checks that a handshake at this time would accept a client with these certificates.
    pub(crate) fn verify(&self, chain: &Certificates, now_s: u64) -> Result<(), String> {
        match chain.0.split_first() {
            None if self.verifier.client_auth_mandatory() => Err(Error::NoCertificatesPresented.to_string()),
            None => Ok(()),
            Some(_) if !self.verifier.offer_client_auth() => Err("no authority is trusted".to_owned()),
            Some((first, rest)) => self
                .verifier
                .verify_client_cert(first, rest, time(now_s))
                .map(drop)
                .map_err(|error| explain(&error)),
        }
    }

    /// Whether clients are asked for a certificate.
    pub(crate) fn asks(&self) -> bool {
        self.verifier.offer_client_auth()
    }
}

impl Dialer {
    fn new(own: &Arc<SingleCertAndKey>, roots: Arc<RootCertStore>, cluster: &str) -> Dialer {
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots, provider()).build().expect(HAS_ROOTS);
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect(HAS_VERSIONS).with_webpki_verifier(verifier.clone());
        let mut config = builder.with_client_cert_resolver(own.clone());
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Dialer { config: Arc::new(config), verifier, cluster: cluster.to_owned() }
    }

    pub(crate) fn name_of(&self, node: u32) -> ServerName<'static> {
        identity::of_node(&self.cluster, node).try_into().expect("the name of the cluster was checked")
    }

    /// Checks that these are the certificates of `node`. A handshake alone would also accept a wildcard.
    pub(crate) fn verify(&self, chain: &Certificates, node: u32, now_s: u64) -> Result<(), String> {
        let name = self.name_of(node);
        let names = chain.names();
        let is_named = identity::node_in(&names, &self.cluster) == Some(node);
        let Some((first, rest)) = chain.0.split_first().filter(|_| is_named) else {
            return Err(format!(
                "the certificate must name {} and no other node, but has {}",
                name.to_str(),
                if names.is_empty() { "no DNS name".to_owned() } else { names.join(", ") }
            ));
        };
        let verified = self.verifier.verify_server_cert(first, rest, &name, &[], time(now_s));
        verified.map(drop).map_err(|error| explain(&error))
    }
}

/// The provider is named, because a program that embeds a node may have been built with a second one.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative needs a long build of C code"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn time(unix_s: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(unix_s))
}

fn authorities(pem: &[u8]) -> Result<(Certificates, Arc<RootCertStore>), String> {
    let certificates = Certificates::parse(pem)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.0.iter().cloned());
    if roots.is_empty() {
        return Err("holds no usable certificate".to_owned());
    }
    Ok((certificates, Arc::new(roots)))
}

fn verifier(roots: Option<Arc<RootCertStore>>, is_mandatory: bool) -> Arc<dyn ClientCertVerifier> {
    let Some(roots) = roots else { return WebPkiClientVerifier::no_client_auth() };
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    if is_mandatory { builder } else { builder.allow_unauthenticated() }.build().expect(HAS_ROOTS)
}
