//! Parses the address of a node, as people write it.

/// Converts an address or an `http://` URL to `host:port`. It refuses any other scheme, because the result couldn't show
/// that `https://` requires TLS.
pub fn host_and_port(text: &str) -> Option<String> {
    let text = text.trim();
    let bare = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let (host, port) = bare.rsplit_once(':')?;
    let is_bare = !bare.contains(|c: char| c.is_whitespace() || c == '/');
    (!host.is_empty() && port.parse::<u16>().is_ok() && is_bare).then(|| bare.to_owned())
}
