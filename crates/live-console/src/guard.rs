//! Decides which requests the console answers.
//!
//! The console can run commands on a demo cluster, so neither another user of the machine nor a foreign web
//! page may use it. Its port is open on 127.0.0.1 only. A request for data needs the random key that is part
//! of the printed address. `Host` must name the loopback interface, because any other name may have been pointed to
//! 127.0.0.1 by a foreign page (DNS rebinding). Its port may be any, since `ssh -L` can forward another one. `Origin`
//! must be the page at that same port.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::ConstantTimeEq as _;

use super::response::refuse;

/// The page may load only its own files.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// Headers of every response.
const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];
/// Names of the loopback interface.
const LOOPBACK: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// Types of the bodies that a page sends. A foreign page can't send them without the consent of the console.
const BODY_TYPES: [&str; 2] = ["application/json", "application/x-ndjson"];

/// The address and the key of a console.
pub(super) struct Guard {
    key: String,
    port: u16,
}

/// The reason why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// `Host` doesn't name the loopback interface.
    Host,
    /// The request comes from another page, or it changes something and doesn't say which page sent it.
    Origin,
    /// The body of the request has another type than the page would send.
    Type,
    /// The key is missing or wrong.
    Key,
}

impl Guard {
    /// Creates a random key for the console that listens at this port.
    pub(super) fn new(port: u16) -> Guard {
        let key = format!("{:032x}", rand::random::<u128>());
        Guard { key, port }
    }

    /// Returns the address to open in a browser. Browsers don't send the part after `#`, so the key appears
    /// in no log.
    pub(super) fn address(&self) -> String {
        format!("http://127.0.0.1:{}/#k={}", self.port, self.key)
    }

    fn check_source(method: &Method, uri: &Uri, headers: &HeaderMap) -> Result<(), Refusal> {
        let port = only(headers, header::HOST).and_then(loopback_port).ok_or(Refusal::Host)?;
        let is_own = |host: &[u8]| loopback_port(host) == Some(port);
        let in_uri = uri.authority().is_none_or(|authority| is_own(authority.as_str().as_bytes()));
        if !in_uri {
            return Err(Refusal::Host);
        }
        let changes = !matches!(*method, Method::GET | Method::HEAD);
        if changes || headers.contains_key(header::ORIGIN) {
            let host = only(headers, header::ORIGIN).and_then(|origin| origin.strip_prefix(b"http://"));
            if !host.is_some_and(is_own) {
                return Err(Refusal::Origin);
            }
        }
        let body_type =
            only(headers, header::CONTENT_TYPE).and_then(|value| value.split(|b| *b == b';').next());
        let is_known = |body: &[u8]| BODY_TYPES.iter().any(|known| known.as_bytes() == body.trim_ascii());
        if changes && !body_type.is_some_and(is_known) {
            return Err(Refusal::Type);
        }
        Ok(())
    }

    fn check_key(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let key = only(headers, header::AUTHORIZATION).and_then(|value| value.strip_prefix(b"Bearer "));
        match key {
            Some(key) if bool::from(key.ct_eq(self.key.as_bytes())) => Ok(()),
            _ => Err(Refusal::Key),
        }
    }
}

/// Returns the port of `host[:port]` if the host is the loopback interface.
fn loopback_port(authority: &[u8]) -> Option<u16> {
    let authority = str::from_utf8(authority).ok()?.to_ascii_lowercase();
    match LOOPBACK.iter().find_map(|name| authority.strip_prefix(name))? {
        // Browsers leave out the default port.
        "" => Some(80),
        rest => rest.strip_prefix(':')?.parse().ok(),
    }
}

/// Returns the value of a header that occurs exactly once.
fn only(headers: &HeaderMap, name: HeaderName) -> Option<&[u8]> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    values.next().is_none().then(|| first.as_bytes())
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, why) = match self {
            Refusal::Host => {
                (StatusCode::MISDIRECTED_REQUEST, "open the address that `kvctl console` printed")
            }
            Refusal::Origin => (StatusCode::FORBIDDEN, "only the console's own page may ask"),
            Refusal::Type => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body must be application/json"),
            Refusal::Key => (StatusCode::UNAUTHORIZED, "open the address that `kvctl console` printed"),
        };
        refuse(status, why)
    }
}

/// Refuses requests that don't come from the console's own page, and adds the headers of every response.
pub(super) async fn admit_page(request: Request, next: Next) -> Response {
    let mut response = match Guard::check_source(request.method(), request.uri(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Refuses requests without the key.
pub(super) async fn admit_key(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    match guard.check_key(request.headers()) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: [(&str, &str); 3] = [
        ("host", "127.0.0.1:7400"),
        ("origin", "http://127.0.0.1:7400"),
        ("content-type", "application/json; charset=utf-8"),
    ];

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let mut headers = HeaderMap::new();
        for (name, value) in pairs.iter().map(pair) {
            headers.append(name, value);
        }
        headers
    }

    #[track_caller]
    fn check(method: Method, uri: &str, pairs: &[(&'static str, &str)], expected: Result<(), Refusal>) {
        let checked = Guard::check_source(&method, &uri.parse().unwrap(), &headers(pairs));
        assert_eq!(checked, expected, "{method} {uri} {pairs:?}");
    }

    #[test]
    fn requests_of_the_page_are_answered() {
        check(Method::GET, "/", &PAGE[..1], Ok(()));
        check(Method::GET, "/", &[("host", "LocalHost:7400")], Ok(()));
        check(Method::GET, "http://localhost:7400/", &PAGE[..1], Ok(()));
        check(Method::POST, "/", &PAGE, Ok(()));
        let recording = ("content-type", "application/x-ndjson");
        check(Method::POST, "/", &[PAGE[0], ("origin", "http://localhost:7400"), recording], Ok(()));
    }

    #[test]
    fn the_page_may_be_opened_at_a_forwarded_port() {
        for host in ["127.0.0.1:9000", "localhost", "[::1]:9000"] {
            let origin = format!("http://{host}");
            check(Method::POST, "/", &[("host", host), ("origin", &origin), PAGE[2]], Ok(()));
            check(Method::POST, "/", &[("host", host), PAGE[1], PAGE[2]], Err(Refusal::Origin));
        }
    }

    #[test]
    fn another_host_is_refused() {
        for host in [
            "",
            "localhost.evil.example",
            "127.0.0.11:7400",
            "evil.example:7400",
            "127.0.0.1:7400.evil.example",
        ] {
            check(Method::GET, "/", &[("host", host)], Err(Refusal::Host));
        }
        check(Method::GET, "/", &[], Err(Refusal::Host));
        check(Method::GET, "/", &[PAGE[0], ("host", "evil.example")], Err(Refusal::Host));
        check(Method::GET, "http://evil.example/", &PAGE[..1], Err(Refusal::Host));
    }

    #[test]
    fn another_origin_is_refused() {
        for origin in ["null", "http://evil.example", "https://127.0.0.1:7400", "http://127.0.0.1:7401"] {
            check(Method::GET, "/", &[PAGE[0], ("origin", origin)], Err(Refusal::Origin));
            check(Method::POST, "/", &[PAGE[0], ("origin", origin), PAGE[2]], Err(Refusal::Origin));
        }
        check(Method::POST, "/", &[PAGE[0], PAGE[2]], Err(Refusal::Origin));
        check(Method::GET, "/", &[PAGE[0], PAGE[1], PAGE[1]], Err(Refusal::Origin));
    }

    #[test]
    fn a_body_that_a_form_could_send_is_refused() {
        check(Method::POST, "/", &PAGE[..2], Err(Refusal::Type));
        for body in ["text/plain", "application/x-www-form-urlencoded", "application/jsonp"] {
            check(Method::POST, "/", &[PAGE[0], PAGE[1], ("content-type", body)], Err(Refusal::Type));
        }
    }

    #[test]
    fn only_the_printed_key_opens() {
        let guard = Guard::new(7400);
        let (_, key) = guard.address().split_once("/#k=").map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap();
        assert_eq!(key.len(), 32);
        let tried = |value: &str| guard.check_key(&headers(&[("authorization", value)]));
        assert_eq!(tried(&format!("Bearer {key}")), Ok(()));
        let other = Guard::new(7400).key;
        for wrong in [&key[..], "", "Bearer ", &format!("Bearer {}", &key[1..]), &format!("Bearer {other}")] {
            assert_eq!(tried(wrong), Err(Refusal::Key), "{wrong}");
        }
        assert_eq!(guard.check_key(&HeaderMap::new()), Err(Refusal::Key));
    }
}
