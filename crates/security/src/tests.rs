//! Tests reloads and handshakes with real files and certificates, over connections in memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::io::{AsyncReadExt as _, duplex};
use tokio_rustls::rustls::pki_types::UnixTime;

use crate::caller::{Caller, Credentials, Denied};
use crate::certificate::Certificates;
use crate::link::{Link, Served, Side, Stream};
use crate::loaded::Loaded;
use crate::settings::{Mode, Port, Settings};
use crate::{Security, handshake, identity, refusal};

/// The certificates of these tests are valid from 1975 to 4096.
const NOW_S: u64 = 1_800_000_000;
const EXPIRED_S: u64 = 100 * NOW_S;
const ACCESS: &str = "[users.admin]\nroles = [\"admin\"]\n[users.shop]\nroles = []\n";
const MODES: [Mode; 4] = [Mode::Off, Mode::Accept, Mode::Dial, Mode::Require];

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
}

struct Node {
    dir: tempfile::TempDir,
    settings: Settings,
    security: Arc<Security>,
}

impl Node {
    fn new(id: u32, authority: &Authority, mode: Mode) -> Node {
        let settings = Settings { node: id, cluster_name: "prod".to_owned(), ..Settings::default() };
        let mut node = Node { dir: tempfile::tempdir().unwrap(), settings, security: Arc::default() };
        node.settings.tls.ca = node.write("ca", authority.pem());
        node.settings.tls.peers = Some(mode);
        node.settings.tls.http = Some(Mode::Off);
        node.settings.auth.file = node.write("access", ACCESS);
        node.certify(authority, &format!("n{id}.prod"));
        node.restart();
        node
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, contents).unwrap();
        path
    }

    fn certify(&mut self, authority: &Authority, name: &str) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = CertificateParams::new([identity::of_cluster(name)]).unwrap();
        self.settings.tls.cert = self.write("cert", params.signed_by(&key, authority).unwrap().pem());
        self.settings.tls.key = self.write("key", key.serialize_pem());
    }

    fn restart(&mut self) {
        self.security = Security::new(Loaded::new(self.settings.clone().read().unwrap(), NOW_S).unwrap());
    }

    async fn reload(&self) -> Result<(), String> {
        let has_changed = self.security.reload(self.settings.clone().read(), NOW_S);
        self.security.check_connections(has_changed, NOW_S).await;
        self.security.reload_error().map_or(Ok(()), Err)
    }

    /// Dials `other` in the belief that it is node `id`. Returns this end and the other.
    async fn dial_as(&self, other: &Node, port: Port, id: u32) -> io::Result<(Stream, Stream)> {
        let (near, far) = duplex(1 << 16);
        let is_tls = self.security.loaded().mode(Port::Peer) >= Mode::Dial;
        let (dialed, accepted) = tokio::join!(
            handshake::dial(&self.security, id, Box::new(near), "far:1"),
            handshake::accept(&other.security, port, Box::new(far), "near:1", is_tls)
        );
        Ok((dialed?, accepted?))
    }

    async fn dial(&self, other: &Node) -> io::Result<(Stream, Stream)> {
        self.dial_as(other, Port::Peer, other.settings.node).await
    }

    fn caller(&self, header: Option<&str>) -> Result<Caller, Denied> {
        let link = Link::new(Side::Accepted { port: Port::Http, was_asked: false }, "near:1", None);
        Caller::new(&self.security, Credentials::Direct(link, header.map(Vec::from)), "test")
    }
}

#[tokio::test(start_paused = true)]
async fn exactly_the_neighbouring_modes_connect_in_both_directions() {
    let authority = authority();
    for (a, b) in MODES.into_iter().flat_map(|a| MODES.map(|b| (a, b))) {
        let one = Node::new(1, &authority, a);
        let two = Node::new(2, &authority, b);
        let there = one.dial(&two).await;
        let back = two.dial(&one).await;
        assert_eq!(there.is_ok() && back.is_ok(), (a as u8).abs_diff(b as u8) <= 1, "{a:?} and {b:?}");
        if let Ok((_, accepted)) = there {
            assert_eq!(accepted.node, (a >= Mode::Dial).then_some(1), "{a:?} and {b:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_dialer_accepts_neither_another_node_nor_a_wildcard() {
    let authority = authority();
    let one = Node::new(1, &authority, Mode::Dial);
    let mut other = Node::new(2, &authority, Mode::Off);
    assert!(one.dial_as(&other, Port::Client, 2).await.is_ok());
    assert!(one.dial_as(&other, Port::Client, 3).await.is_err());
    other.certify(&authority, "*.prod");
    other.restart();
    let error = one.dial_as(&other, Port::Client, 2).await.err().unwrap().to_string();
    assert!(error.contains("must name n2.prod.synod.internal"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn open_connections_end_with_the_trust_in_them() {
    let old = authority();
    let new = authority();
    let one = Node::new(1, &old, Mode::Require);
    let mut two = Node::new(2, &old, Mode::Require);
    let (_dialed, accepted) = one.dial(&two).await.unwrap();
    let reading = tokio::spawn(async { Served(accepted, ()).read_u8().await });
    tokio::task::yield_now().await;
    two.security.check_connections(false, EXPIRED_S).await;
    assert_eq!(reading.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);

    let ((_dialed, from_one), (to_one, _accepted)) =
        (one.dial(&two).await.unwrap(), two.dial(&one).await.unwrap());
    let closed = || (from_one.link.is_closed(), to_one.link.is_closed());
    two.write("ca", old.pem() + &new.pem());
    two.reload().await.unwrap();
    assert_eq!(closed(), (false, false));
    two.certify(&new, "n2.prod");
    two.reload().await.unwrap();
    assert_eq!(closed(), (false, true), "it dials again with its new certificate");
    two.write("ca", new.pem());
    two.reload().await.unwrap();
    assert_eq!(closed(), (true, true));
}

#[tokio::test(start_paused = true)]
async fn plaintext_and_removed_peers_are_disconnected() {
    let authority = authority();
    let [mut one, mut two] = [1, 2].map(|id| Node::new(id, &authority, Mode::Accept));
    let (dialed, accepted) = one.dial(&two).await.unwrap();
    assert_eq!(two.security.plain_connections(Port::Peer), 1);
    for (node, mode) in [(&mut one, Mode::Dial), (&mut two, Mode::Require)] {
        node.settings.tls.peers = Some(mode);
        node.reload().await.unwrap();
    }
    assert!(dialed.link.is_closed());
    assert!(accepted.link.is_closed());

    let (_dialed, accepted) = one.dial(&two).await.unwrap();
    two.security.check_connections(two.security.refuse_nodes(&[1].into()), NOW_S).await;
    assert!(accepted.link.is_closed());
    assert_eq!(one.dial(&two).await.err().unwrap().to_string(), "n1 was removed from the cluster");
}

#[tokio::test(start_paused = true)]
async fn a_half_written_or_unfit_certificate_changes_nothing() {
    let ours = authority();
    let [one, mut two] = [1, 2].map(|id| Node::new(id, &ours, Mode::Require));
    for name in ["cert", "key", "ca"] {
        let whole = fs::read(two.dir.path().join(name)).unwrap();
        for length in (0..whole.len() - 1).step_by(7) {
            two.write(name, &whole[..length]);
            assert!(two.reload().await.unwrap_err().starts_with(&format!("tls.{name}: ")), "{length}");
        }
        two.write(name, whole);
        two.reload().await.unwrap();
    }
    two.write("key", KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem());
    assert!(two.reload().await.unwrap_err().contains("can't be used with its key"));
    for (issuer, name) in [(&authority(), "n2.prod"), (&ours, "n1.prod"), (&ours, "n2.test")] {
        two.certify(issuer, name);
        assert!(two.reload().await.unwrap_err().contains("would refuse it"), "{name}");
    }
    two.certify(&ours, "n2.prod");
    assert!(!two.security.reload(two.settings.clone().read(), EXPIRED_S));
    assert_eq!(two.security.reloads(), 0);
    assert!(one.dial(&two).await.is_ok());
}

#[tokio::test]
async fn a_missing_key_switches_no_protection_off() {
    let mut node = Node::new(1, &authority(), Mode::Require);
    let refused = |node: &Node, remove: fn(&mut Settings)| {
        let mut settings = node.settings.clone();
        remove(&mut settings);
        assert!(!node.security.reload(settings.read(), NOW_S));
        node.security.reload_error().unwrap()
    };
    assert!(refused(&node, |it| it.tls.peers = Some(Mode::Off)).starts_with("tls.peers: "));
    assert!(refused(&node, |it| it.auth.file.clear()).starts_with("auth.file: is missing"));
    assert!(refused(&node, |it| it.tls.key.clear()).starts_with("tls.key: is missing"));
    assert!(refused(&node, |it| it.tls.cert.clear()).starts_with("tls.cert: is missing"));
    assert!(refused(&node, |it| it.tls.ca.clear()).starts_with("tls.ca: is missing"));
    assert!(refused(&node, |it| it.cluster_name.clear()).starts_with("cluster_name: is missing"));
    assert!(
        refused(&node, |it| it.tls.cert = "/no/such.pem".into())
            .starts_with("tls.cert: /no/such.pem: No such")
    );

    node.settings.auth.file.clear();
    node.settings.auth.token_file = node.write("tokens", "sixteen-bytes-ok");
    node.settings.tls.client_ca = node.settings.tls.ca.clone();
    node.restart();
    assert!(refused(&node, |it| it.auth.token_file.clear()).starts_with("auth.token_file: is missing"));
    assert!(refused(&node, |it| it.tls.client_ca.clear()).starts_with("tls.client_ca: is missing"));
    node.security = Arc::default();
    assert!(refused(&node, |_| ()).starts_with("tls.clients: is missing"), "plain clients would be cut off");
    assert!(refused(&node, |it| it.tls.peers = None).starts_with("tls.peers: is missing"));
}

#[tokio::test(start_paused = true)]
async fn a_certificate_closes_the_peer_port_by_default() {
    let authority = authority();
    let [plain, mut secured] = [1, 2].map(|id| Node::new(id, &authority, Mode::Off));
    secured.settings.tls.peers = None;
    secured.restart();
    assert!(plain.dial(&secured).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_page_with_data_ends_when_the_client_port_needs_more() {
    let authority = authority();
    let [reader, mut node] = [1, 2].map(|id| Node::new(id, &authority, Mode::Off));
    node.settings.tls.clients = Some(Mode::Accept);
    node.restart();
    let (_near, with_data) = reader.dial_as(&node, Port::Http, 2).await.unwrap();
    let (_near, with_metrics) = reader.dial_as(&node, Port::Http, 2).await.unwrap();
    assert_eq!(node.security.admit_to_data(&with_data.link, "/data"), Ok(()));
    node.settings.tls.clients = Some(Mode::Require);
    node.reload().await.unwrap();
    assert!(with_data.link.is_closed());
    assert!(!with_metrics.link.is_closed());
}

#[test]
fn an_http_port_that_requires_tls_asks_for_the_certificate_of_the_client_port() {
    let mut node = Node::new(1, &authority(), Mode::Require);
    node.settings.auth.file.clear();
    node.settings.tls.client_ca = node.settings.tls.ca.clone();
    node.settings.tls.http = None;
    node.restart();
    let admits = |chain| {
        let link = Link::new(Side::Accepted { port: Port::Http, was_asked: true }, "near:1", Some(chain));
        Caller::new(&node.security, Credentials::Direct(link, None), "/metrics").is_ok()
    };
    assert!(!admits(Certificates(Vec::new())));
    assert!(admits(node.security.loaded().certificates()[0].1.clone()));
}

#[tokio::test]
async fn the_encoding_of_an_access_file_doesnt_matter() {
    let node = Node::new(1, &authority(), Mode::Off);
    let expected = node.security.loaded().access_fingerprint();
    let windows = format!("\u{feff}{}", ACCESS.replace('\n', "\r\n"));
    for bytes in [windows.encode_utf16().flat_map(u16::to_le_bytes).collect(), windows.into_bytes()] {
        node.write("access", bytes);
        node.reload().await.unwrap();
        assert_eq!(node.security.loaded().access_fingerprint(), expected);
    }
}

#[tokio::test]
async fn any_token_of_the_file_is_good_and_nothing_else() {
    let mut node = Node::new(1, &authority(), Mode::Off);
    node.settings.auth.file.clear();
    node.restart();
    let before_tokens = node.caller(None).unwrap();
    node.settings.auth.token_file =
        node.write("tokens", "# of the team\nsixteen-bytes-ok\n\n  another-long-token  \n");
    node.reload().await.unwrap();
    assert!(before_tokens.check_current().is_err());
    assert!(node.caller(None).is_err());
    for wrong in ["Bearer sixteen-bytes-no", "Bearer ", "Bearer", "", "Basic sixteen-bytes-ok", "é"] {
        assert!(node.caller(Some(wrong)).is_err(), "{wrong}");
    }
    let [kept, removed] = ["Bearer sixteen-bytes-ok", "bearer another-long-token"]
        .map(|header| node.caller(Some(header)).unwrap());
    node.write("tokens", "sixteen-bytes-ok");
    node.reload().await.unwrap();
    assert_eq!(kept.check_current(), Ok(()));
    assert!(matches!(Arc::new(removed).revoked().await, Denied::NotAuthenticated(_)));
}

#[tokio::test]
async fn a_certificate_that_clients_refuse_is_explained_and_not_reloaded() {
    let authority = authority();
    let mut node = Node::new(1, &authority, Mode::Off);
    let mut certify = |edit: fn(&mut CertificateParams), key: KeyPair| {
        let mut params = CertificateParams::new([identity::of_node("prod", 1)]).unwrap();
        edit(&mut params);
        node.settings.tls.cert = node.write("cert", params.signed_by(&key, &authority).unwrap().pem());
        node.settings.tls.key = node.write("key", key.serialize_pem());
        node.security.reload(node.settings.clone().read(), NOW_S);
        let started = Loaded::new(node.settings.clone().read().unwrap(), NOW_S).unwrap();
        (node.security.reload_error().unwrap_or_default(), started.warnings(NOW_S).join("\n"))
    };
    let (error, warnings) = certify(
        |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    assert!(error.contains("(CA:TRUE)"), "{error}\n{warnings}");
    assert_eq!(warnings, error, "{error}\n{warnings}");
    let (error, _) = certify(
        |it| it.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth],
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    assert!(error.ends_with("lacks serverAuth"), "{error}");
    let (error, warnings) = certify(|_| (), KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
    assert!(error.is_empty(), "{error}\n{warnings}");
    assert!(warnings.contains("Python"), "{error}\n{warnings}");
    assert_eq!(
        certify(|_| (), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
        (String::new(), String::new())
    );
}

#[test]
fn only_a_signature_that_clients_verify_needs_a_supported_algorithm() {
    let authority = authority();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "node");
    let own = params
        .signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &authority)
        .unwrap();
    // Changes the object identifier of ECDSA with SHA-256 to that with SHA-512.
    let with_sha512 = |der: &[u8]| {
        let mut der = der.to_vec();
        while let Some(at) = der.windows(8).position(|it| it == b"\x2a\x86\x48\xce\x3d\x04\x03\x02") {
            der[at + 7] = 4;
        }
        der.into()
    };
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW_S));
    let refusal = |chain| refusal::by_clients(&Certificates(chain), None, now);
    assert!(refusal(vec![with_sha512(own.der())]).unwrap().contains("SHA-512"));
    assert_eq!(refusal(vec![own.der().clone(), with_sha512(authority.der())]), None);
}

#[test]
fn an_unusable_key_or_chain_is_explained() {
    let authority = authority();
    let node = Node::new(1, &authority, Mode::Require);
    let error = || Loaded::new(node.settings.clone().read().unwrap(), NOW_S).err().unwrap().1;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new([identity::of_node("prod", 1)]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    node.write("cert", params.self_signed(&key).unwrap().pem());
    assert!(error().contains("tls.key doesn't belong to the first certificate"), "{}", error());
    node.write("key", key.serialize_pem());
    assert!(error().contains("would refuse it: the certificate is that of an authority"), "{}", error());
    node.write("key", "-----BEGIN RSA PRIVATE KEY-----\nAQID\n-----END RSA PRIVATE KEY-----\n");
    assert!(error().contains("RSA with 2048 to 4096 bits"), "{}", error());
}

#[tokio::test]
async fn a_star_in_a_prefix_gets_a_warning() {
    let node = Node::new(1, &authority(), Mode::Off);
    node.write("access", format!("{ACCESS}[roles.a]\nread = 'a/*'\n[roles.b]\nwrite = ['b/']\n"));
    node.reload().await.unwrap();
    let expected = "auth.file: a prefix of the role \"a\" has a *, which is literal text and no wildcard";
    assert_eq!(node.security.loaded().warnings(NOW_S), [expected]);
}
