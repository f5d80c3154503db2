//! Explains why the TLS library refuses a certificate or a key, and predicts which ones clients will refuse. The
//! library's own messages show its types, or lists of bytes.

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime, alg_id};
use tokio_rustls::rustls::{CertificateError, Error, OtherError};
use webpki::{EndEntityCert, KeyUsage};

use crate::certificate::{Certificates, date};
use crate::der::Fields;

const IS_AUTHORITY: &str = "the certificate is that of an authority (CA:TRUE); create it with \
    `-addext basicConstraints=CA:FALSE`, or with `kvctl certs create`";
const BAD_SIGNATURE_ALGORITHM: &str = "a signature in the chain has an algorithm that isn't supported, such as SHA-1, \
    or ECDSA with SHA-512 or on P-521; have it signed with SHA-256 or SHA-384 by an authority with RSA, P-256 or P-384";
const DAMAGED: &str = "the certificate is damaged";

/// Explains an error of the library in one sentence.
pub(crate) fn explain(error: &Error) -> String {
    let Error::InvalidCertificate(cause) = error else { return error.to_string() };
    let sentence = match cause {
        CertificateError::UnknownIssuer => {
            "no trusted authority has signed the certificate, or an intermediate certificate is missing"
        }
        CertificateError::BadSignature => {
            "the signature doesn't fit the trusted authority of that name, or its RSA key has fewer than 2048 bits"
        }
        CertificateError::BadEncoding => DAMAGED,
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            BAD_SIGNATURE_ALGORITHM
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            return format!("a certificate expired on {}", date(not_after.as_secs()));
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            return format!("a certificate isn't valid before {}", date(not_before.as_secs()));
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            return format!("the subjectAltName of the certificate lacks {}", expected.to_str());
        }
        CertificateError::Other(OtherError(other)) => match other.downcast_ref() {
            Some(error) => return explain_path(error),
            None => DAMAGED,
        },
        other => return other.to_string(),
    };
    sentence.to_owned()
}

fn explain_path(error: &webpki::Error) -> String {
    let sentence = match error {
        webpki::Error::CaUsedAsEndEntity => IS_AUTHORITY,
        webpki::Error::UnsupportedCertVersion => {
            "the certificate has X.509 version 1; sign it with a subjectAltName, which makes it version 3"
        }
        webpki::Error::RequiredEkuNotFoundContext(_) | webpki::Error::EmptyEkuExtension => {
            "the extended key usage of the certificate lacks serverAuth"
        }
        webpki::Error::EndEntityUsedAsCa => {
            "an intermediate certificate isn't that of an authority (CA:TRUE)"
        }
        webpki::Error::PathLenConstraintViolated => "the chain is longer than its authority allows (pathlen)",
        webpki::Error::NameConstraintViolation => {
            "the certificate has a name that its authority may not sign"
        }
        webpki::Error::UnsupportedCriticalExtension => "the certificate has an unknown critical extension",
        _ => DAMAGED,
    };
    sentence.to_owned()
}

/// Returns why the clients of this project refuse a server with this chain, whichever authority they trust.
/// `time` must be within the validity of the first certificate.
pub(crate) fn by_clients(
    chain: &Certificates,
    trusted: Option<&Certificates>,
    time: UnixTime,
) -> Option<String> {
    let (own, rest) = chain.0.split_first()?;
    let parsed = EndEntityCert::try_from(own).ok()?;
    // Without authorities, the library checks the certificate by itself, and then misses its issuer.
    match parsed.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None).err()? {
        webpki::Error::UnknownIssuer => {}
        error => return Some(explain_path(&error)),
    }
    // Nobody verifies the signature of a root, or of an intermediate certificate that is trusted itself.
    let is_trusted = |der: &_| trusted.is_some_and(|trusted| trusted.0.contains(der));
    let issuers = rest.iter().take_while(|der| !is_trusted(*der)).filter_map(|der| Fields::of(der));
    let mut verified = Fields::of(own).into_iter().chain(issuers.filter(|it| !it.is_self_issued));
    let is_supported =
        |it: Fields| algorithms().any(|known| *known.signature_alg_id() == *it.signature_algorithm);
    (!verified.all(is_supported)).then(|| BAD_SIGNATURE_ALGORITHM.to_owned())
}

/// Whether the library can verify signatures with the keys of all these authorities.
pub(crate) fn supports_keys(authorities: &Certificates) -> bool {
    let is_supported = |it: Fields| algorithms().any(|known| *known.public_key_alg_id() == *it.key_algorithm);
    authorities.0.iter().all(|der| Fields::of(der).is_some_and(is_supported))
}

/// Whether the first certificate has an Ed25519 key, which the gRPC library of Python doesn't accept.
pub(crate) fn is_ed25519(chain: &Certificates) -> bool {
    chain.0.first().and_then(|der| Fields::of(der)).is_some_and(|it| *it.key_algorithm == *alg_id::ED25519)
}

#[allow(deprecated, reason = "these must be the algorithms of `tls::provider`")]
fn algorithms() -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
    ring::default_provider().signature_verification_algorithms.all.iter().copied()
}
