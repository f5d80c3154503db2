//! Limits the rate at which a backup is read or loaded, to leave capacity for other clients.

use std::str::FromStr;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use wire::rate_limit::RateLimiter;

/// Maximum unused time that allows for a higher rate afterwards, in µs.
const BURST_US: u64 = 10_000;

/// A rate in bytes per second. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(u64);

impl Rate {
    /// The amount that may be sent at once.
    pub(super) fn burst_bytes(self) -> u64 {
        (self.0 as f64 * Duration::from_micros(BURST_US).as_secs_f64()) as u64
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        match textfile::units::size(text.strip_suffix("/s").unwrap_or(text)) {
            Ok(0) => Err("the rate must be greater than zero".to_owned()),
            Ok(bytes) => Ok(Rate(bytes)),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Keeps a transfer below a rate.
pub(super) struct Pace {
    rate: Rate,
    limiter: RateLimiter<BURST_US>,
    origin: Instant,
}

impl Pace {
    pub(super) fn new(rate: Rate) -> Pace {
        Pace { rate, limiter: RateLimiter::default(), origin: Instant::now() }
    }

    /// Waits until the rate allows for the bytes that were just transferred.
    pub(super) async fn pay(&mut self, bytes: u64) {
        let now = self.origin.elapsed();
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate.0 as f64);
        // The time that the transfer itself took counts towards its cost.
        let began = now.saturating_sub(cost);
        let end = began + self.limiter.charge(cost, began);
        if end > now {
            sleep_until(self.origin + end).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_a_unit() {
        assert_eq!("64MiB".parse(), Ok(Rate(64 << 20)));
        assert_eq!("5 kB/s".parse(), Ok(Rate(5000)));
        assert_eq!("1.5MB".parse(), Ok(Rate(1_500_000)));
        for wrong in ["", "64", "0MiB", "MiB", "-1B", "99999999999999GiB"] {
            assert!(wrong.parse::<Rate>().is_err(), "{wrong}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_allows_for_no_burst() {
        let mut pace = Pace::new(Rate(1000));
        tokio::time::sleep(Duration::from_secs(60)).await;
        let began = Instant::now();
        for _ in 0..11 {
            pace.pay(100).await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(1) - Duration::from_micros(BURST_US));
    }
}
