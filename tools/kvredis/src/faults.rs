//! Injects the faults of `kvctl fault` between Redis clients and the gateway of a demo cluster.

use std::net::Shutdown;
use std::path::Path;
use std::time::Duration;

use cmdline::failure::Failure;
use socket2::Socket;
use tokio::sync::watch;
use wire::client_faults::{self, Active, ClientFaults};

/// Pause between two checks whether idle connections must break. Others break before their next command runs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) struct Faults {
    shared: ClientFaults,
    disconnects: watch::Sender<u64>,
}

impl Faults {
    /// Returns the faults of the demo that has started this gateway, or of the one in this directory.
    pub(crate) fn of_demo(directory: Option<&Path>) -> Result<Option<Faults>, Failure> {
        let of_parent = ClientFaults::from_environment()
            .map_err(|error| Failure::local(client_faults::VARIABLE, &error))?;
        let Some(shared) =
            of_parent.or_else(|| ClientFaults::open(&directory?.join(client_faults::FILE)).ok())
        else {
            return Ok(None);
        };
        client::take_over_client_faults();
        Ok(Some(Faults { shared, disconnects: watch::Sender::new(0) }))
    }

    pub(crate) async fn poll(self) {
        loop {
            self.refresh();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the faults of a new connection.
    pub(crate) fn connect(&self) -> LinkFaults {
        LinkFaults { disconnects_before: self.refresh().disconnects, faults: self.clone() }
    }

    fn refresh(&self) -> Active {
        let active = self.shared.active();
        if *self.disconnects.borrow() != active.disconnects {
            self.disconnects.send_replace(active.disconnects);
        }
        active
    }
}

/// The faults of one connection.
#[derive(Clone)]
pub(crate) struct LinkFaults {
    faults: Faults,
    disconnects_before: u64,
}

impl LinkFaults {
    /// Delays commands. Returns `false` if their connection had broken before they arrived.
    pub(crate) async fn hold_back(&self) -> bool {
        let active = self.faults.refresh();
        if !active.delay.is_zero() {
            tokio::time::sleep(active.delay).await;
        }
        active.disconnects == self.disconnects_before
    }

    /// Counts an executed write, and returns whether its reply must be dropped.
    pub(crate) fn take_reply(&self) -> bool {
        self.faults.shared.take_reply()
    }

    /// Shuts the connection's socket down at the next disconnect. Its running commands go on.
    pub(crate) async fn break_on_disconnect(&self, socket: &Socket) {
        let mut disconnects = self.faults.disconnects.subscribe();
        let _never_closed = disconnects.wait_for(|count| *count != self.disconnects_before).await;
        let _gone = socket.shutdown(Shutdown::Both);
    }
}
