//! A gateway with TLS beyond loopback. Its connections here are in memory, so no port opens.

use std::sync::atomic::Ordering::Relaxed;

use client::{Access, ClientOptions, Token};
use ring::digest::{SHA256, digest};
use tokio::time::sleep;

use super::{MS, TestCluster, TestGateway, is_error, start_cluster};
use crate::resp::Reply;

const PUBLIC: &str = "--listen 0.0.0.0:6379 --tls-cert cert.pem --tls-key key.pem";

#[tokio::test]
async fn a_cluster_without_users_serves_strangers_only_on_request() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, PUBLIC);
    for (login, code) in
        [("PING", "NOAUTH"), ("AUTH x", "ERR"), ("AUTH app x", "ERR"), ("HELLO 2 AUTH a x", "ERR")]
    {
        let mut stranger = gateway.connect();
        let reply = stranger.call(login).await;
        assert!(is_error(&reply, code), "{login}: {reply:?}");
        assert!(format!("{reply:?}").contains("--allow-anonymous"), "{login}: {reply:?}");
        assert!(is_error(&stranger.call("SET a 1").await, "NOAUTH"), "{login}");
    }
    let mut open = TestGateway::start(&cluster, &format!("{PUBLIC} --allow-anonymous"));
    assert_eq!(open.connect().call("INCR a").await, Some(Reply::Integer(1)));
}

#[tokio::test]
async fn a_cluster_that_is_down_at_the_start_admits_no_stranger_later() {
    let cluster = start_cluster(1).await;
    let mut outage = Vec::new();
    for node in 1..=3 {
        outage.push(cluster.crash(node).await.unwrap());
    }
    let mut gateway = TestGateway::start(&cluster, PUBLIC);
    gateway.tasks.spawn(gateway.logins.clone().watch_access_control());
    assert!(is_error(&gateway.connect().call("AUTH x").await, "TRYAGAIN"));
    assert!(!gateway.logins.gateway.serves_nobody.load(Relaxed));
    drop(outage);
    sleep(20_000 * MS).await;
    assert!(gateway.logins.gateway.serves_nobody.load(Relaxed));
    assert!(is_error(&gateway.connect().call("AUTH x; GET a").await, "NOAUTH"));
}

/// The login is like one from before the cluster dropped its users: the nodes ignore its token.
#[tokio::test]
async fn a_login_ends_when_nothing_checks_its_token() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "");
    let mut client = gateway.connect();
    assert_eq!(client.call("AUTH app x; INCR a").await, Some(Reply::Integer(1)));
    gateway.tasks.spawn(gateway.logins.clone().watch_access_control());
    sleep(1000 * MS).await;
    assert_eq!(client.call("INCR a").await, None);
}

/// It needs real nodes, because simulated ones read no access file.
#[tokio::test]
async fn a_cluster_with_an_anonymous_user_serves_only_its_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("access.toml");
    let hash = cmdline::output::hex(digest(&SHA256, b"right").as_ref());
    let users = format!(
        "users.anonymous.roles = ['admin']\nusers.ann = {{ roles = ['admin'], tokens = ['sha256:{hash}'] }}\n"
    );
    std::fs::write(&file, users).unwrap();
    let builder = TestCluster::builder().mode(testcluster::Mode::Live).replicas(1).groups(1).shards(1);
    let cluster = builder.configure(move |config| config.auth.file.clone_from(&file)).start().await.unwrap();
    let access = Access { token: Some(Token::new("right").unwrap()), ..Access::default() };
    let options =
        ClientOptions { endpoints: cluster.endpoints(), timeout: 120_000 * MS, access, ..Default::default() };
    let mut gateway =
        TestGateway::start_with(options, &format!("{PUBLIC} --share-credentials --reply-timeout 2m"));
    assert!(is_error(&gateway.connect().call("GET a").await, "NOAUTH"));
    assert!(is_error(&gateway.connect().call("AUTH wrong").await, "WRONGPASS"));
    assert_eq!(gateway.connect().call("AUTH right; INCR a").await, Some(Reply::Integer(1)));
}
