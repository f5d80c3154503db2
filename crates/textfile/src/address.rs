//! Parses the address of a node, as people write it.

/// Converts an address or a URL to `host:port`.
pub fn host_and_port(text: &str) -> Option<String> {
    let text = text.trim();
    let bare = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://")).unwrap_or(text);
    let bare = bare.trim_end_matches('/');
    let (host, port) = bare.rsplit_once(':')?;
    (!host.is_empty() && port.parse::<u16>().is_ok() && !bare.contains(char::is_whitespace))
        .then(|| bare.to_owned())
}
