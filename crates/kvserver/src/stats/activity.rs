//! Tells whether this node, or one to which it forwards calls, is busy. Only then are large answers delayed.
//!
//! A busy node says so in a header of its answers to forwarded calls. It can't delay the reply of a forwarded transaction
//! itself, because the other node would time out and send the transaction again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Response;
use tonic::metadata::MetadataValue;

use crate::stats::counters::Traffic;

/// Minimum number of calls per second at a busy node.
const BUSY_CALLS_PER_S: u128 = 500;
/// Minimum time between two measurements of the call rate.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// Header in the responses of a busy node.
const BUSY_KEY: &str = "synod-busy";
/// Time for which another node counts as busy after it has said so.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// The latest measurement of this node, and the latest report of another.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    own: Mutex<Measurement>,
    peer_reported: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Measurement {
    at: Instant,
    calls: u64,
    is_busy: bool,
}

impl Default for Measurement {
    fn default() -> Measurement {
        Measurement { at: Instant::now(), calls: 0, is_busy: false }
    }
}

impl Activity {
    /// Whether this node receives many calls, from clients or through other nodes.
    pub(crate) fn is_busy(&self, traffic: &Traffic) -> bool {
        let mut last = self.own.lock();
        let elapsed = last.at.elapsed();
        if elapsed >= MEASURE_INTERVAL {
            let calls = traffic.client_calls() + traffic.forwarded_calls.load(Ordering::Relaxed);
            let new_calls = u128::from(calls.saturating_sub(last.calls));
            let is_busy = new_calls * 1000 >= BUSY_CALLS_PER_S * elapsed.as_millis();
            *last = Measurement { at: Instant::now(), calls, is_busy };
        }
        last.is_busy
    }

    pub(crate) fn is_peer_busy(&self) -> bool {
        self.peer_reported.lock().is_some_and(|at| at.elapsed() < REPORT_LIFETIME)
    }

    /// Marks the response to forwarded calls if this node is busy.
    pub(crate) fn report<T>(&self, traffic: &Traffic, mut response: Response<T>) -> Response<T> {
        if self.is_busy(traffic) {
            response.metadata_mut().insert(BUSY_KEY, MetadataValue::from_static("1"));
        }
        response
    }

    /// Records the mark on another node's response, and returns its message.
    pub(crate) fn receive<T>(&self, response: Response<T>) -> T {
        if response.metadata().contains_key(BUSY_KEY) {
            *self.peer_reported.lock() = Some(Instant::now());
        }
        response.into_inner()
    }
}
