//! Reads the certificates or the private key in a PEM file.
//!
//! The library skips every line that it doesn't recognize. So this module unindents and separates the blocks for it, and
//! refuses a file in which the library has skipped a certificate.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls_pki_types::pem::{PemObject as _, SectionKind};

use crate::NotText;

const CERTIFICATE: &str = "CERTIFICATE";
/// The label of private keys. It also stands for the older forms of RSA and ECDSA keys.
const PRIVATE_KEY: &str = "PRIVATE KEY";
const DER_REFUSAL: &str = "holds no PEM but DER or PKCS #12; `openssl` converts it";
/// The characters that ASCII text turns into if it is appended to a file with another encoding.
const SIGNS_OF_MIXED_ENCODINGS: [char; 3] = ['\0', '\u{2d2d}', '\u{fffe}'];

/// Reads all blocks with the label `CERTIFICATE`, or the first with `PRIVATE KEY`, and returns them as plain PEM.
///
/// # Errors
/// The same as [`crate::read`], and if the file has no such block, or one that can't be used.
pub fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, NotText> {
    let text = crate::read(path).map_err(|why| if is_der(path) { NotText::new(DER_REFUSAL) } else { why })?;
    Ok(parse(&text, what).map_err(NotText::new)?.into_bytes())
}

/// Whether a file that isn't text begins with the tag of a `SEQUENCE`. A pipe can't be read again.
fn is_der(path: &Path) -> bool {
    let mut first = [0];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok()
        && first == [0x30]
}

fn parse(text: &str, what: &str) -> Result<String, String> {
    if text.contains(SIGNS_OF_MIXED_ENCODINGS) {
        return Err("isn't PEM text in a single encoding; save each part as UTF-8, and then join them".into());
    }
    let text = unindent(text);
    let damaged = || format!("a {} is incomplete or damaged", what.to_lowercase());
    let mut blocks = Vec::new();
    for block in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
        let (kind, der) = block.map_err(|_| find_unsupported(&text).unwrap_or_else(damaged))?;
        if let Some(label) = label_of(kind).filter(|label| label.ends_with(what) && !der.is_empty()) {
            blocks.push(encode(label, &der));
        }
    }
    let is_marker = |line: &&str| line.contains("---") && line.contains(what) && !line.contains("REQUEST");
    let markers = text.lines().filter(is_marker).count();
    match blocks.first() {
        Some(key) if what == PRIVATE_KEY => Ok(key.clone()),
        Some(_) if markers == 2 * blocks.len() => Ok(blocks.concat()),
        None if markers == 0 => Err(format!("holds no {what} as PEM{}", describe_other_block(&text))),
        _ => Err(find_unsupported(&text).unwrap_or_else(damaged)),
    }
}

/// Starts each marker on a line of its own, and removes comments. The manual lets users indent and concatenate files,
/// which may begin with a byte order mark, and end without a line break.
fn unindent(text: &str) -> String {
    let text = text.replace('\u{feff}', "");
    let text = text.replace("CERTIFICATE-----", "CERTIFICATE-----\n").replace("KEY-----", "KEY-----\n");
    let lines = text.split(['\n', '\r']).map(str::trim).filter(|line| !line.starts_with('#'));
    Vec::from_iter(lines).join("\n")
}

fn label_of(kind: SectionKind) -> Option<&'static str> {
    match kind {
        SectionKind::Certificate => Some(CERTIFICATE),
        SectionKind::PrivateKey => Some(PRIVATE_KEY),
        SectionKind::RsaPrivateKey => Some("RSA PRIVATE KEY"),
        SectionKind::EcPrivateKey => Some("EC PRIVATE KEY"),
        _ => None,
    }
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64.encode(chunk) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Names a kind of certificate or key that the library can't read.
fn find_unsupported(text: &str) -> Option<String> {
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type:") {
        return Some("the private key has a password; `openssl pkey -in FILE` prints it without one".into());
    }
    let labels = ["TRUSTED CERTIFICATE", "X509 CERTIFICATE", "OPENSSH PRIVATE KEY", "DSA PRIVATE KEY"];
    let label = labels.into_iter().find(|label| text.contains(label))?;
    Some(format!("the format {label} isn't supported"))
}

/// Describes a file that lacks the wanted block.
fn describe_other_block(text: &str) -> String {
    let label = text.lines().find_map(|line| line.strip_prefix("-----BEGIN "));
    label.map(|label| format!(" but a {}", label.trim_end_matches('-').escape_debug())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    fn refusal(text: &str, what: &str) -> String {
        parse(text, what).unwrap_err()
    }

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    fn read_certificates(saved: &[u8]) -> Result<Vec<u8>, NotText> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, saved).unwrap();
        read_pem(file.path(), CERTIFICATE)
    }

    #[test]
    fn files_may_be_joined_indented_and_saved_by_windows() {
        let one = block(CERTIFICATE, "AQID");
        let two = block(CERTIFICATE, "BAU=");
        let both = format!("{one}{two}");
        for saved in [
            format!("{}{two}", one.trim_end()).into_bytes(),
            format!("\u{feff}{}\u{feff}{two}", one.trim_end()).into_bytes(),
            format!("{one}\t\u{a0} {}", two.replace('\n', "\n    ")).into_bytes(),
            format!("{one}{}{two}", block(PRIVATE_KEY, "AA==").trim_end()).into_bytes(),
            format!("{one}CN = Zürich\n{two}").into_bytes(),
            both.replace('\n', "\r\n").into_bytes(),
            both.replace('\n', "\r").into_bytes(),
            utf16(&format!("\u{feff}{one}\u{feff}{two}").replace('\n', "\r\n")),
        ] {
            assert_eq!(read_certificates(&saved), Ok(both.clone().into()), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_bundle_of_several_encodings_is_refused() {
        let one = block(CERTIFICATE, "AQID");
        let marked = utf16(&format!("\u{feff}{one}"));
        let big_endian = Vec::from_iter(marked.chunks(2).flat_map(|unit| [unit[1], unit[0]]));
        for saved in [
            [one.as_bytes(), &marked].concat(),
            [one.as_bytes(), &utf16(&one)].concat(),
            [&marked, one.repeat(2).as_bytes()].concat(),
            [&marked[..], &big_endian].concat(),
        ] {
            assert!(read_certificates(&saved).is_err(), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_binary_certificate_is_named() {
        assert_eq!(read_certificates(b"\x30\x82\x01\x00").unwrap_err().reason, DER_REFUSAL);
    }

    #[test]
    fn a_certificate_that_is_commented_out_doesnt_count() {
        let one = block(CERTIFICATE, "AQID");
        let two = block(CERTIFICATE, "BAU=");
        let disabled: String = one.lines().map(|line| format!("# {line}\n")).collect();
        assert_eq!(parse(&format!("{disabled}{two}"), CERTIFICATE), Ok(two));
    }

    #[test]
    fn no_certificate_of_a_bundle_is_skipped() {
        let good = block(CERTIFICATE, "AQID");
        for (bad, expected) in [
            (good.replace("-----END CERTIFICATE-----\n", ""), "incomplete or damaged"),
            (good.replace("-----BEGIN", "----BEGIN"), "incomplete or damaged"),
            (good.replacen("CERTIFICATE-----", "CERTIFICATE", 1), "incomplete or damaged"),
            (good.replace("AQID", "A?ID"), "incomplete or damaged"),
            (good.replace("AQID", ""), "incomplete or damaged"),
            (good.replace('\n', "\\n") + "\n", "incomplete or damaged"),
            (format!("old {good}"), "incomplete or damaged"),
            (block("TRUSTED CERTIFICATE", "AQID"), "TRUSTED CERTIFICATE isn't supported"),
            (block("X509 CERTIFICATE", "AQID"), "X509 CERTIFICATE isn't supported"),
        ] {
            for bundle in [format!("{bad}{good}"), format!("{good}{bad}")] {
                assert!(refusal(&bundle, CERTIFICATE).contains(expected), "{bundle}");
            }
        }
    }

    #[test]
    fn a_key_is_found_among_other_blocks_and_its_password_is_named() {
        let key = block("EC PRIVATE KEY", "AQID");
        let file = block("EC PARAMETERS", "AA==") + &block(CERTIFICATE, "AQID") + &key;
        assert_eq!(parse(&file, PRIVATE_KEY), Ok(key));
        for locked in [
            block("ENCRYPTED PRIVATE KEY", "AQID"),
            block("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAQID"),
        ] {
            assert!(refusal(&locked, PRIVATE_KEY).contains("has a password"));
        }
    }

    #[test]
    fn a_file_with_other_contents_is_named() {
        for (text, what, expected) in [
            ("nothing".to_owned(), CERTIFICATE, "holds no CERTIFICATE as PEM"),
            (block("CERTIFICATE REQUEST", "AQID"), CERTIFICATE, "but a CERTIFICATE REQUEST"),
            (block(PRIVATE_KEY, "AQID"), CERTIFICATE, "but a PRIVATE KEY"),
            (block(CERTIFICATE, "AQID"), PRIVATE_KEY, "but a CERTIFICATE"),
            (block("OPENSSH PRIVATE KEY", "AQID"), PRIVATE_KEY, "OPENSSH PRIVATE KEY isn't supported"),
        ] {
            assert!(refusal(&text, what).contains(expected), "{}", refusal(&text, what));
        }
    }
}
