//! A client of `Kv.Batch`, as in other languages. It sends steps together to any node, repeats the unanswered ones at
//! the next node, and records each as an operation of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Transaction, TxnReply, TxnResult};
use history::Outcome;
use testcluster::Recorder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wire::v1;
use wire::v1::batch_operation::Request;
use wire::v1::batch_result::Response;
use wire::v1::kv_client::KvClient;

use super::attempts::{Attempts, Next};
use super::cluster::Cluster;
use crate::plan::Step;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// An operation without a result.
struct Pending {
    request: Request,
    outcome: oneshot::Sender<Outcome>,
    attempts: Attempts,
}

/// Runs steps as a batch with a session of its own. `token` is unique to the batch.
pub(super) async fn run(cluster: &Cluster, recorder: &Recorder, steps: &[Step], token: &str) {
    let id = xxhash_rust::xxh3::xxh3_128(token.as_bytes());
    let mut pending = BTreeMap::new();
    let mut records = JoinSet::new();
    for (sequence, step) in (1..).zip(steps) {
        let session =
            v1::Session { client: id.to_be_bytes().to_vec().into(), sequence, ..Default::default() };
        let (request, txn) = encode(step, token.replace(';', &format!("/{sequence};")), Some(session));
        let (outcome, known) = oneshot::channel();
        pending.insert(sequence, Pending { request, outcome, attempts: Attempts::default() });
        let recorder = recorder.clone();
        records.spawn(async move {
            let known = async { known.await.unwrap_or(Outcome::Unknown) };
            recorder.record(recorder.new_client(), txn.into_txn(), known, Outcome::clone).await;
        });
    }
    let began_us = cluster.now_us();
    let mut pause = PAUSE;
    for address in cluster.endpoints.iter().cycle().skip(id as u8 as usize) {
        if pending.is_empty() || cluster.now_us() - began_us >= cluster.timeout_us() {
            break;
        }
        // The first pause lets the records begin.
        sleep(pause).await;
        pause = PAUSE;
        let _failed = timeout(ATTEMPT_TIMEOUT, attempt(cluster, address, &mut pending, &mut pause)).await;
    }
    let calm = Duration::from_micros(cluster.now_us().saturating_sub(began_us.max(cluster.calm_us)));
    // A rate serves its callers in no order, so one of them may wait for any time.
    let has_rates = cluster.tenants.iter().any(|tenant| tenant.write_rate.is_some());
    if !pending.is_empty() && calm > cluster.bound() && !has_rates {
        cluster.violated("P10", format!("operations {:?} of batch {token} have no result", pending.keys()));
    }
    for Pending { outcome, attempts, .. } in pending.into_values() {
        let _recorded = outcome.send(Outcome::of_error(None, !attempts.may_have_run));
    }
    records.join_all().await;
}

/// Sends the pending operations once, and raises `pause` if a rate asks for that. Returns `None` if the call fails.
async fn attempt(
    cluster: &Cluster,
    address: &str,
    pending: &mut BTreeMap<u64, Pending>,
    pause: &mut Duration,
) -> Option<()> {
    let mut node = KvClient::new(cluster.access.channel(address, ATTEMPT_TIMEOUT).await.ok()?);
    let mut sent = Vec::new();
    let mut request = tonic::Request::new(v1::BatchRequest::default());
    request.set_timeout(ATTEMPT_TIMEOUT);
    for (sequence, operation) in pending.iter_mut() {
        sent.push(Some((*sequence, operation.attempts)));
        // This stays if no result arrives.
        operation.attempts.may_have_run = true;
        let stamped = stamp(operation.request.clone(), operation.attempts.sent_at);
        request.get_mut().operations.push(v1::BatchOperation { request: Some(stamped), lock_token: 0 });
    }
    let mut responses = node.batch(request).await.ok()?.into_inner();
    while let Some(response) = responses.message().await.ok()? {
        for v1::BatchResult { index, response } in response.results {
            let (sequence, mut attempts) = sent[index as usize].take().expect("an operation has one result");
            match decode(response?) {
                Ok(results) => {
                    let reply = Outcome::Replied(TxnReply { held: true, results });
                    let _recorded = pending.remove(&sequence)?.outcome.send(reply);
                    cluster.observer.count(|figures| figures.batched_operations += 1);
                }
                Err(failure) => {
                    cluster
                        .observer
                        .trace_line(|| format!("operation {sequence} of a batch: {}", failure.message));
                    let detail = |key: &str| {
                        failure.metadata.iter().find(|it| it.key == key).map(|it| it.value.as_str())
                    };
                    if attempts.on_failure(detail) == Next::GiveUp {
                        // An operation that is dropped has an unknown outcome.
                        pending.remove(&sequence);
                        continue;
                    }
                    pending.get_mut(&sequence)?.attempts = attempts;
                    let asked_ms = detail("grpc-retry-pushback-ms").and_then(|ms| ms.parse().ok());
                    *pause = Duration::from_millis(asked_ms.unwrap_or(0)).max(*pause);
                }
            }
        }
    }
    Some(())
}

/// Sets the timestamp of a request that has a session.
pub(super) fn stamp(mut request: Request, sent_at: u64) -> Request {
    if let Request::Put(v1::PutRequest { session: Some(session), .. })
    | Request::Append(v1::AppendRequest { session: Some(session), .. })
    | Request::Delete(v1::DeleteRequest { session: Some(session), .. })
    | Request::Incr(v1::IncrRequest { session: Some(session), .. })
    | Request::Txn(v1::TxnRequest { session: Some(session), .. }) = &mut request
    {
        session.sent_at = sent_at;
    }
    request
}

/// Returns the request of a step, and its equivalent for the history.
pub(super) fn encode(step: &Step, value: String, session: Option<v1::Session>) -> (Request, Transaction) {
    let txn = Transaction::new();
    let bytes = |text: &String| text.clone().into();
    match step {
        Step::Get(key) => (Request::Get(v1::GetRequest { key: bytes(key), consistency: 0 }), txn.get(key)),
        Step::Put(key) => {
            let put = v1::PutRequest { key: bytes(key), value: bytes(&value), session, ttl_ms: None };
            (Request::Put(put), txn.put(key, value))
        }
        Step::Append(key) => {
            let append = v1::AppendRequest { key: bytes(key), value: bytes(&value), session };
            (Request::Append(append), txn.append(key, value))
        }
        Step::Delete(key) => {
            (Request::Delete(v1::DeleteRequest { key: bytes(key), session }), txn.delete(key))
        }
        Step::Incr(key, by) => {
            (Request::Incr(v1::IncrRequest { key: bytes(key), by: *by, session }), txn.incr(key, *by))
        }
        Step::Transfer(from, to, by) => {
            let incr = |key, by| v1::TxnOp { op: Some(v1::txn_op::Op::Incr(v1::TxnIncr { key, by })) };
            let then = vec![incr(bytes(from), -by), incr(bytes(to), *by)];
            (
                Request::Txn(v1::TxnRequest { then, session, ..Default::default() }),
                txn.incr(from, -by).incr(to, *by),
            )
        }
        _ => unreachable!("`{step}` doesn't fit into a batch"),
    }
}

pub(super) fn decode(response: Response) -> Result<Vec<TxnResult>, v1::BatchFailure> {
    let number = |result: v1::TxnResult| match result.result {
        Some(v1::txn_result::Result::Number(value)) => TxnResult::Number { value },
        other => panic!("an increment has the result {other:?}"),
    };
    Ok(match response {
        Response::Get(it) => vec![TxnResult::Value(it.found.then(|| (it.value.to_vec(), it.version)))],
        Response::Put(it) | Response::Append(it) => vec![TxnResult::Written { length: it.length }],
        Response::Delete(it) => vec![TxnResult::Deleted { existed: it.existed }],
        Response::Incr(it) => vec![TxnResult::Number { value: it.value }],
        Response::Txn(it) => it.results.into_iter().map(number).collect(),
        Response::Failure(failure) => return Err(failure),
        Response::Cas(_) | Response::Expire(_) | Response::Ttl(_) => {
            panic!("nobody has asked for {response:?}")
        }
    })
}
