//! Finds out whether a copy would be less protected than its original. A cluster counts as its least protected node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Access, Client, ClientOptions};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvstore::mirror::Side;
use tokio::time::{Instant, timeout_at};
use tonic::Code;
use wire::v1::{
    PortSecurity, SecurityStatus, StatusRequest, TlsMode, UserRole, WhoAmIRequest, WhoAmIResponse,
};

use crate::cluster::no_answer;
use crate::error::{Error, Protection, Refusal};

/// Maximum time that the other nodes of a cluster get after the first has answered. A dead node must not delay a command.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
/// The role that may do everything.
const ADMIN: &str = "admin";

/// The security settings of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSecurity {
    address: String,
    pub(crate) status: SecurityStatus,
    /// Whether the node has an access file or a token file. `None` if the node was only probed.
    pub(crate) controls_access: Option<bool>,
    /// The roles of a caller without credentials.
    strangers: Vec<UserRole>,
    /// Whether its cluster lists a client address beyond loopback.
    is_on_network: bool,
    /// Whether it has answered only as to a stranger. Its `status` then assumes the best of all that wasn't seen.
    is_probed: bool,
}

/// Checks that the other cluster protects the data of `primary` as well as `primary` does.
///
/// # Errors
/// [`Refusal::Unprotected`], or the error of a cluster that doesn't answer.
pub(crate) async fn check(primary: Side, clusters: [(&Client, ClientOptions); 2]) -> Result<(), Error> {
    let read = async |side: Side| {
        let (client, options) = &clusters[side as usize];
        read_cluster(client, options).await.map_err(|error| Error::Call(side, error))
    };
    let mut both: [Vec<NodeSecurity>; 2] = tokio::try_join!(read(Side::Source), read(Side::Target))?.into();
    // A refused call appears in a node's audit log, so it is made only if the clusters differ.
    let files: BTreeSet<&str> = both.iter().flatten().map(|node| &*node.status.access_fingerprint).collect();
    if files.len() > 1 || is_local(&both[0]) != is_local(&both[1]) {
        for side in Side::BOTH {
            for node in both[side as usize].iter_mut().filter(|node| node.has_users() && !node.is_probed) {
                let asked = ask_as_stranger(&node.address, &clusters[side as usize].1).await;
                node.strangers = asked.map_err(|error| Error::Call(side, error))?;
            }
        }
    }
    match missing(&both[primary as usize], &both[primary.other() as usize]) {
        Some(protection) => Err(Refusal::Unprotected(primary.other(), protection).into()),
        None => Ok(()),
    }
}

/// Reads the settings of all registered nodes that answer. A node without replicas counts too, since it forwards calls.
async fn read_cluster(client: &Client, options: &ClientOptions) -> Result<Vec<NodeSecurity>, client::Error> {
    let mut listed = member_addresses(client).await;
    listed.extend(client.shardmaster().nodes().await?.nodes.into_iter().map(|node| node.client_address));
    let is_on_network = !listed.iter().all(|address| is_loopback(address));
    let mut nodes = read_nodes(listed, options).await?;
    for node in &mut nodes {
        node.is_on_network = is_on_network;
    }
    Ok(nodes)
}

/// The client addresses of the nodes that have replicas.
pub(crate) async fn member_addresses(client: &Client) -> BTreeSet<String> {
    let routing = client.routing().await;
    routing.groups.iter().flat_map(|group| &group.members).map(|member| member.address.clone()).collect()
}

/// Reads the settings of the endpoints and of these nodes, as far as they answer. The first has reported its status.
pub(crate) async fn read_nodes(
    mut addresses: BTreeSet<String>,
    options: &ClientOptions,
) -> Result<Vec<NodeSecurity>, client::Error> {
    addresses.extend(options.endpoints.iter().cloned());
    let reads: FuturesUnordered<_> =
        addresses.iter().map(|address| read_or_probe(address, options)).collect();
    let mut answers = reads.filter_map(std::future::ready);
    let mut nodes: Vec<NodeSecurity> = Vec::new();
    while nodes.first().is_none_or(|node| node.is_probed) {
        nodes.insert(0, answers.next().await.ok_or_else(|| no_answer("no node reports its status"))?);
    }
    let deadline = Instant::now() + STRAGGLER_TIMEOUT;
    while let Ok(Some(node)) = timeout_at(deadline, answers.next()).await {
        nodes.push(node);
    }
    Ok(nodes)
}

/// A node that refuses the mirror's TLS or credentials isn't down, and may serve strangers.
async fn read_or_probe(address: &str, options: &ClientOptions) -> Option<NodeSecurity> {
    if let Some(node) = read_node(address, options).await {
        return Some(node);
    }
    if options.access.tls.is_none() && options.access.token.is_none() {
        return None;
    }
    let address = options.access.address_of(address).ok()?;
    let ask = async |access: Access| {
        let mut admin = client::admin(address, options.timeout, &access).await.ok()?;
        Some(admin.who_am_i(WhoAmIRequest {}).await)
    };
    // The default has neither TLS nor credentials.
    let (clients, strangers) = match ask(Access::default()).await {
        Some(Ok(user)) => (TlsMode::Off, roles(user.into_inner())),
        Some(Err(refusal)) if refusal.code() == Code::Unauthenticated => (TlsMode::Off, Vec::new()),
        // A port that requires TLS closes a plain connection without an answer.
        Some(Err(_)) | None => {
            (TlsMode::Require, roles(ask(without_credentials(options)).await?.ok()?.into_inner()))
        }
    };
    let status = SecurityStatus {
        peers: port(TlsMode::Require),
        clients: port(clients),
        access_fingerprint: "unknown".to_owned(),
        ..SecurityStatus::default()
    };
    Some(NodeSecurity {
        address: address.to_owned(),
        status,
        strangers,
        is_probed: true,
        ..NodeSecurity::default()
    })
}

async fn read_node(address: &str, options: &ClientOptions) -> Option<NodeSecurity> {
    let mut admin = client::admin(address, options.timeout, &options.access).await.ok()?;
    let status = admin.status(StatusRequest {}).await.ok()?.into_inner().security.unwrap_or_default();
    let controls_access = admin.who_am_i(WhoAmIRequest {}).await.ok()?.get_ref().access_control;
    let has_client_ca = status.certificates.iter().any(|file| file.key == "tls.client_ca");
    let needs_certificate = has_client_ca && requires_tls(status.clients);
    let is_open = !controls_access && !needs_certificate;
    let strangers = Vec::from_iter(is_open.then(admin_role));
    Some(NodeSecurity {
        address: address.to_owned(),
        status,
        controls_access: Some(controls_access),
        strangers,
        ..NodeSecurity::default()
    })
}

fn admin_role() -> UserRole {
    UserRole { name: ADMIN.to_owned(), ..UserRole::default() }
}

fn roles(user: WhoAmIResponse) -> Vec<UserRole> {
    if user.access_control { user.roles } else { vec![admin_role()] }
}

fn without_credentials(options: &ClientOptions) -> Access {
    let mut access = options.access.clone();
    access.token = None;
    access.dialer = None;
    if let Some(tls) = &mut access.tls {
        tls.identity = None;
    }
    access
}

/// Returns the roles of the user `anonymous`, which an access file may have.
async fn ask_as_stranger(address: &str, options: &ClientOptions) -> Result<Vec<UserRole>, client::Error> {
    let access = without_credentials(options);
    match client::admin(address, options.timeout, &access).await?.who_am_i(WhoAmIRequest {}).await {
        Ok(user) => Ok(user.into_inner().roles),
        Err(refusal) if refusal.code() == Code::Unauthenticated => Ok(Vec::new()),
        Err(_) => Err(no_answer("a node doesn't report the rights of strangers")),
    }
}

/// Returns a protection that all nodes of the original have, and some node of the copy lacks.
fn missing(original: &[NodeSecurity], copy: &[NodeSecurity]) -> Option<Protection> {
    let lacks = |has: fn(&NodeSecurity) -> bool| original.iter().all(has) && !copy.iter().all(has);
    let public: Vec<&UserRole> = original.iter().flat_map(|node| &node.strangers).collect();
    if !public.iter().any(|role| role.name == ADMIN) {
        if copy.iter().flat_map(|node| &node.strangers).any(|role| exceeds(role, &public)) {
            return Some(Protection::Credentials);
        }
        if lacks(NodeSecurity::has_users) {
            return Some(Protection::Roles);
        }
    }
    if lacks(|node| requires_tls(node.status.peers)) {
        return Some(Protection::PeerTls);
    }
    if lacks(|node| requires_tls(node.status.clients)) {
        return Some(Protection::ClientTls);
    }
    (is_local(original) && copy.iter().any(NodeSecurity::is_open_to_network)).then_some(Protection::Loopback)
}

/// Whether a cluster serves only its own machine, as far as its nodes report.
fn is_local(nodes: &[NodeSecurity]) -> bool {
    !nodes.iter().any(|node| node.is_on_network || node.status.open_peer_port == Some(true))
}

/// As for a node, any name but `localhost` is beyond loopback.
fn is_loopback(address: &str) -> bool {
    address.parse().is_ok_and(|found: SocketAddr| found.ip().to_canonical().is_loopback())
        || address.split_once(':').is_some_and(|(host, _)| host.eq_ignore_ascii_case("localhost"))
}

/// Whether a role allows something with keys that none of the others allows.
fn exceeds(role: &UserRole, others: &[&UserRole]) -> bool {
    let writable = || others.iter().flat_map(|other| &other.write);
    let readable = || others.iter().flat_map(|other| &other.read).chain(writable());
    role.name == ADMIN
        || role.write.iter().any(|prefix| !writable().any(|allowed| prefix.starts_with(allowed)))
        || role.read.iter().any(|prefix| !readable().any(|allowed| prefix.starts_with(allowed)))
}

fn port(mode: TlsMode) -> Option<PortSecurity> {
    Some(PortSecurity { mode: mode.into(), plain_connections: 0 })
}

fn requires_tls(port: Option<PortSecurity>) -> bool {
    port.unwrap_or_default().mode() == TlsMode::Require
}

impl NodeSecurity {
    fn has_users(&self) -> bool {
        !self.status.access_fingerprint.is_empty()
    }

    /// A node of release 0.6.0 reports an open peer port only as one of its warnings, so any warning counts.
    fn may_have_open_peer_port(&self) -> bool {
        let is_suspect = !requires_tls(self.status.peers) && !self.status.warnings.is_empty();
        self.status.open_peer_port.unwrap_or(is_suspect)
    }

    /// Whether other machines get at its data without credentials, or without TLS.
    fn is_open_to_network(&self) -> bool {
        let serves_strangers = self.strangers.iter().any(|role| exceeds(role, &[]));
        self.may_have_open_peer_port()
            || self.is_on_network && (serves_strangers || !requires_tls(self.status.clients))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with users and TLS, after an edit.
    fn node(edit: impl FnOnce(&mut NodeSecurity)) -> NodeSecurity {
        let mut node = NodeSecurity::default();
        node.status.access_fingerprint = "f".to_owned();
        node.status.peers = port(TlsMode::Require);
        node.status.clients = port(TlsMode::Require);
        edit(&mut node);
        node
    }

    fn with_public(prefix: &str) -> NodeSecurity {
        node(|it| it.strangers = vec![UserRole { read: vec![prefix.into()], ..UserRole::default() }])
    }

    #[test]
    fn one_weaker_node_makes_a_copy_less_protected() {
        for (weaker, protection) in [
            (node(|it| it.strangers = vec![admin_role()]), Protection::Credentials),
            (with_public("a/"), Protection::Credentials),
            (node(|it| it.status.access_fingerprint.clear()), Protection::Roles),
            (node(|it| it.status.peers = port(TlsMode::Dial)), Protection::PeerTls),
            (node(|it| it.status.clients = port(TlsMode::Accept)), Protection::ClientTls),
        ] {
            let secure = [node(|_| ())];
            let mixed = [node(|_| ()), weaker];
            assert_eq!(missing(&secure, &mixed), Some(protection));
            assert_eq!(missing(&mixed, &secure), None);
            assert_eq!(missing(&mixed, &mixed), None);
        }
    }

    #[test]
    fn a_copy_of_a_cluster_on_loopback_leaves_loopback_only_with_tls_and_credentials() {
        let plain = |is_on_network| {
            [NodeSecurity { strangers: vec![admin_role()], is_on_network, ..NodeSecurity::default() }]
        };
        let public = [NodeSecurity { is_on_network: true, ..with_public("a/") }];
        assert_eq!(missing(&plain(false), &plain(true)), Some(Protection::Loopback));
        assert_eq!(missing(&plain(false), &public), Some(Protection::Loopback));
        assert_eq!(missing(&plain(false), &[node(|it| it.is_on_network = true)]), None);
        for (original, copy) in [(false, false), (true, false), (true, true)] {
            assert_eq!(missing(&plain(original), &plain(copy)), None);
        }
        assert!(
            ["127.9.8.7:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "LocalHost:1"].into_iter().all(is_loopback)
        );
        assert!(!["192.0.2.1:1", "db1:1", "localhost.example:1"].into_iter().any(is_loopback));
    }

    #[test]
    fn a_copy_of_a_cluster_on_loopback_has_no_open_peer_port() {
        let plain = |open_peer_port, warnings: &[&str]| {
            let warnings = warnings.iter().map(ToString::to_string).collect();
            let status = SecurityStatus { open_peer_port, warnings, ..SecurityStatus::default() };
            [NodeSecurity { status, ..NodeSecurity::default() }]
        };
        let local = plain(Some(false), &["a warning"]);
        assert_eq!(missing(&local, &local), None);
        assert_eq!(missing(&local, &plain(Some(true), &[])), Some(Protection::Loopback));
        assert_eq!(missing(&local, &plain(None, &[])), None);
        assert_eq!(missing(&local, &plain(None, &["a warning"])), Some(Protection::Loopback));
        assert_eq!(
            missing(&plain(None, &["a warning"]), &plain(Some(true), &[])),
            Some(Protection::Loopback)
        );
    }

    #[test]
    fn strangers_may_read_of_a_copy_only_what_they_may_read_of_the_original() {
        assert_eq!(missing(&[with_public("a/")], &[with_public("a/b/")]), None);
        assert_eq!(missing(&[with_public("a/")], &[with_public("")]), Some(Protection::Credentials));
    }
}
