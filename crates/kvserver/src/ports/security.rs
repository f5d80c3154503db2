//! Loads the TLS certificates and access tokens for a node's ports.
//!
//! The files are read once, at the start. Tokens are compared in constant time, and never shown.

use std::path::Path;
use std::sync::Arc;

use axum::extract::{Request as HttpRequest, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::{Choice, ConstantTimeEq};
use textfile::NotText;
use tonic::Status;
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};

use crate::config::{Config, host_of};
use crate::ports::certificate::{Certificates, Validity};
use crate::refusal::status_not_authenticated;

/// Minimum length of a token, so that it can't be guessed.
const TOKEN_BYTES_MIN: usize = 16;

/// A key and what is wrong with it.
type Wrong = (String, String);

/// The contents of the configured files.
#[derive(Default)]
pub(crate) struct Security {
    /// TLS of the client port, if it is encrypted.
    pub(crate) tls: Option<ServerTlsConfig>,
    /// Tokens of the client port and the HTTP port.
    pub(crate) tokens: Tokens,
    /// The node's certificate, and those that lead to its authority.
    chain: Certificates,
    /// The authorities of clients.
    client_ca: Certificates,
}

impl Security {
    /// Reads the files that the configuration names.
    ///
    /// # Errors
    /// The key and what is wrong with it or with its file.
    pub(crate) fn load(config: &Config) -> Result<Security, Wrong> {
        let security = load_tls(config)?;
        let file = &config.auth.token_file;
        let tokens = if is_set(file) {
            Tokens::parse(&textfile::read_lossy(file).map_err(in_file("auth.token_file", file))?)
                .map_err(|reason| wrong("auth.token_file", format!("{}{reason}", file.display())))?
        } else {
            Tokens::default()
        };
        Ok(Security { tokens, ..security })
    }

    /// The validity of the node's certificate, if it has one.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.chain.validity()
    }

    /// Checks that clients can accept the dates of the node's certificate at this time.
    ///
    /// # Errors
    /// The key and what is wrong with its file.
    pub(crate) fn check_dates(&self, config: &Config, now_s: u64) -> Result<(), Wrong> {
        let Some(problem) = self.validity().and_then(|validity| validity.problem(now_s)) else {
            return Ok(());
        };
        Err(wrong("tls.cert", format!("{}: the certificate {problem}", config.tls.cert.display())))
    }

    /// Returns warnings about certificates that aren't valid, expire soon, or lack the node's name.
    pub(crate) fn warnings(&self, config: &Config, now_s: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        for (key, certificates) in [("tls.cert", &self.chain), ("tls.client_ca", &self.client_ca)] {
            warnings.extend(certificates.warnings(now_s).iter().map(|warning| format!("{key}: {warning}")));
        }
        let own = config.nodes.iter().find(|node| node.id == config.node).map(|node| host_of(&node.client));
        if let Some(host) = own.filter(|host| self.chain.lacks_name(host)) {
            warnings.push(format!(
                "tls.cert: the subjectAltName of the certificate lacks {host}, so clients refuse this node at that address"
            ));
        }
        warnings
    }
}

fn wrong(key: &str, reason: String) -> Wrong {
    (key.to_string(), reason)
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

fn in_file(key: &str, path: &Path) -> impl FnOnce(NotText) -> Wrong {
    move |error| wrong(key, format!("{}: {error}", path.display()))
}

fn read_pem(key: &str, path: &Path, what: &str) -> Result<Vec<u8>, Wrong> {
    textfile::read_pem(path, what).map_err(in_file(key, path))
}

fn load_tls(config: &Config) -> Result<Security, Wrong> {
    let files = &config.tls;
    match (is_set(&files.cert), is_set(&files.key)) {
        (true, true) => {}
        (true, false) => return Err(wrong("tls.key", "is missing: the private key of tls.cert".to_string())),
        (false, true) => {
            return Err(wrong("tls.cert", "is missing: the certificate of tls.key".to_string()));
        }
        (false, false) if is_set(&files.client_ca) => {
            return Err(wrong(
                "tls.cert",
                "is missing: tls.client_ca needs tls.cert and tls.key".to_string(),
            ));
        }
        (false, false) => return Ok(Security::default()),
    }
    let cert = read_pem("tls.cert", &files.cert, "CERTIFICATE")?;
    let key = read_pem("tls.key", &files.key, "PRIVATE KEY")?;
    let mut security = Security { chain: Certificates::parse(&cert), ..Security::default() };
    let mut tls = ServerTlsConfig::new().identity(Identity::from_pem(cert, key));
    usable(&tls).map_err(|reason| wrong("tls.cert", format!("{}: {reason}", files.cert.display())))?;
    if is_set(&files.client_ca) {
        let ca = read_pem("tls.client_ca", &files.client_ca, "CERTIFICATE")?;
        security.client_ca = Certificates::parse(&ca);
        tls = tls.client_ca_root(Certificate::from_pem(ca));
        usable(&tls)
            .map_err(|reason| wrong("tls.client_ca", format!("{}: {reason}", files.client_ca.display())))?;
    }
    Ok(Security { tls: Some(tls), ..security })
}

/// Checks that a server can use the certificates.
fn usable(tls: &ServerTlsConfig) -> Result<(), String> {
    let made = Server::builder().tls_config(tls.clone());
    let Err(error) = made else { return Ok(()) };
    let mut deepest: &dyn std::error::Error = &error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    Err(explained(&deepest.to_string()))
}

/// Explains an error of the TLS library.
fn explained(error: &str) -> String {
    if error.contains("UnsupportedCertVersion") {
        return "is a certificate of X.509 version 1; `openssl req -x509` makes one of version 3".to_string();
    }
    if error.contains("failed to parse private key") {
        return "has a key of a kind that isn't supported; RSA, ECDSA on P-256 or P-384, and Ed25519 are"
            .to_string();
    }
    format!("can't be used with its key: {error}")
}

/// The valid tokens. If there are none, clients need no token.
#[derive(Clone, Default)]
pub(crate) struct Tokens(Option<Arc<[String]>>);

impl Tokens {
    /// Reads one token per line. Empty lines and lines that begin with `#` are ignored.
    fn parse(text: &str) -> Result<Tokens, String> {
        let mut tokens = Vec::new();
        for (index, line) in text.lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let fail = |reason: &str| Err(format!(", line {}: {reason}", index + 1));
            if line.len() < TOKEN_BYTES_MIN {
                return fail(&format!("a token has at least {TOKEN_BYTES_MIN} bytes"));
            }
            if !line.bytes().all(|byte| byte.is_ascii_graphic()) {
                return fail("a token is ASCII without spaces");
            }
            tokens.push(line.to_string());
        }
        if tokens.is_empty() {
            return Err(": holds no token".to_string());
        }
        Ok(Tokens(Some(tokens.into())))
    }

    /// Checks the value of an `authorization` header.
    fn admit(&self, header: Option<&[u8]>) -> Result<(), &'static str> {
        let Some(tokens) = &self.0 else { return Ok(()) };
        let header = header.ok_or("a token is needed: authorization: Bearer TOKEN")?;
        let shown = header
            .split_at_checked("Bearer ".len())
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer "))
            .map(|(_, token)| token.trim_ascii())
            .ok_or("authorization isn't Bearer TOKEN")?;
        // All tokens are compared, so the time doesn't depend on the result.
        let none = Choice::from(0);
        let known = tokens.iter().fold(none, |known, token| known | token.as_bytes().ct_eq(shown));
        if bool::from(known) { Ok(()) } else { Err("the token isn't one of this node's") }
    }

    /// Checks the headers of a gRPC call.
    pub(crate) fn admit_call(&self, headers: &HeaderMap) -> Result<(), Status> {
        let header = headers.get(header::AUTHORIZATION);
        self.admit(header.map(header::HeaderValue::as_bytes)).map_err(status_not_authenticated)
    }
}

/// Checks the token of a request to the HTTP port.
pub(crate) async fn admit_reader(State(tokens): State<Tokens>, request: HttpRequest, next: Next) -> Response {
    let header = request.headers().get(header::AUTHORIZATION);
    match tokens.admit(header.map(header::HeaderValue::as_bytes)) {
        Ok(()) => next.run(request).await,
        Err(message) => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, challenge, format!("{message}\n")).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKENS: &str = "# of the team\nsixteen-bytes-ok\n\n  another-long-token  \n";

    #[test]
    fn certificates_that_are_not_supported_are_explained() {
        // The errors of rustls for a certificate of version 1, and for a key on P-521.
        let version = explained("invalid peer certificate: Other(OtherError(UnsupportedCertVersion))");
        assert!(version.contains("X.509 version 1"), "{version}");
        let curve = explained("unexpected error: failed to parse private key as RSA, ECDSA, or EdDSA");
        assert!(curve.contains("P-256 or P-384"), "{curve}");
    }

    #[test]
    fn any_token_of_the_file_is_good_and_nothing_else() {
        let tokens = Tokens::parse(TOKENS).unwrap();
        let admits = |header: &str| tokens.admit(Some(header.as_bytes())).is_ok();
        assert!(admits("Bearer sixteen-bytes-ok"));
        assert!(admits("bearer another-long-token"));
        for wrong in ["Bearer sixteen-bytes-no", "Bearer ", "Bearer", "", "Basic sixteen-bytes-ok", "é"] {
            assert!(!admits(wrong), "{wrong}");
        }
        assert!(!admits("Bearer sixteen-bytes-ok\nanother-long-token"));
        assert!(tokens.admit(None).is_err());
        assert!(Tokens::default().admit(None).is_ok(), "no tokens: nobody is asked");
    }

    #[test]
    fn a_bad_token_is_named_by_its_line_and_not_shown() {
        let refusal = |text: &str| Tokens::parse(text).err().unwrap();
        assert_eq!(refusal("# x\nshort\n"), ", line 2: a token has at least 16 bytes");
        assert_eq!(refusal("with a space inside"), ", line 1: a token is ASCII without spaces");
        assert_eq!(refusal("# nothing\n"), ": holds no token");
    }

    #[test]
    fn files_that_dont_fit_together_are_refused_by_key_and_path() {
        let dir = tempfile::tempdir().unwrap();
        let junk = dir.path().join("junk.pem");
        std::fs::write(&junk, "nothing").unwrap();
        let refusal = |cert: &Path, key: &Path, ca: &Path| {
            let mut config = Config::example();
            config.tls.cert = cert.to_path_buf();
            config.tls.key = key.to_path_buf();
            config.tls.client_ca = ca.to_path_buf();
            let (key, reason) = Security::load(&config).err().unwrap();
            format!("{key}: {reason}")
        };
        let none = Path::new("");
        assert!(refusal(&junk, none, none).starts_with("tls.key: is missing"));
        assert!(refusal(none, &junk, none).starts_with("tls.cert: is missing"));
        assert!(refusal(none, none, &junk).starts_with("tls.cert: is missing: tls.client_ca needs"));
        assert!(
            refusal(Path::new("/no/such.pem"), &junk, none)
                .starts_with("tls.cert: /no/such.pem: No such file")
        );
        let expected = format!("tls.cert: {}: holds no CERTIFICATE as PEM", junk.display());
        assert_eq!(refusal(&junk, &junk, none), expected);
    }
}
