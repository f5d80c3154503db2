//! Runs the calls of a plan through the unary service, as Python and plain gRPC do, and records them for P7 and P9.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Channel, Transaction, TxnReply, TxnResult};
use history::{Operation, Outcome};
use kvstore::query::SCAN_PAIRS_MAX;
use parking_lot::Mutex;
use testcluster::Recorder;
use tokio::time::{sleep, sleep_until, timeout};
use tonic::Status;
use tonic::metadata::MetadataValue;
use wire::v1;
use wire::v1::batch_operation::Request;
use wire::v1::batch_result::Response;
use wire::v1::kv_client::KvClient;

use super::attempts::{Attempts, Next, detail};
use super::batches::{decode, encode, stamp};
use super::cluster::Cluster;
use crate::plan::{Call, CallOp, Caller, Step};

/// Timeout of a caller that tries once.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of each try of the other callers.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
/// Number of pages of a scan that have the limit of its plan. The next page has the highest limit, so a leader reads it
/// from a clone, although plans have few keys (ADR 75).
const SHORT_PAGES: u32 = 2;
/// Minimum time for which a write can be retried with the time from a refusal, in ms. The rest of the hour covers the
/// minute in which an idle group logs no time, and the lead of clocks.
const RETRIED_MS_MIN: u64 = 55 * 60_000;
const UNIX_TIME_MS: u64 = 1_750_000_000_001;

/// The state that all callers share.
pub(super) struct Callers {
    pub(super) cluster: Arc<Cluster>,
    pub(super) recorder: Recorder,
    /// The keys whose writes are all in the history.
    pub(super) keys: BTreeSet<String>,
    /// The reads that stand for the pages of scans.
    pub(super) scanned: Arc<Mutex<Vec<Operation>>>,
    /// The log time of the last answer.
    pub(super) log_time: AtomicU64,
}

impl Callers {
    /// Runs the call with this index.
    pub(super) async fn run(self: Arc<Self>, index: usize) {
        let call = &self.cluster.plan.calls[index];
        sleep_until(self.cluster.began + Duration::from_millis(call.at_ms)).await;
        let mut tries =
            Tries { callers: &self, call, node: call.node, attempts: Attempts::default(), stamped_ms: None };
        match &call.op {
            CallOp::Step(step) => self.run_step(&mut tries, step, index).await,
            CallOp::Scan(prefix, limit) => self.scan(&mut tries, prefix, *limit).await,
        }
    }

    async fn run_step(&self, tries: &mut Tries<'_>, step: &Step, index: usize) {
        let call = tries.call;
        tries.attempts.sent_at = match call.caller {
            Caller::Plain | Caller::Session => 0,
            Caller::Stamped => self.log_time.load(Ordering::Relaxed),
            Caller::UnixTime => UNIX_TIME_MS,
        };
        let has_session = call.caller != Caller::Plain;
        let client = (index as u128 + 1).to_be_bytes().to_vec().into();
        let session = has_session.then_some(v1::Session { client, sequence: 1, ..Default::default() });
        let (request, txn) = encode(step, format!("<{index}>"), session);
        let send = |node, limit, sent_at| self.send(node, stamp(request.clone(), sent_at), limit);
        let mut again = call.again_ms.filter(|_| has_session).map(Duration::from_millis);
        let answer = async {
            match tries.until_answered(&send, &mut again).await {
                Some(results) => Outcome::Replied(TxnReply { held: true, results }),
                None => Outcome::of_error(None, !tries.attempts.may_have_run),
            }
        };
        let outcome =
            self.recorder.record(self.recorder.new_client(), txn.into_txn(), answer, Outcome::clone).await;
        let (Outcome::Replied(first), Some(pause)) = (outcome, again) else { return };
        sleep(pause).await;
        tries.choose_next_node();
        if let Some(second) = tries.until_answered(&send, &mut None).await {
            self.cluster.observer.count(|figures| figures.repeated_calls += 1);
            if second != first.results && !call.op.is_read() {
                self.cluster
                    .violated("P9", format!("{call} returns {:?}, and then {second:?}", first.results));
            }
        }
    }

    async fn send(
        &self,
        mut node: KvClient<Channel>,
        request: Request,
        limit: Duration,
    ) -> Result<Vec<TxnResult>, Status> {
        let response = match request {
            Request::Get(it) => Response::Get(node.get(limited(it, limit)).await?.into_inner()),
            Request::Put(it) => Response::Put(node.put(limited(it, limit)).await?.into_inner()),
            Request::Append(it) => Response::Append(node.append(limited(it, limit)).await?.into_inner()),
            Request::Delete(it) => Response::Delete(node.delete(limited(it, limit)).await?.into_inner()),
            Request::Incr(it) => Response::Incr(node.incr(limited(it, limit)).await?.into_inner()),
            Request::Txn(it) => Response::Txn(node.txn(limited(it, limit)).await?.into_inner()),
            Request::Cas(_) | Request::Expire(_) | Request::Ttl(_) => {
                unreachable!("no step sends {request:?}")
            }
        };
        if let Response::Put(written) | Response::Append(written) = &response {
            self.log_time.store(written.log_time, Ordering::Relaxed);
        }
        Ok(decode(response).expect("only a batch has failures as responses"))
    }

    /// Each page is one moment of the history, if its response says so. Otherwise each of its keys is.
    async fn scan(&self, tries: &mut Tries<'_>, prefix: &str, limit: u32) {
        let mut request = v1::ScanRequest { prefix: prefix.to_owned().into(), limit, ..Default::default() };
        let mut pages = 0;
        loop {
            if pages == SHORT_PAGES {
                request.limit = SCAN_PAIRS_MAX;
            }
            pages += 1;
            let invoked = self.recorder.now();
            let send = |mut node: KvClient<Channel>, limit, _| {
                let request = limited(request.clone(), limit);
                async move { Ok(node.scan(request).await?.into_inner()) }
            };
            let Some(page) = tries.until_answered(&send, &mut None).await else { return };
            if !fits(&page, &request) {
                return self.cluster.violated("P7", format!("{request:?} returns {page:?}"));
            }
            self.record_page(&request, &page, invoked);
            match page.pairs.last() {
                Some(last) if !page.done => request.after = last.key.clone(),
                Some(_) | None => break,
            }
        }
        self.cluster.observer.count(|figures| {
            figures.scans += 1;
            figures.long_scans += u64::from(pages > SHORT_PAGES);
        });
    }

    /// Records a read of each key that a page covers, whether it has returned the key or not.
    fn record_page(&self, request: &v1::ScanRequest, page: &v1::ScanResponse, invoked: u64) {
        let returned = self.recorder.now();
        let last = page.pairs.last().filter(|_| !page.done);
        let is_covered = |key: &&[u8]| {
            key.starts_with(&request.prefix)
                && *key > &request.after[..]
                && last.is_none_or(|last| *key <= &last.key[..])
        };
        let covered: Vec<&[u8]> = self.keys.iter().map(String::as_bytes).filter(is_covered).collect();
        let keys_per_moment =
            if page.isolation() == v1::Isolation::EachPage { covered.len().max(1) } else { 1 };
        for keys in covered.chunks(keys_per_moment) {
            let found = |key: &&[u8]| {
                page.pairs.iter().find(|pair| pair.key == *key).map(|pair| (pair.value.to_vec(), 0))
            };
            let results = keys.iter().map(found).map(TxnResult::Value).collect();
            let txn = keys.iter().fold(Transaction::new(), Transaction::get).into_txn();
            let outcome = Outcome::Replied(TxnReply { held: true, results });
            self.scanned.lock().push(Operation {
                client: self.recorder.new_client(),
                invoked,
                returned,
                txn,
                outcome,
            });
        }
    }
}

/// The tries of one call.
struct Tries<'a> {
    callers: &'a Callers,
    call: &'a Call,
    node: u32,
    attempts: Attempts,
    /// The start of the try whose refusal has brought the timestamp.
    stamped_ms: Option<u64>,
}

impl Tries<'_> {
    /// Returns `None` if the caller gives up. The first failure takes `delay`, and waits that long.
    async fn until_answered<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        send: &impl Fn(KvClient<Channel>, Duration, u64) -> F,
        delay: &mut Option<Duration>,
    ) -> Option<T> {
        let mut began_ms = self.now_ms();
        loop {
            let tried_ms = self.now_ms();
            let status = match self.try_once(send).await {
                Ok(answer) => {
                    // A later try acts as if this answer was lost.
                    self.attempts.may_have_run = true;
                    return Some(answer);
                }
                Err(status) => status,
            };
            self.check_failure(&status, began_ms, tried_ms);
            if self.call.caller == Caller::UnixTime
                && detail(&status, "synod-code") == Some("FROM_THE_FUTURE")
            {
                return None;
            }
            // Without a session, there is no timestamp to replace, and only the outcome counts.
            if self.call.caller == Caller::Plain {
                self.attempts.may_have_run |= detail(&status, "synod-outcome") != Some("not executed");
                return None;
            }
            match self.attempts.on_failure(|key| detail(&status, key)) {
                Next::GiveUp => return None,
                Next::Stamp => {
                    self.stamped_ms = Some(tried_ms);
                    continue;
                }
                Next::Retry => {}
            }
            if let Some(delay) = delay.take() {
                sleep(delay).await;
                began_ms = self.now_ms();
            } else if self.now_ms() - began_ms < self.callers.cluster.plan.timeout_ms {
                sleep(PAUSE).await;
                self.choose_next_node();
            } else {
                return None;
            }
        }
    }

    async fn try_once<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        send: &impl Fn(KvClient<Channel>, Duration, u64) -> F,
    ) -> Result<T, Status> {
        let cluster = &self.callers.cluster;
        let limit = if self.call.caller == Caller::Plain { CALL_TIMEOUT } else { TRY_TIMEOUT };
        let channel = cluster.access.channel(&cluster.endpoints[self.node as usize - 1], limit).await;
        let node = KvClient::new(channel.map_err(|error| unsent(&error.to_string()))?);
        let result = timeout(limit, send(node, limit, self.attempts.sent_at))
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        cluster.observer.count(|figures| figures.unary_calls += u64::from(result.is_ok()));
        cluster.observer.trace_line(|| {
            format!(
                "{} at n{}: {}",
                self.call,
                self.node,
                result.as_ref().map_or_else(Status::message, |_| "done")
            )
        });
        result
    }

    /// Reports a failed try that no fault explains (P10).
    fn check_failure(&self, status: &Status, began_ms: u64, tried_ms: u64) {
        let cluster = &self.callers.cluster;
        let plan = &cluster.plan;
        let period = tried_ms..self.now_ms();
        let is_wrong = match detail(status, "synod-code").unwrap_or_default() {
            "NO_SENT_AT" => self.attempts.sent_at != 0,
            // A node's time is as old as its group's. That lags only if faults have kept the group from the others.
            "SESSION_EXPIRED" => self.stamped_ms.is_some_and(|stamped_ms| {
                let since_ms = if plan.is_connected(&(0..period.end)) { stamped_ms } else { 0 };
                period.end - since_ms + plan.skipped_ms(&(since_ms..period.end)) < RETRIED_MS_MIN
            }),
            "FROM_THE_FUTURE" => self.call.caller != Caller::UnixTime && plan.is_connected(&period),
            // A rate serves its callers in no order, so one of them may wait for any time.
            _ if plan.rate.is_some() => false,
            _ if self.call.caller == Caller::Plain => {
                self.call.op.is_read() && plan.must_serve(self.node, &period)
            }
            _ => Duration::from_millis(tried_ms.saturating_sub(began_ms.max(plan.calm_ms))) > cluster.bound(),
        };
        if is_wrong {
            cluster.violated("P10", format!("{} fails at n{}: {}", self.call, self.node, status.message()));
        }
    }

    fn choose_next_node(&mut self) {
        self.node = self.node % self.callers.cluster.endpoints.len() as u32 + 1;
    }

    fn now_ms(&self) -> u64 {
        self.callers.cluster.now_us() / 1_000
    }
}

fn limited<T>(message: T, limit: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(limit);
    request
}

/// The failure of a try that has found no connection.
fn unsent(message: &str) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert("synod-outcome", MetadataValue::from_static("not executed"));
    status
}

/// Whether a page has only wanted keys, in order, and lets the scan go on.
fn fits(page: &v1::ScanResponse, request: &v1::ScanRequest) -> bool {
    let keys = || page.pairs.iter().map(|pair| &pair.key);
    keys().all(|key| key.starts_with(&request.prefix) && *key > request.after)
        && keys().is_sorted_by(|a, b| a < b)
        && (request.limit == 0 || page.pairs.len() <= request.limit as usize)
        && (page.done || !page.pairs.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_with_wrong_keys_or_without_progress_is_noticed() {
        let request =
            v1::ScanRequest { prefix: "k".into(), after: "k1".into(), limit: 2, ..Default::default() };
        let accepts = |keys: &[&'static str]| {
            let pairs =
                keys.iter().map(|key| v1::Pair { key: (*key).into(), ..Default::default() }).collect();
            fits(&v1::ScanResponse { pairs, ..Default::default() }, &request)
        };
        assert!(accepts(&["k2", "k3"]));
        for wrong in [&[][..], &["k1"], &["x"], &["k3", "k2"], &["k2", "k2"], &["k2", "k3", "k4"]] {
            assert!(!accepts(wrong), "{wrong:?}");
        }
    }
}
