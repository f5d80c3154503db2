//! Tests roles on streams, revocation and the audit log, on an encrypted demo. `tests/scripts/security.sh` tries
//! every unary call and page.

use std::fs;
use std::path::Path;

use client::{Access, Client, ClientOptions, ErrorKind, Identity, Tls};
use kvstore::command::{Op, Request, ShardId};
use kvstore::query::{Answer, ChangeQuery, Query, RangeQuery, ShardCursor, Source, Subject};
use kvstore::range::KeyRange;
use kvstore::txn::{Compare, Condition, Txn, TxnOp};
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use tests::nodes::{TIMEOUT, until};
use tests::{Demo, stderr};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};
use wire::v1;
use wire::v1::answer::Result as Answered;
use wire::v1::call::Kind;
use wire::v1::client_client::ClientClient;
use wire::v1::kv_client::KvClient;

const SHARD: ShardId = ShardId(0);
const ONLY_ADMIN: &str = "[users.admin]\nroles = [\"admin\"]\n";

fn start(nodes: &str) -> Demo {
    Demo::start(&["--tls", "--groups", "1", "--shards", "1", "--nodes", nodes])
}

fn options(demo: &Demo, user: &str) -> ClientOptions {
    let read = |name: String| fs::read(demo.dir().join("certs").join(name)).unwrap();
    let identity = Some(Identity { cert: read(format!("{user}.pem")), key: read(format!("{user}.key")) });
    let access = Access { tls: Some(Tls { ca: read("ca.pem".into()), identity }), ..Access::default() };
    ClientOptions { endpoints: demo.endpoints(), access, timeout: TIMEOUT, ..ClientOptions::default() }
}

async fn unary(demo: &Demo, user: &str) -> KvClient<client::Authorized> {
    let access = options(demo, user).access;
    KvClient::new(access.authorize(access.channel(&demo.port(1, "client"), TIMEOUT).await.unwrap()))
}

fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}

/// A stream of the user shop, without the client library.
struct Stream(mpsc::Sender<v1::ClientFrame>, Streaming<v1::ServerFrame>);

impl Stream {
    /// Connects to node 1, which relays the stream if it is for another node.
    async fn open(demo: &Demo, node: u32) -> Stream {
        let access = options(demo, "shop").access;
        let channel = access.channel(&demo.port(1, "client"), TIMEOUT).await.unwrap();
        let mut client = ClientClient::new(access.authorize(wire::relay::through(channel, node)));
        let (calls, frames) = mpsc::channel(1);
        Stream(calls, client.connect(ReceiverStream::new(frames)).await.unwrap().into_inner())
    }

    async fn call(&mut self, id: u64, kind: Kind) -> Answered {
        let call = v1::Call {
            id,
            group: 1,
            kind: Some(kind),
            consistency: v1::Consistency::Stale.into(),
            lock_token: 0,
            timeout_ms: 0,
        };
        self.0.send(v1::ClientFrame { calls: vec![call], traced: Vec::new() }).await.unwrap();
        loop {
            if let Some(answer) = self.1.message().await.unwrap().unwrap().answers.pop() {
                return answer.result.unwrap();
            }
        }
    }

    async fn may(&mut self, kind: Kind) -> bool {
        !matches!(self.call(1, kind).await, Answered::Refusal(refusal) if refusal.code() == v1::Code::NotAllowed)
    }
}

async fn end_of<T>(mut responses: Streaming<T>) -> Code {
    let end = async {
        loop {
            match responses.message().await {
                Ok(response) => assert!(response.is_some(), "the stream ended without a reason"),
                Err(status) => return status.code(),
            }
        }
    };
    timeout(TIMEOUT, end).await.unwrap()
}

fn read(query: &Query) -> Kind {
    Kind::Read(codec::encode(query).into())
}

fn write(op: Op, sent_at: u64) -> Kind {
    let sequence = Sequence(1);
    let ack_through = Sequence(0);
    let sent_at = LogTime(sent_at);
    let request = Request { client: ClientId(7), sequence, ack_through, sent_at, shard: SHARD, op };
    Kind::Write(codec::encode(&request).into())
}

/// Returns all kinds of reads and of writes with a key.
fn calls_with(key: &str) -> (Vec<Kind>, Vec<Kind>) {
    let key = || Vec::from(key);
    let shards = || vec![ShardCursor { shard: SHARD, after: None }];
    let txn = |op| Box::new(Txn { compares: Vec::new(), then: Vec::new(), otherwise: vec![op] });
    let when = |condition| {
        Op::Txn(Txn { compares: vec![Compare { key: key(), condition }], ..Txn::default() }.into())
    };
    let range = || KeyRange::of_prefix(&key());
    let changed = |subject| Query::Changed(ChangeQuery { revisions: vec![(SHARD, 0)], subject }.into());
    let reads = vec![
        read(&Query::Range(
            RangeQuery { source: Source::Shards(vec![SHARD]), range: range(), page: None }.into(),
        )),
        read(&changed(Subject::Keys(vec![key()]))),
        read(&changed(Subject::Pairs(range()))),
        read(&changed(Subject::Count(range(), 0))),
        read(&Query::Keys(vec![(SHARD, "cart/1".into()), (SHARD, key())])),
        read(&Query::KeysAndRevisions(
            vec![(SHARD, "cart/1".into()), (SHARD, key())],
            kvstore::query::Values::Omitted,
        )),
        write(when(Condition::Deadline(None)), 0),
        write(when(Condition::ThenKeepsDeadline { held: true }), 0),
        read(&Query::Get { shard: SHARD, key: key() }),
        read(&Query::Ttl { shard: SHARD, key: key() }),
        read(&Query::Scan { shards: shards(), prefix: key(), limit: 1, keys_only: true }),
        read(&Query::ScanTtls { shards: shards(), prefix: key(), limit: 1 }),
        write(Op::Txn(txn(TxnOp::Copy { key: "cart/copy".into(), from: key() })), 0),
    ];
    let writes = [
        Op::Put { key: key(), value: key() },
        Op::PutFor { key: key(), value: key(), ttl_ms: 1 },
        Op::Claim { key: key(), value: key(), ttl_ms: 1 },
        Op::Append { key: key(), value: key() },
        Op::Cas { key: key(), expected: None, value: key() },
        Op::Incr { key: key(), by: 1 },
        Op::Expire { key: key(), ttl_ms: None },
        Op::Delete { key: key() },
        Op::TxnSince(LogTime(0), txn(TxnOp::Delete { key: key() })),
    ];
    (reads, writes.map(|op| write(op, 0)).into())
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_and_relayed_streams_check_every_key_and_end_with_their_user() {
    let demo = start("2");
    let mut streams = [Stream::open(&demo, 1).await, Stream::open(&demo, 2).await];
    for stream in &mut streams {
        for (key, may_read, may_write) in
            [("cart/1", true, true), ("catalog/1", true, false), ("cart", false, false), ("\0", false, false)]
        {
            let (reads, writes) = calls_with(key);
            for (calls, expected) in [(reads, may_read), (writes, may_write)] {
                for call in calls {
                    assert_eq!(stream.may(call.clone()).await, expected, "{call:?}");
                }
            }
        }
    }
    let read = v1::ReadKeysRequest { keys: vec!["cart/1".into(), "secret".into()], consistency: 0 };
    assert_eq!(unary(&demo, "shop").await.read_keys(read).await.unwrap_err().code(), Code::PermissionDenied);
    let keys = Some(v1::watch_request::Keys::Prefix("cart/".into()));
    let watch = unary(&demo, "shop").await.watch(v1::WatchRequest { keys, ..Default::default() }).await;
    replace(&demo.dir().join("access.toml"), ONLY_ADMIN);
    demo.reload(1);
    assert_eq!(end_of(watch.unwrap().into_inner()).await, Code::Unauthenticated);
    for Stream(_open, responses) in streams {
        assert_eq!(end_of(responses).await, Code::Unauthenticated);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_scan_and_a_function_need_only_the_rights_of_their_keys() {
    let demo = Demo::start(&["--tls", "--groups", "2", "--shards", "4", "--nodes", "1"]);
    let admin = Client::connect(options(&demo, "admin")).await.unwrap();
    admin.multi_put(&Vec::from_iter((0..3000).map(|at| (format!("catalog/{at}"), "1")))).await.unwrap();
    admin.put(b"secret", b"1").await.unwrap();
    let shop = Client::connect(options(&demo, "shop")).await.unwrap();
    let scan = |prefix: &str| shop.scan(prefix.as_bytes());
    assert_eq!(scan("catalog/").all().await.unwrap().len(), 3000);
    assert_eq!(scan("").from("catalog/").count().await.unwrap_err().kind, ErrorKind::NotAllowed);
    let copy_first = async |prefix: &str| {
        shop.run(async |tx| {
            let first = tx.scan(prefix).limit(1).all().await?;
            tx.put("cart/1", &first[0].key);
            Ok::<_, client::Error>(())
        })
        .await
    };
    copy_first("catalog/").await.unwrap();
    assert_eq!(copy_first("s").await.unwrap_err().kind, ErrorKind::NotAllowed);

    // A snapshot gives nothing to a caller who may read other keys.
    let isolation = v1::Isolation::WholeScan.into();
    let request = v1::ScanRequest { isolation, needs_snapshot: true, ..Default::default() };
    let snapshot = unary(&demo, "admin").await.scan(request.clone()).await.unwrap().into_inner().snapshot;
    let stolen = unary(&demo, "shop").await.scan(v1::ScanRequest { snapshot, ..request }).await;
    assert_eq!(stolen.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gets_neither_the_probed_key_nor_other_sessions_nor_control_of_log_time() {
    let demo = start("1");
    let admin = Client::connect(options(&demo, "admin")).await.unwrap();
    for key in [&b"\0"[..], b"secret"] {
        admin.put(key, b"secret").await.unwrap();
    }
    let mut stream = Stream::open(&demo, 1).await;
    let probe = stream.call(1 << 63, read(&Query::Get { shard: SHARD, key: vec![0] })).await;
    let Answered::Found(found) = probe else { panic!("{probe:?}") };
    assert!(matches!(codec::decode(&found).unwrap(), Answer::Page(pages) if pages[0].pairs.is_empty()));

    let borrow = async |user| {
        let mut node = unary(&demo, user).await;
        let v1::BorrowSessionResponse { client, sequence, .. } =
            node.borrow_session(v1::BorrowSessionRequest {}).await.unwrap().into_inner();
        node.return_session(v1::ReturnSessionRequest { client: client.clone(), sequence }).await.unwrap();
        client
    };
    let of_shop = borrow("shop").await;
    assert_ne!(borrow("admin").await, of_shop);
    assert_eq!(borrow("shop").await, of_shop);

    // Each of these would advance log time by a minute.
    let mut node = unary(&demo, "shop").await;
    let put = |session| v1::PutRequest { key: "cart/1".into(), session, ..Default::default() };
    for _ in 0..20 {
        assert!(stream.may(write(Op::Delete { key: "cart/1".into() }, u64::MAX)).await);
        let session = v1::Session { client: of_shop.clone(), sequence: 1, ack_through: 0, sent_at: u64::MAX };
        assert_eq!(node.put(put(Some(session))).await.unwrap_err().code(), Code::FailedPrecondition);
    }
    assert!(node.put(put(None)).await.unwrap().get_ref().log_time < 20 * 60_000);
}

#[test]
fn the_audit_log_has_calls_refusals_and_reloads_but_no_secrets_or_forged_lines() {
    let demo = start("1");
    let token = demo.dir().join("token").display().to_string();
    let hash = demo.ok(&["token", "create", &token]);
    let access = format!("{ONLY_ADMIN}[users.guest]\nroles = []\ntokens = [{:?}]\n", hash.trim());
    replace(&demo.dir().join("access.toml"), &access);
    demo.reload(1);
    let await_line = |parts: &[&str]| {
        until(&format!("a line with {parts:?}"), TIMEOUT, || {
            let log = fs::read_to_string(demo.dir().join("n1/kvserver.log")).unwrap();
            let is_there = log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            is_there.then_some(log)
        })
    };
    await_line(&["audit: reloaded", r#"changed_users={"guest", "shop"} changed_roles={"shop"}"#]);
    let refused =
        demo.kvctl(&["--timeout=60s", "--token-file", &token, "put", "a\nforged \x1b[2J", "the-value"]);
    assert_eq!(refused.status.code(), Some(7), "{}", stderr(&refused));
    for command in [&["status", "--watch"][..], &["health"], &["node", "list"], &["txn", "list"]] {
        let message = stderr(&demo.kvctl(&[&["--timeout=60s", "--token-file", &token], command].concat()));
        assert!(message.starts_with("error[NOT_ALLOWED]"), "{message}");
        assert!(message.contains("lacks the role"), "{message}");
    }
    demo.ok(&["--timeout=60s", "rebalance", "pause"]);
    await_line(&["audit: refused", r#"user="guest" address="127."#, "forged"]);
    let log = await_line(&["audit: call", r#"user="admin""#, r#"Shardmaster/Rebalance" result="Ok""#]);
    for secret in [fs::read_to_string(&token).unwrap().trim(), "the-value", "\nforged", "\x1b"] {
        assert!(!log.contains(secret), "{secret:?} is in:\n{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for reloads and an election"]
async fn a_client_follows_its_roles_and_its_leader_while_access_files_differ() {
    let demo = start("3");
    let shop = Client::connect(options(&demo, "shop")).await.unwrap();
    shop.put(b"cart/1", b"1").await.unwrap();
    let leader = demo.leader(1);
    demo.ok(&["fault", "kill", "--node", &leader.to_string()]);
    shop.put(b"cart/1", b"2").await.unwrap();

    // The node returns with a file that lacks the user, and must still apply its writes.
    let config = demo.dir().join(format!("n{leader}/node.toml"));
    replace(&demo.dir().join("old.toml"), ONLY_ADMIN);
    replace(&config, &fs::read_to_string(&config).unwrap().replace("access.toml", "old.toml"));
    demo.ok(&["fault", "start", "--node", &leader.to_string()]);
    until("equal states and a warning", TIMEOUT, || {
        let status: serde_json::Value = serde_json::from_str(&demo.ok(&["-o", "json", "status"])).unwrap();
        let hash = |index: usize| status["groups"][1]["replicas"][index]["state_hash"].as_str();
        let is_equal = hash(0)? == hash(1)? && hash(1)? == hash(2)?;
        (is_equal && status["warnings"].to_string().contains("different access files")).then_some(())
    });
    demo.ok(&["fault", "kill", "--node", &leader.to_string()]);

    let access = demo.dir().join("access.toml");
    let refusal_of = async |key: &[u8]| loop {
        if let Err(error) = shop.get(key).await {
            return error.kind;
        }
    };
    replace(&access, &fs::read_to_string(&access).unwrap().replace("cart/", "basket/"));
    assert_eq!(timeout(TIMEOUT, refusal_of(b"cart/1")).await, Ok(ErrorKind::NotAllowed));
    replace(&access, ONLY_ADMIN);
    assert_eq!(timeout(TIMEOUT, refusal_of(b"catalog/1")).await, Ok(ErrorKind::NotAuthenticated));
}
