//! Prepares PEM for the TLS library, and explains its errors. The transport passes these on only as text, with the names
//! of the library's types and with lists of bytes.

/// A part of the library's message, and the sentence that replaces the message. The first match counts.
const SENTENCES: [(&str, &str); 19] = [
    // The certificate of the node
    (
        "UnknownIssuer",
        "the node's certificate isn't signed by an authority in the CA file, or lacks an intermediate certificate",
    ),
    ("BadSignature", "the node's certificate doesn't fit the authority of the same name in the CA file"),
    (
        "CaUsedAsEndEntity",
        "the node's certificate is that of an authority (CA:TRUE), which a server can't use",
    ),
    (
        "UnsupportedSignatureAlgorithm",
        "the node's certificate has a signature that isn't supported, such as SHA-1, or ECDSA with SHA-512 or on P-521",
    ),
    ("certificate expired", "the node's certificate has expired, or this machine's clock is wrong"),
    ("certificate not valid yet", "the node's certificate isn't valid yet, or this machine's clock is wrong"),
    ("not valid for name", "the subjectAltName of the node's certificate lacks the host of this address"),
    ("extended key usage", "the extended key usage of the node's certificate lacks serverAuth"),
    // The certificate of the client
    ("alert: CertificateRequired", "the node requires a client certificate"),
    (
        "alert: CertificateExpired",
        "the node rejects the client certificate, because it has expired or isn't valid yet",
    ),
    (
        "alert: UnknownCA",
        "the node doesn't trust the authority of the client certificate, or an intermediate certificate is missing",
    ),
    ("alert: DecryptError", "the node rejects the signature of the client certificate"),
    (
        "alert: UnsupportedCertificate",
        "the node rejects the client certificate, because its extended key usage lacks clientAuth",
    ),
    (
        "alert: CertificateUnknown",
        "the node rejects the client certificate; it may be that of an authority (CA:TRUE), and the node's log has the reason",
    ),
    ("alert: BadCertificate", "the node rejects the client certificate, and its log has the reason"),
    ("received corrupt message", "the other side doesn't use TLS"),
    // The files of the client
    (
        "UnsupportedCertVersion",
        "a certificate has X.509 version 1; sign it with a subjectAltName, which makes it version 3",
    ),
    (
        "failed to parse private key",
        "the private key is damaged, or isn't RSA with 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519",
    ),
    ("KeyMismatch", "the private key doesn't belong to the first certificate in the certificate file"),
];

/// Replaces a message of the TLS library with one sentence. Other messages stay as they are.
pub(super) fn explain(message: String) -> String {
    let sentence = SENTENCES.iter().find(|(words, _)| message.contains(words));
    match sentence {
        Some((_, sentence)) => (*sentence).to_owned(),
        None if message.contains("invalid peer certificate") => {
            "a certificate is damaged or breaks a rule of its authority; `kvserver config check` examines a node's".to_owned()
        }
        None => message,
    }
}

/// Puts each marker of joined or indented PEM files at the start of a line. The library skips a block otherwise.
pub(super) fn aligned(pem: &[u8]) -> String {
    let text = String::from_utf8_lossy(pem)
        .replace('\u{feff}', "")
        .replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_and_indented_blocks_begin_their_lines() {
        let block = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
        let joined = format!("{}{block}\u{feff}{block}  {}", block.trim_end(), block.replace('\n', "\r\n  "));
        assert_eq!(aligned(joined.as_bytes()).trim_end(), block.repeat(4).trim_end());
    }
}
