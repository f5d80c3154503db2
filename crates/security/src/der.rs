//! Reads the fields of a certificate for which the TLS library has no getter (RFC 5280, section 4.1). They serve only
//! messages and `kvctl certs`, and never decide whom a node trusts.
//!
//! `rcgen` builds `yasna` anyway, while `x509-parser` would add 13 packages to the build.

use std::net::IpAddr;

use yasna::Tag;
use yasna::models::TaggedDerValue;

const SUBJECT_ALT_NAME: [u64; 4] = [2, 5, 29, 17];

/// Some fields of a certificate. Algorithms are the contents of an `AlgorithmIdentifier`.
pub(crate) struct Fields {
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) key_algorithm: Vec<u8>,
    /// Whether its issuer is its subject.
    pub(crate) is_self_issued: bool,
    /// The DNS names and IP addresses in `subjectAltName`.
    pub(crate) hosts: Vec<String>,
}

impl Fields {
    pub(crate) fn of(certificate: &[u8]) -> Option<Fields> {
        let signed = elements(elements(certificate).first()?);
        // The version is optional, and the serial number follows it.
        let start = 1 + usize::from(parse(signed.first()?)?.tag() == Tag::context(0));
        let [signature, issuer, _validity, subject, key, optional @ ..] = signed.get(start..)? else {
            return None;
        };
        let extensions = optional.last().and_then(|it| parse(it)).filter(|it| it.tag() == Tag::context(3));
        Some(Fields {
            signature_algorithm: parse(signature)?.value().to_vec(),
            key_algorithm: parse(elements(key).first()?)?.value().to_vec(),
            is_self_issued: issuer == subject,
            hosts: extensions.and_then(|it| find_hosts(it.value())).unwrap_or_default(),
        })
    }
}

fn find_hosts(extensions: &[u8]) -> Option<Vec<String>> {
    let has_names = |id: &Vec<u8>| {
        yasna::parse_der(id, |it| it.read_oid()).is_ok_and(|id| *id.components() == SUBJECT_ALT_NAME)
    };
    let extensions = elements(extensions);
    let extension = extensions.iter().map(|it| elements(it)).find(|it| it.first().is_some_and(has_names))?;
    let names = elements(parse(extension.last()?)?.value());
    Some(names.iter().filter_map(|name| to_host(&parse(name)?)).collect())
}

fn to_host(name: &TaggedDerValue) -> Option<String> {
    let bytes = name.value();
    if name.tag() == Tag::context(2) {
        return Some(bytes.escape_ascii().to_string());
    }
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?;
    (name.tag() == Tag::context(7)).then(|| address.to_string())
}

fn parse(der: &[u8]) -> Option<TaggedDerValue> {
    yasna::parse_der(der, |it| it.read_tagged_der()).ok()
}

/// The encoded elements of a `SEQUENCE`. A damaged one has none.
fn elements(der: &[u8]) -> Vec<Vec<u8>> {
    yasna::parse_der(der, |it| it.collect_sequence_of(|it| it.read_der())).unwrap_or_default()
}
