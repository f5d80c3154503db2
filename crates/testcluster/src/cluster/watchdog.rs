//! Notices from outside that the thread of a simulation is blocked or spins. Simulated time stands still then, so no
//! timeout inside the simulation can end the test.
//!
//! Only CPU time and sleep count, so a busy machine causes no alarm.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of seconds for which a run may use no CPU time. A simulation never waits, so its thread must be blocked then.
const BLOCKED_SECONDS_MAX: u32 = 20;
/// A run may compute for its time limit divided by this while simulated time stands still, and at least for the minimum.
const SPIN_DIVISOR: u32 = 10;
const SPIN_MIN: Duration = Duration::from_secs(20);
/// The unit of CPU time in `/proc`.
const TICK: Duration = Duration::from_millis(10);

thread_local! {
    static PROGRESS: Arc<Mutex<Progress>> = Arc::default();
}

/// The state of a simulation, as its thread last reported it.
#[derive(Clone, Copy, Default, PartialEq)]
struct Progress {
    simulated_time: Option<Instant>,
    is_exempt: bool,
}

/// Runs a computation that ends by itself, but may take minutes.
pub(super) fn exempt<T>(compute: impl FnOnce() -> T) -> T {
    PROGRESS.with(|progress| progress.lock().is_exempt = true);
    let result = compute();
    PROGRESS.with(|progress| progress.lock().is_exempt = false);
    result
}

/// Watches the thread of one simulation.
pub(super) struct Watchdog {
    /// The file with the thread's state and CPU time.
    stat: PathBuf,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Clone, Copy, PartialEq)]
struct Usage {
    is_asleep: bool,
    cpu_time: Duration,
}

impl Watchdog {
    /// Watches the current thread, which will run this runtime. Returns `None` on other systems than Linux.
    pub(super) fn of_this_thread(runtime: &mut tokio::runtime::Builder) -> Option<Watchdog> {
        let stat = std::fs::canonicalize("/proc/thread-self/stat").ok()?;
        // Paused time advances while the runtime is parked. Unlike a task, a hook doesn't change the run.
        runtime.on_thread_unpark(|| {
            PROGRESS.with(|progress| progress.lock().simulated_time = Some(Instant::now()));
        });
        Some(Watchdog { stat, progress: PROGRESS.with(Arc::clone) })
    }

    /// Waits until the sender of `end` is dropped. Returns a message if the thread is blocked or spins.
    pub(super) fn wait(&self, end: &mpsc::Receiver<()>, time_limit: Duration) -> Result<(), String> {
        let spin_max = SPIN_MIN.max(time_limit / SPIN_DIVISOR);
        let mut last_usage = None;
        let mut blocked_seconds = 0;
        let mut last_progress = Progress::default();
        let mut cpu_time_at_progress = Duration::ZERO;
        while end.recv_timeout(Duration::from_secs(1)) == Err(mpsc::RecvTimeoutError::Timeout) {
            let Some(usage) = self.usage() else { continue };
            let is_blocked = usage.is_asleep && last_usage == Some(usage);
            last_usage = Some(usage);
            blocked_seconds = if is_blocked { blocked_seconds + 1 } else { 0 };
            if blocked_seconds >= BLOCKED_SECONDS_MAX {
                return Err(format!(
                    "deadlock: the test has blocked its thread for {BLOCKED_SECONDS_MAX} s, and the simulation with it. Look \
                     for a std::sync::Mutex that is held across an await, and for other blocking calls"
                ));
            }
            let progress = *self.progress.lock();
            if progress.is_exempt || progress != last_progress {
                last_progress = progress;
                cpu_time_at_progress = usage.cpu_time;
            }
            if usage.cpu_time.saturating_sub(cpu_time_at_progress) >= spin_max {
                return Err(format!(
                    "deadlock: simulated time has stood still for {spin_max:?} of CPU time. It passes only while all tasks \
                     wait, so look for a loop without a `sleep`; if the test computes for that long, raise `time_limit`"
                ));
            }
        }
        Ok(())
    }

    fn usage(&self) -> Option<Usage> {
        let text = std::fs::read_to_string(&self.stat).ok()?;
        let (_name, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let user_ticks: u32 = fields.get(11)?.parse().ok()?;
        let system_ticks: u32 = fields.get(12)?.parse().ok()?;
        let cpu_time = TICK * user_ticks + TICK * system_ticks;
        Some(Usage { is_asleep: fields.first() == Some(&"S"), cpu_time })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_sees_simulated_time_and_exempt_computations() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let watchdog = Watchdog::of_this_thread(&mut builder).unwrap();
        let progress = || *watchdog.progress.lock();
        builder.enable_all().start_paused(true).build().unwrap().block_on(async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(progress().simulated_time, Some(Instant::now()));
        });
        assert!(exempt(progress).is_exempt);
        assert!(!progress().is_exempt);
        assert!(!watchdog.usage().unwrap().is_asleep);
    }
}
