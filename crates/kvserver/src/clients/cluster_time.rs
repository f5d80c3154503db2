//! Lets a group catch up with the *cluster time*, which is the highest log time of all groups.
//!
//! A client stamps its writes with a log time that it has received from any group. A group that lags, as after an outage,
//! would refuse them as from the future. Exactly once doesn't depend on this module (ADR 66).

use std::sync::Arc;

use kvstore::command::ShardId;
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::query::{Query, ShardCursor};
use paxos::ids::MonotonicTime;
use paxos::mutants::{self, Mutant};
use runtime::api::Call;
use tokio::sync::{Mutex, oneshot};

use crate::groups::client::GroupClient;
use crate::groups::log_time;

/// Maximum amount by which a client's timestamp may raise log time, in ms. One wrong timestamp is too small to end the
/// sessions of other clients.
const RAISE_MS_MAX: u64 = 60_000;
/// Prefix of the scan in a [`probe`]. It is unlikely to match a key or a tenant.
const PROBE_PREFIX: [u8; 16] = [0xff; 16];

/// Learns the cluster time from other nodes. The result is the log time of the node's context.
pub(crate) struct ClusterTime {
    groups: Arc<GroupClient>,
    /// When the last poll began. Locked during a poll, so that concurrent calls share the next one.
    polled_at: Mutex<Option<MonotonicTime>>,
}

impl ClusterTime {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<ClusterTime> {
        Arc::new(ClusterTime { groups, polled_at: Mutex::default() })
    }

    /// Sets the log time that a unary call asks of its batch. Polls first if this node may lag. The request itself stays
    /// the same.
    pub(crate) async fn prepare(self: &Arc<Self>, call: &mut Call<Machine>) {
        let Call::Write { sent_at, .. } = call else { return };
        let context = &self.groups.context;
        // Below this log time, the group refuses the request.
        let time_min = sent_at.saturating_sub(Limits::default().ahead_max_ms);
        if context.log_time() < time_min {
            let _stopping = self.begin_poll(time_min).await;
        }
        let known = context.log_time();
        let is_wrong = known < time_min && !mutants::is_on(Mutant::WrongStampRaisesTime);
        *sent_at = if is_wrong { known } else { batch_time(*sent_at, known) };
    }

    /// Starts a poll, or joins one. It has a task of its own, so it also ends if all callers time out.
    fn begin_poll(self: &Arc<Self>, time_min: u64) -> oneshot::Receiver<()> {
        let this = self.clone();
        let asked_at = self.groups.context.env.now();
        let (done, is_done) = oneshot::channel();
        self.groups.context.env.spawn(async move {
            let mut polled_at = this.polled_at.lock().await;
            if polled_at.is_none_or(|began| began < asked_at) {
                *polled_at = Some(this.groups.context.env.now());
                log_time::poll(&this.groups, time_min).await;
            }
            let _gone = done.send(());
        });
        is_done
    }
}

/// Returns a cheap query, with which a node learns the leader and the log time of a shard's group.
pub(crate) fn probe(shard: ShardId) -> Query {
    let shards = vec![ShardCursor { shard, after: None }];
    Query::Scan { shards, prefix: PROBE_PREFIX.to_vec(), limit: 1, keys_only: true }
}

/// Returns the log time that a write with a client's timestamp asks of its batch. `known` is this node's log time.
pub(crate) fn batch_time(sent_at: u64, known: u64) -> u64 {
    sent_at.clamp(known, known.saturating_add(RAISE_MS_MAX))
}
