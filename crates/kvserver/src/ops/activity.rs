//! Reports what clients have going on at this node: watches, keys that expire, locks and snapshots. The console asks
//! for it twice a second, so the work and the answer are small whatever the size of the state.

use bytes::Bytes;
use kvstore::machine;
use kvstore::query::{Answer, ExpiringKey, Query, WatchedKeys};
use shardmaster::ids::SHARDMASTER;
use tonic::Status;
use wire::v1;

use crate::extensions::Feeds;

/// Maximum number of watched keys and prefixes in an answer.
const WATCHED_MAX: usize = 8;

/// The watchers of this node, and the activity in the groups that it leads.
pub(super) async fn activity(feeds: &Feeds) -> Result<v1::ActivityResponse, Status> {
    let context = &feeds.context;
    let mut groups = Vec::new();
    for replica in context.status_or_unavailable().await?.replicas {
        if !replica.leads || replica.group == SHARDMASTER {
            continue;
        }
        let found = context.read(replica.group, machine::Query::Store(Query::Activity)).await;
        let Some(machine::Answer::Store(Answer::Activity { expiring, cluster_snapshots })) = found else {
            continue;
        };
        let expiring = expiring.into_iter().map(|key| expiring_key(key, replica.idle_ms)).collect();
        let snapshots = cluster_snapshots.iter().map(ToString::to_string).collect();
        groups.push(v1::GroupActivity { group: replica.group.0, expiring, snapshots });
    }
    let (watchers, watched) = feeds.watched(WATCHED_MAX);
    let watched = watched.into_iter().map(|(keys, watchers)| v1::Watched {
        key: Bytes::copy_from_slice(keys.bytes()),
        prefix: matches!(keys, WatchedKeys::Prefix(_)),
        watchers: watchers as u64,
    });
    Ok(v1::ActivityResponse { groups, watchers: watchers as u64, watched: watched.collect() })
}

/// The time of a group doesn't advance while it is idle.
fn expiring_key(key: ExpiringKey, idle_ms: u64) -> v1::ExpiringKey {
    let ExpiringKey { ttl_ms, key, version, value } = key;
    v1::ExpiringKey { key: key.into(), ttl_ms: ttl_ms.saturating_sub(idle_ms), version, value: value.into() }
}
