//! Applies the commands of a restore to a store.

use paxos::ids::LogTime;
use shardmaster::ids::ShardId;

use crate::extensions::backup::{Origin, Part, RestoreCommand, RestoreRefusal, RestoreReply};
use crate::extensions::cluster_snapshot::ClusterSnapshotId;
use crate::handoff::{Item, ShardState};
use crate::session::Sweep;
use crate::shard::{COUNT_MAX, Shard};
use crate::store::Store;

/// Applies a command of a restore.
pub(crate) fn apply(store: &mut Store, command: RestoreCommand) -> RestoreReply {
    let reply = match command {
        RestoreCommand::Begin { backup, revision, log_time } => {
            begin(store, Origin { backup, revision }, log_time)
        }
        RestoreCommand::Load { backup, part } => load(store, backup, *part).map(|()| RestoreReply::Loaded),
    };
    reply.unwrap_or_else(RestoreReply::Refused)
}

fn begin(store: &mut Store, origin: Origin, log_time: LogTime) -> Result<RestoreReply, RestoreRefusal> {
    let waiting: Vec<(ShardId, u64)> =
        store.shard_states().filter_map(|(id, state)| Some((id, loaded(state)?))).collect();
    if store.origin.is_none() && !waiting.is_empty() {
        // Leaves room to count on.
        if origin.revision.max(log_time.0) > COUNT_MAX / 2 {
            return Err(RestoreRefusal::Invalid);
        }
        store.origin = Some(origin);
        store.log_time = store.log_time.max(log_time);
    }
    origin_of(store, origin.backup)?;
    Ok(RestoreReply::Waiting(waiting))
}

fn load(store: &mut Store, backup: ClusterSnapshotId, part: Part) -> Result<(), RestoreRefusal> {
    let Origin { revision, .. } = origin_of(store, backup)?;
    if !part.is_valid(&store.limits, store.shard_count(), revision) {
        return Err(RestoreRefusal::Invalid);
    }
    match store.shard_state(part.shard).and_then(loaded) {
        // A late duplicate must not overwrite what clients have written since.
        None => return Ok(()),
        Some(loaded) if loaded < part.offset => return Err(RestoreRefusal::Invalid),
        Some(_) => {}
    }
    let led_ms = store.led_time.ms;
    store
        .change(part.shard, |state| state.restore(part.last, |shard| install(shard, part, revision, led_ms)));
    Ok(())
}

fn install(shard: &mut Shard, part: Part, revision: u64, led_ms: u64) {
    for entry in part.entries {
        let version = if entry.version == 0 { revision } else { entry.version };
        // Shard time begins at 0 when the shard begins to serve, so the remaining time is the deadline.
        shard.install_pair(&entry.key, version, entry.ttl_ms, &entry.value);
    }
    for (client, row) in part.sessions {
        shard.install(Item::Row { client, row: Some(row) });
    }
    if part.last {
        shard.set_scalars(revision, Sweep::default(), 0);
        shard.set_offset_ms(led_ms.cast_signed().saturating_neg());
    }
}

fn origin_of(store: &Store, backup: ClusterSnapshotId) -> Result<Origin, RestoreRefusal> {
    match store.origin {
        Some(origin) if origin.backup == backup => Ok(origin),
        Some(_) => Err(RestoreRefusal::AnotherBackup),
        None => Err(RestoreRefusal::NotWaiting),
    }
}

/// Number of keys and session rows in a copy that waits for a backup.
fn loaded(state: &ShardState) -> Option<u64> {
    let shard = &state.copy.as_ref().filter(|_| state.awaits_backup())?.shard;
    Some((shard.data().pairs.len() + shard.sessions().rows.len()) as u64)
}
