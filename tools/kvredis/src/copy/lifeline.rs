//! Shows that a server without a `run_id` hasn't restarted: a connection from the start of the run is still open.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::connection::Connection;

/// Time between two pings. Servers close idle connections, some after a few seconds.
const PING_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Lifeline {
    /// `None` once it has failed.
    connection: Mutex<Option<Connection>>,
    timeout: Duration,
}

impl Lifeline {
    /// Starts a thread that keeps the connection in use.
    pub(super) fn start(connection: Connection, timeout: Duration) -> io::Result<Arc<Lifeline>> {
        let lifeline = Arc::new(Lifeline { connection: Mutex::new(Some(connection)), timeout });
        let weak = Arc::downgrade(&lifeline);
        thread::Builder::new().spawn(move || {
            while weak.upgrade().is_some_and(|lifeline| lifeline.ping()) {
                thread::sleep(PING_INTERVAL);
            }
        })?;
        Ok(lifeline)
    }

    /// Returns whether the server has answered. A refusal is an answer, too.
    pub(super) fn ping(&self) -> bool {
        let mut connection = self.connection.lock();
        connection.take_if(|open| open.exchange(&[redis::cmd("PING")], self.timeout).is_err());
        connection.is_some()
    }
}
