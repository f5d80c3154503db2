//! Holds a node's current security settings, and applies new ones to its open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::audit::Audit;
use crate::link::{Link, Side};
use crate::loaded::Loaded;
use crate::settings::{Invalid, Port, Sources};

/// Pause between reconnecting to one node and to the next. The others form a quorum meanwhile.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of changed users, and of changed roles, that the log of a reload names.
const LOGGED_NAMES_MAX: usize = 100;

/// The security of a running node. The default has no encryption and no access control.
#[derive(Default)]
pub struct Security {
    pub(crate) loaded: watch::Sender<Arc<Loaded>>,
    /// Every write asks for this, so it needs no lock.
    has_roles: AtomicBool,
    reloads: AtomicU64,
    reload_error: Mutex<Option<String>>,
    links: Mutex<Vec<Weak<Link>>>,
    removed_nodes: Mutex<BTreeSet<u32>>,
    /// The handshakes of each port take turns.
    pub(crate) turns: [tokio::sync::Mutex<()>; 3],
    /// The audit log.
    pub audit: Audit,
}

impl Security {
    /// Begins with these settings.
    pub fn new(loaded: Loaded) -> Arc<Security> {
        let security = Security::default();
        security.install(Arc::new(loaded));
        Arc::new(security)
    }

    /// The current settings.
    pub fn loaded(&self) -> Arc<Loaded> {
        self.loaded.borrow().clone()
    }

    /// Whether there is an access file.
    pub fn has_roles(&self) -> bool {
        self.has_roles.load(Ordering::Relaxed)
    }

    /// Number of reloads that changed something.
    pub fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::SeqCst)
    }

    /// The reason why the files on disk aren't in use, if they aren't.
    pub fn reload_error(&self) -> Option<String> {
        self.reload_error.lock().clone()
    }

    /// Number of open connections without TLS. Those to other nodes count for the peer port.
    pub fn plain_connections(&self, port: Port) -> usize {
        self.open_links().iter().filter(|link| link.port() == port && link.chain.is_none()).count()
    }

    /// Replaces the settings if `sources` differ from them. After a failure, the old ones stay. Large files take a
    /// while, so this belongs on a thread that may block. Returns whether the connections need a new check.
    pub fn reload(&self, sources: Result<Sources, Invalid>, now_s: u64) -> bool {
        let result = sources.and_then(|sources| self.replace(sources, now_s));
        let error = result.as_ref().err().map(|(key, reason)| format!("{key}: {reason}"));
        let before = std::mem::replace(&mut *self.reload_error.lock(), error.clone());
        if let Some(error) = error.filter(|error| before.as_ref() != Some(error)) {
            tracing::warn!(target: "audit", ?error, "reload failed; the old settings stay");
        }
        result == Ok(true)
    }

    fn replace(&self, sources: Sources, now_s: u64) -> Result<bool, Invalid> {
        let old = self.loaded();
        if sources == old.sources {
            return Ok(false);
        }
        let new = Arc::new(Loaded::new(sources, now_s)?);
        new.check_change(&old, now_s)?;
        self.install(new.clone());
        self.reloads.fetch_add(1, Ordering::SeqCst);
        let [peers, clients, http] = Port::ALL.map(|port| new.mode(port).name());
        let [changed_users, changed_roles] = new.policy.changes(&old.policy).map(|names| {
            let listed: BTreeSet<_> = names.iter().take(LOGGED_NAMES_MAX).collect();
            match names.len() - listed.len() {
                0 => format!("{listed:?}"),
                more => format!("{listed:?} and {more} more"),
            }
        });
        let new_certificates = new.certificates() != old.certificates();
        let new_token_file = new.sources.tokens != old.sources.tokens;
        tracing::info!(
            target: "audit", peers, clients, http, new_certificates, new_token_file, %changed_users, %changed_roles,
            "reloaded"
        );
        Ok(true)
    }

    fn install(&self, loaded: Arc<Loaded>) {
        self.has_roles.store(loaded.sources.access.is_some(), Ordering::Relaxed);
        self.loaded.send_replace(loaded);
    }

    /// Refuses the certificates of these nodes from now on. Returns whether the connections need a new check.
    pub fn refuse_nodes(&self, removed: &BTreeSet<u32>) -> bool {
        let mut known = self.removed_nodes.lock();
        let is_news = !removed.is_subset(&known);
        known.extend(removed);
        is_news
    }

    /// Closes the connections that a handshake would refuse now. Only expired ones are checked, unless something
    /// `has_changed`. Then reconnects to the nodes that were dialed in another mode or with another certificate.
    pub async fn check_connections(&self, has_changed: bool, now_s: u64) {
        let loaded = self.loaded();
        let mut outdated: BTreeMap<u32, Vec<Arc<Link>>> = BTreeMap::new();
        for link in self.open_links() {
            if has_changed || link.expiry_s < now_s {
                if let Err(reason) = self.verify(&link, now_s) {
                    self.audit.refusal(None, &link.address, "open connection", &reason);
                    link.close();
                }
                // Signatures are verified on the thread that also sends heartbeats.
                tokio::task::yield_now().await;
            }
            if let Side::Dialed { node, own } = &link.side
                && own.as_ref() != loaded.dials_with()
            {
                outdated.entry(*node).or_default().push(link);
            }
        }
        for links in outdated.values() {
            for link in links {
                link.close();
            }
            tokio::time::sleep(REDIAL_PAUSE).await;
        }
    }

    /// Admits a connection to the HTTP port to a page with keys or values. It must meet the conditions of the client
    /// port, now and after each reload. Otherwise the page would be a way around them.
    ///
    /// # Errors
    /// The condition that it doesn't meet, which the audit log has too.
    pub fn admit_to_data(&self, link: &Link, path: &str) -> Result<(), &'static str> {
        // It is marked first, so that a reload at this moment can't miss it.
        link.mark_as_carrying_data();
        let checked = self.loaded().check_like_client_port(link);
        checked.inspect_err(|reason| self.audit.refusal(None, &link.address, path, reason))
    }

    /// Adds a new connection, unless the current settings refuse it.
    pub(crate) fn admit(&self, link: &Arc<Link>, now_s: u64) -> Result<(), String> {
        // It is added first, so that a reload at this moment can't miss it.
        let mut links = self.links.lock();
        if links.len() == links.capacity() {
            links.retain(|link| link.strong_count() > 0);
        }
        links.push(Arc::downgrade(link));
        drop(links);
        self.verify(link, now_s)
    }

    fn verify(&self, link: &Link, now_s: u64) -> Result<(), String> {
        let loaded = self.loaded();
        match loaded.node_of(link).filter(|node| self.removed_nodes.lock().contains(node)) {
            Some(node) => Err(format!("n{node} was removed from the cluster")),
            None => loaded.verify(link, now_s),
        }
    }

    fn open_links(&self) -> Vec<Arc<Link>> {
        self.links.lock().iter().filter_map(Weak::upgrade).filter(|link| !link.is_closed()).collect()
    }
}
