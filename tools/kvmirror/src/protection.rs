//! Finds out whether a copy would be less protected than its original. A cluster counts as its least protected node.

use std::collections::BTreeSet;
use std::time::Duration;

use client::v1::{PortSecurity, SecurityStatus, StatusRequest, TlsMode, UserRole, WhoAmIRequest};
use client::{Client, ClientOptions};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvstore::mirror::Side;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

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
    /// Whether the node has an access file or a token file. Nodes before 0.4.0 don't say.
    pub(crate) controls_access: Option<bool>,
    /// The roles of a caller without credentials.
    strangers: Vec<UserRole>,
}

/// Checks that the other cluster protects the data of `primary` as well as `primary` does.
///
/// # Errors
/// [`Refusal::Unprotected`], or the error of a cluster that doesn't answer.
pub(crate) async fn check(primary: Side, clusters: [(&Client, ClientOptions); 2]) -> Result<(), Error> {
    let read = async |side: Side| {
        let (client, options) = &clusters[side as usize];
        read_nodes(client, options).await.map_err(|error| Error::Call(side, error))
    };
    let mut both: [Vec<NodeSecurity>; 2] = tokio::try_join!(read(Side::Source), read(Side::Target))?.into();
    // A refused call appears in a node's audit log, so it is made only if the access files differ.
    let files: BTreeSet<&str> = both.iter().flatten().map(|node| &*node.status.access_fingerprint).collect();
    if files.len() > 1 {
        for side in Side::BOTH {
            for node in both[side as usize].iter_mut().filter(|node| node.has_users()) {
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

/// Reads the settings of the nodes that answer. Returns at least one.
pub(crate) async fn read_nodes(
    client: &Client,
    options: &ClientOptions,
) -> Result<Vec<NodeSecurity>, client::Error> {
    let routing = client.routing().await;
    let members = routing.groups.iter().flat_map(|group| &group.members).map(|member| &member.address);
    let addresses: BTreeSet<&String> = options.endpoints.iter().chain(members).collect();
    let reads: FuturesUnordered<_> =
        addresses.into_iter().map(|address| read_node(address, options)).collect();
    let mut answers = reads.filter_map(std::future::ready);
    let mut nodes = vec![answers.next().await.ok_or_else(|| no_answer("no node reports its status"))?];
    let deadline = Instant::now() + STRAGGLER_TIMEOUT;
    while let Ok(Some(node)) = timeout_at(deadline, answers.next()).await {
        nodes.push(node);
    }
    Ok(nodes)
}

async fn read_node(address: &str, options: &ClientOptions) -> Option<NodeSecurity> {
    let mut admin = client::admin(address, options.timeout, &options.access).await.ok()?;
    let status = admin.status(StatusRequest {}).await.ok()?.into_inner().security.unwrap_or_default();
    let controls_access = match admin.who_am_i(WhoAmIRequest {}).await {
        Ok(user) => Some(user.get_ref().access_control),
        Err(refusal) if refusal.code() == Code::Unimplemented => None,
        Err(_) => return None,
    };
    let has_client_ca = status.certificates.iter().any(|file| file.key == "tls.client_ca");
    let needs_certificate = has_client_ca && requires_tls(status.clients);
    let is_open = controls_access == Some(false) && !needs_certificate;
    let strangers =
        Vec::from_iter(is_open.then(|| UserRole { name: ADMIN.to_owned(), ..UserRole::default() }));
    Some(NodeSecurity { address: address.to_owned(), status, controls_access, strangers })
}

/// Returns the roles of the user `anonymous`, which an access file may have.
async fn ask_as_stranger(address: &str, options: &ClientOptions) -> Result<Vec<UserRole>, client::Error> {
    let mut access = options.access.clone();
    access.token = None;
    access.dialer = None;
    if let Some(tls) = &mut access.tls {
        tls.identity = None;
    }
    match client::admin(address, options.timeout, &access).await?.who_am_i(WhoAmIRequest {}).await {
        Ok(user) => Ok(user.into_inner().roles),
        Err(refusal) if matches!(refusal.code(), Code::Unauthenticated | Code::Unimplemented) => {
            Ok(Vec::new())
        }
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
    lacks(|node| requires_tls(node.status.clients)).then_some(Protection::ClientTls)
}

/// Whether a role allows something with keys that none of the others allows.
fn exceeds(role: &UserRole, others: &[&UserRole]) -> bool {
    let writable = || others.iter().flat_map(|other| &other.write);
    let readable = || others.iter().flat_map(|other| &other.read).chain(writable());
    role.name == ADMIN
        || role.write.iter().any(|prefix| !writable().any(|allowed| prefix.starts_with(allowed)))
        || role.read.iter().any(|prefix| !readable().any(|allowed| prefix.starts_with(allowed)))
}

fn requires_tls(port: Option<PortSecurity>) -> bool {
    port.unwrap_or_default().mode() == TlsMode::Require
}

impl NodeSecurity {
    fn has_users(&self) -> bool {
        !self.status.access_fingerprint.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(mode: TlsMode) -> Option<PortSecurity> {
        Some(PortSecurity { mode: mode.into(), plain_connections: 0 })
    }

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
        let admin = UserRole { name: ADMIN.to_owned(), ..UserRole::default() };
        for (weaker, protection) in [
            (node(|it| it.strangers = vec![admin]), Protection::Credentials),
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
    fn strangers_may_read_of_a_copy_only_what_they_may_read_of_the_original() {
        assert_eq!(missing(&[with_public("a/")], &[with_public("a/b/")]), None);
        assert_eq!(missing(&[with_public("a/")], &[with_public("")]), Some(Protection::Credentials));
    }
}
