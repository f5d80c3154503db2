//! Logs administrative calls and refusals under the target `audit`. Texts are quoted and cut off, so that a client
//! can't forge a line, and refusals are limited, so that it can't fill the disk.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Period in which equal lines are logged only once.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of lines of one kind in a period.
const LINES_MAX: usize = 300;
/// Maximum length of a text in a line.
const TEXT_BYTES_MAX: usize = 400;

/// The audit log of a node.
#[derive(Default)]
pub struct Audit {
    /// Number of refused connections and calls.
    pub refusals: AtomicU64,
    /// Number of lines that were left out.
    pub suppressed: AtomicU64,
    /// Each kind has a limit of its own, so that strangers can't hide what users do.
    of_strangers: Mutex<Window>,
    of_users: Mutex<Window>,
    of_calls: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    lines: HashSet<String>,
}

impl Audit {
    /// Logs a refusal. `user` is `None` if the client isn't authenticated.
    pub fn refusal(&self, user: Option<&str>, address: &str, operation: &str, reason: &str) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
        let operation = cut(operation);
        let reason = cut(reason);
        let window = if user.is_some() { &self.of_users } else { &self.of_strangers };
        if self.is_new(window, address, &[user.unwrap_or_default(), operation, reason]) {
            tracing::warn!(target: "audit", user, address, operation, reason, "refused");
        }
    }

    /// Logs an administrative call. One that tools repeat many times a second `is_repetitive`, and is logged once a
    /// minute.
    pub fn call(&self, user: &str, address: &str, operation: &str, result: &str, is_repetitive: bool) {
        let operation = cut(operation);
        if !is_repetitive || self.is_new(&self.of_calls, address, &[user, operation, result]) {
            tracing::info!(target: "audit", user, address, operation, result, "call");
        }
    }

    fn is_new(&self, window: &Mutex<Window>, address: &str, fields: &[&str]) -> bool {
        let mut window = window.lock();
        if window.began.is_none_or(|began| began.elapsed() >= WINDOW) {
            *window = Window { began: Some(Instant::now()), lines: HashSet::new() };
        }
        // Each connection has another port.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let is_new = window.lines.len() < LINES_MAX && window.lines.insert(format!("{host} {fields:?}"));
        self.suppressed.fetch_add(u64::from(!is_new), Ordering::Relaxed);
        is_new
    }
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_refusals_is_counted_and_hides_nothing_else() {
        let audit = Audit::default();
        let suppressed = || audit.suppressed.load(Ordering::Relaxed);
        for number in 0..1000 {
            audit.refusal(None, "10.0.0.1:1", &format!("/{number}"), "no token");
        }
        assert_eq!(suppressed(), 700);
        audit.refusal(Some("shop"), "10.0.0.1:1", "put", "no right");
        audit.call("admin", "10.0.0.1:1", "Move", "Ok", false);
        audit.call("admin", "10.0.0.1:1", "Move", "Ok", false);
        assert_eq!(suppressed(), 700);
        audit.refusal(Some("shop"), "10.0.0.1:2", "put", "no right");
        assert_eq!(suppressed(), 701);
        tokio::time::advance(WINDOW).await;
        audit.refusal(None, "10.0.0.1:1", "/0", "no token");
        assert_eq!(suppressed(), 701);
    }
}
