//! A clock that keeps counting while the machine is suspended. The holder of a lock needs one, because the cluster
//! keeps counting, too (P13).
//!
//! It adds the time spent in suspend to tokio's clock, so it also works in tests with virtual time.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Maximum time between two readings of the clock while a task waits. Timers stand still during a suspend.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Maximum error of [`time_suspended`].
const PRECISION: Duration = Duration::from_millis(1);

/// A reading of the clock.
#[derive(Clone, Copy, Debug)]
pub struct BootTime {
    instant: Instant,
    suspended: Duration,
}

impl BootTime {
    /// Reads the clock.
    pub fn now() -> BootTime {
        BootTime { suspended: time_suspended(), instant: Instant::now() }
    }

    /// The time since this reading, including suspends.
    pub fn elapsed(self) -> Duration {
        let suspended = time_suspended().saturating_sub(self.suspended);
        // Errors of measurement would make simulations differ from run to run.
        self.instant.elapsed() + if suspended > PRECISION { suspended } else { Duration::ZERO }
    }

    /// Waits until `age` has passed since this reading.
    pub(crate) async fn reaches_age(self, age: Duration) {
        while let Some(left) = age.checked_sub(self.elapsed()).filter(|left| !left.is_zero()) {
            sleep(left.min(CHECK_EVERY)).await;
        }
    }
}

/// How long the machine has been suspended since it booted.
fn time_suspended() -> Duration {
    let measured = boot_clock_lead();
    #[cfg(test)]
    let measured = measured + tests::SUSPENDED.get();
    measured
}

/// The lead of the boot clock over the monotonic clock, which stands still during a suspend.
#[cfg(target_os = "linux")]
fn boot_clock_lead() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    loop {
        let [before, boot, after] = [ClockId::Monotonic, ClockId::Boottime, ClockId::Monotonic].map(read);
        // Otherwise the thread was interrupted between the readings.
        if after - before <= PRECISION {
            return boot.saturating_sub(before);
        }
    }
}

/// The same, apart from a constant. Here `CLOCK_MONOTONIC` counts a suspend, and the clock of `Instant` doesn't.
#[cfg(target_os = "macos")]
fn boot_clock_lead() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    static ORIGIN: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);
    loop {
        let before = ORIGIN.elapsed();
        let boot = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        if ORIGIN.elapsed() - before <= PRECISION {
            return boot.saturating_sub(before);
        }
    }
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn boot_clock_lead() -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        /// How long a test pretends that the machine was suspended.
        pub(super) static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_suspend_it_agrees_with_the_timers() {
        let since = BootTime::now();
        let age = Duration::from_millis(2_250);
        since.reaches_age(age).await;
        assert_eq!((since.elapsed(), since.instant.elapsed()), (age, age));
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspend_counts_as_elapsed_time_and_ends_a_wait() {
        let since = BootTime::now();
        let waiting = tokio::spawn(since.reaches_age(Duration::from_secs(9)));
        sleep(Duration::from_millis(1_010)).await;
        SUSPENDED.set(Duration::from_secs(60));
        let resumed = BootTime::now();
        assert_eq!(since.elapsed().as_secs(), 61);
        waiting.await.unwrap();
        assert!(resumed.elapsed() <= CHECK_EVERY);
    }
}
