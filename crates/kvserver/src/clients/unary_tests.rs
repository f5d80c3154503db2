//! Tests the requests, answers and refusals of the unary service.

use daemon::config::Config;
use kvstore::machine::Machine;
use kvstore::query::{KeysAnswer, Pair, RangeAnswer, ShardPage};
use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use runtime::api::{Call, Refused, RefusedReason};

use super::*;
use crate::extensions::QuotaRefusal;
use crate::fake::{FakeNode, meta, run};
use crate::node::Numbered;

fn service(respond: impl Fn(&Numbered) -> CallResult<Machine> + Send + 'static) -> Unary {
    service_of(2, respond)
}

fn service_of(groups: u16, respond: impl Fn(&Numbered) -> CallResult<Machine> + Send + 'static) -> Unary {
    let node = Arc::new(FakeNode::default());
    *node.respond.lock() = Some(Box::new(respond));
    *node.leader.lock() = None;
    let configure = |config: &mut Config| {
        config.groups = groups;
        // No other node can be reached.
        config.nodes.iter_mut().for_each(|node| node.peer = String::new());
    };
    FakeNode::parts(&node, configure).unary()
}

fn replied(reply: Reply) -> CallResult<Machine> {
    CallResult::Reply(machine::Reply::Store(reply))
}

fn found(answer: Answer) -> CallResult<Machine> {
    CallResult::Found(machine::Answer::Store(answer))
}

fn sent(call: &Numbered) -> Write {
    match &call.1 {
        Call::Write { request, .. } => codec::decode(request).unwrap(),
        Call::Read { .. } => panic!("a read"),
    }
}

fn put(session: Option<v1::Session>) -> Request<v1::PutRequest> {
    Request::new(v1::PutRequest { key: "k".into(), value: "v".into(), session, ttl_ms: None })
}

fn session(client: &'static [u8]) -> v1::Session {
    v1::Session { client: client.into(), sequence: 9, ack_through: 8, sent_at: 7 }
}

#[tokio::test]
async fn a_put_without_a_session_gets_one_of_the_node() {
    let kv = service(|call| {
        let request = sent(call);
        assert_eq!(request.op, Op::Put { key: b"k".to_vec(), value: b"v".to_vec() });
        assert_eq!(request.shard, shard_of(b"k", 256));
        replied(Reply::Written { length: request.sequence.0, version: request.ack_through.0 })
    });
    let first = kv.put(put(None)).await.unwrap().into_inner();
    let second = kv.put(put(None)).await.unwrap().into_inner();
    assert_eq!((first.length, first.version), (1, 0));
    assert_eq!((second.length, second.version), (2, 1), "the first was answered, so it is acknowledged");
}

#[tokio::test]
async fn a_response_confirms_the_ttl() {
    let kv = service(|_| replied(Reply::Written { length: 1, version: 2 }));
    for ttl_ms in [None, Some(9_000)] {
        let put = kv.put(Request::new(v1::PutRequest { ttl_ms, ..v1::PutRequest::default() })).await;
        let cas = kv.cas(Request::new(v1::CasRequest { ttl_ms, ..v1::CasRequest::default() })).await;
        assert_eq!([put, cas].map(|response| response.unwrap().into_inner().ttl_ms), [ttl_ms; 2]);
    }
}

#[tokio::test]
async fn a_callers_session_goes_through_as_it_is() {
    let kv = service(|call| {
        let request = sent(call);
        assert_eq!((request.client, request.sequence.0), (ClientId(1), 9));
        assert_eq!((request.ack_through.0, request.sent_at.0), (8, 7));
        replied(Reply::Written { length: 1, version: 2 })
    });
    let own = session(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    assert_eq!(kv.put(put(Some(own))).await.unwrap().into_inner().version, 2);
    let short = kv.put(put(Some(session(&[1, 2, 3])))).await.unwrap_err();
    assert_eq!(short.code(), Code::InvalidArgument);
}

fn refused(leader: u32, outcome_unknown: bool) -> CallResult<Machine> {
    CallResult::Refused(Refused {
        reason: RefusedReason::NotLeader,
        leader: Some(NodeId(leader)),
        outcome_unknown,
    })
}

/// Sets a timeout of 200 ms.
fn hurried(mut request: Request<v1::PutRequest>) -> Request<v1::PutRequest> {
    request.metadata_mut().insert("grpc-timeout", "200m".parse().unwrap());
    request
}

fn outcome(status: &Status) -> &str {
    status.metadata().get("synod-outcome").unwrap().to_str().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_cant_reach_the_leader_answers_unavailable_and_names_it() {
    let kv = service(|_| refused(3, false));
    let status = kv.put(hurried(put(None))).await.unwrap_err();
    assert_eq!((status.code(), outcome(&status)), (Code::Unavailable, "not executed"));
    assert_eq!(status.metadata().get("synod-leader").unwrap(), "127.0.0.1:7103");
    assert!(status.message().contains("n3 leads the group, but n1 can't reach it"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_time_to_try_the_leader_doesnt_call_it_unreachable() {
    let kv = service(|_| refused(3, false));
    let mut request = put(None);
    request.metadata_mut().insert("grpc-timeout", "1m".parse().unwrap());
    let status = kv.put(request).await.unwrap_err();
    assert!(status.message().contains("n3 leads the group, but hasn't answered in time"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_possibly_executed_write_is_unknown_not_unavailable() {
    let tries = Mutex::new(0);
    let kv = service(move |_| {
        *tries.lock() += 1;
        // The first try was proposed before the leader lost its leadership.
        refused(3, *tries.lock() == 1)
    });
    let status = kv.put(hurried(put(None))).await.unwrap_err();
    assert_eq!((status.code(), outcome(&status)), (Code::Unknown, "unknown"));
}

#[tokio::test(start_paused = true)]
async fn a_grpc_retry_without_a_session_is_unknown() {
    let again = async |session: Option<v1::Session>| {
        let mut request = hurried(put(session));
        request.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
        let status = service(|_| refused(3, false)).put(request).await.unwrap_err();
        (status.code(), outcome(&status).to_string())
    };
    assert_eq!(again(None).await, (Code::Unavailable, "unknown".to_string()), "its retries go on");
    assert_eq!(again(Some(session(&[1; 16]))).await, (Code::Unavailable, "not executed".to_string()));
}

#[test]
fn a_write_whose_leader_was_lost_is_sent_again_as_it_was() {
    let tries = Arc::new(Mutex::new(Vec::new()));
    let seen = tries.clone();
    let kv = service(move |call| {
        let Call::Write { request, .. } = &call.1 else { panic!("a read") };
        seen.lock().push(request.clone());
        match seen.lock().len() {
            1 => refused(1, true),
            2 => replied(Reply::Refused(Refusal::WrongGroup { owner: None })),
            3 => replied(Reply::Refused(Refusal::Awaiting)),
            _ => replied(Reply::Written { length: 1, version: 9 }),
        }
    });
    assert_eq!(run(kv.put(put(None))).unwrap().into_inner().version, 9);
    let tries = tries.lock();
    assert_eq!(tries.len(), 4);
    assert!(tries.iter().all(|request| *request == tries[0]));
}

#[tokio::test]
async fn a_session_without_a_timestamp_is_refused_and_gets_the_time() {
    let kv = service(|call| {
        assert!(matches!(call.1, Call::Read { .. }), "P9: the write has reached its group");
        found(Answer::Page(Vec::new()))
    });
    let status = kv.put(put(Some(v1::Session { sent_at: 0, ..session(&[1; 16]) }))).await.unwrap_err();
    assert_eq!((status.code(), outcome(&status)), (Code::FailedPrecondition, "not executed"));
    assert_eq!(meta(&status, "synod-code"), "NO_SENT_AT");
    assert_eq!(meta(&status, "synod-log-time"), "1000", "the time of the group's answer");
}

#[tokio::test]
async fn a_transaction_keeps_a_round_timestamp() {
    let kv = service(|call| {
        let request = sent(call);
        assert!(matches!(request.op, Op::Txn(_)), "P9: the node has changed the request");
        assert_eq!(request.sent_at, LogTime(600_000));
        replied(Reply::Txn(Box::new(TxnReply { held: true, results: Vec::new() })))
    });
    kv.context.raise_log_time(570_000);
    let incr = v1::TxnOp { op: Some(v1::txn_op::Op::Incr(v1::TxnIncr { key: "k".into(), by: 1 })) };
    let session = Some(v1::Session { sent_at: 600_000, ..session(&[1; 16]) });
    kv.txn(Request::new(v1::TxnRequest { then: vec![incr], session, ..Default::default() })).await.unwrap();
}

#[tokio::test]
async fn a_refusal_that_no_retry_changes_has_a_final_status() {
    for refusal in [Refusal::AlreadyAcknowledged, Refusal::SessionExpired] {
        let kv = service(move |_| replied(Reply::Refused(refusal.clone())));
        kv.context.raise_log_time(9_000);
        let status = kv.put(put(Some(session(&[1; 16])))).await.unwrap_err();
        assert_eq!((status.code(), outcome(&status)), (Code::FailedPrecondition, "unknown"));
        assert_eq!(meta(&status, "synod-log-time"), "9000");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timestamp_that_is_refused_after_a_lost_reply_gives_a_timeout() {
    for refusal in [Refusal::SessionExpired, Refusal::FromTheFuture] {
        let replies = Mutex::new(vec![replied(Reply::Refused(refusal)), refused(1, true)]);
        let kv = service(move |_| replies.lock().pop().unwrap());
        let status = kv.put(put(Some(session(&[1; 16])))).await.unwrap_err();
        assert_eq!((meta(&status, "synod-code").as_str(), outcome(&status)), ("TIMEOUT", "unknown"));
    }
}

fn paged() -> v1::ScanRequest {
    v1::ScanRequest { isolation: v1::Isolation::EachGroup.into(), ..v1::ScanRequest::default() }
}

#[tokio::test]
async fn a_page_never_ends_at_the_empty_key_unless_it_is_the_last() {
    let kv = service(|(group, call, _)| {
        let Call::Read { query: machine::Query::Store(Query::Scan { shards, .. }), .. } = call else {
            panic!("no scan")
        };
        let key = match (group, &shards[0].after) {
            (GroupId(1), None) => Some(""),
            (GroupId(1), Some(after)) if after.is_empty() => Some("a"),
            _ => None,
        };
        let pair = |key: &str| Pair { key: key.into(), value: Vec::new(), version: 1 };
        let pairs: Vec<Pair> = key.map(pair).into_iter().collect();
        let end = pairs.is_empty();
        found(Answer::Page(vec![ShardPage { shard: shards[0].shard, pairs, end }]))
    });
    let scan = |after: &'static str| v1::ScanRequest { after: after.into(), limit: 1, ..paged() };
    let first = kv.scan(Request::new(scan(""))).await.unwrap().into_inner();
    let keys: Vec<_> = first.pairs.iter().map(|pair| pair.key.as_ref()).collect();
    assert_eq!(keys, [b"".as_slice(), b"a"]);
    assert!(!first.done);
    assert!(kv.scan(Request::new(scan("a"))).await.unwrap().into_inner().done);
}

#[tokio::test]
async fn a_session_is_lent_and_comes_back() {
    let kv = service(|_| panic!("reached the node"));
    let borrow =
        async || kv.borrow_session(Request::new(v1::BorrowSessionRequest {})).await.unwrap().into_inner();
    let first = borrow().await;
    assert_eq!(first.client.len(), 16);
    assert_eq!(first.sequence, 1);
    assert!(borrow().await.client != first.client);
    let client = first.client.clone();
    let sequence = first.sequence;
    kv.return_session(Request::new(v1::ReturnSessionRequest { client, sequence })).await.unwrap();
    let second = borrow().await;
    assert_eq!(second.client, first.client);
    assert!(second.sequence > first.sequence);
    let wrong = v1::ReturnSessionRequest { client: "short".into(), sequence: 1 };
    assert_eq!(kv.return_session(Request::new(wrong)).await.unwrap_err().code(), Code::InvalidArgument);
}

#[test]
fn a_cas_that_doesnt_match_returns_the_version() {
    let kv = service(|_| replied(Reply::Mismatch { version: 5 }));
    let cas = |expected: Option<&'static str>, ttl_ms| {
        let expected = expected.map(Into::into);
        v1::CasRequest { key: "k".into(), expected, value: "v".into(), session: None, ttl_ms }
    };
    for ttl_ms in [None, Some(12_000)] {
        let status = run(kv.cas(Request::new(cas(None, ttl_ms)))).unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.metadata().get("synod-version").unwrap(), "5");
    }
    let status = run(kv.cas(Request::new(cas(Some("v"), Some(12_000))))).unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
}

#[test]
fn a_key_that_is_too_large_never_reaches_the_node() {
    let kv = service(|_| panic!("reached the node"));
    let get = v1::GetRequest { key: vec![0; 20_000].into(), consistency: 0 };
    let status = run(kv.get(Request::new(get))).unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
}

#[test]
fn an_absent_key_is_not_found_and_an_empty_value_is() {
    let found = |value: Option<(Vec<u8>, u64)>| {
        let kv = service(move |_| found(Answer::Value(value.clone())));
        let get = v1::GetRequest { key: "k".into(), consistency: 2 };
        run(kv.get(Request::new(get))).unwrap().into_inner()
    };
    assert!(!found(None).found);
    let empty = found(Some((Vec::new(), 3)));
    assert!(empty.found);
    assert!(empty.value.is_empty());
    assert_eq!(empty.version, 3);
}

#[test]
fn a_scan_merges_the_groups() {
    let kv = service(|(group, call, _)| {
        let Call::Read { query: machine::Query::Store(Query::Scan { shards, .. }), .. } = call else {
            panic!("no scan")
        };
        assert_eq!(shards.len(), 128);
        assert!(shards.iter().all(|cursor| cursor.after.as_deref() == Some(b"a".as_slice())));
        let key = if *group == GroupId(1) { b"c".to_vec() } else { b"b".to_vec() };
        let pairs = vec![Pair { key, value: b"v".to_vec(), version: 1 }];
        found(Answer::Page(vec![ShardPage { shard: shards[0].shard, pairs, end: true }]))
    });
    let scan = v1::ScanRequest { after: "a".into(), ..paged() };
    let page = run(kv.scan(Request::new(scan))).unwrap().into_inner();
    let keys: Vec<_> = page.pairs.iter().map(|pair| pair.key.as_ref()).collect();
    assert_eq!(keys, [b"b", b"c"]);
    assert!(page.done);
}

#[tokio::test(start_paused = true)]
async fn a_short_scan_that_waits_for_its_pin_ends_at_the_next_quiet_moment() {
    let quiet_at = Instant::now() + Duration::from_secs(1);
    let kv = service(move |(_, call, _)| {
        let Call::Read { query: machine::Query::Store(query) | machine::Query::SizeLimited(query), .. } =
            call
        else {
            return replied(Reply::Refused(Refusal::Conflict(Conflict::Moving)));
        };
        found(match query {
            Query::Changed(_) => Answer::Changed(Instant::now() < quiet_at),
            _ => Answer::Range(RangeAnswer { count: 3, revisions: vec![1; 128], ..RangeAnswer::default() }),
        })
    });
    let isolation = v1::Isolation::WholeScan.into();
    let count = v1::ScanRequest { count: true, isolation, ..v1::ScanRequest::default() };
    let response = kv.scan(Request::new(count)).await.unwrap().into_inner();
    assert_eq!((response.count, response.isolation, response.snapshot.len()), (6, isolation, 0));
    assert!((quiet_at..quiet_at + Duration::from_millis(400)).contains(&Instant::now()));
}

/// Scans three groups, of which the `throttled` ones refuse their first read. Returns the groups that were read, and
/// whether the scan succeeded.
async fn scan_throttled(throttled: &'static [u32]) -> (Vec<u32>, Result<(), Code>) {
    let reads = Arc::new(Mutex::new(Vec::new()));
    let seen = reads.clone();
    let kv = service_of(3, move |(group, _, _)| {
        let is_first = !seen.lock().contains(&group.0);
        seen.lock().push(group.0);
        if is_first && throttled.contains(&group.0) {
            let reason = RefusalReason::Throttled { writes: false, rate: 1, retry_after_ms: 50 };
            return replied(Reply::Refused(Refusal::Quota(
                QuotaRefusal { tenant: "t".into(), reason }.into(),
            )));
        }
        found(Answer::Page(Vec::new()))
    });
    let result = kv.scan(Request::new(paged())).await;
    (reads.lock().clone(), result.map(drop).map_err(|status| status.code()))
}

#[tokio::test(start_paused = true)]
async fn a_scan_keeps_the_pages_that_its_tenant_has_paid_for() {
    assert_eq!(scan_throttled(&[1]).await, (vec![1, 2, 3, 1], Ok(())));
    assert_eq!(scan_throttled(&[2]).await, (vec![1, 2, 3, 2], Ok(())));
    assert_eq!(scan_throttled(&[1, 2, 3]).await, (vec![1, 2, 3], Err(Code::Unavailable)));
}

#[tokio::test(start_paused = true)]
async fn the_pauses_of_throttled_groups_overlap() {
    let began = Instant::now();
    assert_eq!(scan_throttled(&[2, 3]).await, (vec![1, 2, 3, 2, 3], Ok(())));
    assert_eq!(began.elapsed(), Duration::from_millis(50));
}

#[test]
fn a_stopping_process_takes_no_call() {
    let kv = service(|_| panic!("reached the node"));
    kv.context.lifecycle.enter(Phase::Draining);
    let status = run(kv.put(put(None))).unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.metadata().get("synod-code").unwrap(), "STOPPING");
}

#[tokio::test]
async fn a_stopping_process_doesnt_know_the_outcome_of_a_resent_write_without_a_session() {
    fn resent<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
        request
    }
    let kv = service(|_| panic!("reached the node"));
    kv.context.lifecycle.enter(Phase::Draining);
    for (session, expected) in [(None, "unknown"), (Some(session(&[1; 16])), "not executed")] {
        let put = put(session).into_inner();
        assert_eq!(outcome(&kv.put(resent(put.clone())).await.unwrap_err()), expected);
        let operations =
            vec![v1::BatchOperation { request: Some(v1::batch_operation::Request::Put(put)), lock_token: 0 }];
        let batch = kv.batch(resent(v1::BatchRequest { operations, ..Default::default() })).await;
        assert_eq!(outcome(&batch.err().unwrap()), expected);
    }
}

/// A transaction that swaps two keys of two groups.
fn swap(session: Option<v1::Session>) -> Request<v1::TxnRequest> {
    let copy = |key: &'static str, from: &'static str| {
        let copy = v1::TxnCopy { key: key.into(), from: from.into(), source: None };
        v1::TxnOp { op: Some(v1::txn_op::Op::Copy(copy)) }
    };
    let then = vec![copy("a", "b"), copy("b", "a")];
    Request::new(v1::TxnRequest { then, session, ..v1::TxnRequest::default() })
}

#[test]
fn a_conflict_is_retried_as_the_same_request() {
    let tries = Arc::new(Mutex::new(Vec::new()));
    let seen = tries.clone();
    let kv = service(move |call| {
        let Call::Write { request, .. } = &call.1 else { panic!("a read") };
        let mut tries = seen.lock();
        tries.push(request.clone());
        replied(match tries.len() {
            1 => Reply::Refused(Refusal::Conflict(kvstore::txn::Conflict::Older)),
            2 => Reply::Refused(Refusal::Busy(BusyReason::Locked)),
            3 => Reply::Refused(Refusal::Awaiting),
            _ => Reply::Txn(Box::new(TxnReply { held: true, results: Vec::new() })),
        })
    });
    let told = run(kv.txn(swap(None))).unwrap().into_inner();
    assert!(told.held);
    let tries = tries.lock();
    assert_eq!(tries.len(), 4);
    assert!(tries.iter().all(|request| *request == tries[0]));
    let request: Write = codec::decode(&tries[0]).unwrap();
    assert_eq!(request.shard, shard_of(b"a", 256), "home is the shard of the first key");
}

#[test]
fn a_transaction_that_cant_go_on_says_why() {
    let refused = |refusal: Refusal| {
        let kv = service(move |_| replied(Reply::Refused(refusal.clone())));
        run(kv.txn(swap(None))).unwrap_err()
    };
    assert_eq!(refused(Refusal::SessionExpired).code(), Code::FailedPrecondition);
    assert_eq!(refused(Refusal::Busy(BusyReason::Window)).code(), Code::ResourceExhausted);
    let kv = service(|_| replied(Reply::TxnFailed { op: 1, error: kvstore::txn::TxnError::TooLarge }));
    let status = run(kv.txn(swap(None))).unwrap_err();
    assert_eq!(status.metadata().get("synod-outcome").unwrap(), "executed");
    let kv = service(|_| panic!("reached the node"));
    let status = run(kv.txn(Request::new(v1::TxnRequest::default()))).unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "no key");
}

#[tokio::test]
async fn a_read_of_contended_keys_returns_the_first_ones() {
    let kv = service(|(_, call, _)| {
        let Call::Read { query: machine::Query::SizeLimited(Query::Keys(keys)), .. } = call else {
            panic!("another call")
        };
        let all = KeysAnswer::Found { states: vec![None; keys.len()], is_atomic: true };
        found(Answer::Keys(if keys.len() > 2 { KeysAnswer::Contended } else { all }))
    });
    let request = v1::ReadKeysRequest { keys: vec!["k".into(); 7], consistency: 0 };
    let v1::ReadKeysResponse { states, atomic } =
        kv.read_keys(Request::new(request)).await.unwrap().into_inner();
    assert_eq!((Vec::from_iter(states.iter().map(|state| state.index)), atomic), (vec![0, 1], false));
}

#[tokio::test]
async fn a_transaction_too_long_to_decode_is_too_large() {
    let then = vec![v1::TxnOp { op: Some(v1::txn_op::Op::Get("k".into())) }; 20_000];
    let request = Request::new(v1::TxnRequest { then, ..v1::TxnRequest::default() });
    let status = service(|_| panic!("it isn't sent")).txn(request).await.unwrap_err();
    assert_eq!(status.metadata().get("synod-code").unwrap(), "TOO_LARGE");
}
