//! Protects the HTTP routes that show data against DNS rebinding: a web page points its own name to a loopback address,
//! and the browser then lets it read from there. Such a request has the page's name in `Host`.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use security::identity::host_of;

use crate::config::Config;
use crate::ports::access::caller_of;

const REFUSAL: &str = "this page shows data, so Host must be an IP address, localhost, or the node's name in its \
                       configuration; with a token or certificate, any Host is accepted\n";

/// The values of `Host` that a port accepts.
#[derive(Clone, Default)]
pub enum AllowedHosts {
    /// All values.
    #[default]
    Any,
    /// IP addresses, `localhost`, and these names.
    Own(Arc<[String]>),
}

impl AllowedHosts {
    /// A port that other machines can reach has names that the node can't know. So only a port on a loopback
    /// address is restricted.
    pub fn of(config: &Config, bound: IpAddr) -> AllowedHosts {
        if !bound.to_canonical().is_loopback() {
            return AllowedHosts::Any;
        }
        let advertised = config.nodes.iter().filter(|node| node.id == config.node).map(|node| &node.http);
        let addresses = advertised.chain([&config.listen.http]);
        AllowedHosts::Own(addresses.map(|address| host_of(address).to_ascii_lowercase()).collect())
    }

    /// The port doesn't matter, because it may be forwarded.
    fn allow(&self, authority: &str) -> bool {
        let AllowedHosts::Own(names) = self else { return true };
        let host = host_of(authority).trim_end_matches('.').to_ascii_lowercase();
        host == "localhost" || host.parse::<IpAddr>().is_ok() || names.contains(&host)
    }
}

/// Checks the `Host` of a request. Browsers always send it, so a request without one is accepted. So is
/// one with credentials, which a web page lacks.
pub async fn admit_host(State(hosts): State<AllowedHosts>, request: Request, next: Next) -> Response {
    let mut given = request.headers().get_all(header::HOST).iter();
    let has_credentials = caller_of(request.extensions()).is_some_and(|caller| !caller.user.is_anonymous());
    if has_credentials || given.all(|host| hosts.allow(&String::from_utf8_lossy(host.as_bytes()))) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, REFUSAL).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn a_loopback_port_accepts_only_names_that_a_web_page_cant_have() {
        let mut config = Config::example();
        config.listen.http = "Db1.internal:7301".to_string();
        let hosts = AllowedHosts::of(&config, LOOPBACK);
        for own in [
            "127.0.0.1:7301",
            "127.0.0.1",
            "[::1]:9",
            "[::1]",
            "LOCALHOST:80",
            "localhost.",
            "db1.internal:1",
        ] {
            assert!(hosts.allow(own), "{own}");
        }
        for foreign in ["rebound.example:7301", "localhost.example", "127.0.0.1.example:7301", ""] {
            assert!(!hosts.allow(foreign), "{foreign}");
        }
    }

    #[test]
    fn an_open_port_accepts_any_name() {
        let config = Config::example();
        assert!(AllowedHosts::of(&config, [0, 0, 0, 0].into()).allow("db1.example"));
    }
}
