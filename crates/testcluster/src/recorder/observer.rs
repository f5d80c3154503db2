//! Records the calls of one ordinary client.

use std::sync::{Arc, OnceLock};

use client::{Error, TxnOp, TxnReply, TxnResult};
use history::Outcome;
use kvstore::command::{Op, Reply};
use kvstore::range::KeyRange;
use kvstore::txn::{Compare, Condition, Txn};
use parking_lot::Mutex;

use super::calls::{Call, txn_of};
use super::ranges::{Versions, known_ranges};
use super::{Recorder, Seen};

/// The part of a recorder that belongs to one client.
pub(crate) struct CallRecorder {
    recorder: Recorder,
    /// The client's number in the history. It gets one with its first call or fault.
    who: Arc<OnceLock<u64>>,
    versions: Mutex<Versions>,
}

impl CallRecorder {
    pub(crate) fn new(recorder: Recorder, who: Arc<OnceLock<u64>>) -> CallRecorder {
        CallRecorder { recorder, who, versions: Mutex::default() }
    }

    /// Records the start of a write, and returns its number.
    pub(crate) fn on_write(&self, op: &Op<&[u8]>) -> Option<usize> {
        let mut seen = self.recorder.shared.seen.lock();
        if seen.calls.has_overflowed() {
            return None;
        }
        let txn = txn_of(op)?;
        let ranges = known_ranges(&txn);
        // Under the lock, so that writes are in the order of their calls.
        let invoked = self.recorder.now();
        self.push(
            &mut seen,
            Call { client: 0, invoked, returned: u64::MAX, txn, outcome: Outcome::Unknown, ranges },
        )
    }

    pub(crate) fn on_write_end(&self, number: usize, result: &Result<Reply, Error>) {
        let returned = self.recorder.now();
        self.recorder.shared.seen.lock().calls.end(number, returned, result);
    }

    /// Records a read that has just ended.
    pub(crate) fn on_read_end(&self, invoked: u64, found: &[(&[u8], Option<&[u8]>)]) {
        let returned = self.recorder.now();
        let mut seen = self.recorder.shared.seen.lock();
        if seen.calls.has_overflowed() {
            return;
        }
        let then = found.iter().map(|(key, _)| TxnOp::Get { key: key.to_vec() }).collect();
        let results = found.iter().map(|(_, value)| TxnResult::Value(value.map(|value| (value.to_vec(), 0))));
        let outcome = Outcome::Replied(TxnReply { held: true, results: results.collect() });
        self.push(
            &mut seen,
            Call {
                client: 0,
                invoked,
                returned,
                txn: Txn { then, ..Txn::default() },
                outcome,
                ranges: Vec::new(),
            },
        );
    }

    /// Remembers a value that a function has read.
    pub(crate) fn on_version(&self, key: &[u8], version: u64, value: &[u8]) {
        if !self.recorder.shared.seen.lock().calls.has_overflowed() {
            self.versions.lock().add(key, version, value);
        }
    }

    /// Records a scan that has just ended. A key without a value was found by a scan of keys only.
    pub(crate) fn on_scan_end(&self, invoked: u64, range: &KeyRange, found: &[(&[u8], Option<&[u8]>)]) {
        let returned = self.recorder.now();
        let mut seen = self.recorder.shared.seen.lock();
        if seen.calls.has_overflowed() {
            return;
        }
        let mut txn = Txn::default();
        let mut results = Vec::new();
        for (key, value) in found {
            let key = key.to_vec();
            if let Some(value) = value {
                txn.then.push(TxnOp::Get { key });
                results.push(TxnResult::Value(Some((value.to_vec(), 0))));
            } else {
                txn.compares.push(Compare { key, condition: Condition::Present(true) });
            }
        }
        let outcome = Outcome::Replied(TxnReply { held: true, results });
        self.push(
            &mut seen,
            Call { client: 0, invoked, returned, txn, outcome, ranges: vec![range.clone()] },
        );
    }

    /// Adds a call of this client, unless the history already has it as an operation of [`Recorder::record`].
    fn push(&self, seen: &mut Seen, mut call: Call) -> Option<usize> {
        let running = self.recorder.running().and_then(|index| seen.history.operations.get(index));
        // A guarded transaction is one operation of the history, although the client sends others for it.
        if running.is_some_and(|it| client::is_guarded(&it.txn) || Txn::from(it.txn.clone()) == call.txn) {
            return None;
        }
        self.versions.lock().add_values_to(&mut call.txn);
        let client = seen.number_of(&self.who);
        Some(seen.calls.push(Call { client, ..call }))
    }
}
