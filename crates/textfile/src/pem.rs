//! Reads the certificates or the private key in a PEM file.
//!
//! TLS libraries skip whatever they don't recognize, so they lose the second certificate of two files that were joined
//! without a line break. This reader returns every block in a form that they all accept, or refuses the file.

use std::path::Path;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::NotText;

/// The label of certificates.
const CERTIFICATE: &str = "CERTIFICATE";
/// The label of private keys. It also stands for the older forms of RSA and ECDSA keys.
const PRIVATE_KEY: &str = "PRIVATE KEY";

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The text from one `BEGIN` to the next.
struct Block<'a> {
    line: usize,
    label: &'a str,
    /// The text up to the `END`; `None` if a marker is missing or damaged.
    body: Option<&'a str>,
}

/// Reads all blocks with the label `CERTIFICATE`, or the first with `PRIVATE KEY`, and returns them as plain PEM.
/// Blocks may be indented or share lines, and each may have its own encoding.
///
/// # Errors
/// The same as [`crate::read`], and if the file has no such block, or one that can't be used.
pub fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, NotText> {
    parse(&crate::read_bytes(path)?, what).map(String::into_bytes)
}

fn parse(bytes: &[u8], what: &str) -> Result<String, NotText> {
    crate::recognise(bytes)?;
    let refusal = |reason: String| NotText::new(reason, None);
    // PEM is ASCII. The other bytes are byte order marks, the upper halves of UTF-16, or parts of comments.
    let text: String =
        bytes.iter().filter(|byte| matches!(byte, 1..0x80)).map(|byte| char::from(*byte)).collect();
    // A copy from JSON has escaped line breaks.
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace("\\r", " ").replace("\\n", " ");
    let blocks = blocks(&text, what);
    let found: Vec<_> =
        blocks.iter().filter(|block| block.label.ends_with(what)).map(Block::to_pem).collect();
    let Some(first) = found.first() else {
        return Err(refusal(format!("holds no {what} as PEM{}", other_contents(bytes, &blocks))));
    };
    if what == PRIVATE_KEY {
        return found.iter().find(|key| key.is_ok()).unwrap_or(first).clone().map_err(refusal);
    }
    found.into_iter().collect::<Result<_, _>>().map_err(refusal)
}

/// Returns the blocks that aren't commented out with `#`. One with a damaged label counts as `wanted`.
fn blocks<'a>(text: &'a str, wanted: &'a str) -> Vec<Block<'a>> {
    let mut blocks = Vec::new();
    let mut line = 1;
    let mut before = "";
    for (index, part) in text.split(BEGIN).enumerate() {
        let mut outside = part;
        if index > 0 {
            let (label, rest) =
                part.split_once(DASHES).filter(|(it, _)| !it.contains('\n')).unwrap_or(("", part));
            let (body, after) = rest.split_once(&format!("{END}{label}{DASHES}")).unzip();
            let margin = before.rsplit('\n').next().unwrap_or_default().trim();
            // Other text before the marker may be meant to disable the block, so the block must not count.
            let is_marked = margin.is_empty() || margin.ends_with(DASHES);
            if !margin.starts_with('#') {
                let label = if label.is_empty() { wanted } else { label };
                blocks.push(Block { line, label, body: body.filter(|_| is_marked) });
            }
            outside = after.unwrap_or_default();
        }
        line += part.matches('\n').count();
        let lacks_begin = |text: &str| text.trim().starts_with("-----END CERTIFICATE-----");
        if let Some(lines_after) = outside.rsplit('\n').position(lacks_begin) {
            blocks.push(Block { line: line - lines_after, label: CERTIFICATE, body: None });
        }
        before = part;
    }
    blocks
}

impl Block<'_> {
    fn to_pem(&self) -> Result<String, String> {
        let Block { line, label, body } = *self;
        let is_encrypted =
            label == "ENCRYPTED PRIVATE KEY" || body.is_some_and(|it| it.contains("Proc-Type:"));
        let label = match label {
            _ if is_encrypted => {
                return Err(
                    "the private key has a password; `openssl pkey -in FILE` prints it without one".into()
                );
            }
            "CERTIFICATE" | "X509 CERTIFICATE" => CERTIFICATE,
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => label,
            "TRUSTED CERTIFICATE" => {
                return Err(format!(
                    "line {line}: a TRUSTED CERTIFICATE isn't supported; `openssl x509 -in FILE` prints a plain one"
                ));
            }
            _ => return Err(format!("line {line}: the format {} isn't supported", label.escape_debug())),
        };
        let der = body.and_then(|body| BASE64.decode(body.split_ascii_whitespace().collect::<String>()).ok());
        let der = der.filter(|der| !der.is_empty());
        let der =
            der.ok_or_else(|| format!("line {line}: the {} is incomplete or damaged", label.to_lowercase()))?;
        let lines: String = der.chunks(48).map(|chunk| BASE64.encode(chunk) + "\n").collect();
        Ok(format!("{BEGIN}{label}{DASHES}\n{lines}{END}{label}{DASHES}\n"))
    }
}

/// Describes a file that lacks the wanted block.
fn other_contents(bytes: &[u8], blocks: &[Block<'_>]) -> &'static str {
    let has = |what: &str| blocks.iter().any(|block| block.label.ends_with(what));
    match bytes {
        // A SEQUENCE that begins with a version number or another SEQUENCE.
        [0x30, 0x82, ..] | [0x30, 0x81, _, 2 | 0x30, ..] | [0x30, _, 2, 1, ..] => {
            " but DER or PKCS #12; `openssl` converts it"
        }
        // "-----BEGIN" in base64, as in a Secret of Kubernetes.
        _ if bytes.starts_with(b"LS0tLS1CRUdJT") => " but base64; `base64 -d FILE` prints the PEM",
        _ if has("CERTIFICATE REQUEST") => " but a signing request; an authority must sign it first",
        _ if has("PKCS7") => " but PKCS #7; `openssl pkcs7 -print_certs -in FILE` prints its certificates",
        _ if has(PRIVATE_KEY) => " but a private key",
        _ if has("PUBLIC KEY") => " but a public key",
        _ if has(CERTIFICATE) => " but a certificate",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    fn refusal(text: &str, what: &str) -> String {
        parse(text.as_bytes(), what).unwrap_err().reason
    }

    #[test]
    fn no_certificate_of_a_bundle_is_lost_however_it_was_joined() {
        let one = block(CERTIFICATE, "AQID");
        let two = block(CERTIFICATE, "BAU=");
        let both = format!("{one}{two}");
        let utf16 =
            |text: &str| Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
        for saved in [
            format!("{}{two}", one.trim_end()).into_bytes(),
            format!("\u{feff}{one}\u{feff}{two}").into_bytes(),
            format!("{one}\t\u{a0} {}", two.replace('\n', "\n    ")).into_bytes(),
            format!("{one}{}", two.replace(CERTIFICATE, "X509 CERTIFICATE")).into_bytes(),
            format!("{one}{}{two}", block(PRIVATE_KEY, "AA==")).into_bytes(),
            both.replace('\n', "\r\n").into_bytes(),
            both.replace('\n', "\r").into_bytes(),
            both.replace('\n', " ").into_bytes(),
            both.replace('\n', "\\n").into_bytes(),
            [one.as_bytes(), b"CN = Z\xfcrich\n", two.as_bytes()].concat(),
            [one.as_bytes(), &utf16(&two)].concat(),
            [&utf16(&one), two.as_bytes()].concat(),
        ] {
            assert_eq!(parse(&saved, CERTIFICATE), Ok(both.clone()), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_certificate_that_is_commented_out_doesnt_count() {
        let one = block(CERTIFICATE, "AQID");
        let two = block(CERTIFICATE, "BAU=");
        for disabled in [format!("#{one}"), one.lines().map(|line| format!("# {line}\n")).collect()] {
            assert_eq!(parse(format!("{disabled}{two}").as_bytes(), CERTIFICATE), Ok(two.clone()));
        }
        assert!(refusal(&format!("old {one}{two}"), CERTIFICATE).starts_with("line 1: "));
    }

    #[test]
    fn a_damaged_certificate_is_refused_with_its_line() {
        let good = block(CERTIFICATE, "AQID");
        for (bad, expected) in [
            (good.replace("-----END CERTIFICATE-----\n", ""), "line 4: the certificate is incomplete"),
            (good.replace("-----BEGIN", "----BEGIN"), "line 6: the certificate is incomplete"),
            (good.replacen("CERTIFICATE-----", "CERTIFICATE", 1), "line 4: the certificate is incomplete"),
            (good.replace("AQID", "A?ID"), "line 4: the certificate is incomplete"),
            (block("TRUSTED CERTIFICATE", "AQID"), "line 4: a TRUSTED CERTIFICATE"),
        ] {
            let refusal = refusal(&format!("{good}{bad}{good}"), CERTIFICATE);
            assert!(refusal.starts_with(expected), "{bad}: {refusal}");
        }
    }

    #[test]
    fn a_key_is_found_among_other_blocks_and_its_password_is_named() {
        let key = block("EC PRIVATE KEY", "AQID");
        let file = block("EC PARAMETERS", "AA==") + &block(CERTIFICATE, "?") + &key;
        assert_eq!(parse(file.as_bytes(), PRIVATE_KEY), Ok(key));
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
            (block("CERTIFICATE REQUEST", "AQID"), CERTIFICATE, "but a signing request"),
            (block(PRIVATE_KEY, "AQID"), CERTIFICATE, "but a private key"),
            (block(CERTIFICATE, "AQID"), PRIVATE_KEY, "but a certificate"),
            (block("OPENSSH PRIVATE KEY", "AQID"), PRIVATE_KEY, "OPENSSH PRIVATE KEY isn't supported"),
            (BASE64.encode(block(CERTIFICATE, "AQID")), CERTIFICATE, "but base64"),
            ("0w\u{2}\u{1}\u{1}".to_owned(), PRIVATE_KEY, "but DER"),
        ] {
            assert!(refusal(&text, what).contains(expected), "{}", refusal(&text, what));
        }
    }
}
