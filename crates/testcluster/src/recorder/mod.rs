//! Records the operations of clients as a history for the linearizability checker.
//!
//! An operation is in the history from its call on. If its future is dropped, its outcome stays unknown. The calls of
//! ordinary clients are kept apart from that history, in `calls`.

mod calls;
mod observer;
mod ranges;
mod timeline;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use client::{
    Client, Consistency, Error, Number, Transaction, Txn, TxnOp, TxnReply, TxnResult, Versioned, Written,
};
use history::{History, Operation, Outcome, Window, alone};
use parking_lot::Mutex;
use tokio::time::Instant;

use calls::Calls;
pub(crate) use calls::{BYTES_MAX as CALL_BYTES_MAX, Call};
pub(crate) use observer::CallRecorder;
use timeline::Events;

/// A reason why a correct cluster may give answers that the recorded calls don't explain.
pub(crate) const UNRECORDED_CLIENTS: &str =
    "the test knows the addresses of the nodes, and may have clients that aren't recorded";

tokio::task_local! {
    /// The operation that [`Recorder::record`] runs in this task, by its recorder and its index.
    static RUNNING: (Recorder, usize);
}

/// A history with a common clock. Clones write to the same history.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
}

struct Shared {
    began: Instant,
    /// The last recorded time.
    last: AtomicU64,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    clients: u64,
    history: History,
    errors: Vec<String>,
    calls: Calls,
    events: Events,
    /// The time of a violation that a check has found.
    violation: Option<u64>,
    /// The first reason why the calls may be incomplete, or may contradict the explicit history.
    gap: Option<&'static str>,
}

impl Seen {
    fn new_client(&mut self) -> u64 {
        self.clients += 1;
        self.clients
    }

    /// The number of an ordinary client. Only the holder of the lock assigns one.
    fn number_of(&mut self, who: &OnceLock<u64>) -> u64 {
        *who.get_or_init(|| self.new_client())
    }
}

/// Everything that a recorder has seen.
pub(crate) struct Histories {
    /// The result of [`Recorder::history`].
    pub(crate) explicit: History,
    /// The operations of ordinary clients.
    pub(crate) calls: Vec<Operation>,
    /// The removals of keys whose time may be over.
    pub(crate) expiries: Vec<Operation>,
    /// Whether the calls were too large to be kept.
    pub(crate) has_overflowed: bool,
    /// See [`Recorder::note_gap`].
    pub(crate) gap: Option<&'static str>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder {
            shared: Arc::new(Shared {
                began: Instant::now(),
                last: AtomicU64::new(0),
                seen: Mutex::default(),
            }),
        }
    }
}

impl Recorder {
    /// Returns a client that records its operations here.
    pub fn wrap(&self, client: Client) -> Recorded {
        Recorded { client, recorder: self.clone(), who: self.new_client() }
    }

    /// Returns a new client number for [`Recorder::record`].
    pub fn new_client(&self) -> u64 {
        self.shared.seen.lock().new_client()
    }

    /// Sets the initial value of a key. All other keys are absent at first.
    pub fn initially(&self, key: &[u8], value: &[u8]) {
        self.note_gap("the test has set an initial value");
        self.shared.seen.lock().history.initial.insert(key.to_vec(), value.to_vec());
    }

    /// Runs an operation of client `who` and records it as `txn`. Use this for operations that aren't those
    /// of a [`Client`], for example of your own cache or queue. `outcome` converts the answer; [`outcome_of`]
    /// does so for a client's error.
    pub async fn record<T>(
        &self,
        who: u64,
        txn: Txn,
        operation: impl Future<Output = T>,
        outcome: impl FnOnce(&T) -> Outcome,
    ) -> T {
        if !txn.is_read_only() {
            self.note_gap("the test has recorded a write itself");
        }
        self.run(who, txn, operation, outcome).await
    }

    async fn run<T>(
        &self,
        who: u64,
        txn: Txn,
        operation: impl Future<Output = T>,
        outcome: impl FnOnce(&T) -> Outcome,
    ) -> T {
        let index = self.call(who, txn);
        let answer = RUNNING.scope((self.clone(), index), operation).await;
        let outcome = outcome(&answer);
        self.answered(index, outcome);
        answer
    }

    /// The index of the operation that the current task runs for this recorder.
    fn running(&self) -> Option<usize> {
        let own = |(recorder, index): &(Recorder, usize)| {
            Arc::ptr_eq(&recorder.shared, &self.shared).then_some(*index)
        };
        RUNNING.try_with(own).ok().flatten()
    }

    fn call(&self, client: u64, txn: Txn) -> usize {
        let operations = &mut self.shared.seen.lock().history.operations;
        // Under the lock, so that operations are in the order of their calls.
        let invoked = self.now();
        operations.push(Operation { client, invoked, returned: u64::MAX, txn, outcome: Outcome::Unknown });
        operations.len() - 1
    }

    fn answered(&self, index: usize, outcome: Outcome) {
        // Before the lock, because waiting for it isn't part of the operation.
        let returned = self.now();
        if let Some(operation) = self.shared.seen.lock().history.operations.get_mut(index) {
            operation.outcome = outcome;
            operation.returned = returned;
        }
    }

    /// The current time of the history, in µs. It never returns the same value twice, even if simulated time
    /// stands still.
    pub fn now(&self) -> u64 {
        let now = u64::try_from(self.shared.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let rises = |last: u64| Some(now.max(last + 1));
        let last = self.shared.last.fetch_update(Ordering::Relaxed, Ordering::Relaxed, rises);
        last.map_or(now, |last| now.max(last + 1))
    }

    /// Errors of the recorded clients so far. An operation that was executed without a change, because a step
    /// failed, isn't an error.
    pub fn errors(&self) -> Vec<String> {
        self.shared.seen.lock().errors.clone()
    }

    /// Computes something from the operations of [`Recorder::history`] so far, including those without an answer.
    pub fn look<T>(&self, look: impl FnOnce(&[Operation]) -> T) -> T {
        look(&self.shared.seen.lock().history.operations)
    }

    /// The history so far, without the calls of ordinary clients. Reads without an answer are left out, because they provide
    /// no information.
    pub fn history(&self) -> History {
        informative(self.shared.seen.lock().history.clone())
    }

    /// Notes that the calls of ordinary clients may have no valid order, although the cluster is correct.
    pub(crate) fn note_gap(&self, reason: &'static str) {
        self.shared.seen.lock().gap.get_or_insert(reason);
    }

    pub(crate) fn histories(&self) -> Histories {
        let seen = self.shared.seen.lock();
        Histories {
            explicit: informative(seen.history.clone()),
            calls: seen.calls.operations(),
            expiries: seen.calls.expiries(),
            has_overflowed: seen.calls.has_overflowed(),
            gap: seen.gap,
        }
    }

    /// The operations of both kinds of clients, in the order of their calls.
    pub(crate) fn all_calls(&self) -> Vec<Call> {
        let seen = self.shared.seen.lock();
        let mut all: Vec<Call> = seen.history.operations.iter().cloned().map(Call::from).collect();
        all.extend_from_slice(seen.calls.list());
        all.sort_by_key(|call| call.invoked);
        all
    }

    /// The number of an ordinary client.
    pub(crate) fn number_of(&self, who: &OnceLock<u64>) -> u64 {
        self.shared.seen.lock().number_of(who)
    }

    /// Adds a fault or another event to the timeline.
    pub(crate) fn note_event(&self, event: impl Into<String>) {
        let mut seen = self.shared.seen.lock();
        seen.events.push(self.now(), event.into());
    }

    /// Makes the timeline end with the operations that a check can't order.
    pub(crate) fn note_violation(&self, window: &Window) {
        self.shared.seen.lock().violation = window.operations.iter().map(|operation| operation.invoked).max();
    }

    /// The last faults and calls as text, or those up to a violation. Empty if there are none.
    pub(crate) fn timeline(&self) -> String {
        let seen = self.shared.seen.lock();
        let end = seen.violation.unwrap_or(u64::MAX);
        timeline::describe(&seen.events, &seen.history.operations, seen.calls.list(), end)
    }

    /// Describes each lock that a client failed to take at its last attempt.
    pub(crate) fn awaited_locks(&self) -> Vec<String> {
        self.shared.seen.lock().calls.awaited_locks()
    }
}

fn informative(mut history: History) -> History {
    let says_nothing = |op: &Operation| op.outcome == Outcome::Unknown && op.txn.is_read_only();
    history.operations.retain(|operation| !says_nothing(operation));
    history
}

/// A client that records its operations. Clones count as the same client, and their operations may overlap.
#[derive(Clone)]
pub struct Recorded {
    client: Client,
    recorder: Recorder,
    who: u64,
}

impl Recorded {
    /// The client itself, for further operations. The check sees them, but [`Recorder::history`] doesn't.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The client's number in the history.
    pub fn number(&self) -> u64 {
        self.who
    }

    /// [`Client::get`], linearizable.
    ///
    /// # Errors
    /// The same as there.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Versioned>, Error> {
        self.get_by(key, Consistency::Linearizable).await
    }

    /// [`Client::get`]. Stale reads aren't recorded, because they may return old values.
    ///
    /// # Errors
    /// The same as there.
    pub async fn get_by(&self, key: &[u8], consistency: Consistency) -> Result<Option<Versioned>, Error> {
        let client = self.client.with_consistency(consistency);
        let get = client.get(key);
        if consistency == Consistency::Stale {
            return get.await;
        }
        self.read(key, get).await
    }

    /// Runs another operation that reads a key, for example a scan, and records it as a read.
    ///
    /// # Errors
    /// Those of the operation.
    pub async fn read(
        &self,
        key: &[u8],
        operation: impl Future<Output = Result<Option<Versioned>, Error>>,
    ) -> Result<Option<Versioned>, Error> {
        let found = |found: &Option<Versioned>| {
            TxnResult::Value(found.as_ref().map(|found| (found.value.clone(), found.version)))
        };
        self.single(TxnOp::Get { key: key.to_vec() }, operation, found).await
    }

    /// [`Client::put`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<Written, Error> {
        let op = TxnOp::Put { key: key.to_vec(), value: value.to_vec() };
        self.single(op, self.client.put(key, value), written).await
    }

    /// [`Client::append`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn append(&self, key: &[u8], value: &[u8]) -> Result<Written, Error> {
        let op = TxnOp::Append { key: key.to_vec(), value: value.to_vec() };
        self.single(op, self.client.append(key, value), written).await
    }

    /// [`Client::delete`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let deleted = |existed: &bool| TxnResult::Deleted { existed: *existed };
        self.single(TxnOp::Delete { key: key.to_vec() }, self.client.delete(key), deleted).await
    }

    /// [`Client::cas`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn cas(&self, key: &[u8], expected: Option<&[u8]>, value: &[u8]) -> Result<Written, Error> {
        let op =
            TxnOp::Cas { key: key.to_vec(), expected: expected.map(<[u8]>::to_vec), value: value.to_vec() };
        self.single(op, self.client.cas(key, expected, value), written).await
    }

    /// [`Client::incr`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn incr(&self, key: &[u8], by: i64) -> Result<Number, Error> {
        let number = |number: &Number| TxnResult::Number { value: number.value };
        self.single(TxnOp::Incr { key: key.to_vec(), by }, self.client.incr(key, by), number).await
    }

    /// [`Client::transact`]. If the transaction compares numbers or has expiries, the check sees it, but
    /// [`Recorder::history`] doesn't.
    ///
    /// # Errors
    /// The same as there.
    pub async fn transact(&self, txn: impl Into<Transaction>) -> Result<TxnReply, Error> {
        let txn = txn.into();
        if !txn.is_simple() {
            return self.client.transact(txn).await;
        }
        self.record(txn.clone().into_txn(), self.client.transact(txn), TxnReply::clone).await
    }

    async fn single<T>(
        &self,
        op: TxnOp,
        operation: impl Future<Output = Result<T, Error>>,
        result: impl FnOnce(&T) -> TxnResult,
    ) -> Result<T, Error> {
        let reply = |value: &T| TxnReply { held: true, results: vec![result(value)] };
        self.record(alone(op), operation, reply).await
    }

    async fn record<T>(
        &self,
        txn: Txn,
        operation: impl Future<Output = Result<T, Error>>,
        reply: impl FnOnce(&T) -> TxnReply,
    ) -> Result<T, Error> {
        let outcome = |answer: &Result<T, Error>| match answer {
            Ok(value) => Outcome::Replied(reply(value)),
            Err(error) => outcome_of(error),
        };
        let answer = self.recorder.run(self.who, txn, operation, outcome).await;
        if let Err(error) = answer.as_ref()
            && error.failed_step().is_none()
            && error.kind != client::ErrorKind::LockLost
        {
            let error = format!("client {}: {error} ({})", self.who, error.outcome);
            self.recorder.shared.seen.lock().errors.push(error);
        }
        answer
    }
}

fn written(written: &Written) -> TxnResult {
    TxnResult::Written { length: written.length }
}

/// Returns the outcome of an operation that failed with this error.
pub fn outcome_of(error: &Error) -> Outcome {
    Outcome::of_error(error.failed_step(), error.outcome == client::Outcome::NotExecuted)
}

#[cfg(test)]
mod tests {
    use history::check;

    use super::*;

    fn run<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
    }

    fn reply(result: TxnResult) -> Outcome {
        Outcome::Replied(TxnReply { held: true, results: vec![result] })
    }

    #[test]
    fn a_dropped_operation_stays_as_one_of_unknown_outcome_unless_it_only_reads() {
        let recorder = Recorder::default();
        let who = recorder.new_client();
        let put = TxnOp::Put { key: b"k".to_vec(), value: b"v".to_vec() };
        let get = TxnOp::Get { key: b"k".to_vec() };
        run(async {
            for op in [put, get.clone()] {
                let never =
                    recorder.record(who, alone(op), std::future::pending::<()>(), |()| Outcome::Unknown);
                let _late = tokio::time::timeout(std::time::Duration::from_millis(1), never).await;
            }
            let found = |(): &()| reply(TxnResult::Value(Some((b"v".to_vec(), 1))));
            recorder.record(who, alone(get), async {}, found).await;
        });
        let history = recorder.history();
        assert_eq!(history.operations.len(), 2);
        assert_eq!(history.operations[0].outcome, Outcome::Unknown);
        check(&history).ordered().unwrap();
    }

    #[test]
    fn initial_values_are_part_of_the_history() {
        let recorder = Recorder::default();
        recorder.initially(b"k", b"old");
        let found = |(): &()| reply(TxnResult::Value(Some((b"old".to_vec(), 1))));
        run(recorder.record(1, alone(TxnOp::Get { key: b"k".to_vec() }), async {}, found));
        check(&recorder.history()).ordered().unwrap();
    }
}
