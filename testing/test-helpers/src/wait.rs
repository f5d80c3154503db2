//! Waits for a condition in real time.

use std::time::{Duration, Instant};

/// Calls `condition` until it returns something.
///
/// # Panics
/// If it doesn't within this time.
#[track_caller]
pub fn until<T>(what: &str, within: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < within, "not within {within:?}: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
