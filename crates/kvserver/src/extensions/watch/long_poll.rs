//! Delays another node's read of changed keys until there are some. The answer is that of an ordinary read, so a poll
//! that ends early or late can only cost time.

use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::command::ShardId;
use kvstore::machine;
use kvstore::query::{Answer, Query, ShardChanges};
use paxos::ids::GroupId;
use tokio::time::{Instant, sleep, timeout};
use wire::v1;
use wire::v1::group_call::Kind;

use crate::groups::client::LONG_POLL_WAIT;
use crate::node::context::NodeContext;

/// First and longest pause between two checks. It doubles while only other shards change, which bounds the cost of a
/// poll on a busy node. It ends when nothing has changed for the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(8);

/// Returns when the read in `call` would find news, when this node doesn't lead the group, or after a while.
pub(crate) async fn await_changes(context: &NodeContext, call: &v1::GroupCall) {
    let group = GroupId(call.group);
    let Some(Kind::Read(query)) = &call.kind else { return };
    let Some(machine::Query::Store(query)) = machine::Query::decode(group, query) else { return };
    tokio::select! {
        biased;
        () = context.lifecycle.reached(Phase::Draining) => {}
        _ = timeout(LONG_POLL_WAIT, await_news(context, group, &query)) => {}
    }
}

async fn await_news(context: &NodeContext, group: GroupId, query: &Query) {
    let (Query::Changes { shards, .. } | Query::SharedChanges { shards, .. }) = query else { return };
    let mut updates = context.node.updates();
    let mut pause = Duration::ZERO;
    while context.leader_of(group) == Some(context.directory.node) {
        updates.mark_unchanged();
        let answer = context.read(group, machine::Query::Store(query.clone())).await;
        let Some(machine::Answer::Store(Answer::Changes(by_shard))) = answer else { return };
        let has_moved = by_shard.iter().any(|(_, found)| matches!(found, ShardChanges::Elsewhere(Some(_))));
        if has_moved || has_progress(shards, &by_shard) {
            return;
        }
        let checked_at = Instant::now();
        if updates.changed().await.is_err() {
            return;
        }
        let quiet = checked_at.elapsed();
        if quiet < pause {
            sleep(pause - quiet).await;
        }
        pause = if quiet < PAUSE_MAX { (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) } else { Duration::ZERO };
    }
}

/// Whether the reader's next read differs from the one that has `found` this. Both lists have the same order.
pub(super) fn has_progress(asked: &[(ShardId, Option<u64>)], found: &[(ShardId, ShardChanges)]) -> bool {
    asked.iter().zip(found).any(|((_, after), (_, found))| match found {
        ShardChanges::Changes { through, .. } => Some(*through) > *after,
        ShardChanges::Gap => after.is_some(),
        ShardChanges::Unwatched | ShardChanges::Behind | ShardChanges::Elsewhere(_) => false,
    })
}
