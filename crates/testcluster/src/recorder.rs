//! Records the operations of clients as a history for the linearizability checker.
//!
//! An operation is in the history from its call on. If its future is dropped, its outcome stays unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::{Client, Consistency, Error, Number, Txn, TxnOp, TxnReply, TxnResult, Versioned, Written};
use history::{History, Operation, Outcome, alone};
use parking_lot::Mutex;
use tokio::time::Instant;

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
        let mut seen = self.shared.seen.lock();
        seen.clients += 1;
        seen.clients
    }

    /// Sets the initial value of a key. All other keys are absent at first.
    pub fn initially(&self, key: &[u8], value: &[u8]) {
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
        let index = self.call(who, txn);
        let answer = operation.await;
        let outcome = outcome(&answer);
        self.answered(index, outcome);
        answer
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

    /// Computes something from all operations so far, including those without an answer.
    pub fn look<T>(&self, look: impl FnOnce(&[Operation]) -> T) -> T {
        look(&self.shared.seen.lock().history.operations)
    }

    /// The history so far. Reads without an answer are left out, because they provide no information.
    pub fn history(&self) -> History {
        let mut history = self.shared.seen.lock().history.clone();
        let says_nothing = |op: &Operation| op.outcome == Outcome::Unknown && op.txn.is_read_only();
        history.operations.retain(|operation| !says_nothing(operation));
        history
    }
}

/// A client that records its operations. Clones count as the same client, and their operations may overlap.
#[derive(Clone)]
pub struct Recorded {
    client: Client,
    recorder: Recorder,
    who: u64,
}

impl Recorded {
    /// The client itself, for operations that aren't recorded.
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
        let get = self.client.get(key, consistency);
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

    /// [`Client::transact`].
    ///
    /// # Errors
    /// The same as there.
    pub async fn transact(&self, txn: impl Into<Txn>) -> Result<TxnReply, Error> {
        let txn = txn.into();
        self.record(txn.clone(), self.client.transact(txn), TxnReply::clone).await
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
        let answer = self.recorder.record(self.who, txn, operation, outcome).await;
        if let Err(error) = answer.as_ref()
            && error.failed_step().is_none()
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
        let (put, get) =
            (TxnOp::Put { key: b"k".to_vec(), value: b"v".to_vec() }, TxnOp::Get { key: b"k".to_vec() });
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
    fn what_was_there_before_is_part_of_the_history() {
        let recorder = Recorder::default();
        recorder.initially(b"k", b"old");
        let found = |(): &()| reply(TxnResult::Value(Some((b"old".to_vec(), 1))));
        run(recorder.record(1, alone(TxnOp::Get { key: b"k".to_vec() }), async {}, found));
        check(&recorder.history()).ordered().unwrap();
    }
}
