//! Keeps this node's log time close to the *cluster time*, which is the highest log time of all groups (P9).
//!
//! Any group may jump to the cluster time at any moment, for example when it receives a shard. A reply with an older
//! timestamp is then forgotten early. So a node that stamps requests must know the cluster time, even after a restart or
//! without replicas. ADR 66 has the whole argument.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::select_all;
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use paxos::ids::{MonotonicTime, NodeId};
use paxos::mutants::{self, Mutant};
use runtime::api::Call;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;
use wire::v1;

use crate::clients::sessions::{FRESH_MS, is_rounded};
use crate::groups::client::GroupClient;
use crate::node::context::cluster_bytes;

/// Maximum duration of a poll. Only a poll that can't reach a majority of some group takes this long.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum amount by which a client's timestamp may raise log time, in ms. One wrong timestamp is too small to end the
/// sessions of other clients.
const RAISE_MS_MAX: u64 = 60_000;

/// Learns the cluster time from other nodes. The result is the log time of the node's context.
pub(crate) struct ClusterTime {
    groups: Arc<GroupClient>,
    /// When the last poll began. Locked during a poll, so that concurrent calls share the next one.
    polled_at: Mutex<Option<MonotonicTime>>,
    /// When the last poll becomes stale, in µs on the clock that counts suspends.
    polled_until: AtomicU64,
    /// The same for the last poll that followed a quorum read.
    confirmed_until: AtomicU64,
}

impl ClusterTime {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<ClusterTime> {
        let (polled_at, polled_until, confirmed_until) = Default::default();
        Arc::new(ClusterTime { groups, polled_at, polled_until, confirmed_until })
    }

    /// Whether this node's log time is recent enough to stamp a request in a caller's session.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.now().0 < self.confirmed_until.load(Ordering::Relaxed)
    }

    /// Confirms this node's log time, after a successful quorum read that began at `read_at`.
    pub(crate) async fn confirm(self: &Arc<Self>, read_at: MonotonicTime) {
        self.poll(0, Some(read_at)).await;
    }

    /// Sets the log time that a unary call asks of its batch. Polls first if this node may lag.
    pub(crate) async fn prepare(self: &Arc<Self>, call: &mut Call<Machine>) {
        let Call::Write { sent_at, .. } = call else { return };
        let context = &self.groups.context;
        // Below this log time, the group refuses the request.
        let time_min = sent_at.saturating_sub(Limits::default().ahead_max_ms);
        let is_stale = || self.now().0 >= self.polled_until.load(Ordering::Relaxed);
        if context.log_time() < time_min || (is_rounded(*sent_at) && is_stale()) {
            self.poll(time_min, None).await;
        }
        let known = context.log_time();
        let is_wrong = known < time_min && !mutants::is_on(Mutant::WrongStampRaisesTime);
        // A rounded timestamp may be ahead of the cluster time.
        *sent_at = if is_wrong || is_rounded(*sent_at) { known } else { batch_time(*sent_at, known) };
    }

    /// Waits for a poll that begins now or later. It has a task of its own, so it also ends if all callers time out.
    async fn poll(self: &Arc<Self>, time_min: u64, read_at: Option<MonotonicTime>) {
        let this = self.clone();
        let asked_at = self.now();
        let (done, is_done) = oneshot::channel();
        self.groups.context.env.spawn(async move {
            let mut polled_at = this.polled_at.lock().await;
            if *polled_at < Some(asked_at) {
                *polled_at = Some(this.now());
                // A group without a majority must not stop the writes of other groups.
                let _incomplete = timeout(POLL_TIMEOUT, this.ask_nodes(time_min)).await;
            }
            this.polled_until.fetch_max(asked_at.plus(FRESH_MS * 1000).0, Ordering::Relaxed);
            if let Some(read_at) = read_at {
                this.confirmed_until.fetch_max(read_at.plus(FRESH_MS * 1000).0, Ordering::Relaxed);
            }
            let _gone = done.send(());
        });
        let _stopping = is_done.await;
    }

    /// Asks all nodes for their log time. Ends early when a majority of each group has answered, and the log time has
    /// reached `time_min`.
    async fn ask_nodes(&self, time_min: u64) {
        let context = &self.groups.context;
        let table = context.directory.table();
        let mut pending: Vec<_> = table.nodes.keys().map(|node| Box::pin(self.ask(*node))).collect();
        let mut answered = BTreeSet::new();
        while !pending.is_empty() {
            let (node, _, others) = select_all(pending).await;
            pending = others;
            answered.extend(node);
            let has_majorities = table.groups.values().all(|group| {
                let members = &group.members;
                2 * members.iter().filter(|(node, _)| answered.contains(node)).count() > members.len()
            });
            if has_majorities && context.log_time() >= time_min {
                return;
            }
        }
    }

    /// Raises this node's log time to that of `node`. Returns the node if it has answered.
    async fn ask(&self, node: NodeId) -> Option<NodeId> {
        let context = &self.groups.context;
        let own = context.directory.node;
        if node == own || mutants::is_on(Mutant::OtherGroupsNotAsked) {
            return context.status().await.map(|_| own);
        }
        let request = v1::LogTimeRequest { from: own.0, cluster: cluster_bytes(context.node.cluster()) };
        let response = self.groups.reach(node).await?.log_time(request).await.ok()?;
        context.raise_log_time(response.get_ref().log_time);
        Some(node)
    }

    fn now(&self) -> MonotonicTime {
        self.groups.context.env.now()
    }
}

/// Returns the log time that a write with a client's timestamp asks of its batch. `known` is this node's log time.
pub(crate) fn batch_time(sent_at: u64, known: u64) -> u64 {
    sent_at.clamp(known, known.saturating_add(RAISE_MS_MAX))
}
