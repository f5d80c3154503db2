//! Reloads certificates, modes and users while a node runs, and closes the connections that are no longer trusted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use runtime::env::Env;
use security::Security;
use security::settings::{Invalid, Sources};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::config::{Config, ConfigError, exposure};

/// Time between two checks of the files. A change counts when two checks agree, since a file may be half-written.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a warning is logged again.
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Time that a removed node has to learn of its removal, so that it can tell its clients.
const REMOVAL_GRACE: Duration = Duration::from_secs(4);

/// Reads the configuration again.
pub(crate) type Reread = Box<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// The causes of a reload, apart from changed certificates and users.
#[derive(Default)]
pub struct Triggers {
    /// `None` if the configuration can't change.
    pub(crate) reread: Option<Reread>,
    /// Reloads at once.
    pub(crate) signal: Arc<Notify>,
}

/// Reads the files of a node.
struct Reloader {
    env: Env,
    security: Arc<Security>,
    /// The configuration at the start.
    config: Config,
    reread: Option<Reread>,
    previous: Option<Result<Sources, Invalid>>,
    needs_restart: bool,
    warned: (Instant, Vec<String>),
}

/// Runs until the node stops. `gone` returns the nodes that have left the cluster for good.
pub(crate) async fn run(
    env: Env,
    security: Arc<Security>,
    config: Config,
    triggers: Triggers,
    gone: impl Fn() -> BTreeSet<u32>,
) {
    let Triggers { reread, signal } = triggers;
    let warned = (Instant::now(), Vec::new());
    let mut reloader = Reloader {
        env: env.clone(),
        security: security.clone(),
        config,
        reread,
        previous: None,
        needs_restart: false,
        warned,
    };
    let mut removed = (Instant::now(), BTreeSet::new());
    loop {
        reloader.warn();
        let is_signalled = timeout(POLL_INTERVAL, signal.notified()).await.is_ok();
        let polled = env.run_blocking(move || (reloader.poll(is_signalled), reloader)).await;
        let Ok((mut has_changed, returned)) = polled else { return };
        reloader = returned;
        if removed.0.elapsed() >= REMOVAL_GRACE {
            has_changed |= security.refuse_nodes(&removed.1);
            removed = (Instant::now(), gone());
        }
        security.check_connections(has_changed, reloader.now_s()).await;
    }
}

impl Reloader {
    /// Returns whether the settings have changed.
    fn poll(&mut self, is_signalled: bool) -> bool {
        let sources = self.read();
        let is_stable = self.previous.replace(sources.clone()).as_ref() == Some(&sources);
        (is_stable || is_signalled) && self.security.reload(sources, self.now_s())
    }

    fn read(&mut self) -> Result<Sources, Invalid> {
        let Some(reread) = &self.reread else { return self.config.security().read() };
        let newer = reread().map_err(|error| ("configuration".to_owned(), error.to_string()))?;
        let (config, needs_restart) = self.config.reloaded(&newer);
        self.needs_restart = needs_restart;
        exposure::check(&config)?;
        config.security().read()
    }

    fn warn(&mut self) {
        let mut warnings = self.security.loaded().warnings(self.now_s());
        if self.needs_restart {
            warnings.push("changes outside of cluster_name, [tls] and [auth] need a restart".to_owned());
        }
        if warnings != self.warned.1 || self.warned.0.elapsed() >= WARNING_INTERVAL {
            for warning in &warnings {
                tracing::warn!(target: "server::reload", "{warning}");
            }
            self.warned = (Instant::now(), warnings);
        }
    }

    fn now_s(&self) -> u64 {
        self.env.unix_ms() / 1000
    }
}
