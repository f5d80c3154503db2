//! The clock of a machine. It follows true time, possibly faster or slower, and may jump forward.

use std::time::Duration;

use tokio::time::Instant;

const MILLION: i128 = 1_000_000;

/// A simulated clock. It never goes back while its machine runs.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// True time of the last adjustment.
    since: Instant,
    /// Reading at that time, in µs.
    reading_us: u64,
    /// Deviation from true time in parts per million. Positive if the clock is too fast, negative if it is
    /// too slow.
    drift_ppm: i32,
}

impl Clock {
    pub(crate) fn new(reading_us: u64) -> Clock {
        Clock { since: Instant::now(), reading_us, drift_ppm: 0 }
    }

    /// The current reading, in µs.
    pub(crate) fn now(&self) -> u64 {
        let elapsed = i128::try_from(self.since.elapsed().as_micros()).unwrap_or(i128::MAX);
        let own = elapsed * (MILLION + i128::from(self.drift_ppm)) / MILLION;
        self.reading_us + u64::try_from(own.max(0)).unwrap_or(u64::MAX)
    }

    /// True time until the clock has advanced by `us`.
    pub(crate) fn until(&self, us: u64) -> Duration {
        let rate = (MILLION + i128::from(self.drift_ppm)).max(1);
        let needed = (i128::from(us) * MILLION + rate - 1) / rate;
        Duration::from_micros(u64::try_from(needed).unwrap_or(u64::MAX))
    }

    /// Sets the deviation from true time, in parts per million.
    pub(crate) fn drift(&mut self, ppm: i32) {
        *self = Clock { drift_ppm: ppm.max(-999_999), ..Clock { reading_us: self.now(), ..Clock::new(0) } };
    }

    pub(crate) fn jump(&mut self, by: Duration) {
        self.reading_us += u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
    }

    /// Restarts at zero, as after a reboot of the machine.
    pub(crate) fn restart(&mut self) {
        *self = Clock { drift_ppm: self.drift_ppm, ..Clock::new(0) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_drifts_and_jumps_and_waits_accordingly() {
        let mut clock = Clock::new(1_000);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!((clock.now(), clock.until(500)), (11_000, Duration::from_micros(500)));
        clock.drift(500_000);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!((clock.now(), clock.until(1_500)), (26_000, Duration::from_micros(1_000)));
        clock.drift(-500_000);
        clock.jump(Duration::from_secs(1));
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!((clock.now(), clock.until(500)), (1_031_000, Duration::from_micros(1_000)));
        clock.restart();
        assert_eq!(clock.now(), 0);
    }
}
