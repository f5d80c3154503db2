//! Evicts for shard moves. A move waits until its destination has room for the shard, and a cache would never leave any.

use std::sync::Arc;
use std::time::Duration;

use client::{Error, GroupId};
use tokio::time::{Instant, sleep};
use wire::v1;

use crate::health::{INTERVAL, memory_of, usage_of_nodes};
use crate::logins::{Background, Logins, REFUSED_PAUSE, is_refusal};
use crate::pressure::Need;
use crate::user::User;

/// Time between two checks while a move waits. It tries again only after seconds, and writes use up the room meanwhile.
const WAITING_INTERVAL: Duration = Duration::from_millis(250);
/// Time without progress after which a shard probably can't fit. Eviction makes a step at least once per second.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time for which the cache may then work again.
const HOPELESS_PAUSE: Duration = Duration::from_secs(600);
/// Estimated memory of a key besides its name and value, and of a shard's sessions.
const KEY_BYTES: u64 = 32;
const SESSIONS_BYTES: u64 = 64 << 10;

/// Runs until it is dropped.
pub(crate) async fn make_room(logins: Arc<Logins>) {
    let mut background = Background::new(logins.clone(), logins.main_root().to_owned(), REFUSED_PAUSE);
    // The lowest lack so far, and its time.
    let mut best: Option<(u64, Instant)> = None;
    loop {
        let _connected = background.connect().await;
        let lacking = match background.engines().first() {
            Some(engine) if background.has_own_login() => lacking_bytes(&logins, &engine.user).await,
            _ => Ok(None),
        };
        best = match lacking {
            Ok(Some((bytes @ 1.., _))) => {
                best.filter(|(lowest, _)| *lowest <= bytes).or(Some((bytes, Instant::now())))
            }
            _ => None,
        };
        let pause = match lacking {
            _ if best.is_some_and(|(_, since)| since.elapsed() > PATIENCE) => {
                tracing::warn!(
                    "eviction can't make room for a shard move; see `kvctl status`, and raise limits.state"
                );
                best = None;
                HOPELESS_PAUSE
            }
            Ok(Some((0, _))) => WAITING_INTERVAL,
            Ok(Some((bytes, destination))) => {
                // A step frees twice the request.
                let need =
                    Need { bytes: bytes as usize / 2, groups: [destination].into(), ..Need::default() };
                logins.gateway.ask_for_memory(&need);
                WAITING_INTERVAL
            }
            Err(error) if is_refusal(&error) => REFUSED_PAUSE,
            Ok(None) | Err(_) => INTERVAL,
        };
        sleep(pause).await;
    }
}

/// Returns the most room that a node lacks for a shard, and the group that gets it. `None` if no move waits for memory.
async fn lacking_bytes(logins: &Logins, user: &User) -> Result<Option<(u64, GroupId)>, Error> {
    let v1::MigrationsResponse { mut migrations, copy_rates, .. } =
        user.client.shardmaster().migrations().await.inspect_err(|error| _ = user.on_error(error.clone()))?;
    let lacks_memory =
        |group| copy_rates.iter().any(|rate| rate.group == group && rate.limited_by == "memory");
    migrations.retain(|it| it.state == "copying" && it.copied == 0 && lacks_memory(it.to));
    if migrations.is_empty() {
        return Ok(None);
    }
    let nodes = usage_of_nodes(logins, user).await;
    Ok(migrations.iter().filter_map(|it| Some((lacking_for(it, &nodes)?, GroupId(it.to)))).max())
}

fn lacking_for(migration: &v1::Migration, nodes: &[v1::UsageResponse]) -> Option<u64> {
    let mut shards = nodes.iter().flat_map(|node| &node.replicas).flat_map(|replica| &replica.shards);
    let shard = shards.find(|shard| shard.shard == migration.shard)?;
    let destinations = nodes.iter().filter(|node| node.replicas.iter().any(|it| it.group == migration.to));
    let room = destinations.filter_map(memory_of).map(|memory| memory.room()).min()?;
    // The surplus is for the writes until the next check.
    let needed = (shard.bytes + shard.keys * KEY_BYTES) * 3 / 2 + SESSIONS_BYTES;
    Some(needed.saturating_sub(room))
}
