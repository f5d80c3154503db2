//! Reads the fields of a certificate for which the TLS library has no getter (RFC 5280, section 4.1). They serve only
//! messages and `kvctl certs`, and never decide whom a node trusts.

use std::net::IpAddr;

const SEQUENCE: u8 = 0x30;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

/// Some fields of a certificate. Algorithms are the contents of an `AlgorithmIdentifier`.
pub(crate) struct Fields<'a> {
    pub(crate) signature_algorithm: &'a [u8],
    pub(crate) key_algorithm: &'a [u8],
    /// Whether its issuer is its subject.
    pub(crate) is_self_issued: bool,
    extensions: &'a [u8],
}

impl Fields<'_> {
    pub(crate) fn of(certificate: &[u8]) -> Option<Fields<'_>> {
        let signed = first(first(certificate)?)?;
        let sequences = elements(signed).filter(|(tag, _)| *tag == SEQUENCE).map(|(_, contents)| contents);
        let [signature_algorithm, issuer, _validity, subject, key] = sequences.collect::<Vec<_>>()[..] else {
            return None;
        };
        let extensions = elements(signed).find(|(tag, _)| *tag == EXTENSIONS).and_then(|(_, it)| first(it));
        Some(Fields {
            signature_algorithm,
            key_algorithm: first(key)?,
            is_self_issued: issuer == subject,
            extensions: extensions.unwrap_or_default(),
        })
    }

    /// The DNS names and IP addresses in `subjectAltName`.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let extension = elements(self.extensions).find(|(_, it)| first(it) == Some(SUBJECT_ALT_NAME));
        let names = extension.and_then(|(_, it)| first(elements(it).last()?.1)).unwrap_or_default();
        let host = |(tag, name): (u8, &[u8])| match tag {
            DNS_NAME => Some(name.escape_ascii().to_string()),
            IP_ADDRESS => {
                let v4 = <[u8; 4]>::try_from(name).map(IpAddr::from);
                Some(v4.or_else(|_| <[u8; 16]>::try_from(name).map(IpAddr::from)).ok()?.to_string())
            }
            _ => None,
        };
        elements(names).filter_map(host).collect()
    }
}

fn first(bytes: &[u8]) -> Option<&[u8]> {
    Some(elements(bytes).next()?.1)
}

/// The tag and the contents of each element, up to the first damaged one.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[tag, length], rest) = bytes.split_first_chunk()?;
        let (length, rest) = match length {
            0..=0x7f => (usize::from(length), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(length - 0x80))?;
                (digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some((tag, contents))
    })
}
