//! Decides how often each client sends a request.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Number of lanes of the writer and the reader. A lane sends one request at a time.
pub(super) const LANES: u32 = 9;
/// Requests per second of a lane, before another one is added.
const LANE_RATE: f64 = 100.0;
/// Maximum requests per second of the clients that have only one lane.
const SINGLE_RATE_MAX: f64 = 50.0;

/// Schedules the requests of a client.
#[derive(Clone)]
pub(super) struct Pace {
    /// Requests per second of all clients together.
    rate: watch::Receiver<u32>,
    over: watch::Receiver<bool>,
    /// The lane of the writer or reader; `None` for clients that have only one.
    lane: Option<u32>,
    last: Instant,
}

impl Pace {
    pub(super) fn new(rate: watch::Receiver<u32>, over: watch::Receiver<bool>) -> Pace {
        Pace { rate, over, lane: None, last: Instant::now() }
    }

    /// Returns the pace of a lane.
    pub(super) fn of_lane(&self, lane: u32) -> Pace {
        Pace { lane: Some(lane), ..self.clone() }
    }

    /// Waits until the next request is due. Returns `false` when the load ends.
    pub(super) async fn next(&mut self) -> bool {
        loop {
            let rate = *self.rate.borrow_and_update();
            let interval = interval(rate, self.lane);
            let due = self.last + interval.unwrap_or_default();
            tokio::select! {
                biased;
                _ = self.over.wait_for(|over| *over) => return false,
                changed = self.rate.changed() => if changed.is_err() { return false },
                () = sleep_until(due), if interval.is_some() => {
                    // After a long wait for an answer, at most one request is sent early.
                    let earliest = Instant::now().checked_sub(interval.unwrap_or_default());
                    self.last = earliest.map_or(due, |earliest| earliest.max(due));
                    return true;
                }
            }
        }
    }

    /// Waits until the load ends.
    pub(super) async fn is_over(&mut self) {
        // The result holds a lock.
        drop(self.over.wait_for(|over| *over).await);
    }
}

/// Returns the time between two requests. `None` means that the client pauses.
fn interval(rate: u32, lane: Option<u32>) -> Option<Duration> {
    let rate = f64::from(rate);
    let single = (rate / 10.0).min(SINGLE_RATE_MAX);
    let own = match lane {
        None => single,
        Some(lane) => {
            // The list and the payments have their own share. Writer and reader share the rest.
            let all = (rate - 2.0 * single) / 2.0;
            let lanes = (all / LANE_RATE).ceil().clamp(1.0, f64::from(LANES));
            if f64::from(lane) < lanes { all / lanes } else { 0.0 }
        }
    };
    (own > 0.0).then(|| Duration::from_secs_f64(1.0 / own))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the requests per second of all clients together.
    fn total(rate: u32) -> f64 {
        let per_second = |lane| interval(rate, lane).map_or(0.0, |interval| 1.0 / interval.as_secs_f64());
        2.0 * per_second(None) + 2.0 * (0..LANES).map(|lane| per_second(Some(lane))).sum::<f64>()
    }

    #[test]
    fn all_clients_together_reach_the_rate() {
        for rate in [2, 20, 500, 2000] {
            assert!((total(rate) - f64::from(rate)).abs() < 0.01, "{rate}: {}", total(rate));
        }
        assert_eq!(interval(0, None), None);
        assert_eq!((interval(20, Some(0)).is_some(), interval(20, Some(1))), (true, None), "one at a time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_was_late_does_not_hurry() {
        let rate = watch::Sender::new(20);
        let over = watch::Sender::new(false);
        let mut pace = Pace::new(rate.subscribe(), over.subscribe());
        let began = Instant::now();
        assert!(pace.next().await);
        assert!(pace.next().await);
        assert_eq!(began.elapsed().as_secs(), 1, "two a second");
        tokio::time::sleep(Duration::from_secs(30)).await;
        let late = Instant::now();
        assert!(pace.next().await);
        assert!(pace.next().await);
        assert!(pace.next().await);
        assert!(late.elapsed() >= Duration::from_millis(500), "{:?}", late.elapsed());
        over.send_replace(true);
        assert!(!pace.next().await);
    }
}
