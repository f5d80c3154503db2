//! Decides which requests the server answers, by the same rules as the console.
//!
//! `Host` must name the loopback interface, because a foreign page can point any other name to 127.0.0.1 (DNS
//! rebinding). Any port is fine, since `ssh -L` can forward another one. `Origin` must be the page at that port.
//!
//! Only a request with the key reaches an attached program. The others change nothing, and reveal only the public
//! manual.

use std::hash::{BuildHasher as _, RandomState};

use hyper::header::{self, HeaderMap, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

/// Names of the loopback interface.
const LOOPBACK: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Returns the status and text of the refusal, unless the request comes from the laboratory's own page.
pub(crate) fn check(request: &Parts) -> Result<(), (StatusCode, &'static str)> {
    let Parts { method, uri, headers, .. } = request;
    let port = only(headers, header::HOST).and_then(loopback_port);
    let is_own = |host: &str| port.is_some() && loopback_port(host) == port;
    if port.is_none() || uri.authority().is_some_and(|host| !is_own(host.as_str())) {
        return Err((StatusCode::MISDIRECTED_REQUEST, "Open the address that `cargo lab` printed."));
    }
    let has_body = !matches!(*method, Method::GET | Method::HEAD);
    let origin = only(headers, header::ORIGIN).and_then(|origin| origin.strip_prefix("http://"));
    if (has_body || headers.contains_key(header::ORIGIN)) && !origin.is_some_and(is_own) {
        return Err((StatusCode::FORBIDDEN, "Only the laboratory's own page may send requests."));
    }
    // A foreign page can't send this type without the server's consent.
    let body_type = only(headers, header::CONTENT_TYPE).and_then(|value| value.split(';').next());
    if has_body && body_type.map(str::trim) != Some("application/json") {
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, "The body must be application/json."));
    }
    Ok(())
}

/// Returns a text that nobody can guess. The operating system seeds the hasher.
pub(crate) fn new_key() -> String {
    let hasher = RandomState::new();
    format!("{:016x}{:016x}", hasher.hash_one(0), hasher.hash_one(1))
}

/// Compares a text with a key, in a time that doesn't reveal where they differ.
pub(crate) fn is_key(given: &[u8], key: &str) -> bool {
    given.len() == key.len() && given.iter().zip(key.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b)) == 0
}

/// Returns the port of `host[:port]` if the host is the loopback interface.
fn loopback_port(authority: &str) -> Option<u16> {
    let authority = authority.to_ascii_lowercase();
    match LOOPBACK.iter().find_map(|name| authority.strip_prefix(name))? {
        // Browsers leave out the default port.
        "" => Some(80),
        rest => rest.strip_prefix(':')?.parse().ok(),
    }
}

/// Returns the value of a header that occurs exactly once.
fn only(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    values.next().is_none().then(|| first.to_str().ok())?
}
