//! Measures the throughput and the longest pause of an import.

use std::time::{Duration, Instant};

use cmdline::failure::Failure;
use cmdline::output::{self, message, plural};
use connections::context::Context;
use serde_json::json;

/// The throughput and the longest pause of an import.
#[derive(Default)]
pub(super) struct ImportSpeed {
    began: Option<Instant>,
    last: Option<Instant>,
    records: u64,
    longest_pause: Duration,
}

impl ImportSpeed {
    pub(super) fn begin(&mut self) {
        self.began = Some(Instant::now());
    }

    pub(super) fn count(&mut self, records: usize) {
        if records == 0 {
            return;
        }
        let now = Instant::now();
        if let Some(last) = self.last.replace(now) {
            self.longest_pause = self.longest_pause.max(now - last);
        }
        self.records += records as u64;
    }

    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// Prints the summary. `kept` is the number of keys that have kept another value.
    pub(super) fn print(&self, kept: u64, context: &Context) -> Result<(), Failure> {
        let seconds = self.began.map_or(0.0, |began| began.elapsed().as_secs_f64());
        let rate = if seconds > 0.0 { (self.records as f64 / seconds).round() } else { 0.0 };
        let pause = self.longest_pause.as_millis();
        if context.is_json() {
            return output::object(json!({
                "records": self.records,
                "kept": kept,
                "seconds": (seconds * 1e3).round() / 1e3,
                "records_per_s": rate,
                "longest_pause_ms": pause as u64,
            }));
        }
        if kept > 0 {
            message(format!("kept the other values of {}", plural(kept, "key")));
        }
        let records = plural(self.records, "record");
        message(format!("imported {records} in {seconds:.3} s, {rate} records/s, longest pause {pause} ms"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_lies_between_two_records() {
        let mut pace = ImportSpeed::default();
        pace.begin();
        pace.count(1);
        assert_eq!((pace.records, pace.longest_pause), (1, Duration::ZERO));
        pace.last = pace.last.and_then(|last| last.checked_sub(Duration::from_millis(300)));
        pace.count(1);
        pace.count(1);
        assert_eq!(pace.records, 3);
        assert!((300..10_000).contains(&pace.longest_pause.as_millis()), "{:?}", pace.longest_pause);
    }
}
