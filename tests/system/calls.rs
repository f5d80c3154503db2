//! Tests the protocols of the client port as other programs use them, with nodes in this process. Streams and
//! unary calls get the same answers from every node, and one client doesn't disturb the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvstore::command::{Op as StoreOp, Reply, Request};
use kvstore::key::shard_of;
use kvstore::query::{Answer, Query};
use kvstore::routing::group_of;
use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use testcluster::{Builder, Mode, TestCluster};
use tests::cluster::{connect, lead, long_leases, simulated};
use tests::nodes::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use wire::v1;
use wire::v1::client_client::ClientClient;
use wire::v1::kv_client::KvClient;
use wire::v1::txn_compare::Condition;
use wire::v1::txn_op::Op;
use wire::v1::txn_result::Result as Found;

const SHARDS: u16 = 16;
const GROUPS: u16 = 2;

fn builder() -> Builder {
    TestCluster::builder().seed(1).mode(Mode::Live).groups(GROUPS).shards(SHARDS).timeout(TIMEOUT)
}

async fn start() -> TestCluster {
    builder().start().await.unwrap()
}

async fn channel(cluster: &TestCluster, node: u32) -> Channel {
    let address = format!("http://{}", cluster.endpoints()[node as usize - 1]);
    Endpoint::from_shared(address).unwrap().connect().await.unwrap()
}

async fn kv(cluster: &TestCluster, node: u32) -> KvClient<Channel> {
    KvClient::new(channel(cluster, node).await)
}

/// Returns the n-th key that belongs to a group.
fn key_of(group: u32, n: usize) -> Bytes {
    let keys = (0..).map(|n| format!("key{n}").into_bytes());
    keys.filter(|key| group_of(shard_of(key, SHARDS), SHARDS, GROUPS).unwrap().0 == group)
        .nth(n)
        .unwrap()
        .into()
}

fn put(key: &Bytes, value: impl Into<Bytes>) -> v1::PutRequest {
    v1::PutRequest { key: key.clone(), value: value.into(), ..v1::PutRequest::default() }
}

// ------------------------------------------------------------------------------------------------ streams

/// A client stream that sends and receives single frames.
struct Stream {
    calls: mpsc::Sender<v1::ClientFrame>,
    frames: Streaming<v1::ServerFrame>,
    hello: v1::Hello,
    log_time: u64,
}

impl Stream {
    async fn open(channel: Channel) -> Stream {
        let (calls, receiver) = mpsc::channel(4);
        let frames = ClientClient::new(channel).connect(ReceiverStream::new(receiver)).await;
        let mut frames = frames.unwrap().into_inner();
        let first = frames.message().await.unwrap().unwrap();
        Stream { calls, frames, hello: first.hello.unwrap(), log_time: first.log_time }
    }

    async fn ask(&mut self, call: v1::Call) -> v1::answer::Result {
        self.calls.send(v1::ClientFrame { calls: vec![call], traced: Vec::new() }).await.unwrap();
        loop {
            let mut frame = self.frames.message().await.unwrap().unwrap();
            if let Some(answer) = frame.answers.pop() {
                return answer.result.unwrap();
            }
        }
    }

    fn put(&self, sequence: u64, key: &[u8], value: &[u8]) -> v1::Call {
        let op = StoreOp::Put { key: key.to_vec(), value: value.to_vec() };
        let ack_through = Sequence(0);
        let sent_at = LogTime(self.log_time);
        let shard = shard_of(key, SHARDS);
        let client = ClientId(77);
        let sequence = Sequence(sequence);
        let request = Request { client, sequence, ack_through, sent_at, shard, op };
        v1::Call {
            id: 1,
            group: 1,
            kind: Some(v1::call::Kind::Write(codec::encode(&request).into())),
            consistency: 0,
            lock_token: 0,
            timeout_ms: 0,
        }
    }
}

fn reply(answer: &v1::answer::Result) -> Reply {
    let v1::answer::Result::Reply(bytes) = answer else { panic!("{answer:?} instead of a reply") };
    codec::decode(bytes).unwrap()
}

#[tokio::test]
async fn both_protocols_serve_and_a_follower_helps() {
    let cluster = start().await;
    let key = key_of(1, 0);
    lead(&cluster, 1, 1).await;
    let mut stream = Stream::open(channel(&cluster, 1).await).await;
    let routing = stream.hello.routing.clone().unwrap();
    assert_eq!((routing.owners.len(), routing.groups.len()), (usize::from(SHARDS), usize::from(GROUPS)));
    let first = stream.ask(stream.put(1, &key, b"one")).await;
    assert!(matches!(reply(&first), Reply::Written { length: 3, .. }));
    let second = stream.ask(stream.put(2, &key, b"three")).await;
    assert!(matches!(reply(&second), Reply::Written { length: 5, .. }));
    let again = stream.ask(stream.put(1, &key, b"one")).await;
    assert_eq!(reply(&again), reply(&first), "a retry is answered, not executed");
    let query = Query::Get { shard: shard_of(&key, SHARDS), key: key.to_vec() };
    let kind = Some(v1::call::Kind::Read(codec::encode(&query).into()));
    let found =
        stream.ask(v1::Call { id: 9, group: 1, kind, consistency: 0, lock_token: 0, timeout_ms: 0 }).await;
    let v1::answer::Result::Found(bytes) = found else { panic!("not found") };
    let Answer::Value(Some((value, _))) = codec::decode(&bytes).unwrap() else { panic!("no value") };
    assert_eq!(value, b"three");

    let append = v1::AppendRequest { key: key.clone(), value: "!".into(), session: None };
    assert_eq!(kv(&cluster, 1).await.append(append).await.unwrap().into_inner().length, 6);
    let mut follower = Stream::open(channel(&cluster, 2).await).await;
    let refused = follower.ask(follower.put(3, &key, b"x")).await;
    let v1::answer::Result::Refusal(refusal) = refused else { panic!("{refused:?} instead of a refusal") };
    assert_eq!((refusal.code(), &refusal.leader_address), (v1::Code::NotLeader, &cluster.endpoints()[0]));
    let written = kv(&cluster, 2).await.put(put(&key, "x")).await.unwrap().into_inner();
    assert_eq!(written.length, 1, "a unary call is taken to the leader");
    cluster.restart(1).await.unwrap();
}

/// The cluster ends a node that hasn't stopped after 10 s.
#[tokio::test]
async fn an_open_stream_doesnt_delay_a_restart() {
    let cluster = simulated().start().await.unwrap();
    let channel = cluster.access().channel(&cluster.endpoints()[0], TIMEOUT).await.unwrap();
    let frames = ClientClient::new(channel).connect(tokio_stream::pending::<v1::ClientFrame>()).await;
    let mut frames = frames.unwrap().into_inner();
    assert!(frames.message().await.unwrap().unwrap().hello.is_some());
    let began = tokio::time::Instant::now();
    cluster.restart(1).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_request_that_the_grpc_library_refuses_has_a_code_and_an_outcome() {
    let cluster = builder().replicas(1).start().await.unwrap();
    let mut node = tonic::client::Grpc::new(channel(&cluster, 1).await);
    let large = put(&Bytes::from("key"), vec![0; 19 << 20]);
    // The value takes the place of a number.
    let misfit = put(&Bytes::from("key"), "value");
    for (path, request, code, name) in [
        ("/synod.v1.Kv/Put", large, Code::InvalidArgument, "TOO_LARGE"),
        ("/synod.v1.Kv/Incr", misfit.clone(), Code::InvalidArgument, "INVALID"),
        ("/synod.v1.Kv/Unknown", misfit.clone(), Code::Unimplemented, "UNIMPLEMENTED"),
        ("/unknown.Service/Put", misfit, Code::Unimplemented, "UNIMPLEMENTED"),
    ] {
        node.ready().await.unwrap();
        let codec = wire::codec::PlainCodec::<v1::PutRequest, v1::WriteResponse>::default();
        let status =
            node.unary(tonic::Request::new(request), path.parse().unwrap(), codec).await.unwrap_err();
        let metadata =
            ["synod-code", "synod-outcome"].map(|key| status.metadata().get(key).unwrap().to_str().unwrap());
        assert_eq!((status.code(), metadata), (code, [name, "not executed"]), "{path}");
    }
}

#[tokio::test]
async fn a_large_value_is_read_whole_and_a_frame_of_too_many_calls_is_refused() {
    let cluster = start().await;
    let key = key_of(1, 0);
    let value: Bytes = (0..2_000_000_u32).map(|n| (n % 251) as u8).collect::<Vec<_>>().into();
    let mut kv = kv(&cluster, cluster.wait().leader(1).await.unwrap()).await;
    kv.put(put(&key, value.clone())).await.unwrap();
    for consistency in 0..3 {
        let get = v1::GetRequest { key: key.clone(), consistency };
        assert!(kv.get(get).await.unwrap().into_inner().value == value);
    }
    let mut stream = Stream::open(channel(&cluster, 1).await).await;
    stream
        .calls
        .send(v1::ClientFrame { calls: vec![v1::Call::default(); 100_000], traced: Vec::new() })
        .await
        .unwrap();
    let status = loop {
        match stream.frames.message().await {
            Ok(frame) => assert!(frame.is_some(), "the stream ended without a reason"),
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::InvalidArgument);
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the types of the received frames, up to the first one of type `last`.
async fn kinds_until(stream: &mut TcpStream, last: u8) -> Vec<u8> {
    let mut kinds = Vec::new();
    while kinds.last() != Some(&last) {
        let mut head = [0; 9];
        if stream.read_exact(&mut head).await.is_err() {
            break;
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        stream.read_exact(&mut payload).await.unwrap();
        // 0xff stands for a ping of the server, to distinguish it from the answer to our ping.
        kinds.push(if head[3] == 6 && head[4] == 0 { 0xff } else { head[3] });
    }
    kinds
}

#[tokio::test]
async fn many_cancelled_calls_leave_their_connection_open() {
    const SETTINGS: u8 = 4;
    const RESET: u8 = 3;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    let cluster = start().await;
    let mut stream = TcpStream::connect(&cluster.endpoints()[0]).await.unwrap();
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    // `POST http /x`, encoded with HPACK.
    let headers = b"\x83\x86\x04\x02/x";
    for call in 0..500_u32 {
        bytes.extend(frame(1, 4, 2 * call + 1, headers));
        bytes.extend(frame(RESET, 0, 2 * call + 1, &8_u32.to_be_bytes()));
    }
    bytes.extend(frame(PING, 0, 0, &[7; 8]));
    stream.write_all(&bytes).await.unwrap();
    let kinds = kinds_until(&mut stream, PING).await;
    assert_eq!(kinds.last(), Some(&PING), "{kinds:?}");
    assert!(!kinds.contains(&GOAWAY), "{kinds:?}");
}

// ------------------------------------------------------------------------------------------------ unary calls

fn incr(key: &'static str, session: Option<v1::Session>) -> v1::IncrRequest {
    v1::IncrRequest { key: key.into(), by: 1, session }
}

async fn number(kv: &mut KvClient<Channel>, key: &'static str) -> u64 {
    let get = v1::GetRequest { key: key.into(), consistency: 0 };
    let found = kv.get(get).await.unwrap().into_inner().value;
    String::from_utf8(found.to_vec()).unwrap().parse().unwrap_or(0)
}

/// Results of the writes without a session.
#[derive(Default)]
struct Outcomes {
    done: AtomicU64,
    unknown: AtomicU64,
    not_executed: AtomicU64,
}

impl Outcomes {
    fn note(&self, answer: &Result<tonic::Response<v1::IncrResponse>, Status>) {
        let outcome = answer.as_ref().err().map(|status| status.metadata().get("synod-outcome"));
        let of = match outcome {
            None => &self.done,
            Some(Some(outcome)) if outcome == "not executed" => &self.not_executed,
            // This includes errors that the client library created itself.
            Some(_) => &self.unknown,
        };
        of.fetch_add(1, Ordering::Relaxed);
    }
}

/// Retries the same write until it is answered.
async fn until_answered(mut kv: KvClient<Channel>, request: v1::IncrRequest) {
    let began = Instant::now();
    while let Err(status) = kv.incr(request.clone()).await {
        let is_final = matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition);
        assert!(!is_final, "{status:?}");
        assert!(began.elapsed() < TIMEOUT, "{status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "slow: changes leaders eight times under load"]
async fn counts_are_right_while_calls_are_cancelled_and_leaders_change() {
    const WRITES: u64 = 60;
    const CALLERS: u8 = 3;
    let cluster = start().await;
    // The callers stay connected to this node, which is a follower at first and later the leader.
    let caller = kv(&cluster, 1).await;
    let over = Arc::new(AtomicBool::new(false));
    let outcomes = Arc::new(Outcomes::default());

    let mut cancelled = caller.clone();
    let stop = over.clone();
    let bursts = tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            for _ in 0..50 {
                let call = cancelled.incr(incr("cancelled", None));
                let _no_time = tokio::time::timeout(Duration::from_micros(50), call).await;
            }
            let _beat = cancelled.get(v1::GetRequest { key: "cancelled".into(), consistency: 1 }).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let with_session = (1..=CALLERS).map(|client| {
        let kv = caller.clone();
        tokio::spawn(async move {
            for sequence in 1..=WRITES {
                // The cluster is new, so its log time is still near 0.
                let client = vec![client; 16].into();
                let ack_through = sequence - 1;
                let session = v1::Session { client, sequence, ack_through, sent_at: 1 };
                until_answered(kv.clone(), incr("exact", Some(session))).await;
            }
        })
    });
    let without = (1..=CALLERS).map(|_| {
        let mut kv = caller.clone();
        let outcomes = outcomes.clone();
        tokio::spawn(async move {
            for _ in 1..=WRITES {
                outcomes.note(&kv.incr(incr("plain", None)).await);
            }
        })
    });
    let callers: Vec<_> = with_session.chain(without).collect();
    for turn in 0..4 {
        for group in 1..=u32::from(GROUPS) {
            let leader = cluster.wait().leader(group).await.unwrap();
            lead(&cluster, group, leader % 3 + 1).await;
        }
        if turn == 2 {
            // Restarts a node that no caller is connected to.
            cluster.restart(3).await.unwrap();
        }
    }
    for caller in callers {
        caller.await.unwrap();
    }
    over.store(true, Ordering::Relaxed);
    bursts.await.unwrap();

    let mut kv = kv(&cluster, 2).await;
    assert_eq!(number(&mut kv, "exact").await, WRITES * u64::from(CALLERS), "P9");
    let [done, unknown, not] = [&outcomes.done, &outcomes.unknown, &outcomes.not_executed]
        .map(|count| count.load(Ordering::Relaxed));
    let plain = number(&mut kv, "plain").await;
    println!("{done} done, {unknown} unknown, {not} not executed: {plain}");
    assert!(done > 0, "{plain}: {done}, {unknown}, {not}");
    assert!((done..=done + unknown).contains(&plain), "{plain}: {done}, {unknown}, {not}");
}

#[tokio::test]
async fn a_scan_by_any_node_ends_and_has_every_key_once() {
    let cluster = start().await;
    // Nodes 1 and 2 lead the groups. The requests go to node 3.
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    let mut kv = kv(&cluster, 3).await;
    let keys: Vec<String> =
        std::iter::once(String::new()).chain((0..20).map(|n| format!("k{n:02}"))).collect();
    for key in &keys {
        kv.put(put(&key.clone().into(), "v")).await.unwrap();
    }
    for limit in [1, 2, 7, 0] {
        let mut found = Vec::new();
        let mut pages = 0;
        let mut scan = v1::ScanRequest { limit, ..v1::ScanRequest::default() };
        loop {
            let page = kv.scan(scan.clone()).await.unwrap().into_inner();
            found.extend(page.pairs.iter().map(|pair| String::from_utf8(pair.key.to_vec()).unwrap()));
            pages += 1;
            assert!(pages < 30, "pages without end: {found:?}");
            if page.done {
                break;
            }
            scan.after = page.pairs.last().unwrap().key.clone();
        }
        assert_eq!(found, keys, "limit {limit}");
    }
}

// ------------------------------------------------------------------------------------------------ transactions

fn then<const N: usize>(ops: [Op; N]) -> v1::TxnRequest {
    let then = ops.into_iter().map(|op| v1::TxnOp { op: Some(op) }).collect();
    v1::TxnRequest { then, ..v1::TxnRequest::default() }
}

fn values(response: &v1::TxnResponse) -> Vec<Option<Bytes>> {
    let value = |result: &v1::TxnResult| match result.result.as_ref().unwrap() {
        Found::Value(found) => found.found.then(|| found.value.clone()),
        other => panic!("{other:?} is no value"),
    };
    response.results.iter().map(value).collect()
}

#[tokio::test]
async fn a_transaction_over_two_groups_is_done_in_both_or_in_none() {
    let cluster = start().await;
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    // The requests go to node 3, which leads neither group.
    let mut kv = kv(&cluster, 3).await;
    let a = key_of(1, 0);
    let b = key_of(2, 0);
    let get = |key: &Bytes| Op::Get(key.clone());
    let put =
        |key: &Bytes, value: &'static str| Op::Put(v1::TxnPut { key: key.clone(), value: value.into() });
    let incr = |key: &Bytes| Op::Incr(v1::TxnIncr { key: key.clone(), by: 5 });
    let copy = |key: &Bytes, from: &Bytes| {
        Op::Copy(v1::TxnCopy { key: key.clone(), from: from.clone(), source: None })
    };
    let done = kv.txn(then([put(&a, "1"), put(&b, "2")])).await.unwrap().into_inner();
    assert!(done.held);
    assert_eq!(done.results.len(), 2);
    // Copies in both directions.
    kv.txn(then([copy(&b, &a), copy(&a, &b)])).await.unwrap();
    let read = kv.txn(then([get(&a), get(&b)])).await.unwrap().into_inner();
    assert_eq!(values(&read), [Some("2".into()), Some("1".into())]);
    // A compare in the other group that doesn't hold.
    let compare = v1::TxnCompare { key: b.clone(), condition: Some(Condition::Present(false)) };
    let otherwise = then([get(&b)]).then;
    let request = v1::TxnRequest { compares: vec![compare], otherwise, ..then([incr(&a), incr(&b)]) };
    let response = kv.txn(request).await.unwrap().into_inner();
    assert!(!response.held);
    assert_eq!(values(&response), [Some("1".into())]);
    // An operation in the other group that fails.
    let cas = Op::Cas(v1::TxnCas { key: b.clone(), expected: None, value: "x".into() });
    let failed = kv.txn(then([incr(&a), cas])).await.unwrap_err();
    assert_eq!(failed.code(), Code::FailedPrecondition);
    assert_eq!(failed.metadata().get("synod-operation").unwrap(), "1");
    let read = kv.txn(then([get(&b), get(&a)])).await.unwrap().into_inner();
    assert_eq!(values(&read), [Some("1".into()), Some("2".into())], "no effect");
    cluster.check().all().await.unwrap();
}

/// Returns the number of bytes that all nodes have written to their logs.
fn logged(cluster: &TestCluster) -> u64 {
    let mut logged = 0;
    for config in cluster.configs() {
        let page = tests::page(&config.listen.http, "/metrics", "");
        let line = page.lines().find_map(|line| line.strip_prefix("synod_log_written_bytes_total "));
        logged += line.unwrap().parse::<u64>().unwrap();
    }
    logged
}

#[tokio::test]
#[ignore = "slow: writes 15 MiB, with long election timeouts"]
async fn a_read_of_more_than_a_transaction_may_is_refused_before_it_costs() {
    const MIB: usize = 1 << 20;
    let cluster = builder().configure(long_leases).start().await.unwrap();
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    let mut kv = kv(&cluster, 1).await;
    let client = connect(&cluster, TIMEOUT).await;
    let keys = [key_of(1, 0), key_of(1, 1), key_of(2, 0)];
    for key in &keys {
        client.put(key.as_ref(), &vec![7; 5 * MIB]).await.unwrap();
    }
    cluster.wait().quiescent().await.unwrap();
    // Two keys of the same group, which its leader can read alone, and two keys of different groups.
    for read in [[0, 1], [0, 2]] {
        let before = logged(&cluster);
        let status = kv.txn(then(read.map(|at: usize| Op::Get(keys[at].clone())))).await.unwrap_err();
        assert_eq!(status.metadata().get("synod-code").unwrap(), "TOO_LARGE", "{status}");
        let logged = logged(&cluster) - before;
        assert!(logged < MIB as u64, "{logged} bytes were logged for a read");
    }
}
