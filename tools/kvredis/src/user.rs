//! The state that the connections with the same token and root share. Nothing in it is visible to other users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{
    Access, Client, ClientOptions, Consistency, ErrorKind, KeyExpiry, NumberCompare, Scan, Transaction,
    TxnReply,
};
use parking_lot::Mutex;

use crate::abort::Abort;
use crate::bus::Bus;
use crate::cache::Cache;
use crate::dates::Dates;
use crate::demand::Demand;
use crate::gateway::Gateway;
use crate::layout;
use crate::peer::Peer;
use crate::predictor::Predictor;
use crate::pressure::{Limit, Need};
use crate::waiters::Waiters;

/// Maximum sizes of a user's caches.
const SCRIPTS_BYTES_MAX: usize = 16 << 20;
const CURSORS_BYTES_MAX: usize = 4 << 20;

pub(crate) struct User {
    pub(crate) gateway: Arc<Gateway>,
    /// A client with the user's own token, so the nodes check all rights and quotas.
    pub(crate) client: Client,
    /// The credentials of the client.
    pub(crate) access: Access,
    pub(crate) consistency: Consistency,
    /// The time after which the client gives up a call.
    pub(crate) timeout: Duration,
    pub(crate) root: String,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) bus: Arc<Bus>,
    /// All users of the root share it.
    pub(crate) demand: Arc<Demand>,
    /// The texts of scripts by their SHA-1.
    pub(crate) scripts: Mutex<Cache<String>>,
    /// The last keys of scans by their cursors.
    pub(crate) cursors: Mutex<Cache<u64>>,
    pub(crate) peers: Mutex<BTreeMap<u64, Arc<Peer>>>,
    pub(crate) predictor: Predictor,
    pub(crate) dates: Dates,
    is_retired: AtomicBool,
    is_diagnosing: AtomicBool,
}

impl User {
    pub(crate) async fn new(
        gateway: Arc<Gateway>,
        client: Client,
        consistency: Consistency,
        options: ClientOptions,
        root: String,
    ) -> User {
        let dates = Dates::new(client.routing().await.shards);
        User {
            dates,
            scripts: Mutex::new(Cache::new(SCRIPTS_BYTES_MAX, gateway.budget.reserve())),
            cursors: Mutex::new(Cache::new(CURSORS_BYTES_MAX, gateway.budget.reserve())),
            waiters: Arc::new(Waiters::new(client.clone(), gateway.budget.reserve())),
            bus: Arc::new(Bus::new(client.clone(), &root)),
            demand: gateway.demand(&root),
            peers: Mutex::default(),
            predictor: Predictor::new(gateway.values.clone()),
            is_retired: AtomicBool::new(false),
            is_diagnosing: AtomicBool::new(false),
            gateway,
            client,
            consistency,
            timeout: options.timeout,
            access: options.access,
            root,
        }
    }

    pub(crate) fn key(&self, database: u8, name: &[u8]) -> Vec<u8> {
        layout::key(&self.root, database, name)
    }

    /// Waits for a call that may be abandoned, until the client needs its reply.
    pub(crate) async fn read<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, Abort> {
        let result = tokio::time::timeout(self.gateway.reply_timeout, call).await;
        result.map_err(|_| Abort::timeout())?.map_err(|error| self.on_error(error))
    }

    /// Scans the keys with a prefix that follow `after`, with the user's consistency.
    pub(crate) fn scan_after(&self, prefix: &[u8], after: Option<&[u8]>) -> Scan {
        let scan = self.client.with_consistency(self.consistency).scan(prefix);
        match after {
            Some(key) => scan.after(key),
            None => scan,
        }
    }

    /// A large transaction pauses the nodes. So it is only for a single command. It
    /// can have no guards.
    pub(crate) async fn transact(
        &self,
        guards: Vec<NumberCompare>,
        expiries: Vec<KeyExpiry>,
        txn: Transaction,
        may_be_large: bool,
    ) -> Result<TxnReply, client::Error> {
        self.gateway.stats.lock().transactions += 1;
        if may_be_large && guards.is_empty() {
            self.client.transact(txn.with_expiries(expiries).large()).await
        } else {
            self.client.transact(txn.with_numbers(guards).with_expiries(expiries)).await
        }
    }

    /// Retires the user if the token was revoked. Any call shows that.
    pub(crate) async fn check_token(&self) {
        let _result = self
            .read(self.client.with_consistency(Consistency::Stale).get(&layout::cursor_key(&self.root, 0)))
            .await;
    }

    /// Finds out in the background why calls fail. The client names some causes, such as a restored cluster, only at its
    /// own timeout, which abandoned reads never reach.
    pub(crate) fn diagnose(self: &Arc<User>) {
        if self.is_diagnosing.swap(true, Relaxed) {
            return;
        }
        let user = self.clone();
        tokio::spawn(async move {
            if let Err(error) =
                user.client.with_consistency(user.consistency).get(&layout::cursor_key(&user.root, 0)).await
                && let Abort::TryAgain(reason) = user.on_error(error)
            {
                tracing::warn!(root = user.root, "commands fail: {reason}");
            }
            user.is_diagnosing.store(false, Relaxed);
        });
    }

    /// Whether a round may commit without a read. In an outage, the read would fail with `TRYAGAIN`, but the commit ends as
    /// `UNKNOWN`, and may later pop an element for nobody.
    pub(crate) fn may_predict(&self) -> bool {
        self.predictor.has_recent_commit() && self.gateway.health.lock().problem.is_none()
    }

    pub(crate) fn on_error(&self, error: client::Error) -> Abort {
        if error.is_another_cluster() || error.kind == ErrorKind::NotAuthenticated {
            self.retire(&error.to_string());
        }
        error.into()
    }

    pub(crate) fn retire(&self, reason: &str) {
        if !self.is_retired.swap(true, Relaxed) {
            tracing::warn!(root = self.root, "closing the connections of a user: {reason}");
        }
    }

    /// Asks the evictors that could make room for a refused write. Returns whether one of them may succeed.
    pub(crate) fn ask_evictors(&self, limit: &Limit, need: &Need) -> bool {
        match limit {
            Limit::Memory => self.gateway.ask_for_memory(need),
            Limit::Tenant(_) => self.demand.pressures.ask(limit, need),
        }
    }

    /// Whether the token was revoked, or another cluster has taken over. That cluster may repeat the versions which
    /// connections watch, so they must end.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }
}
