//! Measures the latency of writes in the node, as a sample of the writes that were answered in the last
//! seconds.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of samples.
const SAMPLES: usize = 1024;
/// Maximum age of a sample.
const WINDOW: Duration = Duration::from_secs(5);

/// The latest samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Latencies(Mutex<VecDeque<(Instant, u64)>>);

impl Latencies {
    /// Adds a sample.
    pub(crate) fn add(&self, took: Duration) {
        let mut samples = self.0.lock();
        if samples.len() >= SAMPLES {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), u64::try_from(took.as_micros()).unwrap_or(u64::MAX)));
    }

    /// Returns the 99th percentile of the last five seconds, in µs; 0 if there is no sample.
    pub(crate) fn p99_us(&self) -> u64 {
        let samples = self.0.lock();
        let recent = samples.iter().filter(|(at, _)| at.elapsed() <= WINDOW);
        let mut recent: Vec<u64> = recent.map(|(_, took)| *took).collect();
        recent.sort_unstable();
        let at = (recent.len() * 99).div_ceil(100).saturating_sub(1);
        recent.get(at).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_percentile_follows_recent_samples() {
        let latencies = Latencies::default();
        assert_eq!(latencies.p99_us(), 0);
        for us in 1..=200 {
            latencies.add(Duration::from_micros(us));
        }
        assert_eq!(latencies.p99_us(), 198);
        for _ in 0..SAMPLES {
            latencies.add(Duration::from_micros(7));
        }
        assert_eq!(latencies.p99_us(), 7);
    }
}
