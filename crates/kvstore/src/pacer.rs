//! Congestion control for bulk work: imports, deletes of a prefix, and the copies of moving shards.
//!
//! Bulk writes share the log with those of other callers, so their own latency shows how much they delay the others. The
//! pacer keeps a *window*, the average number of batches in flight. It grows with each quick reply, and shrinks by a random
//! factor with a slow one. A window below one batch becomes a pause between batches, as in Swift (G. Kumar et al., SIGCOMM
//! 2020).
//!
//! While others use the cluster, a reply is slow if it takes clearly longer than with the smallest window. Otherwise it is
//! slow only if the queue could delay heartbeats. All times are durations since the creation of the pacer.

use std::collections::VecDeque;
use std::time::Duration;

/// Minimum window, in batches. The work goes on however busy the cluster is.
const WINDOW_MIN: f64 = 0.125;
const FIRST_WINDOW: f64 = 2.0;
/// Growth of the window per round trip, without and with other callers.
const GROWTH_ALONE: f64 = 0.25;
const GROWTH_SHARED: f64 = 0.02;
/// Maximum queueing delay without other callers.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// Maximum latency with other callers, as a multiple of the baseline's median.
const SLOWDOWN_MAX: f64 = 1.5;
/// Number of latencies in the baseline.
const BASELINE_SAMPLES: usize = 24;
/// Time after which the baseline is measured again.
const BASELINE_LIFETIME: Duration = Duration::from_secs(10);
/// Number of calls of others that don't count, per second and at once. Monitors make a few.
const IGNORED_PER_S: f64 = 50.0;
const IGNORED_BURST: f64 = 20.0;
/// Maximum pause after a batch.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Timers fire up to this much late. The next batches make up for it.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// Decides how fast bulk work goes. The `size` of a request is a number of full batches, or a fraction of one.
#[derive(Debug)]
pub struct Pacer {
    window: f64,
    window_max: f64,
    /// Time of the last decrease. Requests that were sent earlier say nothing about the present window.
    decreased: Duration,
    /// The smoothed latency, and the lowest one.
    latency: Option<Duration>,
    latency_min: Duration,
    /// The latest latencies with about the smallest window, and the time of the last one.
    baseline: VecDeque<Duration>,
    measured: Duration,
    /// A leaky bucket of the calls of others, and the time of its level.
    other_calls: f64,
    leaked: Duration,
    next_start: Duration,
}

impl Pacer {
    /// Creates a pacer for at most this many batches in flight.
    pub fn new(window_max: f64) -> Pacer {
        Pacer {
            window: FIRST_WINDOW.min(window_max),
            window_max,
            decreased: Duration::ZERO,
            latency: None,
            latency_min: Duration::MAX,
            baseline: VecDeque::new(),
            measured: Duration::ZERO,
            other_calls: 0.0,
            leaked: Duration::ZERO,
            next_start: Duration::ZERO,
        }
    }

    /// The number of batches that should be in flight.
    pub fn window(&self) -> f64 {
        self.window
    }

    /// Whether others use the cluster.
    pub fn is_shared(&self) -> bool {
        self.other_calls > IGNORED_BURST
    }

    /// The earliest time for the next request.
    pub fn next_start(&self) -> Duration {
        self.next_start
    }

    /// Records a request that is sent now, or at [`Pacer::next_start`] if that is later.
    pub fn on_send(&mut self, size: f64, now: Duration) {
        if self.window < self.window_max {
            // Little's law.
            let interval = self.latency.unwrap_or_default().mul_f64(size / self.window).min(PAUSE_MAX);
            self.next_start = self.next_start.max(now.saturating_sub(TIMER_SLACK)) + interval;
        }
    }

    /// Records the calls that others have made since the last report, even if there were none.
    pub fn on_other_calls(&mut self, calls: u64, now: Duration) {
        let was_shared = self.is_shared();
        let leaked = now.saturating_sub(self.leaked).as_secs_f64() * IGNORED_PER_S;
        self.other_calls =
            (self.other_calls + calls as f64 - leaked).clamp(0.0, IGNORED_BURST + IGNORED_PER_S);
        self.leaked = now;
        if self.is_shared() && (!was_shared || now > self.measured + BASELINE_LIFETIME) {
            self.baseline.clear();
            self.measured = now;
            self.shrink(0.0, now);
        }
    }

    /// Records the reply to a request. `jitter` is a random number from 0 to 1.
    pub fn on_reply(&mut self, size: f64, sent: Duration, now: Duration, jitter: f64) {
        let latency = now.saturating_sub(sent);
        // A single stall, such as an election, mustn't lengthen the pauses much.
        let smoothed = |before: Duration| (before * 3 + latency.min(before * 2 + TIMER_SLACK)) / 4;
        self.latency = Some(self.latency.map_or(latency, smoothed));
        self.latency_min = self.latency_min.min(latency);
        if sent < self.decreased {
            return;
        }
        if self.window < 2.0 * WINDOW_MIN {
            self.baseline.truncate(BASELINE_SAMPLES - 1);
            self.baseline.push_front(latency);
            self.measured = now;
        }
        let Some(latency_max) = self.latency_max() else { return };
        if latency > latency_max && self.is_shared() {
            // Some replies exceed this narrow limit by chance. Larger steps would keep the window at its minimum.
            return self.shrink(0.75 + 0.15 * jitter, now);
        } else if latency > latency_max {
            return self.back_off(now, jitter);
        }
        let growth = if self.is_shared() { GROWTH_SHARED } else { GROWTH_ALONE };
        self.window = (self.window + growth * size.min(self.window)).min(self.window_max);
    }

    /// Shrinks the window. The jitter keeps several jobs from slowing down and speeding up in step.
    pub fn back_off(&mut self, now: Duration, jitter: f64) {
        self.shrink(0.5 + 0.3 * jitter, now);
    }

    fn shrink(&mut self, factor: f64, now: Duration) {
        self.window = (self.window * factor).max(WINDOW_MIN).min(self.window_max);
        self.decreased = now;
    }

    /// The latency above which a reply is slow. `None` while the baseline is being measured.
    fn latency_max(&self) -> Option<Duration> {
        if self.baseline.len() < BASELINE_SAMPLES {
            return (!self.is_shared()).then(|| self.latency_min * 2 + DELAY_MAX);
        }
        let mut sorted = Vec::from(self.baseline.clone());
        sorted.sort_unstable();
        // Some groups may be much further away than others.
        let median = sorted[BASELINE_SAMPLES / 2];
        let high = sorted[BASELINE_SAMPLES * 9 / 10];
        Some(if self.is_shared() {
            median.mul_f64(SLOWDOWN_MAX).max(high + high / 10)
        } else {
            high * 2 + DELAY_MAX
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log that takes `base_ms` for a batch, and 1 ms more for each one in flight.
    struct Job {
        pacer: Pacer,
        now: Duration,
        in_flight: VecDeque<(Duration, Duration)>,
    }

    impl Job {
        fn new() -> Job {
            Job { pacer: Pacer::new(32.0), now: Duration::ZERO, in_flight: VecDeque::new() }
        }

        /// Runs for 30 s. Returns the batches per second and the longest latency in ms, both in the last 20 s.
        fn run(&mut self, base_ms: u64, others_per_s: u64) -> (usize, u128) {
            let mut latencies = Vec::new();
            for ms in 0..30_000 {
                self.now += Duration::from_millis(1);
                self.pacer.on_other_calls(u64::from(ms * others_per_s % 1000 < others_per_s), self.now);
                while let Some((sent, _)) = self.in_flight.pop_front_if(|(_, due)| *due <= self.now) {
                    self.pacer.on_reply(1.0, sent, self.now, 0.5);
                    latencies.extend((ms >= 10_000).then(|| (self.now - sent).as_millis()));
                }
                while (self.in_flight.len() as f64) < self.pacer.window()
                    && self.pacer.next_start() <= self.now
                {
                    self.pacer.on_send(1.0, self.now);
                    let latency = Duration::from_millis(base_ms + self.in_flight.len() as u64);
                    self.in_flight.push_back((self.now, self.now + latency));
                }
            }
            (latencies.len() / 20, latencies.into_iter().max().unwrap())
        }
    }

    #[test]
    fn the_work_yields_to_other_callers_but_not_to_a_monitor() {
        let mut job = Job::new();
        let alone = job.run(4, 0);
        assert_eq!(job.pacer.window(), 32.0);
        let (rate, latency_ms) = job.run(4, 500);
        assert!(latency_ms < 8, "{rate} of {alone:?}, {latency_ms} ms");
        assert!(rate > alone.0 / 4, "{rate} of {alone:?}, {latency_ms} ms");
        assert_eq!(job.run(4, 20).1, alone.1);
    }

    #[test]
    fn a_disk_that_stalls_now_and_then_is_no_congestion() {
        let mut pacer = Pacer::new(1.0);
        for reply in 0..400 {
            let sent = Duration::from_millis(20 * reply);
            let now = sent + Duration::from_millis(if reply % 20 == 0 { 15 } else { 2 });
            pacer.on_other_calls(100, now);
            pacer.on_reply(1.0, sent, now, 0.5);
        }
        assert_eq!(pacer.window(), 1.0);
    }

    #[test]
    fn a_long_distance_is_no_congestion() {
        let mut job = Job::new();
        job.run(200, 0);
        assert_eq!(job.pacer.window(), 32.0);
    }

    #[test]
    fn a_leader_that_has_moved_far_away_is_no_congestion() {
        let mut job = Job::new();
        job.run(1, 0);
        job.run(100, 0);
        assert_eq!(job.pacer.window(), 32.0);
    }

    #[test]
    fn one_stall_shrinks_the_window_once() {
        for (jitter, window) in [(0.0, 1.0), (1.0, 1.6)] {
            let mut pacer = Pacer::new(2.0);
            pacer.on_reply(1.0, Duration::ZERO, Duration::from_millis(1), jitter);
            for _ in 0..10 {
                pacer.on_reply(1.0, Duration::from_millis(1), Duration::from_secs(1), jitter);
            }
            assert_eq!(pacer.window(), window);
        }
    }
}
