//! Performs single steps of moves: gives an order of the shardmaster to a group, or copies the next chunk of
//! a shard to a group that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kvstore::handoff::{Chunk, CopyPosition, Duty, HandoffCommand, HandoffReply};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use rand::RngExt as _;
use shardmaster::command::Command;
use shardmaster::ids::{GroupRef, ShardId};
use shardmaster::orders::{Order, Report};
use tokio::time::{Instant, sleep, timeout};

use crate::groups::client::{GroupClient, GroupClientError};
use crate::load::copy_speed::POLL_INTERVAL;
use crate::node::context::NodeContext;

/// Time after which an order without a report is sent again.
const REPEAT: Duration = Duration::from_millis(250);
/// Time after which a failed step is retried.
const RETRY: Duration = Duration::from_millis(60);
/// Time after which a move is retried if the group has no memory for the shard.
const NO_ROOM: Duration = Duration::from_secs(5);
/// How long to wait for the sizes of a node's shards.
const SIZE_TIMEOUT: Duration = Duration::from_millis(500);
/// Size up to which a copy at full speed appends further chunks to one, in bytes.
const JOINED_BYTES: u64 = 256 << 10;

/// The moves in which the groups led by this node take part.
pub(crate) struct Moves {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    /// Rate limit of all copies together.
    copy_bytes_per_s: u64,
    started: Instant,
    /// Time until which the copy rate is used up, in µs since the start.
    copied_until: AtomicU64,
    /// Sizes of the shards that are being copied to groups led here, in bytes.
    arriving: Mutex<BTreeMap<(GroupId, ShardId), u64>>,
}

impl Moves {
    pub(crate) fn new(groups: Arc<GroupClient>, copy_bytes_per_s: u64) -> Moves {
        Moves {
            context: groups.context.clone(),
            groups,
            copy_bytes_per_s,
            started: Instant::now(),
            copied_until: AtomicU64::default(),
            arriving: Mutex::default(),
        }
    }

    /// Sends an order of the shardmaster to a group, and submits the group's report to the shardmaster's log.
    /// Returns the time after which the order may be sent again.
    pub(crate) async fn give(&self, to: GroupRef, order: Order) -> Duration {
        match self.groups.hand_off(to, HandoffCommand::Order(order)).await {
            Ok(reply) => match reply.report {
                // The group has nothing to report yet, for example while it copies the shard.
                None => REPEAT,
                Some(report) => match self.report(to, report).await {
                    Ok(()) => Duration::ZERO,
                    Err(_) => RETRY,
                },
            },
            Err(error) => {
                tracing::debug!(%to, %order, %error, "an order wasn't answered");
                RETRY
            }
        }
    }

    /// Copies the next chunk to a group that this node leads. Returns the delay until the next chunk.
    pub(crate) async fn pull(&self, own: GroupRef, duty: Duty) -> Duration {
        self.try_pull(own, &duty).await.unwrap_or_else(|error| {
            tracing::debug!(%own, shard = duty.shard.0, from = %duty.from, %error, "a pull wasn't answered");
            RETRY
        })
    }

    async fn try_pull(&self, own: GroupRef, duty: &Duty) -> Result<Duration, GroupClientError> {
        // Memory is checked only before the first chunk: a move that has begun is always completed.
        if duty.start && !self.has_room(own.group, duty).await {
            self.groups.reporter.copy_speeds.of(own.group, |speed| speed.on_no_room(NO_ROOM));
            return Ok(NO_ROOM);
        }
        // Ask the source to start tracking changes, or to freeze, if that is due. Both go through its log.
        for message in duty.messages(own) {
            self.groups.hand_off(duty.from, message).await?;
        }
        // Read the chunk that follows the staged position. That changes nothing at the source, so it may be repeated.
        let answer = self.groups.query_store(duty.from, duty.pull()).await?;
        let Some(mut chunk) = duty.take(answer) else { return Ok(RETRY) };
        if let HandoffCommand::Chunk(chunk) = &mut chunk
            && self.groups.reporter.copy_speeds.of(own.group, |speed| speed.is_unlimited())
        {
            self.pull_ahead(duty, chunk).await;
        }
        self.poll_members(own, duty.from);
        // Stage the chunk through this group's log, so that a new leader continues from the same position. After the
        // last chunk, this entry makes the group serve the shard (P8).
        let reply = self.submit(own, chunk).await?;
        if let Some(report) = reply.report {
            // The shardmaster would query the group later. Reporting now avoids the delay.
            if let Err(error) = self.report(own, report).await {
                tracing::debug!(%own, shard = duty.shard.0, %error, "failed to report to the shardmaster");
            }
        }
        Ok(if reply.applied { Duration::ZERO } else { RETRY })
    }

    /// Appends the next chunks of keys. A pull waits for no disk, so it is quicker than a log entry.
    async fn pull_ahead(&self, duty: &Duty, chunk: &mut Chunk) {
        while matches!(chunk.to.base, CopyPosition::Keys(_)) && chunk.bytes() < JOINED_BYTES {
            let duty = Duty { at: chunk.to.clone(), ..duty.clone() };
            match self.groups.query_store(duty.from, duty.pull()).await.map(|answer| duty.take(answer)) {
                Ok(Some(HandoffCommand::Chunk(next))) if next.bytes() < JOINED_BYTES => {
                    debug_assert_eq!(next.from, chunk.to, "`Duty::take` accepts only the chunk that follows");
                    // The result stages the same as one chunk after the other.
                    let items = std::mem::take(&mut chunk.items).into_iter().chain(next.items).collect();
                    *chunk = Chunk { from: chunk.from.clone(), items, ..*next };
                }
                _ => return,
            }
        }
    }

    async fn report(&self, from: GroupRef, report: Report) -> Result<(), GroupClientError> {
        self.groups.submit(Command::Report { from, report }, Duration::ZERO).await.map(|_| ())
    }

    /// Drops the sizes of shards that are no longer being copied to the group.
    pub(crate) fn retain(&self, group: GroupId, duties: &[Duty]) {
        let is_copied = |shard| duties.iter().any(|duty| duty.shard == shard);
        self.arriving.lock().retain(|(to, shard), _| *to != group || is_copied(*shard));
    }

    /// Whether all voters of a group have memory for a shard, in addition to the shards that are being copied
    /// to the group.
    async fn has_room(&self, group: GroupId, duty: &Duty) -> bool {
        let status = self.context.status().await;
        let replica =
            status.iter().flat_map(|status| &status.replicas).find(|replica| replica.group == group);
        // If the room or the size is unknown, the move goes ahead.
        let Some(room) = replica.and_then(|replica| replica.room_bytes) else { return true };
        let Some(bytes) = self.size_at_source(duty).await else { return true };
        // Reserve the size, so that moves that begin together don't count on the same memory.
        let mut arriving = self.arriving.lock();
        let others = arriving.iter().filter(|((_, shard), _)| *shard != duty.shard).map(|(_, bytes)| *bytes);
        let fits = others.sum::<u64>().saturating_add(bytes) <= room;
        if fits {
            arriving.insert((group, duty.shard), bytes);
        } else {
            tracing::warn!(%group, shard = duty.shard.0, bytes, room, "a shard waits: a node of the group has no memory for it");
        }
        fits
    }

    /// Returns the size of the shard in its source group, if the leader of that group answers.
    async fn size_at_source(&self, duty: &Duty) -> Option<u64> {
        let table = self.context.directory.table();
        let source = (duty.from.group.0, u32::from(duty.shard.0));
        for (node, _) in &table.groups.get(&duty.from.group)?.members {
            let load = timeout(SIZE_TIMEOUT, self.groups.load_of(*node)).await.ok().flatten();
            let mut copies = load.iter().flat_map(|load| &load.copies);
            if let Some(copy) = copies.find(|copy| (copy.group, copy.shard) == source) {
                return Some(copy.bytes);
            }
        }
        None
    }

    /// Submits a chunk as soon as the pacer and the rate limit allow for it.
    async fn submit(&self, own: GroupRef, command: HandoffCommand) -> Result<HandoffReply, GroupClientError> {
        let HandoffCommand::Chunk(chunk) = &command else { return self.groups.hand_off(own, command).await };
        let bytes = chunk.bytes();
        let items = chunk.items.len();
        let speeds = &self.groups.reporter.copy_speeds;
        let capped = self.use_rate(bytes);
        // The writers of a frozen shard wait for its chunks.
        if chunk.seal.is_none() {
            // After the tables, the copy must catch up with the writers.
            let paced_bytes = (!chunk.from.base.has_tables()).then_some(bytes);
            let pause = speeds.of(own.group, |speed| speed.pause(capped, paced_bytes));
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        // The time that the chunk takes in the log is feedback for the pacer.
        let sent = Instant::now();
        let reply = self.groups.hand_off(own, command).await?;
        let jitter = self.context.env.rng().random();
        speeds.of(own.group, |speed| speed.on_applied(bytes, items, sent, jitter));
        Ok(reply)
    }

    /// Returns the pause until the rate limit allows for these bytes. Less than a millisecond is left to the next chunk.
    fn use_rate(&self, bytes: u64) -> Duration {
        let now = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let until = self.copied_until.load(Ordering::Relaxed).max(now);
        self.copied_until.store(until + bytes * 1_000_000 / self.copy_bytes_per_s, Ordering::Relaxed);
        Duration::from_millis((until - now) / 1000)
    }

    /// Asks the members of both groups for their clients' calls and their lag, in the background, if that is due.
    fn poll_members(&self, own: GroupRef, source: GroupRef) {
        if !self.groups.reporter.copy_speeds.of(own.group, |speed| speed.begin_poll(source.group)) {
            return;
        }
        let client = self.groups.clone();
        self.context.env.spawn(async move {
            let nodes: BTreeSet<_> =
                [own, source].into_iter().flat_map(|group| client.members(group)).collect();
            let client = &*client;
            let ask =
                |node| async move { Some((node, timeout(POLL_INTERVAL, client.load_of(node)).await.ok()??)) };
            let loads: Vec<_> = join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect();
            let jitter = client.context.env.rng().random();
            client
                .reporter
                .copy_speeds
                .of(own.group, |speed| speed.on_loads([own.group, source.group], &loads, jitter));
        });
    }
}
