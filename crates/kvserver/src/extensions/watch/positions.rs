//! Finds the position at which a watch begins: after every write that was acknowledged before (P11).
//!
//! The replicas on this node may lag, so the position of each shard comes from the leader of its group. All groups
//! are asked at the same time, so that a group that is down doesn't move the beginning in the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join;
use kvstore::command::ShardId;
use kvstore::query::{Answer, Query, ShardChanges, TXNS_MAX, WatchedKeys};
use kvstore::txn::{Attempt, TxnState, TxnStatus};
use shardmaster::ids::GroupRef;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::extensions::mirror::read_role_in_group;
use crate::extensions::watch::feeds::{Feeds, LEADERLESS, RETRY_MAX, RETRY_MIN, STUCK, no_leader};

/// How long to wait for transactions that have locked watched keys. It takes longer only if a coordinator is down.
const TXN_TIMEOUT: Duration = Duration::from_secs(1);

/// The present versions of shards. Their groups record all later changes.
#[derive(Default)]
pub(crate) struct Positions {
    pub(crate) versions: BTreeMap<ShardId, u64>,
    /// Set if shards are missing because their group doesn't answer.
    pub(crate) outage: Option<Status>,
}

impl Positions {
    /// Returns the versions unless some are missing.
    pub(crate) fn complete(self) -> Result<BTreeMap<ShardId, u64>, Status> {
        self.outage.map_or(Ok(self.versions), Err)
    }
}

/// Finds positions for the watch of some keys.
#[derive(Clone)]
pub(crate) struct Locator {
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) keys: WatchedKeys,
    pub(crate) previous: bool,
}

/// The reason why a shard has no position.
enum Failure {
    /// Its group doesn't answer.
    Down(Status),
    /// Its group answers, but the shard can't be watched.
    Refused(Status),
    /// Its group isn't in the routing table, so this node has used an outdated route.
    UnknownGroup,
}

impl Locator {
    /// Returns the present versions of these shards.
    ///
    /// # Errors
    /// A status that sends the client to another node.
    pub(crate) async fn locate(self, shards: Vec<ShardId>) -> Result<Positions, Status> {
        let count = shards.len();
        let by_owner = self.feeds.by_owner(shards, |shard| *shard);
        let (sender, mut results) = mpsc::channel(by_owner.len().max(1));
        for shards in by_owner.into_values() {
            let locator = self.clone();
            let sender = sender.clone();
            self.feeds.context.env.spawn(async move {
                let result = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    result = timeout(STUCK, locator.locate_with_retries(shards)) => result,
                };
                let result = result.unwrap_or_else(|_| Err(Failure::Refused(not_ready())));
                // The client may be gone.
                let _gone = sender.send(result).await;
            });
        }
        drop(sender);
        let mut positions = Positions::default();
        while let Some(result) = results.recv().await {
            match result {
                Ok(versions) => positions.versions.extend(versions),
                Err(Failure::Down(status)) => positions.outage = Some(status),
                Err(Failure::Refused(status)) => return Err(status),
                Err(Failure::UnknownGroup) => return Err(not_ready()),
            }
        }
        if positions.outage.is_none() && positions.versions.len() < count {
            return Err(no_leader("the groups of some shards aren't known here"));
        }
        Ok(positions)
    }

    /// Begins again after an outdated route. A group that has left isn't down, and must not cause a resync.
    async fn locate_with_retries(&self, shards: Vec<ShardId>) -> Result<BTreeMap<ShardId, u64>, Failure> {
        loop {
            let result = self.locate_in_group(shards.clone()).await;
            if !matches!(result, Err(Failure::UnknownGroup)) {
                return result;
            }
            sleep(RETRY_MAX / 4).await;
        }
    }

    /// Finds the versions of shards that belong to one group, and follows those that have moved.
    async fn locate_in_group(&self, mut shards: Vec<ShardId>) -> Result<BTreeMap<ShardId, u64>, Failure> {
        let mut pause = RETRY_MIN;
        let mut versions = BTreeMap::new();
        let mut settled = BTreeSet::new();
        let mut may_hurry = true;
        loop {
            let mut has_recorded = false;
            for (owner, shards) in self.feeds.by_owner(shards.clone(), |shard| *shard) {
                if settled.insert(owner) {
                    self.await_transactions(owner).await?;
                }
                if let Some(unwatched) = self.read_versions(owner, shards, &mut versions).await? {
                    self.feeds.begin_recording(unwatched).await;
                    has_recorded = true;
                }
            }
            shards.retain(|shard| !versions.contains_key(shard));
            if shards.is_empty() {
                return Ok(versions);
            }
            // The leader has applied the command, so the first repetition needs no pause.
            if has_recorded && std::mem::take(&mut may_hurry) {
                continue;
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Adds the versions of the shards that record their changes. Returns one of those that don't yet.
    async fn read_versions(
        &self,
        owner: GroupRef,
        shards: Vec<ShardId>,
        versions: &mut BTreeMap<ShardId, u64>,
    ) -> Result<Option<ShardId>, Failure> {
        let shards = shards.into_iter().map(|shard| (shard, None)).collect();
        let keys = self.keys.clone();
        let previous = self.previous;
        let query = Query::Changes { shards, keys, previous, keys_only: None };
        // A cursor must name the mirror, or the other cluster would take it for a foreign one. The replicas of a node that
        // has just restarted may be older than the pairing.
        let role = async {
            self.feeds.context.mirror_role.pair().is_some() || read_role_in_group(&self.feeds, owner).await
        };
        let (answer, knows_mirror) = try_join(self.ask(owner, query), role.map(Ok)).await?;
        let Answer::Changes(by_shard) = answer else { return Err(Failure::Refused(not_ready())) };
        let mut unwatched = None;
        for (shard, shard_changes) in by_shard {
            match shard_changes {
                ShardChanges::Changes { through, .. } if knows_mirror => {
                    versions.insert(shard, through);
                }
                ShardChanges::Unwatched => unwatched = Some(shard),
                ShardChanges::Elsewhere(named) => self.feeds.note_owner(shard, owner.group, named),
                ShardChanges::Changes { .. } | ShardChanges::Gap | ShardChanges::Behind => {}
            }
        }
        Ok(unwatched)
    }

    /// Waits for the transactions that have locked watched keys. A transaction is acknowledged when it commits, and
    /// its participants write their keys afterwards.
    async fn await_transactions(&self, owner: GroupRef) -> Result<(), Failure> {
        let mut pending = self.prepared(owner).await?;
        let began = Instant::now();
        let mut pause = RETRY_MIN;
        while !pending.as_ref().is_some_and(BTreeSet::is_empty) && began.elapsed() < TXN_TIMEOUT {
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
            let Some(mut prepared) = self.prepared(owner).await? else { continue };
            if let Some(earlier) = &pending {
                prepared.retain(|lock| earlier.contains(lock));
            }
            pending = Some(prepared);
        }
        Ok(())
    }

    /// Returns the locks on watched keys. `None` if the group has more transactions than it lists.
    async fn prepared(&self, owner: GroupRef) -> Result<Option<BTreeSet<(ShardId, Attempt)>>, Failure> {
        let Answer::Txns(txns) = self.ask(owner, Query::Txns).await? else {
            return Ok(Some(BTreeSet::new()));
        };
        if txns.len() >= TXNS_MAX {
            return Ok(None);
        }
        let has_lock = |txn: &&TxnStatus| {
            txn.state == TxnState::Prepared && txn.keys.iter().any(|key| self.keys.contains(key))
        };
        Ok(Some(txns.iter().filter(has_lock).map(|txn| (txn.shard, txn.attempt)).collect()))
    }

    /// Reads from the leader of a group, and waits for one if an election is under way.
    async fn ask(&self, owner: GroupRef, query: Query) -> Result<Answer, Failure> {
        let answer = async {
            loop {
                match self.feeds.read_at_leader(owner, query.clone()).await {
                    Some(answer) => return Ok(answer),
                    None if self.feeds.context.directory.table().group(owner).is_none() => {
                        return Err(Failure::UnknownGroup);
                    }
                    None => sleep(RETRY_MAX / 4).await,
                }
            }
        };
        let outage = |_| Failure::Down(self.feeds.outage(owner.group, "has no leader that answers"));
        timeout(LEADERLESS, answer).await.map_err(outage)?
    }
}

fn not_ready() -> Status {
    no_leader("a shard can't be watched yet")
}
