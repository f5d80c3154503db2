//! Tests TLS and tokens with real processes: who is accepted, who is refused, and with which message.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustix::process::{Pid, Signal};
use tests::nodes::{Nodes, Plan, TIMEOUT, addresses, until};
use tests::stderr;

const TOKEN: &str = "the-token-of-this-test";

/// A certificate authority, with a directory for its files.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    name: &'static str,
}

impl Authority {
    fn new(dir: &Path, name: &'static str) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap();
        let authority = Authority { issuer, dir: dir.to_path_buf(), name };
        std::fs::write(authority.ca(), authority.issuer.pem()).unwrap();
        authority
    }

    fn ca(&self) -> String {
        self.file("ca")
    }

    fn file(&self, what: &str) -> String {
        self.dir.join(format!("{}-{what}.pem", self.name)).display().to_string()
    }

    /// Creates a certificate and a key, and returns their files.
    fn sign(&self, who: &str, names: &[&str]) -> (String, String) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let cert = CertificateParams::new(names).unwrap().signed_by(&key, &self.issuer).unwrap();
        let files = (self.file(&format!("{who}-cert")), self.file(&format!("{who}-key")));
        std::fs::write(&files.0, cert.pem()).unwrap();
        std::fs::write(&files.1, key.serialize_pem()).unwrap();
        files
    }
}

/// A cluster of one node.
struct Node(Nodes);

impl Node {
    /// Starts the node. No other test may use this address.
    fn start(ip: Ipv4Addr, settings: &[&str]) -> Node {
        let mut plan = settings.iter().fold(Plan::new(1), |plan, setting| plan.with(setting));
        plan.groups = 1;
        let mut nodes = Nodes::at(plan, vec![ip]);
        // The log contains everything, so that the test finds secrets in it.
        nodes.node_mut(1).within = vec!["env".to_string(), "KVSERVER_LOG=trace".to_string()];
        nodes.start_all();
        let node = Node(nodes);
        until("a node that is ready", TIMEOUT, || {
            node.page("/readyz", "").starts_with("HTTP/1.1 200").then_some(())
        });
        node
    }

    fn page(&self, path: &str, header: &str) -> String {
        tests::page(&format!("{}:7300", self.0.node(1).ip), path, header)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(tests::binaries().join("kvctl"));
        command.args(["-e", &self.0.endpoint(1)]).args(arguments).env_clear().env("KVCTL_TIMEOUT", "60s");
        command.env(tests::NODE_TIMEOUT.0, "60s").stdin(Stdio::null());
        command
    }

    fn kvctl(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    fn ok(&self, arguments: &[&str]) -> String {
        tests::stdout(&mut self.command(arguments))
    }

    /// Records the cluster as `kvctl console` does, until the recording has a write. The file must be new.
    fn records(&self, credentials: &[&str], file: &Path) {
        let mut console =
            self.command(&[credentials, &["console", "--record", &file.display().to_string()]].concat());
        let mut console = console.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        until("a recording with a write", TIMEOUT, || {
            self.ok(&[credentials, &["put", "recorded", "v"]].concat());
            let text = std::fs::read_to_string(file).unwrap_or_default();
            // The state of replicas comes from questions, and what they choose from their traces.
            [r#""k":"replica""#, r#""k":"chosen""#].iter().all(|kind| text.contains(kind)).then_some(())
        });
        rustix::process::kill_process(Pid::from_child(&console), Signal::INT).unwrap();
        assert!(console.wait().unwrap().success());
    }

    /// Runs a command that must be refused without retries. Returns the message.
    fn refused(&self, arguments: &[&str]) -> String {
        let mut command = self.command(arguments);
        // With retries, the command would last longer than the test waits.
        command.env("KVCTL_TIMEOUT", "5m").stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        until("a refusal", TIMEOUT, || child.try_wait().unwrap());
        let output = child.wait_with_output().unwrap();
        let text = stderr(&output);
        assert_eq!(output.status.code(), Some(7), "{arguments:?}: {text}");
        assert!(text.starts_with("error[NOT_AUTHENTICATED]: "), "{text}");
        assert!(text.contains("hint: "), "{text}");
        assert!(text.contains("outcome: not executed"), "{text}");
        text
    }
}

#[test]
#[ignore = "slow: runs kvctl against a node that logs everything"]
fn a_token_is_asked_for_everywhere_but_for_health() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let tokens = file("tokens", &format!("# an old one and\n{TOKEN}-old\n# a new one\n{TOKEN}\n"));
    let right = file("right", TOKEN);
    let wrong = file("wrong", "not-the-token-of-this-test");
    let node = Node::start(addresses(1)[0], &["--auth.token_file", &tokens]);
    for token in [&right, &tokens] {
        node.ok(&["--token-file", token, "put", "k", "v"]);
        assert_eq!(node.ok(&["--token-file", token, "-o", "raw", "get", "k"]), "v");
        node.ok(&["--token-file", token, "status"]);
        let moving = node.ok(&["--token-file", token, "-o", "json", "status"]);
        assert!(moving.contains("\"migrations\":["), "the shardmaster is asked with the token: {moving}");
        assert!(node.ok(&["--token-file", token, "config", "query"]).contains("config 1 of 1"));
    }
    node.records(&["--token-file", &right], &dir.path().join("recording"));
    let refused = dir.path().join("refused").display().to_string();
    for command in [
        &["console", "--record", &refused][..],
        &["put", "k", "w"],
        &["get", "k"],
        &["status"],
        &["log", "show", "--group", "1"],
        &["shard", "list"],
    ] {
        assert!(node.refused(command).contains("a token is needed"));
        let message = node.refused(&[&["--token-file", &wrong], command].concat());
        assert!(message.contains("isn't one of this node's"), "{message}");
        assert!(!message.contains("of-this-test"), "{message}");
    }
    assert_eq!(
        node.ok(&["--token-file", &right, "-o", "raw", "get", "k"]),
        "v",
        "refused writes had no effect"
    );
    for path in ["/metrics", "/api/v1/state", "/api/v1/events"] {
        let page = node.page(path, "");
        assert!(page.starts_with("HTTP/1.1 401"), "{page}");
        assert!(page.contains("www-authenticate: Bearer"), "{page}");
    }
    let bearer = format!("Authorization: Bearer {TOKEN}\r\n");
    assert!(node.page("/metrics", &bearer).starts_with("HTTP/1.1 200"));
    let not_a_token = "Authorization: Bearer not-the-token-of-this-test\r\n";
    assert!(node.page("/metrics", not_a_token).starts_with("HTTP/1.1 401"));
    assert!(node.page("/livez", "").starts_with("HTTP/1.1 200"));
    grpc(&node.0.endpoint(1));
    let log = node.0.node(1).log();
    assert!(log.contains("TRACE"), "a token is in the log");
    assert!(!log.contains("of-this-test"), "a token is in the log");
}

/// Checks that health checks work without a token, and nothing else does.
fn grpc(address: &str) {
    use tonic::metadata::MetadataValue;
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::{v1, v1alpha};
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let health = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await;
        assert!(health.is_ok(), "{health:?}");
        let is_refused = |status: tonic::Status| {
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
            assert_eq!(status.metadata().get("synod-code").unwrap(), "NOT_AUTHENTICATED");
            assert_eq!(status.metadata().get("synod-outcome").unwrap(), "not executed");
        };
        let mut kv = wire::v1::kv_client::KvClient::new(channel.clone());
        is_refused(kv.get(wire::v1::GetRequest::default()).await.unwrap_err());
        let mut resent = tonic::Request::new(wire::v1::IncrRequest::default());
        resent.metadata_mut().insert("grpc-previous-rpc-attempts", 1.into());
        let refusal = kv.incr(resent).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::Unauthenticated);
        assert_eq!(refusal.metadata().get("synod-outcome").unwrap(), "unknown", "the first try may have run");
        let mut snapshots = wire::v1::snapshots_client::SnapshotsClient::new(channel.clone());
        is_refused(snapshots.take(wire::v1::TakeSnapshotRequest::default()).await.unwrap_err());
        is_refused(snapshots.submit(wire::v1::SnapshotCallRequest::default()).await.unwrap_err());
        let mut shardmaster = wire::v1::shardmaster_client::ShardmasterClient::new(channel.clone());
        is_refused(shardmaster.query(wire::v1::QueryRequest::default()).await.unwrap_err());
        is_refused(shardmaster.join(wire::v1::JoinRequest::default()).await.unwrap_err());
        is_refused(shardmaster.rebalance(wire::v1::RebalanceRequest::default()).await.unwrap_err());

        let mut reflection = ServerReflectionClient::new(channel.clone());
        let list = || {
            let message_request = Some(MessageRequest::ListServices(String::new()));
            let request = v1::ServerReflectionRequest { host: String::new(), message_request };
            tonic::Request::new(tokio_stream::once(request))
        };
        is_refused(reflection.server_reflection_info(list()).await.unwrap_err());
        let mut older = v1alpha::server_reflection_client::ServerReflectionClient::new(channel);
        let nothing = tokio_stream::empty::<v1alpha::ServerReflectionRequest>();
        is_refused(older.server_reflection_info(nothing).await.unwrap_err());
        let mut shown = list();
        let bearer: MetadataValue<_> = format!("Bearer {TOKEN}").parse().unwrap();
        shown.metadata_mut().insert("authorization", bearer);
        let mut answers = reflection.server_reflection_info(shown).await.unwrap().into_inner();
        assert!(format!("{:?}", answers.message().await.unwrap()).contains("synod.v1.Shardmaster"));
    });
}

#[test]
fn tls_authenticates_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(dir.path(), "ours");
    let theirs = Authority::new(dir.path(), "theirs");
    let ip = addresses(1)[0];
    let (cert, key) = ours.sign("node", &[&ip.to_string(), "localhost"]);
    let (my_cert, my_key) = ours.sign("me", &["me"]);
    let (strange_cert, strange_key) = theirs.sign("stranger", &["stranger"]);
    let ca = ours.ca();
    let strange_ca = theirs.ca();
    let node = Node::start(ip, &["--tls.cert", &cert, "--tls.key", &key, "--tls.peers=off"]);
    node.ok(&["--cacert", &ca, "put", "k", "v"]);
    assert_eq!(node.ok(&["--cacert", &ca, "-o", "raw", "get", "k"]), "v");
    node.ok(&["--cacert", &ca, "status"]);
    assert!(node.ok(&["--cacert", &ca, "config", "query"]).contains("config 1 of 1"));
    for command in [&["get", "k"][..], &["status"]] {
        let message = node.refused(&[&["--cacert", &strange_ca], command].concat());
        assert!(message.contains("doesn't fit the authority"), "{message}");
    }
    let plain = node.kvctl(&["--timeout", "500ms", "get", "k"]);
    assert_eq!(plain.status.code(), Some(5), "{}", stderr(&plain));
    drop(node);

    let mutual = ["--tls.cert", &cert, "--tls.key", &key, "--tls.client_ca", &ca];
    let node = Node::start(ip, &[&mutual[..], &["--tls.peers=off", "--tls.http=off"]].concat());
    assert!(node.page("/metrics", "").starts_with("HTTP/1.1 200"));
    let events = node.page("/api/v1/events", "");
    assert!(events.starts_with("HTTP/1.1 401"), "key names need what the client port needs: {events}");
    let mine = ["--cacert", &ca, "--cert", &my_cert, "--key", &my_key];
    node.ok(&[&mine[..], &["put", "k", "v"]].concat());
    assert_eq!(node.ok(&[&mine[..], &["-o", "raw", "get", "k"]].concat()), "v");
    node.ok(&[&mine[..], &["status"]].concat());
    node.ok(&[&mine[..], &["config", "query"]].concat());
    node.records(&mine, &dir.path().join("recording"));
    let strange = ["--cacert", &ca, "--cert", &strange_cert, "--key", &strange_key];
    for command in [&["get", "k"][..], &["status"]] {
        for shown in [&["--cacert", &ca][..], &strange] {
            let message = node.refused(&[shown, command].concat());
            assert!(message.contains("client certificate"), "{message}");
        }
    }
}

#[test]
fn files_that_cant_be_used_are_a_mistake_of_configuration() {
    let missing = "/no/such/file.pem";
    for arguments in [
        &["--cacert", missing, "get", "k"][..],
        &["--token-file", missing, "get", "k"],
        &["--cert", missing, "get", "k"],
    ] {
        let output = tests::kvctl_alone(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", stderr(&output));
    }
    let mut kvserver = Command::new(tests::binaries().join("kvserver"));
    let node = ["--node", "1", "--data-dir", "d", "--nodes.0.id", "1", "--nodes.0.client", "localhost:1"];
    let more =
        ["--nodes.0.peer", "localhost:2", "--nodes.0.http", "localhost:3", "--auth.token_file", missing];
    let output = kvserver.args(node).args(more).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
    assert!(
        stderr(&output).contains("auth.token_file: /no/such/file.pem: No such file"),
        "{}",
        stderr(&output)
    );
}
