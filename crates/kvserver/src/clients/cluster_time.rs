//! Keeps this node's log time close to the *cluster time*, which is the highest log time of all groups (P9).
//!
//! Any group may jump to the cluster time at any moment, for example when it receives a shard. A reply with an older
//! timestamp is then forgotten early. So a node that stamps requests must know the cluster time, even after a restart or
//! without replicas. ADR 66 has the whole argument.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::select_all;
use kvstore::command::ShardId;
use kvstore::limits::Limits;
use kvstore::machine::{self, Machine};
use kvstore::query::{Query, ShardCursor};
use paxos::ids::{GroupId, MonotonicTime, NodeId};
use paxos::mutants::{self, Mutant};
use runtime::api::Call;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::timeout;
use wire::v1;

use crate::clients::sessions::{FRESH_MS, is_rounded};
use crate::groups::client::GroupClient;
use crate::node::context::cluster_bytes;

/// Maximum duration of a poll. Only a poll that can't reach a majority of some group takes this long.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum age of a poll that a later call may share, in µs. Above the timeout, so that such a call waits only once.
const SHARED_US: u64 = 1_000_000;
/// Maximum amount by which a client's timestamp may raise log time, in ms. One wrong timestamp is too small to end the
/// sessions of other clients.
const RAISE_MS_MAX: u64 = 60_000;
/// Prefix of the scan that confirms the log time. It is unlikely to match a key or a tenant.
const PROBE_PREFIX: [u8; 16] = [0xff; 16];

/// Learns the cluster time from other nodes. The result is the log time of the node's context.
pub(crate) struct ClusterTime {
    groups: Arc<GroupClient>,
    /// When the last poll began. Locked during a poll, so that concurrent calls share the next one.
    polled_at: Mutex<Option<MonotonicTime>>,
    polled: Freshness,
    /// Counts only the polls that followed a quorum read.
    confirmed: Freshness,
    /// One lock per group, held during a confirmation there. A group that is down must not hold up the others.
    turns: parking_lot::Mutex<BTreeMap<Option<GroupId>, Arc<Mutex<()>>>>,
}

/// The time for which the result of a poll may be used.
#[derive(Default)]
struct Freshness {
    /// In µs, on the clock that counts suspends.
    until: AtomicU64,
    /// The value of `until` when the last renewal began.
    renewed: AtomicU64,
}

impl Freshness {
    fn holds(&self, now: MonotonicTime) -> bool {
        now.0 < self.until.load(Ordering::Relaxed)
    }

    fn extend(&self, began: MonotonicTime) {
        self.until.fetch_max(began.plus(FRESH_MS * 1000).0, Ordering::Relaxed);
    }

    /// Returns true to the first caller after half of the time. It renews in the background, so that no write waits.
    fn take_renewal(&self, now: MonotonicTime) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        now.plus(FRESH_MS * 1000 / 2).0 >= until && self.renewed.swap(until, Ordering::Relaxed) != until
    }
}

impl ClusterTime {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<ClusterTime> {
        Arc::new(ClusterTime {
            groups,
            polled_at: Mutex::default(),
            polled: Freshness::default(),
            confirmed: Freshness::default(),
            turns: parking_lot::Mutex::default(),
        })
    }

    /// Whether this node's log time is recent enough to stamp a request in a caller's session.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.holds(self.now())
    }

    /// Returns whether the caller must renew the confirmation in the background.
    pub(crate) fn take_renewal(&self) -> bool {
        self.confirmed.take_renewal(self.now())
    }

    /// Waits until no other call confirms the log time in the group of this shard.
    pub(crate) async fn take_turn(&self, shard: ShardId) -> OwnedMutexGuard<()> {
        let group = self.groups.context.directory.group_of(shard);
        let turn = self.turns.lock().entry(group).or_default().clone();
        turn.lock_owned().await
    }

    /// Confirms this node's log time, after a successful quorum read that began at `read_at`.
    pub(crate) async fn confirm(self: &Arc<Self>, read_at: MonotonicTime) {
        let _stopping = self.begin_poll(0, Some(read_at)).await;
    }

    /// Sets the log time that a unary call asks of its batch. Polls first if this node may lag.
    pub(crate) async fn prepare(self: &Arc<Self>, call: &mut Call<Machine>) {
        let Call::Write { sent_at, .. } = call else { return };
        let context = &self.groups.context;
        // Below this log time, the group refuses the request.
        let time_min = sent_at.saturating_sub(Limits::default().ahead_max_ms);
        let stamped_at = is_rounded(*sent_at).then(|| self.now());
        if context.log_time() < time_min || stamped_at.is_some_and(|now| !self.polled.holds(now)) {
            let _stopping = self.begin_poll(time_min, None).await;
        } else if stamped_at.is_some_and(|now| self.polled.take_renewal(now)) {
            drop(self.begin_poll(time_min, None));
        }
        let known = context.log_time();
        let is_wrong = known < time_min && !mutants::is_on(Mutant::WrongStampRaisesTime);
        // A rounded timestamp may be ahead of the cluster time.
        *sent_at = if is_wrong || is_rounded(*sent_at) { known } else { batch_time(*sent_at, known) };
    }

    /// Polls before this node answers the [`probe`] of another node, which may reach fewer nodes than this one. Otherwise
    /// this group could catch up only with the write, which already has an old timestamp.
    pub(crate) async fn prepare_probe(self: &Arc<Self>, call: &Call<Machine>) {
        if is_probe(call) && !self.polled.holds(self.now()) {
            let _stopping = self.begin_poll(0, None).await;
        }
    }

    /// Starts a poll, or joins one. It has a task of its own, so it also ends if all callers time out.
    fn begin_poll(self: &Arc<Self>, time_min: u64, read_at: Option<MonotonicTime>) -> oneshot::Receiver<()> {
        let this = self.clone();
        let asked_at = self.now();
        let (done, is_done) = oneshot::channel();
        self.groups.context.env.spawn(async move {
            let mut polled_at = this.polled_at.lock().await;
            // A confirmation needs a poll after its read, because this node may have been cut off before.
            let needs_new = read_at.is_some() || this.groups.context.log_time() < time_min;
            let slack_us = if needs_new { 0 } else { SHARED_US };
            if polled_at.is_none_or(|began| began.plus(slack_us) < asked_at) {
                let began = *polled_at.insert(this.now());
                // A group without a majority must not stop the writes of other groups.
                let _incomplete = timeout(POLL_TIMEOUT, this.ask_nodes(time_min)).await;
                this.polled.extend(began);
            }
            if let Some(read_at) = read_at {
                this.confirmed.extend(read_at);
            }
            let _gone = done.send(());
        });
        is_done
    }

    /// Asks all nodes for their log time. Ends early when a majority of each group has answered, and the log time has
    /// reached `time_min`.
    async fn ask_nodes(&self, time_min: u64) {
        let context = &self.groups.context;
        let table = context.directory.table();
        let mut pending: Vec<_> = table.nodes.keys().map(|node| Box::pin(self.ask(*node))).collect();
        let mut answered: BTreeSet<NodeId> = BTreeSet::new();
        let masters = context.directory.masters();
        while !pending.is_empty() {
            let (node, _, others) = select_all(pending).await;
            pending = others;
            answered.extend(node);
            let has_majorities = table.groups.values().all(|group| {
                let members = &group.members;
                2 * members.iter().filter(|(node, _)| answered.contains(node)).count() > members.len()
            });
            // The shardmaster logs the time too, and the table doesn't list it.
            let has_masters =
                2 * masters.iter().filter(|node| answered.contains(node)).count() > masters.len();
            if has_majorities && has_masters && context.log_time() >= time_min {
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

/// Returns the query with which a node reads the log time of a shard's group.
pub(crate) fn probe(shard: ShardId) -> Query {
    let shards = vec![ShardCursor { shard, after: None }];
    Query::Scan { shards, prefix: PROBE_PREFIX.to_vec(), limit: 1, keys_only: true }
}

fn is_probe(call: &Call<Machine>) -> bool {
    let Call::Read { query: machine::Query::Store(query) | machine::Query::SizeLimited(query), .. } = call
    else {
        return false;
    };
    matches!(query, Query::Scan { prefix, .. } if *prefix == PROBE_PREFIX)
}

/// Returns the log time that a write with a client's timestamp asks of its batch. `known` is this node's log time.
pub(crate) fn batch_time(sent_at: u64, known: u64) -> u64 {
    sent_at.clamp(known, known.saturating_add(RAISE_MS_MAX))
}
