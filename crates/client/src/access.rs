//! Authentication and encryption: TLS and a token for every connection.

pub mod probe;
mod renewal;
mod tls_text;

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic::codegen::StdError;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use tonic::{Code, Request, Status};
use wire::channel::{Channel, Dial, Timeouts};

use crate::error::{Error, ErrorKind};
use tls_text::{aligned, explain};

/// A connection that sends the client's token with each call.
pub type Authorized = InterceptedService<Channel, Bearer>;

/// Credentials and transport of a client. The default is TCP without TLS and without a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// TLS settings. `None` means unencrypted connections.
    pub tls: Option<Tls>,
    /// Sent with each call.
    pub token: Option<Token>,
    /// Replaces TCP, for example with a simulated network. TLS isn't used then. [`Access::renewed_by`] sets it, too.
    pub dialer: Option<Dialer>,
}

/// A replacement for TCP connections, such as a simulated network.
#[derive(Clone)]
pub struct Dialer(pub Arc<dyn Dial>);

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl PartialEq for Dialer {
    fn eq(&self, other: &Dialer) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.renewal().and(other.renewal()).is_some()
    }
}

impl Eq for Dialer {}

/// TLS settings. A node's certificate must be valid for the host in the address under which the client
/// connects to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// Certificate of the authority (CA) that signed the nodes' certificates, as PEM.
    pub ca: Vec<u8>,
    /// Client certificate, for nodes that request one.
    pub identity: Option<Identity>,
}

/// A certificate and its private key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate, followed by any intermediate certificates.
    pub cert: Vec<u8>,
    /// The private key.
    pub key: Vec<u8>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
}

/// A secret token that the nodes know. `Debug` doesn't print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(MetadataValue<Ascii>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Creates a token from the text in a node's token file.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if it is empty, or contains spaces or characters that aren't ASCII.
    pub fn new(token: &str) -> Result<Token, Error> {
        let fits = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let value = fits.then(|| format!("Bearer {token}").parse().ok()).flatten();
        let mut value: MetadataValue<Ascii> = value.ok_or_else(|| {
            Error::not_executed(ErrorKind::Invalid, "a token must be non-empty ASCII text without spaces")
        })?;
        value.set_sensitive(true);
        Ok(Token(value))
    }
}

static INJECTS_FAULTS: AtomicBool = AtomicBool::new(false);

/// Declares that this process is a gateway of a test cluster, and injects the faults of clients itself. The nodes then
/// spare its calls.
pub fn take_over_client_faults() {
    INJECTS_FAULTS.store(true, Ordering::Relaxed);
}

/// Adds the token to each call.
#[derive(Clone, Debug, Default)]
pub struct Bearer(Option<Token>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(Token(value)) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        if INJECTS_FAULTS.load(Ordering::Relaxed) {
            request.metadata_mut().insert(wire::NO_CLIENT_FAULTS_KEY, MetadataValue::from_static("1"));
        }
        Ok(request)
    }
}

impl Access {
    /// Checks that the certificates and keys can be used.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] with the reason.
    pub fn check(&self) -> Result<(), Error> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let invalid = |message: String| Error::not_executed(ErrorKind::Invalid, message);
        if !String::from_utf8_lossy(&tls.ca).contains("-----BEGIN CERTIFICATE") {
            return Err(invalid("the CA file contains no PEM certificate".to_string()));
        }
        self.endpoint("localhost:1").map(drop).map_err(|e| invalid(explain(describe(&e))))
    }

    /// Returns an endpoint without its scheme. `https://` requires TLS, which then applies to all connections, also those
    /// to the addresses that a client learns from its cluster.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for `https://` if the connections wouldn't use TLS, and for an unknown scheme.
    pub fn address_of<'a>(&self, endpoint: &'a str) -> Result<&'a str, Error> {
        let endpoint = endpoint.trim();
        let Some((scheme, address)) = endpoint.split_once("://") else { return Ok(endpoint) };
        let has_tls = || self.tls.is_some() && self.network().is_none();
        let why = match scheme.to_ascii_lowercase().as_str() {
            "https" if !has_tls() => "requires TLS, but no CA certificate is given",
            "http" | "https" if !address.contains("://") => return Ok(address.trim_end_matches('/')),
            _ => "isn't host:port",
        };
        Err(Error::not_executed(ErrorKind::Invalid, format!("{endpoint:?} {why}")))
    }

    /// Connects to a node. `tune` applies to TCP only, except for its connect timeout. `timeout` applies to
    /// other transports only, and limits the wait for the start of each response.
    pub(crate) async fn connect(
        &self,
        address: &str,
        timeout: Option<Duration>,
        tune: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<Channel, NotConnected> {
        let renewed = self.renewed();
        let access = renewed.as_ref().unwrap_or(self);
        let endpoint = tune(access.endpoint(address).map_err(NotConnected::NoAddress)?);
        let channel = match access.transport() {
            Some(Dialer(dialer)) => {
                let timeouts = Timeouts { call: timeout, ..Timeouts::of(&endpoint) };
                dialer.dial(address, timeouts).await.map_err(NotConnected::Otherwise)?
            }
            None => endpoint.connect().await.map_err(NotConnected::Tcp)?.into(),
        };
        Ok(match probe::attached(self) {
            Some(probe) => probe.wrap(channel, timeout),
            None => channel,
        })
    }

    /// The dialer that makes the connections, without a probe. `None` stands for TCP.
    fn transport(&self) -> Option<&Dialer> {
        let dialer = self.dialer.as_ref()?;
        dialer.probed().map_or(Some(dialer), |probed| probed.inner.as_ref())
    }

    /// The dialer that makes the connections with the newest credentials. `None` stands for TCP.
    fn network(&self) -> Option<Dialer> {
        match self.renewed() {
            Some(renewed) => renewed.network(),
            None => self.transport().cloned(),
        }
    }

    /// Refuses the address of a simulated node, unless the connections are simulated, too.
    pub(crate) fn check_reaches(&self, address: &str) -> Result<(), Error> {
        if address.starts_with(probe::SIMULATED_NETWORK) && self.network().is_none() {
            let message = format!(
                "{address} is a node of a simulated cluster; connect with TestCluster::client_options(), or use mode Live"
            );
            return Err(Error::not_executed(ErrorKind::Invalid, message));
        }
        Ok(())
    }

    /// The endpoint of a node, not connected yet.
    fn endpoint(&self, address: &str) -> Result<Endpoint, tonic::transport::Error> {
        let Some(tls) = &self.tls else { return Endpoint::from_shared(format!("http://{address}")) };
        let mut config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(aligned(&tls.ca)));
        if let Some(Identity { cert, key }) = &tls.identity {
            config = config.identity(tonic::transport::Identity::from_pem(aligned(cert), aligned(key)));
        }
        Endpoint::from_shared(format!("https://{address}"))?.tls_config(config)
    }

    /// Makes a connection send the token with each call.
    pub fn authorize(&self, channel: Channel) -> Authorized {
        InterceptedService::new(channel, self.bearer())
    }

    /// The interceptor that adds the token to each call.
    pub(crate) fn bearer(&self) -> Bearer {
        Bearer(self.renewed().map_or_else(|| self.token.clone(), |renewed| renewed.token))
    }

    /// The reason why a connection failed, if one side didn't trust the other.
    fn refused_connection(error: &tonic::transport::Error) -> Option<String> {
        Some(describe(error)).filter(|text| is_tls(text)).map(explain)
    }

    /// Converts a status to an error if it means that the node rejected this client's credentials. Returns
    /// `None` for any other status.
    pub fn refusal(&self, address: &str, status: &Status) -> Option<Error> {
        let message = match (status.code(), status.source()) {
            (Code::Unauthenticated | Code::PermissionDenied, _) => status.message().to_string(),
            _ if let Some(alert) = Access::alert(status) => alert,
            // The TLS alert is lost if the node closes the connection while the client is still sending.
            (_, Some(source)) if self.tls.is_some() && is_cut(&describe(source)) => {
                "the connection was closed after the TLS handshake; the node may ask for a client certificate, \
                or this is its peer port"
                    .to_string()
            }
            _ => return None,
        };
        let kind = match status.code() {
            Code::PermissionDenied => ErrorKind::NotAllowed,
            _ => ErrorKind::NotAuthenticated,
        };
        Some(Error::not_executed(kind, format!("{address}: {message}")))
    }

    /// The TLS alert with which the other side ended the connection. Nothing was executed.
    pub(crate) fn alert(status: &Status) -> Option<String> {
        status.source().map(describe).filter(|text| is_tls(text)).map(explain)
    }
}

/// The reason why a connection failed.
#[derive(Debug)]
pub(crate) enum NotConnected {
    /// The address is invalid, or the certificates can't be used.
    NoAddress(tonic::transport::Error),
    /// TCP or TLS failed.
    Tcp(tonic::transport::Error),
    /// The replacement for TCP failed.
    Otherwise(StdError),
}

impl fmt::Display for NotConnected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotConnected::NoAddress(error) | NotConnected::Tcp(error) => write!(f, "{error}"),
            NotConnected::Otherwise(error) => write!(f, "{error}"),
        }
    }
}

impl NotConnected {
    /// The reason, if one side didn't trust the other.
    pub(crate) fn refused(&self) -> Option<String> {
        match self {
            NotConnected::Tcp(error) => Access::refused_connection(error),
            NotConnected::NoAddress(_) | NotConnected::Otherwise(_) => None,
        }
    }

    /// The error with its causes, as text.
    pub(crate) fn describe(&self) -> String {
        match self {
            NotConnected::NoAddress(error) | NotConnected::Tcp(error) => explain(describe(error)),
            NotConnected::Otherwise(error) => describe(&**error),
        }
    }
}

/// Formats an error with its causes.
pub(crate) fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

/// The transport library reports these errors only as text.
fn is_tls(text: &str) -> bool {
    ["invalid peer certificate", "received fatal alert", "received corrupt message"]
        .iter()
        .any(|words| text.contains(words))
}

fn is_cut(text: &str) -> bool {
    [
        "reset by peer",
        "broken pipe",
        "Broken pipe",
        "connection closed",
        "unexpected end of file",
        "close_notify",
    ]
    .iter()
    .any(|words| text.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown() {
        let token = Token::new("a-secret-of-the-team").unwrap();
        let identity = Identity { cert: b"cert".to_vec(), key: b"a-secret-key".to_vec() };
        let access = Access {
            tls: Some(Tls { ca: Vec::new(), identity: Some(identity) }),
            token: Some(token),
            dialer: None,
        };
        assert!(!format!("{access:?} {:?}", access.bearer()).contains("secret"));
        assert!(Token::new("two words").is_err());
        assert!(Token::new("").is_err());
    }

    #[test]
    fn an_invalid_certificate_is_rejected_before_connecting() {
        let tls =
            |ca: &[u8]| Access { tls: Some(Tls { ca: ca.to_vec(), identity: None }), ..Access::default() };
        assert_eq!(tls(b"nothing").check().unwrap_err().kind, ErrorKind::Invalid);
        assert_eq!(Access::default().check(), Ok(()));
    }

    #[test]
    fn renewed_credentials_dont_reach_a_simulated_node() {
        let address = format!("{}1:7001", probe::SIMULATED_NETWORK);
        let access = Access::default().renewed_by(|| None);
        assert_eq!(access.check_reaches(&address).unwrap_err().kind, ErrorKind::Invalid);
    }

    #[test]
    fn https_requires_tls() {
        let plain = Access::default();
        let secure = Access { tls: Some(Tls { ca: Vec::new(), identity: None }), ..Access::default() };
        for endpoint in ["https://h:1", " HTTPS://h:1/"] {
            assert_eq!(plain.address_of(endpoint).unwrap_err().kind, ErrorKind::Invalid);
            assert_eq!(secure.address_of(endpoint), Ok("h:1"));
        }
        assert_eq!(plain.address_of("http://h:1"), Ok("h:1"));
        assert!(plain.address_of("grpcs://h:1").is_err());
    }

    #[test]
    fn only_a_missing_trust_is_a_refusal() {
        let access = Access::default();
        let refused = access.refusal("h:1", &Status::unauthenticated("a token is needed")).unwrap();
        assert_eq!(
            (refused.kind, refused.message.as_str()),
            (ErrorKind::NotAuthenticated, "h:1: a token is needed")
        );
        assert_eq!(access.refusal("h:1", &Status::unavailable("later")), None);
    }
}
