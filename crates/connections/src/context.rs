//! The settings and connections of a command.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, BorrowedSession, Client, ClientOptions, Consistency};
use cmdline::failure::{Exit, Failure};
use cmdline::output::Format;
use cmdline::settings::{Endpoints, ReadConsistency, Settings};
use parking_lot::Mutex;

use crate::launcher::cluster::{DemoDirectory, ParentDeathPipe};
use crate::route::Relay;
use crate::shutdown::{self, ShutdownSignals};
use crate::tally::Tally;

/// A connection that later commands can reuse, with the endpoints, timeout and credentials that it was
/// created with.
#[derive(Default)]
pub struct Connected(Option<(Vec<String>, Duration, Access, Client)>);

/// The settings and connections of a command.
pub struct Context {
    /// The values of the global flags.
    pub settings: Settings,
    /// Given to nodes that this process starts, if they must not outlive it.
    pub parent_pipe: Option<Rc<ParentDeathPipe>>,
    /// Whether a command may read stdin. In a shell, stdin belongs to the shell.
    pub stdin_is_free: bool,
    /// The endpoint that relays admin calls, once [`crate::nodes::discover`] has found one.
    pub(crate) relay: Arc<Mutex<Option<Relay>>>,
    /// The progress of the command.
    pub tally: Tally,
    connected: RefCell<Connected>,
    /// Whether the process ends after a few writes.
    writes_briefly: bool,
    borrowed: RefCell<Option<BorrowedSession>>,
}

impl Context {
    /// Creates the context of one command. It reuses `connected` if the settings are the same.
    pub fn new(
        settings: Settings,
        connected: Connected,
        parent_pipe: Option<Rc<ParentDeathPipe>>,
        stdin_is_free: bool,
    ) -> Context {
        let connected = RefCell::new(connected);
        let borrowed = RefCell::default();
        Context {
            settings,
            parent_pipe,
            stdin_is_free,
            relay: Arc::default(),
            tally: Tally::default(),
            connected,
            writes_briefly: false,
            borrowed,
        }
    }

    /// Prepares for a command that writes a few times before the process ends. Such a command borrows a
    /// session.
    pub fn briefly(self) -> Context {
        Context { writes_briefly: true, ..self }
    }

    /// Returns the borrowed session. All writes of the command must have been answered.
    pub async fn give_back(&self) {
        let borrowed = self.borrowed.take();
        if let Some(borrowed) = borrowed {
            borrowed.give_back().await;
        }
    }

    /// Returns the connection, for the next command.
    pub fn into_connected(self) -> Connected {
        self.connected.into_inner()
    }

    /// Returns the addresses to connect to first.
    pub fn endpoints(&self) -> Result<Vec<String>, Failure> {
        match &self.settings.endpoints {
            Endpoints::Listed(listed) => Ok(listed.clone()),
            Endpoints::Demo(directory) => Ok(DemoDirectory::open(directory)?.running()?.endpoints),
        }
    }

    /// Returns the directory of the selected demo cluster, if there is one.
    pub fn demo(&self) -> Option<&Path> {
        self.settings.demo.as_deref()
    }

    /// Whether requests go to that demo cluster. `--endpoints` may name another one.
    pub fn speaks_to_demo(&self) -> bool {
        matches!(self.settings.endpoints, Endpoints::Demo(_))
    }

    /// Returns the client of this cluster. It connects on first use.
    pub async fn client(&self) -> Result<Client, Failure> {
        let endpoints = self.endpoints()?;
        if let Connected(Some((to, timeout, access, client))) = &*self.connected.borrow()
            && *to == endpoints
            && *timeout == self.settings.timeout
            && *access == self.settings.access
        {
            return Ok(client.clone());
        }
        let mut options = self.client_options()?;
        if self.writes_briefly {
            let borrowed = BorrowedSession::borrow_from(&options).await;
            options.session = borrowed.as_ref().map(BorrowedSession::session);
            self.borrowed.replace(borrowed);
        }
        let client = Client::connect(options).await?;
        let Settings { timeout, access, .. } = &self.settings;
        *self.connected.borrow_mut() = Connected(Some((endpoints, *timeout, access.clone(), client.clone())));
        Ok(client)
    }

    /// Returns the client that has connected last, for this command or an earlier one.
    pub fn connected_client(&self) -> Option<Client> {
        self.connected.borrow().0.as_ref().map(|(.., client)| client.clone())
    }

    /// Whether [`Context::client`] has connected to the present endpoints.
    pub fn has_connected(&self) -> bool {
        let Connected(Some((to, ..))) = &*self.connected.borrow() else { return false };
        self.endpoints().is_ok_and(|endpoints| endpoints == *to)
    }

    /// Returns the id of the cluster that requests go to.
    pub async fn cluster(&self) -> Result<u128, Failure> {
        const POLL: Duration = Duration::from_millis(5);
        // Number of polls before a new connection. A node sends the id when a client connects, but a node
        // that starts for the first time doesn't know it yet.
        const CONNECT_AGAIN: u32 = 100;
        let mut client = self.client().await?;
        let learned = tokio::time::timeout(self.settings.timeout, async {
            loop {
                for _ in 0..CONNECT_AGAIN {
                    if let Some(cluster) = client.cluster() {
                        return Ok(cluster);
                    }
                    tokio::time::sleep(POLL).await;
                }
                client = Client::connect(self.client_options()?).await?;
            }
        });
        learned.await.unwrap_or_else(|_| {
            let message = "waiting for the first start of all nodes";
            Err(Failure::new(Exit::Unavailable, "UNAVAILABLE", message))
        })
    }

    /// Returns the options for clients that need special settings.
    pub fn client_options(&self) -> Result<ClientOptions, Failure> {
        Ok(ClientOptions {
            endpoints: self.endpoints()?,
            timeout: self.settings.timeout,
            access: self.settings.access.clone(),
            ..ClientOptions::default()
        })
    }

    /// Listens for the signals that stop a command with many steps. In a shell, that is only Ctrl-C: a handler can't be
    /// removed, so it would keep the other signals from ever ending the shell.
    pub fn stop_signals(&self) -> Result<ShutdownSignals, Failure> {
        let signals = if self.stdin_is_free { ShutdownSignals::new() } else { ShutdownSignals::interrupts() };
        signals.map_err(|error| Failure::local("cannot listen for signals", &error))
    }

    /// Waits for one of the [`Context::stop_signals`].
    pub async fn stopped(&self) -> Failure {
        match self.stop_signals() {
            Ok(mut signals) => shutdown::stopped().by_signal(signals.next().await.as_raw()),
            Err(failure) => failure,
        }
    }

    /// Returns the consistency of reads.
    pub fn consistency(&self) -> Consistency {
        match self.settings.consistency {
            ReadConsistency::Linearizable => Consistency::Linearizable,
            ReadConsistency::Lease => Consistency::Lease,
            ReadConsistency::Stale => Consistency::Stale,
        }
    }

    /// Whether the output is JSON.
    pub fn is_json(&self) -> bool {
        self.settings.output == Format::Json
    }
}
