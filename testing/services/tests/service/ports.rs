//! Calls a service with HTTP and plain gRPC, with and without credentials.

use std::fs;
use std::io::Read as _;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tonic::Code;
use tonic::transport::Channel;
use wire::service::replicated_client::ReplicatedClient;
use wire::service::{Call, Calls, Command, Kind, Value};

use crate::processes::{Nodes, expect, until};

fn connect(nodes: &Nodes, node: u32) -> ReplicatedClient<Channel> {
    ReplicatedClient::new(
        Channel::from_shared(format!("http://{}", nodes.addresses(node)[0])).unwrap().connect_lazy(),
    )
}

#[tokio::test]
async fn every_node_answers_http_and_grpc_and_an_idempotency_key_counts_once() {
    let mut nodes = Nodes::start("counter", 3, "");
    let key = "Idempotency-Key: order-17\r\n";
    assert_eq!(nodes.post(1, "execute", key, r#"{"Add":5}"#), (200, "5\n".into()));
    nodes.restart(1..=3);
    for node in 1..=3 {
        assert_eq!(nodes.post(node, "execute", key, "\u{feff}{\"Add\":5}\r\n"), (200, "5\n".into()));
        assert_eq!(nodes.post(node, "query", "", "1"), (200, "5\n".into()));
        let mut grpc = connect(&nodes, node);
        let command = Command { json: r#"{"Add":5}"#.into(), idempotency_key: "order-17".into() };
        assert_eq!(grpc.execute(command).await.unwrap().into_inner().json, "5");
        let refusal = grpc.query(Value { json: "x".into() }).await.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument);
        assert_eq!(refusal.metadata().get("synod-outcome").unwrap(), "not executed");
        expect(nodes.http(node, "GET /api/v1/status", "", b""), 200, r#""service":"counter""#);
    }
    expect(nodes.post(1, "execute", key, r#"{"Add":6}"#), 400, "used for another command");
}

#[tokio::test]
async fn invalid_calls_are_refused_before_they_reach_the_log() {
    let mut nodes = Nodes::start("counter", 1, "");
    let deep = format!(r#"{{"Divide":{{"by":1,"x":{}"#, "[".repeat(100_000));
    for (body, reason) in [
        (r#"{"Sub":1}"#, "unknown variant `Sub`"),
        (r#"{"Divide":{"by":1,"bye":2}}"#, "unknown field `bye`"),
        (r#"{"Add":1} x"#, "trailing"),
        ("", "INVALID"),
        (&deep, "INVALID"),
    ] {
        expect(nodes.post(1, "execute", "", body), 400, reason);
    }
    expect(nodes.post(1, "execute", "", &" ".repeat((8 << 20) + 1)), 413, "8 MiB");
    expect(nodes.post(1, "execute", "Origin: https://page.example\r\n", r#"{"Add":1}"#), 403, "web pages");
    expect(nodes.post(1, "query", "Host: page.example\r\n", "1"), 403, "Host");

    let mut grpc = connect(&nodes, 1);
    let cluster = grpc.submit(Calls::default()).await.unwrap().into_inner().cluster;
    let call = |kind| Call { kind, json: r#"{"Complete":0}"#.into(), sequence: 1, ..Call::default() };
    let of_a_key = Call { json: r#"{"Add":1}"#.into(), session_low: 1, ..call(Kind::Command.into()) };
    for calls in [
        vec![of_a_key],
        vec![call(Kind::Control.into()), call(Kind::Members.into()), call(9)],
        vec![call(0); 257],
    ] {
        let results = grpc.submit(Calls { calls: calls.clone(), cluster: cluster.clone() }).await.unwrap();
        assert_eq!(results.get_ref().results.iter().filter(|result| result.is_error).count(), calls.len());
    }
    assert!(grpc.submit(Calls { calls: vec![Call::default(); 2000], cluster }).await.is_err());
    nodes.restart([1]);
    assert_eq!(nodes.cli("query 1"), (0, "0\n".into()));
}

#[tokio::test]
async fn a_client_learns_all_first_nodes_before_they_have_registered() {
    let mut nodes = Nodes::new("counter", 3, "");
    nodes.spawn(1);
    let client = nodes.client::<services::Counter>().await;
    nodes.restart([2, 3]);
    nodes.kill(1);
    assert_eq!(client.query(1).await, Ok(0));
}

/// Writes an authority, and certificates for three nodes and three users.
fn create_certificates(nodes: &Nodes) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority =
        CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
    fs::write(nodes.dir.path().join("ca.pem"), authority.pem()).unwrap();
    let host = nodes.addresses(1)[0].split(':').next().unwrap();
    for name in ["n1", "n2", "n3", "admin.users", "reader.users", "writer.users"] {
        let params =
            CertificateParams::new([host.to_owned(), format!("{name}.test.synod.internal")]).unwrap();
        let file = nodes.dir.path().join(name);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        fs::write(file.with_extension("pem"), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
        fs::write(file.with_extension("key"), key.serialize_pem()).unwrap();
    }
}

#[test]
fn tls_and_roles_apply_to_both_ports() {
    let settings = "cluster_name = 'test'\nauth.file = 'access.toml'\n\
                    tls = { cert = 'n#.pem', key = 'n#.key', ca = 'ca.pem', http = 'off' }";
    let mut nodes = Nodes::new("counter", 3, settings);
    create_certificates(&nodes);
    let access = "roles = { read = { read = ['counter'] }, write = { write = ['counter'] } }\n\
                  users.admin.roles = ['admin']\nusers.reader.roles = ['read']\nusers.writer.roles = ['write']\n";
    let file = nodes.dir.path().join("access.toml");
    fs::write(&file, access).unwrap();
    nodes.restart(1..=3);
    let cli = |user: &str, line: &str| {
        nodes.cli(&format!("{line} --cacert ca.pem --cert {user}.pem --key {user}.key"))
    };
    expect(cli("writer", r#"execute {"Add":3}"#), 0, "3");
    expect(cli("reader", "query 1"), 0, "3");
    expect(cli("reader", r#"execute {"Add":3}"#), 7, "may not write");
    expect(cli("writer", "member remove 3"), 7, "lacks the role admin");
    expect(cli("writer", "status"), 7, "lacks the role monitor");
    expect(nodes.cli("query 1 --cacert ca.pem"), 7, "NOT_AUTHENTICATED");
    assert_eq!(nodes.post(1, "query", "", "1").0, 401);
    expect(cli("admin", "member remove 3"), 0, "active version: 1");
    until(|| nodes.http(3, "GET /readyz", "", b"").1.contains("was removed").then_some(()));

    // The file is reloaded, but plain HTTP is no way around tls.clients.
    fs::write(&file, format!("{access}users.anonymous.roles = ['read']")).unwrap();
    until(|| nodes.post(1, "query", "", "1").1.contains("tls.clients requires TLS").then_some(()));
    until(|| (nodes.cli("query 1 --cacert ca.pem") == (0, "3\n".into())).then_some(()));
}

#[test]
fn a_node_registers_with_consul_under_the_name_of_its_service() {
    let agent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let _nodes = Nodes::start(
        "counter",
        1,
        &format!("cluster_name = 'test'\nconsul.address = '{}'", agent.local_addr().unwrap()),
    );
    let mut connection = agent.accept().unwrap().0;
    let mut request = String::new();
    while !request.ends_with('}') {
        let mut buffer = [0; 4096];
        match connection.read(&mut buffer).unwrap() {
            0 => connection = agent.accept().unwrap().0,
            length => request += str::from_utf8(&buffer[..length]).unwrap(),
        }
    }
    assert!(request.contains(r#""ID":"counter-test-1""#), "{request}");
    assert!(request.contains(r#""Name":"counter""#), "{request}");
}
