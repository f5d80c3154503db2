//! The identities of nodes and users: DNS names in certificates, and hashes of tokens.

use ring::digest::{SHA256, digest};

/// The end of every identity. The top-level domain is reserved for private use.
const DOMAIN: &str = ".synod.internal";
/// Maximum length of a part of a DNS name.
const LABEL_BYTES_MAX: usize = 63;
/// The beginning of the hash of a token.
pub(crate) const HASH_PREFIX: &str = "sha256:";

/// Checks the name of a cluster or user, which becomes one part of a DNS name.
///
/// # Errors
/// The rule for names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let has_length = (1..=LABEL_BYTES_MAX).contains(&name.len());
    if has_length && name.chars().all(is_allowed) && name.trim_matches('-') == name {
        return Ok(());
    }
    Err(format!("a name has 1 to {LABEL_BYTES_MAX} lowercase letters, digits and inner dashes"))
}

/// The name in the certificate of a cluster's own authority.
pub fn of_cluster(cluster: &str) -> String {
    format!("{cluster}{DOMAIN}")
}

/// The name in the certificate of a node.
pub fn of_node(cluster: &str, node: u32) -> String {
    format!("n{node}.{cluster}{DOMAIN}")
}

/// The name in the certificate of a user.
pub fn of_user(cluster: &str, user: &str) -> String {
    format!("{user}.users.{cluster}{DOMAIN}")
}

/// Whether a name in a certificate stands for a cluster, a node or a user, and not for a host.
pub fn is_identity(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with(DOMAIN)
}

/// The cluster among the names of an authority's certificate.
pub fn cluster_in(names: &[String]) -> Option<&str> {
    only_label(names, DOMAIN)
}

/// The node of `cluster` among the names of a certificate.
pub(crate) fn node_in(names: &[String], cluster: &str) -> Option<u32> {
    let node = only_label(names, &format!(".{cluster}{DOMAIN}"))?.strip_prefix('n')?.parse().ok()?;
    names.contains(&of_node(cluster, node)).then_some(node)
}

/// The user of `cluster` among the names of a certificate.
pub(crate) fn user_in<'a>(names: &'a [String], cluster: &str) -> Option<&'a str> {
    only_label(names, &of_user(cluster, ""))
}

/// Returns the part before `suffix` if exactly one name has it. A wildcard isn't a name.
fn only_label<'a>(names: &'a [String], suffix: &str) -> Option<&'a str> {
    let labels = names.iter().filter_map(|name| name.strip_suffix(suffix));
    let mut labels = labels.filter(|label| check_name(label).is_ok());
    labels.next().filter(|_| labels.next().is_none())
}

/// Returns the host of `host:port`, `host` or `[IPv6 address]:port`, without brackets.
pub fn host_of(address: &str) -> &str {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, _)) => host,
        None => address.rsplit_once(':').map_or(address, |(host, _)| host),
    }
}

/// The hash of a token, as the access file has it.
pub fn hash_of_token(token: &[u8]) -> String {
    format!("{HASH_PREFIX}{}", sha256(token))
}

/// A short hash, by which people can compare files.
pub fn fingerprint(bytes: &[u8]) -> String {
    sha256(bytes)[..8].to_owned()
}

fn sha256(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    digest(&SHA256, bytes).as_ref().iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_exact_name_is_an_identity() {
        let names = |labels: &[&str]| labels.iter().map(|label| of_cluster(label)).collect::<Vec<_>>();
        assert_eq!(node_in(&names(&["n3.prod", "n4.test"]), "prod"), Some(3));
        assert_eq!(user_in(&names(&["n3.users.prod"]), "prod"), Some("n3"));
        for wrong in
            [&["*.prod"][..], &["n03.prod"], &["n3.test"], &["n3.users.prod"], &["n3.prod", "n4.prod"]]
        {
            assert_eq!(node_in(&names(wrong), "prod"), None, "{wrong:?}");
        }
        for wrong in ["*.users.prod", "a.b.users.prod", "shop.users.test", "shop.prod"] {
            assert_eq!(user_in(&names(&[wrong]), "prod"), None, "{wrong}");
        }
    }

    #[test]
    fn the_hash_of_a_token_is_its_sha256() {
        let expected = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hash_of_token(b"abc"), expected);
    }
}
