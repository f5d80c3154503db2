//! Moves shards of the keys in use to other groups, and back to their original groups at the end of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Client, ErrorKind};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::faults::LATE;
use super::work::Shared;
use crate::failure::Failure;
use crate::output::message;

/// Time between two moves, in ms.
const PAUSE_MS: std::ops::Range<u64> = 200..700;
/// Maximum time for moving all shards back. After that, a message lists the shards that aren't back.
const BACK_WITHIN: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

/// Requests moves of shards, one after the other.
pub(super) struct Mover {
    client: Client,
    random: SmallRng,
    groups: Vec<u32>,
    /// The group of each shard before the run. A routing table can't tell: it may be outdated.
    before: Vec<u32>,
    /// The shards that may have left their original group.
    moved: BTreeSet<u32>,
    moves: u32,
}

impl Mover {
    /// `groups` must contain at least two groups.
    pub(super) async fn new(client: Client, random: SmallRng, groups: Vec<u32>) -> Result<Mover, Failure> {
        let before = client.shardmaster().query(0).await?.desired;
        Ok(Mover { client, random, groups, before, moved: BTreeSet::new(), moves: 0 })
    }

    /// Returns the number of moves that the shardmaster accepted.
    pub(super) fn moves(&self) -> u32 {
        self.moves
    }

    /// Requests moves until `until`, and then up to [`LATE`] longer until one was accepted.
    pub(super) async fn go_on(&mut self, until: Instant, shared: &Arc<Shared>) -> Result<(), Failure> {
        loop {
            let now = Instant::now();
            if now >= until && !(self.moves == 0 && now < until + LATE) {
                return Ok(());
            }
            let pause_ms = self.random.random_range(PAUSE_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.step(shared).await?;
        }
    }

    /// Requests that the shard of a key in use moves to another group.
    async fn step(&mut self, shared: &Shared) -> Result<(), Failure> {
        let team = self.random.random_range(0..shared.rounds.len());
        let Some(keys) = shared.rounds[team].newest() else { return Ok(()) };
        let key = &keys.names[self.random.random_range(0..keys.names.len())];
        let Some(place) = self.client.routing().await.locate(key) else { return Ok(()) };
        let shard = u32::from(place.shard.0);
        let from = place.group.0;
        let others: Vec<u32> = self.groups.iter().copied().filter(|group| *group != from).collect();
        let to = others[self.random.random_range(0..others.len())];
        // Record the shard before the request, because the response may be lost.
        self.moved.insert(shard);
        match self.client.shardmaster().move_shards(&[shard], to, false).await {
            Ok(change) => self.moves += u32::from(!change.already),
            Err(error) if matches!(error.kind, ErrorKind::NotAuthenticated | ErrorKind::NotAllowed) => {
                return Err(error.into());
            }
            // The shardmaster has no leader at the moment, or this shard is already moving.
            Err(_) => {}
        }
        Ok(())
    }

    /// Moves all shards back to their original groups and waits until they arrive.
    pub(super) async fn put_back(&mut self) {
        let end = Instant::now() + BACK_WITHIN;
        // A move without an answer may still wait in the shardmaster's log, where no read sees it. So the first
        // requests also name the shards that seem to be back: the log orders them after that move.
        let mut all = true;
        while !self.moved.is_empty() && Instant::now() < end {
            // Retry after a failure: the shardmaster may be electing a leader.
            if self.ask_back(all).await.is_ok() {
                all = false;
            }
            if !self.moved.is_empty() {
                tokio::time::sleep(POLL).await;
            }
        }
        if !self.moved.is_empty() {
            let shards: Vec<String> = self.moved.iter().map(u32::to_string).collect();
            message(format!(
                "some shards haven't returned to their groups ({}); see `kvctl migration list`",
                shards.join(", ")
            ));
        }
    }

    /// Requests the return of `all` shards, or only of those that are assigned to another group. Forgets the shards
    /// that are back.
    async fn ask_back(&mut self, all: bool) -> Result<(), client::Error> {
        let shardmaster = self.client.shardmaster();
        let map = shardmaster.query(0).await?;
        let mut away: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for (shard, (origin, wanted)) in (0..).zip(self.before.iter().zip(&map.desired)) {
            if self.moved.contains(&shard) && (all || wanted != origin) {
                away.entry(*origin).or_default().push(shard);
            }
        }
        for (group, shards) in &away {
            shardmaster.move_shards(shards, *group, false).await?;
        }
        let moving = shardmaster.migrations().await?.migrations;
        let is_back = |shard: &u32| moving.iter().all(|migration| migration.shard != *shard);
        let asked = |shard: &u32| away.values().flatten().any(|away| away == shard);
        self.moved.retain(|shard| asked(shard) || !is_back(shard));
        Ok(())
    }
}
